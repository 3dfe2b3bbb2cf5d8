//! Who a client is and what it may do, by the catalog of this node.
//!
//! Why it exists: every request needs the answer, and the catalog hardly ever changes. Promises: admitting
//! a client costs one hash and one look-up. Once a change that takes rights away is acknowledged, no group
//! executes a request with the earlier rights, whatever catalog its node has (`admission`, `changes`).

pub mod admission;
pub(crate) mod changes_epoch;
pub(crate) mod confirmation;
mod limits;
pub(crate) mod table;
pub(crate) mod token_expiry;

use std::sync::Arc;

use super::Service;
use super::error::ServiceError;
use super::request::Context;
use super::scan::KeyRange;
use tetrarch_placement::{Grant, Right};

pub use admission::Admission;
pub use tetrarch_placement::token_hash;

/// What a client presents to prove who it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credentials<'a> {
    /// Nothing.
    None,
    /// A token.
    Token(&'a [u8]),
    /// The name in a verified certificate.
    Certificate(&'a str),
    /// The certificate of a node, which proves no user.
    Node,
    /// A certificate that names no user, with what the node's settings allow it.
    Granted(&'a Arc<Grant>),
}

/// What a client may do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// Everything, since the cluster does not require authentication.
    #[default]
    Open,
    /// What this user may do.
    Of(Arc<Grant>),
}

/// Why it is not known who a client is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unauthenticated {
    /// The client presents nothing.
    #[error("the cluster requires a token: send `Authorization: Bearer TOKEN`")]
    Missing,
    /// The token is unknown, revoked or expired. Which of them is not told to strangers.
    #[error("the token is not valid: it is wrong, revoked or expired; ask for a new one")]
    BadToken,
    /// The certificate is that of a node.
    #[error(
        "a node's certificate does not identify a user: send `Authorization: Bearer TOKEN`, or use the certificate \
         of a user"
    )]
    NodeCertificate,
    /// The certificate names no user of this cluster.
    #[error("the certificate names no user of this cluster: an administrator can add one")]
    UnknownUser,
}

impl Access {
    /// Returns the user's name; `None` if the cluster does not require authentication.
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::Open => None,
            Self::Of(grant) => Some(&grant.user),
        }
    }

    /// Returns what tells the user from all earlier and later ones; `None` if there is no user.
    pub fn identity(&self) -> Option<String> {
        match self {
            Self::Open => None,
            Self::Of(grant) => Some(grant.identity()),
        }
    }

    fn allows(&self, check: impl FnOnce(&Grant) -> bool) -> bool {
        match self {
            Self::Open => true,
            Self::Of(grant) => check(grant),
        }
    }

    /// Decides about a namespace. The alias of a restore matches `*`, but is for administrators only.
    fn allows_in(&self, namespace: &str, check: impl FnOnce(&Grant) -> bool) -> bool {
        let is_alias = tetrarch_placement::restore::is_restore_alias(namespace);
        self.allows(|grant| check(grant) && (!is_alias || grant.allows_cluster()))
    }

    /// Returns whether the client has this right for a key.
    pub fn allows_key(&self, right: Right, namespace: &str, key: &[u8]) -> bool {
        self.allows_in(namespace, |grant| grant.allows_key(right, namespace, key))
    }

    /// Returns whether the client has this right for all keys of a range.
    pub fn allows_range(&self, right: Right, namespace: &str, range: &KeyRange) -> bool {
        let (from, to) = range.bounds();
        let to = to.map(|to| &**to);
        self.allows_in(namespace, |grant| grant.allows_range(right, namespace, from, to))
    }

    /// Returns whether the client has this right for all keys of a namespace.
    pub fn allows_namespace(&self, right: Right, namespace: &str) -> bool {
        self.allows_in(namespace, |grant| grant.allows_namespace(right, namespace))
    }

    /// Returns whether the client has this right for some keys of a namespace.
    pub fn allows_some_keys(&self, right: Right, namespace: &str) -> bool {
        self.allows_in(namespace, |grant| grant.allows_some_keys(right, namespace))
    }

    /// Returns whether the client may know that a namespace exists.
    pub fn knows_namespace(&self, namespace: &str) -> bool {
        self.allows_in(namespace, |grant| grant.knows_namespace(namespace))
    }

    /// Returns whether the client has a right in every namespace, and so may know all their names.
    pub fn knows_all_namespaces(&self) -> bool {
        self.allows(|grant| grant.rules().iter().any(|rule| rule.namespace == "*"))
    }

    /// Returns whether the client has one of these rights for some keys.
    pub fn has_any(&self, rights: &[Right]) -> bool {
        let has = |rule: &tetrarch_placement::Rule| rights.iter().any(|r| rule.rights.contains(r));
        self.allows(|grant| grant.rules().iter().any(has))
    }

    /// Returns whether the client may administer the cluster.
    pub fn allows_cluster(&self) -> bool {
        self.allows(Grant::allows_cluster)
    }

    /// Returns whether the client may create backups.
    pub fn allows_backup(&self) -> bool {
        self.allows(Grant::allows_backup)
    }
}

impl Service {
    /// Returns what a client may do, by the newest catalog that this node knows; `None` while it
    /// knows none.
    pub fn access<'a>(
        &self,
        credentials: impl FnOnce() -> Credentials<'a>,
    ) -> Option<Result<Access, Unauthenticated>> {
        Some(self.admit(credentials)?.map(|admission| admission.access()))
    }

    /// Returns the admission of a client, by the newest catalog that this node knows; `None` while it
    /// knows none.
    pub fn admit<'a>(
        &self,
        credentials: impl FnOnce() -> Credentials<'a>,
    ) -> Option<Result<Admission, Unauthenticated>> {
        let table = self.coordinator.routing_table()?;
        let now_ms = || self.coordinator.env.clock.wall_ms();
        let admitted = table.access.admit(credentials, now_ms);
        if let Some(hash) = admitted.as_ref().ok().and_then(Admission::token_with_ttl) {
            self.coordinator.token_expiry.record_use(&table.catalog.access, hash, now_ms());
        }
        Some(admitted)
    }

    /// Returns the number of tokens that are in use at this node and about to expire.
    pub fn expiring_tokens(&self) -> usize {
        let (expiry, now_ms) = (&self.coordinator.token_expiry, self.env().clock.wall_ms());
        self.catalog().map_or(0, |catalog| expiry.expiring(&catalog.access, now_ms).len())
    }

    /// Waits until this node knows a catalog.
    ///
    /// # Errors
    ///
    /// `Unavailable` when it learns of none in time.
    pub async fn wait_for_catalog(&self, context: &Context) -> Result<(), ServiceError> {
        self.coordinator.wait_for_catalog(context).await.map(drop)
    }
}
