//! Digests and statistics of a shard's rows, updated with each change.
//!
//! Whether two replicas agree, and how much a namespace holds, must be known at once and without a
//! pass over the rows. Promises: the values are sums over the visible rows. They are computed from
//! the rows at open, and `Shard::audit` compares them again. Relies on the write batch to count
//! each change of a row once.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use tetrarch_model::codec;
use tetrarch_model::eventual::digest::{BUCKETS, bucket_of, cell_digest, loss_digest, root};
use tetrarch_model::eventual::{Cell, Dot, Field, FieldKind, RemovedUnseen};
use tetrarch_model::limits::ROW_OVERHEAD_BYTES;

/// Statistics of a shard's content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Rows with live or removed-unseen versions.
    pub cells: u64,
    /// Bytes of these rows.
    pub bytes: u64,
    /// The part of these bytes that waits for the acks of all members: rows without a live version, and the unused
    /// records of resets in other rows.
    pub marker_bytes: u64,
    /// The part of those bytes in rows with the record of a counter's reset, which may have to stay for good.
    pub reset_bytes: u64,
    /// Registers with several concurrent versions.
    pub siblings: u64,
    /// Registers with a version that has a deadline.
    pub expiring: u64,
    /// Versions that were removed unseen and whose fate is not final.
    pub marks: u64,
    /// Open markers of removals that are not recorded as lost.
    pub open_removals: u64,
    /// Writes to registers that the visible values do not build on.
    pub without_effect: u64,
    /// Recorded losses.
    pub lost: u64,
    /// About the bytes of their rows, without the lost values.
    pub loss_record_bytes: u64,
}

/// Returns about the bytes of the records that a counter which was deleted and has begun again no longer needs.
fn unused_reset_bytes(cell: &Cell) -> usize {
    let stored = |(dot, _)| codec::encode(&(dot, cell.removed_unseen.get(&dot)), &[]).len();
    cell.unused_resets().map(stored).sum()
}

impl ShardStats {
    fn of_cell(row_bytes: usize, field: &Field, cell: &Cell) -> Self {
        let is_register = field.kind == FieldKind::Register;
        let waiting_bytes = if cell.live.is_empty() { row_bytes } else { unused_reset_bytes(cell) };
        let marker_bytes = waiting_bytes.min(row_bytes) as u64;
        Self {
            cells: 1,
            bytes: row_bytes as u64,
            marker_bytes,
            reset_bytes: if cell.resets().next().is_some() { marker_bytes } else { 0 },
            siblings: u64::from(is_register && cell.live.len() > 1),
            marks: cell.removed_unseen.iter().filter(|(dot, mark)| mark.by != **dot).count() as u64,
            open_removals: 0,
            expiring: u64::from(cell.has_deadline()),
            without_effect: if is_register { cell.without_effect() } else { 0 },
            lost: 0,
            loss_record_bytes: 0,
        }
    }

    fn combine(&mut self, other: Self, f: fn(u64, u64) -> u64) {
        self.cells = f(self.cells, other.cells);
        self.bytes = f(self.bytes, other.bytes);
        self.marker_bytes = f(self.marker_bytes, other.marker_bytes);
        self.reset_bytes = f(self.reset_bytes, other.reset_bytes);
        self.siblings = f(self.siblings, other.siblings);
        self.expiring = f(self.expiring, other.expiring);
        self.marks = f(self.marks, other.marks);
        self.open_removals = f(self.open_removals, other.open_removals);
        self.without_effect = f(self.without_effect, other.without_effect);
        self.lost = f(self.lost, other.lost);
        self.loss_record_bytes = f(self.loss_record_bytes, other.loss_record_bytes);
    }
}

/// A change of [`ShardDigests`]; its numbers wrap.
#[derive(Clone, Debug, Default)]
pub(crate) struct DigestDelta {
    buckets: BTreeMap<usize, (u128, u128)>,
    stats: ShardStats,
}

