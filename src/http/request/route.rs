//! A route: its path, its limit, and the permission that each of its methods needs.

use axum::http::Method;
use axum::routing::MethodRouter;

use crate::ApiState;
use crate::request::access::Need;
use crate::request::concurrency_limits::LimitClass;
use tetrarch_wire::{CUT_PATH, VERIFY_PATH};

/// The route of a key in the path.
pub(crate) const KEY_ROUTE: &str = "/v1/ns/{ns}/keys/{*key}";

/// The route of a key in `?key64=`.
pub(crate) const KEY64_ROUTE: &str = "/v1/ns/{ns}/key";

/// The route of a range of keys.
pub(crate) const KEYS_ROUTE: &str = "/v1/ns/{ns}/keys";

/// The route of transactions.
pub(crate) const TXN_ROUTE: &str = "/v1/ns/{ns}/txn";

/// The route of lease renewals.
pub(crate) const RENEW_ROUTE: &str = "/v1/leases/{id}/renew";

/// The route of batches.
pub(crate) const BATCH_ROUTE: &str = "/v1/ns/{ns}/batch";

/// The route of rollbacks.
pub(crate) const ROLLBACK_ROUTE: &str = "/v1/ns/{ns}/rollback";

/// The route of exports.
pub(crate) const EXPORT_ROUTE: &str = "/v1/ns/{ns}/export";

/// The route that checks a mode switch.
pub(crate) const SWITCH_CHECK_ROUTE: &str = "/v1/namespaces/{ns}/switch/check";

/// A path and its handlers.
pub(crate) struct RouteEntry {
    /// The pattern; it is also the label in metrics.
    pub(crate) path: &'static str,
    /// The limit that its requests count against.
    pub(crate) limit_class: LimitClass,
    /// Its methods.
    pub(crate) operations: &'static [Operation],
    /// Creates the handlers.
    pub(crate) open: fn() -> MethodRouter<ApiState>,
}

/// One method of a route.
pub(crate) struct Operation {
    /// The method, in lower case.
    pub(crate) method: &'static str,
    /// What a client needs for it.
    pub(crate) need: Need,
    /// The errors that it can return, besides those of every route.
    #[cfg(test)]
    pub(crate) errors: &'static [&'static [tetrarch_service::ErrorCode]],
    /// Returns what the handler's `#[utoipa::path]` says.
    #[cfg(test)]
    pub(crate) describe: fn() -> utoipa::openapi::OpenApi,
}

impl RouteEntry {
    /// Returns what a request with this method needs; `None` if the method has no handler.
    pub(crate) fn need(&self, method: &Method) -> Option<Need> {
        let of = |method: &str| {
            let is_it = |operation: &&Operation| method.eq_ignore_ascii_case(operation.method);
            self.operations.iter().find(is_it).map(|operation| operation.need)
        };
        // The handler of GET answers HEAD too, unless HEAD has its own.
        of(method.as_str()).or_else(|| of("get").filter(|_| method == Method::HEAD))
    }

    /// Returns the methods, in lower case.
    #[cfg(test)]
    pub(crate) fn methods(&self) -> impl Iterator<Item = &'static str> {
        self.operations.iter().map(|operation| operation.method)
    }

    /// Returns whether its requests are counted by namespace: those that read and write keys.
    pub(crate) fn is_counted(&self) -> bool {
        [KEY_ROUTE, KEY64_ROUTE, KEYS_ROUTE, TXN_ROUTE, BATCH_ROUTE].contains(&self.path)
    }

    /// Returns whether each request with this method is a change that does not evaluate `If-Match` and its like.
    pub(crate) fn is_unconditional_change(&self, method: &Method) -> bool {
        let evaluates_them = [KEY_ROUTE, KEY64_ROUTE].contains(&self.path);
        let only_reads =
            [EXPORT_ROUTE, SWITCH_CHECK_ROUTE, VERIFY_PATH, CUT_PATH].contains(&self.path);
        // Their handlers refuse the conditions if the body has a write.
        let may_only_read = [TXN_ROUTE, BATCH_ROUTE, ROLLBACK_ROUTE].contains(&self.path);
        let may_change = !method.is_safe() && self.need(method).is_some();
        may_change && !(evaluates_them || only_reads || may_only_read)
    }

    /// Returns the pattern for an empty rest, which `{*rest}` does not match. The same handlers
    /// refuse such requests, with a reason.
    pub(crate) fn without_rest(&self) -> Option<&'static str> {
        self.path.split_once("{*").map(|(before, _)| before)
    }
}
