//! Tests of the memory that a merge of many groups with long values takes.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::limits::{SCAN_BUFFER_BYTES, WATCH_READ_BYTES};

const MIB: usize = 1024 * 1024;
static VALUE: [u8; MIB] = [0; MIB];

/// The bytes of the values that exist, their peak, and the number of values that were read.
#[derive(Debug, Default)]
struct Usage {
    now: AtomicUsize,
    peak: AtomicUsize,
    reads: AtomicUsize,
}

/// A value that is counted until it is dropped.
struct Counted(Arc<Usage>);

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &VALUE
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.now.fetch_sub(MIB, Ordering::Relaxed);
    }
}

/// Groups whose rows all have a value of 1 MiB.
#[derive(Debug)]
struct LongValues(Groups, Arc<Usage>);

#[boxed]
impl ReplicaReader for LongValues {
    async fn query(
        &self,
        group: GroupId,
        query: ReplicaQuery,
        deadline: Instant,
    ) -> Result<ReplicaResponse, ReplicaReadError> {
        let mut response = self.0.query(group, query, deadline).await?;
        let ReplicaResponse::Page(page) = &mut response else { unreachable!("a page") };
        for row in page.items.iter_mut().filter_map(|item| item.row.as_mut()) {
            let now = self.1.now.fetch_add(MIB, Ordering::Relaxed) + MIB;
            self.1.peak.fetch_max(now, Ordering::Relaxed);
            self.1.reads.fetch_add(1, Ordering::Relaxed);
            *row = Bytes::from_owner(Counted(Arc::clone(&self.1)));
        }
        tokio::task::yield_now().await;
        Ok(response)
    }
}

#[tokio::test]
async fn long_values_of_many_groups_stay_within_the_reservation() {
    for (groups, reverse) in [(6, false), (30, true), (200, false), (200, true)] {
        scan_within(groups, reverse, SCAN_PAGE_BYTES_MAX, None).await;
    }
}

#[tokio::test]
async fn long_values_stay_within_the_smallest_reservation_of_a_watch() {
    for groups in [1, 6, 200] {
        scan_within(groups, false, WATCH_READ_BYTES, Some(SCAN_BUFFER_BYTES)).await;
    }
}

/// Scans long values, so many bytes at a time, within a reservation or the one that the merge asks for.
async fn scan_within(groups: u64, reverse: bool, bytes: usize, reserved: Option<usize>) {
    let mut rows: BTreeMap<GroupId, BTreeSet<Bytes>> = BTreeMap::new();
    let mut wanted = BTreeSet::new();
    for number in 0..600u64 {
        // The three keys of every tenth name are grouped into one item.
        let (name, is_folded) = (format!("{:03}", number / 3), number / 3 % 10 == 0);
        let key = if is_folded { format!("{name}/{number}") } else { format!("{name}{number}") };
        let item = if is_folded { format!("{name}/") } else { key.clone() };
        let group = GroupId(1 + xxhash_rust::xxh3::xxh3_64(key.as_bytes()) % groups);
        rows.entry(group).or_default().insert(tetrarch_model::data_key(NAMESPACE, key.as_bytes()));
        wanted.insert(tetrarch_model::data_key(NAMESPACE, item.as_bytes()));
    }
    let (from, to) = KeyRange::default().row_bounds(NAMESPACE);
    let grouping = Some(PrefixGrouping { skip: from.len(), delimiter: "/".into() });
    let plan =
        MergePlan { from, to, reverse, fields: RowFields::Rows, grouping, views: true, hint: 100 };
    let start = ScanStart::Now(rows.keys().map(|group| (*group, 1)).collect());
    let usage = Arc::new(Usage::default());
    let reader = LongValues(Groups { rows, page_max: 1 }, Arc::clone(&usage));
    let mut merge = MergeScan::new(Arc::new(reader), plan, start);
    let reserved = reserved.unwrap_or_else(|| merge.bytes_max(100, bytes));
    merge.fit_into(reserved, bytes);
    let mut found = Vec::new();
    while merge.has_more(Instant(0)).await.unwrap() {
        let taken = merge.take(100, bytes, Instant(0)).await.unwrap();
        found.extend(taken.into_iter().map(|merged| merged.item.key));
    }
    if reverse {
        found.reverse();
    }
    assert!(found.iter().eq(&wanted), "{groups} groups");
    let (peak, reads) = (usage.peak.load(Ordering::Relaxed), usage.reads.load(Ordering::Relaxed));
    assert!(peak <= reserved, "{groups} groups: {peak} bytes, {reserved} are reserved");
    assert!(reserved <= crate::limits::MEMORY_SCAN_BYTES_MAX);
    assert!(reads <= 3 * wanted.len(), "{groups} groups: {reads} values were read");
}
