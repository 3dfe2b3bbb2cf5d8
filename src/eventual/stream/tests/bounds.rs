//! Long values, slow links and cancelled calls cost time, and nothing else.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use tokio::time::{Instant, sleep};

use super::for_seeds;
use super::world::{SPACE, World, until};
use crate::decode_op;
use crate::export::{self, ImportErrorKind, ImportOptions, NamespaceExport};
use crate::limits::SESSION_ACTORS_UNTRIMMED_MAX;
use crate::shard::worker::ShardCommand;
use crate::stream::Streams;
use tetrarch_model::eventual::DataType;
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_placement::{LinkMode, NamespaceEntry, SiteLink, Topology};

fn paced(rate: u64, hours: Option<(u8, u8)>) -> Topology {
    let (from, to, mode) = (NodeId(1), NodeId(2), LinkMode::Push);
    Topology::Links(vec![SiteLink { from, to, mode, bytes_per_s: Some(rate), hours }])
}

/// Creates two nodes. The second has no data and needs this many bytes of rows.
async fn with_rows(seed: u64, topology: Topology, bytes: usize) -> World {
    let mut world = World::new(seed, 2, DataType::Lww, topology).await;
    // The wall clock shows almost nine in the evening.
    (1..=2).for_each(|node| world.set_ahead(node, 1_960_000));
    world.kill(2).await;
    let value = "v".repeat(20_000);
    for n in 0..bytes / value.len() {
        world.put(1, &format!("k{n}"), &value).await;
    }
    world.pass(Duration::from_secs(2)).await;
    world.trim(1);
    world.start(2).await;
    world
}

#[test]
fn state_sync_carries_cell_longer_than_a_message() {
    for_seeds(0..1, |seed| async move {
        // No single node can put more than two of them into one cell.
        let mut world = World::of_long_values(seed, 6, DataType::Mv).await;
        world.kill(6).await;
        let pairs = || (1..6).flat_map(|a| (1..6).map(move |b| (NodeId(a), NodeId(b))));
        pairs().for_each(|(a, b)| world.network.cut(a, b));
        let value = "v".repeat(900_000);
        for n in 0..10 {
            world.put(n % 5 + 1, "k", &format!("{n}{value}")).await;
        }
        world.network.heal_all();
        world.converge().await;
        world.pass(Duration::from_secs(2)).await;
        (1..6).for_each(|id| world.trim(id));
        world.start(6).await;
        world.converge().await;
        assert!(world.run(6).streams.metrics().state_syncs.get() > 0);
        assert_eq!(world.value(6, "k").as_deref(), Some("10 siblings"));
    });
}

#[test]
fn state_sync_completes_over_slow_link() {
    for_seeds(0..1, |seed| async move {
        let world = with_rows(seed, paced(10_000, None), 3_000_000).await;
        let start = Instant::now();
        world.converge().await;
        let metrics = world.run(2).streams.metrics();
        assert_eq!((metrics.state_syncs.get(), metrics.state_syncs_cut.get()), (1, 0));
        assert!(start.elapsed() > Duration::from_secs(180), "{:?}", start.elapsed());
    });
}

#[test]
fn reconnecting_link_keeps_its_rate() {
    for_seeds(0..1, |seed| async move {
        let world = World::new(seed, 2, DataType::Lww, paced(20_000, None)).await;
        let start = Instant::now();
        for n in 0..400 {
            world.put(1, &format!("k{n}"), &"v".repeat(2_000)).await;
        }
        while world.value(2, "k399").is_none() {
            world.network.reset(NodeId(1), NodeId(2));
            world.pass(Duration::from_millis(2_500)).await;
            assert!(start.elapsed() < Duration::from_secs(500), "it gets on nevertheless");
        }
        assert!(start.elapsed() > Duration::from_secs(30), "{:?}", start.elapsed());
    });
}

