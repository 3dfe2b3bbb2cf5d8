//! Limits on the number of requests served at the same time, by kind.
//!
//! Why it exists: long requests must not use up the permits of short ones. Watches have a limit of
//! their own and hold no request permit. Batches and streamed scans hold none either once the head
//! of their response is sent. A request that waits for a lock holds a permit here and a request
//! permit.
//! Promises: a permit is held until it is dropped; getting one never waits. No user gets all
//! places for batches or for streamed scans.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::{
    BATCHES_MAX, HTTP_SLOW_BODIES_MAX, IMPORTS_MAX, LOCK_WAITS_MAX, OVERVIEWS_MAX, ROW_STREAMS_MAX,
    SCAN_STREAMS_MAX,
};
use tetrarch_runtime::descriptors::Descriptors;
use tetrarch_service::limits::WATCHES_MAX;
use tetrarch_service::{Access, ErrorCode};

use super::body::SlowBodies;
use super::error::HttpError;
use crate::HttpOptions;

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

/// Places that users share. A user gets another one only while it holds fewer than are free: the
/// first user at most half of them, the next one half of the rest.
#[derive(Clone, Debug)]
struct SharedPlaces {
    all: usize,
    /// The places of each user that holds some. Clients of a cluster without users count as one.
    held: Arc<Mutex<BTreeMap<String, usize>>>,
}

impl SharedPlaces {
    fn new(of_one_user: usize) -> Self {
        Self { all: 2 * of_one_user, held: Arc::default() }
    }

    fn take(&self, access: &Access) -> Option<Place> {
        let user = access.user().unwrap_or_default().to_owned();
        let mut held = self.held.lock();
        let free = self.all - held.values().sum::<usize>();
        if held.get(&user).copied().unwrap_or(0) >= free {
            return None;
        }
        *held.entry(user.clone()).or_default() += 1;
        Some(Place { places: self.clone(), user })
    }
}

/// A user's place for a batch or a streamed scan; dropping it frees it.
#[derive(Debug)]
pub(crate) struct Place {
    places: SharedPlaces,
    user: String,
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut held = self.places.held.lock();
        match held.get_mut(&self.user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(held.remove(&self.user)),
        }
    }
}

/// The permits of the HTTP server.
#[derive(Clone, Debug)]
pub(crate) struct ConcurrencyLimits {
    /// The number of requests being served, and its maximum.
    requests: Arc<AtomicUsize>,
    requests_max: usize,
    watches: Arc<Semaphore>,
    batches: SharedPlaces,
    scans: SharedPlaces,
    rows: Arc<Semaphore>,
    overviews: Arc<Semaphore>,
    lock_waits: Arc<Semaphore>,
    copies: Arc<Semaphore>,
    pub(crate) slow_bodies: SlowBodies,
}

impl ConcurrencyLimits {
    pub(crate) fn new(options: &HttpOptions) -> Self {
        let of = |count| Arc::new(Semaphore::new(count));
        Self {
            requests: Arc::default(),
            requests_max: options.requests_max,
            // Watches are long: some connections must stay free for short requests.
            watches: of(WATCHES_MAX.min(Descriptors::now().clients().div_ceil(4) * 3)),
            batches: SharedPlaces::new(BATCHES_MAX),
            scans: SharedPlaces::new(SCAN_STREAMS_MAX),
            rows: of(ROW_STREAMS_MAX),
            overviews: of(OVERVIEWS_MAX),
            lock_waits: of(LOCK_WAITS_MAX),
            copies: of(IMPORTS_MAX),
            slow_bodies: SlowBodies::new(HTTP_SLOW_BODIES_MAX.min(options.requests_max)),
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

    /// Returns a place for a batch.
    pub(crate) fn batch(&self, access: &Access) -> Result<Place, HttpError> {
        let detail = "this node serves as many batches of this user as it can";
        self.batches.take(access).ok_or_else(|| HttpError::overloaded(detail))
    }

    /// Returns a place for a streamed scan.
    pub(crate) fn scan(&self, access: &Access) -> Result<Place, HttpError> {
        let detail = "this node streams as many scans of this user as it can";
        self.scans.take(access).ok_or_else(|| HttpError::overloaded(detail))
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
