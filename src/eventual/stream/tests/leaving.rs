//! Nodes that leave: no accepted write is lost with them, and the others stay connected.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::world::{World, cut, until};
use super::{for_cases, for_seeds, with_all_seeds};
use crate::ReplicaState;
use crate::shard::types::WriteError;
use tetrarch_model::NodeId;
use tetrarch_model::eventual::{DataType, KeyChange};
use tetrarch_placement::{LinkMode, NodeState, PlacementState, SiteLink, Topology};

fn has_handed_over(world: &World, node: u64) -> bool {
    world.run(node).streams.has_handed_over()
}

#[test]
fn leaving_node_hands_over_in_every_topology() {
    for_cases(3, 0..6, |seed| async move {
        let topology = [Topology::Mesh, Topology::Ring, Topology::Hub(NodeId(3))];
        let topology = topology[usize::try_from(seed % 3).unwrap()].clone();
        let mut world = World::new(seed, 5, DataType::Counter, topology).await;
        let mut sum = 0;
        for n in 0..20 {
            world.add(1 + n % 5, "k", 1).await;
            sum += 1;
        }
        world.converge().await;
        [1, 2, 4, 5].into_iter().for_each(|other| cut(&world, 3, other));
        for _ in 0..5 {
            world.add(3, "k", 1).await;
            sum += 1;
        }
        world.mark(3, NodeState::Leaving);
        until("it knows", || world.shard(3).replica_state() == ReplicaState::Leaving).await;
        let refused = world.write(3, "k", KeyChange::Add(1)).await.unwrap_err();
        assert_eq!(refused, WriteError::Leaving);
        assert!(world.value(3, "k").is_some(), "it still serves reads");
        assert!(world.run(3).streams.obstacle().unwrap().contains("leaving"));
        for _ in 0..20 {
            world.pass(Duration::from_secs(1)).await;
            assert!(!has_handed_over(&world, 3), "nobody else has the last writes");
        }
        world.network.heal_all();
        // The others write without a pause: that must not keep the node.
        let start = tokio::time::Instant::now();
        while !has_handed_over(&world, 3) {
            assert!(start.elapsed() < Duration::from_secs(60), "it never gets away");
            world.add([1, 2, 4, 5][usize::try_from(world.rng.below(4)).unwrap()], "k", 1).await;
            sum += 1;
            world.pass(Duration::from_millis(5)).await;
        }
        world.remove(3).await;
        for node in [1, 2, 4, 5] {
            world.add(node, "k", 1).await;
            sum += 1;
        }
        world.converge().await;
        for node in [1, 2, 4, 5] {
            assert_eq!(world.value(node, "k"), Some(sum.to_string()), "node {node}");
        }
    });
}

