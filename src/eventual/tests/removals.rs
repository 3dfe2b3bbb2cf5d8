//! Removals that lose against concurrent writes, and those that hold.

use super::*;
use crate::limits::OPEN_REMOVALS_MAX;
use tetrarch_model::eventual::{Content, Fate};
use tetrarch_model::eventual::{FieldChange, FieldEdit};

fn put(value: &str) -> KeyChange {
    KeyChange::Put { value: text(value), content_type: None }
}

fn edit(add: &[&str], remove: &[&str]) -> KeyChange {
    let names = |names: &[&str]| names.iter().map(|name| text(name)).collect();
    KeyChange::SetEdit { add: names(add), remove: names(remove) }
}

/// Returns for each kind of removal the type, a write, its removal, and a write that undoes it.
fn cases() -> Vec<(DataType, KeyChange, KeyChange, KeyChange)> {
    let merge = |patch| KeyChange::Merge(text(patch));
    vec![
        (DataType::Lww, put("1"), KeyChange::Delete, put("2")),
        (DataType::Mv, put("1"), KeyChange::Delete, put("2")),
        (DataType::Counter, KeyChange::Add(1), KeyChange::Delete, KeyChange::Add(2)),
        (DataType::Set, edit(&["a"], &[]), edit(&[], &["a"]), edit(&["a"], &[])),
        (DataType::Set, edit(&["a"], &[]), KeyChange::Delete, edit(&["b"], &[])),
        (DataType::Map, put(r#"{"a":1}"#), merge(r#"{"a":null}"#), merge(r#"{"a":2}"#)),
        (DataType::Map, put(r#"{"a":1}"#), KeyChange::Delete, merge(r#"{"b":2}"#)),
    ]
}

/// Returns three replicas that have a write of the key `k`.
async fn three_with(data_type: DataType, first: KeyChange) -> Vec<Replica> {
    let all: Vec<_> = (1..=3).map(|node| TestNode::new(node, data_type, 3).open()).collect();
    all[0].change(first).await;
    heal(&all).await;
    all
}

impl Replica {
    async fn change(&self, change: KeyChange) -> Dot {
        self.write("k", change).await.unwrap().dot
    }

    fn fate(&self, dot: Dot) -> (Fate, bool) {
        let found = self.shard.fate(dot, b"k").unwrap();
        (found.fate, found.is_final)
    }

    async fn lost(&self) -> Vec<(Dot, Dot, Option<Content>)> {
        let page = self.shard.conflicts(None, 100, Bytes::new()).await.unwrap();
        page.records.into_iter().map(|lost| (lost.dot, lost.by, lost.content)).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn removal_that_leaves_a_concurrent_write_is_lost() {
    // The reset of a counter removes what it saw, so it never loses.
    for (data_type, first, removal, other) in
        cases().into_iter().filter(|case| case.0 != DataType::Counter)
    {
        for by_rows in [false, true] {
            let case = format!("{data_type:?} {removal:?}, by rows: {by_rows}");
            let all = three_with(data_type, first.clone()).await;
            let by = all[2].change(other.clone()).await;
            all[0].host.clock.advance(Duration::from_secs(2));
            let removed = all[0].change(removal.clone()).await;
            heal(&all[..2]).await;
            assert_eq!(all[1].fate(removed), (Fate::Current, false), "{case}");
            match by_rows {
                true => assert!(all[0].sync_to(&all[2], usize::MAX, None).await),
                false => all[0].send_to(&all[2]).await,
            }
            assert_eq!(all[2].fate(removed), (Fate::Lost { by }, false), "{case}");
            assert_eq!(all[2].shard.totals(Bytes::new()).await.unwrap().open, 1, "{case}");
            heal(&all).await;
            assert_equal(&all);
            for replica in &all {
                assert_eq!(replica.fate(removed), (Fate::Lost { by }, true), "{case}");
                assert_eq!(replica.lost().await, [(removed, by, Some(Content::REMOVAL))], "{case}");
                assert_eq!(replica.shard.stats().open_removals, 0, "{case}");
                replica.audit().await;
            }
            let deadline = all[0].host.clock.now() + Duration::from_secs(60);
            let restored = all[0].shard.restore(text("k"), removed, None, deadline).await;
            assert!(matches!(restored, Err(WriteError::Restore { .. })), "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn removal_that_holds_leaves_no_row() {
    for (data_type, first, removal, _) in cases() {
        let mut all = three_with(data_type, first).await;
        let removed = [all[0].change(removal.clone()).await, all[1].change(removal).await];
        let restarted = all.remove(0).crash(1).await.open();
        // A counter has the record of its reset instead of a marker.
        let (stats, markers) = (restarted.shard.stats(), u64::from(data_type != DataType::Counter));
        assert_eq!((stats.open_removals, stats.marker_bytes > 0), (markers, true), "{data_type:?}");
        all.push(restarted);
        heal(&all).await;
        assert_equal(&all);
        for replica in &all {
            let stats = replica.shard.stats();
            let rows = u64::from(replica.value("k").is_some());
            assert_eq!(
                (stats.cells, stats.open_removals, stats.lost),
                (rows, 0, 0),
                "{data_type:?}"
            );
            for (fate, is_final) in removed.map(|dot| replica.fate(dot)) {
                assert!(is_final && matches!(fate, Fate::Superseded | Fate::Merged), "{fate:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn write_after_a_removal_is_no_conflict() {
    let again = (DataType::Set, put(r#"["a"]"#), put("[]"), put(r#"["a"]"#));
    for (data_type, first, removal, other) in cases().into_iter().chain([again]) {
        let all = three_with(data_type, first).await;
        all[0].change(removal).await;
        all[0].send_to(&all[1]).await;
        let written = all[1].change(other).await;
        heal(&all).await;
        assert_equal(&all);
        assert_eq!(all[2].fate(written).0, Fate::Current, "{data_type:?}");
        let totals = all[2].shard.totals(Bytes::new()).await.unwrap();
        assert_eq!((totals.lost, totals.open, totals.without_effect), (0, 0, 0), "{data_type:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn removal_is_untracked_beyond_the_limit() {
    let all = three_with(DataType::Lww, put("1")).await;
    let shard = &all[0].shard;
    shard.inner.live.write().digests.stats.open_removals = OPEN_REMOVALS_MAX;
    all[0].change(KeyChange::Delete).await;
    assert_eq!((shard.stats().cells, shard.inner.counts.untracked.load(Ordering::Relaxed)), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn markers_fill_no_quota_while_a_member_is_away() {
    let replica = TestNode::new(1, DataType::Lww, 3).open();
    let quota = 100_000;
    for number in 0..1_200 {
        for change in [put("1"), KeyChange::Delete] {
            let key = format!("{number}{}", "k".repeat(4_000));
            let request = WriteRequest { quota: Some(quota), ..replica.request(&key, change) };
            replica.shard.write(request).await.unwrap();
        }
    }
    let usage = replica.shard.usage();
    assert!(usage.bytes == 0 && usage.overhead > quota, "{usage:?}");
    assert!(replica.shard.inner.counts.untracked.load(Ordering::Relaxed) > 0);
}

#[tokio::test(start_paused = true)]
async fn records_of_resets_leave_the_markers_their_share_of_a_quota() {
    let replica = TestNode::new(1, DataType::Map, 3).open();
    let write = async |key: &str, edit| {
        let change = KeyChange::Fields(vec![FieldChange { path: vec![text("field")], edit }]);
        let request = WriteRequest { quota: Some(1 << 22), ..replica.request(key, change) };
        replica.shard.write(request).await.unwrap();
    };
    for number in 0..150 {
        let key = format!("{number}{}", "k".repeat(4_000));
        write(&key, FieldEdit::Add(1)).await;
        write(&key, FieldEdit::Delete).await;
    }
    assert!(replica.shard.stats().reset_bytes > 512 * 1024);
    write("k", FieldEdit::Put(text("1"))).await;
    write("k", FieldEdit::Delete).await;
    assert_eq!(replica.shard.stats().open_removals, 1);
}

#[tokio::test(start_paused = true)]
async fn reset_holds_beside_an_addition_and_leaves_no_row_in_the_end() {
    for by_rows in [false, true] {
        let all = three_with(DataType::Counter, KeyChange::Add(1_000)).await;
        all[0].change(KeyChange::Add(1)).await;
        let reset = all[2].change(KeyChange::Delete).await;
        if by_rows {
            assert!(all[2].sync_to(&all[0], usize::MAX, None).await);
        }
        heal(&all).await;
        assert_equal(&all);
        for replica in &all {
            assert_eq!(replica.value("k").as_deref(), Some("1"));
            assert_eq!((replica.fate(reset), replica.lost().await), ((Fate::Merged, true), vec![]));
            replica.audit().await;
        }
        all[1].change(KeyChange::Delete).await;
        heal(&all).await;
        heal(&all).await;
        assert!(all.iter().all(|replica| replica.shard.stats().cells == 0));
    }
}

#[tokio::test(start_paused = true)]
async fn hidden_value_is_pending_and_then_listed_as_lost() {
    let roles = |edit| KeyChange::Fields(vec![FieldChange { path: vec![text("roles")], edit }]);
    let guest = || vec![text("guest")];
    let all = three_with(DataType::Map, put("{}")).await;
    let value = all[0].change(roles(FieldEdit::Put(text("1")))).await;
    let by = all[1].change(roles(FieldEdit::SetEdit { add: guest(), remove: vec![] })).await;
    heal(&all).await;
    assert_eq!(all[2].fate(value), (Fate::Lost { by }, false));
    assert_eq!(all[2].shard.totals(Bytes::new()).await.unwrap().open, 1);
    all[2].change(roles(FieldEdit::SetEdit { add: vec![], remove: guest() })).await;
    heal(&all).await;
    assert_equal(&all);
    assert_eq!(all[0].value("k").as_deref(), Some("{}"));
    assert!(matches!(all[0].lost().await[..], [(lost, ..)] if lost == value));
}
