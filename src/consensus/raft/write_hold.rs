//! Holds back the proposals of all shared groups, or those for one namespace, for a moment.
//!
//! Why it exists: a cut reads the index of each group twice, and is complete when nothing has changed in between
//! (`service::cut`). Under load that happens only while no leader accepts writes.
//!
//! Promises: a hold ends when its own cut releases it, or `WRITE_HOLD_MAX` and a few round trips after the last
//! request. Cuts that overlap without end starve no proposal. The system group and homes are never held, nor are the
//! commands that end transactions across groups. Nothing relies on the hold: a leader that does not know of it only
//! makes another try necessary.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::groups::Groups;
use crate::ProposeError;
use crate::limits::{
    WRITE_HOLD_CALL_MAX, WRITE_HOLD_MAX, WRITE_HOLD_PAUSE_FACTOR, WRITE_HOLD_PAUSE_MAX,
    WRITE_HOLD_ROUND_TRIPS, WRITE_HOLDS_MAX,
};
use crate::rpc_channels::WRITE_HOLD;
use tetrarch_model::{Action, Command, GroupId, LeaseOp, NamespaceId, NodeId};
use tetrarch_peer::{PeerError, Transport};
use tetrarch_runtime::{Clock, Instant, boxed};

/// The commands that a cut holds back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldScope {
    /// Those of all namespaces.
    All,
    /// The writes of keys of one namespace.
    Namespace(NamespaceId),
    /// These, and the expiry and revocation of leases, which may have keys in any namespace.
    NamespaceAndLeases(NamespaceId),
}

impl HoldScope {
    const fn namespace(self) -> Option<NamespaceId> {
        match self {
            Self::All => None,
            Self::Namespace(id) | Self::NamespaceAndLeases(id) => Some(id),
        }
    }

    fn covers(self, command: &Command) -> bool {
        let has_leases = matches!(self, Self::NamespaceAndLeases(_));
        let Some(id) = self.namespace() else { return !matches!(command, Command::Settle(_)) };
        match command.request().map(|request| &request.action) {
            None => {
                has_leases
                    && matches!(command, Command::Maintenance(_) | Command::TimedMaintenance(..))
            }
            Some(Action::Lease(LeaseOp::Revoke { .. } | LeaseOp::RevokeCounted { .. })) => {
                has_leases
            }
            Some(
                Action::Key(space, _)
                | Action::Many(space, _)
                | Action::KeyedMany(space, ..)
                | Action::Batch(space, _)
                | Action::Load(space, _),
            ) => space.id == id,
            Some(Action::Etcd(asked)) => asked.partition.namespace == id,
            Some(action) => action.txn().is_some_and(|(space, _)| space.id == id),
        }
    }
}

/// A request to begin, renew or end the hold of one cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldRequest {
    /// Whether the commands are held from now on.
    pub is_held: bool,
    /// The random number of the cut.
    pub cut: u64,
    /// The commands.
    pub scope: HoldScope,
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    scope: HoldScope,
    began: Instant,
    until: Instant,
}

impl Hold {
    /// Returns the end of the time that writers get after this hold.
    fn pause_end(&self) -> Instant {
        self.until
            + (self.until.since(self.began) * WRITE_HOLD_PAUSE_FACTOR).min(WRITE_HOLD_PAUSE_MAX)
    }
}

/// The holds of all cuts at this node.
#[derive(Debug, Default)]
pub(crate) struct WriteHolds {
    /// The hold of each cut, until its pause has passed.
    holds: Mutex<BTreeMap<u64, Hold>>,
    /// Whether one may be in force. Changed only under the lock.
    is_any: AtomicBool,
    changed: Notify,
}

impl WriteHolds {
    fn set(&self, request: HoldRequest, now: Instant, limit: Duration) {
        let HoldRequest { is_held, cut, scope } = request;
        let mut holds = self.holds.lock();
        holds.retain(|_, hold| hold.pause_end() > now);
        let began = holds.get(&cut).filter(|hold| hold.until > now).map(|hold| hold.began);
        if began.is_some() || (is_held && holds.len() < WRITE_HOLDS_MAX) {
            let until = if is_held { now + limit } else { now };
            holds.insert(cut, Hold { scope, began: began.unwrap_or(now), until });
            self.is_any.store(true, Ordering::Relaxed);
            self.changed.notify_waiters();
        }
    }

