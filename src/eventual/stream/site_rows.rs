//! Lets one state sync cross into a site, whose other nodes then get the rows locally.
//!
//! Promises: a node takes its permit for a state sync before it asks the others, so two connected nodes never
//! both accept. No node waits for ever for another one that makes no progress.

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::namespace_sync::NamespaceSync;
use super::rpc_channels::LOCAL_ROWS;
use crate::stream::limits::{CONVERGENCE_CALL_MAX, RELAY_PUT_OFF_MAX, STATE_SYNC_STALL_MAX};
use tetrarch_model::NodeId;
use tetrarch_model::eventual::Vector;
use tetrarch_peer::Transport;

/// Whether a node has rows for another one of its site. New variants go to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LocalRows {
    /// Its log has all that it could send.
    Absent,
    /// It is receiving a state sync.
    Arriving,
    /// It will offer a state sync.
    Present,
}

impl NamespaceSync {
    /// Records that a state sync into this node makes progress.
    pub(super) fn record_rows(&self) {
        let mut sites = self.sites.lock();
        (sites.rows_at, sites.awaits_rows_since) = (Some(self.env.clock.now()), None);
    }

    /// Returns whether a state sync into this node is running and has not stalled.
    pub(super) fn receives_rows(&self) -> bool {
        let (at, now) = (self.sites.lock().rows_at, self.env.clock.now());
        self.syncing.available_permits() == 0
            && at.is_some_and(|at| now.since(at) < STATE_SYNC_STALL_MAX)
    }

    /// Returns whether this node has rows for a node with this vector.
    pub(super) fn rows_for(&self, vector: &Vector) -> LocalRows {
        if self.receives_rows() {
            LocalRows::Arriving
        } else if vector.includes(&self.shard.base().vector) {
            LocalRows::Absent
        } else {
            LocalRows::Present
        }
    }

    /// Returns whether to accept the state sync that a source offers. The caller holds the permit.
    pub(super) async fn accepts_rows(&self, source: NodeId, transport: &dyn Transport) -> bool {
        let mut local = {
            let mut sites = self.sites.lock();
            sites.rows_at = Some(self.env.clock.now());
            if !sites.is_remote(source) {
                return true;
            }
            sites.local.clone()
        };
        local.retain(|node| transport.is_connected(*node));
        let request = &(self.shard.namespace(), (*self.shard.vector()).clone());
        let asked = local.into_iter().map(|node| async move {
            LOCAL_ROWS.call(transport, node, request, CONVERGENCE_CALL_MAX).await.ok()
        });
        let answers = join_all(asked).await;
        let now = self.env.clock.now();
        let awaits_rows = answers.contains(&Some(LocalRows::Present))
            && now.since(*self.sites.lock().awaits_rows_since.get_or_insert(now))
                < RELAY_PUT_OFF_MAX;
        !awaits_rows && !answers.contains(&Some(LocalRows::Arriving))
    }

    /// Makes this node pass on the rows of a completed state sync at once, if they came from another site.
    pub(super) fn forward_rows(&self, source: NodeId) {
        let base = self.shard.base().vector;
        let mut sites = self.sites.lock();
        if sites.is_remote(source) {
            sites.entered.join(&base);
        }
    }
}
