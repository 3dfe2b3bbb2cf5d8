//! Exports between clusters without any other connection: in any order, repeated, cut off, and
//! late.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;

use super::world::{SPACE, World, lose_writes, until};
use super::{for_seeds, with_all_seeds};
use crate::export::{
    self, ExportFormatError, ExportRequest, ImportError, ImportErrorKind, ImportOptions,
    ImportSummary, NamespaceExport,
};
use tetrarch_model::eventual::{DataType, KeyChange, Ttl, Vector};
use tetrarch_placement::Topology;
use tetrarch_runtime::Rng;

pub(super) async fn export(world: &World, node: u64, since: &Vector) -> Vec<Bytes> {
    export_of(world, node, ExportRequest { since: since.clone(), has_requests: false }).await
}

/// Exports operations while the log has them, even all of them, as releases up to 0.6.0 do.
pub(super) async fn export_of(world: &World, node: u64, request: ExportRequest) -> Vec<Bytes> {
    let shard = world.shard(node);
    written(NamespaceExport::begin_as(shard, "space", world.homes(), request, true)).await
}

async fn written(mut writer: NamespaceExport) -> Vec<Bytes> {
    let mut copy = Vec::new();
    while let Some(bytes) = writer.next().await.unwrap() {
        copy.push(bytes);
    }
    copy
}

async fn import(world: &World, node: u64, copy: &[Bytes]) -> Result<ImportSummary, ImportError> {
    let sync = world.run(node).streams.namespace_sync(SPACE).unwrap();
    let pieces = copy.iter().cloned().map(Ok::<_, String>);
    export::import(
        &sync,
        world.homes(),
        ImportOptions::default(),
        stream::iter(pieces.collect::<Vec<_>>()),
    )
    .await
}

/// Exports what one cluster's node has, and imports it at the other's.
async fn carry(from: &World, at: u64, to: &World, into: u64) {
    let since = to.shard(into).vector();
    let copy = export(from, at, &since).await;
    let summary = import(to, into, &copy).await.unwrap();
    assert!(summary.vector.includes(&since));
}

/// Brings both clusters to the same state.
async fn settle(one: &World, other: &World) {
    for _ in 0..3 {
        one.converge().await;
        other.converge().await;
        carry(one, 1, other, 1).await;
        carry(other, 1, one, 1).await;
    }
    one.converge().await;
    other.converge().await;
    let (ours, theirs) = (one.shard(1).digest(), other.shard(1).digest());
    if ours.vector == theirs.vector {
        assert_eq!(ours.root, theirs.root, "equal vectors, unequal rows");
    }
}

async fn two(seed: u64, data_type: DataType) -> (World, World) {
    let one = World::apart(seed, 2, 0, data_type, Topology::Mesh).await;
    let other = World::apart(seed + 1_000, 3, 100, data_type, Topology::Mesh).await;
    (one, other)
}

/// Returns the file, sometimes cut off.
fn perhaps_cut(rng: &Rng, copy: &[Bytes]) -> Vec<Bytes> {
    let whole = u64::try_from(copy.len()).unwrap();
    let keep = if rng.below(4) == 0 { rng.below(whole) } else { whole };
    copy[..usize::try_from(keep).unwrap()].to_vec()
}

fn is_fair(imported: &Result<ImportSummary, ImportError>) -> bool {
    let Err(error) = imported else { return true };
    matches!(
        error.why,
        ImportErrorKind::Damaged(ExportFormatError::Cut) | ImportErrorKind::Gap { .. }
    )
}

