//! Routes the calls for homes. A *home* is a namespace with a Raft group of its own, whose voters are in one zone. All
//! its keys, locks and leases are in that group, so each request has a known leader.
//!
//! The *endpoints* are the addresses that the client was given. Once all have failed, it calls other members instead.
//!
//! Promises: that group is learned from the description of the namespace or from one of its leases, never from the
//! status of the cluster, which asks every region. A home's calls stay with the endpoints even if calls for other
//! namespaces have failed there.

use super::{EndpointSelector, Known};
use crate::call::Target;
use tetrarch_runtime::Instant;

/// The bits that are all set only in the id of a lease of a home.
const HOME_MARK: u64 = 0x3f << 44;

/// The number by which the ids of leases name their home.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct HomeNumber(u8);

impl HomeNumber {
    /// Returns the home of a lease; `None` for a lease of the shared groups.
    pub(crate) fn of_lease(id: &str) -> Option<Self> {
        let id = u64::from_str_radix(id, 16).ok()?;
        let [first_byte, ..] = id.to_be_bytes();
        (id & HOME_MARK == HOME_MARK).then_some(Self(first_byte))
    }
}

impl Known {
    /// Returns the group of a target that is known to be in a home.
    pub(super) fn home_group(&self, target: Target<'_>) -> Option<u64> {
        match target {
            Target::Key(ns, _) | Target::OneOfKeys(ns, _) | Target::Namespace(ns) => {
                self.namespaces.get(ns)?.home_group
            }
            Target::HomeLease(home) => self.lease_groups.get(&home).copied(),
            Target::AnyNode => None,
        }
    }

    fn may_serve_home(&self, endpoint: &str, group: u64, now: Instant) -> bool {
        let has_failed =
            self.failed_homes.get(endpoint).is_some_and(|homes| homes.contains(&group));
        !has_failed && self.backing_off.get(endpoint).is_none_or(|until| *until <= now)
    }

    /// Records the group that has answered. Returns whether the target was known to be in a home.
    pub(super) fn note_home_answer(&mut self, target: Target<'_>, group: u64) -> bool {
        let expected = self.home_group(target);
        match target {
            Target::HomeLease(home) => {
                self.lease_groups.insert(home, group);
            }
            Target::Key(ns, _) | Target::OneOfKeys(ns, _) | Target::Namespace(ns) => {
                if let Some(expected) = expected {
                    self.note_namespace(ns, expected != group);
                }
            }
            Target::AnyNode => {}
        }
        expected.is_some()
    }
}

impl EndpointSelector {
    /// Records the group that has granted a lease for a namespace, if the lease is that of a home.
    pub(crate) fn note_lease(&self, ns: &str, id: &str, group: u64) {
        let Some(home) = HomeNumber::of_lease(id) else { return };
        let mut known = self.known.lock();
        known.lease_groups.insert(home, group);
        known.set_home(ns, group);
    }

    /// Records that an endpoint could not serve a call, if that was for a home.
    pub(crate) fn note_home_failure(&self, target: Target<'_>, address: &str) {
        let mut known = self.known.lock();
        let Some(group) = known.home_group(target) else { return };
        if self.endpoints.iter().any(|endpoint| endpoint == address) {
            known.failed_homes.entry(address.to_owned()).or_default().insert(group);
        }
    }

    /// Returns an endpoint at which a home has not failed, while members replace the endpoints for other calls. In a
    /// region that is cut off, other namespaces fail at every endpoint, and no other region can serve the home.
    pub(crate) fn endpoint_for_home(
        &self,
        target: Target<'_>,
        now: Instant,
        avoid: Option<&str>,
    ) -> Option<String> {
        let known = self.known.lock();
        let group = known.home_group(target).filter(|_| self.have_all_failed(&known))?;
        let mut others = self.endpoints.iter().filter(|endpoint| avoid != Some(endpoint.as_str()));
        others.find(|endpoint| known.may_serve_home(endpoint, group, now)).cloned()
    }

    /// Returns whether a namespace is known to have a home.
    pub(crate) fn is_home(&self, ns: &str) -> bool {
        self.known.lock().home_group(Target::Namespace(ns)).is_some()
    }
}
