//! Decides for each request whether its client may make it.
//!
//! ```text
//!   the table of routes ---> Need ---> the namespace and keys that the request names ---> Access
//! ```
//!
//! Promises: every route states what it needs, or it does not compile. The check comes before the
//! handler, so no refusal depends on what is stored. A body that names keys is checked by its
//! handler, as [`Need::Body`] says. [`lasting`] and the service keep the request within these rights.

pub(crate) mod basic;
pub(crate) mod lasting;
pub(crate) mod node_backups;

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap, Method, Uri, header};
use futures_util::FutureExt;

use super::client_certificate::ClientCertificate;
use super::parse::{Query, lock_of, namespace_text, segment};
use crate::ApiState;
use crate::limits::{TOKEN_BYTES_MAX, TOKEN_BYTES_MIN};
use crate::request::client_certificate::{EtcdGrant, UnfitCertificate};
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::key_selection::{key_of, watched};
use crate::request::parameters::query::{KEY, KEY64, PREV};
use crate::request::route::RouteEntry;
use tetrarch_model::WriteOp;
use tetrarch_placement::Right;
use tetrarch_service::{
    Access, Admission, Credentials, ErrorCode, KeyRange, KeyRequest, Step, TxnRequest,
    Unauthenticated,
};
use tetrarch_tls::{CertificateEnd, CertificateOwner};
use tetrarch_wire::{FINALIZE_PATH, IDEMPOTENCY_KEY, NODES_PATH};

/// What a request needs. The namespace and the keys are those that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// Nothing: anybody may make it.
    Nothing,
    /// Nothing, if the node's settings say so, and else a user.
    Metrics,
    /// A user. A node without a catalog shows anybody how far it is: it has nothing to protect yet.
    Status,
    /// A user.
    User,
    /// A right for the key of the path, or of `?key64=`.
    Key(Right),
    /// The rights to read and write the key of the path, or of `?key64=`.
    Patch,
    /// A right for the key that `?key=` or `?key64=` names.
    QueryKey(Right),
    /// A right for the lock of the path or of `?name64=`, as for a key.
    Lock,
    /// A right for all keys of the range in the query.
    Range(Right),
    /// A right for all keys of the namespace.
    Namespace(Right),
    /// Any right in the namespace.
    Known,
    /// One of the rights that leases serve, in any namespace: leases belong to none.
    Lease,
    /// What the handler finds in the body or query.
    Body,
    /// The right to administer the namespace that the body names; the handler checks it.
    Create,
    /// The right to administer the cluster.
    Cluster,
    /// That permission, or the built-in role `backup`.
    Backup,
}

/// The parts of a request that decide. The body is not among them: it cannot be shared by threads.
#[derive(Clone, Copy)]
pub(crate) struct RequestHead<'a> {
    method: &'a Method,
    uri: &'a Uri,
    headers: &'a HeaderMap,
    extensions: &'a Extensions,
}

impl<'a> From<&'a Request> for RequestHead<'a> {
    fn from(request: &'a Request) -> Self {
        Self {
            method: request.method(),
            uri: request.uri(),
            headers: request.headers(),
            extensions: request.extensions(),
        }
    }
}

impl<'a> From<&'a Parts> for RequestHead<'a> {
    fn from(head: &'a Parts) -> Self {
        let Parts { method, uri, headers, extensions, .. } = head;
        Self { method, uri, headers, extensions }
    }
}

impl Need {
    /// Returns whether requests with this need administer something.
    pub(crate) fn is_admin(self) -> bool {
        matches!(self, Self::Cluster | Self::Backup | Self::Namespace(Right::Admin) | Self::Create)
    }
}

