//! Who a client is and what it may do, by the catalog of this node.
//!
//! Why it exists: every request needs the answer, and the catalog hardly ever changes. Promises: a
//! token is found by its hash, so that comparing takes the same time for any wrong token; a check
//! costs one hash and one look-up. Relies on the routing table, which is built anew for each
//! catalog: a revoked token is refused as soon as this node has the newer catalog.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

use tetrarch_placement::{
    AccessCommand, AccessState, CatalogCommand, Grant, Right, TokenEntry, TokenHash,
};
use tetrarch_runtime::Moment;

use super::Service;
use super::error::{ErrorKind, ServiceError};
use super::limits::{ACCESS_CHECK_MAX, ACCESS_CONFIRM_MAX, ACCESS_CONFIRM_PAUSE};
use super::request::Context;
use super::scan::KeyRange;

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
}

/// What has proven who a client is, for a response that lasts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The hash of a token.
    Token(TokenHash),
    /// The name in a certificate.
    Certificate(String),
}

impl Proof {
    /// Returns the proof that the credentials are; `None` if they name no user.
    pub fn of(credentials: Credentials<'_>) -> Option<Self> {
        match credentials {
            Credentials::Token(token) => Some(Self::Token(token_hash(token))),
            Credentials::Certificate(user) => Some(Self::Certificate(user.to_owned())),
            Credentials::None | Credentials::Node => None,
        }
    }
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
        "a node's certificate proves no user: send `Authorization: Bearer TOKEN`, or use the certificate of \
         a user"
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

    fn allows(&self, check: impl FnOnce(&Grant) -> bool) -> bool {
        match self {
            Self::Open => true,
            Self::Of(grant) => check(grant),
        }
    }

    /// Returns whether the client has this right for a key.
    pub fn allows_key(&self, right: Right, namespace: &str, key: &[u8]) -> bool {
        self.allows(|grant| grant.allows_key(right, namespace, key))
    }

    /// Returns whether the client has this right for all keys of a range.
    pub fn allows_range(&self, right: Right, namespace: &str, range: &KeyRange) -> bool {
        let (from, to) = range.bounds();
        let to = to.map(|to| &**to);
        self.allows(|grant| grant.allows_range(right, namespace, from, to))
    }

    /// Returns whether the client has this right for all keys of a namespace.
    pub fn allows_namespace(&self, right: Right, namespace: &str) -> bool {
        self.allows(|grant| grant.allows_namespace(right, namespace))
    }

    /// Returns whether the client may know that a namespace exists.
    pub fn knows_namespace(&self, namespace: &str) -> bool {
        self.allows(|grant| grant.knows_namespace(namespace))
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
}

/// Returns the hash under which the catalog knows a token.
pub fn token_hash(token: &[u8]) -> TokenHash {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, token).as_ref());
    TokenHash(hash)
}

/// Whether this node has had the newest users and tokens, and when it last failed to get them.
#[derive(Debug, Default)]
pub(crate) struct AccessConfirmation {
    is_done: AtomicBool,
    failed_at: Mutex<Option<Moment>>,
}

/// The users and tokens of one catalog, ready to be looked up.
#[derive(Debug, Default)]
pub(crate) struct AccessTable {
    is_required: bool,
    users: BTreeMap<String, Arc<Grant>>,
    /// The user of each token, and when the token ends.
    tokens: HashMap<TokenHash, (Arc<Grant>, Option<u64>)>,
}

impl AccessTable {
    pub(crate) fn of(access: &AccessState) -> Self {
        if !access.is_required {
            return Self::default();
        }
        let grant = |user: &String| Some((user.clone(), Arc::new(access.grant(user)?)));
        let users: BTreeMap<String, Arc<Grant>> = access.users.keys().filter_map(grant).collect();
        let token = |(hash, entry): (&TokenHash, &TokenEntry)| {
            Some((*hash, (Arc::clone(users.get(&entry.user)?), entry.expires_ms)))
        };
        let tokens = access.tokens.iter().filter_map(token).collect();
        Self { is_required: true, users, tokens }
    }

    /// Returns what a proof allows, and when it ends; `None` if it allows nothing any more.
    fn granted(&self, proof: &Proof) -> Option<(&Grant, Option<u64>)> {
        match proof {
            Proof::Token(hash) => self.tokens.get(hash).map(|(grant, end)| (&**grant, *end)),
            Proof::Certificate(user) => self.users.get(user).map(|grant| (&**grant, None)),
        }
    }

    fn access<'a>(
        &self,
        credentials: impl FnOnce() -> Credentials<'a>,
        now_ms: impl FnOnce() -> u64,
    ) -> Result<Access, Unauthenticated> {
        if !self.is_required {
            return Ok(Access::Open);
        }
        match credentials() {
            Credentials::None => Err(Unauthenticated::Missing),
            Credentials::Token(token) => match self.tokens.get(&token_hash(token)) {
                Some((grant, None)) => Ok(Access::Of(Arc::clone(grant))),
                Some((grant, Some(end))) if now_ms() < *end => Ok(Access::Of(Arc::clone(grant))),
                _ => Err(Unauthenticated::BadToken),
            },
            Credentials::Node => Err(Unauthenticated::NodeCertificate),
            Credentials::Certificate(user) => {
                let grant = self.users.get(user).ok_or(Unauthenticated::UnknownUser)?;
                Ok(Access::Of(Arc::clone(grant)))
            }
        }
    }
}

