//! Keeps the lease of a key with a TTL unchanged once a mode switch may have copied the key.
//!
//! Why it exists: a renewal or revocation names no namespace, and the copy would not reflect it. Relies on the
//! groups to reject requests that were routed before the switch began.

use futures_util::TryStreamExt;

use super::lease_keys::groups_of;
use crate::error::{ErrorKind, ServiceError};
use crate::{Context, Service, across_resharding};
use tetrarch_model::{LeaseId, NamespaceId, split_data_key};
use tetrarch_placement::{Catalog, Mode};

/// Returns the namespaces that a switch copies or has copied to eventual mode, and that are not purged.
pub(super) fn switched_namespaces(catalog: &Catalog) -> Vec<NamespaceId> {
    let switches = catalog.namespaces.values().filter_map(|entry| entry.switch.as_ref());
    switches
        .filter(|switch| switch.to.mode == Mode::Eventual)
        .filter(|switch| {
            switch.is_active() || catalog.deleted_namespaces.contains_key(&switch.from)
        })
        .map(|switch| switch.from)
        .collect()
}

impl Service {
    /// Refuses the lease of a key in one of these [`switched_namespaces`].
    pub(super) async fn check_not_switched(
        &self,
        id: LeaseId,
        switched: &[NamespaceId],
        context: &Context,
    ) -> Result<(), ServiceError> {
        let found =
            across_resharding!(self.coordinator, context, self.namespace_of_ttl(id, context).await);
        let Some(namespace) = found?.filter(|it| switched.contains(it)) else { return Ok(()) };
        let routes = self.coordinator.wait_for_catalog(context).await?;
        if routes.catalog.namespaces.values().any(|entry| entry.id == namespace) {
            return Err(ErrorKind::Switching.into());
        }
        Err(ErrorKind::NoLease { id }.into())
    }

    /// Returns the namespace of the key that has this lease as its own.
    async fn namespace_of_ttl(
        &self,
        id: LeaseId,
        context: &Context,
    ) -> Result<Option<NamespaceId>, ServiceError> {
        let routes = self.coordinator.wait_for_catalog(context).await?;
        let mut groups = self.dependents(id, groups_of(&routes, id), context);
        let rows = groups.try_next().await?.unwrap_or_default();
        Ok(rows.first().and_then(|row| split_data_key(row)).map(|(namespace, _)| namespace))
    }
}