    /// Returns whether a proposal must call [`Self::wait`].
    fn is_any(&self) -> bool {
        self.is_any.load(Ordering::Relaxed)
    }

    /// Returns until when a command waits, unless a cut ends before. Much later cuts do not count.
    fn held_until(&self, command: &Command, arrived: Instant, now: Instant) -> Option<Instant> {
        let holds = self.holds.lock();
        let mut in_force = holds.values().filter(|hold| hold.until > now).peekable();
        self.is_any.store(in_force.peek().is_some(), Ordering::Relaxed);
        in_force
            .filter(|hold| hold.began <= arrived + WRITE_HOLD_MAX && hold.scope.covers(command))
            .map(|hold| hold.until)
            .max()
    }

    /// Waits until no cut holds back a command.
    pub(super) async fn wait(
        &self,
        clock: &dyn Clock,
        command: &Bytes,
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        let Ok(command) = Command::decode(command) else { return Ok(()) };
        let arrived = clock.now();
        loop {
            let (changed, now) = (self.changed.notified(), clock.now());
            let Some(until) = self.held_until(&command, arrived, now) else { return Ok(()) };
            if now >= deadline {
                return Err(ProposeError::TimedOut);
            }
            // The loop finds out which of the two has happened.
            drop(tokio::time::timeout(until.min(deadline).since(now), changed).await);
        }
    }

    fn pause(&self, namespace: NamespaceId, now: Instant) -> Duration {
        let holds = self.holds.lock();
        let ended =
            holds.values().filter(|it| it.until <= now && it.scope.namespace() == Some(namespace));
        ended.map(|hold| hold.pause_end().since(now)).max().unwrap_or_default()
    }
}

impl Groups {
    /// Returns whether a cut may hold back the proposals of a group now.
    pub(super) fn may_be_held(&self, group: GroupId) -> bool {
        if !self.write_holds.is_any() || group == GroupId::SYSTEM {
            return false;
        }
        let catalog = self.catalog().borrow().clone();
        catalog.is_none_or(|catalog| catalog.home_of_group(group).is_none())
    }

    /// Returns `base` plus some round trips to the most distant member of the cluster.
    pub fn time_limit(&self, base: Duration, round_trips: u32) -> Duration {
        let catalog = self.catalog().borrow().clone();
        let nodes =
            catalog.iter().flat_map(|catalog| catalog.present_nodes()).map(|(node, _)| node);
        let others: Vec<NodeId> = nodes.filter(|node| *node != self.node()).collect();
        self.detours().time_limit(&others, base, round_trips)
    }

    /// Asks a node to hold back its proposals for a moment from now on, or to release them.
    ///
    /// # Errors
    ///
    /// When the node does not answer in time.
    #[boxed]
    pub async fn hold_writes(&self, node: NodeId, request: HoldRequest) -> Result<(), PeerError> {
        if node == self.node() {
            self.hold_own_writes(request);
            return Ok(());
        }
        let limit = self.detours().time_limit(&[node], WRITE_HOLD_CALL_MAX, 2);
        WRITE_HOLD.call(self.detours(), node, &request, limit).await
    }

    /// Holds back the proposals of this node, or releases them.
    pub(crate) fn hold_own_writes(&self, request: HoldRequest) {
        let limit = self.time_limit(WRITE_HOLD_MAX, WRITE_HOLD_ROUND_TRIPS);
        self.write_holds.set(request, self.env().clock.now(), limit);
    }

    /// Returns how long the next cut of a namespace should wait, after the last ones of any node.
    pub fn pause_before_hold(&self, namespace: NamespaceId) -> Duration {
        self.write_holds.pause(namespace, self.env().clock.now())
    }
}