impl Service {
    /// Returns what a client may do, by the newest catalog that this node knows; `None` while it
    /// knows none.
    pub fn access<'a>(
        &self,
        credentials: impl FnOnce() -> Credentials<'a>,
    ) -> Option<Result<Access, Unauthenticated>> {
        let table = self.coordinator.routing_table()?;
        Some(table.access.access(credentials, || self.coordinator.env.clock.wall_ms()))
    }

    /// Waits until a proof no longer allows the same as at the start. `None` stands for a client that
    /// has proven nothing, since the cluster did not require it.
    pub fn access_ended(
        &self,
        start: Option<(Proof, Arc<Grant>)>,
    ) -> impl Future<Output = ()> + Send + 'static {
        let coordinator = Arc::clone(&self.coordinator);
        async move {
            let mut catalog = coordinator.groups.catalog();
            loop {
                catalog.mark_unchanged();
                let Some(table) = coordinator.routing_table() else {
                    // Without a catalog only requests that need no user are served.
                    let changed = tokio::time::timeout(ACCESS_CHECK_MAX, catalog.changed()).await;
                    if start.is_some() || matches!(changed, Ok(Err(_))) {
                        return;
                    }
                    continue;
                };
                let end = match &start {
                    _ if !table.access.is_required => None,
                    None => return,
                    Some((proof, grant)) => match table.access.granted(proof) {
                        Some((now, end)) if *now == **grant => end,
                        _ => return,
                    },
                };
                let left = end.map(|end| end.saturating_sub(coordinator.env.clock.wall_ms()));
                if left == Some(0) {
                    return;
                }
                drop(table);
                let left = left.map_or(ACCESS_CHECK_MAX, Duration::from_millis);
                let changed = tokio::time::timeout(left.min(ACCESS_CHECK_MAX), catalog.changed());
                if matches!(changed.await, Ok(Err(_))) {
                    return;
                }
            }
        }
    }

    /// Returns whether this node has had the newest users and tokens since it started.
    pub fn has_confirmed_access(&self) -> bool {
        self.coordinator.access_confirmation.is_done.load(Ordering::Relaxed)
    }

    /// Gets the newest users and tokens: all changes that were acknowledged before the call. With
    /// `must_know` it waits until the deadline, and else only briefly.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the system group does not respond in time.
    pub async fn confirm_access(
        &self,
        context: &Context,
        must_know: bool,
    ) -> Result<(), ServiceError> {
        let (coordinator, now) = (&self.coordinator, self.coordinator.env.clock.now());
        let AccessConfirmation { is_done, failed_at } = &coordinator.access_confirmation;
        let mut deadline = context.deadline;
        if !must_know {
            let failed = *failed_at.lock();
            if failed.is_some_and(|at| now.since(at) < ACCESS_CONFIRM_PAUSE) {
                let reason = "the system group did not respond a moment ago".to_owned();
                return Err(ErrorKind::Unavailable { reason }.into());
            }
            // The request itself needs time as well.
            let half = context.deadline.since(now) / 2;
            deadline = now + half.min(ACCESS_CONFIRM_MAX);
        }
        let newest = coordinator.catalog_refresher.catalog(deadline).await;
        // A client with a short timeout proves nothing.
        let waited_full_time = deadline.since(now) >= ACCESS_CONFIRM_MAX;
        if newest.is_ok() || waited_full_time {
            *failed_at.lock() = newest.is_err().then(|| coordinator.env.clock.now());
        }
        newest?;
        is_done.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Waits until this node knows a catalog.
    ///
    /// # Errors
    ///
    /// `Unavailable` when it learns of none in time.
    pub async fn wait_for_catalog(&self, context: &Context) -> Result<(), ServiceError> {
        self.coordinator.wait_for_catalog(context).await.map(drop)
    }

    /// Returns users, tokens and roles, with every change that was acknowledged before.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the system group does not respond in time.
    pub async fn access_state(&self, context: &Context) -> Result<AccessState, ServiceError> {
        Ok(self.newest_routes(context).await?.catalog.access.clone())
    }

    /// Changes users, tokens or roles; returns the epoch at which the catalog has the change.
    /// Repeating it is harmless.
    ///
    /// # Errors
    ///
    /// `Refused` when the change is invalid, or the upgrade from release 0.1.0 is not finalized.
    pub async fn change_access(
        &self,
        command: AccessCommand,
        context: &Context,
    ) -> Result<u64, ServiceError> {
        self.change_if_finalized(&CatalogCommand::Access(command), context).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_expire_and_certificates_need_a_user() {
        let mut access = AccessState { is_required: true, ..AccessState::default() };
        access.users.insert("ann".to_owned(), ["admin".to_owned()].into());
        for (token, expires_ms) in [("ever", None), ("short", Some(10))] {
            let (user, label) = ("ann".to_owned(), String::new());
            let entry = TokenEntry { user, label, created_ms: 0, expires_ms };
            access.tokens.insert(token_hash(token.as_bytes()), entry);
        }
        let table = AccessTable::of(&access);
        let user = |credentials, now| {
            table.access(|| credentials, || now).map(|access| access.user().map(str::to_owned))
        };
        let ann = Ok(Some("ann".to_owned()));
        assert_eq!(user(Credentials::Token(b"ever"), u64::MAX), ann);
        assert_eq!(user(Credentials::Token(b"short"), 9), ann);
        assert_eq!(user(Credentials::Token(b"short"), 10), Err(Unauthenticated::BadToken));
        assert_eq!(user(Credentials::Token(b""), 0), Err(Unauthenticated::BadToken));
        assert_eq!(user(Credentials::None, 0), Err(Unauthenticated::Missing));
        assert_eq!(user(Credentials::Certificate("ann"), 0), ann);
        assert_eq!(user(Credentials::Certificate("bob"), 0), Err(Unauthenticated::UnknownUser));
        access.is_required = false;
        let open = AccessTable::of(&access).access(|| Credentials::Token(b"x"), || 0);
        assert_eq!(open, Ok(Access::Open));
    }
}
