//! Resharding, as requests and operators meet it: the repetition of a request whose groups were replaced, the
//! groups in ETags, and the wanted number of groups.
//!
//! Promises: a request that depends on the division into groups starts again, within its deadline, when that
//! division changes. An ETag names the group that owned the key's slot when the cluster was founded, so it is
//! the same in every later group.

pub(crate) mod stale_reads;

use std::sync::Arc;

use tetrarch_consensus::resharding::{ReshardProgress, ReshardStage};
use tetrarch_model::reshard::SealState;
use tetrarch_model::rows::SEAL_KEY;
use tetrarch_model::transaction::decode_table;
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_placement::resharding::founding_group;
use tetrarch_placement::{
    Catalog, CatalogCommand, Layout, NamespaceEntry, ReshardCommand, slot_of,
};
use tetrarch_runtime::planted::{self, Bug};

use crate::CatalogChange;
use crate::error::{ErrorKind, ServiceError};
use crate::limits::RESHARDED_PAUSE;
use crate::local_groups::LocalGroups;
use crate::routing::retry::wait_until;
use crate::routing::route::RoutingTable;
use crate::{Context, Coordinator, Service};

/// Evaluates an attempt again until it no longer fails with [`ErrorKind::Resharded`], or the deadline passes.
macro_rules! across_resharding {
    ($coordinator:expr, $context:expr, $attempt:expr) => {
        loop {
            match $attempt {
                Err(error) if matches!(error.kind, $crate::error::ErrorKind::Resharded) => {}
                result => break result,
            }
            if !Box::pin($coordinator.pause_for_resharding($context)).await {
                break Err($crate::error::ServiceError::from($crate::error::ErrorKind::Resharded));
            }
        }
    };
}
pub(crate) use across_resharding;

/// Finds the groups that the ETags of a namespace name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TagGroups {
    /// The number of groups with which the cluster was founded; 0 if it still has only these.
    founding_groups: u64,
    namespace: NamespaceId,
    layout: Layout,
}

impl TagGroups {
    pub(crate) fn slot(&self, key: &[u8]) -> tetrarch_model::Slot {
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
        if self.founding_groups == 0 || group.0 <= self.founding_groups {
            return group;
        }
        founding_group(self.founding_groups, slot_of(self.namespace, self.layout, key))
    }
}

impl RoutingTable {
    /// Fails unless this table has the groups of an earlier one.
    pub(crate) fn check_same_groups(&self, earlier: &Self) -> Result<(), ServiceError> {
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
    pub(crate) async fn pause_for_resharding(&self, context: &Context) -> bool {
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
    /// parent lacks what the session has seen there.
    pub(crate) async fn catch_up_with_session(
        &self,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let Some(seen) = context.session.newest_group() else { return Ok(()) };
        let is_known =
            self.routing_table().is_some_and(|routes| seen <= routes.catalog.newest_group());
        if !is_known && !planted::active(Bug::SessionIgnoresChildren) {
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

/// The number of groups, and how it changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReshardingInfo {
    /// Whether the number follows the nodes.
    pub is_auto: bool,
    /// Whether the cluster has the wanted groups.
    pub is_done: bool,
    /// The present number.
    pub groups: u64,
    /// The wanted number.
    pub wanted: u64,
    /// The number of nodes that may lead.
    pub leaders: u64,
    /// The groups that are being replaced.
    pub parents: Vec<GroupId>,
    /// The groups that replace them.
    pub children: Vec<GroupId>,
    /// The replaced groups that still serve old cursors.
    pub retired: Vec<GroupId>,
    /// What the driver does; `None` if it does not answer.
    pub progress: Option<ReshardProgress>,
    /// The progress of all operations together; `None` if the cluster has the wanted groups.
    pub percent: Option<u64>,
    /// Why the last operation was aborted, if it was.
    pub last_abort: Option<String>,
}

impl Service {
    /// Sets the wanted number of groups, or makes it automatic. Returns the epoch of the change.
    ///
    /// # Errors
    ///
    /// `Refused` when the number is invalid, or an upgrade is not finalized.
    pub async fn set_groups(
        &self,
        groups: Option<u64>,
        context: &Context,
    ) -> Result<CatalogChange, ServiceError> {
        self.change(&CatalogCommand::Reshard(ReshardCommand::SetGroups(groups)), context).await
    }

    /// Returns the number of groups and its changes, with every order that was acknowledged before.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the system group does not respond in time.
    pub async fn resharding(&self, context: &Context) -> Result<ReshardingInfo, ServiceError> {
        let catalog = Arc::clone(&self.newest_routes(context).await?.catalog);
        Ok(self.resharding_in(&catalog).await)
    }

    pub(crate) async fn resharding_in(&self, catalog: &Catalog) -> ReshardingInfo {
        let (state, operation) = (&catalog.resharding, catalog.resharding.operation.as_ref());
        let progress = match catalog.has_wanted_groups() && operation.is_none() {
            true => {
                Some(ReshardProgress { stage: ReshardStage::Idle, ..ReshardProgress::default() })
            }
            false => Arc::clone(&self.coordinator.groups).reshard_progress().await,
        };
        let (copied, total) =
            progress.as_ref().map_or((0, 0), |it| (it.copied_bytes, it.total_bytes));
        ReshardingInfo {
            percent: (!catalog.has_wanted_groups())
                .then(|| catalog.resharded_percent(copied, total)),
            is_auto: catalog.has_auto_groups(),
            is_done: catalog.has_wanted_groups(),
            groups: catalog.data_groups(),
            wanted: catalog.groups_wanted(),
            leaders: catalog.possible_leaders().len() as u64,
            parents: operation.iter().flat_map(|it| it.parents.keys()).copied().collect(),
            children: operation.iter().flat_map(|it| it.children.keys()).copied().collect(),
            retired: state.lineage.iter().flat_map(|past| past.parents.keys()).copied().collect(),
            progress,
            last_abort: state.last_abort.clone().filter(|_| !catalog.has_wanted_groups()),
        }
    }
}
