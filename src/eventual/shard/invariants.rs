//! Checks that a flushed batch continues what a shard's readers see, before it becomes visible.
//!
//! A violation is a bug of this node that would lose writes, and other replicas would copy its effect. So it panics. No
//! input can cause one: each check holds for any sequence of records.

use super::digests::ShardStats;
use super::rows::LocalHead;
use super::write_batch::SealedBatch;
use tetrarch_model::eventual::Head;

impl SealedBatch {
    /// Panics unless the batch only adds to the heads from which it began.
    pub(super) fn assert_continues(&self, head: &Head, local_head: &LocalHead) {
        let vector = &self.head.vector;
        assert!(vector.includes(&head.vector), "the vector falls from {} to {vector}", head.vector);
        assert!(
            self.head.hlc >= head.hlc,
            "the highest timestamp falls from {:?} to {:?}",
            head.hlc,
            self.head.hlc
        );
        if let Some(accepted) = self.accepted {
            assert!(vector.covers(accepted), "the write {accepted} is not in the vector {vector}");
        }
        let unfinished = &local_head.partial_sync;
        assert!(
            self.local_head.partial_sync.includes(unfinished) || vector.includes(unfinished),
            "a state sync to {unfinished} is forgotten at the vector {vector}"
        );
        let fence_before = local_head.fence.map(|fence| fence.epoch);
        let fence = self.local_head.fence.map(|fence| fence.epoch);
        assert!(fence >= fence_before, "the write fence falls from {fence_before:?} to {fence:?}");
        let new_losses = self.delta.added_to(ShardStats::default()).lost;
        assert!(
            self.head.totals.lost.checked_sub(head.totals.lost) == Some(new_losses),
            "the total of losses goes from {} to {} with {new_losses} new records",
            head.totals.lost,
            self.head.totals.lost
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::digests::DigestDelta;
    use tetrarch_model::eventual::{Actor, Vector, WriteFence};

    fn up_to(counter: u64) -> Vector {
        Vector([(Actor { node: 1, short_incarnation: 1, run: 1 }, counter)].into())
    }

    fn batch_up_to(counter: u64) -> SealedBatch {
        SealedBatch {
            effects: Vec::new(),
            head: Head { vector: up_to(counter), ..Head::default() },
            local_head: LocalHead::default(),
            delta: DigestDelta::default(),
            is_news: true,
            ops: 0,
            accepted: None,
            duplicates: 0,
        }
    }

    fn syncing_to(counter: u64) -> LocalHead {
        LocalHead { partial_sync: up_to(counter), ..LocalHead::default() }
    }

    #[test]
    #[should_panic(expected = "the vector falls")]
    fn vector_must_not_fall() {
        batch_up_to(4).assert_continues(&batch_up_to(5).head, &LocalHead::default());
    }

    #[test]
    fn state_sync_ends_when_the_vector_covers_it() {
        batch_up_to(5).assert_continues(&Head::default(), &syncing_to(5));
    }

    #[test]
    #[should_panic(expected = "is forgotten")]
    fn state_sync_must_not_end_earlier() {
        batch_up_to(4).assert_continues(&Head::default(), &syncing_to(5));
    }

    #[test]
    #[should_panic(expected = "the write fence falls")]
    fn write_fence_must_not_vanish() {
        let fence = Some(WriteFence { epoch: 7, sealed: false });
        let fenced = LocalHead { fence, ..LocalHead::default() };
        batch_up_to(1).assert_continues(&Head::default(), &fenced);
    }
}
