//! The memory budget of a node: the bytes that requests, results and unsent events may hold.
//!
//! Each reservation has a [`Purpose`]. A part of the budget is kept free for each purpose, so that
//! none can stop the others, and none gets more than three quarters.
//!
//! Promises: reserved bytes return when their [`Reservation`] is dropped. Waiting reservations of one
//! purpose are granted in the order of their arrival, and never wait behind those of another. A
//! reservation that exceeds what its purpose can get is granted when the purpose holds next to nothing.
//! Relies on its callers: a holder waits only for a purpose that comes later in [`Purpose`], so that
//! holders cannot wait for each other.

mod results;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use tokio::sync::oneshot;

use crate::LimitUsage;
use crate::error::{ErrorKind, ServiceError};
use crate::limits::{MEMORY_BUDGET_BYTES_DEFAULT, MEMORY_BUDGET_BYTES_MIN, MEMORY_SMALL_BYTES};
use tetrarch_runtime::metrics::AddMetric;

pub(crate) use results::command_result_bytes;
pub use results::{ReadAllowance, result_bytes, step_result_bytes, txn_result_bytes, view_bytes};

/// The memory budget of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct MemoryBudget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    account: Mutex<Account>,
    metrics: MemoryMetrics,
}

/// The metrics of the budget.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryMetrics {
    limit: Gauge,
    reserved: Gauge,
    waiting: Gauge,
    refused: Counter,
}

impl MemoryMetrics {
    pub(crate) fn new(registry: &mut Registry) -> Self {
        let mut bytes =
            |name, help| registry.add_with_unit(name, help, Unit::Bytes, Gauge::default());
        let limit = bytes("memory_budget", "Memory that requests, results and events may hold");
        let reserved = bytes("memory_reserved", "The part of the memory budget that is in use");
        let help = "Requests that wait for a part of the memory budget";
        let waiting = registry.add("memory_waiting", help, Gauge::default());
        let help = "Requests that gave up waiting for a part of the memory budget";
        let refused = registry.add("memory_refusals", help, Counter::default());
        Self { limit, reserved, waiting, refused }
    }
}

/// The budget has no room for a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node has no memory for {bytes} more bytes, because other requests use its budget of \
     {limit} bytes: try again later or at another node, or raise --memory-budget-mib"
)]
pub struct MemoryExhausted {
    /// The bytes that were requested.
    pub bytes: usize,
    /// The size of the budget.
    pub limit: usize,
}

impl From<MemoryExhausted> for ServiceError {
    fn from(error: MemoryExhausted) -> Self {
        ErrorKind::Overloaded { reason: error.to_string() }.into()
    }
}

/// What memory is reserved for, in the order in which a request may wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// A body of at most [`MEMORY_SMALL_BYTES`].
    SmallBody,
    /// A longer body, or a long line of a batch.
    LargeBody,
    /// The parsed form of a body, while it is converted.
    Parsing,
    /// The lines of a batch that are being executed, and their results; or the keys that etcd's API sorts.
    Batch,
    /// A result or an event of at most [`MEMORY_SMALL_BYTES`], or the longest result that a write can
    /// have.
    SmallResult,
    /// A longer result or event.
    LargeResult,
    /// Values that a batch reads a second time, because they exceeded its estimate; or unsent keys of a read of
    /// etcd's API, which can be read a second time.
    BatchValues,
    /// A page of a scan, of lost writes, or of an export.
    Scan,
    /// A large set or map of an eventual namespace, from before it is built until it is sent.
    LargeKey,
    /// Work for another node, which never waits for a third one's budget.
    Peer,
}

const PURPOSES: usize = Purpose::Peer as usize + 1;

impl Purpose {
    /// Returns the purpose of a body of this length.
    pub fn of_body(bytes: usize) -> Self {
        if bytes <= MEMORY_SMALL_BYTES { Self::SmallBody } else { Self::LargeBody }
    }

