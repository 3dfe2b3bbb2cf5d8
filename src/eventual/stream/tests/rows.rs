//! State syncs: after a log was trimmed, for new nodes, and interrupted anywhere.

use std::time::Duration;

use bytes::Bytes;

use super::world::{SPACE, World, cut, lose_writes, until};
use super::{for_cases, for_seeds, with_all_seeds};
use crate::shard::state_sync::LossesFirst;
use tetrarch_model::NodeId;
use tetrarch_model::eventual::{DataType, KeyChange, LostRecord};
use tetrarch_placement::Topology;

fn syncs(world: &World, node: u64) -> u64 {
    world.run(node).streams.metrics().state_syncs.get()
}

#[test]
fn state_sync_after_absence_restores_no_deleted_key() {
    for_seeds(0..4, |seed| async move {
        let mut world = World::new(seed, 3, DataType::Lww, Topology::Mesh).await;
        for n in 0..30 {
            world.put(1 + n % 3, &format!("k{n}"), "old").await;
        }
        world.converge().await;
        world.kill(3).await;
        for n in 0..30 {
            match n % 3 {
                0 => drop(world.write(1, &format!("k{n}"), KeyChange::Delete).await.unwrap()),
                1 => drop(world.put(2, &format!("k{n}"), "new").await),
                _ => {}
            }
        }
        world.pass(Duration::from_secs(3)).await;
        for node in 1..=2 {
            world.trim(node);
        }
        world.start(3).await;
        world.put(3, "mine", "from the one that was away").await;
        world.converge().await;
        assert!(syncs(&world, 3) >= 1, "the log did not reach back");
        for node in 1..=3 {
            for n in 0..30 {
                let expected = [None, Some("new"), Some("old")][usize::try_from(n % 3).unwrap()];
                assert_eq!(world.value(node, &format!("k{n}")).as_deref(), expected, "k{n}");
            }
            assert!(world.value(node, "mine").is_some());
        }
    });
}

#[test]
fn node_passes_on_what_it_got_by_a_state_sync() {
    for_cases(6, 0..18, |seed| async move {
        let topologies = [Topology::Hub(NodeId(2)), Topology::Ring, Topology::Mesh];
        let topology = topologies[usize::try_from(seed % 3).unwrap()].clone();
        let world = World::new(seed, 4, DataType::Lww, topology).await;
        // The writes of node 1 have only the path through node 2, whose streams stay open.
        cut(&world, 1, 3);
        cut(&world, 1, 4);
        let all_have = |key| (1..=4).all(|node| world.value(node, key).is_some());
        world.put(1, "before", "v").await;
        until("all nodes have the first write", || all_have("before")).await;
        cut(&world, 1, 2);
        world.put(1, "trimmed", "v").await;
        world.pass(Duration::from_secs(3)).await;
        world.trim(1);
        let last = if seed % 2 == 0 { "trimmed" } else { "logged" };
        if last == "logged" {
            world.put(1, last, "v").await;
        }
        world.network.heal(NodeId(1), NodeId(2));
        world.network.heal(NodeId(2), NodeId(1));
        until("all nodes have the writes", || all_have("trimmed") && all_have(last)).await;
        assert_eq!(syncs(&world, 2), 1);
        world.put(1, "after", "v").await;
        until("all nodes have the last write", || all_have("after")).await;
        world.network.heal_all();
        world.converge().await;
    });
}

