//! Knows in which groups this node may take part, and hides its other replicas from everything but reads of rows.
//!
//! After a start, the data directory may be an old copy that has forgotten votes and entries. So a replica takes part
//! only when it is *accepted*: the peers that would know have compared the directory with what they remember.
//! `membership::bootstrap::acceptance` decides that.
//!
//! Promises: a replica that is not accepted has applied its committed log, and does nothing else. It never campaigns.
//! [`Groups::group`] and [`Groups::all`] do not return it, so no message and no background task reaches it, and its
//! staleness is unknown. An acceptance lasts as long as the process.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Groups;
use crate::raft::group::Group;
use tetrarch_model::GroupId;

/// The groups in which this node may take part.
#[derive(Debug)]
pub(super) enum Accepted {
    Only(BTreeSet<GroupId>),
    /// Also those that the node gets later.
    All,
}

impl Groups {
    /// Keeps each replica from taking part until it is accepted.
    ///
    /// # Panics
    ///
    /// When a replica is open already.
    pub fn require_acceptance(&self) {
        assert_eq!(self.count(), 0, "no replica has taken part yet");
        *self.accepted.write() = Accepted::Only(BTreeSet::new());
    }

    /// Returns whether this node may take part in a group, whether or not its replica is open.
    pub(crate) fn is_accepted(&self, id: GroupId) -> bool {
        match &*self.accepted.read() {
            Accepted::Only(ids) => ids.contains(&id),
            Accepted::All => true,
        }
    }

    /// Lets this node take part in one group.
    pub(crate) async fn accept(&self, id: GroupId) {
        let _none_opens = self.opening.lock().await;
        if let Accepted::Only(ids) = &mut *self.accepted.write() {
            ids.insert(id);
        }
        self.let_take_part(self.replica(id));
    }

    /// Lets this node take part in all groups.
    pub(crate) async fn accept_all(&self) {
        let _none_opens = self.opening.lock().await;
        *self.accepted.write() = Accepted::All;
        self.let_take_part(self.replicas());
    }

    fn let_take_part(&self, replicas: impl IntoIterator<Item = Arc<Group>>) {
        // First, so that the peers can notice the loss of every batch with a vote or an entry.
        self.log().set_provisional(false);
        for replica in replicas {
            self.update_counts(&replica);
            replica.campaign_gate().accept(replica.raft());
        }
    }

    /// Returns an open replica, even if it is not accepted. Use that only to read its rows, or to stop it.
    pub fn replica(&self, id: GroupId) -> Option<Arc<Group>> {
        self.open.read().get(&id).cloned()
    }

    /// Returns all open replicas, even those that are not accepted, in the order of their ids.
    pub(crate) fn replicas(&self) -> Vec<Arc<Group>> {
        self.open.read().values().cloned().collect()
    }
}
