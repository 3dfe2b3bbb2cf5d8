//! Tests of reading a key's history over reshardings, gaps and trimmed replicas.
//!
//! The write at index `n` has the time `10 * n`, and its row is known by that index.

use std::collections::BTreeMap;

use tetrarch_model::{CHANGE_PUT, NodeId};
use tetrarch_runtime::{Env, Instant, boxed};
use tetrarch_storage::state::Change;

use super::*;
use crate::replica_read::ReplicaReader;
use crate::testing::key_histories::FakeHistory;

const PARENT: Source = Source { group: GroupId(1), start: 0, end: 50 };
const CHILD: Source = Source { group: GroupId(2), start: 100, end: 200 };

#[derive(Debug)]
struct Replicas {
    histories: BTreeMap<GroupId, FakeHistory>,
    all_respond: bool,
}

#[boxed]
impl ReplicaReader for Replicas {
    async fn query(
        &self,
        group: GroupId,
        query: ReplicaQuery,
        _: Instant,
    ) -> Result<ReplicaResponse, ReplicaReadError> {
        let ReplicaQuery::KeyChanges { query, complete_from_ms, .. } = query else {
            unreachable!("a walk requests changes of a key")
        };
        let found = self.histories[&group].key_changes(&query);
        if found.next.is_none() && found.floor_ms > complete_from_ms {
            return Err(ReplicaReadError::Gone {
                group,
                floor: found.floor_ms,
                all: self.all_respond,
            });
        }
        Ok(ReplicaResponse::KeyChanges(found))
    }
}

fn row(index: u64) -> Row {
    Row {
        created: 1,
        write_index: index,
        revision: index,
        version: 1,
        modified_ms: 10 * index,
        lease: None,
        etcd_lease: None,
        content_type: None,
        value: Bytes::new(),
    }
}

/// Returns the history of a key from its recorded writes, each after the row that it replaced. The child has lost
/// those up to `floor`.
fn log_of(writes: &[(u64, u64)], present: u64, floor: u64, all_respond: bool) -> KeyLog {
    let key = data_key(NamespaceId(1), b"k");
    let history = |source: Source, floor: u64| {
        let kept = floor.max(source.start) + 1..=source.end;
        let changes =
            writes.iter().filter(|it| kept.contains(&it.1)).map(|&(before, index)| Change {
                index,
                seq: 0,
                key: key.clone(),
                before: Some(row(before).encode()),
                after: Some(row(index).encode()),
                change_kind: CHANGE_PUT,
            });
        (source.group, FakeHistory { changes: changes.collect(), floor, floor_ms: 10 * floor })
    };
    let histories = [history(PARENT, 5), history(CHILD, floor)].into();
    KeyLog {
        reader: Arc::new(Replicas { histories, all_respond }),
        deadline: Env::tokio().clock.now(),
        key,
        sources: vec![CHILD, PARENT],
        present: ReadResult {
            row: Some(row(present)),
            expires_in_ms: None,
            group: CHILD.group,
            tag_group: PARENT.group,
            index: CHILD.end,
            read: ReadMode::Linearizable,
            staleness: None,
            served_by: NodeId(1),
            leader: None,
        },
        start_ms: 0,
        earliest_ms: 20,
        was_off: false,
        erased: [].into(),
        id_base: 0,
    }
}

/// Checks the id and the row of each version, with pages of several sizes and by reading it.
async fn assert_versions(log: &KeyLog, expected: &[(u64, u64)]) {
    for limit in [1, 2, 100] {
        let (mut all, mut below) = (Vec::new(), None);
        loop {
            let page = log.page(below, limit).await.unwrap();
            assert!((1..=limit).contains(&page.versions.len()));
            all.extend(page.versions.into_iter().map(|it| (it.id, it.row.unwrap().write_index)));
            below = page.next;
            if below.is_none() {
                break;
            }
        }
        assert_eq!(all, expected, "pages of {limit}");
    }
    for (id, index) in expected {
        assert_eq!(log.row_of_version(*id).await.unwrap(), Some(row(*index)), "version {id}");
    }
}

fn too_old(earliest_ms: u64) -> Result<Option<Row>, ServiceError> {
    Err(ErrorKind::BeforeHistory { earliest_ms }.into())
}

const WRITES: [(u64, u64); 4] = [(3, 10), (10, 20), (20, 110), (110, 120)];

