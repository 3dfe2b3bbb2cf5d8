//! Tests of scans: merges of several groups, compared with one ordered map.

mod memory;

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::range::after;
use super::*;
use crate::cursor::SnapshotPosition;
use crate::replica_read::{PageItem, PageResponse, ReplicaResponse};
use crate::replica_read::{ReplicaQuery, ReplicaReadError, ReplicaReader};
use tetrarch_model::{NamespaceId, end_of_prefix};
use tetrarch_runtime::boxed;

const NAMESPACE: NamespaceId = NamespaceId(3);

/// Groups in memory that never change, and end their pages at arbitrary items.
#[derive(Debug)]
struct Groups {
    rows: BTreeMap<GroupId, BTreeSet<Bytes>>,
    page_max: usize,
}

#[boxed]
impl ReplicaReader for Groups {
    async fn query(
        &self,
        group: GroupId,
        query: ReplicaQuery,
        _: Instant,
    ) -> Result<ReplicaResponse, ReplicaReadError> {
        let ReplicaQuery::Page(query) = query else { unreachable!("a merge requests pages") };
        assert!(query.at.is_none_or(|at| at == group.0 * 10), "the view is kept");
        let rows = self.rows[&group].iter().filter(|key| **key >= query.from && **key < query.to);
        let mut rows: Vec<Bytes> = rows.cloned().collect();
        if query.reverse {
            rows.reverse();
        }
        let mut items: Vec<PageItem> = Vec::new();
        for key in rows {
            let folded = query.grouping.as_ref().and_then(|grouping| {
                let at =
                    key[grouping.skip..].iter().position(|byte| *byte == grouping.delimiter[0])?;
                Some(key.slice(..grouping.skip + at + 1))
            });
            let item = match folded {
                Some(prefix) => PageItem { key: prefix, row: None },
                None => PageItem { key, row: Some(Bytes::new()) },
            };
            if items.last() != Some(&item) {
                items.push(item);
            }
        }
        let more = items.len() > query.limit.min(self.page_max);
        items.truncate(query.limit.min(self.page_max));
        let edge = |item: &PageItem| match (query.reverse, &item.row) {
            (true, _) => item.key.clone(),
            (false, Some(_)) => after(&item.key),
            (false, None) => end_of_prefix(&item.key).unwrap(),
        };
        let next = items.last().filter(|_| more).map(edge);
        Ok(ReplicaResponse::Page(PageResponse {
            at: group.0 * 10,
            epoch: 1,
            items,
            count: 0,
            next,
        }))
    }
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(prop_oneof![Just(b'a'), Just(b'b'), Just(b'/')], 1..6)
}

fn merge_scan(groups: Groups, plan: MergePlan, view: bool) -> MergeScan {
    let at = |group: &GroupId| (*group, if view { group.0 * 10 } else { 1 });
    let vector: SnapshotPosition = groups.rows.keys().map(at).collect();
    let start = if view { ScanStart::View(vector) } else { ScanStart::Now(vector) };
    MergeScan::new(Arc::new(groups), plan, start)
}

proptest! {
    #[test]
    fn merged_groups_match_one_ordered_map(
        keys in proptest::collection::btree_map(key(), 1u64..5, 0..60),
        reverse: bool, folds: bool, page_max in 1usize..5, limit in 1usize..7,
        hint in 0usize..40, forgets: bool,
    ) {
        let mut rows: BTreeMap<GroupId, BTreeSet<Bytes>> =
            (1..5).map(|group| (GroupId(group), BTreeSet::new())).collect();
        for (key, group) in &keys {
            let row = tetrarch_model::data_key(NAMESPACE, key);
            rows.get_mut(&GroupId(*group)).unwrap().insert(row);
        }
        let (from, to) = KeyRange::default().row_bounds(NAMESPACE);
        let skip = from.len();
        let grouping = folds.then(|| PrefixGrouping { skip, delimiter: Bytes::from_static(b"/") });
        let plan = MergePlan { from, to, reverse, fields: RowFields::Keys, grouping, views: true, hint };
        let mut wanted: Vec<Vec<u8>> = Vec::new();
        for key in keys.keys() {
            let at = key.iter().position(|byte| *byte == b'/').filter(|_| folds);
            let item = at.map_or(key.clone(), |at| key[..=at].to_vec());
            if wanted.last() != Some(&item) {
                wanted.push(item);
            }
        }
        if reverse {
            wanted.reverse();
        }
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let found = runtime.block_on(async {
            let mut merge = merge_scan(Groups { rows: rows.clone(), page_max }, plan.clone(), false);
            let (mut found, mut plan) = (Vec::new(), plan);
            loop {
                let taken = merge.take(limit, usize::MAX, Instant(0)).await.unwrap();
                let more = merge.has_more(Instant(0)).await.unwrap();
                assert!(taken.len() <= limit && (more || taken.len() <= limit));
                let edge = taken.last().and_then(|last| edge_of(last, reverse));
                found.extend(taken.iter().map(|m| m.item.key[skip..].to_vec()));
                if !more {
                    return found;
                }
                if forgets {
                    merge.forget_buffered();
                    assert_eq!(merge.buffered_bytes(), 0);
                    continue;
                }
                // Every page starts from the end of the last one, as with a cursor.
                let edge = edge.unwrap();
                if reverse { plan.to = edge } else { plan.from = edge }
                merge = merge_scan(Groups { rows: rows.clone(), page_max }, plan.clone(), true);
            }
        });
        prop_assert_eq!(found, wanted);
    }
}