#[test]
fn state_sync_stops_outside_link_hours() {
    for_seeds(0..1, |seed| async move {
        let world = with_rows(seed, paced(100_000, Some((20, 21))), 6_000_000).await;
        let rows = || world.run(1).streams.metrics().bytes_sent()[2];
        let begun = || world.run(2).streams.metrics().state_syncs_begun.get();
        until("it has begun", || begun() == 1 && rows() > 1_000_000).await;
        // By nine the stream has ended, and what was on its way has arrived.
        world.pass(Duration::from_secs(45)).await;
        let over = rows();
        world.pass(Duration::from_secs(100)).await;
        assert!(rows() == over && over < 5_500_000, "{over}, {}", rows());
        assert_eq!(world.run(2).streams.metrics().state_syncs_cut.get(), 1);
        world.relink(paced(1_000_000, None));
        world.converge().await;
    });
}

#[test]
fn buffered_operations_survive_cancellation() {
    for_seeds(0..1, |seed| async move {
        let topology = Topology::Links(Vec::new());
        let world = World::new(seed, 2, DataType::Lww, topology).await;
        for value in ["one", "two"] {
            world.put(1, "k", value).await;
        }
        let logged = world.shard(1).read_ops(1, 1 << 20).unwrap().ops;
        let mut ops: Vec<_> = logged.iter().map(|op| decode_op(&op.bytes).unwrap()).collect();
        let sync = world.run(2).streams.namespace_sync(SPACE).unwrap();
        let first = ops.remove(0);
        sync.take(NodeId(1), ops).await.unwrap();
        let held = sync.held();
        assert!(held > 0, "it depends on a missing operation");
        let shard = world.shard(2);
        shard.receive(vec![first]).await.unwrap();
        // Fill the shard's queue, so that the next call has to wait.
        while shard.inner.queue.try_send(ShardCommand::Tick).is_ok() {}
        let given_up = tokio::time::timeout(Duration::ZERO, sync.apply_ready()).await;
        assert!(given_up.is_err() && sync.held() == held, "{}", sync.held());
        sync.apply_ready().await.unwrap();
        assert!(sync.held() == 0 && world.value(2, "k").as_deref() == Some("two"));
    });
}

#[test]
fn slow_import_does_not_block_other_syncs() {
    for_seeds(0..1, |seed| async move {
        let world = World::new(seed, 1, DataType::Lww, Topology::Mesh).await;
        let other = World::apart(seed, 1, 100, DataType::Lww, Topology::Mesh).await;
        for n in 0..20 {
            world.put(1, &format!("k{n}"), &"v".repeat(1_000)).await;
        }
        world.pass(Duration::from_secs(2)).await;
        world.trim(1);
        let mut writer =
            NamespaceExport::begin(world.shard(1), "space", world.homes(), Default::default());
        assert!(writer.is_rows());
        let mut copy = Vec::new();
        while let Some(bytes) = writer.next().await.unwrap() {
            copy.extend_from_slice(&bytes);
        }
        let copy = Bytes::from(copy);
        let sync = other.run(1).streams.namespace_sync(SPACE).unwrap();
        // Never silent for long.
        let trickle = stream::unfold(0, |at| {
            let copy = copy.clone();
            async move {
                sleep(Duration::from_secs(if at < 500 { 0 } else { 20 })).await;
                (at < copy.len()).then(|| (Ok(copy.slice(at..=at)), at + 1))
            }
        });
        let start = Instant::now();
        let imported =
            export::import(&sync, world.homes(), ImportOptions::default(), Box::pin(trickle)).await;
        assert!(matches!(imported.unwrap_err().why, ImportErrorKind::Body(_)));
        assert!(start.elapsed() < Duration::from_secs(120), "{:?}", start.elapsed());
        let whole = stream::iter([Ok::<_, String>(copy)]);
        assert_eq!(
            export::import(&sync, world.homes(), ImportOptions::default(), whole)
                .await
                .unwrap()
                .pages,
            1
        );
    });
}