impl DigestDelta {
    /// Adds a cell's row, and its removed-unseen versions as losses. The caller subtracts those
    /// that have a record as well.
    pub(crate) fn add_cell(&mut self, row_bytes: usize, key: &[u8], field: &Field, cell: &Cell) {
        self.count_cell(true, row_bytes, (key, field), cell);
        self.count_removed((key, field), &BTreeMap::new(), &cell.removed_unseen);
    }

    /// Adds or subtracts a cell's row. [`DigestDelta::count_removed`] counts its removed-unseen
    /// versions.
    pub(crate) fn count_cell(
        &mut self,
        is_added: bool,
        row_bytes: usize,
        (key, field): (&[u8], &Field),
        cell: &Cell,
    ) {
        let combine = if is_added { u64::wrapping_add } else { u64::wrapping_sub };
        self.stats.combine(ShardStats::of_cell(row_bytes, field, cell), combine);
        let term = cell_digest(key, field, cell);
        let bucket = self.buckets.entry(bucket_of(key)).or_default();
        bucket.0 = if is_added { bucket.0.wrapping_add(term) } else { bucket.0.wrapping_sub(term) };
    }

    /// Counts the changes of a cell's removed-unseen versions. It skips the unchanged ones: there
    /// may be many.
    pub(crate) fn count_removed(
        &mut self,
        (key, field): (&[u8], &Field),
        before: &BTreeMap<Dot, RemovedUnseen>,
        after: &BTreeMap<Dot, RemovedUnseen>,
    ) {
        let bucket = self.buckets.entry(bucket_of(key)).or_default();
        let by = |marks: &BTreeMap<Dot, RemovedUnseen>, dot| marks.get(&dot).map(|mark| mark.by);
        for (dot, mark) in before.iter().filter(|(dot, mark)| by(after, **dot) != Some(mark.by)) {
            bucket.1 = bucket.1.wrapping_sub(loss_digest(key, field, *dot, Some(mark.by)));
        }
        for (dot, mark) in after.iter().filter(|(dot, mark)| by(before, **dot) != Some(mark.by)) {
            bucket.1 = bucket.1.wrapping_add(loss_digest(key, field, *dot, Some(mark.by)));
        }
    }

    /// Adds or subtracts an open marker whose removal is not recorded as lost.
    pub(crate) fn count_open_removal(&mut self, is_added: bool) {
        let combine = if is_added { u64::wrapping_add } else { u64::wrapping_sub };
        self.stats.open_removals = combine(self.stats.open_removals, 1);
    }

    /// Counts another recorded loss. Records are never deleted.
    pub(crate) fn count_lost(&mut self, key: &[u8], field: &Field) {
        self.stats.lost = self.stats.lost.wrapping_add(1);
        // A loss has two rows, and each names the cell.
        let name_bytes = key.len() + field.path.iter().map(Bytes::len).sum::<usize>();
        let bytes = 2 * (name_bytes as u64 + ROW_OVERHEAD_BYTES);
        self.stats.loss_record_bytes = self.stats.loss_record_bytes.wrapping_add(bytes);
    }

    /// Returns statistics with this change.
    pub(crate) fn added_to(&self, mut stats: ShardStats) -> ShardStats {
        stats.combine(self.stats, u64::wrapping_add);
        stats
    }

    /// Adds or subtracts a recorded loss. A loss recorded as outranked does not count: when a
    /// replica records it depends on when it checked.
    pub(crate) fn count_loss(
        &mut self,
        counts: bool,
        location: (&[u8], &Field, Dot),
        by: Option<Dot>,
    ) {
        if by.is_none() {
            return;
        }
        let (key, field, dot) = location;
        let term = loss_digest(key, field, dot, by);
        let bucket = self.buckets.entry(bucket_of(key)).or_default();
        bucket.1 = if counts { bucket.1.wrapping_add(term) } else { bucket.1.wrapping_sub(term) };
    }
}

