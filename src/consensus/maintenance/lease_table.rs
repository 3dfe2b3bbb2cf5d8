//! The leases of one group, as its replica has applied them, without those in the TTL index.
//!
//! Why it exists: a leader must know every lease of its group at any moment, and must not read all
//! of their rows to find the one that has expired. Promises: the table matches the rows at the
//! applied index, from opening on and after every snapshot; one reader gets the changes without
//! reading everything ([`LeaseTable::take_changes`]). It is bounded: the leases by the limit of a
//! group, the changes by their number or [`LEASE_CHANGES_MAX`]. Relies on:
//! [`StateMachine`](crate::raft::state_machine::StateMachine) updates it in log order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::ttl_throttle::TtlThrottle;
use crate::maintenance::limits::LEASE_CHANGES_MAX;
use tetrarch_model::{LeaseEvent, LeaseId, LeaseState};

/// The leases of one group.
#[derive(Debug)]
pub struct LeaseTable {
    /// Limits the writes of keys with a TTL, at the leader.
    pub(crate) throttle: TtlThrottle,
    inner: Mutex<Inner>,
    /// Notified of every change. All tables of a node share it, so that one task can wait for
    /// all of them.
    lease_notify: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Inner {
    leases: BTreeMap<LeaseId, LeaseState>,
    /// Changed since the last call of `take_changes`; `None` when every lease may have changed.
    changed: Option<BTreeSet<LeaseId>>,
}

/// The changes since the previous call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseChanges {
    /// Every lease may have changed: all leases with their present state.
    All(Vec<LeaseState>),
    /// The changed leases, each with its state; `None` for one that ended.
    Some(Vec<(LeaseId, Option<LeaseState>)>),
}

impl Default for LeaseTable {
    fn default() -> Self {
        Self::with_notify(Arc::default())
    }
}

impl LeaseTable {
    /// Creates an empty table that notifies `lease_notify` of its changes.
    pub fn with_notify(lease_notify: Arc<Notify>) -> Self {
        Self { throttle: TtlThrottle::default(), inner: Mutex::default(), lease_notify }
    }

    /// Replaces all leases with those read from the rows.
    pub fn load(&self, leases: Vec<LeaseState>) {
        let leases = leases.into_iter().map(|lease| (lease.id, lease)).collect();
        *self.inner.lock() = Inner { leases, changed: None };
        self.lease_notify.notify_one();
    }

    /// Applies the effects of entries.
    pub fn apply(&self, events: &[LeaseEvent]) {
        if events.is_empty() {
            return;
        }
        let mut inner = self.inner.lock();
        let Inner { leases, changed } = &mut *inner;
        for event in events {
            let id = match event {
                LeaseEvent::Renewed(lease) => {
                    leases.insert(lease.id, *lease);
                    lease.id
                }
                LeaseEvent::Ended(id) => {
                    leases.remove(id);
                    *id
                }
            };
            if let Some(ids) = changed {
                ids.insert(id);
            }
        }
        // No task reads the changes on a follower; the next reader then gets all leases.
        if changed.as_ref().is_some_and(|ids| ids.len() > LEASE_CHANGES_MAX.max(leases.len())) {
            *changed = None;
        }
        drop(inner);
        self.lease_notify.notify_one();
    }

    /// Returns the changes since the last call, and all leases at the first one. It supports one
    /// reader.
    pub fn take_changes(&self) -> LeaseChanges {
        let mut inner = self.inner.lock();
        match inner.changed.replace(BTreeSet::new()) {
            None => LeaseChanges::All(inner.leases.values().copied().collect()),
            Some(ids) => LeaseChanges::Some(
                ids.into_iter().map(|id| (id, inner.leases.get(&id).copied())).collect(),
            ),
        }
    }

    /// Returns all leases, in the order of their ids.
    pub fn all(&self) -> Vec<LeaseState> {
        self.inner.lock().leases.values().copied().collect()
    }

    /// Returns the first ids from one on, without those of single keys.
    pub fn granted(&self, mut from: LeaseId, limit: usize) -> Vec<LeaseId> {
        let (inner, mut ids) = (self.inner.lock(), Vec::new());
        while let Some((&id, _)) = inner.leases.range(from..).next().filter(|_| ids.len() < limit) {
            // The leases of single keys are the last ones of their slot.
            let last = if id.is_own() { LeaseId::own(id.slot(), u64::MAX) } else { id };
            ids.extend(Some(id).filter(|id| !id.is_own()));
            let Some(next) = last.0.checked_add(1) else { break };
            from = LeaseId(next);
        }
        ids
    }

    /// Returns one lease.
    pub fn get(&self, id: LeaseId) -> Option<LeaseState> {
        self.inner.lock().leases.get(&id).copied()
    }

    /// Returns the number of leases.
    pub fn count(&self) -> usize {
        self.inner.lock().leases.len()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn lease(id: u64, renewed: u64) -> LeaseState {
        LeaseState { id: LeaseId(id), ttl_ms: 5, renewed, remote: false, single_key: false }
    }

    #[test]
    fn lease_table_returns_all_then_changes() {
        let table = LeaseTable::default();
        table.load(vec![lease(1, 1), lease(2, 2)]);
        assert_eq!(table.take_changes(), LeaseChanges::All(vec![lease(1, 1), lease(2, 2)]));
        assert_eq!(table.take_changes(), LeaseChanges::Some(vec![]));
        table.apply(&[LeaseEvent::Renewed(lease(1, 9)), LeaseEvent::Ended(LeaseId(2))]);
        let expected = vec![(LeaseId(1), Some(lease(1, 9))), (LeaseId(2), None)];
        assert_eq!(table.take_changes(), LeaseChanges::Some(expected));
        assert_eq!((table.all(), table.count()), (vec![lease(1, 9)], 1));
        table.load(vec![]);
        assert_eq!(table.take_changes(), LeaseChanges::All(vec![]));
    }

    #[test]
    fn changes_that_are_not_read_stay_bounded() {
        let table = LeaseTable::default();
        assert_eq!(table.take_changes(), LeaseChanges::All(vec![]));
        let max = u64::try_from(LEASE_CHANGES_MAX).unwrap();
        for id in 0..=max {
            table.apply(&[LeaseEvent::Ended(LeaseId(id))]);
        }
        assert_eq!(table.take_changes(), LeaseChanges::All(vec![]));
    }

    #[test]
    fn change_notifies_waiting_tasks() {
        let table = LeaseTable::default();
        let is_notified = || table.lease_notify.notified().now_or_never().is_some();
        table.apply(&[]);
        assert!(!is_notified());
        table.apply(&[LeaseEvent::Renewed(lease(1, 1))]);
        assert!(is_notified());
    }
}