#[test]
fn interrupted_state_sync_converges_later() {
    for_seeds(0..8, |seed| async move {
        let mut world = World::new(seed, 3, DataType::Counter, Topology::Mesh).await;
        world.kill(3).await;
        let mut sum = 0;
        let big = "x".repeat(2_000);
        for n in 0..400 {
            world.add(1 + n % 2, &format!("{big}{}", n % 200), 1).await;
            sum += 1;
        }
        world.pass(Duration::from_secs(2)).await;
        world.trim(1);
        world.trim(2);
        world.network.set_delay(Duration::from_millis(5), Duration::from_millis(60));
        world.start(3).await;
        for round in 0..12 {
            world.pass(Duration::from_millis(world.rng.below(700))).await;
            let writer = 1 + round % 3;
            world.add(writer, &format!("{big}{round}"), 1).await;
            sum += 1;
            match world.rng.below(4) {
                0 => {
                    world.kill(3).await;
                    world.start(3).await;
                }
                1 => world.network.reset(NodeId(1), NodeId(3)),
                2 => world.network.reset(NodeId(2), NodeId(3)),
                _ => world.trim(1),
            }
        }
        world.converge().await;
        for node in 1..=3 {
            let total: i64 = (0..200)
                .filter_map(|n| world.value(node, &format!("{big}{n}")))
                .map(|sum| sum.parse::<i64>().unwrap())
                .sum();
            assert_eq!(total, sum, "node {node}");
        }
    });
}

#[test]
fn rows_that_are_the_same_are_not_sent() {
    for_seeds(0..2, |seed| async move {
        let mut world = World::new(seed, 2, DataType::Lww, Topology::Mesh).await;
        let value = "v".repeat(1_000);
        for n in 0..300 {
            world.put(1, &format!("k{n}"), &value).await;
        }
        world.converge().await;
        world.kill(2).await;
        world.put(1, "k7", "changed").await;
        world.pass(Duration::from_secs(2)).await;
        world.trim(1);
        world.start(2).await;
        world.converge().await;
        assert_eq!(syncs(&world, 2), 1);
        let [_, _, rows] = world.run(1).streams.metrics().bytes_sent();
        assert!(rows < 20_000, "300 KB are the same, {rows} bytes were sent");
    });
}

#[test]
fn state_sync_under_load_ends_without_spreading() {
    for_seeds(0..3, |seed| async move {
        let mut world = World::new(seed, 3, DataType::Counter, Topology::Ring).await;
        world.kill(3).await;
        for n in 0..50 {
            world.add(1, &format!("k{n}"), 1).await;
        }
        world.pass(Duration::from_secs(2)).await;
        world.trim(1);
        world.trim(2);
        let before = syncs(&world, 1) + syncs(&world, 2);
        world.start(3).await;
        let mut sum = 0;
        while syncs(&world, 3) == 0 || sum < 600 {
            for node in 1..=3 {
                world.add(node, "sum", 1).await;
                sum += 1;
            }
            assert!(sum < 60_000, "the sync never ends");
        }
        world.converge().await;
        assert_eq!(world.value(2, "sum"), Some(sum.to_string()));
        let others = syncs(&world, 1) + syncs(&world, 2) - before;
        assert!(others == 0 && syncs(&world, 3) <= 2, "{others} syncs of others");
    });
}

#[test]
fn dependent_writes_wait_and_are_applied() {
    for_seeds(0..2, |seed| async move {
        // Node 2 receives node 1's writes only by way of node 3, whose own writes depend on them.
        let world = World::new(seed, 3, DataType::Lww, Topology::Mesh).await;
        world.converge().await;
        world.network.cut(NodeId(1), NodeId(2));
        let value = "v".repeat(3_000);
        for n in 0..60 {
            world.put(1, &format!("k{}", n % 5), &n.to_string()).await;
            let seen =
                until("3 has it", || world.shard(3).vector().includes(&world.shard(1).vector()));
            seen.await;
            world.put(3, &format!("k{}", n % 5), &value).await;
        }
        until("2 has it all", || world.shard(2).vector().includes(&world.shard(3).vector())).await;
        assert_eq!(world.run(2).streams.namespace_sync(SPACE).unwrap().held(), 0);
        world.network.heal_all();
        world.converge().await;
    });
}

