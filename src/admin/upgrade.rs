//! The end of an upgrade: what it waits for, and how an operator finalizes it.
//!
//! Promises: an upgrade is finalized only while no node runs an older release. A change that an older
//! release could not read is refused until then, so that no command takes away the way back.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::Admin;
use crate::limits::STATUS_TIMEOUT;
use tetrarch_consensus::membership::gate::{self, FinalizeError};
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
    /// Returns why this node serves nothing, if its catalog is below the [`gate`]. Every request asks this.
    pub fn gate_refusal(&self) -> Option<String> {
        if self.state.has_passed_gate.load(Ordering::Relaxed) {
            return None;
        }
        let catalog = self.service.catalog()?;
        let refusal = gate::refusal(self.coordinator.node, &catalog, &self.coordinator.env);
        if refusal.is_none() {
            self.state.has_passed_gate.store(true, Ordering::Relaxed);
        }
        refusal
    }

    /// Finalizes an upgrade. From then on no node can go back to the older release. Repeating it is
    /// harmless. The nodes in `without` are gone for good, and need not answer.
    ///
    /// # Errors
    ///
    /// `Refused` when a node runs an older release, or may do so.
    #[boxed]
    pub async fn finalize_upgrade(
        &self,
        without: &[NodeId],
        context: Context,
    ) -> Result<CatalogChange, ServiceError> {
        let catalog = &self.service.newest_routes(&context).await?.catalog;
        if catalog.format() >= CATALOG_FORMAT {
            return Ok(CatalogChange::needless(catalog.epoch));
        }
        if !catalog.has_serving_format() {
            return self.pass_gate(catalog, without, &context).await;
        }
        let pending = self.coordinator.groups.pending_upgrade(catalog).await;
        if let Some(reason) = pending.obstacle(without) {
            return Err(ErrorKind::Refused { code: RejectionCode::NotFinalized, reason }.into());
        }
        self.service.change(&CatalogCommand::Finalize { format: CATALOG_FORMAT }, &context).await
    }

    /// Finalizes an upgrade from a format in which no node serves.
    async fn pass_gate(
        &self,
        catalog: &Catalog,
        without: &[NodeId],
        context: &Context,
    ) -> Result<CatalogChange, ServiceError> {
        let passed = Arc::clone(&self.coordinator.groups).pass_gate(catalog, without).await;
        passed.map_err(|error| match error {
            FinalizeError::Waits(reason) => {
                ErrorKind::Refused { code: RejectionCode::NotFinalized, reason }
            }
            FinalizeError::Unconfirmed(reason) => ErrorKind::OutcomeUnknown { reason },
        })?;
        let routes = self.service.newest_routes(context).await;
        let routes =
            routes.map_err(|error| ErrorKind::OutcomeUnknown { reason: error.to_string() })?;
        Ok(CatalogChange::needless(routes.catalog.epoch))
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
            Some(pending) => pending.obstacle(&[]),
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
