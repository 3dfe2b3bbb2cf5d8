//! Builds the commands that a node proposes for a client's request and for a leader's background work.
//!
//! A request has had several versions and sets of rules, which replicas still replay. Only this file chooses among
//! them, for the service and for the tests of the state machine alike.

use bytes::Bytes;

use super::{Command, Maintenance, Request, RequestRules, RequestV2};
use crate::id::Slot;

/// What the proposing node knows about a request, and the replicas do not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestFacts {
    /// See [`RequestV2::user`].
    pub user: Option<Bytes>,
    /// See [`RequestV2::known_index`].
    pub known_index: u64,
    /// See [`RequestV2::quoted_key`].
    pub quoted_key: Option<Bytes>,
    /// See [`RequestV2::floor`].
    pub floor: u64,
    /// See [`RequestRules::is_quota_used_up`].
    pub is_quota_used_up: bool,
    /// See [`RequestRules::is_time_unknown`].
    pub is_time_unknown: bool,
}

impl Command {
    /// Returns the command for a request that was routed by this slot.
    #[inline]
    pub fn for_request(request: Request, slot: Slot, facts: RequestFacts) -> Self {
        let rules = RequestRules {
            is_quota_used_up: facts.is_quota_used_up,
            has_lease_reserve: true,
            has_lease_log: true,
            is_time_unknown: facts.is_time_unknown,
        };
        Self::RequestV2(RequestV2 {
            request,
            user: facts.user,
            slot,
            known_index: facts.known_index,
            quoted_key: facts.quoted_key,
            floor: facts.floor,
            rules,
        })
    }

    /// Returns the command for background work. It has the cluster time if keys may expire.
    pub fn for_maintenance(work: Maintenance, now_ms: u64) -> Self {
        if work.expired_leases.is_empty() && work.remote_expired.is_empty() {
            Self::Maintenance(work)
        } else {
            Self::TimedMaintenance(work, now_ms)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LeaseId;

    #[test]
    fn only_work_that_ends_leases_has_a_time() {
        let idle = Maintenance::default();
        assert_eq!(Command::for_maintenance(idle.clone(), 7), Command::Maintenance(idle));
        let work = Maintenance { remote_expired: vec![LeaseId(1)], ..Maintenance::default() };
        assert_eq!(Command::for_maintenance(work.clone(), 7), Command::TimedMaintenance(work, 7));
    }
}
