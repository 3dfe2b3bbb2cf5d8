//! Checks a client's permissions for the keys that are attached to leases of etcd's API.
//!
//! Why it exists: etcd refuses to revoke a lease, also for its owner, if the client may not change one of its keys.
//! Such a lease also has an id in Tetrarch's own (*native*) API, so that API makes the same check.
//!
//! Promises: a refusal names no key. The check of a native lease costs no read, unless its id has the same slot (hash
//! bucket) as an etcd namespace.

use crate::error::{ErrorCode, ErrorKind, ServiceError};
use crate::{Context, Service, across_resharding};
use tetrarch_model::etcd::rows::partition_of_row;
use tetrarch_model::{LeaseId, NamespaceId, split_data_key};
use tetrarch_placement::{Right, slot_of};

/// A revocation needs one of these for each key.
pub const REVOKE_RIGHTS: &[Right] = &[Right::Write, Right::Delete];

/// The keys with leases in a namespace of etcd's API.
#[derive(Clone, Copy, Debug)]
pub struct KeysOfLeases<'a> {
    /// The service.
    pub service: &'a Service,
    /// The name of the namespace.
    pub name: &'a str,
    /// Its id.
    pub id: NamespaceId,
}

impl KeysOfLeases<'_> {
    /// Refuses an action if the client has none of these rights for some key of a range of leases.
    ///
    /// # Errors
    ///
    /// `forbidden`, or when a group does not respond in time.
    pub async fn check(
        self,
        leases: (LeaseId, LeaseId),
        rights: &[Right],
        action: &str,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let Self { service, name, id } = self;
        if rights.iter().any(|right| context.access.allows_namespace(*right, name)) {
            return Ok(());
        }
        let access = &service.with_newest_rights(context.clone()).await.access;
        let is_forbidden = |row_key: &[u8]| {
            split_data_key(row_key).is_some_and(|(namespace, key)| {
                namespace == id && !rights.iter().any(|right| access.allows_key(*right, name, key))
            })
        };
        let attempt = || async move {
            let routes = service.coordinator.wait_for_catalog(context).await?;
            let holders = routes.catalog.groups_of(routes.namespace(name)?);
            service.has_dependent(leases, holders, is_forbidden, context).await
        };
        if !across_resharding!(service.coordinator, context, attempt().await)? {
            return Ok(());
        }
        let names: Vec<_> = rights.iter().map(|right| right.name()).collect();
        let (user, names) = (access.user().unwrap_or_default(), names.join("` or `"));
        let reason = format!(
            "user {user} may not {action}: that needs the permission `{names}` for all attached keys"
        );
        Err(ErrorKind::Rejected { code: ErrorCode::Forbidden, reason }.into())
    }
}

/// Refuses the native revocation of a lease that etcd's API has granted, and would not let this client revoke.
pub(super) async fn check_revocation(
    service: &Service,
    lease: LeaseId,
    context: &Context,
) -> Result<(), ServiceError> {
    if context.access.allows_cluster() {
        return Ok(());
    }
    let routes = service.coordinator.wait_for_catalog(context).await?;
    for (name, entry) in &routes.catalog.namespaces {
        if !entry.layout.is_etcd() || slot_of(entry.id, entry.layout, b"") != lease.slot() {
            continue;
        }
        // A lease is from etcd's API if the row that holds its etcd id is attached to it, in the group that owns the
        // lease.
        let is_etcd_id_row =
            |row_key: &[u8]| partition_of_row(row_key).is_some_and(|row| row.namespace == entry.id);
        let has_etcd_id = || async move {
            let routes = service.coordinator.wait_for_catalog(context).await?;
            let owner = routes.group(lease.slot()).into_iter().collect();
            service.has_dependent((lease, lease), owner, is_etcd_id_row, context).await
        };
        if across_resharding!(service.coordinator, context, has_etcd_id().await)? {
            let keys = KeysOfLeases { service, name, id: entry.id };
            keys.check((lease, lease), REVOKE_RIGHTS, &format!("end lease {lease}"), context)
                .await?;
        }
    }
    Ok(())
}