/// Gives a node the rows of node 1 with some of its records of losses; releases 0.1.0 and 0.2.0 give none.
async fn fill(world: &World, node: u64, is_sent: impl Fn(&LostRecord) -> bool) {
    let (source, shard) = (world.shard(1), world.shard(node));
    let heads = source.heads();
    let mut page = source.snapshot_page(None, None, usize::MAX).await.unwrap();
    assert_eq!(page.to, None);
    page.lost.retain(is_sent);
    let vector = page.vector.clone();
    shard.merge(&mut LossesFirst::default(), page).await.unwrap();
    shard.finish_state_sync(vector, heads).await.unwrap();
}

#[test]
fn records_of_losses_that_a_state_sync_left_out_are_repaired() {
    for_cases(2, 0..4, |seed| async move {
        let topology = if seed % 2 == 0 { Topology::Mesh } else { Topology::Ring };
        let mut world = World::new(seed, 2, DataType::Lww, topology).await;
        lose_writes(&world).await;
        let lost = async |world: &World, node| {
            world.shard(node).conflicts(None, 100, Bytes::new()).await.unwrap().records
        };
        let recorded = lost(&world, 1).await;
        assert!(recorded.len() > 3);
        for (one, other) in (1..=5).flat_map(|one| (3..=5).map(move |other| (one, other))) {
            cut(&world, one, other);
        }
        for node in 3..=5 {
            world.join(node).await;
        }
        let mut sent = recorded.iter().map(|lost| lost.dot);
        for (node, dot) in [(3, sent.next()), (4, None), (5, sent.next())] {
            until("its shard is open", || world.run(node).shards.get(SPACE).is_some()).await;
            fill(&world, node, |lost| Some(lost.dot) == dot).await;
        }
        // Only repairs can bring the records: the vectors are equal from the start.
        assert_eq!(lost(&world, 4).await, []);
        world.network.heal_all();
        // `digest` would hash all buckets at each poll.
        let losses = |node: u64| world.shard(node).inner.live.read().digests.losses.clone();
        let has_all = |node| losses(node) == losses(1);
        until("all nodes have the records", || (2..=5).all(has_all)).await;
        until("no alarm", || world.runs().all(|run| run.streams.diverged().is_empty())).await;
        world.converge().await;
        let all_syncs = || (1..=5).map(|node| syncs(&world, node)).sum::<u64>();
        world.pass(Duration::from_secs(60)).await;
        let before = all_syncs();
        world.pass(Duration::from_secs(120)).await;
        assert_eq!(all_syncs(), before, "the repairs end");
        for node in 1..=5 {
            assert_eq!(lost(&world, node).await, recorded, "node {node}");
        }
    });
}

#[test]
fn alarm_of_different_rows_ends_with_its_link() {
    for_seeds(0..1, |seed| async move {
        let world = World::new(seed, 3, DataType::Lww, Topology::Mesh).await;
        world.put(1, "k", "v").await;
        world.converge().await;
        let mut page = world.shard(1).snapshot_page(None, None, usize::MAX).await.unwrap();
        page.entries.clear();
        world.shard(3).merge(&mut LossesFirst::default(), page).await.unwrap();
        let alarms = || [1, 2, 3].map(|node| !world.run(node).streams.diverged().is_empty());
        until("all nodes notice it", || alarms() == [true; 3]).await;
        // Node 2 would never learn of a repair of node 3.
        world.relink(Topology::Hub(NodeId(1)));
        until("only the link of 1 and 3 shows it", || alarms() == [true, false, true]).await;
    });
}

#[test]
#[ignore = "long: runs the tests of this file with all of their seeds"]
fn all_seeds() {
    with_all_seeds(&[
        state_sync_after_absence_restores_no_deleted_key,
        node_passes_on_what_it_got_by_a_state_sync,
        interrupted_state_sync_converges_later,
        rows_that_are_the_same_are_not_sent,
        state_sync_under_load_ends_without_spreading,
        dependent_writes_wait_and_are_applied,
        records_of_losses_that_a_state_sync_left_out_are_repaired,
    ]);
}
