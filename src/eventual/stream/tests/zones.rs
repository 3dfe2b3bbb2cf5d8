//! The topology `zones`: counts the copies that cross between sites, before and after failures.

use std::time::Duration;

use super::world::{SPACE, World, cut, until};
use super::{for_cases, for_seeds, with_all_seeds};
use crate::stream::limits::SITE_RELAYS_END_EVERY;
use tetrarch_model::NodeId;
use tetrarch_model::eventual::DataType;
use tetrarch_placement::{NodeAttributes, Topology};

const TWO_SITES: [&str; 6] = ["north", "north", "north", "south", "south", "south"];
const ALL: [u64; 6] = [1, 2, 3, 4, 5, 6];

fn set_zone(world: &World, node: u64, zone: &str) {
    let attributes = NodeAttributes { zone: zone.to_owned(), is_reader: false };
    world.change(|catalog| {
        catalog.placement.get_or_insert_default().nodes.insert(NodeId(node), attributes);
    });
}

async fn in_zones(seed: u64, zones: [&str; 6]) -> World {
    let world = World::new(seed, 6, DataType::Lww, Topology::Mesh).await;
    for (node, zone) in (1..).zip(zones) {
        set_zone(&world, node, zone);
    }
    world.relink(Topology::Zones);
    world.pass(Duration::from_secs(1)).await;
    world
}

/// Writes at these nodes, and waits until they have all writes and the stability acks for them.
async fn write_at(world: &World, nodes: &[u64]) {
    for _ in 0..4 {
        for node in nodes {
            world.put(*node, &format!("k{node}"), "v").await;
        }
        world.pass(Duration::from_millis(100)).await;
    }
    let vector = |node: u64| world.shard(node).vector();
    let are_equal = || nodes.iter().all(|node| vector(*node) == vector(nodes[0]));
    until("the writes have arrived", are_equal).await;
    world.pass(Duration::from_millis(2_500)).await;
    until("the acks have arrived", are_equal).await;
}

/// Writes at these nodes, and checks how often each operation crosses between sites.
async fn assert_copies(world: &World, nodes: &[u64], copies: u64) {
    let crossed = || world.runs().map(|run| run.streams.metrics().cross_site.get()).sum::<u64>();
    let (vector, before) = (world.shard(1).vector(), crossed());
    write_at(world, nodes).await;
    let ops = vector.missing(&world.shard(1).vector());
    assert!(ops > 0);
    assert_eq!(crossed() - before, copies * ops, "copies of {ops} operations");
}

fn cut_from(world: &World, node: u64, others: &[u64]) {
    for other in others {
        cut(world, node, *other);
    }
}

#[test]
fn one_copy_crosses_to_each_other_site() {
    for_cases(2, 0..8, |seed| async move {
        let four_sites = ["north/1", "north/2", "south", "south/1", "", ""];
        let (zones, copies) = if seed % 2 == 0 { (TWO_SITES, 1) } else { (four_sites, 3) };
        let world = in_zones(seed, zones).await;
        assert_copies(&world, &ALL, copies).await;
        let deadline = world.run(2).env.clock.now() + Duration::from_secs(2);
        world.put(2, "acknowledged", "v").await;
        let (shard, actor) = (world.shard(2), world.shard(2).actor());
        let dot = tetrarch_model::eventual::Dot { actor, counter: shard.vector().of(actor) };
        assert!(shard.wait_for_acks(dot, 6, deadline).await, "the write needed a relay");
        world.converge().await;
    });
}

#[test]
fn another_node_takes_over_and_one_copy_still_crosses() {
    for_cases(2, 0..16, |seed| async move {
        let mut world = in_zones(seed, TWO_SITES).await;
        let sync = world.run(4).streams.namespace_sync(SPACE).unwrap();
        let mut stall = None;
        match seed % 4 {
            0 => cut_from(&world, 4, &[1, 2, 3]),
            // Its connections stay up, as with a disk that hangs.
            1 => stall = Some(sync.under_way.write().await),
            2 => cut_from(&world, 4, &[1, 2, 3, 5, 6]),
            _ => world.kill(4).await,
        }
        let working: Vec<u64> =
            ALL.into_iter().filter(|node| *node != 4 || seed % 4 == 0).collect();
        write_at(&world, &working).await;
        // A second relay ends with its first duplicate.
        write_at(&world, &working).await;
        assert_copies(&world, &working, 1).await;
        drop(stall);
        world.network.heal_all();
        world.converge().await;
    });
}

#[test]
fn one_state_sync_crosses_to_a_site() {
    for_seeds(0..6, |seed| async move {
        let world = in_zones(seed, TWO_SITES).await;
        for node in 1..=3 {
            cut_from(&world, node, &[4, 5, 6]);
        }
        for n in 0..60 {
            world.put(1 + n % 3, &format!("k{n}"), &"v".repeat(5_000)).await;
        }
        world.pass(Duration::from_secs(5)).await;
        for node in 1..=3 {
            world.trim(node);
        }
        world.network.heal_all();
        world.converge().await;
        let rows: u64 = (1..=3).map(|node| world.run(node).streams.metrics().bytes_sent()[2]).sum();
        assert!((300_000..550_000).contains(&rows), "{rows} bytes for 300,000 bytes of values");
    });
}

fn one_copy_crosses_after_a_split_site_and_new_members() {
    for_seeds(0..4, |seed| async move {
        let mut world = in_zones(seed, TWO_SITES).await;
        cut_from(&world, 6, &[4, 5]);
        write_at(&world, &ALL).await;
        world.network.heal_all();
        world.pass(SITE_RELAYS_END_EVERY).await;
        write_at(&world, &ALL).await;
        assert_copies(&world, &ALL, 1).await;
        set_zone(&world, 7, "south");
        world.join(7).await;
        world.remove(4).await;
        write_at(&world, &[1, 2, 3, 5, 6]).await;
        world.pass(SITE_RELAYS_END_EVERY).await;
        assert_copies(&world, &[1, 2, 3, 5, 6, 7], 1).await;
        world.converge().await;
    });
}

#[test]
#[ignore = "long: runs the tests of this file with all of their seeds"]
fn all_seeds() {
    with_all_seeds(&[
        one_copy_crosses_to_each_other_site,
        another_node_takes_over_and_one_copy_still_crosses,
        one_state_sync_crosses_to_a_site,
        one_copy_crosses_after_a_split_site_and_new_members,
    ]);
}