    /// Returns the purpose of a result or an event of this length.
    pub fn of_result(bytes: usize) -> Self {
        if bytes <= MEMORY_SMALL_BYTES { Self::SmallResult } else { Self::LargeResult }
    }
}

/// The place of a waiting reservation: its purpose, and the number of its arrival.
type Ticket = (Purpose, u64);

#[derive(Debug, Default)]
struct Account {
    limit: usize,
    /// The memory of the process, if the limit is a part of it that no operator has chosen.
    process_bytes: usize,
    /// The reserved bytes, by purpose.
    reserved: [usize; PURPOSES],
    arrivals: u64,
    /// The bytes that each waiter needs, and the signal that they are reserved for it.
    waiters: BTreeMap<Ticket, (usize, oneshot::Sender<()>)>,
}

impl Account {
    fn of(&mut self, purpose: Purpose) -> &mut usize {
        self.reserved.get_mut(purpose as usize).expect("each purpose has a number of bytes")
    }

    fn kept_free(&self) -> usize {
        self.limit / 4 / (PURPOSES - 1)
    }

    /// Returns the most bytes of a purpose that now holds `own`.
    fn capacity_left(&self, own: usize) -> usize {
        let kept_free = self.kept_free();
        let all: usize = self.reserved.iter().map(|reserved| kept_free.max(*reserved)).sum();
        self.limit.saturating_sub(all - kept_free.max(own)).max(kept_free)
    }

    fn fits(&mut self, purpose: Purpose, bytes: usize) -> bool {
        let own = *self.of(purpose);
        own.saturating_add(bytes) <= self.capacity_left(own) || own <= self.kept_free() / 8
    }

    /// Returns the first waiter of a purpose, and the bytes that it needs.
    fn first_waiter(&self, purpose: Purpose) -> Option<(Ticket, usize)> {
        let (ticket, (bytes, _)) = self.waiters.range((purpose, 0)..=(purpose, u64::MAX)).next()?;
        Some((*ticket, *bytes))
    }

    /// Reserves the bytes if they fit and no earlier reservation has precedence.
    fn take(&mut self, purpose: Purpose, bytes: usize) -> bool {
        let is_first = self.first_waiter(purpose).is_none();
        let is_granted = bytes == 0 || (is_first && self.fits(purpose, bytes));
        if is_granted {
            *self.of(purpose) += bytes;
        }
        is_granted
    }

    /// Grants the waiters that fit. The later purposes come first: their requests are nearer to the
    /// end, at which they return all that they hold.
    fn grant_waiters(&mut self) {
        let mut last = self.waiters.last_key_value().map(|((purpose, _), _)| *purpose);
        while let Some(purpose) = last {
            while let Some((ticket, bytes)) = self.first_waiter(purpose)
                && self.fits(purpose, bytes)
                && let Some((_, granted)) = self.waiters.remove(&ticket)
            {
                *self.of(purpose) += bytes;
                // A waiter that has left finds its ticket gone, and returns the bytes.
                granted.send(()).unwrap_or_default();
            }
            last = self.waiters.range(..(purpose, 0)).next_back().map(|((before, _), _)| *before);
        }
    }
}

impl MemoryBudget {
    /// Creates a budget whose metrics are not registered.
    pub fn new(limit: usize) -> Self {
        let budget = Self::with_metrics(MemoryMetrics::default());
        budget.set_limit(limit);
        budget
    }

    pub(crate) fn with_metrics(metrics: MemoryMetrics) -> Self {
        let budget = Self(Arc::new(Shared { account: Mutex::default(), metrics }));
        budget.set_limit(MEMORY_BUDGET_BYTES_DEFAULT);
        budget
    }

    /// Returns the size of the budget for a process that may use this much memory. The rest is for
    /// stored rows, the log and connections.
    pub fn default_limit(memory_bytes: Option<usize>) -> usize {
        let suited = |memory: usize| MEMORY_BUDGET_BYTES_DEFAULT.clamp(memory / 32, memory / 4);
        memory_bytes.map_or(MEMORY_BUDGET_BYTES_DEFAULT, suited).max(MEMORY_BUDGET_BYTES_MIN)
    }

