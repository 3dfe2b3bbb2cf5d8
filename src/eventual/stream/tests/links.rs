//! Topologies: links with schedules, read replicas, the traffic of writes, and that of an idle
//! namespace.

use std::time::Duration;

use super::world::{SPACE, World, until};
use super::{for_seeds, with_all_seeds};
use crate::shard::types::WriteError;
use tetrarch_model::NodeId;
use tetrarch_model::eventual::{DataType, KeyChange};
use tetrarch_placement::{LinkMode, SiteLink, Topology};

pub(super) fn link(from: u64, to: u64, mode: LinkMode) -> SiteLink {
    SiteLink { from: NodeId(from), to: NodeId(to), mode, bytes_per_s: None, hours: None }
}

#[test]
fn manual_and_interval_links_transfer_when_due() {
    for_seeds(0..2, |seed| async move {
        let topology = Topology::Links(vec![
            link(1, 2, LinkMode::Manual),
            link(2, 3, LinkMode::Interval(20_000)),
        ]);
        let world = World::new(seed, 3, DataType::Lww, topology).await;
        world.put(1, "k", "v").await;
        world.pass(Duration::from_secs(60)).await;
        assert_eq!(world.value(2, "k"), None, "no pass was requested");
        let streams = &world.run(2).streams;
        assert_eq!(streams.ask_pass(SPACE, NodeId(1)), Some(LinkMode::Manual));
        assert_eq!(streams.ask_pass(SPACE, NodeId(3)), None, "no link leads here from there");
        let other = world.run(3).streams.ask_pass(SPACE, NodeId(2));
        assert_eq!(other, Some(LinkMode::Interval(20_000)), "it carries by itself");
        until("it was asked", || world.value(2, "k").is_some()).await;
        assert_eq!(world.value(3, "k"), None, "its time has not come");
        until("its time has come", || world.value(3, "k").is_some()).await;
        world.put(1, "k", "w").await;
        world.pass(Duration::from_secs(60)).await;
        assert_eq!(world.value(2, "k").as_deref(), Some("v"), "one request makes one pass");
        assert_eq!(world.value(1, "other"), None);
    });
}

#[test]
fn scheduled_hours_follow_a_corrected_clock() {
    for_seeds(0..1, |seed| async move {
        // The clocks of a test start at 20:26.
        let scheduled = SiteLink { hours: Some((2, 6)), ..link(1, 2, LinkMode::Push) };
        let world = World::new(seed, 2, DataType::Lww, Topology::Links(vec![scheduled])).await;
        let check = crate::stream::limits::LINK_HOURS_CHECK_EVERY;
        for (hours, value, arrived) in [(0, "a", None), (6, "b", Some("b")), (0, "c", Some("b"))] {
            world.set_ahead(2, hours * 3_600_000);
            world.pass(2 * check).await;
            world.put(1, "k", value).await;
            world.pass(check).await;
            assert_eq!(world.value(2, "k").as_deref(), arrived);
        }
    });
}

#[test]
fn rate_limited_link_keeps_its_rate() {
    for_seeds(0..1, |seed| async move {
        let paced = SiteLink { bytes_per_s: Some(10_000), ..link(1, 2, LinkMode::Push) };
        let world = World::new(seed, 2, DataType::Lww, Topology::Links(vec![paced])).await;
        let start = tokio::time::Instant::now();
        for n in 0..100 {
            world.put(1, &format!("k{n}"), &"v".repeat(2_000)).await;
        }
        until("all has come", || world.value(2, "k99").is_some()).await;
        let took = start.elapsed();
        assert!(took > Duration::from_secs(15) && took < Duration::from_secs(40), "{took:?}");
    });
}

#[test]
fn idle_namespace_costs_a_few_bytes_twice_a_minute() {
    for_seeds(0..2, |seed| async move {
        let world = World::new(seed, 3, DataType::Lww, Topology::Mesh).await;
        for n in 0..20 {
            world.put(1 + n % 3, "k", &n.to_string()).await;
        }
        world.converge().await;
        world.pass(Duration::from_secs(30)).await;
        let sent = || world.runs().map(|l| l.streams.metrics().bytes_sent()).collect::<Vec<_>>();
        let before = sent();
        world.pass(Duration::from_secs(120)).await;
        for (before, after) in before.iter().zip(sent()) {
            assert_eq!((before[0], before[2]), (after[0], after[2]), "no operations, no rows");
            assert!(after[1] - before[1] < 4_000, "{before:?}, {after:?}");
        }
    });
}

#[test]
fn each_write_travels_about_once_to_each_node() {
    for_seeds(0..1, |seed| async move {
        for topology in [Topology::Mesh, Topology::Ring, Topology::Hub(NodeId(1))] {
            let world = World::new(seed, 5, DataType::Counter, topology.clone()).await;
            for n in 0..2_000_u64 {
                world.add(1 + n % 5, &format!("k{}", n % 50), 1).await;
            }
            world.converge().await;
            let counts = world.runs().map(|run| run.streams.metrics().redundant_and_new());
            let (redundant, new) = counts.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
            let bytes: u64 = world.runs().map(|l| l.streams.metrics().bytes_sent()[0]).sum();
            println!("{topology:?}: {redundant} of {new} twice, {} bytes each", bytes / new);
            assert!(redundant * 10 < new, "{topology:?}: {redundant} of {new} came twice");
        }
    });
}

#[test]
fn node_without_outgoing_link_is_read_only() {
    for_seeds(0..1, |seed| async move {
        let topology = Topology::Links(vec![
            link(1, 2, LinkMode::Push),
            link(2, 1, LinkMode::Push),
            link(2, 3, LinkMode::Push),
        ]);
        let world = World::new(seed, 3, DataType::Counter, topology).await;
        for n in 1..=2 {
            world.add(n, "k", 1).await;
        }
        let refused = world.write(3, "k", KeyChange::Add(1)).await;
        std::assert_matches!(refused, Err(WriteError::Reader));
        until("the reader has it", || world.value(3, "k").as_deref() == Some("2")).await;
        world.converge().await;
        let own = world.shard(3).actor();
        assert_eq!(world.shard(3).vector().of(own), 0, "a read replica originates nothing");
    });
}

#[test]
#[ignore = "long: runs the tests of this file with all of their seeds"]
fn all_seeds() {
    with_all_seeds(&[
        manual_and_interval_links_transfer_when_due,
        idle_namespace_costs_a_few_bytes_twice_a_minute,
    ]);
}
