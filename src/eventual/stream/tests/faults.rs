//! Interrupted streams, one-way links and killed nodes: nothing is lost or counted twice.

use std::collections::BTreeMap;
use std::time::Duration;

use super::links::link;
use super::world::{SPACE, World, cut, until};
use super::{for_cases, for_seeds, with_all_seeds};
use crate::stream::ConvergenceState;
use tetrarch_model::NodeId;
use tetrarch_model::eventual::DataType;
use tetrarch_placement::{LinkMode, Topology};

/// Adds to counters on all nodes while streams are interrupted; returns the expected sums.
async fn write_under_faults(world: &World, rounds: u64) -> BTreeMap<String, i64> {
    let mut sums: BTreeMap<String, i64> = BTreeMap::new();
    for round in 0..rounds {
        for &node in world.nodes.keys() {
            let key = format!("k{}", world.rng.below(20));
            let n = i64::try_from(world.rng.below(100)).unwrap() - 30;
            world.add(node, &key, n).await;
            *sums.entry(key).or_default() += n;
        }
        let (one, other) = world.pair();
        match world.rng.below(8) {
            0 => world.network.reset(NodeId(one), NodeId(other)),
            1 => world.network.cut(NodeId(one), NodeId(other)),
            2 => world.network.heal_all(),
            3 => world.pass(Duration::from_millis(world.rng.below(3_000))).await,
            4 => world.network.set_loss(2_000),
            _ => world.pass(Duration::from_millis(round % 50)).await,
        }
    }
    world.network.heal_all();
    sums
}

fn assert_sums(world: &World, sums: &BTreeMap<String, i64>) {
    for &node in world.nodes.keys() {
        for (key, sum) in sums {
            assert_eq!(world.value(node, key), Some(sum.to_string()), "{key} at node {node}");
        }
    }
}

#[test]
fn counters_stay_exact_under_cuts_in_mesh() {
    for_cases(3, 0..6, |seed| async move {
        let nodes = [2, 3, 5][usize::try_from(seed % 3).unwrap()];
        let world = World::new(seed, nodes, DataType::Counter, Topology::Mesh).await;
        let sums = write_under_faults(&world, 60).await;
        world.converge().await;
        assert_sums(&world, &sums);
    });
}

#[test]
fn counters_stay_exact_under_cuts_in_ring_and_hub() {
    for_cases(2, 0..6, |seed| async move {
        let topology = if seed % 2 == 0 { Topology::Ring } else { Topology::Hub(NodeId(2)) };
        let world = World::new(seed, 5, DataType::Counter, topology).await;
        let sums = write_under_faults(&world, 40).await;
        world.converge().await;
        assert_sums(&world, &sums);
    });
}

/// Cuts node 4 off, and trims writes that it lacks from all other logs. Returns the sum of these writes.
async fn trim_what_a_node_lacks(world: &World, key: &str) -> i64 {
    (1..4).for_each(|node| cut(world, node, 4));
    for _ in 0..3 {
        world.add(1, key, 1).await;
    }
    // No write may be on its way into a log that is trimmed already.
    world.pass(Duration::from_secs(5)).await;
    (1..4).for_each(|node| world.trim(node));
    3
}

