//! Reads statistics of the groups from the replicas here: leases, usage of namespaces, remaining
//! rows of deleted namespaces.
//!
//! The maintenance drivers and the status use them. Promises: each result is of one applied index;
//! none waits for other nodes. Relies on: `model` for the meaning of the rows.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use super::lease_table::LeaseTable;
use crate::error::ReadError;
use crate::limits::NAMESPACE_USAGES_MAX;
use crate::raft::groups::Groups;
use crate::raft::state_machine::StoredRows;
use tetrarch_model::rows::{FIGURES, kind_rows, split_usage_key};
use tetrarch_model::{GroupId, LeaseId, NamespaceId, NamespaceUsage, idempotency};

impl Groups {
    /// Returns the leases of a group with a replica here, as applied here.
    pub fn leases(&self, group: GroupId) -> Option<Arc<LeaseTable>> {
        self.lease_table(group)
    }

    /// Returns about how long a lease still lives, if its owner group is led here and its leader
    /// has computed the deadlines.
    pub fn lease_remaining(&self, group: GroupId, lease: LeaseId) -> Option<Duration> {
        let lease = self.lease_table(group)?.get(lease).filter(|lease| !lease.remote)?;
        let group = self.group(group).filter(|group| group.is_leader())?;
        group.deadlines().lock().remaining(&lease)
    }

    /// Returns how many idempotency records all groups here hold.
    pub fn idempotency_records(&self) -> u64 {
        let of = |group: GroupId| idempotency::records(&self.rows(group)).unwrap_or_default();
        self.all().iter().map(|group| of(group.id())).sum()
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
        let (from, to) = kind_rows(FIGURES);
        let (from, to) = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
        let (rows, _) =
            self.state().scan(group.0, from, to, NAMESPACE_USAGES_MAX).map_err(|e| stopped(&e))?;
        let mut usages = BTreeMap::new();
        for (key, row) in rows {
            if let Some(namespace) = split_usage_key(&key) {
                usages.insert(namespace, NamespaceUsage::decode(&row).map_err(|e| stopped(&e))?);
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
        idempotency::oldest(&self.rows(group)).map_err(|error| stopped(&error))
    }

    fn require_replica(&self, group: GroupId) -> Result<(), ReadError> {
        self.group(group).map(drop).ok_or(ReadError::NotHere)
    }

    fn rows(&self, group: GroupId) -> StoredRows<'_> {
        StoredRows { state: self.state(), group }
    }
}

fn stopped(error: &dyn std::error::Error) -> ReadError {
    ReadError::Stopped { reason: error.to_string() }
}