/// Finds out what the client may do, and refuses the request if that is not enough.
///
/// A node that was stopped or cut off knows an old catalog for a moment. So it asks for the newest one
/// before its first decision, before each refusal, and before each change of the cluster. If the cluster
/// does not answer, the catalog that it knows decides, except about changes of the cluster. The refusal of credentials
/// then says that they may be newer than that catalog.
pub(crate) async fn authorize(
    state: &ApiState,
    entry: Option<&RouteEntry>,
    request: RequestHead<'_>,
    request_ctx: &mut RequestContext,
) -> Result<(), HttpError> {
    // What does not exist is refused, also without a catalog.
    let need = entry.and_then(|entry| entry.need(request.method)).unwrap_or(Need::Status);
    if need == Need::Nothing || (need == Need::Metrics && state.has_open_metrics) {
        return Ok(());
    }
    if need != Need::Metrics && !is_finalization(entry) {
        check_gate(state, ErrorCode::Unavailable)?;
    }
    admit(state, need, request, request_ctx, || decide(state, entry, need, request)).await
}

/// Does that for a request of another API, which needs a user. `lacks` names a right that it needs and the client
/// does not have.
pub(crate) async fn authorize_by(
    state: &ApiState,
    request: RequestHead<'_>,
    request_ctx: &mut RequestContext,
    lacks: impl Fn(&Access) -> Option<String>,
) -> Result<(), HttpError> {
    let decide = || {
        let (admission, verdict) = decide(state, None, Need::User, request)?;
        let access = admission.access();
        let rights = |()| lacks(&access).map_or(Ok(()), |what| Err(forbidden(&access, &what)));
        Some((admission, verdict.and_then(rights)))
    };
    // etcd's API replaces the text of `Unavailable` with that of etcd.
    check_gate(state, ErrorCode::NotReady)?;
    admit(state, Need::User, request, request_ctx, decide).await
}

/// Refuses a request while the catalog has the format of a release that this one only upgrades.
fn check_gate(state: &ApiState, code: ErrorCode) -> Result<(), HttpError> {
    state.admin.gate_refusal().map_or(Ok(()), |reason| Err(HttpError::refused(code, reason)))
}

/// Decides by the catalog that [`authorize`] describes.
async fn admit(
    state: &ApiState,
    need: Need,
    request: RequestHead<'_>,
    request_ctx: &mut RequestContext,
    decide: impl Fn() -> Option<Decision>,
) -> Result<(), HttpError> {
    let is_change = need.is_admin() && !request.method.is_safe();
    let mut decided = decide();
    if decided.is_none() {
        if matches!(need, Need::Metrics | Need::Status) {
            request_ctx.admission = Admission::anybody();
            return Ok(());
        }
        state.service.wait_for_catalog(&request_ctx.context()).boxed().await?;
        check_gate(state, ErrorCode::Unavailable)?;
        decided = decide();
    }
    let service = &state.service;
    let is_allowed = |decided: &Option<Decision>| matches!(decided, Some((_, Ok(()))));
    if !is_change && !service.has_confirmed_access() {
        service.wait_for_first_confirmation(&request_ctx.context()).boxed().await?;
        decided = decide();
    }
    if is_change || !is_allowed(&decided) || !service.has_confirmed_access() {
        match service.confirm_access(&request_ctx.context(), is_change).boxed().await {
            Ok(()) => decided = decide(),
            Err(error) if is_change => return Err(error.into()),
            // A node that has just started may know nothing of a new user.
            Err(error) if !is_allowed(&decided) && service.expects_confirmation() => {
                return Err(error.into());
            }
            Err(_cut_off) if !is_allowed(&decided) && is_unknown(state, request) => {
                // Not 503: clients read their token file again only after a 401.
                return Err(HttpError::refused(
                    ErrorCode::Unauthenticated,
                    CREDENTIALS_UNCONFIRMED,
                ));
            }
            Err(_cut_off) => {}
        }
    }
    let (admission, verdict) =
        decided.ok_or_else(|| unavailable("this node knows no catalog yet"))?;
    // Set for a refusal too, so that the audit log has the user.
    (request_ctx.access, request_ctx.admission) = (admission.access(), admission);
    verdict
}

/// The refusal of credentials by a node that is cut off. It is the same for wrong, revoked and expired ones.
const CREDENTIALS_UNCONFIRMED: &str = "this node cannot reach the system group, and by its own copy of the users and \
    tokens the credentials are not valid: if they are new, ask a node of another region, or retry later";

