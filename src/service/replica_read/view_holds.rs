//! Keeps the views of long scans and rollbacks, however long these take.
//!
//! A *view* is the rows of each group at one index. A replica reads it from the changes since then. Each request that
//! continues a view notes it here. A moment later the node sends all noted views to their replicas as *holds*, which
//! keep these changes beyond the namespace's history (`storage::state`). So the reader needs no request of its own, and
//! may use any node.
//!
//! Promises: a note makes no request wait. A replica holds only a view that it still serves, so a forged cursor gains
//! nothing. Relies on: a history that outlasts [`VIEW_HOLD_DELAY`].

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use super::limits::{VIEW_HOLD_DELAY, VIEW_HOLDS_SENT_MAX};
use super::namespace_groups::NamespaceGroups;
use super::{
    ChangesQuery, ChangesResponse, ReplicaQuery, ReplicaReadError, ReplicaResponse, scan_error,
    unexpected_response,
};
use crate::cursor::SnapshotPosition;
use crate::error::{ErrorKind, ServiceError};
use crate::query_context::QueryContext;
use tetrarch_consensus::reads::history_holds::GroupHold;
use tetrarch_model::lease_log::LEASE_LOG;
use tetrarch_model::{GroupId, data_key};
use tetrarch_placement::{Catalog, Feature};
use tetrarch_runtime::{Instant, boxed};
use tetrarch_storage::state::HistoryHold;

/// The holds that this node has yet to send.
pub(crate) type PendingHolds = Arc<Mutex<BTreeSet<GroupHold>>>;

/// A view that a reader continues.
#[derive(Clone, Copy, Debug)]
pub struct HeldView<'a> {
    /// The namespace.
    pub namespace: &'a NamespaceGroups,
    /// The index of each group.
    pub view: &'a SnapshotPosition,
    /// Identifies the user who reads.
    pub user: u64,
    /// Whether the reader needs the deadlines of leases that have ended since the view.
    pub needs_lease_log: bool,
}

impl HeldView<'_> {
    fn holds(&self, catalog: &Catalog) -> Vec<GroupHold> {
        let history_ms =
            catalog.namespace(&self.namespace.name).map_or(0, |entry| entry.history_ms);
        let lease_log = self.needs_lease_log.then_some(LEASE_LOG);
        let position = with_children(catalog, self.view);
        let mut holds = Vec::new();
        for namespace in [self.namespace.id].into_iter().chain(lease_log) {
            let partition = data_key(namespace, b"");
            for (&group, &after) in &position {
                let (partition, user) = (Some(partition.clone()), self.user);
                // A parent refuses views from its seal on, so readers take the entry before. The seal changes no key.
                let last = catalog.retired(group).map_or(after, |(_, seal)| seal.saturating_sub(1));
                let after = after.min(last);
                holds.push((group, HistoryHold { partition, after, user, history_ms }));
            }
        }
        holds
    }
}

/// Adds to a view the groups that reshardings have since made of its groups, each with the index at which it began.
/// Together they have all changes after the view.
pub fn with_children(catalog: &Catalog, view: &SnapshotPosition) -> SnapshotPosition {
    let mut starts = view.clone();
    for past in &catalog.resharding.lineage {
        if past.parents.keys().any(|parent| starts.contains_key(parent)) {
            starts.extend(past.children.iter().map(|(child, (_, start))| (*child, *start)));
        }
    }
    starts
}

impl QueryContext {
    /// Takes or renews the holds of a view, in the background.
    pub fn hold_view(&self, view: HeldView<'_>) {
        let Some(catalog) = self.local_groups.catalog().borrow().clone() else { return };
        let holds = view.holds(&catalog);
        let mut pending = self.pending_holds.lock();
        let was_empty = pending.is_empty();
        pending.extend(holds);
        let groups = Arc::clone(&self.local_groups);
        if pending.len() >= VIEW_HOLDS_SENT_MAX {
            let full = Vec::from_iter(std::mem::take(&mut *pending));
            self.env.tasks.spawn("view holds", async move {
                groups.hold_history(full).await;
            });
        } else if was_empty {
            let pending = Arc::clone(&self.pending_holds);
            self.env.tasks.spawn("view holds", async move {
                tokio::time::sleep(VIEW_HOLD_DELAY).await;
                let noted = Vec::from_iter(std::mem::take(&mut *pending.lock()));
                // The next page of a view that was given up fails, and says why.
                groups.hold_history(noted).await;
            });
        }
    }

    /// Returns the changes after a held view, also those that have expired. A client must not get them as they are.
    #[boxed]
    pub async fn read_held_changes(
        &self,
        group: GroupId,
        query: ChangesQuery,
        deadline: Instant,
    ) -> Result<ChangesResponse, ReplicaReadError> {
        let catalog = self.local_groups.catalog().borrow().clone();
        let query = match catalog.is_some_and(|catalog| catalog.allows(Feature::HeldChanges)) {
            true => ReplicaQuery::HeldChanges(query, 0),
            false => ReplicaQuery::Changes(query),
        };
        match self.reader.query(group, query, deadline).await? {
            ReplicaResponse::Changes(changes) => Ok(changes),
            other => Err(unexpected_response(group, &other)),
        }
    }

    /// Returns the error of a reader for that of a group. For a lost view it says what has ended the hold.
    pub fn view_error(&self, error: ReplicaReadError) -> ServiceError {
        let lacks_space = matches!(
            error,
            ReplicaReadError::Gone { group, .. } if self.local_groups.has_given_up_hold(group)
        );
        let mut error = scan_error(error);
        if let ErrorKind::CursorGone { reason, .. } = &mut error.kind {
            reason.push_str(if lacks_space {
                ". The nodes have too little disk space to keep the changes since this read began: make room or read \
                 faster, and begin again"
            } else {
                ". A view ends if its reader pauses for longer than the namespace's history, counted as one to five \
                 minutes, or if all replicas restart or lack disk space: begin again"
            });
        }
        error
    }
}