#[test]
fn imports_converge_reordered_repeated_or_cut() {
    for_seeds(0..6, |seed| async move {
        let (one, other) = two(seed, DataType::Counter).await;
        let rng = Rng::seeded(seed ^ 0xc0b1);
        let mut files: Vec<Vec<Bytes>> = Vec::new();
        let (mut sum, mut gone) = (0, BTreeSet::new());
        for n in 0..120 {
            let (world, peer) = if rng.below(2) == 0 { (&one, &other) } else { (&other, &one) };
            let node = 1 + rng.below(2);
            match rng.below(8) {
                0..4 => {
                    world.add(node, &format!("k{}", rng.below(9)), 1).await;
                    sum += 1;
                }
                4 => {
                    let key = format!("deleted{n}");
                    world.add(node, &key, 5).await;
                    // Some replicas of the other cluster get the key before it is deleted.
                    files.push(export(world, node, &Vector::default()).await);
                    world.write(node, &key, KeyChange::Delete).await.unwrap();
                    gone.insert(key);
                }
                5 => {
                    let since = match rng.below(3) {
                        0 => Vector::default(),
                        _ => (*peer.shard(1 + rng.below(2)).vector()).clone(),
                    };
                    files.push(export(world, node, &since).await);
                }
                6 if !files.is_empty() => {
                    let file = &files[usize::try_from(rng.below(files.len() as u64)).unwrap()];
                    let imported = import(world, node, &perhaps_cut(&rng, file)).await;
                    assert!(is_fair(&imported), "{imported:?}");
                }
                _ => world.trim(node),
            }
            world.pass(Duration::from_millis(rng.below(200))).await;
        }
        settle(&one, &other).await;
        for file in &files {
            let imported = import(&one, 2, file).await;
            assert!(is_fair(&imported), "{imported:?}");
        }
        settle(&one, &other).await;
        for world in [&one, &other] {
            let total = (0..9).filter_map(|n| world.value(1, &format!("k{n}")));
            assert_eq!(total.map(|sum| sum.parse::<i64>().unwrap()).sum::<i64>(), sum);
            for key in &gone {
                assert_eq!(world.value(1, key), None, "{key} was deleted");
            }
        }
    });
}

#[test]
fn import_replicates_to_other_nodes_at_once() {
    for_seeds(0..3, |seed| async move {
        let (one, other) = two(seed, DataType::Lww).await;
        for round in 0..3 {
            for n in 0..20 {
                one.put(1 + n % 2, &format!("r{round}k{n}"), "v").await;
            }
            one.converge().await;
            carry(&one, 1, &other, 2).await;
            other.pass(Duration::from_millis(400)).await;
            for node in 1..=3 {
                for n in 0..20 {
                    let value = other.value(node, &format!("r{round}k{n}"));
                    assert!(value.is_some(), "round {round}: node {node} lacks k{n}");
                }
            }
        }
        settle(&one, &other).await;
    });
}

#[test]
fn mismatched_import_is_refused_before_merging() {
    for_seeds(0..1, |seed| async move {
        let (one, other) = two(seed, DataType::Lww).await;
        let sets = World::apart(seed, 1, 200, DataType::Set, Topology::Mesh).await;
        for n in 0..30 {
            one.put(1, &format!("k{n}"), "v").await;
        }
        let before = one.shard(1).vector();
        let all = export(&one, 1, &Vector::default()).await;
        one.put(1, "late", "v").await;
        let late = export(&one, 1, &before).await;
        let why = |imported: Result<ImportSummary, ImportError>| {
            let error = imported.unwrap_err();
            assert!(!error.partially_applied);
            error.why
        };
        assert!(matches!(why(import(&sets, 1, &all).await), ImportErrorKind::Type { .. }));
        let gap = why(import(&other, 1, &late).await);
        assert!(matches!(gap, ImportErrorKind::Gap { missing } if missing >= 30), "{gap}");
        let summary = import(&other, 1, &all).await.unwrap();
        assert_eq!((summary.known, summary.pages), (0, 0));
        assert!(import(&other, 1, &late).await.unwrap().applied >= 1);
        assert_eq!(import(&other, 1, &all).await.unwrap().applied, 0);
        assert_eq!(other.value(1, "late").as_deref(), Some("v"));
        until("it is everywhere", || other.value(3, "late").is_some()).await;
        let put = KeyChange::put("v".into(), None, Some(Ttl::of_ms(3_600_000)));
        one.write(1, "expires", put).await.unwrap();
        import(&other, 1, &export(&one, 1, &before).await).await.unwrap();
        assert_eq!(other.shard(1).stats().expiring, 1);
    });
}

#[test]
fn new_node_and_export_of_rows_have_the_lost_writes() {
    for_seeds(0..2, |seed| async move {
        let (mut one, other) = two(seed, DataType::Lww).await;
        lose_writes(&one).await;
        let lost = async |world: &World, node| {
            world.shard(node).conflicts(None, 100, Bytes::new()).await.unwrap().records
        };
        let recorded = lost(&one, 1).await;
        assert!(!recorded.is_empty());
        one.join(3).await;
        one.converge().await;
        assert_eq!(lost(&one, 3).await, recorded);
        let copy = export(&one, 1, &Vector::default()).await;
        assert!(import(&other, 1, &copy).await.unwrap().pages > 0);
        other.converge().await;
        for node in 1..=3 {
            assert_eq!(lost(&other, node).await, recorded, "node {node}");
        }
    });
}

