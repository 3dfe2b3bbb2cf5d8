//! Limits on the number of requests served at the same time, by kind.
//!
//! Why it exists: long requests must not use up the permits of short ones. Watches have a limit of
//! their own and hold no request permit. Batches and streamed scans hold none either once the head
//! of their response is sent. A request that waits for a lock holds a permit here and a request
//! permit.
//! Promises: a permit is held until it is dropped; getting one never waits. No user gets all
//! permits of a kind that users share ([`SharedPermits`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::body::SlowBodies;
use super::error::HttpError;
use super::urgent::Precedence;
use crate::HttpOptions;
use crate::limits::{
    BATCHES_MAX, HTTP_SLOW_BODIES_MAX, IMPORTS_MAX, LOCK_WAITS_MAX, OVERVIEWS_MAX, RESERVE_DIVISOR,
    ROW_STREAMS_MAX, SCAN_STREAMS_MAX,
};
use tetrarch_admin::Admin;
use tetrarch_runtime::descriptors::Descriptors;
use tetrarch_service::limits::WATCHES_RESERVE_DIVISOR;
use tetrarch_service::{Access, ErrorCode, LimitUsage, SharedPermits, UserPermit};

/// The limit that a route counts against before its handler runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LimitClass {
    /// No limit: probes must be answered when nothing else is.
    Probe,
    /// The limit of requests.
    Request,
    /// No limit in the middleware: the handler gets a permit of its own kind, and holds it while it
    /// streams.
    Own,
}

const TOO_MANY_REQUESTS: &str = "this node is at its limit of concurrent requests";

/// Permission to serve one request of [`LimitClass::Request`]. Below the limit a counter is enough,
/// which costs less than a permit of a user.
#[derive(Debug)]
pub(crate) struct RequestPermit<'a> {
    /// The counter that includes it.
    running: &'a AtomicUsize,
    /// The reserve in which its user needs a permit, and whether a client without a user passes.
    reserve: Option<(&'a SharedPermits, bool)>,
    in_reserve: Option<UserPermit>,
}

impl RequestPermit<'_> {
    /// Refuses a request beyond the limit, unless its user gets a permit in the reserve.
    pub(crate) fn confirm(&mut self, access: &Access) -> Result<(), HttpError> {
        if let Some((reserve, is_open)) = self.reserve
            && self.in_reserve.is_none()
            && (access.user().is_some() || !is_open)
        {
            let user_permit = access.user().and_then(|_| reserve.take(access));
            self.in_reserve =
                Some(user_permit.ok_or_else(|| HttpError::overloaded(TOO_MANY_REQUESTS))?);
        }
        Ok(())
    }
}

