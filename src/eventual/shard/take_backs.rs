//! Decides when a shard checks its requests with duplicates, and writes the take-backs that are due (rule R12).
//!
//! A *duplicate* is a further execution of a request with an idempotency key, and a *take-back* is the write that undoes
//! it; see `model::eventual::TakeBack`. A request is checked with the operation that adds a write to it, removes one of its
//! versions or resets its counter, so that both become visible together. A *pass* over all such requests follows a start, a
//! state sync, a change of the members, and any check that had to be put off.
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
use super::{Shard, ShardSettings};
use crate::limits::{REMOVAL_SEARCH_REQUESTS_MAX, TAKE_BACK_STEP_REQUESTS};
use tetrarch_model::eventual::{
    CellChange, Corrector, Dot, Field, KeyedRequest, Member, Record, TakeBack,
};

/// What may have made a take-back due, in one batch.
#[derive(Debug, Default)]
pub(crate) struct Unchecked {
    /// The hashes of the requests with duplicates that have a new write or note.
    pub(super) requests: BTreeSet<u64>,
    /// The keys in which another node has reset a counter.
    pub(super) reset_keys: BTreeSet<Bytes>,
}

/// The progress of the passes.
#[derive(Debug, Default)]
pub(super) struct Passes {
    /// The row at which the running one continues.
    next: Option<Bytes>,
    /// The conditions when the last one began; `None` if another is needed.
    began_with: Option<Conditions>,
}

/// What decides, beside a request and its key, whether a take-back is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Conditions {
    members_version: u64,
    removed_and_readers: usize,
    is_syncing: bool,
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

    /// Notes the executions whose versions an operation has removed from cells in which other versions stay. A take-back
    /// may have removed them before, so the cells do not show it.
    pub(super) fn note_removals(
        &mut self,
        key: &[u8],
        idempotency_key: Option<(u64, u64)>,
        changes: &[&CellChange],
    ) -> Result<(), ReadError> {
        for (row, _) in self.scan(&duplicated_of(key), REMOVAL_SEARCH_REQUESTS_MAX)? {
            let Some(mut request) = self.keyed_request(hash_of_duplicated(&row))? else { continue };
            if idempotency_key == Some((request.hash, request.body)) {
                continue;
            }
            let mut is_new = false;
            for change in changes {
                is_new |= request.note_removals(change);
            }
            if is_new {
                self.store_notes(&request)?;
                self.unchecked.requests.insert(request.hash);
            }
        }
        Ok(())
    }

    /// Returns what a member has to write for a request, if it has these rows.
    fn due_from<'a>(
        &self,
        member: Member,
        request: &'a KeyedRequest,
        settings: &ShardSettings,
    ) -> Result<Option<TakeBack<'a>>, ReadError> {
        let corrector = Corrector {
            me: member,
            members: &settings.members,
            removed: &settings.removed,
            readers: &settings.readers,
            vector: &self.head.vector,
            is_syncing: self.is_syncing(),
            latest_ms: self.head.hlc.ms(),
        };
        let is_lost = |field: &Field, dot| Ok(self.find_loss(&request.key, field, dot)?.is_some());
        TakeBack::due(self.shard_rows.data_type, self, request, corrector, &is_lost)
    }

    /// Returns the first key for which a take-back is due from any member.
    fn key_with_due_take_back(&self, settings: &ShardSettings) -> Result<Option<Bytes>, ReadError> {
        let mut remaining = all_duplicated();
        loop {
            let rows = self.scan(&remaining, TAKE_BACK_STEP_REQUESTS)?;
            let Some((last, _)) = rows.last() else { return Ok(None) };
            remaining.start = after(last);
            for (row, _) in &rows {
                let Some(request) = self.keyed_request(hash_of_duplicated(row))? else { continue };
                for member in &settings.members.all {
                    if self.due_from(*member, &request, settings)?.is_some() {
                        return Ok(Some(request.key));
                    }
                }
            }
        }
    }
}

impl Shard {
    /// Returns the visible rows as a batch, which is only read.
    pub(super) fn stored(&self) -> WriteBatch {
        let live = self.inner.live.read();
        WriteBatch::new(self.inner.shard_rows.clone(), live.head.clone(), live.local_head.clone())
    }

    /// Returns a key with a duplicate that a member will take back when it may write. Returns `None` while a member may
    /// be of release 0.6.0, which never would.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub async fn key_with_due_take_back(&self) -> Result<Option<Bytes>, ReadError> {
        let (stored, settings) = (self.stored(), self.settings());
        if !settings.syncs_requests {
            return Ok(None);
        }
        self.inner.env.tasks.blocking(move || stored.key_with_due_take_back(&settings)).await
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
        let conditions = {
            let settings = self.inner.settings.read();
            Conditions {
                members_version: settings.members.version,
                removed_and_readers: settings.removed.len() + settings.readers.len(),
                is_syncing: batch.writes.is_syncing(),
            }
        };
        let all = all_duplicated();
        if self.passes.next.is_none() && self.passes.began_with != Some(conditions) {
            self.passes = Passes { next: Some(all.start), began_with: Some(conditions) };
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
        self.passes.began_with.take_if(|began_with| *began_with != conditions);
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
        if settings.is_reader {
            return Ok(());
        }
        let due = writes.due_from(writes.shard_rows.member, &request, &settings)?;
        drop(settings);
        let Some(due) = due else { return Ok(()) };
        let is_partial = due.is_partial();
        let Some(kind) = due.into_op(self.origin(batch)) else {
            tracing::error!(
                namespace = %self.inner.namespace, key = ?request.key,
                "a retried addition counts twice, because taking it back would overflow the subtotal of this node: \
                 restart the node"
            );
            return Ok(());
        };
        let op = self.own_op(batch, kind);
        batch.record(&Record::Op(op))?;
        // The limit of a request's writes ends this.
        if is_partial { self.take_back(hash, batch) } else { Ok(()) }
    }
}