#[test]
fn counters_stay_exact_under_cuts_trims_and_kills() {
    for_seeds(0..24, |seed| async move {
        let chain = (1..4).flat_map(|node| [(node, node + 1), (node + 1, node)]);
        let chain =
            Topology::Links(chain.map(|(from, to)| link(from, to, LinkMode::Push)).collect());
        let topologies = [Topology::Hub(NodeId(2)), Topology::Ring, Topology::Mesh, chain];
        let topology = topologies[usize::try_from(seed % 4).unwrap()].clone();
        let mut world = World::new(seed, 4, DataType::Counter, topology).await;
        let mut sums: BTreeMap<String, i64> = BTreeMap::new();
        let syncs = |world: &World, node| world.run(node).streams.metrics().state_syncs.get();
        let mut syncs_of_ended_runs = 0;
        for round in 0..30 {
            // Random cuts alone may need no state sync, since the other nodes relay around them.
            if round == 10 {
                *sums.entry("k0".to_owned()).or_default() +=
                    trim_what_a_node_lacks(&world, "k0").await;
            }
            let (one, other) = world.pair();
            match world.rng.below(8) {
                0..=2 => cut(&world, one, other),
                3 => world.network.heal_all(),
                4 => {
                    syncs_of_ended_runs += syncs(&world, one);
                    world.kill(one).await;
                    world.start(one).await;
                }
                _ => {}
            }
            let key = format!("k{}", world.rng.below(8));
            world.add(one, &key, 1).await;
            *sums.entry(key).or_default() += 1;
            world.pass(Duration::from_millis(world.rng.below(2_000))).await;
            world.trim([one, other][usize::try_from(world.rng.below(2)).unwrap()]);
        }
        world.network.heal_all();
        world.converge().await;
        assert_sums(&world, &sums);
        assert!(
            syncs_of_ended_runs > 0 || (1..=4).any(|node| syncs(&world, node) > 0),
            "no state sync"
        );
    });
}

#[test]
fn operations_are_relayed_around_cut_link() {
    for_seeds(0..3, |seed| async move {
        let world = World::new(seed, 3, DataType::Lww, Topology::Mesh).await;
        world.put(1, "before", "x").await;
        world.converge().await;
        // One direction only, like a misconfigured packet filter.
        world.network.cut(NodeId(1), NodeId(2));
        world.put(1, "a", "from one").await;
        world.put(2, "b", "from two").await;
        until("they receive each other's writes by way of the third", || {
            world.value(2, "a").is_some() && world.value(1, "b").is_some()
        })
        .await;
        for n in 0..5 {
            world.put(1, "a", &n.to_string()).await;
            until("it goes on", || world.value(2, "a") == Some(n.to_string())).await;
        }
        world.network.heal_all();
        world.converge().await;
    });
}

#[test]
fn repeated_crashes_lose_no_acknowledged_write() {
    for_seeds(0..5, |seed| async move {
        let mut world = World::new(seed, 3, DataType::Counter, Topology::Mesh).await;
        let mut sum = 0;
        for round in 0..6 {
            for n in 1..=3 {
                world.add(n, "sum", 1).await;
                sum += 1;
            }
            let victim = 1 + world.rng.below(3);
            world.pass(Duration::from_millis(world.rng.below(40))).await;
            world.kill(victim).await;
            for n in (1..=3).filter(|n| *n != victim) {
                world.add(n, "sum", 10).await;
                sum += 10;
            }
            if round % 2 == 0 {
                world.pass(Duration::from_millis(world.rng.below(5_000))).await;
            }
            world.start(victim).await;
        }
        world.converge().await;
        for n in 1..=3 {
            assert_eq!(world.value(n, "sum"), Some(sum.to_string()));
        }
    });
}

#[test]
fn write_ack_waits_for_flush_at_peers() {
    for_seeds(0..2, |seed| async move {
        let world = World::new(seed, 3, DataType::Lww, Topology::Mesh).await;
        let now = || world.run(1).env.clock.now();
        let wrote = world.put(1, "k", "v").await;
        let asked = now();
        let shard = world.shard(1);
        assert!(shard.wait_for_acks(wrote.dot, 3, asked + Duration::from_secs(5)).await);
        let took = now().since(asked);
        assert!(took < Duration::from_millis(300), "no periodic report is needed: {took:?}");
        world.network.cut(NodeId(1), NodeId(3));
        world.network.cut(NodeId(2), NodeId(3));
        let wrote = world.put(1, "k", "w").await;
        assert!(shard.wait_for_acks(wrote.dot, 2, now() + Duration::from_secs(5)).await);
        assert!(!shard.wait_for_acks(wrote.dot, 3, now() + Duration::from_secs(5)).await);
    });
}

