//! The idempotency records of a shard: lookup, storage and expiry.
//!
//! A record has the timestamp of its operation, which comes from a wall clock and may be wrong by
//! any amount. So its age is measured by the monotonic clock (see `ages`).
//!
//! Promises: the record of a write that this node made lives at least
//! [`EVENTUAL_IDEMPOTENCY_KEEP_MIN_MS`] of real time. A restart makes every record young again.
//! Up to [`EVENTUAL_IDEMPOTENCY_MAX`] records, and for additions up to [`UNCONFIRMED_ADDITIONS_MAX`], none is
//! removed before every member has acknowledged its writes, so that a second execution at another node is found
//! however late it arrives.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::rows::{self as own_rows, IdempotencyRow};
use super::types::{ReadError, WriteError};
use super::write_batch::WriteBatch;
use super::{Shard, ShardInner};
use crate::limits::{
    EVENTUAL_IDEMPOTENCY_FUTURE_TRIM, EVENTUAL_IDEMPOTENCY_KEEP_MIN_MS,
    EVENTUAL_IDEMPOTENCY_KEEP_MS, EVENTUAL_IDEMPOTENCY_MAX, EVENTUAL_IDEMPOTENCY_TRIM,
    EVENTUAL_LOG_AGE_MS, UNCONFIRMED_ADDITIONS_MAX,
};
use tetrarch_model::NodeId;
use tetrarch_model::eventual::{Dot, Hlc, KeyedRequest, Member, RequestWrite, Vector, rows};
use tetrarch_model::limits::NAMESPACE_RECORDS_MIN;

/// What decides, at one moment, which records a shard keeps. By default none expires, as during a
/// replay of the log.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    /// The operations that were applied before the shorter time.
    past_min: Option<Arc<Vector>>,
    /// The operations that were applied before the longer time.
    past_max: Option<Arc<Vector>>,
    wall_ms: u64,
    /// The nodes that may make a write a second time.
    nodes: Option<Arc<Vec<NodeId>>>,
    /// The former members, which make no more writes.
    removed: Arc<BTreeSet<Member>>,
    /// Whether some requests with duplicates still have to be checked for a take-back.
    pub(crate) has_unchecked_duplicates: bool,
}

impl Retention {
    /// Returns whether a repetition of the record's request is recognised.
    pub(crate) fn is_remembered(&self, record: &IdempotencyRow) -> bool {
        // After a restart only the timestamp shows that the longer time is over.
        let has_old_stamp = record.hlc.ms() + EVENTUAL_IDEMPOTENCY_KEEP_MS < self.wall_ms;
        let past = if has_old_stamp { &self.past_min } else { &self.past_max };
        !past.as_ref().is_some_and(|past| past.covers(record.dot))
    }

    fn is_past_min(&self, dot: Dot) -> bool {
        self.past_min.as_ref().is_some_and(|past| past.covers(dot))
    }
}

impl Shard {
    /// Returns the hash of the request that used an idempotency key, if it is still remembered here.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub fn remembered(&self, hash: u64) -> Result<Option<u64>, ReadError> {
        let row = self.inner.shard_rows.get(&rows::idempotency_row_key(hash))?;
        let record = row.as_ref().map(IdempotencyRow::decode).transpose()?;
        let record = record.filter(|record| self.vector().covers(record.dot));
        let record = record.filter(|record| self.inner.retention().is_remembered(record));
        Ok(record.map(|record| record.body))
    }

    /// Returns the executions that the record of an idempotency key names.
    pub(crate) fn executions(&self, hash: u64) -> Result<Vec<Dot>, ReadError> {
        let stored = self.stored();
        let mut executions = Vec::from_iter(stored.idempotency_record(hash)?.map(|row| row.dot));
        if let Some(request) = stored.keyed_request(hash)? {
            executions.extend(request.executions().map(|execution| execution.dot));
        }
        Ok(executions)
    }

    /// Returns the number of idempotency records.
    pub fn idempotency_count(&self) -> u64 {
        self.inner.live.read().local_head.idempotency_records
    }
}

impl ShardInner {
    /// Returns what decides now which records are kept.
    pub(crate) fn retention(&self) -> Retention {
        let settings = self.settings.read();
        let nodes = Arc::clone(&settings.nodes);
        let removed = Arc::clone(&settings.removed);
        drop(settings);
        let (live, now) = (self.live.read(), self.env.clock.now());
        Retention {
            past_min: live.ages.of_records.older_than(EVENTUAL_IDEMPOTENCY_KEEP_MIN_MS, now),
            past_max: live.ages.of_records.older_than(EVENTUAL_IDEMPOTENCY_KEEP_MS, now),
            wall_ms: self.time_ms(),
            nodes: Some(nodes),
            removed,
            has_unchecked_duplicates: false,
        }
    }
}

