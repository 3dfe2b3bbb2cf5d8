//! Reads leases and statistics from the replicas on this node: the remaining time of a lease, pages of leases and of
//! expiring keys, the usage of namespaces, and the records that make retried requests idempotent.
//!
//! The background tasks of leaders and the status use them. Promises: none of them waits for other nodes, so each shows
//! what this node has applied. Relies on: `model` for the meaning of the rows.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::lease_table::LeaseTable;
use super::limits::TTL_EXPIRE_MAX;
use super::ttl_sweep::TtlPage;
use crate::error::ReadError;
use crate::limits::NAMESPACE_USAGES_MAX;
use crate::raft::groups::Groups;
use crate::raft::state_machine::StoredRows;
use tetrarch_model::rows::{
    DATA, ETCD_PARTITION, FIGURES, LOCK, OVERHEAD, attached_key, kind_rows, lease_key,
    split_lease_key, split_overhead_key, split_usage_key,
};
use tetrarch_model::ttl_index::TtlEntry;
use tetrarch_model::{
    ApplyError, ClockReading, GroupId, LeaseId, LeaseRow, LeaseState, NamespaceId, NamespaceUsage,
    View,
};
use tetrarch_storage::state::{Page, PageRows};

impl Groups {
    /// Returns the leases of a group with a replica here, as applied here.
    pub fn leases(&self, group: GroupId) -> Option<Arc<LeaseTable>> {
        self.lease_table(group)
    }

    /// Returns about how long a lease still lives. Only the leader of its owner group knows that, or any replica for
    /// the lease of a single key.
    pub fn lease_remaining(&self, group: GroupId, id: LeaseId) -> Option<Duration> {
        let rows = self.rows(group);
        let Ok(Some(stored)) = rows.get(&lease_key(id)) else { return None };
        let row = LeaseRow::decode(&stored).ok()?;
        let reading = ClockReading::read(&rows).ok()?;
        let group = self.group(group)?;
        if row.remote {
            return None;
        }
        let is_leader = group.is_leader();
        let deadlines = group.deadlines().lock();
        let is_in_ttl_index = TtlEntry::of(id, &row).is_some();
        // Right after an election, the deadlines are still those of a follower.
        let has_deadline = if is_leader { !deadlines.is_of_follower() } else { id.is_own() };
        let remaining = deadlines.remaining(&LeaseState::of(id, &row), reading)?;
        (is_in_ttl_index || has_deadline).then_some(remaining)
    }

    /// Returns a page of the present rows of leases, in ascending order. It omits those of single keys, of which
    /// there may be millions between two others. Each row counts exactly its keys and locks. Blocks the thread.
    ///
    /// # Errors
    ///
    /// When there is no replica here or the rows cannot be read.
    pub fn granted_leases(&self, group: GroupId, page: &Page) -> Result<PageRows, ReadError> {
        let table = self.lease_table(group).ok_or(ReadError::NotHere)?;
        let view = self.rows(group);
        let mut ids = table.granted(first_lease_from(&page.from), page.limit);
        ids.retain(|id| page.to.as_ref().is_none_or(|to| lease_key(*id) < *to));
        // Only for etcd's API do the rows count more: a name, and long values.
        let partitions = view
            .scan(&[ETCD_PARTITION], &[ETCD_PARTITION + 1], 1)
            .map_err(|error| stopped(&error))?;
        let must_recount = !partitions.is_empty();
        let mut rows = Vec::new();
        for id in &ids {
            let key = lease_key(*id);
            let Some(mut row) = view.get(&key).map_err(|error| stopped(&error))? else { continue };
            if must_recount {
                row = with_exact_count(&view, *id, &row).map_err(|error| stopped(&error))?;
            }
            rows.push((key, row));
        }
        Ok(PageRows {
            rows,
            at: self.state().applied_index(group.0),
            more: ids.len() == page.limit,
        })
    }