#[test]
fn convergence_report_names_lagging_and_unreachable() {
    for_seeds(0..2, |seed| async move {
        let mut world = World::new(seed, 3, DataType::Lww, Topology::Mesh).await;
        world.put(1, "k", "v").await;
        world.converge().await;
        let ask = async |world: &World| {
            let run = world.run(1);
            let deadline = run.env.clock.now() + Duration::from_secs(5);
            run.streams.convergence(SPACE, deadline).await.unwrap()
        };
        until("all is quiet", || {
            world.runs().all(|run| run.shards.get(SPACE).unwrap().digest().settled)
        })
        .await;
        let found = ask(&world).await;
        assert_eq!((found.state, found.lags.len()), (ConvergenceState::Converged, 0), "{found:?}");
        world.kill(3).await;
        world.put(1, "k", "w").await;
        world.converge().await;
        let found = ask(&world).await;
        let silent: Vec<_> =
            found.members.iter().filter(|m| m.vector.is_none()).map(|m| m.node).collect();
        assert_eq!((found.state, silent), (ConvergenceState::Unknown, vec![NodeId(3)]));
        // Both nodes answer queries, but cannot receive each other's writes.
        world.start(3).await;
        world.converge().await;
        world.relink(Topology::Links(Vec::new()));
        world.pass(Duration::from_millis(100)).await;
        for n in 0..7 {
            world.put(2, "lag", &n.to_string()).await;
        }
        world.pass(Duration::from_secs(30)).await;
        let found = ask(&world).await;
        assert_eq!(found.state, ConvergenceState::Lagging);
        let lag = found.lags.iter().find(|l| (l.from, l.to) == (NodeId(2), NodeId(1))).unwrap();
        assert!(lag.missing >= 7, "{lag:?}");
        assert!(lag.age.unwrap() >= Duration::from_secs(30), "{lag:?}");
        world.relink(Topology::Mesh);
        world.converge().await;
    });
}

#[test]
fn convergence_is_unknown_if_no_other_node_responds() {
    for_seeds(0..1, |seed| async move {
        let mut world = World::new(seed, 3, DataType::Lww, Topology::Mesh).await;
        world.put(1, "k", "v").await;
        world.converge().await;
        world.kill(2).await;
        world.kill(3).await;
        let run = world.run(1);
        let deadline = run.env.clock.now() + Duration::from_secs(5);
        let found = run.streams.convergence(SPACE, deadline).await.unwrap();
        assert_eq!(found.state, ConvergenceState::Unknown, "{found:?}");
    });
}

#[test]
fn wrong_clock_delays_no_write() {
    for_seeds(0..2, |seed| async move {
        // One against one: neither node can tell which clock is wrong.
        let world = World::new(seed, 2, DataType::Lww, Topology::Mesh).await;
        world.set_ahead(1, 3_600_000);
        world.pass(Duration::from_secs(10)).await;
        world.put(1, "k", "v").await;
        let sync = world.run(2).streams.namespace_sync(SPACE).unwrap();
        until("the write has arrived", || {
            assert_eq!(sync.held(), 0, "nothing waits for its time");
            world.value(2, "k").is_some()
        })
        .await;
        assert_eq!(sync.skewed(), 1);
        world.converge().await;
    });
}

#[test]
#[ignore = "long: runs the tests of this file with all of their seeds"]
fn all_seeds() {
    with_all_seeds(&[
        counters_stay_exact_under_cuts_in_mesh,
        counters_stay_exact_under_cuts_in_ring_and_hub,
        counters_stay_exact_under_cuts_trims_and_kills,
        operations_are_relayed_around_cut_link,
        repeated_crashes_lose_no_acknowledged_write,
        write_ack_waits_for_flush_at_peers,
        convergence_report_names_lagging_and_unreachable,
        wrong_clock_delays_no_write,
    ]);
}