#[test]
fn peer_without_a_link_has_no_lag_metric() {
    for_seeds(0..1, |seed| async move {
        let world = World::new(seed, 3, DataType::Lww, Topology::Mesh).await;
        world.put(1, "k", "v").await;
        let metrics = world.run(1).streams.metrics();
        let of = |peer| metrics.has_lag_of(NodeId(peer));
        until("all have been heard of", || of(2) && of(3)).await;
        world.relink(paced(1_000_000, None));
        until("one is forgotten", || !of(3)).await;
        assert!(of(2));
    });
}

#[test]
fn lag_of_steady_peer_does_not_accumulate() {
    for_seeds(0..1, |seed| async move {
        let world = World::new(seed, 2, DataType::Lww, Topology::Mesh).await;
        let run = world.run(1);
        let sync = run.streams.namespace_sync(SPACE).unwrap();
        let behind = || {
            let since = sync.lags().get(&NodeId(2)).and_then(|(_, since)| *since);
            since.map_or(Duration::ZERO, |since| run.env.clock.now().since(since))
        };
        let (mut longest, mut lagged) = (Duration::ZERO, 0);
        for n in 0..6_000 {
            world.put(1, "k", &n.to_string()).await;
            let lag = behind();
            lagged += u32::from(!sync.lags().is_empty());
            longest = longest.max(lag);
            sleep(Duration::from_millis(5)).await;
        }
        assert!(lagged > 5_000, "{lagged}");
        assert!(longest < Duration::from_secs(3), "{longest:?}");
        super::world::cut(&world, 1, 2);
        world.put(1, "k", "cut off").await;
        behind();
        world.pass(Duration::from_secs(60)).await;
        assert!(behind() >= Duration::from_secs(59), "{:?}", behind());
    });
}

#[test]
fn sessions_omit_earlier_actors_once_all_nodes_have_them() {
    for_seeds(0..1, |seed| async move {
        let mut world = World::new(seed, 2, DataType::Counter, Topology::Mesh).await;
        world.add(2, "k", 1).await;
        world.pass(Duration::from_secs(5)).await;
        world.kill(2).await;
        for _ in 0..SESSION_ACTORS_UNTRIMMED_MAX {
            world.kill(1).await;
            world.start(1).await;
            world.add(1, "k", 1).await;
        }
        let shard = world.shard(1);
        let named =
            || shard.vector().0.len() - shard.omitted_from_sessions().unwrap_or_default().0.len();
        world.pass(Duration::from_secs(5)).await;
        assert!(named() > SESSION_ACTORS_UNTRIMMED_MAX);
        world.start(2).await;
        until("only the present actors are named", || named() == 2).await;
        world.relink(paced(1 << 20, None));
        until("a read replica may lack them", || shard.omitted_from_sessions().is_none()).await;
    });
}

#[test]
fn request_for_one_namespace_adjusts_no_other() {
    for_seeds(0..1, |seed| async move {
        let world = World::new(seed, 2, DataType::Lww, Topology::Mesh).await;
        let other = NamespaceId(SPACE.0 + 1);
        world.change(|catalog| {
            let entry = NamespaceEntry { id: other, ..catalog.namespaces["space"].clone() };
            catalog.namespaces.insert("other".to_owned(), entry);
            catalog.next_namespace = NamespaceId(other.0 + 1);
        });
        let run = world.run(1);
        until("the shard is open", || run.shards.get(other).is_some()).await;
        // These streams do not follow the catalog, like those of a node that is still opening its shards.
        let (transport, metrics) = (Arc::clone(run.streams.transport()), run.streams.metrics());
        let streams = Streams::new(Arc::clone(&run.shards), transport, metrics.clone());
        assert_eq!(streams.ask_pass(SPACE, NodeId(2)), Some(LinkMode::Push));
        assert_eq!(streams.namespaces(), [SPACE]);
    });
}
