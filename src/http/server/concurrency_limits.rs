//! Limits on the number of requests served at the same time, by kind.
//!
//! Why it exists: long requests must not use up the permits of short ones. Watches have a limit of
//! their own and hold no request permit. Batches and streamed scans hold none either once the head
//! of their response is sent. A request that waits for a lock holds a permit here and a request
//! permit.
//! Promises: a permit is held until it is dropped; getting one never waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::{
    BATCHES_MAX, HTTP_SLOW_BODIES_MAX, IMPORTS_MAX, LOCK_WAITS_MAX, OVERVIEWS_MAX, ROW_STREAMS_MAX,
    SCAN_STREAMS_MAX,
};
use tetrarch_runtime::descriptors::Descriptors;
use tetrarch_service::ErrorCode;
use tetrarch_service::limits::WATCHES_MAX;

use super::body::SlowBodies;
use super::error::HttpError;
use crate::HttpOptions;
use crate::batch::ResultRoom;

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

/// Permission to serve one request; dropping it frees it.
pub(crate) type Permit = OwnedSemaphorePermit;

/// Permission to serve one request of [`LimitClass::Request`]. Nobody waits for one, so a counter
/// is enough, which costs less than a semaphore.
#[derive(Debug)]
pub(crate) struct RequestPermit<'a>(&'a AtomicUsize);

impl Drop for RequestPermit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The permits of the HTTP server.
#[derive(Clone, Debug)]
pub(crate) struct ConcurrencyLimits {
    /// The number of requests being served, and its maximum.
    requests: Arc<AtomicUsize>,
    requests_max: usize,
    watches: Arc<Semaphore>,
    batches: Arc<Semaphore>,
    scans: Arc<Semaphore>,
    rows: Arc<Semaphore>,
    overviews: Arc<Semaphore>,
    lock_waits: Arc<Semaphore>,
    copies: Arc<Semaphore>,
    pub(crate) slow_bodies: SlowBodies,
    /// Holds the results of batches until their clients read them.
    pub(crate) batch_results: ResultRoom,
}

impl ConcurrencyLimits {
    pub(crate) fn new(options: &HttpOptions) -> Self {
        let of = |count| Arc::new(Semaphore::new(count));
        Self {
            requests: Arc::default(),
            requests_max: options.requests_max,
            // Watches are long: some connections must stay free for short requests.
            watches: of(WATCHES_MAX.min(Descriptors::now().clients().div_ceil(4) * 3)),
            batches: of(BATCHES_MAX),
            scans: of(SCAN_STREAMS_MAX),
            rows: of(ROW_STREAMS_MAX),
            overviews: of(OVERVIEWS_MAX),
            lock_waits: of(LOCK_WAITS_MAX),
            copies: of(IMPORTS_MAX),
            slow_bodies: SlowBodies::new(HTTP_SLOW_BODIES_MAX.min(options.requests_max)),
            batch_results: ResultRoom::default(),
        }
    }

    /// Returns the permit that the middleware holds for a request, or the reason why there is none.
    pub(crate) fn of(&self, class: LimitClass) -> Result<Option<RequestPermit<'_>>, &'static str> {
        match class {
            LimitClass::Probe | LimitClass::Own => Ok(None),
            LimitClass::Request => {
                let more = |running: usize| (running < self.requests_max).then_some(running + 1);
                match self.requests.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more) {
                    Ok(_) => Ok(Some(RequestPermit(&self.requests))),
                    Err(_) => Err("this node serves as many requests as it can"),
                }
            }
        }
    }

    /// Returns a permit for a watch.
    pub(crate) fn watch(&self) -> Result<Permit, HttpError> {
        try_permit(&self.watches).ok_or_else(|| {
            let detail = "this node serves as many watches as it can";
            HttpError::refused(ErrorCode::TooManyWatches, detail)
        })
    }

    /// Returns a permit for a batch.
    pub(crate) fn batch(&self) -> Result<Permit, HttpError> {
        try_permit(&self.batches)
            .ok_or_else(|| HttpError::overloaded("this node serves as many batches as it can"))
    }

    /// Returns a permit for a streamed scan.
    pub(crate) fn scan(&self) -> Result<Permit, HttpError> {
        try_permit(&self.scans)
            .ok_or_else(|| HttpError::overloaded("this node streams as many scans as it can"))
    }

    /// Returns a permit for the rows of a group.
    pub(crate) fn rows(&self) -> Result<Permit, HttpError> {
        try_permit(&self.rows)
            .ok_or_else(|| HttpError::overloaded("this node serves as many backups as it can"))
    }

    /// Returns a permit for an overview of the cluster.
    pub(crate) fn overview(&self) -> Result<Permit, HttpError> {
        try_permit(&self.overviews)
            .ok_or_else(|| HttpError::overloaded("this node shows as many overviews as it can"))
    }

    /// Returns a permit for an import.
    pub(crate) fn copy(&self) -> Result<Permit, HttpError> {
        try_permit(&self.copies)
            .ok_or_else(|| HttpError::overloaded("this node runs as many imports as it can"))
    }

    /// Returns a permit for a request that waits for a lock.
    pub(crate) fn lock_wait(&self) -> Result<Permit, HttpError> {
        try_permit(&self.lock_waits)
            .ok_or_else(|| HttpError::overloaded("too many requests wait for locks at this node"))
    }
}

fn try_permit(semaphore: &Arc<Semaphore>) -> Option<Permit> {
    Arc::clone(semaphore).try_acquire_owned().ok()
}
