//! Resharding, as requests meet it: the repetition of a request whose groups were replaced, and the groups in
//! ETags.
//!
//! Promises: a request that depends on the division into groups starts again, within its deadline, when that
//! division changes. An ETag names the group that owned the key's slot when the cluster was founded, so it is
//! the same in every later group. That of a home names its own group, which no resharding replaces.

pub(crate) mod stale_reads;

use std::sync::Arc;

use crate::error::{ErrorKind, ServiceError};
use crate::limits::RESHARDED_PAUSE;
use crate::local_groups::LocalGroups;
use crate::routing::retry::wait_until;
use crate::routing::route::RoutingTable;
use crate::{Context, Coordinator};
use tetrarch_model::reshard::SealState;
use tetrarch_model::rows::SEAL_KEY;
use tetrarch_model::transaction::decode_table;
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_placement::resharding::founding_group;
use tetrarch_placement::{Catalog, Layout, NamespaceEntry, slot_of};
use tetrarch_runtime::planted::{self, Bug};

/// Evaluates an attempt again until it no longer fails with [`ErrorKind::Resharded`], or the deadline passes.
#[macro_export]
macro_rules! across_resharding {
    ($coordinator:expr, $context:expr, $attempt:expr) => {
        loop {
            match $attempt {
                Err(error) if matches!(error.kind, $crate::ErrorKind::Resharded) => {}
                result => break result,
            }
            if !Box::pin($coordinator.pause_for_resharding($context)).await {
                break Err($crate::ServiceError::from($crate::ErrorKind::Resharded));
            }
        }
    };
}

/// Finds the groups that the ETags of a namespace name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TagGroups {
    /// The number of groups with which the cluster was founded; 0 if it still has only these.
    founding_groups: u64,
    namespace: NamespaceId,
    layout: Layout,
}

impl TagGroups {
    /// Returns the slot of a key.
    pub fn slot(&self, key: &[u8]) -> tetrarch_model::Slot {
        slot_of(self.namespace, self.layout, key)
    }

    pub(crate) const fn of(catalog: &Catalog, entry: &NamespaceEntry) -> Self {
        Self {
            founding_groups: catalog.resharding.founding_groups,
            namespace: entry.id,
            layout: entry.layout,
        }
    }

    /// Returns the group in the ETags of a key that `group` holds.
    pub(crate) fn of_key(self, key: &[u8], group: GroupId) -> GroupId {
        if self.founding_groups == 0 || group.0 <= self.founding_groups || self.layout.is_home() {
            return group;
        }
        founding_group(self.founding_groups, slot_of(self.namespace, self.layout, key))
    }
}

impl RoutingTable {
    /// Fails unless this table has the groups of an earlier one.
    pub fn check_same_groups(&self, earlier: &Self) -> Result<(), ServiceError> {
        match self.catalog.newest_group() == earlier.catalog.newest_group() {
            true => Ok(()),
            false => Err(ErrorKind::Resharded.into()),
        }
    }
}

impl Coordinator {
    /// Returns the group in the ETags of a key that `group` has just read or written.
    pub(crate) fn tag_group(&self, namespace: &str, key: &[u8], group: GroupId) -> GroupId {
        let routes = self.routing_table().filter(|it| it.catalog.resharding.founding_groups > 0);
        let tags = routes
            .and_then(|it| Some(TagGroups::of(&it.catalog, it.catalog.namespace(namespace)?)));
        tags.map_or(group, |tags| tags.of_key(key, group))
    }

    /// Waits a moment for other groups; returns whether there is time for another attempt.
    pub async fn pause_for_resharding(&self, context: &Context) -> bool {
        let epoch = |catalog: &Option<Arc<Catalog>>| catalog.as_ref().map(|catalog| catalog.epoch);
        let catalog = self.groups.catalog();
        let seen = epoch(&catalog.borrow());
        drop(
            tokio::time::timeout(RESHARDED_PAUSE, wait_until(catalog, |now| epoch(now) != seen))
                .await,
        );
        self.env.clock.now() < context.deadline && !self.env.tasks.are_waits_ended()
    }

    /// Fetches the newest catalog if the session has seen a child that this node does not route to yet: the
    /// parent lacks what the session has seen there. A read of a home needs none, since no resharding replaces its
    /// group, and its region may be cut off.
    pub(crate) async fn catch_up_with_session(
        &self,
        reads_home: impl FnOnce(&RoutingTable) -> bool,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let session = &context.session;
        let Some(seen) = session.newest_group() else { return Ok(()) };
        let can_serve = self.routing_table().is_some_and(|routes| {
            let operation = routes.catalog.resharding.operation.iter();
            let mut children = operation.flat_map(|operation| operation.children.keys());
            let knows_all_groups = seen <= routes.catalog.highest_group()
                && !children.any(|child| session.has_seen(*child));
            knows_all_groups || reads_home(&routes)
        });
        if !can_serve && !planted::active(Bug::SessionIgnoresChildren) {
            Box::pin(self.catalog_refresher.catalog(context.deadline)).await?;
        }
        Ok(())
    }
}

/// Returns the index of the seal of a local replica, if it is sealed.
pub(crate) fn sealed_at(groups: &dyn LocalGroups, group: GroupId) -> Option<u64> {
    let row = groups.get(group, SEAL_KEY).ok()?.value;
    decode_table::<SealState>(row.as_ref()).ok()?.sealed_at()
}