#[test]
fn write_in_flight_is_handed_over() {
    let accepted = AtomicU64::new(0);
    for_cases(10, 0..10, |seed| {
        let accepted = &accepted;
        async move {
            let world = World::new(seed, 3, DataType::Counter, Topology::Mesh).await;
            world.add(3, "k", 1).await;
            world.converge().await;
            until("it is quiet", || has_handed_over(&world, 3)).await;
            let leave = async {
                // No time passes meanwhile, so the flush of the write is not over.
                for _ in 0..seed {
                    tokio::task::yield_now().await;
                }
                world.mark(3, NodeState::Leaving);
                while world.shard(3).replica_state() != ReplicaState::Leaving {
                    tokio::task::yield_now().await;
                }
                while !has_handed_over(&world, 3) {
                    tokio::time::sleep(Duration::from_micros(100)).await;
                }
                [1, 2].map(|node| world.shard(node).vector())
            };
            let (written, vectors) = tokio::join!(world.write(3, "k", KeyChange::Add(1)), leave);
            if let Ok(wrote) = written {
                assert!(vectors.iter().all(|has| has.covers(wrote.dot)), "{} is lost", wrote.dot);
                accepted.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    assert!(accepted.load(Ordering::Relaxed) > 0, "every write was refused: nothing is shown");
}

#[test]
fn node_without_writes_leaves_at_once() {
    for_seeds(0..2, |seed| async move {
        let mut world = World::new(seed, 3, DataType::Lww, Topology::Mesh).await;
        assert!(has_handed_over(&world, 3), "nothing was accepted");
        world.mark(3, NodeState::Leaving);
        world.pass(Duration::from_millis(100)).await;
        assert!(has_handed_over(&world, 3));
        world.put(1, "k", "v").await;
        world.converge().await;
        assert!(has_handed_over(&world, 3), "it has received a write and accepted none");
        world.kill(1).await;
        world.kill(2).await;
        world.change(|catalog| catalog.namespaces.clear());
        assert!(has_handed_over(&world, 3), "there is no eventual namespace");
    });
}

#[test]
fn leaving_node_hands_over_writes_of_failed_node() {
    for_seeds(0..3, |seed| async move {
        let mut world = World::new(seed, 4, DataType::Lww, Topology::Mesh).await;
        [(4, 1), (4, 2), (3, 1), (3, 2)].into_iter().for_each(|(a, b)| cut(&world, a, b));
        world.put(4, "last", "words").await;
        until("it has arrived", || world.value(3, "last").is_some()).await;
        world.kill(4).await;
        world.nodes.remove(&4);
        world.mark(3, NodeState::Leaving);
        world.pass(Duration::from_secs(5)).await;
        assert!(!has_handed_over(&world, 3));
        world.network.heal_all();
        until("they have it", || has_handed_over(&world, 3)).await;
        world.remove(3).await;
        world.mark(4, NodeState::Removed);
        world.converge().await;
        assert_eq!(world.value(1, "last").as_deref(), Some("words"));
        assert_eq!(world.value(2, "last").as_deref(), Some("words"));
    });
}

#[test]
fn stability_acks_do_not_delay_leaving() {
    for_seeds(0..2, |seed| async move {
        let link = |from, to, mode| {
            let (from, to) = (NodeId(from), NodeId(to));
            SiteLink { from, to, mode, bytes_per_s: None, hours: None }
        };
        let topology = Topology::Links(vec![
            link(1, 2, LinkMode::Push),
            link(2, 1, LinkMode::Push),
            link(1, 3, LinkMode::Push),
            link(3, 1, LinkMode::Interval(20_000)),
        ]);
        let world = World::new(seed, 3, DataType::Counter, topology).await;
        world.add(3, "k", 1).await;
        world.mark(3, NodeState::Leaving);
        world.pass(Duration::from_millis(500)).await;
        assert!(!has_handed_over(&world, 3), "the link has not carried yet");
        let mut seconds = 0;
        while !has_handed_over(&world, 3) {
            seconds += 1;
            assert!(seconds < 90, "its own acks keep it");
            // Each new write makes node 3 write a stability ack.
            world.add(1, "k", 1).await;
            world.pass(Duration::from_secs(1)).await;
        }
        let own = world.shard(3).accepted();
        assert!((1..=2).all(|node| world.shard(node).vector().includes(&own)));
    });
}

#[test]
fn staying_node_confirms_for_unlinked_nodes() {
    for_seeds(0..2, |seed| async move {
        let world = World::new(seed, 5, DataType::Lww, Topology::Ring).await;
        world.put(1, "k", "v").await;
        assert!(!has_handed_over(&world, 1), "it was written just now");
        world.converge().await;
        until("all have it", || has_handed_over(&world, 1)).await;
        // Node 3 has no link to node 1.
        cut(&world, 3, 2);
        cut(&world, 3, 4);
        world.put(1, "k", "w").await;
        world.pass(Duration::from_secs(60)).await;
        assert!(!has_handed_over(&world, 1), "node 3 is connected and lacks it");
    });
}

#[test]
fn leaving_replica_does_not_count_for_acks() {
    for_seeds(0..2, |seed| async move {
        let world = World::new(seed, 3, DataType::Lww, Topology::Mesh).await;
        world.mark(3, NodeState::Leaving);
        until("it is known", || world.shard(1).members().len() == 2).await;
        cut(&world, 1, 2);
        cut(&world, 2, 3);
        let wrote = world.put(1, "k", "v").await;
        until("it has arrived", || world.value(3, "k").is_some()).await;
        let deadline = || world.run(1).env.clock.now() + Duration::from_secs(5);
        assert!(!world.shard(1).wait_for_acks(wrote.dot, 2, deadline()).await);
        world.network.heal_all();
        until("it has arrived", || world.value(2, "k").is_some()).await;
        assert!(world.shard(1).wait_for_acks(wrote.dot, 2, deadline()).await);
    });
}

#[test]
fn node_accepts_writes_again_after_a_cancelled_removal() {
    for_seeds(0..1, |seed| async move {
        let world = World::new(seed, 4, DataType::Lww, Topology::Mesh).await;
        world.mark(3, NodeState::Leaving);
        until("it may leave", || has_handed_over(&world, 3)).await;
        world.mark(3, NodeState::Active);
        until("it stays", || world.run(3).streams.obstacle().is_none()).await;
        world.put(3, "own", "v").await;
        world.converge().await;
        // The next removal must hand over what only this node has received since.
        [(4, 1), (4, 2), (3, 1), (3, 2)].into_iter().for_each(|(a, b)| cut(&world, a, b));
        world.put(4, "other", "v").await;
        until("it has arrived", || world.value(3, "other").is_some()).await;
        cut(&world, 3, 4);
        world.mark(3, NodeState::Leaving);
        world.mark(4, NodeState::Leaving);
        world.pass(Duration::from_secs(5)).await;
        assert_eq!(world.run(3).streams.not_handed_over().len(), 1);
        world.network.heal_all();
        until("they have it", || has_handed_over(&world, 3)).await;
        assert_eq!(world.value(1, "other").as_deref(), Some("v"));
    });
}

#[test]
fn successor_receives_a_namespace_with_links() {
    for_seeds(0..1, |seed| async move {
        let link = |from, to| {
            let (from, to) = (NodeId(from), NodeId(to));
            SiteLink { from, to, mode: LinkMode::Push, bytes_per_s: None, hours: None }
        };
        let topology = Topology::Links(vec![link(1, 2), link(2, 1)]);
        let mut world = World::new(seed, 2, DataType::Lww, topology).await;
        world.change(|catalog| {
            catalog.placement = Some(PlacementState::default());
            catalog.finalized_format =
                u8::try_from(tetrarch_placement::SERVING_FORMAT_MIN).unwrap();
        });
        world.put(1, "old", "v").await;
        world.join(3).await;
        until("it has no link", || world.shard(3).replica_state() == ReplicaState::Unlinked).await;
        world.mark(1, NodeState::Replaced { by: NodeId(3) });
        until("it serves", || world.shard(3).replica_state() == ReplicaState::Complete).await;
        assert_eq!(world.value(3, "old").as_deref(), Some("v"));
        world.put(3, "new", "v").await;
        until("its write has arrived", || world.value(2, "new").is_some()).await;
        until("the old node may leave", || has_handed_over(&world, 1)).await;
    });
}

#[test]
fn removed_node_accepts_no_writes() {
    for_seeds(0..1, |seed| async move {
        let world = World::new(seed, 3, DataType::Lww, Topology::Mesh).await;
        world.put(3, "k", "v").await;
        world.mark(3, NodeState::Removed);
        until("it knows", || world.shard(3).replica_state() == ReplicaState::Leaving).await;
        let delete = world.write(3, "k", KeyChange::Delete).await;
        assert_eq!(delete.unwrap_err(), WriteError::Leaving);
    });
}

/// The node would restart as one that stays, and accept writes although it is removed.
#[test]
fn handover_waits_until_the_leaving_is_stored() {
    for_seeds(0..2, |seed| async move {
        let world = World::new(seed, 3, DataType::Counter, Topology::Mesh).await;
        world.add(3, "k", 1).await;
        world.converge().await;
        for _removal in 0..2 {
            world.run(3).shards.set_stored_epoch(world.epoch());
            world.mark(3, NodeState::Leaving);
            let leaving = world.epoch();
            world.pass(Duration::from_secs(30)).await;
            assert!(!has_handed_over(&world, 3));
            let open = world.run(3).streams.not_handed_over();
            assert!(open[0].1.iter().eq([&NodeId(3)]), "no other node lacks a write: {open:?}");
            // Later changes of the catalog need not be stored.
            world.change(|_| {});
            world.pass(Duration::from_secs(1)).await;
            world.run(3).shards.set_stored_epoch(leaving);
            until("it may leave", || has_handed_over(&world, 3)).await;
            world.mark(3, NodeState::Active);
            until("it stays", || world.shard(3).replica_state() == ReplicaState::Complete).await;
        }
    });
}

#[test]
#[ignore = "long: runs the tests of this file with all of their seeds"]
fn all_seeds() {
    with_all_seeds(&[
        leaving_node_hands_over_in_every_topology,
        node_without_writes_leaves_at_once,
        leaving_node_hands_over_writes_of_failed_node,
        stability_acks_do_not_delay_leaving,
        staying_node_confirms_for_unlinked_nodes,
        leaving_replica_does_not_count_for_acks,
        handover_waits_until_the_leaving_is_stored,
    ]);
}
