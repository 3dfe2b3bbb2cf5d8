//! Tests of watches in units: the sequencer over random logs, and whole watches.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use tetrarch_model::{ClusterId, Incarnation, KeyExpiry, NodeId, WriteOp};
use tetrarch_placement::{CATALOG_FORMAT, CatalogCommand};
use tetrarch_storage::state::Change;

use super::*;
use crate::causal_cut::test_logs::{NAMESPACE, TestLogs};
use crate::testing::World;
use crate::{
    Context, ErrorKind, KeyRange, KeyStep, Kinds, Service, ServiceError, Since, TxnRequest,
    WatchRequest,
};

/// Returns the units of a watch that learns of entries late, keeps few windows, and often resumes or rewinds.
fn units_of(logs: &TestLogs, bounds: &(Bytes, Bytes), rng: &mut fastrand::Rng) -> Vec<Vec<Change>> {
    let groups: Vec<GroupId> = logs.end.keys().copied().collect();
    let (mut position, mut known) =
        (Position::at(SnapshotPosition::new()), logs.instants[0].clone());
    let (mut sequencer, mut windows) = (Sequencer::default(), Windows::default());
    sequencer.set_groups(&logs.catalog, &groups);
    let (mut units, mut unit) = (Vec::new(), Vec::new());
    loop {
        known.iter().for_each(|(group, index)| sequencer.note(*group, *index));
        match sequencer.step(&mut position, &windows) {
            Step::Read(read) => {
                assert!(read.after >= position.of_group(read.group), "its window may be dropped");
                let up_to = logs.end[&read.group].min(read.after + rng.u64(1..9));
                let marks = control_rows(NAMESPACE);
                let bounds = if read.stream == Stream::Marks { &marks } else { bounds };
                windows.insert(read, up_to, logs.read(read.group, (read.after, up_to), bounds));
                windows.trim(|group| position.of_group(group), rng.usize(0..8_000));
            }
            Step::Deliver(group, changes) => {
                let is_interrupted = rng.u8(0..4) == 0;
                let count = if is_interrupted { rng.usize(0..3) } else { usize::MAX };
                for change in changes.into_iter().take(count) {
                    sequencer.delivered(group, change.index, change.seq);
                    unit.push(change);
                }
                if is_interrupted && rng.bool() {
                    sequencer.rewind();
                } else if is_interrupted {
                    let open = sequencer.open_unit().filter(|open| open.done.is_some());
                    sequencer = Sequencer::new(open, Vec::new(), &position);
                    sequencer.set_groups(&logs.catalog, &groups);
                }
            }
            Step::Close(open) => units.extend(open.done.map(|_| std::mem::take(&mut unit))),
            Step::Advanced => {}
            Step::Wait if known == logs.end => return units,
            Step::Wait => {
                // As at a bookmark, idle groups pass the entries without changes.
                let before_next = |(group, index): (&GroupId, &u64)| {
                    let mut changes = logs.changes.get(group).into_iter().flatten();
                    (*group, changes.find(|it| it.index > *index).map_or(*index, |it| it.index - 1))
                };
                let noted: SnapshotPosition = known.iter().map(before_next).collect();
                sequencer.skip_idle(&mut position, &noted);
                let group = groups[rng.usize(..groups.len())];
                known.insert(group, logs.end[&group].min(known[&group] + rng.u64(1..9)));
            }
            Step::End(reason) => panic!("{reason:?}"),
        }
    }
}

fn by_key<'a>(changes: impl Iterator<Item = &'a Change>) -> BTreeMap<&'a [u8], Vec<u64>> {
    let mut indexes = BTreeMap::<_, Vec<u64>>::new();
    for change in changes {
        indexes.entry(&change.key[..]).or_default().push(change.index);
    }
    indexes
}

#[test]
fn each_unit_is_one_decision_and_each_key_is_in_order() {
    let seed = tetrarch_testkit::seed();
    let mut rng = fastrand::Rng::with_seed(seed);
    for prefix in ["", "1"].repeat(20) {
        let mut logs = TestLogs::new();
        logs.run(&mut rng, 200);
        let bounds = KeyRange::new(prefix.as_bytes(), b"", None).row_bounds(NAMESPACE);
        let (units, mut values) = (units_of(&logs, &bounds, &mut rng), BTreeSet::new());
        for unit in &units {
            assert!(unit.iter().all(|it| it.after == unit[0].after), "two decisions, seed {seed}");
            assert!(values.insert(unit[0].after.as_deref()), "half a transaction, seed {seed}");
        }
        let all = logs.writes().map(|(_, change)| change);
        let watched = all.filter(|change| bounds.0 <= change.key && change.key < bounds.1);
        assert_eq!(by_key(units.iter().flatten()), by_key(watched), "seed {seed}");
    }
}

fn context(service: &Service) -> Context {
    Context::new(service.env().clock.now() + Duration::from_secs(5), "test")
}

/// Writes a value to two keys of different groups.
async fn write_both(service: &Service, value: &'static str) {
    let put = |key: &'static str| {
        let op = WriteOp::Put { value: value.into(), content_type: None, expiry: KeyExpiry::None };
        KeyStep { key: key.into(), step: crate::Step::Write(op.into()) }
    };
    let txn = TxnRequest { then: vec![put("a"), put("b")], ..TxnRequest::default() };
    service.txn("default", txn, context(service)).await.unwrap();
}

