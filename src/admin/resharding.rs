//! The wanted number of groups, and the progress of the resharding that leads to it.

use std::sync::Arc;

use crate::Admin;
use tetrarch_consensus::resharding::{ReshardProgress, ReshardStage};
use tetrarch_model::GroupId;
use tetrarch_placement::{Catalog, CatalogCommand, ReshardCommand};
use tetrarch_runtime::boxed;
use tetrarch_service::error::ServiceError;
use tetrarch_service::{CatalogChange, Context};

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

impl Admin {
    /// Sets the wanted number of groups, or makes it automatic. Returns the epoch of the change.
    ///
    /// # Errors
    ///
    /// `Refused` when the number is invalid.
    #[boxed]
    pub async fn set_groups(
        &self,
        groups: Option<u64>,
        context: &Context,
    ) -> Result<CatalogChange, ServiceError> {
        self.service
            .change(&CatalogCommand::Reshard(ReshardCommand::SetGroups(groups)), context)
            .await
    }

    /// Returns the number of groups and its changes, with every order that was acknowledged before.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the system group does not respond in time.
    #[boxed]
    pub async fn resharding(&self, context: &Context) -> Result<ReshardingInfo, ServiceError> {
        let catalog = Arc::clone(&self.service.newest_routes(context).await?.catalog);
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
