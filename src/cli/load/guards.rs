//! What an import waits for, and notes in its journal, before it sends the next operation of some records.
//!
//! A *record* is one key and its value in the input. A counter needs several operations: the first replaces what the
//! key holds, and *additions* then give it its value. The *journal* lists the written keys, so that an import can
//! resume.
//!
//! Promises:
//!
//! * No earlier write of a key, whose response was missing, takes effect after the next one.
//! * While a record has additions left, its next operation waits until every node has the earlier writes. A node
//!   replaces only the additions that it has received, so the others would count on top of the new value.
//! * The first of several operations is not sent to a namespace that is known to have reached its quota.
//! * A resumed import skips no key that was written in part.

use super::order::Replacement;
use super::record_write::RecordWrite;
use super::{Import, WriteOrder, add};
use crate::journal;
use crate::record_ops::{Action, is_addition};

impl Import {
    /// Waits until the next operations are safe to send. Returns the writes that may continue.
    pub(super) async fn guard_next_ops(
        &self,
        mut writes: Vec<RecordWrite>,
        order: &mut WriteOrder,
    ) -> Vec<RecordWrite> {
        if let Err(reason) = self.wait_for_earlier_writes(&writes, order).await {
            let (untouched, begun): (Vec<_>, Vec<_>) =
                writes.iter().partition(|write| write.is_untouched());
            for write in begun {
                self.failed(&self.counts.not_applied, write, "the import was stopped");
            }
            add(&self.counts.not_applied, untouched.len() as u64);
            self.stop(format!("the import was stopped: {reason}"));
            return Vec::new();
        }
        if writes.iter().any(RecordWrite::is_beginning) && self.target.is_at_quota().await {
            self.stop_at_quota();
        }
        self.drop_untouched_if_stopped(&mut writes);
        self.journal_as_incomplete(&writes);
        // A journal that cannot be written stops the import too.
        self.drop_untouched_if_stopped(&mut writes);
        writes
    }

    /// A stopped import still completes the records that it has begun: their earlier values are gone.
    fn drop_untouched_if_stopped(&self, writes: &mut Vec<RecordWrite>) {
        if self.is_stopped() {
            let untouched = writes.extract_if(.., |write| write.is_untouched());
            add(&self.counts.not_applied, untouched.count() as u64);
        }
    }

    /// Stops the import before it removes further values that it could not replace.
    pub(super) fn stop_at_quota(&self) {
        self.stop(format!(
            "the import was stopped, since the namespace {} has reached its quota or a ceiling: raise that limit or \
             delete keys, and then resume or repeat the import",
            self.ns
        ));
    }

    /// Notes in the journal that the keys which are about to get the first of several operations have no known value.
    fn journal_as_incomplete(&self, writes: &[RecordWrite]) {
        let mut beginning = writes.iter().filter(|write| write.is_beginning()).peekable();
        if beginning.peek().is_some() {
            self.with_journal(|journal| {
                beginning
                    .try_for_each(|write| journal.append(&write.record.key, journal::NO_VALUE))?;
                journal.flush()
            });
        }
    }

    async fn wait_for_earlier_writes(
        &self,
        writes: &[RecordWrite],
        order: &mut WriteOrder,
    ) -> Result<(), String> {
        // In an `mv` namespace, even an earlier try of the same record would stay as a sibling.
        if writes.iter().any(RecordWrite::follows_write) || self.target.has_siblings().await {
            let has_deletion = writes.iter().any(|write| write.action == Action::Delete);
            let replacement = if has_deletion { Replacement::Deletion } else { Replacement::Put };
            order.settle(&self.target, replacement).await?;
        }
        if writes.iter().any(|write| write.ops.iter().any(is_addition)) {
            self.target.wait_for_earlier_writes("counters could be added twice").await?;
        }
        Ok(())
    }
}