async fn watch(service: &Service, since: Since, initial: bool) -> Result<Watch, ServiceError> {
    let (range, kinds) = (KeyRange::default(), Kinds::ALL);
    let read = crate::ReadMode::Linearizable;
    let request = WatchRequest { range, since, initial, previous: false, kinds, units: true, read };
    service.watch("default", request, context(service)).await
}

/// Returns the values and boundaries of a watch that resumes at the next node after each of them.
async fn hop(services: &[Service], mut watching: Watch, events: usize) -> Vec<Bytes> {
    let mut seen = Vec::new();
    for service in services.iter().cycle().take(events) {
        let next = async {
            loop {
                match watching.next().await.unwrap() {
                    WatchEvent::Change(change) => return change.row.unwrap().value,
                    WatchEvent::Commit { .. } => return "commit".into(),
                    WatchEvent::Synced { .. } => return "synced".into(),
                    WatchEvent::Bookmark { .. } => {}
                    WatchEvent::End { reason, .. } => panic!("{reason:?}"),
                }
            }
        };
        seen.push(tokio::time::timeout(Duration::from_secs(30), next).await.expect("an event"));
        let since = Since::Cursor(watching.cursor().to_string());
        watching = watch(service, since, false).await.unwrap();
    }
    seen
}

#[tokio::test(start_paused = true)]
async fn unit_resumes_at_any_node_after_any_event() {
    let world = World::new();
    let services = [world.service(1, true), world.service(2, true), world.service(3, false)];
    write_both(&services[0], "1").await;
    let now = watch(&services[1], Since::Now, false).await.unwrap();
    let initial = watch(&services[2], Since::Now, true).await.unwrap();
    write_both(&services[0], "2").await;
    let start = watch(&services[0], Since::Start, false).await.unwrap();
    assert_eq!(hop(&services, now, 3).await, ["2", "2", "commit"]);
    assert_eq!(hop(&services, initial, 6).await, ["1", "1", "synced", "2", "2", "commit"]);
    assert_eq!(hop(&services, start, 6).await, ["1", "1", "commit", "2", "2", "commit"]);
    assert!(services.iter().all(|it| it.query_context.hub.index.read().is_empty()));
}

#[tokio::test(start_paused = true)]
async fn initial_state_includes_a_late_finish() {
    let world = World::new();
    let services = [world.service(1, true), world.service(2, true)];
    write_both(&services[0], "1").await;
    let first = watch(&services[0], Since::Now, true).await.unwrap();
    write_both(&services[0], "2").await;
    // All groups share one index, and the last entry is the finish.
    let at: SnapshotPosition =
        first.namespace.groups.iter().map(|it| (*it, world.index() - 1)).collect();
    let mut cursor = UnitCursor::decode(&first.cursor(), first.namespace.scope()).unwrap();
    cursor.watch.at = (&at).into();
    write_both(&services[0], "3").await;
    let between = watch(&services[0], Since::Cursor(cursor.encode()), false).await.unwrap();
    let mut seen = hop(&services, between, 7).await;
    seen[..2].sort_unstable();
    assert_eq!(seen, ["1", "2", "2", "synced", "3", "3", "commit"]);
}

#[tokio::test(start_paused = true)]
async fn start_leaves_out_a_transaction_that_is_trimmed_in_part() {
    let world = World::new();
    let services = [1, 2, 3].map(|node| world.service(node, true));
    let old = watch(&services[0], Since::Now, false).await.unwrap().cursor().to_string();
    write_both(&services[0], "1").await;
    world.trim(world.index() - 1);
    write_both(&services[0], "2").await;
    let start = watch(&services[0], Since::Start, false).await.unwrap();
    assert_eq!(hop(&services, start, 3).await, ["2", "2", "commit"]);
    let refused = watch(&services[0], Since::Cursor(old), false).await.unwrap_err();
    assert!(matches!(refused.kind, ErrorKind::CursorGone { restart: None, .. }), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn start_is_directly_after_the_transactions_of_format_3() {
    let world = World::new();
    let apply = |command: CatalogCommand| world.edit_catalog(|it| drop(it.apply(&command)));
    let nodes = (1..=3).map(|n| (NodeId(n), format!("127.0.0.1:710{n}"), Incarnation(n))).collect();
    world.edit_catalog(|catalog| *catalog = Catalog::unfounded());
    let cluster = ClusterId(7);
    apply(CatalogCommand::FoundInFormat { format: 3, cluster, nodes, groups: 8, replicas: 3 });
    let services = [world.service(1, true)];
    write_both(&services[0], "1").await;
    apply(CatalogCommand::Finalize { format: CATALOG_FORMAT });
    let indexes = (1..=8).map(|group| (GroupId(group), world.index())).collect();
    // The clock is wrong.
    apply(CatalogCommand::NoteTime { epoch: u64::MAX, at_ms: 1, except: BTreeSet::new(), indexes });
    let start = watch(&services[0], Since::Start, false).await.unwrap();
    write_both(&services[0], "2").await;
    let later = watch(&services[0], Since::Start, false).await.unwrap();
    for watching in [start, later] {
        assert_eq!(hop(&services, watching, 3).await, ["2", "2", "commit"]);
    }
}