/// Returns whether the client presents credentials that a newer catalog may know.
fn is_unknown(state: &ApiState, request: RequestHead<'_>) -> bool {
    let access = state.service.access(|| credentials(request));
    matches!(access, Some(Err(Unauthenticated::BadToken | Unauthenticated::UnknownUser)))
}

/// Who the client is, as far as it has proven that, and whether it may make the request.
type Decision = (Admission, Result<(), HttpError>);

/// Decides by the catalog that this node knows; `None` if it knows none.
fn decide(
    state: &ApiState,
    entry: Option<&RouteEntry>,
    need: Need,
    request: RequestHead<'_>,
) -> Option<Decision> {
    let admitted = state.service.admit(|| match (credentials(request), &state.node_grant) {
        (Credentials::Node, Some(grant)) if node_backups::is_member(state, request) => {
            Credentials::Granted(grant)
        }
        (credentials, _) => credentials,
    })?;
    if is_for_nodes(entry, need) && credentials(request) == Credentials::Node {
        return Some((Admission::default(), Ok(())));
    }
    let admission = match admitted {
        Ok(admission)
            if !request.method.is_safe() && request.headers.contains_key(IDEMPOTENCY_KEY) =>
        {
            until_certificate_ends(
                state.service.name_user(admission, credentials(request)),
                request,
            )
        }
        Ok(admission) => until_certificate_ends(admission, request),
        Err(reason) => return Some((Admission::default(), Err(unauthenticated(reason, request)))),
    };
    let verdict = match admission.access() {
        Access::Open if !state.must_require_auth || is_finalization(entry) => Ok(()),
        Access::Open => {
            Err(unavailable("the cluster is starting, and does not require tokens yet: retry soon"))
        }
        access => check(&access, need, request.uri),
    };
    Some((admission, verdict))
}

/// Lets an admission that a certificate has given end with that certificate.
fn until_certificate_ends(admission: Admission, request: RequestHead<'_>) -> Admission {
    match request.extensions.get() {
        Some(CertificateEnd(end_ms)) if bearer(request.headers).is_none() => {
            admission.until(*end_ms)
        }
        _ => admission,
    }
}

/// Returns whether a client may know the names of all namespaces, also if its request needs no user.
pub(crate) fn knows_all_namespaces(state: &ApiState, request: RequestHead<'_>) -> bool {
    let access = state.service.access(|| credentials(request));
    matches!(access, Some(Ok(access)) if access.knows_all_namespaces())
}

/// Returns the same for one name.
pub(crate) fn knows_namespace(state: &ApiState, request: RequestHead<'_>, name: &str) -> bool {
    let access = state.service.access(|| credentials(request));
    matches!(access, Some(Ok(access)) if access.knows_namespace(name))
}

/// Returns whether a client may administer the cluster, by the catalog that this node knows.
pub(crate) fn is_administrator(state: &ApiState, request: RequestHead<'_>) -> bool {
    match state.service.access(|| credentials(request)) {
        None | Some(Ok(Access::Open)) => !state.must_require_auth,
        Some(access) => access.is_ok_and(|access| access.allows_cluster()),
    }
}

/// Returns whether the nodes of the cluster make such requests: a node that joins asks for it.
fn is_for_nodes(entry: Option<&RouteEntry>, need: Need) -> bool {
    need == Need::Status || entry.is_some_and(|entry| entry.path == NODES_PATH)
}

/// Returns whether a request finalizes an upgrade. A catalog of format 1 cannot require tokens before that.
fn is_finalization(entry: Option<&RouteEntry>) -> bool {
    entry.is_some_and(|entry| entry.path == FINALIZE_PATH)
}