    /// Sets the size of the budget in bytes.
    pub fn set_limit(&self, limit: usize) {
        self.0.metrics.limit.set(gauge(limit));
        self.change(|account| account.limit = limit);
    }

    /// Sets the default size for a process that may use this much memory, if that is known. A set or a
    /// map may then exceed the budget, as long as the process has the memory for its read.
    pub fn set_default_limit(&self, memory_bytes: Option<usize>) {
        self.set_limit(Self::default_limit(memory_bytes));
        self.change(|account| account.process_bytes = memory_bytes.unwrap_or(usize::MAX));
    }

    /// Returns the most bytes of a set or a map that is read. A read needs three times as many.
    pub(crate) fn key_bytes_max(&self) -> usize {
        let account = self.0.account.lock();
        (account.limit / 2).max(account.process_bytes / 3)
    }

    /// Returns the size of the budget in bytes.
    pub fn limit(&self) -> usize {
        self.0.account.lock().limit
    }

    /// Returns the bytes that are reserved.
    pub fn reserved(&self) -> usize {
        self.0.account.lock().reserved.iter().sum()
    }

    /// Returns the bytes of the purpose that holds most, and those from which it would wait.
    pub fn usage(&self) -> LimitUsage {
        let account = self.0.account.lock();
        let most = account.reserved.into_iter().max().unwrap_or(0);
        LimitUsage::of(most, account.capacity_left(most))
    }

    /// Returns whether these purposes hold half of the budget, so that their holders should not keep
    /// more than they must.
    pub fn is_crowded_by(&self, purposes: &[Purpose]) -> bool {
        let mut account = self.0.account.lock();
        let reserved: usize = purposes.iter().map(|purpose| *account.of(*purpose)).sum();
        reserved >= account.limit / 2
    }

    /// Returns whether a reservation waits.
    pub fn has_waiters(&self) -> bool {
        !self.0.account.lock().waiters.is_empty()
    }

    /// Reserves bytes for a result or an event, without waiting.
    ///
    /// # Errors
    ///
    /// When the bytes do not fit, or earlier reservations wait.
    pub fn try_reserve(&self, bytes: usize) -> Result<Reservation, MemoryExhausted> {
        self.try_reserve_for(Purpose::of_result(bytes), bytes)
    }

