//! Lets the certificate of a member stand in for the token of scheduled backups, on nodes that know no token.
//!
//! Promises: the certificate of a removed node, or of one that never joined, gets nothing from this.

use std::sync::Arc;

use super::RequestHead;
use crate::ApiState;
use tetrarch_placement::{AccessState, BuiltInRole, Grant};
use tetrarch_tls::CertificateOwner;

/// The user whom the audit log names for a backup with a node's certificate. No real user can have this name.
const BACKUP_USER: &str = "(node)";

/// Returns the permissions of the built-in role `backup`, for a node that makes the scheduled backups.
pub(crate) fn backup_grant() -> Arc<Grant> {
    let mut access = AccessState::default();
    access.users.insert(BACKUP_USER.to_owned(), [BuiltInRole::Backup.name().to_owned()].into());
    Arc::new(access.grant(BACKUP_USER).expect("the user was just added"))
}

/// Returns whether the client's certificate is that of a node which belongs to the cluster now.
pub(super) fn is_member(state: &ApiState, request: RequestHead<'_>) -> bool {
    let Some(owner) = request.extensions.get::<CertificateOwner>() else { return false };
    let catalog = state.service.catalog();
    catalog.is_some_and(|catalog| catalog.present_nodes().any(|(node, _)| owner.is_node(node)))
}