impl WriteBatch {
    /// Returns the first execution of a request, if its idempotency key is remembered; or why the
    /// request is refused.
    pub(crate) fn check_idempotency(
        &self,
        hash: u64,
        body: u64,
    ) -> Result<Result<Option<IdempotencyRow>, WriteError>, ReadError> {
        // An unfinished state sync may have brought the record without its write.
        let record = self.idempotency_record(hash)?;
        let record = record.filter(|record| self.head.vector.covers(record.dot));
        Ok(match record.filter(|record| self.retention.is_remembered(record)) {
            Some(record) if record.body == body => Ok(Some(record)),
            Some(_) => Err(WriteError::IdempotencyMismatch),
            None => self.idempotency_refusal()?.map_or(Ok(None), Err),
        })
    }

    fn idempotency_record(&self, hash: u64) -> Result<Option<IdempotencyRow>, ReadError> {
        let row = self.get(&rows::idempotency_row_key(hash))?;
        Ok(row.as_ref().map(IdempotencyRow::decode).transpose()?)
    }

    /// Returns the writes of an idempotency key, unless its record is gone or is from release 0.6.0.
    pub(crate) fn keyed_request(&self, hash: u64) -> Result<Option<KeyedRequest>, ReadError> {
        match self.idempotency_record(hash)? {
            Some(record) => self.keyed_request_at(record.hlc, hash),
            None => Ok(None),
        }
    }

    fn keyed_request_at(&self, hlc: Hlc, hash: u64) -> Result<Option<KeyedRequest>, ReadError> {
        let row = self.get(&own_rows::idempotency_age_key(hlc, hash))?;
        Ok(row.filter(|row| !row.is_empty()).as_ref().map(KeyedRequest::decode).transpose()?)
    }

    /// Returns the timestamps and hashes of the records with the lowest timestamps.
    fn oldest_records(&self, limit: usize) -> Result<Vec<(Hlc, u64)>, ReadError> {
        self.records_from(self.local_head.oldest_idempotency, limit)
    }

    fn records_from(&self, from: Hlc, limit: usize) -> Result<Vec<(Hlc, u64)>, ReadError> {
        let found = self.scan(&own_rows::idempotency_ages_from(from), limit)?;
        Ok(found.iter().filter_map(|(row, _)| own_rows::split_idempotency_age_key(row)).collect())
    }

    /// Returns the refusal of a write with a new idempotency key, if there is no space for the key.
    fn idempotency_refusal(&self) -> Result<Option<WriteError>, ReadError> {
        if self.local_head.idempotency_records < NAMESPACE_RECORDS_MIN {
            return Ok(None);
        }
        // Only a new key removes old ones.
        let is_full = match self.oldest_records(1)?.first() {
            Some(&(hlc, hash)) => !self.is_removable(hlc, hash)?,
            None => false,
        };
        Ok(is_full.then_some(WriteError::RecordsFull { limit: NAMESPACE_RECORDS_MIN }))
    }

    /// Stores those writes of a request that are not applied yet.
    pub(super) fn store_idempotency(&mut self, mut request: KeyedRequest) -> Result<(), ReadError> {
        // The operations behind the notes of another replica may be missing here.
        request.removed_by_clients.clear();
        for write in std::mem::take(&mut request.writes) {
            if !self.head.vector.covers(write.dot) {
                self.store_write(&request, write)?;
            }
        }
        Ok(())
    }

    /// Stores the changed notes of a request that has a record.
    pub(super) fn store_notes(&mut self, request: &KeyedRequest) -> Result<(), ReadError> {
        if let Some(record) = self.idempotency_record(request.hash)? {
            let age_row = own_rows::idempotency_age_key(record.hlc, request.hash);
            self.put_row(age_row, Some(request.encode()));
        }
        Ok(())
    }

    /// Removes some expired records.
    pub(super) fn remove_old_records(&mut self) -> Result<(), ReadError> {
        for (hlc, hash) in self.oldest_records(EVENTUAL_IDEMPOTENCY_TRIM)? {
            self.local_head.oldest_idempotency = hlc;
            if !self.is_removable(hlc, hash)? {
                break;
            }
            self.remove_record(hlc, hash)?;
        }
        Ok(())
    }