/// Returns what the client presents: a token, or else the user of its certificate.
fn credentials(request: RequestHead<'_>) -> Credentials<'_> {
    if let Some(token) = bearer(request.headers) {
        return Credentials::Token(token);
    }
    if let Some(ClientCertificate(user)) = request.extensions.get() {
        return match request.extensions.get() {
            Some(EtcdGrant(grant)) => Credentials::Granted(grant),
            None => Credentials::Certificate(user),
        };
    }
    match request.extensions.get() {
        Some(CertificateOwner::Nodes(_)) => Credentials::Node,
        _ => Credentials::None,
    }
}

/// Returns the token of `Authorization: Bearer TOKEN`. Another scheme counts as a wrong token.
fn bearer(headers: &HeaderMap) -> Option<&[u8]> {
    let value = headers.get(header::AUTHORIZATION)?.as_bytes();
    let (scheme, token) = value.split_at_checked(7).unwrap_or((value, b""));
    Some(if scheme.eq_ignore_ascii_case(b"bearer ") { token.trim_ascii() } else { b"" })
}

fn unavailable(detail: &str) -> HttpError {
    HttpError::refused(ErrorCode::Unavailable, detail)
}

fn unauthenticated(reason: Unauthenticated, request: RequestHead<'_>) -> HttpError {
    let detail = match (reason, request.extensions.get::<UnfitCertificate>()) {
        (Unauthenticated::Missing, Some(unfit)) => unfit.detail().to_owned(),
        _ if basic::encoded(request.headers).is_some() => basic::REFUSED.to_owned(),
        _ => reason.to_string(),
    };
    HttpError::refused(ErrorCode::Unauthenticated, detail)
}

/// Creates the refusal of what the client's user may not do.
fn forbidden(access: &Access, what: &str) -> HttpError {
    let detail = format!(
        "user {} lacks {what}: an administrator can grant it with a role",
        access.user().unwrap_or_default()
    );
    HttpError::refused(ErrorCode::Forbidden, detail)
}

/// Refuses a key for which the client lacks a right.
pub(crate) fn check_key(
    access: &Access,
    right: Right,
    namespace: &str,
    key: &[u8],
) -> Result<(), HttpError> {
    if access.allows_key(right, namespace, key) {
        return Ok(());
    }
    let key = String::from_utf8_lossy(key);
    let what =
        format!("the permission `{}` for key {key:?} of namespace {namespace:?}", right.name());
    Err(forbidden(access, &what))
}

/// Refuses a range of keys for a part of which the client lacks a right.
pub(crate) fn check_range(
    access: &Access,
    right: Right,
    namespace: &str,
    range: &KeyRange,
) -> Result<(), HttpError> {
    if access.allows_range(right, namespace, range) {
        return Ok(());
    }
    let what = format!(
        "the permission `{}` for a part of this range of keys of namespace {namespace:?}",
        right.name()
    );
    Err(forbidden(access, &what))
}

/// Refuses a namespace for which the client lacks a right.
pub(crate) fn check_namespace(
    access: &Access,
    right: Right,
    namespace: &str,
) -> Result<(), HttpError> {
    if access.allows_namespace(right, namespace) {
        return Ok(());
    }
    let what = format!("the permission `{}` for all keys of namespace {namespace:?}", right.name());
    Err(forbidden(access, &what))
}

/// Refuses a namespace in which the client has no right.
pub(crate) fn check_known(access: &Access, namespace: &str) -> Result<(), HttpError> {
    if access.knows_namespace(namespace) {
        return Ok(());
    }
    Err(forbidden(access, &format!("any permission in namespace {namespace:?}")))
}

/// Returns the rights for its key that a step needs. A patch can test the whole value, and returns it.
pub(crate) fn rights_of(step: &Step) -> &'static [Right] {
    match step {
        Step::Get => &[Right::Read],
        Step::Write(KeyRequest { op: WriteOp::Delete, .. }) => &[Right::Delete],
        Step::Write(KeyRequest { op, .. }) if op.patch().is_some() => &[Right::Read, Right::Write],
        Step::Write(_) => &[Right::Write],
    }
}

