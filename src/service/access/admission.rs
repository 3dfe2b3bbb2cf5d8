//! The rights with which a request was admitted, and the check that its client still has them.
//!
//! ```text
//!   admit ---> Admission ---> checked before each attempt, by the catalog that routes the attempt
//!                        '--> checked after data was read, and before it is sent
//! ```
//!
//! Promises: an attempt that carries an epoch was allowed by the catalog of that epoch, so a group that
//! rejects older epochs (`changes`) executes nothing for a client that has lost its rights. A check needs no
//! message.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use tetrarch_placement::{CatalogCommand, Grant, Proof, TokenHash};

use super::limits::ACCESS_CATALOG_WAIT_MAX;
use super::table::AccessTable;
use super::{Access, Credentials, Unauthenticated, token_hash};
use crate::error::{ErrorCode, ErrorKind, ServiceError};
use crate::limits::ACCESS_CHECK_MAX;
use crate::request::Context;
use crate::routing::retry::wait_until;
use crate::routing::route::RoutingTable;
use crate::{Coordinator, Service};

/// What a token or a certificate proves.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    /// `Proof::None` if the rights come from a listener, and not from the catalog.
    pub(super) proof: Proof,
    pub(super) grant: Arc<Grant>,
    /// When the proof ends, in milliseconds since 1970.
    pub(super) ends_ms: Option<u64>,
}

/// Why a request was admitted. The default is for work that needs no rights, such as a node's own.
#[derive(Clone, Debug, Default)]
pub struct Admission(Basis);

#[derive(Clone, Debug, Default)]
enum Basis {
    #[default]
    Unchecked,
    /// With the user whom the client's token or certificate names, if the request needs that.
    Anybody(Option<Arc<str>>),
    User(Arc<Identity>),
}

impl Admission {
    /// Returns the admission of any client, which holds while the cluster requires no tokens.
    pub fn anybody() -> Self {
        Self(Basis::Anybody(None))
    }

    pub(super) fn of(identity: Arc<Identity>) -> Self {
        Self(Basis::User(identity))
    }

    /// Lets the admission of a user end no later than at this time, in milliseconds since 1970.
    #[must_use]
    pub fn until(self, end_ms: u64) -> Self {
        let Basis::User(identity) = &self.0 else { return self };
        let ends_ms = Some(identity.ends_ms.map_or(end_ms, |own| own.min(end_ms)));
        Self::of(Arc::new(Identity { ends_ms, ..Identity::clone(identity) }))
    }

    /// Returns the client's token, if it has an end.
    pub(super) fn token_with_ttl(&self) -> Option<TokenHash> {
        let Basis::User(identity) = &self.0 else { return None };
        let Proof::Token(hash) = identity.proof else { return None };
        identity.ends_ms.map(|_| hash)
    }

    /// Returns what the client may do.
    pub fn access(&self) -> Access {
        match &self.0 {
            Basis::Unchecked | Basis::Anybody(_) => Access::Open,
            Basis::User(identity) => Access::Of(Arc::clone(&identity.grant)),
        }
    }

    /// Returns the user whom the client has named to a cluster that requires no tokens.
    pub(crate) fn named_user(&self) -> Option<&str> {
        if let Basis::Anybody(user) = &self.0 { user.as_deref() } else { None }
    }

    /// Checks that the client still has all its rights; returns when its proof ends.
    fn check(
        &self,
        table: &AccessTable,
        now_ms: impl FnOnce() -> u64,
    ) -> Result<Option<u64>, ErrorKind> {
        let admitted = match &self.0 {
            Basis::User(admitted) if table.is_required => admitted,
            Basis::Anybody(_) if table.is_required => return Err(rights_changed()),
            _ => return Ok(None),
        };
        let has_ended = admitted.ends_ms.is_some_and(|end| end <= now_ms());
        let present = match &admitted.proof {
            Proof::None => Some(admitted),
            proof => table.find(proof),
        };
        let Some(present) = present.filter(|_| !has_ended) else {
            let reason = match admitted.proof {
                Proof::None | Proof::Certificate(_) if has_ended => {
                    "the certificate has expired".to_owned()
                }
                Proof::Certificate(_) => Unauthenticated::UnknownUser.to_string(),
                Proof::None | Proof::Token(_) => Unauthenticated::BadToken.to_string(),
            };
            return Err(ErrorKind::Rejected { code: ErrorCode::Unauthenticated, reason });
        };
        if Arc::ptr_eq(&present.grant, &admitted.grant) || present.grant.includes(&admitted.grant) {
            return Ok(admitted.ends_ms);
        }
        Err(rights_changed())
    }
}

/// Returns the error for a client whose request may or may not be allowed now; the repetition is decided
/// anew. It is not `ErrorKind::Unavailable`, after which callers try again with the same admission.
fn rights_changed() -> ErrorKind {
    let reason = "the permissions of this client have changed: retry the request".to_owned();
    ErrorKind::Rejected { code: ErrorCode::Unavailable, reason }
}

