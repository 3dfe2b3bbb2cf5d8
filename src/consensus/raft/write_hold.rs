//! Holds back the proposals of all groups for a moment, so that their indexes stand still.
//!
//! Why it exists: a cut over all groups reads the index of each group twice, and is complete when nothing has
//! changed in between (`service::cut`). Under load that happens only while no leader accepts writes.
//!
//! Promises: proposals wait at most `WRITE_HOLD_MAX` and a few round trips after the last request, also when
//! the node that asked is lost. The system group is never held, nor are the commands that end
//! transactions across groups. Nothing relies on the hold: a leader that does not know of it only
//! makes another try necessary.

use std::time::Duration;

use super::groups::Groups;
use crate::limits::{WRITE_HOLD_CALL_MAX, WRITE_HOLD_MAX, WRITE_HOLD_ROUND_TRIPS};
use crate::rpc_channels::WRITE_HOLD;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::PeerError;

impl Groups {
    /// Returns `base` plus some round trips to the most distant member of the cluster.
    pub fn time_limit(&self, base: Duration, round_trips: u32) -> Duration {
        let catalog = self.catalog().borrow().clone();
        let nodes =
            catalog.iter().flat_map(|catalog| catalog.present_nodes()).map(|(node, _)| node);
        let others: Vec<NodeId> = nodes.filter(|node| *node != self.node()).collect();
        self.transport().time_limit(&others, base, round_trips)
    }

    /// Asks a node to hold back its proposals for a moment from now on, or to release them.
    ///
    /// # Errors
    ///
    /// When the node does not answer in time, or runs a release that cannot do this.
    pub async fn hold_writes(&self, node: NodeId, is_held: bool) -> Result<(), PeerError> {
        if node == self.node() {
            self.hold_own_writes(is_held);
            return Ok(());
        }
        let limit = self.transport().time_limit(&[node], WRITE_HOLD_CALL_MAX, 2);
        WRITE_HOLD.call(self.transport().as_ref(), node, &is_held, limit).await
    }

    /// Holds back the proposals of this node, or releases them.
    pub(crate) fn hold_own_writes(&self, is_held: bool) {
        let until = is_held.then(|| {
            self.env().clock.now() + self.time_limit(WRITE_HOLD_MAX, WRITE_HOLD_ROUND_TRIPS)
        });
        for group in self.all().iter().filter(|group| group.id() != GroupId::SYSTEM) {
            group.proposals().pause_until(until);
        }
    }
}
