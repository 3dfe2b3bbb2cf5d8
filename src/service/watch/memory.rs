//! The shares of the node's memory budget that watches may use.
//!
//! Why it exists: a client decides how long its watch holds memory, so watches must neither take
//! the whole budget nor keep each other waiting. Promises: every byte is also reserved in the
//! budget. The newest waiter of a share is served first, so a watch that keeps up does not queue
//! behind a crowd of slow ones. Relies on the holders: they give their memory up when
//! [`WatchMemory::wanted_back`] completes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::limits::{WATCH_HOLD_MAX, WATCH_MEMORY_PARTS, WATCH_SMALL_BYTES};
use crate::limits::{SCAN_LIMIT_MAX, WATCH_READ_BYTES};
use crate::memory::{MemoryBudget, MemoryExhausted, Reservation};
use crate::scan::merge::MergeScan;

/// What watches use memory for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchShare {
    /// Rows of initial states, and changes that one watch has read from another node.
    Reads,
    /// Encoded events.
    Events,
    /// Bytes that connections have taken and not sent yet.
    Frames,
    /// The newest changes of groups that are followed at other nodes.
    Buffers,
    /// Large responses of etcd's gateway that are sent as one chunk. Their holders cannot give them up.
    Chunks,
}

/// The memory of all watches of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct WatchMemory {
    budget: MemoryBudget,
    shares: [Arc<Share>; 5],
}

#[derive(Debug, Default)]
struct Share {
    account: Mutex<Account>,
    has_waiters: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct Account {
    used: usize,
    arrivals: u64,
    waiters: BTreeMap<u64, Arc<Notify>>,
}

impl Account {
    fn wake_newest(&self) {
        if let Some((_, waiter)) = self.waiters.last_key_value() {
            waiter.notify_one();
        }
    }
}

/// Bytes of a share. Dropping them returns them.
#[derive(Debug)]
struct ShareBytes {
    share: Arc<Share>,
    bytes: usize,
}

impl ShareBytes {
    /// Takes bytes if they fit. Small amounts may exceed the limit by half, so that large ones never
    /// keep them out; an oversized amount fits into a share that is nearly unused.
    fn take(share: &Arc<Share>, bytes: usize, limit: usize) -> Option<Self> {
        let ceiling = if bytes <= WATCH_SMALL_BYTES { limit + limit / 2 } else { limit };
        let mut account = share.account.lock();
        if account.used + bytes > ceiling && account.used > limit / 4 {
            return None;
        }
        account.used += bytes;
        Some(Self { share: Arc::clone(share), bytes })
    }

    fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        let mut account = self.share.account.lock();
        account.used = account.used - before + bytes;
        if bytes < before {
            account.wake_newest();
        }
    }
}

impl Drop for ShareBytes {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// A place among the waiters of a share.
struct Waiter<'a> {
    share: &'a Share,
    arrival: u64,
    woken: Arc<Notify>,
}

impl<'a> Waiter<'a> {
    fn new(share: &'a Share) -> Self {
        let mut account = share.account.lock();
        account.arrivals += 1;
        let (arrival, woken) = (account.arrivals, Arc::new(Notify::new()));
        account.waiters.insert(arrival, Arc::clone(&woken));
        share.has_waiters.send_if_modified(|has| !std::mem::replace(has, true));
        Self { share, arrival, woken }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut account = self.share.account.lock();
        account.waiters.remove(&self.arrival);
        account.wake_newest();
        if account.waiters.is_empty() {
            self.share.has_waiters.send_replace(false);
        }
    }
}

/// Bytes of a share and of the budget. Dropping the reservation returns them.
#[derive(Debug)]
#[must_use = "dropping a reservation returns its bytes"]
pub struct WatchReservation {
    of_budget: Reservation,
    of_share: ShareBytes,
}

impl WatchReservation {
    /// Sets the number of bytes. Growth is counted even beyond the limits.
    pub fn resize(&mut self, bytes: usize) {
        self.of_budget.resize(bytes);
        self.of_share.resize(bytes);
    }
}

