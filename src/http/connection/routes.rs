//! The table of all routes. The router, the access checks, the labels of metrics and `/openapi.json`
//! are made from it.
//!
//! Promises: a route that is not in the table does not exist.

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::MethodRouter;
use futures_util::future::BoxFuture;

#[cfg(test)]
use super::openapi::errors;
use crate::ApiState;
use crate::handlers::eventual::{convergence, export, losses};
use crate::handlers::keys::{read, write};
use crate::handlers::namespaces::{self, mode_switch};
use crate::handlers::{
    admin, auth, batch, ceilings, group_rows, history, last_backup, leases, limits_endpoint,
    lineage, lists, locks, members, openapi, overview, placement, probes, resharding, restores,
    rollback, scan, time, timeline, txn, ui, verify, watch,
};
use crate::request::access::Need;
use crate::request::concurrency_limits::LimitClass;
use crate::request::context::RequestContext;
use crate::request::error::{HttpError, rendered};
use crate::request::route::{
    BATCH_ROUTE, EXPORT_ROUTE, KEY_ROUTE, KEY64_ROUTE, KEYS_ROUTE, Operation, RENEW_ROUTE,
    ROLLBACK_ROUTE, RouteEntry, SWITCH_CHECK_ROUTE, TXN_ROUTE,
};
use crate::request::trace;
use tetrarch_placement::Right;
use tetrarch_service::ErrorCode;
use tetrarch_wire::{
    AUTH_PATH, CANCEL_REMOVAL_PATH, CLUSTER_PATH, CUT_PATH, DIGEST_PATH, FINALIZE_PATH,
    HISTORY_HOLDS_PATH, LAST_BACKUP_PATH, LEASES_PATH, LIMITS_PATH, LINEAGE_PATH, MEMBERS_PATH,
    MOVE_PATH, NAMESPACES_PATH, NODES_PATH, OPENAPI_PATH, OVERVIEW_PATH, REMOVE_PATH, REPLACE_PATH,
    RESTORES_PATH, ROUTE_PATH, SETTINGS_PATH, TIME_PATH, TIMELINE_PATH, VERIFY_PATH,
};

/// Returns the entry of a pattern that axum has matched.
pub(crate) fn entry(pattern: &str) -> Option<&'static RouteEntry> {
    TABLE.iter().find(|entry| entry.path == pattern || entry.without_rest() == Some(pattern))
}

/// A handler with a boxed future. All have this one type, so that axum's code for a route is compiled once.
type BoxedHandler = for<'a> fn(
    &'a ApiState,
    &'a RequestContext,
    Request,
) -> BoxFuture<'a, Result<Response, HttpError>>;

/// Adapts a handler to axum.
#[derive(Clone, Copy)]
struct RouteHandler(BoxedHandler);

impl Handler<(), ApiState> for RouteHandler {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: ApiState) -> Self::Future {
        let handler = move |State(state): State<ApiState>,
                            Extension(request_ctx): Extension<RequestContext>,
                            request: Request| async move {
            let result = self.0(&state, &request_ctx, request).await;
            rendered(result, &state, &request_ctx)
        };
        Handler::call(handler, request, state)
    }
}

/// Creates the axum handler of a function. All handlers are functions of this form:
/// `async fn(&ApiState, &RequestContext, Request) -> Result<Response, HttpError>`.
macro_rules! handler {
    ($function:path) => {
        RouteHandler(|state, request_ctx, request| Box::pin($function(state, request_ctx, request)))
    };
}

/// Creates the [`RouteEntry`] of one path of the table.
macro_rules! route_entry {
    ($path:expr, $limit_class:ident, {
        $($method:ident $($handler:ident)::+ => $need:expr, [$($set:ident),* $(; $($code:ident),+)?];)+
    }) => {
        RouteEntry {
            path: $path,
            limit_class: LimitClass::$limit_class,
            operations: &[$(Operation {
                method: stringify!($method),
                need: $need,
                #[cfg(test)]
                errors: &[$(errors::$set,)* $(&[$(ErrorCode::$code),+])?],
                #[cfg(test)]
                describe: {
                    #[derive(utoipa::OpenApi)]
                    #[openapi(paths($($handler)::+))]
                    struct Description;
                    <Description as utoipa::OpenApi>::openapi
                },
            }),+],
            open: || MethodRouter::new()$(.$method(handler!($($handler)::+)))+,
        }
    };
}

/// Declares all routes. A row has the paths, their [`LimitClass`], and for each method
/// `method handler => need, [sets of errors; single error codes];`. The sets are those of `openapi::errors`.
macro_rules! table {
    ($($($path:expr),+ => $limit_class:ident $operations:tt)+) => {
        /// All routes.
        pub(crate) const TABLE: &[RouteEntry] =
            &[$($(route_entry!($path, $limit_class, $operations)),+),+];
    };
}