impl Service {
    /// Adds the user whom the credentials name to the admission of any client. That user gets no
    /// rights by it, but keeps the idempotency keys across `auth open` and `auth require`.
    pub fn name_user(&self, admission: Admission, credentials: Credentials<'_>) -> Admission {
        let (Basis::Anybody(_), Some(routes)) = (&admission.0, self.coordinator.routing_table())
        else {
            return admission;
        };
        let access = &routes.catalog.access;
        let user = match credentials {
            Credentials::Token(token) => {
                access.tokens.get(&token_hash(token)).map(|entry| entry.user.as_str())
            }
            Credentials::Certificate(user) => access.users.contains_key(user).then_some(user),
            Credentials::None | Credentials::Node | Credentials::Granted(_) => None,
        };
        Admission(Basis::Anybody(user.map(Arc::from)))
    }
}

impl Context {
    /// Returns a change of the catalog in the form in which the system group checks the client's rights.
    pub(crate) fn authorized(&self, command: &CatalogCommand) -> CatalogCommand {
        let by = match &self.admission.0 {
            Basis::Anybody(_) => Proof::None,
            Basis::User(identity) => identity.proof.clone(),
            Basis::Unchecked => return command.clone(),
        };
        CatalogCommand::Authorized { by, command: Box::new(command.clone()) }
    }
}

impl Coordinator {
    /// Refuses a request whose client has lost a right, by this catalog.
    pub(crate) fn check_admission_by(
        &self,
        routes: &RoutingTable,
        admission: &Admission,
    ) -> Result<(), ServiceError> {
        admission.check(&routes.access, || self.env.clock.wall_ms())?;
        Ok(())
    }

    /// Refuses a request whose client has lost a right, by the catalog of this node.
    pub(crate) fn check_admission(&self, admission: &Admission) -> Result<(), ServiceError> {
        // Without a catalog only requests that need no user are admitted.
        self.routing_table().map_or(Ok(()), |routes| self.check_admission_by(&routes, admission))
    }

    /// Waits a moment until the catalog of this node has an epoch that a group demands.
    pub async fn wait_for_min_epoch(&self, epoch: u64) -> Result<(), ServiceError> {
        if self.routing_table().is_some_and(|routes| routes.catalog.epoch >= epoch) {
            return Ok(());
        }
        let known = wait_until(self.groups.catalog(), |catalog| {
            catalog.as_ref().is_some_and(|catalog| catalog.epoch >= epoch)
        });
        let waited = tokio::time::timeout(ACCESS_CATALOG_WAIT_MAX, known).boxed().await;
        waited.map_err(|_late| catalog_behind())
    }
}

/// Returns the error of a node that has data which its catalog is too old to protect.
pub fn catalog_behind() -> ServiceError {
    let reason = "this node's catalog is behind its data: ask another node".to_owned();
    ErrorKind::Unavailable { reason }.into()
}

impl Service {
    /// Checks that a client still has the rights with which it was admitted. Call it between reading data
    /// and sending it.
    ///
    /// # Errors
    ///
    /// `Rejected` with `unauthenticated` if its proof is not valid any more, and with `unavailable` if its
    /// rights have changed.
    pub fn check_admission(&self, admission: &Admission) -> Result<(), ServiceError> {
        self.coordinator.check_admission(admission)
    }

    /// Adds the rights that a client has gained since its admission, by the catalog of this node. The context of a
    /// client that has lost one stays as it is, and so fails its next check.
    pub fn with_gained_rights(&self, context: Context) -> Context {
        let (Basis::User(admitted), Some(routes)) =
            (&context.admission.0, self.coordinator.routing_table())
        else {
            return context;
        };
        let admission = match routes.access.find(&admitted.proof) {
            _ if !routes.access.is_required => Admission::anybody(),
            Some(present)
                if self.coordinator.check_admission_by(&routes, &context.admission).is_ok() =>
            {
                let grant = Arc::clone(&present.grant);
                Admission::of(Arc::new(Identity { grant, ..Identity::clone(admitted) }))
            }
            _ => return context,
        };
        Context { access: admission.access(), admission, ..context }
    }

    /// Does the same by the newest catalog, unless this node is cut off. Call it before a refusal on a stream.
    pub async fn with_newest_rights(&self, context: Context) -> Context {
        drop(self.confirm_access(&context, false).boxed().await);
        self.with_gained_rights(context)
    }

    /// Waits until the catalog of this node is as new as the groups demand whose changes watches have read.
    /// Call it before [`Service::check_admission`] if the data came from a watch.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the catalog stays behind.
    pub async fn wait_for_catalog_of_changes(&self) -> Result<(), ServiceError> {
        self.coordinator.wait_for_min_epoch(self.query_context.changes_reader.min_epoch()).await
    }

    /// Waits until a client has lost a right with which it was admitted.
    pub fn admission_ended(&self, admission: Admission) -> impl Future<Output = ()> + Send + use<> {
        let coordinator = Arc::clone(&self.coordinator);
        async move {
            let (mut catalog, clock) = (coordinator.groups.catalog(), &coordinator.env.clock);
            loop {
                catalog.mark_unchanged();
                let checked = (coordinator.routing_table())
                    .map_or(Ok(None), |routes| admission.check(&routes.access, || clock.wall_ms()));
                let Ok(end) = checked else { return };
                let left =
                    end.map(|end| Duration::from_millis(end.saturating_sub(clock.wall_ms())));
                let pause = left.unwrap_or(ACCESS_CHECK_MAX).min(ACCESS_CHECK_MAX);
                if matches!(tokio::time::timeout(pause, catalog.changed()).await, Ok(Err(_))) {
                    return;
                }
            }
        }
    }
}
