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
        self.journal_as_incomplete(&writes);
        // A stopped import still completes the records that it has begun: their earlier values are gone.
        if self.is_stopped() {
            let untouched = writes.extract_if(.., |write| write.is_untouched());
            add(&self.counts.not_applied, untouched.count() as u64);
        }
        writes
    }

    /// Notes in the journal that the keys which are about to get the first of several operations have no known value.
    fn journal_as_incomplete(&self, writes: &[RecordWrite]) {
        let mut beginning =
            writes.iter().filter(|write| write.has_several_ops && !write.has_begun).peekable();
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
