//! Nodes that join: a namespace is served only once it is received, whatever happens meanwhile.

use std::time::Duration;

use super::world::{World, cut, until};
use super::{for_cases, for_seeds, with_all_seeds};
use crate::ReplicaState;
use crate::shard::types::WriteError;
use tetrarch_model::eventual::{DataType, KeyChange};
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_placement::{LinkMode, NodeState, SiteLink, Topology};

fn state(world: &World, node: u64) -> ReplicaState {
    world.shard(node).replica_state()
}

fn link(from: u64, to: u64) -> SiteLink {
    let (from, to) = (NodeId(from), NodeId(to));
    SiteLink { from, to, mode: LinkMode::Push, bytes_per_s: None, hours: None }
}

/// Makes a node reach none of the others.
fn isolate(world: &World, node: u64) {
    world.nodes.keys().filter(|other| **other != node).for_each(|other| cut(world, node, *other));
}

async fn put_many(world: &World, writers: u64, keys: u64) {
    for n in 0..keys {
        world.put(1 + n % writers, &format!("k{n}"), &"v".repeat(500)).await;
    }
    world.converge().await;
}

/// Asserts that a node has every key of [`put_many`].
fn has_all(world: &World, node: u64, keys: u64) {
    for n in 0..keys {
        assert!(world.value(node, &format!("k{n}")).is_some(), "node {node} lacks k{n}");
    }
}

#[test]
fn joined_node_serves_only_after_first_sync() {
    for_cases(4, 0..4, |seed| async move {
        // The content takes longer than the answers to this node's queries.
        let slow = SiteLink { bytes_per_s: Some(30_000), ..link(1, 4) };
        let slow = vec![link(1, 2), link(2, 3), link(3, 1), link(4, 1), slow];
        let slow = Topology::Links(slow);
        let topology = [Topology::Mesh, Topology::Ring, Topology::Hub(NodeId(2)), slow];
        let topology = topology[usize::try_from(seed % 4).unwrap()].clone();
        let mut world = World::new(seed, 3, DataType::Lww, topology).await;
        put_many(&world, 3, 300).await;
        if seed % 2 == 0 {
            (1..=3).for_each(|node| world.trim(node));
        }
        world.join(4).await;
        let start = tokio::time::Instant::now();
        let mut refused = 0;
        while state(&world, 4) != ReplicaState::Complete {
            // The replica may become complete before the write arrives, which is then accepted.
            let answer = world.write(4, "probe", KeyChange::Delete).await;
            if state(&world, 4) == ReplicaState::Receiving {
                assert_eq!(answer.unwrap_err(), WriteError::Receiving);
                assert!(state(&world, 4).check_read().is_err());
                let reason = world.run(4).streams.obstacle().unwrap();
                assert!(
                    reason.contains("1 left, now the one with the id")
                        && !reason.contains("\"space"),
                    "{reason}"
                );
                refused += 1;
            }
            // The others go on meanwhile.
            world.put(1 + refused % 3, "busy", &refused.to_string()).await;
            world.pass(Duration::from_millis(10)).await;
        }
        println!("received after {:?}", start.elapsed());
        has_all(&world, 4, 300);
        assert!(refused > 0, "it was never incomplete: the test shows nothing");
        assert_eq!(world.run(4).streams.obstacle(), None);
        world.put(4, "k0", "from the new one").await;
        world.converge().await;
    });
}

#[test]
fn first_sync_over_a_manual_link_waits_for_links() {
    for_seeds(0..1, |seed| async move {
        let topology = |last| Topology::Links(vec![link(1, 2), link(2, 1), last]);
        let manual = SiteLink { mode: LinkMode::Manual, ..link(1, 3) };
        let mut world = World::new(seed, 2, DataType::Lww, topology(manual)).await;
        for n in 0..300 {
            world.put(1, &format!("k{n}"), &"v".repeat(500)).await;
        }
        until("node 2 has them", || world.value(2, "k299").is_some()).await;
        world.join(3).await;
        world.pass(Duration::from_secs(10)).await;
        let waits = |world: &World| world.run(3).streams.waits_for_links();
        assert!(state(&world, 3) == ReplicaState::Receiving && waits(&world));
        world.relink(topology(SiteLink { bytes_per_s: Some(30_000), ..link(1, 3) }));
        until("the link delivers", || !waits(&world)).await;
        assert_eq!(state(&world, 3), ReplicaState::Receiving);
    });
}