#[test]
fn write_during_export_is_deletable_after_import() {
    for_seeds(0..4, |seed| async move {
        let one = World::new(seed, 1, DataType::Lww, Topology::Mesh).await;
        let other = World::apart(seed, 1, 100, DataType::Lww, Topology::Mesh).await;
        for n in 0..300 {
            one.put(1, &format!("k{n:03}"), &"v".repeat(9_000)).await;
        }
        one.pass(Duration::from_secs(2)).await;
        one.trim(1);
        let shard = one.shard(1);
        let mut writer = NamespaceExport::begin(shard, "space", one.homes(), Default::default());
        assert!(writer.is_rows());
        let mut copy = Vec::new();
        while let Some(bytes) = writer.next().await.unwrap() {
            copy.push(bytes);
            one.put(1, "k299", &format!("after {} parts", copy.len())).await;
        }
        assert!(copy.len() > 3, "the rows take several pages");
        import(&other, 1, &copy).await.unwrap();
        assert!(other.value(1, "k299").is_some());
        other.write(1, "k299", KeyChange::Delete).await.unwrap();
        assert_eq!(other.value(1, "k299"), None);
        other.put(1, "k299", "new").await;
        other.write(1, "k299", KeyChange::Delete).await.unwrap();
        assert_eq!(other.value(1, "k299"), None);
    });
}

#[test]
#[ignore = "long: runs the tests of this file with all of their seeds"]
fn all_seeds() {
    with_all_seeds(&[
        imports_converge_reordered_repeated_or_cut,
        import_replicates_to_other_nodes_at_once,
        new_node_and_export_of_rows_have_the_lost_writes,
        write_during_export_is_deletable_after_import,
    ]);
}

/// Exports what the receiver lacks, as a node does.
async fn export_for(from: &World, receiver: &World) -> Vec<Bytes> {
    let request =
        ExportRequest { since: (*receiver.shard(1).vector()).clone(), has_requests: false };
    written(NamespaceExport::begin(from.shard(1), "space", from.homes(), request)).await
}

#[test]
fn full_export_has_no_deleted_or_overwritten_value() {
    for_seeds(0..2, |seed| async move {
        for data_type in [DataType::Lww, DataType::Mv] {
            let (one, other) = two(seed, data_type).await;
            one.put(1, "gone", "deleted-secret").await;
            one.write(1, "gone", KeyChange::Delete).await.unwrap();
            one.put(1, "kept", "old-secret").await;
            one.write(1, "kept", KeyChange::Delete).await.unwrap();
            one.put(1, "kept", "current").await;
            // The receiver's own writes do not make the export a partial one.
            other.put(1, "own", "v").await;
            let file = export_for(&one, &other).await;
            let text = String::from_utf8_lossy_owned(file.concat());
            assert!(text.contains("current") && !text.contains("secret"), "{text:?}");
            import(&other, 1, &file).await.unwrap();
            assert_eq!(other.value(1, "kept").as_deref(), Some("current"));
            assert_eq!(other.value(1, "gone"), None);
        }
    });
}

#[test]
fn counters_stay_exact_after_a_full_export() {
    for_seeds(0..2, |seed| async move {
        let (one, other) = two(seed, DataType::Counter).await;
        import(&other, 1, &export_for(&one, &other).await).await.expect("an empty export");
        one.add(1, "k", 100).await;
        one.write(1, "k", KeyChange::Delete).await.unwrap();
        one.add(1, "k", 5).await;
        other.add(1, "k", 2).await;
        let full = export_for(&one, &other).await;
        assert!(import(&other, 1, &full).await.unwrap().pages > 0);
        one.add(1, "k", 10).await;
        let partial = import(&other, 1, &export_for(&one, &other).await).await.unwrap();
        assert_eq!(partial.pages, 0, "later writes come from the log");
        import(&other, 1, &full).await.unwrap();
        assert_eq!(other.value(1, "k").as_deref(), Some("17"));
    });
}
