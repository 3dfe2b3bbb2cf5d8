//! Deletes of counters beside additions that arrive late, by an import.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;

use super::copies::export;
use super::for_seeds;
use super::world::{SPACE, World, until};
use crate::decode_op;
use crate::export::{self, ImportErrorKind, ImportOptions};
use crate::limits::STABILITY_LOOK_ROWS;
use tetrarch_model::eventual::{DataType, KeyChange, Op, OpKind};
use tetrarch_placement::Topology;

/// Longer than a cluster needs to acknowledge a delete and remove its record.
const ACK_TIME: Duration = Duration::from_secs(10);

/// Returns a cluster of one node. Those with the same `homes` are copies of one data directory.
async fn cluster(seed: u64, homes: u32) -> World {
    World::apart(seed, 1, homes, DataType::Counter, Topology::Mesh).await
}

async fn carry_with(
    from: &World,
    to: &World,
    options: ImportOptions,
) -> Result<(), ImportErrorKind> {
    let file = export(from, 1, &to.shard(1).vector()).await;
    let pieces = stream::iter(file.into_iter().map(Ok::<Bytes, String>));
    let sync = to.run(1).streams.namespace_sync(SPACE).unwrap();
    export::import(&sync, to.homes(), options, pieces).await.map(drop).map_err(|error| error.why)
}

async fn carry(from: &World, to: &World) {
    carry_with(from, to, ImportOptions::default()).await.unwrap();
}

#[test]
fn records_stay_until_the_other_cluster_has_the_deletes() {
    for_seeds(0..1, |seed| async move {
        let (here, there) = (cluster(seed, 0).await, cluster(seed + 1, 100).await);
        // Their records take more than one step of the scan.
        let keys: Vec<String> = (0..=STABILITY_LOOK_ROWS).map(|n| format!("{n:0>256}")).collect();
        for key in &keys {
            there.add(1, key, 1_000).await;
        }
        carry(&there, &here).await;
        for key in &keys {
            here.write(1, key, KeyChange::Delete).await.unwrap();
        }
        here.pass(ACK_TIME).await;
        assert_eq!(here.shard(1).stats().cells, keys.len() as u64);

        there.add(1, &keys[0], 1).await;
        carry(&here, &there).await;
        there.pass(ACK_TIME).await;
        carry(&there, &here).await;
        for world in [&here, &there] {
            until("the records are gone", || world.shard(1).usage().overhead == 0).await;
            assert_eq!(world.value(1, &keys[0]).as_deref(), Some("1"));
        }
    });
}

#[test]
fn forgotten_addition_to_a_deleted_counter_is_refused() {
    for_seeds(0..1, |seed| async move {
        for is_rows in [false, true] {
            let (original, copy) = (cluster(seed, 0).await, cluster(seed + 1, 0).await);
            original.add(1, "hits", 1_000).await;
            original.add(1, "kept", 1_000).await;
            carry(&original, &copy).await;
            copy.write(1, "hits", KeyChange::Delete).await.unwrap();
            until("the record is gone", || copy.shard(1).usage().overhead == 0).await;

            original.add(1, "kept", 1).await;
            carry(&original, &copy).await;
            assert_eq!(copy.value(1, "kept").as_deref(), Some("1001"));
            copy.pass(ACK_TIME).await;

            original.add(1, "hits", 1).await;
            if is_rows {
                original.pass(ACK_TIME).await;
                original.trim(1);
            }
            let refused = carry_with(&original, &copy, ImportOptions::default()).await;
            std::assert_matches!(&refused, Err(ImportErrorKind::Revives(key)) if key == "hits");
            assert_eq!(copy.value(1, "hits"), None);
            let accepting = ImportOptions { is_same: true, ..ImportOptions::default() };
            carry_with(&original, &copy, accepting).await.unwrap();
            assert_eq!(copy.value(1, "hits").as_deref(), Some("1001"));
        }
    });
}

/// Returns two clusters, of which the first has deleted a counter of 1,000 while the second has added 1.
async fn delete_beside_addition(seed: u64) -> (World, World) {
    let (deleting, adding) = (cluster(seed, 0).await, cluster(seed + 1, 100).await);
    adding.add(1, "hits", 1_000).await;
    carry(&adding, &deleting).await;
    deleting.write(1, "hits", KeyChange::Delete).await.unwrap();
    adding.add(1, "hits", 1).await;
    (deleting, adding)
}

/// Returns the operations of a cluster as an export of release 0.6.0 has them that is not extended.
fn ops_without_records(world: &World) -> Vec<Op> {
    let shard = world.shard(1);
    let mut ops = Vec::new();
    let mut next = 1;
    while next <= shard.log_tail() {
        let page = shard.read_ops(next, 1 << 20).unwrap();
        ops.extend(page.ops.iter().map(|logged| decode_op(&logged.bytes).unwrap()));
        next = page.next;
    }
    for op in &mut ops {
        let OpKind::Write { changes, .. } = &mut op.kind else { continue };
        for change in changes {
            change.put.take_if(|put| put.content.reset().is_some());
        }
    }
    ops
}

#[test]
fn clusters_agree_after_a_delete_in_the_old_format() {
    for_seeds(0..1, |seed| async move {
        let (here, there) = delete_beside_addition(seed).await;
        there.shard(1).receive(ops_without_records(&here)).await.unwrap();
        assert_eq!(there.value(1, "hits").as_deref(), Some("1001"));

        carry(&there, &here).await;
        here.pass(ACK_TIME).await;
        carry(&here, &there).await;
        for world in [&here, &there] {
            assert_eq!(world.value(1, "hits").as_deref(), Some("1"));
        }
        there.pass(ACK_TIME).await;
        let at_rest = here.shard(1).vector();
        here.pass(ACK_TIME).await;
        assert_eq!(here.shard(1).vector(), at_rest, "the record is reissued only once");
    });
}