    /// Reserves bytes without waiting.
    ///
    /// # Errors
    ///
    /// When the bytes do not fit, or earlier reservations wait.
    pub fn try_reserve_for(
        &self,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Reservation, MemoryExhausted> {
        self.change(|account| {
            if account.take(purpose, bytes) {
                Ok(Reservation { budget: self.clone(), purpose, bytes })
            } else {
                Err(MemoryExhausted { bytes, limit: account.limit })
            }
        })
    }

    /// Reserves bytes for a result or an event, and waits for them if necessary. Cancel-safe.
    ///
    /// # Errors
    ///
    /// When the bytes are not free within `wait`.
    pub async fn reserve(
        &self,
        bytes: usize,
        wait: Duration,
    ) -> Result<Reservation, MemoryExhausted> {
        self.reserve_for(Purpose::of_result(bytes), bytes, wait).await
    }

    /// Reserves bytes, and waits for them if necessary. Cancel-safe.
    ///
    /// # Errors
    ///
    /// When the bytes are not free within `wait`.
    pub async fn reserve_for(
        &self,
        purpose: Purpose,
        bytes: usize,
        wait: Duration,
    ) -> Result<Reservation, MemoryExhausted> {
        let queued = self.change(|account| {
            if account.take(purpose, bytes) {
                return None;
            }
            account.arrivals += 1;
            let (ticket, (sender, granted)) = ((purpose, account.arrivals), oneshot::channel());
            account.waiters.insert(ticket, (bytes, sender));
            Some((ticket, granted))
        });
        if let Some((ticket, granted)) = queued {
            let mut waiter = Waiter { budget: self, ticket: Some(ticket), bytes };
            // Boxed, because every caller would be larger by the timer.
            let granted = Box::pin(tokio::time::timeout(wait, granted));
            if wait.is_zero() || granted.await.is_err() {
                self.0.metrics.refused.inc();
                return Err(MemoryExhausted { bytes, limit: self.limit() });
            }
            waiter.ticket = None;
        }
        Ok(Reservation { budget: self.clone(), purpose, bytes })
    }

    /// Counts a result or an event that exists already and cannot be given up, even beyond the limit.
    /// The caller bounds such bytes by other means.
    pub fn charge(&self, bytes: usize) -> Reservation {
        self.charge_for(Purpose::of_result(bytes), bytes)
    }

    /// Counts bytes as [`Self::charge`] does, for any purpose.
    pub fn charge_for(&self, purpose: Purpose, bytes: usize) -> Reservation {
        let mut reservation = Reservation { budget: self.clone(), purpose, bytes: 0 };
        reservation.resize(bytes);
        reservation
    }

    /// Changes the account, grants what fits afterwards, and updates the metrics.
    fn change<T>(&self, change: impl FnOnce(&mut Account) -> T) -> T {
        let mut account = self.0.account.lock();
        let result = change(&mut account);
        account.grant_waiters();
        self.0.metrics.reserved.set(gauge(account.reserved.iter().sum()));
        self.0.metrics.waiting.set(gauge(account.waiters.len()));
        result
    }
}

fn gauge(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Removes a waiter that gives up, and returns its bytes if they were granted meanwhile.
struct Waiter<'a> {
    budget: &'a MemoryBudget,
    ticket: Option<Ticket>,
    bytes: usize,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket else { return };
        self.budget.change(|account| {
            if account.waiters.remove(&ticket).is_none() {
                *account.of(ticket.0) -= self.bytes;
            }
        });
    }
}

/// Bytes of the budget. Dropping the reservation returns them.
#[derive(Debug)]
#[must_use = "dropping a reservation returns its bytes"]
pub struct Reservation {
    budget: MemoryBudget,
    purpose: Purpose,
    bytes: usize,
}

impl Reservation {
    /// Returns the number of reserved bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sets the number of bytes. Growth is counted even beyond the limit, as by
    /// [`MemoryBudget::charge`].
    pub fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            self.budget.change(|account| {
                let reserved = account.of(self.purpose);
                *reserved = *reserved - before + bytes;
            });
        }
    }

    /// Grows to at least this many bytes if that needs no wait; returns whether it has them.
    pub fn try_grow_to(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.bytes);
        let is_granted = self.budget.change(|account| account.take(self.purpose, more));
        if is_granted {
            self.bytes += more;
        }
        is_granted
    }

    /// Returns the bytes beyond this number to the budget.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.resize(bytes.min(self.bytes));
    }

    /// Adds the bytes of another reservation of the same budget.
    pub fn merge(&mut self, mut other: Self) {
        if other.purpose == self.purpose {
            self.bytes += std::mem::take(&mut other.bytes);
        } else {
            self.resize(self.bytes + other.bytes);
        }
    }

    /// Moves at most this many bytes into a reservation of their own.
    pub fn split(&mut self, bytes: usize) -> Self {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Self { budget: self.budget.clone(), purpose: self.purpose, bytes }
    }

    /// Returns a reservation of exactly this many bytes: it takes them from this one, and counts
    /// what is missing even beyond the limit.
    pub fn split_exactly(&mut self, bytes: usize) -> Self {
        let mut part = self.split(bytes);
        part.resize(bytes);
        part
    }

    /// Ties the reservation to data: it lasts until the last clone or slice of the result is
    /// dropped.
    pub fn attach(self, data: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        Bytes::from_owner(Attached { data, _reservation: self })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

struct Attached<T> {
    data: T,
    _reservation: Reservation,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Attached<T> {
    fn as_ref(&self) -> &[u8] {
        self.data.as_ref()
    }
}

#[cfg(test)]
mod tests;