/// Refuses a key for which the client lacks one of these rights.
pub(crate) fn check_rights(
    access: &Access,
    rights: &[Right],
    namespace: &str,
    key: &[u8],
) -> Result<(), HttpError> {
    rights.iter().try_for_each(|right| check_key(access, *right, namespace, key))
}

/// Refuses a transaction if the client may not make one of its operations or comparisons, or has no
/// right in the namespace.
pub(crate) fn check_txn(
    access: &Access,
    namespace: &str,
    txn: &TxnRequest,
) -> Result<(), HttpError> {
    check_known(access, namespace)?;
    operations_of(txn).try_for_each(|(rights, key)| check_rights(access, rights, namespace, key))
}

/// Returns the keys of the comparisons and steps of a transaction, with the rights that each needs.
pub(crate) fn operations_of(txn: &TxnRequest) -> impl Iterator<Item = (&[Right], &[u8])> {
    let compared = txn.compare.iter().map(|comparison| {
        let rights: &[Right] =
            if comparison.is_of_lock() { &[Right::Lock] } else { rights_of(&Step::Get) };
        (rights, &*comparison.key)
    });
    let steps = txn.then.iter().chain(&txn.or_else);
    compared.chain(steps.map(|step| (rights_of(&step.step), &*step.key)))
}

fn check(access: &Access, need: Need, uri: &Uri) -> Result<(), HttpError> {
    let path = uri.path();
    let query = Query::any(uri.query());
    match need {
        Need::Nothing | Need::Metrics | Need::Status | Need::User | Need::Body | Need::Create => {
            Ok(())
        }
        Need::Key(right) => {
            let (namespace, key) = key_of(uri)?;
            // The response has the previous value.
            if query.flag(&PREV)? {
                check_key(access, Right::Read, &namespace, &key)?;
            }
            check_key(access, right, &namespace, &key)
        }
        // The response may have the whole value, and a patch can test any part of it.
        Need::Patch => {
            let (namespace, key) = key_of(uri)?;
            check_key(access, Right::Read, &namespace, &key)?;
            check_key(access, Right::Write, &namespace, &key)
        }
        Need::QueryKey(right) => {
            let key = query.either(&KEY, &KEY64)?.unwrap_or_default();
            check_key(access, right, &namespace_text(path)?, &key)
        }
        Need::Lock => {
            let (namespace, name) = lock_of(uri)?;
            check_key(access, Right::Lock, &namespace, name.as_bytes())
        }
        Need::Range(right) => {
            let range = watched(&query)?;
            if let Some(key) = query.either(&KEY, &KEY64)? {
                check_key(access, right, &namespace_text(path)?, &key)?;
            }
            check_range(access, right, &namespace_text(path)?, &range)
        }
        Need::Namespace(right) => check_namespace(access, right, &namespace_of(path)?),
        Need::Known => check_known(access, &namespace_of(path)?),
        Need::Lease if access.has_any(&[Right::Write, Right::Lock]) => Ok(()),
        Need::Lease => Err(forbidden(access, "the permission `write` or `lock` in any namespace")),
        Need::Backup if access.allows_backup() => Ok(()),
        Need::Backup => Err(forbidden(access, "the permissions of the built-in role `backup`")),
        Need::Cluster if access.allows_cluster() => Ok(()),
        Need::Cluster => Err(forbidden(access, "the permission `admin` for the whole cluster")),
    }
}

/// Returns the namespace of `/v1/ns/{ns}/…` or `/v1/namespaces/{ns}/…`.
fn namespace_of(path: &str) -> Result<String, HttpError> {
    let rest = path.strip_prefix("/v1/ns/").or_else(|| path.strip_prefix("/v1/namespaces/"));
    segment(rest.unwrap_or_default().split('/').next().unwrap_or_default())
}

/// Returns whether a text can be a token: long enough not to be guessed, and fit for a header.
pub fn is_token(text: &[u8]) -> bool {
    let is_long = (TOKEN_BYTES_MIN..=TOKEN_BYTES_MAX).contains(&text.len());
    is_long && text.iter().all(u8::is_ascii_graphic)
}