#[tokio::test]
async fn versions_continue_in_the_parent() {
    let log = log_of(&WRITES, 120, 100, true);
    assert_versions(&log, &[(120, 120), (110, 110), (20, 20), (10, 10), (9, 3)]).await;
    for (at_ms, index) in [(50, 3), (99, 3), (100, 10), (1_099, 20), (1_100, 110), (9_000, 120)] {
        assert_eq!(log.row_at_time(at_ms).await.unwrap(), Some(row(index)), "at {at_ms}");
    }
    assert_eq!(log.row_of_version(6).await.unwrap(), Some(row(3)));
    assert_eq!(log.row_of_version(4).await, too_old(50));
    assert_eq!(log.row_at_time(49).await, too_old(50));
    assert_eq!(log.row_at_time(0).await, too_old(50));
    assert_eq!(log.page(Some(115), 1).await.unwrap_err().code(), "invalid_cursor");
}

#[tokio::test]
async fn a_trimmed_child_hides_its_parent() {
    let log = log_of(&WRITES, 120, 115, true);
    assert_versions(&log, &[(120, 120), (119, 110)]).await;
    assert_eq!(log.row_at_time(1_149).await, too_old(1_150));
    assert_eq!(log.row_of_version(110).await, too_old(1_150));
    assert!(log.page(Some(110), 1).await.unwrap().versions.is_empty());
    let log = log_of(&WRITES, 120, 115, false);
    assert_eq!(log.row_at_time(1_149).await.unwrap_err().code(), "unavailable");
}

#[tokio::test]
async fn a_key_without_changes_has_its_present_row() {
    let log = log_of(&[], 3, 0, true);
    assert_versions(&log, &[(200, 3)]).await;
    assert_eq!(log.row_at_time(60).await.unwrap(), Some(row(3)));
}

#[tokio::test]
async fn versions_end_at_an_unrecorded_write() {
    let after_gap = |log| KeyLog { start_ms: 1_350, earliest_ms: 1_350, was_off: true, ..log };
    // The write at 120 is not recorded. The one at 130 is, though it is before the noted start.
    let log = after_gap(log_of(&[(3, 110), (120, 130), (130, 140)], 140, 0, true));
    assert_versions(&log, &[(140, 140), (130, 130), (129, 120)]).await;
    assert_eq!(log.row_at_time(1_350).await.unwrap(), Some(row(130)));
    assert_eq!(log.row_at_time(1_349).await, too_old(1_350));
    assert_eq!(log.row_of_version(115).await, too_old(1_350));
    let log = after_gap(log_of(&[(3, 110)], 120, 0, true));
    assert_versions(&log, &[(200, 120)]).await;
    assert_eq!(log.row_at_time(1_400).await.unwrap(), Some(row(120)));
}

#[tokio::test]
async fn versions_end_at_the_writes_of_a_restore() {
    // The last write of the restore is dated before the noted start, or after it.
    for (start_ms, earliest_ms) in [(1_250, 1_250), (1_000, 1_200)] {
        let log = log_of(&[(3, 110), (110, 120), (120, 140)], 140, 0, true);
        let log = KeyLog { erased: [(CHILD.group, 125)].into(), start_ms, ..log };
        for at_ms in (start_ms..1_400).step_by(50) {
            let row = if at_ms < earliest_ms { too_old(earliest_ms) } else { Ok(Some(row(120))) };
            assert_eq!(log.row_at_time(at_ms).await, row, "at {at_ms}");
        }
        assert_versions(&log, &[(140, 140), (139, 120)]).await;
        // An id before the first write is refused without reading the later ones.
        for (id, met_ms) in [(109, 1_100), (110, 1_200), (119, 1_200)] {
            assert_eq!(log.row_of_version(id).await, too_old(start_ms.max(met_ms)), "{id}");
        }
    }
}

#[tokio::test]
async fn rollback_takes_only_listed_ids() {
    let log = log_of(&WRITES, 120, 100, true);
    for (id, index) in [(120, 120), (20, 20), (9, 3), (6, 3)] {
        assert_eq!(log.row_of_listed_version(id).await.unwrap(), Some(row(index)), "{id}");
    }
    for id in [19, 21, 119, 150] {
        let error = log.row_of_listed_version(id).await.unwrap_err();
        assert!(error.to_string().contains("write counter"), "{id}: {error}");
    }
}

#[tokio::test]
async fn id_from_before_a_restore_names_no_version() {
    let log = KeyLog { id_base: 1 << 50, ..log_of(&WRITES, 120, 100, true) };
    assert_eq!(log.row_of_version(110).await, too_old(20));
    assert_eq!(log.row_of_listed_version((1 << 50) + 110).await.unwrap(), Some(row(110)));
}