    /// Returns the first entries of a range of the TTL index. Blocks the thread.
    pub(super) fn ttl_page(
        &self,
        group: GroupId,
        range: &Range<TtlEntry>,
    ) -> Result<TtlPage, ReadError> {
        let page = Page {
            from: range.start.key(),
            to: Some(range.end.key()),
            reverse: false,
            at: None,
            limit: TTL_EXPIRE_MAX,
            bytes_max: usize::MAX,
            keys_only: false,
        };
        let PageRows { rows, more, .. } =
            self.page(group, page)?.map_err(|error| stopped(&error))?;
        let entries: Result<_, _> =
            rows.iter().map(|(key, row)| TtlEntry::decode(key, row)).collect();
        Ok(TtlPage { entries: entries.map_err(|error| stopped(&error))?, more })
    }

    /// Returns by how many seconds the groups led here are behind with the expiry of keys.
    pub fn expiry_lag_s(&self) -> u64 {
        self.metrics().expiry_lag.get().unsigned_abs()
    }

    /// Returns how many idempotency records all groups here hold.
    pub fn idempotency_records(&self) -> u64 {
        let mut records = 0;
        for id in self.all().iter().map(|group| group.id()) {
            records += tetrarch_model::records::count(&self.rows(id)).unwrap_or_default();
        }
        records
    }

    /// Returns the usage of every namespace that has rows in a group.
    ///
    /// # Errors
    ///
    /// When there is no replica here or the rows cannot be read.
    pub fn namespace_usage(
        &self,
        group: GroupId,
    ) -> Result<BTreeMap<NamespaceId, NamespaceUsage>, ReadError> {
        self.require_replica(group)?;
        let mut usages = BTreeMap::new();
        for (key, row) in self.rows_of_kind(group, FIGURES)? {
            if let Some(namespace) = split_usage_key(&key) {
                usages.insert(namespace, NamespaceUsage::decode(&row).map_err(|e| stopped(&e))?);
            }
        }
        for (key, row) in self.rows_of_kind(group, OVERHEAD)? {
            if let Some(namespace) = split_overhead_key(&key) {
                let overhead = NamespaceUsage::decode_overhead(&row).map_err(|e| stopped(&e))?;
                usages.entry(namespace).or_default().overhead = overhead;
            }
        }
        Ok(usages)
    }

    /// Returns the log index of a group's oldest idempotency record.
    ///
    /// # Errors
    ///
    /// When there is no replica here or the rows cannot be read.
    pub fn oldest_idempotency_record(&self, group: GroupId) -> Result<Option<u64>, ReadError> {
        self.require_replica(group)?;
        tetrarch_model::records::oldest(&self.rows(group)).map_err(|error| stopped(&error))
    }

    /// Returns the rows of a kind of which each namespace has at most one.
    fn rows_of_kind(&self, group: GroupId, kind: u8) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        let (start, end) = kind_rows(kind);
        let from = Bound::Included(&start[..]);
        let to = Bound::Excluded(&end[..]);
        let scanned = self.state().scan(group.0, from, to, NAMESPACE_USAGES_MAX);
        let (rows, _applied) = scanned.map_err(|error| stopped(&error))?;
        Ok(rows)
    }

    fn require_replica(&self, group: GroupId) -> Result<(), ReadError> {
        self.replica(group).map(drop).ok_or(ReadError::NotHere)
    }

    fn rows(&self, group: GroupId) -> StoredRows<'_> {
        StoredRows { state: self.state(), group }
    }
}

/// Returns the lowest lease whose row has this key or a later one.
fn first_lease_from(key: &Bytes) -> LeaseId {
    let id = split_lease_key(key).unwrap_or_default();
    if lease_key(id) < *key { LeaseId(id.0.saturating_add(1)) } else { id }
}

/// Returns the row of a lease, with the number of the keys and locks that are attached to it.
fn with_exact_count(view: &StoredRows<'_>, id: LeaseId, row: &Bytes) -> Result<Bytes, ApplyError> {
    let from = attached_key(id, &[DATA]);
    let to = attached_key(id, &[LOCK + 1]);
    let keys = view.scan(&from, &to, usize::MAX)?.len() as u64;
    Ok(LeaseRow { keys, ..LeaseRow::decode(row)? }.encode())
}

fn stopped(error: &dyn std::error::Error) -> ReadError {
    ReadError::Stopped { reason: error.to_string() }
}