#[test]
fn first_sync_state_survives_restarts() {
    for_seeds(0..6, |seed| async move {
        let mut world = World::new(seed, 2, DataType::Lww, Topology::Mesh).await;
        put_many(&world, 2, 300).await;
        (1..=2).for_each(|node| world.trim(node));
        world.network.set_delay(Duration::from_millis(20), Duration::from_millis(80));
        world.join(3).await;
        world.pass(Duration::from_millis(world.rng.below(400))).await;
        assert_eq!(state(&world, 3), ReplicaState::Receiving, "it cannot be that fast");
        world.kill(3).await;
        isolate(&world, 3);
        // It may hold replicas of groups by now.
        world.mark(3, NodeState::Active);
        world.start(3).await;
        world.pass(Duration::from_secs(60)).await;
        assert_eq!(state(&world, 3), ReplicaState::Receiving);
        let reason = world.run(3).streams.obstacle().unwrap();
        assert!(reason.contains("one of the nodes 1, 2, of which none answers"), "{reason}");
        world.network.heal_all();
        until("it is received", || state(&world, 3) == ReplicaState::Complete).await;
        has_all(&world, 3, 300);
        let reason = world.run(3).streams.obstacle();
        assert_eq!(reason, None);

        isolate(&world, 3);
        world.kill(3).await;
        world.start(3).await;
        assert_eq!(state(&world, 3), ReplicaState::Complete, "it was received before");
        has_all(&world, 3, 300);
        world.put(3, "alone", "v").await;
    });
}

#[test]
fn founders_and_later_namespaces_need_no_first_sync() {
    for_seeds(0..2, |seed| async move {
        let mut world = World::new(seed, 2, DataType::Lww, Topology::Mesh).await;
        isolate(&world, 1);
        world.kill(1).await;
        world.start(1).await;
        world.put(1, "k", "v").await;
        isolate(&world, 3);
        world.join(3).await;
        let later = NamespaceId(6);
        world.change(|catalog| {
            let entry = catalog.namespaces["space"].clone();
            let entry = tetrarch_placement::NamespaceEntry { id: later, ..entry };
            catalog.namespaces.insert("later".to_owned(), entry);
            catalog.next_namespace = NamespaceId(7);
        });
        let shards = std::sync::Arc::clone(&world.run(3).shards);
        until("it is open", || shards.get(later).is_some()).await;
        assert_eq!(shards.get(later).unwrap().replica_state(), ReplicaState::Complete);
        assert_eq!(state(&world, 3), ReplicaState::Receiving);
        world.kill(3).await;
        world.start(3).await;
        let shards = std::sync::Arc::clone(&world.run(3).shards);
        until("it is open", || shards.get(later).is_some()).await;
        assert_eq!(shards.get(later).unwrap().replica_state(), ReplicaState::Complete);
        assert_eq!(state(&world, 3), ReplicaState::Receiving);
    });
}

#[test]
fn new_nodes_complete_each_other_only_when_alone() {
    for_seeds(0..3, |seed| async move {
        let mut world = World::new(seed, 1, DataType::Lww, Topology::Mesh).await;
        put_many(&world, 1, 10).await;
        for node in 2..=3 {
            cut(&world, 1, node);
            world.join(node).await;
        }
        world.pass(Duration::from_secs(30)).await;
        for node in 2..=3 {
            assert_eq!(state(&world, node), ReplicaState::Receiving, "node {node}");
        }
        // Its disk is lost, and with it the only copy.
        world.remove(1).await;
        until("they have what there is", || {
            (2..=3).all(|node| state(&world, node) == ReplicaState::Complete)
        })
        .await;
        world.put(2, "k", "v").await;
        world.converge().await;
    });
}