impl Drop for RequestPermit<'_> {
    fn drop(&mut self) {
        self.running.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The permits of the HTTP server.
#[derive(Clone, Debug)]
pub(crate) struct ConcurrencyLimits {
    /// The number of requests being served, and its maximum without the reserve.
    requests: Arc<AtomicUsize>,
    requests_max: usize,
    request_reserve: SharedPermits,
    /// The number of further requests with a [`Precedence`].
    preferred: Arc<AtomicUsize>,
    urgent_reserve: SharedPermits,
    watches: SharedPermits,
    batches: SharedPermits,
    scans: SharedPermits,
    /// Only administrators of the cluster read rows.
    rows: Arc<Semaphore>,
    overviews: SharedPermits,
    lock_waits: SharedPermits,
    imports: SharedPermits,
    pub(crate) slow_bodies: SlowBodies,
}

impl ConcurrencyLimits {
    pub(crate) fn new(options: &HttpOptions) -> Self {
        let with_reserve = |limit| SharedPermits::new(limit, limit / RESERVE_DIVISOR);
        let connections = Descriptors::now().clients();
        Self {
            requests: Arc::default(),
            preferred: Arc::default(),
            urgent_reserve: SharedPermits::new(0, options.requests_max / RESERVE_DIVISOR),
            requests_max: options.requests_max,
            request_reserve: SharedPermits::new(0, options.requests_max / RESERVE_DIVISOR),
            // Watches are long: some connections must stay free for short requests.
            watches: SharedPermits::new(
                options.watches_max.min(connections.div_ceil(4) * 3),
                options.watches_max.div_ceil(WATCHES_RESERVE_DIVISOR).min(connections / 8),
            ),
            batches: SharedPermits::new(BATCHES_MAX, BATCHES_MAX),
            scans: SharedPermits::new(SCAN_STREAMS_MAX, SCAN_STREAMS_MAX),
            rows: Arc::new(Semaphore::new(ROW_STREAMS_MAX)),
            overviews: with_reserve(OVERVIEWS_MAX),
            lock_waits: with_reserve(LOCK_WAITS_MAX),
            imports: with_reserve(IMPORTS_MAX),
            slow_bodies: SlowBodies::new(HTTP_SLOW_BODIES_MAX.min(options.requests_max)),
        }
    }

    /// Lets the administration warn before one of the limits is reached.
    pub(crate) fn report_to(&self, admin: &Admin) {
        let (running, max) = (Arc::clone(&self.requests), self.requests_max);
        admin
            .report_limit("requests", move || LimitUsage::of(running.load(Ordering::Relaxed), max));
        for (name, user_permits) in [
            ("batches", &self.batches),
            ("imports", &self.imports),
            ("lock_waits", &self.lock_waits),
            ("overviews", &self.overviews),
            ("scan_streams", &self.scans),
            ("watches", &self.watches),
        ] {
            let user_permits = user_permits.clone();
            admin.report_limit(name, move || user_permits.usage());
        }
    }

    /// Returns the permit that the middleware holds for a request, or the reason why there is none. The
    /// caller must confirm it once it knows the user.
    pub(crate) fn of(&self, class: LimitClass) -> Result<Option<RequestPermit<'_>>, &'static str> {
        if class != LimitClass::Request {
            return Ok(None);
        }
        let all = self.requests_max + self.requests_max / RESERVE_DIVISOR;
        let more = |running: usize| (running < all).then_some(running + 1);
        let running = self.requests.try_update(Ordering::Relaxed, Ordering::Relaxed, more);
        let is_beyond_limit = running.map_err(|_all| TOO_MANY_REQUESTS)? >= self.requests_max;
        Ok(Some(RequestPermit {
            running: &self.requests,
            reserve: is_beyond_limit.then_some((&self.request_reserve, false)),
            in_reserve: None,
        }))
    }

    /// Returns whether the limit of requests is reached.
    pub(crate) fn is_full(&self) -> bool {
        self.requests.load(Ordering::Relaxed) >= self.requests_max
    }

    /// Returns a permit beyond that limit. Half of these are kept for urgent requests.
    pub(crate) fn preferred(&self, precedence: Precedence) -> Option<RequestPermit<'_>> {
        let all = self.requests_max / RESERVE_DIVISOR;
        let max = if precedence == Precedence::Urgent { all } else { all / 2 };
        let more = |running: usize| (running < max).then_some(running + 1);
        self.preferred.try_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        Some(RequestPermit {
            running: &self.preferred,
            reserve: (precedence == Precedence::Urgent).then_some((&self.urgent_reserve, true)),
            in_reserve: None,
        })
    }

    /// Returns the number of watches that one user can have, which the limit of open files may lower.
    pub(crate) fn watches_max(&self) -> u64 {
        self.watches.usage().max
    }

    /// Returns a permit for a watch.
    pub(crate) fn watch(&self, access: &Access) -> Result<UserPermit, HttpError> {
        take(&self.watches, access, "watches")
            .map_err(|error| HttpError { code: ErrorCode::TooManyWatches, ..error })
    }

    /// Returns a permit for a batch.
    pub(crate) fn batch(&self, access: &Access) -> Result<UserPermit, HttpError> {
        take(&self.batches, access, "batches")
    }

    /// Returns a permit for a streamed scan.
    pub(crate) fn scan(&self, access: &Access) -> Result<UserPermit, HttpError> {
        take(&self.scans, access, "scans")
    }

    /// Returns a permit for the rows of a group.
    pub(crate) fn rows(&self) -> Result<OwnedSemaphorePermit, HttpError> {
        let permit = Arc::clone(&self.rows).try_acquire_owned().ok();
        permit
            .ok_or_else(|| HttpError::overloaded("this node is at its limit of concurrent backups"))
    }

    /// Returns a permit for an overview of the cluster.
    pub(crate) fn overview(&self, access: &Access) -> Result<UserPermit, HttpError> {
        take(&self.overviews, access, "overviews")
    }

    /// Returns a permit for an import.
    pub(crate) fn import(&self, access: &Access) -> Result<UserPermit, HttpError> {
        take(&self.imports, access, "imports")
    }

    /// Returns a permit for a request that waits for a lock.
    pub(crate) fn lock_wait(&self, access: &Access) -> Result<UserPermit, HttpError> {
        take(&self.lock_waits, access, "waits for locks")
    }
}

fn take(
    user_permits: &SharedPermits,
    access: &Access,
    what: &str,
) -> Result<UserPermit, HttpError> {
    user_permits.take(access).ok_or_else(|| {
        HttpError::overloaded(format!(
            "this node is at its limit of {what} for this user: try again later, or at another node"
        ))
    })
}