    /// Stores one write of a request, which is passed without writes.
    fn store_write(
        &mut self,
        request: &KeyedRequest,
        write: RequestWrite,
    ) -> Result<(), ReadError> {
        let hash = request.hash;
        let record = IdempotencyRow { body: request.body, dot: write.dot, hlc: write.hlc };
        if let Some(before) = self.idempotency_record(hash)? {
            let known = self.keyed_request_at(before.hlc, hash)?;
            let has_only_take_backs =
                known.as_ref().is_some_and(|known| known.executions().next().is_none());
            let is_same_request = before.body == record.body
                && (!write.is_execution()
                    || has_only_take_backs
                    || !self.is_reuse(&before, &record));
            if is_same_request {
                return self.add_write(known.unwrap_or_else(|| request.clone()), before, write);
            }
            if !self.replaces(&record, &before) {
                return Ok(());
            }
            self.remove_record(before.hlc, hash)?;
        }
        self.put_record(record, &KeyedRequest { writes: vec![write], ..request.clone() });
        Ok(())
    }

    /// Adds a further write to the record of a request.
    fn add_write(
        &mut self,
        mut request: KeyedRequest,
        before: IdempotencyRow,
        write: RequestWrite,
    ) -> Result<(), ReadError> {
        let record = IdempotencyRow { dot: write.dot, hlc: write.hlc, ..before };
        let is_duplicate = write.is_execution() && before.dot != write.dot;
        // A write that an unfinished state sync has listed is applied only now, so the rest is still due.
        let is_new = request.add(write);
        if is_new && is_duplicate && !request.key.is_empty() {
            self.list_duplicate(&request, &before)?;
        }
        self.remove_record(before.hlc, request.hash)?;
        // A retry is replayed only with a write that is applied here.
        let replayed = if self.head.vector.covers(before.dot) { before } else { record };
        self.put_record(replayed, &request);
        if request.has_duplicates() {
            self.put_row(own_rows::duplicated_key(&request.key, request.hash), Some(Bytes::new()));
            self.unchecked.requests.insert(request.hash);
        }
        Ok(())
    }

    fn put_record(&mut self, record: IdempotencyRow, request: &KeyedRequest) {
        let age_row = own_rows::idempotency_age_key(record.hlc, request.hash);
        self.put_row(rows::idempotency_row_key(request.hash), Some(record.encode()));
        self.put_row(age_row, Some(request.encode()));
        self.local_head.idempotency_records += 1;
        self.local_head.oldest_idempotency = self.local_head.oldest_idempotency.min(record.hlc);
    }

    /// Returns whether the second write is a new request with a key that had expired at its node.
    fn is_reuse(&self, first: &IdempotencyRow, second: &IdempotencyRow) -> bool {
        // A state sync brings a record before its write.
        if !self.head.vector.covers(first.dot) {
            return false;
        }
        let origin = Member::from(second.dot.actor);
        // Timestamps alone do not show it, since the clocks of two nodes may differ by any amount.
        let ack = self.head.stability_acks.get(&origin);
        let had_first = origin == Member::from(first.dot.actor)
            || origin == self.shard_rows.member
            || ack.is_some_and(|ack| ack.vector.covers(first.dot));
        let is_late = first.hlc.ms().abs_diff(second.hlc.ms()) > EVENTUAL_IDEMPOTENCY_KEEP_MS;
        let has_expired_here = self.is_own(second.dot) && !self.retention.is_remembered(first);
        first.dot.actor == second.dot.actor || has_expired_here || (had_first && is_late)
    }

    /// Removes some expired records that a wrong clock has dated in the future. In the order of
    /// timestamps they follow the young ones, at which the usual removal stops.
    pub(super) fn remove_future_records(&mut self) -> Result<(), ReadError> {
        let future = Hlc::at_ms(self.retention.wall_ms + EVENTUAL_IDEMPOTENCY_KEEP_MS + 1);
        if self.head.hlc < future {
            return Ok(());
        }
        for (hlc, hash) in self.records_from(future, EVENTUAL_IDEMPOTENCY_FUTURE_TRIM)? {
            if !self.is_removable(hlc, hash)? {
                break;
            }
            self.remove_record(hlc, hash)?;
        }
        Ok(())
    }

