//! The members of the cluster, which take the place of the endpoints when all of those have failed.
//!
//! Promises: while one endpoint works, no request goes to a member for lack of a better node. A
//! member is used only after the check of its address.

use super::{Check, EndpointSelector, Known};
use crate::limits;
use tetrarch_runtime::Instant;
use tetrarch_wire::MembersView;

impl Known {
    /// Records the cluster of the endpoints. What is known of another cluster is dropped.
    pub(super) fn set_cluster(&mut self, cluster: Option<&String>) {
        if self.cluster.is_some() && cluster.is_some() && self.cluster.as_ref() != cluster {
            self.checks.clear();
            self.members.clear();
            self.members_epoch = 0;
        }
        self.cluster = cluster.cloned().or(self.cluster.take());
    }

    fn checked_members(&self) -> impl Iterator<Item = &String> {
        self.members.iter().filter(|url| matches!(self.checks.get(*url), Some(Check::Passed)))
    }
}

impl EndpointSelector {
    pub(super) fn have_all_failed(&self, known: &Known) -> bool {
        self.endpoints.iter().all(|endpoint| known.failed.contains(endpoint))
    }

    /// Returns the addresses that take turns instead of the endpoints; `None` when the endpoints
    /// are to be used.
    pub(super) fn substitutes(&self, known: &Known) -> Option<Vec<String>> {
        if !self.have_all_failed(known) {
            return None;
        }
        let members: Vec<String> = known.checked_members().cloned().collect();
        let is_working = |url: &&String| !known.failed.contains(*url);
        let working: Vec<String> = members.iter().filter(is_working).cloned().collect();
        if !working.is_empty() {
            return Some(working);
        }
        (!members.is_empty()).then(|| [&self.endpoints[..], &members[..]].concat())
    }

    /// Returns an address whose last request has not failed, or else the next one in turn.
    pub(crate) fn working_endpoint(&self, now: Instant) -> String {
        let known = self.known.lock();
        let working = self.endpoints.iter().find(|endpoint| !known.failed.contains(*endpoint));
        drop(known);
        working.cloned().unwrap_or_else(|| self.next_endpoint(now, None, false))
    }

    /// Records whether an address has served its last request.
    pub(crate) fn set_working(&self, address: &str, is_working: bool) {
        let mut known = self.known.lock();
        if is_working {
            known.failed.remove(address);
            known.failed_homes.remove(address);
        } else {
            known.failed.insert(address.to_owned());
        }
    }

    /// Returns whether all endpoints have failed.
    pub(crate) fn needs_members(&self) -> bool {
        self.have_all_failed(&self.known.lock())
    }

    /// Returns the members that have passed their check.
    pub(crate) fn checked_members(&self) -> Vec<String> {
        self.known.lock().checked_members().cloned().collect()
    }

    /// Returns the members whose check is due. The caller must check them.
    pub(crate) fn members_to_check(&self, now: Instant) -> Vec<String> {
        let mut known = self.known.lock();
        let is_due = |url: &&String| match known.checks.get(*url) {
            Some(Check::Passed | Check::Running) => false,
            Some(Check::Failed(at)) => now.since(*at) >= limits::CLIENT_MEMBER_RETRY,
            None => true,
        };
        let due: Vec<String> = known.members.iter().filter(is_due).cloned().collect();
        known.checks.extend(due.iter().map(|url| (url.clone(), Check::Running)));
        due
    }

    /// Returns the id of the endpoints' cluster, if it is known.
    pub(crate) fn cluster(&self) -> Option<String> {
        self.known.lock().cluster.clone()
    }

    /// Returns whether this is the id of the endpoints' cluster.
    pub(crate) fn is_own_cluster(&self, cluster: Option<&str>) -> bool {
        cluster.is_some() && self.known.lock().cluster.as_deref() == cluster
    }

    /// Replaces the members. The list of a node that lags only adds to them.
    pub(crate) fn update_members(&self, view: &MembersView) {
        let mut known = self.known.lock();
        known.set_cluster(view.cluster.as_ref());
        let mut members: Vec<String> = view.addresses.iter().map(|at| self.url(at)).collect();
        members.retain(|url| !self.endpoints.contains(url));
        for url in std::mem::take(&mut known.members) {
            if members.contains(&url) {
                continue;
            }
            if view.epoch < known.members_epoch {
                members.push(url);
            } else {
                known.checks.remove(&url);
                known.failed.remove(&url);
            }
        }
        known.members = members;
        known.members_epoch = known.members_epoch.max(view.epoch);
    }
}