impl WatchMemory {
    /// Fits the next read of an initial state into the memory that its watch holds, and into more if
    /// that is free. The caller keeps the result until it has counted the rows that were read.
    pub(super) fn fit_read(
        &self,
        merge: &mut MergeScan,
        held: &WatchReservation,
    ) -> Option<WatchReservation> {
        let held = held.of_share.bytes;
        let wanted = merge.bytes_max(SCAN_LIMIT_MAX, WATCH_READ_BYTES).saturating_sub(held);
        let wanted = wanted.min(self.limit(WatchShare::Reads) / 2);
        let more = match merge.has_all_pages() {
            true => None,
            false => self.try_reserve(WatchShare::Reads, wanted),
        };
        merge.fit_into(held + more.as_ref().map_or(0, |_| wanted), WATCH_READ_BYTES);
        more
    }

    pub(crate) fn new(budget: MemoryBudget) -> Self {
        Self { budget, shares: Default::default() }
    }

    fn share(&self, share: WatchShare) -> &Arc<Share> {
        let [reads, events, frames, buffers, chunks] = &self.shares;
        match share {
            WatchShare::Reads => reads,
            WatchShare::Events => events,
            WatchShare::Frames => frames,
            WatchShare::Buffers => buffers,
            WatchShare::Chunks => chunks,
        }
    }

    /// Returns the size of a share in bytes.
    pub fn limit(&self, share: WatchShare) -> usize {
        let parts = match share {
            WatchShare::Reads | WatchShare::Events | WatchShare::Chunks => 4,
            WatchShare::Frames | WatchShare::Buffers => 1,
        };
        self.budget.limit() / WATCH_MEMORY_PARTS * parts
    }

    /// Returns the bytes of a share that are in use.
    pub fn used(&self, share: WatchShare) -> usize {
        self.share(share).account.lock().used
    }

    /// Counts bytes that exist already, even beyond the limits.
    pub fn charge(&self, share: WatchShare, bytes: usize) -> WatchReservation {
        let mut of_share = ShareBytes { share: Arc::clone(self.share(share)), bytes: 0 };
        of_share.resize(bytes);
        WatchReservation { of_budget: self.budget.charge(bytes), of_share }
    }

    /// Reserves bytes if they are free now.
    pub fn try_reserve(&self, share: WatchShare, bytes: usize) -> Option<WatchReservation> {
        let of_share = ShareBytes::take(self.share(share), bytes, self.limit(share))?;
        Some(WatchReservation { of_budget: self.budget.try_reserve(bytes).ok()?, of_share })
    }

    /// Reserves bytes, and waits for them if necessary. Cancel-safe.
    ///
    /// # Errors
    ///
    /// When the bytes are not free within `wait`.
    pub async fn reserve(
        &self,
        share: WatchShare,
        bytes: usize,
        wait: Duration,
    ) -> Result<WatchReservation, MemoryExhausted> {
        let deadline = Instant::now() + wait;
        let take = || ShareBytes::take(self.share(share), bytes, self.limit(share));
        let mut waiter = None;
        let of_share = loop {
            if let Some(taken) = take() {
                break taken;
            }
            // The bytes are requested once more after the registration, so no release is missed.
            let Some(Waiter { woken, .. }) = &waiter else {
                waiter = Some(Waiter::new(self.share(share)));
                continue;
            };
            if timeout_at(deadline, woken.notified()).await.is_err() {
                return Err(MemoryExhausted { bytes, limit: self.budget.limit() });
            }
        };
        drop(waiter);
        let remaining = deadline.saturating_duration_since(Instant::now());
        Ok(WatchReservation { of_budget: self.budget.reserve(bytes, remaining).await?, of_share })
    }

    /// Completes when memory that is held since this moment must be given up: it was held for
    /// `WATCH_HOLD_MAX`, and another watch waits for the share. Cancel-safe.
    pub async fn wanted_back(&self, share: WatchShare, held_since: Instant) {
        sleep_until(held_since + WATCH_HOLD_MAX).await;
        self.wanted(share).await;
    }

    /// Completes when a watch waits for a share. Cancel-safe.
    pub async fn wanted(&self, share: WatchShare) {
        let mut has_waiters = self.share(share).has_waiters.subscribe();
        has_waiters.wait_for(|has| *has).await.expect("the share owns the sender");
    }
}
