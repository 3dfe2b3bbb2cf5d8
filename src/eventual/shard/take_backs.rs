//! Decides when a shard checks its requests with duplicates, and writes the take-backs that are due (rule R12).
//!
//! A *duplicate* is a further execution of a request with an idempotency key, and a *take-back* is the write that undoes
//! it; see `model::eventual::TakeBack`. A request is checked with the operation that adds a write to it or resets its
//! counter, so that both become visible together. A *pass* over all such requests follows a start, a state sync, a change
//! of the members, and any check that had to be put off.
//!
//! Promises: no check is lost in a crash, since the requests are rows and each start begins a pass. A step of a pass
//! reads a limited number of them.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::commit_batch::CommitBatch;
use super::rows::{after, all_duplicated, duplicated_of, hash_of_duplicated};
use super::types::ReadError;
use super::worker::{ShardCommand, ShardWorker};
use super::write_batch::WriteBatch;
use crate::limits::TAKE_BACK_STEP_REQUESTS;
use tetrarch_model::eventual::{Corrector, Dot, Field, Record, TakeBack};

/// What may have made a take-back due, in one batch.
#[derive(Debug, Default)]
pub(crate) struct Unchecked {
    /// The hashes of the requests with duplicates that have a new write.
    pub(super) requests: BTreeSet<u64>,
    /// The keys in which another node has reset a counter.
    pub(super) reset_keys: BTreeSet<Bytes>,
}

/// The progress of the passes.
#[derive(Debug, Default)]
pub(super) struct Passes {
    /// The row at which the running one continues.
    next: Option<Bytes>,
    /// The version of the members and the number of removed ones when the last one began; `None` if another is needed.
    began_with: Option<(u64, usize)>,
}

impl Passes {
    /// Returns whether a pass is running or needed.
    pub(super) const fn are_pending(&self) -> bool {
        self.next.is_some() || self.began_with.is_none()
    }
}

impl WriteBatch {
    /// Adds to the versions that a client has seen the other executions of the same requests. The client knows the
    /// receipt of only one, which may be the one that is taken back.
    pub(super) fn add_duplicates(&self, key: &[u8], seen: &mut Vec<Dot>) -> Result<(), ReadError> {
        for (row, _) in self.scan(&duplicated_of(key), TAKE_BACK_STEP_REQUESTS)? {
            let Some(request) = self.keyed_request(hash_of_duplicated(&row))? else { continue };
            if request.executions().any(|execution| seen.contains(&execution.dot)) {
                seen.extend(request.executions().map(|execution| execution.dot));
            }
        }
        Ok(())
    }
}

impl ShardWorker {
    /// Asks for a pass over all requests with duplicates.
    pub(super) const fn request_pass(&mut self, batch: &mut CommitBatch) {
        self.passes.began_with = None;
        batch.writes.retention.has_unchecked_duplicates = true;
    }

    /// Checks the requests that the received operations of a batch concern.
    pub(super) fn take_back_new(&mut self, batch: &mut CommitBatch) -> Result<(), ReadError> {
        let mut hashes = batch.writes.unchecked.requests.clone();
        for key in std::mem::take(&mut batch.writes.unchecked.reset_keys) {
            let rows = batch.writes.scan(&duplicated_of(&key), TAKE_BACK_STEP_REQUESTS)?;
            if rows.len() >= TAKE_BACK_STEP_REQUESTS {
                self.request_pass(batch);
            }
            hashes.extend(rows.iter().map(|(row, _)| hash_of_duplicated(row)));
        }
        if hashes.is_empty() {
            return Ok(());
        }
        if !self.can_check(batch) {
            self.request_pass(batch);
            return Ok(());
        }
        batch.writes.unchecked.requests.extend(&hashes);
        for hash in hashes {
            self.take_back(hash, batch)?;
        }
        batch.writes.unchecked.requests.clear();
        Ok(())
    }

    /// Makes the next step of a pass, if one is pending.
    pub(super) fn continue_pass(&mut self, batch: &mut CommitBatch) -> Result<(), ReadError> {
        let membership = {
            let settings = self.inner.settings.read();
            (settings.members.version, settings.removed.len())
        };
        let all = all_duplicated();
        if self.passes.next.is_none() && self.passes.began_with != Some(membership) {
            self.passes = Passes { next: Some(all.start), began_with: Some(membership) };
            batch.writes.retention.has_unchecked_duplicates = true;
        }
        let Some(from) = self.passes.next.clone() else { return Ok(()) };
        let rows = batch.writes.scan(&(from..all.end), TAKE_BACK_STEP_REQUESTS)?;
        if !rows.is_empty() && !self.can_check(batch) {
            return Ok(());
        }
        for (row, _) in &rows {
            self.take_back(hash_of_duplicated(row), batch)?;
        }
        let last = rows.last().filter(|_| rows.len() >= TAKE_BACK_STEP_REQUESTS);
        self.passes.next = last.map(|(row, _)| after(row));
        self.passes.began_with.take_if(|began_with| *began_with != membership);
        if self.passes.next.is_some() {
            // A full queue has other work; the next tick comes soon.
            drop(self.inner.queue.try_send(ShardCommand::Tick));
        }
        Ok(())
    }

    /// Returns whether requests can be checked now. A read replica has nothing to wait for.
    fn can_check(&self, batch: &CommitBatch) -> bool {
        let settings = self.inner.settings.read();
        settings.is_reader || batch.writes.check_write(&settings, b"").is_ok()
    }

    /// Writes what is due from this replica for one request.
    fn take_back(&mut self, hash: u64, batch: &mut CommitBatch) -> Result<(), ReadError> {
        let writes = &batch.writes;
        let Some(request) = writes.keyed_request(hash)? else { return Ok(()) };
        let settings = self.inner.settings.read();
        // Without the records of resets, a counter does not show which additions it includes.
        if settings.is_reader || !settings.records_resets {
            return Ok(());
        }
        let corrector = Corrector {
            me: writes.shard_rows.member,
            members: &settings.members,
            removed: &settings.removed,
            vector: &writes.head.vector,
        };
        let is_lost =
            |field: &Field, dot| Ok(writes.find_loss(&request.key, field, dot)?.is_some());
        let due =
            TakeBack::due(writes.shard_rows.data_type, writes, &request, corrector, &is_lost)?;
        drop(settings);
        let Some(due) = due else { return Ok(()) };
        let Some(kind) = due.into_op(self.origin(batch)) else {
            tracing::error!(
                namespace = %self.inner.namespace, key = ?request.key,
                "a retried addition counts twice, because taking it back would overflow the subtotal of this node: \
                 restart the node"
            );
            return Ok(());
        };
        let op = self.own_op(batch, kind);
        batch.record(&Record::Op(op))
    }
}