#[test]
fn unlinked_namespace_is_served_by_other_nodes() {
    for_seeds(0..2, |seed| async move {
        let both = vec![link(1, 2), link(2, 1)];
        let mut world = World::new(seed, 2, DataType::Lww, Topology::Links(both.clone())).await;
        put_many(&world, 2, 10).await;
        world.join(3).await;
        world.pass(Duration::from_secs(5)).await;
        let refused = world.write(3, "k", KeyChange::Delete).await.unwrap_err();
        assert_eq!(refused, WriteError::Unlinked);
        assert_eq!(world.run(3).streams.obstacle(), None, "other namespaces are not affected");
        // A node that only sends has nothing to wait for.
        world.relink(Topology::Links([both.clone(), vec![link(3, 1)]].concat()));
        until("it is open", || state(&world, 3) == ReplicaState::Complete).await;
        world.put(3, "of a sensor", "v").await;
        until("it has arrived", || world.value(2, "of a sensor").is_some()).await;
        world.relink(Topology::Links([both, vec![link(3, 1), link(1, 3)]].concat()));
        // It may have everything in a moment.
        let epoch = world.epoch();
        let knows_link = || world.shard(3).settings().epoch >= epoch;
        until("it is received", || knows_link() && state(&world, 3) == ReplicaState::Complete)
            .await;
        has_all(&world, 3, 10);
    });
}

#[test]
fn loss_is_not_final_before_first_sync() {
    for_seeds(0..3, |seed| async move {
        let mut world = World::new(seed, 2, DataType::Lww, Topology::Mesh).await;
        put_many(&world, 2, 10).await;
        isolate(&world, 3);
        world.join(3).await;
        tokio::join!(world.put(1, "k", "one"), world.put(2, "k", "two"));
        let lost = |node: u64| world.shard(node).stats().lost;
        until("they have both", || world.value(1, "k") == world.value(2, "k")).await;
        world.pass(Duration::from_secs(30)).await;
        assert_eq!((lost(1), lost(2)), (0, 0), "node 3 may write without having seen them");
        world.network.heal_all();
        until("it is final everywhere", || (1..=3).all(|node| lost(node) == 1)).await;
        assert_eq!(state(&world, 3), ReplicaState::Complete);
        world.converge().await;
    });
}

/// Node 2 would restart with a catalog that lacks node 3. Its acks under that list could make a write
/// a final loss that node 3 has read and replaced.
#[test]
fn first_sync_waits_until_its_source_has_stored_the_joining() {
    for_cases(2, 0..4, |seed| async move {
        let mut world = World::new(seed, 2, DataType::Lww, Topology::Mesh).await;
        // Without operations there is no ack, and only the answer to node 3 shows the list.
        put_many(&world, 2, seed % 2 * 10).await;
        world.pass(Duration::from_secs(5)).await;
        world.kill(1).await;
        let before = world.shard(2).vector();
        world.run(2).shards.set_stored_epoch(world.epoch());
        world.join(3).await;
        let joining = world.epoch();
        world.pass(Duration::from_secs(30)).await;
        assert_eq!(state(&world, 3), ReplicaState::Receiving);
        let actor = world.shard(2).actor();
        assert_eq!(world.shard(2).vector().of(actor), before.of(actor), "it has written an ack");

        // Later changes of the catalog need not be stored.
        world.change(|_| {});
        world.pass(Duration::from_secs(1)).await;
        world.run(2).shards.set_stored_epoch(joining);
        until("it is received", || state(&world, 3) == ReplicaState::Complete).await;
    });
}

#[test]
fn restarted_node_acknowledges_under_the_list_of_its_last_ack() {
    for_seeds(0..2, |seed| async move {
        let mut world = World::new(seed, 2, DataType::Lww, Topology::Mesh).await;
        put_many(&world, 2, 10).await;
        world.pass(Duration::from_secs(5)).await;
        world.kill(2).await;
        world.start(2).await;
        world.run(2).shards.set_stored_epoch(0);
        cut(&world, 1, 2);
        tokio::join!(world.put(1, "k", "one"), world.put(2, "k", "two"));
        world.network.heal_all();
        until("it is final", || (1..=2).all(|node| world.shard(node).stats().lost == 1)).await;
    });
}

#[test]
#[ignore = "long: runs the tests of this file with all of their seeds"]
fn all_seeds() {
    with_all_seeds(&[
        first_sync_state_survives_restarts,
        founders_and_later_namespaces_need_no_first_sync,
        new_nodes_complete_each_other_only_when_alone,
        unlinked_namespace_is_served_by_other_nodes,
        loss_is_not_final_before_first_sync,
        first_sync_waits_until_its_source_has_stored_the_joining,
        restarted_node_acknowledges_under_the_list_of_its_last_ack,
    ]);
}