    /// Returns whether a record takes the place of another one with the same idempotency key.
    fn replaces(&self, record: &IdempotencyRow, before: &IdempotencyRow) -> bool {
        let is_later = before.hlc.ms() + EVENTUAL_IDEMPOTENCY_KEEP_MS < record.hlc.ms();
        // This node writes only if the key has expired. The clock of another node may be far ahead.
        self.is_own(record.dot)
            || !self.head.vector.covers(before.dot)
            || !self.retention.is_remembered(before)
            || (is_later && !self.is_own(before.dot))
    }

    fn remove_record(&mut self, hlc: Hlc, hash: u64) -> Result<(), ReadError> {
        if let Some(request) =
            self.keyed_request_at(hlc, hash)?.filter(KeyedRequest::has_duplicates)
        {
            self.put_row(own_rows::duplicated_key(&request.key, hash), None);
        }
        self.put_row(own_rows::idempotency_age_key(hlc, hash), None);
        self.put_row(rows::idempotency_row_key(hash), None);
        self.local_head.idempotency_records -= 1;
        Ok(())
    }

    fn is_own(&self, dot: Dot) -> bool {
        Member::from(dot.actor) == self.shard_rows.member
    }

    fn is_removable(&self, hlc: Hlc, hash: u64) -> Result<bool, ReadError> {
        let is_crowded = self.local_head.idempotency_records > EVENTUAL_IDEMPOTENCY_MAX;
        let keep_ms = match is_crowded {
            true => EVENTUAL_IDEMPOTENCY_KEEP_MIN_MS,
            false => EVENTUAL_IDEMPOTENCY_KEEP_MS,
        };
        // The usual case needs no further row.
        if hlc.ms().abs_diff(self.retention.wall_ms) <= keep_ms {
            return Ok(false);
        }
        let Some(record) = self.idempotency_record(hash)? else { return Ok(true) };
        let request = self.keyed_request_at(hlc, hash)?;
        let writes = request.iter().flat_map(|request| &request.writes);
        // The write of an unfinished state sync may never arrive.
        let dots = writes.clone().map(|write| write.dot).chain([record.dot]);
        let mut applied = dots.filter(|dot| self.head.vector.covers(*dot));
        let is_unchecked = self.retention.has_unchecked_duplicates
            || self.unchecked.requests.contains(&hash)
            || !self.unchecked.reset_keys.is_empty();
        let may_need_take_back =
            is_unchecked && request.as_ref().is_some_and(KeyedRequest::has_duplicates);
        let is_confirmed =
            !may_need_take_back && applied.clone().all(|dot| self.is_acknowledged(dot));
        if !is_crowded {
            let is_too_old = hlc.ms() + EVENTUAL_LOG_AGE_MS < self.retention.wall_ms;
            let has_expired = match self.head.vector.covers(record.dot) {
                true => !self.retention.is_remembered(&record),
                false => is_too_old,
            };
            let has_reached_others = is_too_old || applied.all(|dot| self.is_imported_by_all(dot));
            return Ok(has_expired && is_confirmed && has_reached_others);
        }
        let has_space = self.local_head.idempotency_records <= UNCONFIRMED_ADDITIONS_MAX;
        if has_space && !is_confirmed && writes.clone().any(|write| !write.additions.is_empty()) {
            return Ok(false);
        }
        // The records of a node whose clock is behind always come first, and must not hold up the
        // removal of the others.
        let is_behind = !self.is_own(record.dot) && hlc.ms() < self.retention.wall_ms;
        Ok(is_behind || self.retention.is_past_min(record.dot))
    }

    /// Returns whether the nodes of other clusters whose acks have been imported have an operation.
    fn is_imported_by_all(&self, dot: Dot) -> bool {
        let is_awaited = |member: &Member| {
            *member != self.shard_rows.member && !self.retention.removed.contains(member)
        };
        let mut acks = self.head.stability_acks.iter();
        acks.all(|(member, ack)| !is_awaited(member) || ack.vector.covers(dot))
    }

    /// Returns whether all writes that other members made before they had an operation are here.
    fn is_acknowledged(&self, dot: Dot) -> bool {
        let has_acknowledged = |node: u64| {
            let mut acks = self.head.stability_acks.iter();
            acks.any(|(member, ack)| member.node == node && ack.vector.covers(dot))
        };
        let mut nodes = self.retention.nodes.iter().flat_map(|nodes| nodes.iter());
        nodes.all(|node| node.0 == self.shard_rows.member.node || has_acknowledged(node.0))
    }
}
