//! The memory budget of a node: the bytes that requests, results and unsent events may hold.
//!
//! ```text
//!   0                                   three quarters            limit
//!   |----- any reservation -------------------|--- only small ones ---|
//! ```
//!
//! Promises: reserved bytes return when their [`Reservation`] is dropped. Reservations that wait are
//! granted in the order of their arrival, but a small one never waits behind a large one. A
//! reservation that exceeds the budget by itself is granted when it is the only large one.
//! Relies on its callers: a caller that holds a reservation does not wait for another one, since
//! holders could wait for each other until their deadlines. It reserves the most that it can need
//! and shrinks that, or calls [`MemoryBudget::try_reserve`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use tokio::sync::oneshot;

use tetrarch_runtime::metrics::AddMetric;

use crate::error::{ErrorKind, ServiceError};
use crate::limits::{MEMORY_BUDGET_BYTES_DEFAULT, MEMORY_SMALL_BYTES};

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
        let help = "Requests that waited for a part of the memory budget in vain";
        let refused = registry.add("memory_refusals", help, Counter::default());
        Self { limit, reserved, waiting, refused }
    }
}

/// The budget has no room for a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node has no memory for {bytes} more bytes, because other requests use its budget of \
     {limit} bytes: try again later or at another node, or raise --memory-budget"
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

/// Which part of the budget a reservation may use. Small ones are granted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Small,
    Large,
}

impl Class {
    fn of(bytes: usize) -> Self {
        if bytes <= MEMORY_SMALL_BYTES { Self::Small } else { Self::Large }
    }
}

/// The place of a waiting reservation: its class, and the number of its arrival.
type Ticket = (Class, u64);

#[derive(Debug)]
struct Account {
    limit: usize,
    reserved: usize,
    arrivals: u64,
    /// The bytes that each waiter needs, and the signal that they are reserved for it.
    waiters: BTreeMap<Ticket, (usize, oneshot::Sender<()>)>,
}

impl Account {
    fn fits(&self, class: Class, bytes: usize) -> bool {
        let quarter = self.limit / 4;
        let limit = if class == Class::Small { self.limit } else { self.limit - quarter };
        // Small reservations come and go all the time, so an oversized one cannot wait for none.
        self.reserved.saturating_add(bytes) <= limit || self.reserved <= quarter / 2
    }

    /// Reserves the bytes if they fit and no earlier reservation has precedence.
    fn take(&mut self, class: Class, bytes: usize) -> bool {
        let is_first = self.waiters.first_key_value().is_none_or(|((first, _), _)| *first > class);
        let is_granted = bytes == 0 || (is_first && self.fits(class, bytes));
        if is_granted {
            self.reserved += bytes;
        }
        is_granted
    }

    fn grant_waiters(&mut self) {
        while let Some((&(class, _), &(bytes, _))) = self.waiters.first_key_value()
            && self.fits(class, bytes)
            && let Some((_, (_, granted))) = self.waiters.pop_first()
        {
            self.reserved += bytes;
            // A waiter that has left finds its ticket gone, and returns the bytes.
            granted.send(()).unwrap_or_default();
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
        let account = Account { limit: 0, reserved: 0, arrivals: 0, waiters: BTreeMap::new() };
        let budget = Self(Arc::new(Shared { account: Mutex::new(account), metrics }));
        budget.set_limit(MEMORY_BUDGET_BYTES_DEFAULT);
        budget
    }

    /// Sets the size of the budget in bytes.
    pub fn set_limit(&self, limit: usize) {
        self.0.metrics.limit.set(gauge(limit));
        self.change(|account| account.limit = limit);
    }

    /// Returns the size of the budget in bytes.
    pub fn limit(&self) -> usize {
        self.0.account.lock().limit
    }

    /// Returns the bytes that are reserved.
    pub fn reserved(&self) -> usize {
        self.0.account.lock().reserved
    }

    /// Reserves bytes without waiting.
    ///
    /// # Errors
    ///
    /// When the bytes do not fit, or earlier reservations wait.
    pub fn try_reserve(&self, bytes: usize) -> Result<Reservation, MemoryExhausted> {
        self.change(|account| {
            if account.take(Class::of(bytes), bytes) {
                Ok(Reservation { budget: self.clone(), bytes })
            } else {
                Err(MemoryExhausted { bytes, limit: account.limit })
            }
        })
    }

    /// Reserves bytes, and waits for them if necessary. Cancel-safe.
    ///
    /// # Errors
    ///
    /// When the bytes are not free within `wait`.
    pub async fn reserve(
        &self,
        bytes: usize,
        wait: Duration,
    ) -> Result<Reservation, MemoryExhausted> {
        self.reserve_as(Class::of(bytes), bytes, wait).await
    }

    /// Reserves bytes as a small reservation, whatever their number: for the worst case of a small
    /// request, which the caller shrinks before it waits for a client. Cancel-safe.
    ///
    /// # Errors
    ///
    /// When the bytes are not free within `wait`.
    pub async fn reserve_as_small(
        &self,
        bytes: usize,
        wait: Duration,
    ) -> Result<Reservation, MemoryExhausted> {
        self.reserve_as(Class::Small, bytes, wait).await
    }

    async fn reserve_as(
        &self,
        class: Class,
        bytes: usize,
        wait: Duration,
    ) -> Result<Reservation, MemoryExhausted> {
        let queued = self.change(|account| {
            if account.take(class, bytes) {
                return None;
            }
            account.arrivals += 1;
            let (ticket, (sender, granted)) = ((class, account.arrivals), oneshot::channel());
            account.waiters.insert(ticket, (bytes, sender));
            Some((ticket, granted))
        });
        if let Some((ticket, granted)) = queued {
            let mut waiter = Waiter { budget: self, ticket: Some(ticket), bytes };
            // Boxed, because every caller would be larger by the timer.
            if Box::pin(tokio::time::timeout(wait, granted)).await.is_err() {
                self.0.metrics.refused.inc();
                return Err(MemoryExhausted { bytes, limit: self.limit() });
            }
            waiter.ticket = None;
        }
        Ok(Reservation { budget: self.clone(), bytes })
    }

    /// Counts bytes that exist already and cannot be given up, even beyond the limit. The caller
    /// bounds them by other means.
    pub fn charge(&self, bytes: usize) -> Reservation {
        let mut reservation = Reservation { budget: self.clone(), bytes: 0 };
        reservation.resize(bytes);
        reservation
    }

    /// Changes the account, grants what fits afterwards, and updates the metrics.
    fn change<T>(&self, change: impl FnOnce(&mut Account) -> T) -> T {
        let mut account = self.0.account.lock();
        let result = change(&mut account);
        account.grant_waiters();
        self.0.metrics.reserved.set(gauge(account.reserved));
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
                account.reserved -= self.bytes;
            }
        });
    }
}

/// Bytes of the budget. Dropping the reservation returns them.
#[derive(Debug)]
#[must_use = "dropping a reservation returns its bytes"]
pub struct Reservation {
    budget: MemoryBudget,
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
            self.budget.change(|account| account.reserved = account.reserved - before + bytes);
        }
    }

    /// Returns the bytes beyond this number to the budget.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.resize(bytes.min(self.bytes));
    }

    /// Adds the bytes of another reservation of the same budget.
    pub fn merge(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Moves at most this many bytes into a reservation of their own.
    pub fn split(&mut self, bytes: usize) -> Self {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Self { budget: self.budget.clone(), bytes }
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