/// Digests and statistics over all rows.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardDigests {
    /// Digests of the live versions, by bucket.
    pub(crate) buckets: BucketSums,
    /// Digests of the losses, final or not, by bucket.
    pub(crate) losses: BucketSums,
    /// The statistics.
    pub(crate) stats: ShardStats,
    /// The result of [`Self::roots`] until a bucket changes. Every stream reports it, also an idle one.
    roots: OnceLock<(u128, u128)>,
}

impl ShardDigests {
    /// Returns one digest of the live versions, and one of the losses.
    pub(crate) fn roots(&self) -> (u128, u128) {
        *self.roots.get_or_init(|| {
            let mut losses = Vec::with_capacity(BUCKETS * size_of::<u128>());
            for sum in self.losses.to_vec() {
                losses.extend_from_slice(&sum.to_be_bytes());
            }
            (root(&self.buckets.to_vec()), xxh3_128(&losses))
        })
    }

    /// Applies a change.
    pub(crate) fn add(&mut self, delta: &DigestDelta) {
        let cells = self.stats.cells;
        let added = delta.stats.cells.cast_signed();
        assert!(
            cells.checked_add_signed(added).is_some(),
            "the digests count {cells} cells, and change by {added}"
        );
        self.stats.combine(delta.stats, u64::wrapping_add);
        for (bucket, (live, lost)) in &delta.buckets {
            self.buckets.add(*bucket, *live);
            self.losses.add(*bucket, *lost);
            self.roots = OnceLock::new();
        }
    }

    /// Returns the buckets in which two shards differ.
    pub(crate) fn differ(&self, other: &Self) -> Vec<usize> {
        let differs = |bucket: &usize| {
            self.buckets.get(*bucket) != other.buckets.get(*bucket)
                || self.losses.get(*bucket) != other.losses.get(*bucket)
        };
        (0..BUCKETS).filter(differs).collect()
    }
}

/// A sum for each bucket. Only sums other than zero take memory, since a cluster may have thousands of small shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BucketSums(BTreeMap<u16, u128>);

impl BucketSums {
    fn key(bucket: usize) -> u16 {
        u16::try_from(bucket).expect("there are fewer buckets")
    }

    pub(crate) fn add(&mut self, bucket: usize, term: u128) {
        if term == 0 {
            return;
        }
        let sum = self.0.entry(Self::key(bucket)).or_default();
        *sum = sum.wrapping_add(term);
        if *sum == 0 {
            self.0.remove(&Self::key(bucket));
        }
    }

    fn get(&self, bucket: usize) -> u128 {
        self.0.get(&Self::key(bucket)).copied().unwrap_or(0)
    }

    /// Returns the sums of all buckets.
    pub(crate) fn to_vec(&self) -> Vec<u128> {
        let mut sums = vec![0; BUCKETS];
        for (bucket, sum) in &self.0 {
            if let Some(place) = sums.get_mut(usize::from(*bucket)) {
                *place = *sum;
            }
        }
        sums
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roots_are_kept_until_a_bucket_changes() {
        let change = |sums| DigestDelta { buckets: [(7, sums)].into(), ..DigestDelta::default() };
        let mut digests = ShardDigests::default();
        let empty = digests.roots();
        digests.add(&DigestDelta::default());
        assert_eq!(digests.roots.get(), Some(&empty));
        digests.add(&change((1, 0)));
        let with_row = digests.roots();
        assert!(with_row.0 != empty.0 && with_row.1 == empty.1);
        digests.add(&change((0, 1)));
        let with_loss = digests.roots();
        assert!(with_loss.0 == with_row.0 && with_loss.1 != with_row.1);
    }

    #[test]
    #[should_panic(expected = "the digests count 0 cells, and change by -1")]
    fn cell_that_was_never_counted_must_not_be_subtracted() {
        let mut delta = DigestDelta::default();
        delta.count_cell(false, 10, (b"k", &Field::default()), &Cell::default());
        ShardDigests::default().add(&delta);
    }
}