table! {
    KEY_ROUTE, KEY64_ROUTE => Request {
        get read::get_key => Need::Key(Right::Read), [GROUP, NAMESPACE, KEY, READ, CONDITION, HISTORY];
        head read::head_key => Need::Key(Right::Read), [GROUP, NAMESPACE, KEY, READ, CONDITION, HISTORY];
        put write::put_key => Need::Key(Right::Write),
            [GROUP, NAMESPACE, KEY, BODY, CONDITION, IDEMPOTENCY, GROW, EVENTUAL_WRITE];
        delete write::delete_key => Need::Key(Right::Delete),
            [GROUP, NAMESPACE, KEY, READ, CONDITION, IDEMPOTENCY, GROW, EVENTUAL_WRITE];
        patch write::patch_key => Need::Patch,
            [GROUP, NAMESPACE, KEY, BODY, CONDITION, IDEMPOTENCY, GROW, PATCH, EVENTUAL_WRITE; KeyNotFound];
    }
    KEYS_ROUTE => Request {
        get scan::list => Need::Range(Right::Read),
            [GROUP, NAMESPACE, EVENTUAL_READ; InvalidCursor, NotAcceptable, ViewGone];
        delete scan::delete_prefix => Need::Range(Right::Delete),
            [GROUP, NAMESPACE, IDEMPOTENCY, EVENTUAL_WRITE; ViewGone, ConfirmationMissing];
    }
    "/v1/ns/{ns}/watch" => Own {
        get watch::watch => Need::Range(Right::Watch), [GROUP, NAMESPACE, WATCH];
    }
    "/v1/ns/{ns}/history" => Request {
        get history::history => Need::QueryKey(Right::Read),
            [GROUP, NAMESPACE, KEY; InvalidCursor, Refused, SessionBehind, WatchOff];
    }
    ROLLBACK_ROUTE => Request {
        post rollback::rollback => Need::Range(Right::Read),
            [GROUP, NAMESPACE, KEY, BODY, CONDITION, GROW, HISTORY; ConfirmationMissing, InvalidCursor,
             KeyNotFound, Unacknowledged, ViewGone];
    }
    "/v1/ns/{ns}/trace" => Own {
        get trace::trace => Need::Namespace(Right::Admin), [GROUP, NAMESPACE];
    }
    "/v1/ns/{ns}/receipts/{receipt}" => Request {
        get losses::receipt => Need::QueryKey(Right::Read), [GROUP, NAMESPACE, KEY, EVENTUAL_READ];
    }
    "/v1/ns/{ns}/conflicts" => Own {
        get losses::conflicts => Need::Range(Right::Read),
            [GROUP, NAMESPACE, EVENTUAL_READ; InvalidCursor, NotAcceptable, HistoryTrimmed,
             TooManyWatches];
    }
    "/v1/ns/{ns}/conflicts/totals" => Request {
        get losses::totals => Need::Range(Right::Read), [GROUP, NAMESPACE, KEY, EVENTUAL_READ];
    }
    "/v1/ns/{ns}/conflicts/duplicates" => Request {
        get losses::duplicates => Need::Range(Right::Read),
            [GROUP, NAMESPACE, EVENTUAL_READ; InvalidCursor];
    }
    "/v1/ns/{ns}/conflicts/{receipt}/restore" => Request {
        post losses::restore => Need::QueryKey(Right::Write),
            [GROUP, NAMESPACE, KEY, EVENTUAL_WRITE; NothingToRestore];
    }
    "/v1/ns/{ns}/convergence" => Request {
        get convergence::convergence => Need::Known, [GROUP, NAMESPACE];
    }
    "/v1/ns/{ns}/convergence/pass" => Request {
        post convergence::pass => Need::Namespace(Right::Admin), [GROUP, NAMESPACE, LINK];
    }
    "/v1/ns/{ns}/vector" => Request { get export::vector => Need::Known, [GROUP, NAMESPACE]; }
    EXPORT_ROUTE => Own {
        post export::export => Need::Namespace(Right::Read), [GROUP, NAMESPACE];
    }
    "/v1/ns/{ns}/import" => Own {
        post export::import => Need::Namespace(Right::Write), [GROUP, NAMESPACE, IMPORT];
    }
    TXN_ROUTE => Request {
        post txn::txn => Need::Body,
            [GROUP, NAMESPACE, KEY, BODY, CONDITION, IDEMPOTENCY, GROW, PATCH, TXN];
    }
    BATCH_ROUTE => Own {
        post batch::batch => Need::Body, [NAMESPACE; UnsupportedMediaType, Undetermined];
    }
    "/v1/ns/{ns}/locks" => Request {
        get lists::locks => Need::Range(Right::Lock), [GROUP, NAMESPACE; InvalidCursor];
    }
    "/v1/ns/{ns}/locks/{*name}", "/v1/ns/{ns}/lock" => Request {
        get locks::get => Need::Lock, [GROUP, NAMESPACE, KEY];
        post locks::acquire => Need::Lock,
            [GROUP, NAMESPACE, KEY, BODY, IDEMPOTENCY, LEASE, NEW_LEASE; LockHeld, LockNotHeld,
             LockQueueFull, LeaseKeysExceeded];
        delete locks::release => Need::Lock,
            [GROUP, NAMESPACE, KEY, IDEMPOTENCY, LEASE; LockNotHeld];
    }
    NAMESPACES_PATH => Request {
        get namespaces::list => Need::User, [];
        post namespaces::create => Need::Create,
            [GROUP, BODY, IDEMPOTENCY, CATALOG; NamespaceExists, NamespaceDeleted, Restoring];
    }
    "/v1/namespaces/{ns}" => Request {
        get namespaces::describe => Need::Known, [NAMESPACE];
        patch namespaces::change => Need::Namespace(Right::Admin),
            [GROUP, NAMESPACE, BODY, IDEMPOTENCY, CATALOG; NamespaceDeleted, Unacknowledged];
        delete namespaces::delete => Need::Namespace(Right::Admin),
            [GROUP, NAMESPACE, IDEMPOTENCY, CATALOG];
    }
    "/v1/namespaces/{ns}/switch" => Request {
        get mode_switch::get => Need::Known, [GROUP, NAMESPACE; NoSwitch];
        post mode_switch::begin => Need::Namespace(Right::Admin),
            [GROUP, NAMESPACE, BODY, IDEMPOTENCY, CATALOG; NoSwitch, SwitchBlocked];
        delete mode_switch::cancel => Need::Namespace(Right::Admin),
            [GROUP, NAMESPACE, IDEMPOTENCY, CATALOG; NoSwitch];
    }
    SWITCH_CHECK_ROUTE => Request {
        post mode_switch::check => Need::Namespace(Right::Admin), [GROUP, NAMESPACE, BODY];
    }
    "/v1/namespaces/{ns}/restore" => Request {
        delete restores::abort => Need::Cluster, [GROUP, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    "/v1/namespaces/{ns}/restore/blocks" => Request {
        post restores::block => Need::Cluster, [GROUP, NAMESPACE, KEY, BODY; Refused];
    }
    RESTORES_PATH => Request {
        get restores::list => Need::User, [];
        post restores::begin => Need::Cluster, [GROUP, BODY, CATALOG, RESTORE; NamespaceNotEmpty];
    }
    "/v1/restores/{run}" => Request {
        patch restores::advance => Need::Cluster, [GROUP, BODY, CATALOG, RESTORE];
    }
    "/v1/restores/{run}/keys" => Request {
        post restores::load => Need::Cluster, [GROUP, NAMESPACE, BODY];
    }
    "/v1/restores/{run}/finish" => Request {
        post restores::finish => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG, RESTORE];
    }
    LEASES_PATH => Request {
        get lists::leases => Need::User, [GROUP; InvalidCursor];
        post leases::grant => Need::Lease, [GROUP, NAMESPACE, KEY, BODY, IDEMPOTENCY, NEW_LEASE];
    }
    "/v1/leases/{id}" => Request {
        get leases::get => Need::Body, [GROUP, LEASE];
        delete leases::end => Need::Lease, [GROUP, LEASE, IDEMPOTENCY; Switching];
    }
    "/v1/leases/{id}/keys" => Request { get lists::lease_keys => Need::Body, [GROUP, LEASE; InvalidCursor]; }
    RENEW_ROUTE => Request { post leases::renew => Need::Lease, [GROUP, LEASE; Switching]; }
    LIMITS_PATH => Request { get limits_endpoint::limits => Need::Status, []; }
    TIME_PATH => Request { get time::time => Need::Status, []; }
    OPENAPI_PATH => Request { get openapi::openapi => Need::Nothing, []; }
    CLUSTER_PATH => Request { get admin::cluster => Need::Status, []; }
    MEMBERS_PATH => Request { get members::members => Need::Status, []; }
    OVERVIEW_PATH => Own { get overview::overview => Need::Status, []; }
    TIMELINE_PATH => Own { get timeline::timeline => Need::Status, []; }
    DIGEST_PATH => Request { get admin::digest => Need::Cluster, [; Internal]; }
    VERIFY_PATH => Request {
        post verify::verify => Need::Cluster, [GROUP, BODY; RefusedNotFound, InvalidCursor];
    }
    NODES_PATH => Request {
        post admin::join => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    REPLACE_PATH => Request {
        post admin::replace => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    REMOVE_PATH => Request {
        post placement::remove => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    CANCEL_REMOVAL_PATH => Request {
        post placement::cancel_removal => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    tetrarch_wire::DRAIN_PATH => Request {
        post placement::drain => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    tetrarch_wire::UNDRAIN_PATH => Request {
        post placement::undrain => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    FINALIZE_PATH => Request { post placement::finalize => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG]; }
    MOVE_PATH => Request {
        post placement::move_replica => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    tetrarch_wire::RESHARDING_PATH => Request {
        get resharding::read => Need::User, [GROUP];
        put resharding::set => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG];
    }
    tetrarch_wire::CEILINGS_PATH => Request {
        get ceilings::list => Need::User, [GROUP];
        post ceilings::set => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG];
    }
    tetrarch_wire::NAME_PATH => Request {
        get placement::name => Need::User, [GROUP];
        put placement::set_name => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG];
    }
    SETTINGS_PATH => Request {
        get placement::settings => Need::User, [GROUP];
        patch placement::change_settings => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    "/v1/cluster/groups/{group}" => Request {
        get placement::explain => Need::User, [GROUP; RefusedNotFound];
    }
    "/v1/cluster/groups/{group}/rows" => Own {
        get group_rows::rows => Need::Backup, [GROUP; RefusedNotFound];
    }
    "/v1/cluster/groups/{group}/changes" => Request {
        get group_rows::changes => Need::Backup, [GROUP; RefusedNotFound, ViewGone];
    }
    CUT_PATH => Request { post group_rows::cut => Need::Backup, [GROUP]; }
    HISTORY_HOLDS_PATH => Request { post group_rows::hold => Need::Backup, [GROUP, BODY]; }
    LAST_BACKUP_PATH => Request {
        put last_backup::record => Need::Backup, [GROUP, BODY, CATALOG];
    }
    LINEAGE_PATH => Request {
        get lineage::show => Need::Backup, [GROUP, CATALOG];
        post lineage::mark => Need::Backup, [GROUP, CATALOG];
    }
    ROUTE_PATH => Request { get admin::route => Need::Body, [NAMESPACE, KEY]; }
    AUTH_PATH => Request { get auth::show => Need::Backup, [GROUP]; }
    "/v1/auth/self" => Request { get auth::own => Need::User, []; }
    "/v1/auth/require" => Request {
        post auth::require => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    "/v1/auth/open" => Request { post auth::open => Need::Cluster, [GROUP, IDEMPOTENCY, CATALOG]; }
    "/v1/auth/users/{user}" => Request {
        put auth::put_user => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG; RefusedNotFound];
        delete auth::delete_user => Need::Cluster, [GROUP, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    "/v1/auth/roles/{role}" => Request {
        put auth::put_role => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG; RefusedNotFound];
        delete auth::delete_role => Need::Cluster, [GROUP, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    "/v1/auth/tokens" => Request {
        post auth::create_token => Need::Cluster, [GROUP, BODY, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    "/v1/auth/tokens/{token}" => Request {
        delete auth::revoke_token => Need::Cluster, [GROUP, IDEMPOTENCY, CATALOG; RefusedNotFound];
    }
    "/" => Request { get ui::root => Need::Nothing, []; }
    ui::PAGE_PATH => Request { get ui::page => Need::Nothing, []; }
    "/ui/" => Request { get ui::with_slash => Need::Nothing, []; }
    "/livez" => Probe { get probes::livez => Need::Nothing, [; Invalid]; }
    "/readyz" => Probe { get probes::readyz => Need::Nothing, [; Invalid, NotReady]; }
    "/metrics" => Probe {
        get probes::metrics => Need::Metrics, [; Invalid, Unauthenticated, Forbidden, Unavailable];
    }
}

/// Creates the router of all routes.
pub(crate) fn router() -> Router<ApiState> {
    let mut router = Router::new();
    for entry in TABLE {
        router = router.route(entry.path, (entry.open)());
        if let Some(empty) = entry.without_rest() {
            router = router.route(empty, (entry.open)());
        }
    }
    router.method_not_allowed_fallback(handler!(method_not_allowed)).fallback(handler!(not_found))
}

async fn method_not_allowed(
    _state: &ApiState,
    _request_ctx: &RequestContext,
    _request: Request,
) -> Result<Response, HttpError> {
    let detail = "the Allow header lists the methods that this resource supports";
    Err(HttpError::refused(ErrorCode::MethodNotAllowed, detail))
}

async fn not_found(
    _state: &ApiState,
    _request_ctx: &RequestContext,
    _request: Request,
) -> Result<Response, HttpError> {
    let detail = "/openapi.json lists all resources";
    Err(HttpError::refused(ErrorCode::NotFound, detail))
}
