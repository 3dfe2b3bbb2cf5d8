//! Additions that are retried at another node or in another cluster count once, by operations and by rows.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;

use super::copies::export_of;
use super::for_seeds;
use super::world::{SPACE, World, cut, until};
use crate::export::{self, ExportRequest, ImportOptions};
use crate::{ShardSettings, WriteRequest};
use tetrarch_model::eventual::{DataType, KeyChange};
use tetrarch_placement::Topology;

const REQUESTS: u64 = 20;

async fn cluster(seed: u64, nodes: u64, homes: u32) -> World {
    let world = World::apart(seed, nodes, homes, DataType::Counter, Topology::Mesh).await;
    for shard in (1..=nodes).map(|node| world.shard(node)) {
        shard.set_settings(ShardSettings { syncs_requests: true, ..shard.settings() });
    }
    world
}

async fn execute_all(world: &World, node: u64) {
    for number in 0..REQUESTS {
        let request = WriteRequest {
            key: Bytes::from_static(b"k"),
            change: KeyChange::Add(1),
            context: None,
            idempotency_key: Some((number, 1)),
            return_view: false,
            quota: None,
            deadline: world.run(node).env.clock.now() + Duration::from_secs(60),
        };
        assert!(!world.shard(node).write(request).await.unwrap().replayed);
    }
}

async fn carry(from: &World, to: &World) -> export::ImportSummary {
    let since = (*to.shard(1).vector()).clone();
    let request = ExportRequest { since, has_requests: true };
    let pieces = stream::iter(export_of(from, 1, request).await.into_iter().map(Ok));
    let sync = to.run(1).streams.namespace_sync(SPACE).unwrap();
    export::import(&sync, to.homes(), ImportOptions::default(), pieces).await.unwrap()
}

#[test]
fn duplicates_are_taken_back_through_a_bridge() {
    for_seeds(0..1, |seed| async move {
        for is_by_rows in [false, true] {
            let (here, there) = (cluster(seed, 1, 0).await, cluster(seed + 1, 1, 100).await);
            for world in [&here, &there] {
                execute_all(world, 1).await;
                if is_by_rows {
                    world.trim(1);
                }
            }
            for (from, to) in [(&here, &there), (&there, &here)] {
                assert_eq!(carry(from, to).await.pages > 0, is_by_rows);
            }
            for world in [&here, &there] {
                assert_eq!(world.value(1, "k"), Some(REQUESTS.to_string()), "{is_by_rows}");
            }
        }
    });
}

#[test]
fn duplicates_are_taken_back_after_state_syncs_in_both_directions() {
    for_seeds(0..1, |seed| async move {
        let world = cluster(seed, 2, 0).await;
        cut(&world, 1, 2);
        for node in [1, 2] {
            execute_all(&world, node).await;
            world.trim(node);
            assert!(!world.shard(node).base().vector.0.is_empty(), "the log is trimmed");
        }
        world.network.heal_all();
        let is_exact = |node| world.value(node, "k") == Some(REQUESTS.to_string());
        world.converge().await;
        until("each addition counts once", || is_exact(1) && is_exact(2)).await;
    });
}
