//! The idempotency records of a shard: lookup, storage and expiry.
//!
//! A record has the timestamp of its operation, which comes from a wall clock and may be wrong by
//! any amount. So its age is measured by the monotonic clock (see `ages`).
//!
//! Promises: the record of a write that this node made lives at least
//! [`EVENTUAL_IDEMPOTENCY_KEEP_MIN_MS`] of real time. A restart makes every record young again.
//! Up to [`EVENTUAL_IDEMPOTENCY_MAX`] records, none is removed before every member has acknowledged
//! its operation, so that a second execution at another node is found however late it arrives.

use std::sync::Arc;

use bytes::Bytes;

use super::rows::{self as own_rows, IdempotencyRow};
use super::types::{ReadError, WriteError};
use super::write_batch::WriteBatch;
use super::{Shard, ShardInner};
use crate::limits::{
    EVENTUAL_IDEMPOTENCY_FUTURE_TRIM, EVENTUAL_IDEMPOTENCY_KEEP_MIN_MS,
    EVENTUAL_IDEMPOTENCY_KEEP_MS, EVENTUAL_IDEMPOTENCY_MAX, EVENTUAL_IDEMPOTENCY_TRIM,
};
use tetrarch_model::NodeId;
use tetrarch_model::eventual::{Dot, Hlc, Member, Vector, rows};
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
    /// Whether duplicates get rows.
    pub(crate) stores_duplicates: bool,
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
    /// Returns the number of idempotency records.
    pub fn idempotency_count(&self) -> u64 {
        self.inner.live.read().local_head.idempotency_records
    }
}

impl ShardInner {
    /// Returns what decides now which records are kept.
    pub(crate) fn retention(&self) -> Retention {
        let settings = self.settings.read();
        let (nodes, stores_duplicates) = (Arc::clone(&settings.nodes), settings.stores_duplicates);
        drop(settings);
        let (live, now) = (self.live.read(), self.env.clock.now());
        Retention {
            past_min: live.ages.of_records.older_than(EVENTUAL_IDEMPOTENCY_KEEP_MIN_MS, now),
            past_max: live.ages.of_records.older_than(EVENTUAL_IDEMPOTENCY_KEEP_MS, now),
            wall_ms: self.time_ms(),
            nodes: Some(nodes),
            stores_duplicates,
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
        let record = self.idempotency_record(hash)?;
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

    /// Stores the record of a write to a key, and removes some expired ones.
    pub(super) fn store_idempotency(
        &mut self,
        key: &Bytes,
        hash: u64,
        record: IdempotencyRow,
    ) -> Result<(), ReadError> {
        if let Some(before) = self.idempotency_record(hash)? {
            self.check_duplicate(key, hash, &before, &record)?;
            if !self.replaces(&record, &before) {
                return Ok(());
            }
            self.remove_record(before.hlc, hash);
        }
        self.put_row(rows::idempotency_row_key(hash), Some(record.encode()));
        self.put_row(own_rows::idempotency_age_key(record.hlc, hash), Some(Bytes::new()));
        self.local_head.idempotency_records += 1;
        self.local_head.oldest_idempotency = self.local_head.oldest_idempotency.min(record.hlc);
        for (hlc, hash) in self.oldest_records(EVENTUAL_IDEMPOTENCY_TRIM)? {
            self.local_head.oldest_idempotency = hlc;
            if !self.is_removable(hlc, hash)? {
                break;
            }
            self.remove_record(hlc, hash);
        }
        Ok(())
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
            self.remove_record(hlc, hash);
        }
        Ok(())
    }

    /// Returns whether a record takes the place of another one with the same idempotency key.
    fn replaces(&self, record: &IdempotencyRow, before: &IdempotencyRow) -> bool {
        let is_later = before.hlc.ms() + EVENTUAL_IDEMPOTENCY_KEEP_MS < record.hlc.ms();
        // This node writes only if the key has expired. The clock of another node may be far ahead.
        self.is_own(record.dot)
            || !self.retention.is_remembered(before)
            || (is_later && !self.is_own(before.dot))
    }

    fn remove_record(&mut self, hlc: Hlc, hash: u64) {
        self.put_row(own_rows::idempotency_age_key(hlc, hash), None);
        self.put_row(rows::idempotency_row_key(hash), None);
        self.local_head.idempotency_records -= 1;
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
        if !is_crowded {
            return Ok(!self.retention.is_remembered(&record) && self.is_acknowledged(record.dot));
        }
        // The records of a node whose clock is behind always come first, and must not hold up the
        // removal of the others.
        let is_behind = !self.is_own(record.dot) && hlc.ms() < self.retention.wall_ms;
        Ok(is_behind || self.retention.is_past_min(record.dot))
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
