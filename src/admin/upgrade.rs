//! The end of an upgrade: what it waits for, and how an operator finalizes it.
//!
//! Promises: an upgrade is finalized only while no node runs an older release. A change that an older
//! release could not read is refused until then, so that no command takes away the way back.

use std::time::Duration;

use crate::Admin;
use crate::limits::STATUS_TIMEOUT;
use tetrarch_consensus::{PendingUpgrade, PlacementReport};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::{CATALOG_FORMAT, Catalog, CatalogCommand, RejectionCode};
use tetrarch_runtime::boxed;
use tetrarch_service::CatalogChange;
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::request::Context;

/// An upgrade that is not finalized.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpgradeInfo {
    /// The present format of the catalog.
    pub format: u64,
    /// The format that it gets.
    pub next_format: u64,
    /// Why it cannot be finalized yet.
    pub waits_for: Option<String>,
    /// The nodes whose settings prevent that it is finalized without a request.
    pub held_back_by: Vec<NodeId>,
    /// When it is finalized without a request.
    pub time_left: Option<Duration>,
}

impl Admin {
    /// Finalizes an upgrade. From then on no node can go back to the older release. Repeating it is
    /// harmless. `without` is a node that is gone for good, and need not answer.
    ///
    /// # Errors
    ///
    /// `Refused` when a node runs an older release, or may do so.
    #[boxed]
    pub async fn finalize_upgrade(
        &self,
        without: Option<NodeId>,
        context: Context,
    ) -> Result<CatalogChange, ServiceError> {
        let catalog = &self.service.newest_routes(&context).await?.catalog;
        if catalog.format() >= CATALOG_FORMAT {
            return Ok(CatalogChange::needless(catalog.epoch));
        }
        let pending = self.coordinator.groups.pending_upgrade(catalog).await;
        if let Some(reason) = pending.obstacle(without) {
            return Err(ErrorKind::Refused { code: RejectionCode::NotFinalized, reason }.into());
        }
        self.service.change(&CatalogCommand::Finalize { format: CATALOG_FORMAT }, &context).await
    }

    /// Returns the upgrade that is not finalized, if there is one. `report` is that of the driver, if
    /// it answers.
    pub(super) async fn upgrade(
        &self,
        catalog: &Catalog,
        report: Option<&PlacementReport>,
    ) -> Option<UpgradeInfo> {
        let format = catalog.format();
        if !catalog.is_founded() || format >= CATALOG_FORMAT {
            return None;
        }
        let pending = report.and_then(|report| report.upgrade.clone());
        if report.is_some() && pending.is_none() {
            // The leader has finalized it already, or its release knows no newer format.
            let deadline = self.coordinator.env.clock.now() + STATUS_TIMEOUT;
            let newest = self.coordinator.catalog_refresher.catalog(deadline).await;
            if newest.is_ok_and(|newest| newest.format() >= CATALOG_FORMAT) {
                return None;
            }
        }
        let waits_for = match &pending {
            Some(pending) => pending.obstacle(None),
            None => Some(match self.coordinator.groups.leader(GroupId::SYSTEM) {
                Some(leader) => format!(
                    "node {leader}, which leads group 0, runs an older release or does not answer: \
                     upgrade it, or start it"
                ),
                None => "group 0 has no leader: start more nodes".to_owned(),
            }),
        };
        let PendingUpgrade { held_back_by, ms_left, .. } = pending.unwrap_or_default();
        let time_left = ms_left.map(Duration::from_millis);
        Some(UpgradeInfo {
            format,
            next_format: CATALOG_FORMAT,
            waits_for,
            held_back_by,
            time_left,
        })
    }
}
