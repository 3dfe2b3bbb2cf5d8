//! Finds the buckets in which two replicas differ, without sending their rows.
//!
//! A replica that was away for a month usually has nearly everything, and a state sync should cost
//! only what is new. The digests cover whole rows, losses included: a digest of the live values
//! alone would miss removed-unseen versions and write counts that differ while the values are
//! equal.
//!
//! Promises: equal rows have equal digests on every node. A bucket whose digests were equal may be
//! left out of a merge, whatever changes on either node meanwhile: merging it at that moment would
//! have changed nothing. The digests protect against accidents, not against malice.

use std::sync::Arc;

use crate::limits::SNAPSHOT_PAGE_BYTES;
use crate::shard::Shard;
use crate::shard::types::{BucketSet, ReadError};
use crate::stream::limits::BUCKET_GROUPS;
use tetrarch_model::codec;
use tetrarch_model::eventual::{Cell, Field, Vector, digest};

/// Digests of all buckets of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BucketDigests {
    buckets: Vec<u128>,
}

impl Default for BucketDigests {
    fn default() -> Self {
        Self { buckets: vec![0; digest::BUCKETS] }
    }
}

impl BucketDigests {
    /// Computes the digests from all rows of a shard. Also returns the shard's vector at the first
    /// row.
    pub(super) async fn of(shard: &Shard) -> Result<(Self, Vector), ReadError> {
        let mut digests = Self::default();
        let (mut from, mut first) = (None, None);
        loop {
            let page = shard.snapshot_page(from, None, SNAPSHOT_PAGE_BYTES).await?;
            for (key, field, cell) in &page.entries {
                digests.add_cell(key, field, cell);
            }
            for lost in &page.lost {
                let by = lost.swept.then_some(lost.by);
                digests.add(&lost.key, digest::loss_digest(&lost.key, &lost.field, lost.dot, by));
            }
            first = first.or(Some(page.vector));
            from = page.to;
            if from.is_none() {
                return Ok((digests, first.unwrap_or_default()));
            }
        }
    }

    /// Adds a cell. Each replica decides for itself when a loss moves from its cell to a record,
    /// and how long its value is kept; so only the fact of the loss counts.
    fn add_cell(&mut self, key: &[u8], field: &Field, cell: &Cell) {
        for (&dot, mark) in &cell.removed_unseen {
            self.add(key, digest::loss_digest(key, field, dot, Some(mark.by)));
        }
        if !cell.live.is_empty() {
            let row = (key, field, &cell.live, &cell.writes);
            self.add(key, xxhash_rust::xxh3::xxh3_128(&codec::encode(&row, &[])));
        }
    }

    fn add(&mut self, key: &[u8], sum: u128) {
        if let Some(bucket) = self.buckets.get_mut(digest::bucket_of(key)) {
            *bucket = bucket.wrapping_add(sum);
        }
    }

    /// Returns the digests of the groups, in order.
    pub(super) fn groups(&self) -> Vec<u128> {
        let of_group = |group: &[u128]| {
            let bytes: Vec<u8> = group.iter().flat_map(|sum| sum.to_be_bytes()).collect();
            xxhash_rust::xxh3::xxh3_128(&bytes)
        };
        self.buckets.chunks(digest::BUCKETS / BUCKET_GROUPS).map(of_group).collect()
    }

    /// Returns the groups whose digests differ from these.
    pub(super) fn differing(&self, theirs: &[u128]) -> Vec<u16> {
        let ours = self.groups();
        let groups = ours.iter().enumerate();
        groups
            .filter(|(group, sum)| theirs.get(*group) != Some(sum))
            .filter_map(|(group, _)| u16::try_from(group).ok())
            .collect()
    }

    /// Returns the digests of the buckets in some groups.
    pub(super) fn buckets_of(&self, groups: &[u16]) -> Vec<(u16, u128)> {
        let size = digest::BUCKETS / BUCKET_GROUPS;
        let buckets = self.buckets.iter().enumerate();
        buckets
            .filter(|(bucket, _)| {
                u16::try_from(bucket / size).is_ok_and(|group| groups.contains(&group))
            })
            .filter_map(|(bucket, sum)| Some((u16::try_from(bucket).ok()?, *sum)))
            .collect()
    }

    /// Returns the buckets whose digests differ from these.
    pub(super) fn wanted(&self, theirs: &[(u16, u128)]) -> Arc<BucketSet> {
        let mut wanted = BucketSet::default();
        for (bucket, sum) in theirs {
            let bucket = usize::from(*bucket);
            if self.buckets.get(bucket) != Some(sum) {
                wanted.insert(bucket);
            }
        }
        Arc::new(wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_buckets_that_differ_are_wanted() {
        let (mut ours, mut theirs) = (BucketDigests::default(), BucketDigests::default());
        for key in ["a", "b", "c"] {
            ours.add(key.as_bytes(), 7);
            theirs.add(key.as_bytes(), 7);
        }
        assert!(ours.differing(&theirs.groups()).is_empty());
        theirs.add(b"new", 1);
        ours.add(b"gone", 2);
        let groups = ours.differing(&theirs.groups());
        let wanted = ours.wanted(&theirs.buckets_of(&groups));
        assert!(wanted.contains(digest::bucket_of(b"new")));
        assert!(wanted.contains(digest::bucket_of(b"gone")));
        assert_eq!(wanted.len(), 2);
        assert!(!groups.is_empty() && groups.len() <= 2);
    }

    #[test]
    fn missing_group_digests_count_as_different() {
        let digests = BucketDigests::default();
        assert_eq!(digests.differing(&[]).len(), BUCKET_GROUPS);
        assert!(digests.wanted(&[(u16::MAX, 0)]).is_empty(), "there is no such bucket");
    }
}
