//! The oracle of carts: every item that was put in, and whether it was removed.
//!
//! Items have unique numbers in a run; each is put in once, and only a client that has read it
//! removes it. So the final content of a cart is known exactly: what was put in, without what was
//! removed.
//!
//! Promises: an item with an operation of unknown outcome never counts as wrong.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::WriteOutcome;
use crate::targets::{OperationError, WriteAck};

/// The known state of one item.
#[derive(Clone, Copy, Debug, Default)]
struct Item {
    put: Option<WriteOutcome>,
    /// The outcome of its removals; the most certain one of several.
    taken: Option<WriteOutcome>,
    /// The number of operations on it in progress.
    busy: u64,
}

/// All carts.
#[derive(Debug)]
pub struct CartOracle {
    carts: Box<[Mutex<BTreeMap<u64, Item>>]>,
    acked: AtomicU64,
    unknown: AtomicU64,
    open: AtomicU64,
}

/// The result of comparing a cart with the oracle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CartCheck {
    /// Items with a known state.
    pub known: u64,
    /// Items that should be there and are missing.
    pub lost: u64,
    /// Items that should not be there and are.
    pub resurrected: u64,
    /// Items that no client ever put in.
    pub invented: u64,
}

impl CartOracle {
    /// Creates empty carts.
    pub fn new(carts: u64) -> Self {
        Self {
            carts: (0..carts).map(|_| Mutex::default()).collect(),
            acked: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
            open: AtomicU64::new(0),
        }
    }

    fn cart(&self, cart: u64) -> &Mutex<BTreeMap<u64, Item>> {
        let at = usize::try_from(cart).unwrap_or(usize::MAX);
        self.carts.get(at).expect("a cart's number is below the number of carts")
    }

    /// Records the start of an operation that puts an item in or removes it.
    pub fn begin(&self, cart: u64, item: u64) {
        self.cart(cart).lock().entry(item).or_default().busy += 1;
        self.open.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the result of the operation.
    pub fn end(
        &self,
        cart: u64,
        item: u64,
        takes_out: bool,
        result: Result<&WriteAck, &OperationError>,
    ) {
        let outcome = WriteOutcome::of(result);
        let mut items = self.cart(cart).lock();
        let known = items.entry(item).or_default();
        known.busy = known.busy.saturating_sub(1);
        if takes_out {
            known.taken = match (known.taken, outcome) {
                (Some(WriteOutcome::Acked), _) | (_, WriteOutcome::Acked) => {
                    Some(WriteOutcome::Acked)
                }
                (Some(WriteOutcome::Unknown), _) | (_, WriteOutcome::Unknown) => {
                    Some(WriteOutcome::Unknown)
                }
                _ => known.taken,
            };
        } else {
            known.put = Some(outcome);
        }
        drop(items);
        self.acked.fetch_add(u64::from(outcome == WriteOutcome::Acked), Ordering::Relaxed);
        self.unknown.fetch_add(u64::from(outcome == WriteOutcome::Unknown), Ordering::Relaxed);
        self.open.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns whether the cart was ever used.
    pub fn is_used(&self, cart: u64) -> bool {
        !self.cart(cart).lock().is_empty()
    }

    /// Compares a cart with its final content.
    pub fn check(&self, cart: u64, content: &[u64]) -> CartCheck {
        let items = self.cart(cart).lock();
        let mut check = CartCheck::default();
        for (item, known) in items.iter() {
            let present = content.contains(item);
            match (known.put, known.taken) {
                _ if known.busy > 0 => {}
                (Some(WriteOutcome::Acked), None) => {
                    check.known += 1;
                    check.lost += u64::from(!present);
                }
                // The client that removed the item had read it, whatever the outcome of putting it
                // in was.
                (Some(_), Some(WriteOutcome::Acked)) => {
                    check.known += 1;
                    check.resurrected += u64::from(present);
                }
                (Some(WriteOutcome::NotApplied), None) => check.invented += u64::from(present),
                _ => {}
            }
        }
        let is_foreign = |item: &&u64| !items.contains_key(item);
        check.invented +=
            u64::try_from(content.iter().filter(is_foreign).count()).unwrap_or(u64::MAX);
        check
    }

    /// Returns the number of acknowledged changes.
    pub fn acked(&self) -> u64 {
        self.acked.load(Ordering::Relaxed)
    }

    /// Returns the number of changes with an unknown outcome.
    pub fn unknown(&self) -> u64 {
        self.unknown.load(Ordering::Relaxed)
    }

    /// Returns the number of changes in progress.
    pub fn open(&self) -> u64 {
        self.open.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(carts: &CartOracle, item: u64, takes_out: bool, result: &Result<(), OperationError>) {
        carts.begin(0, item);
        let acked = WriteAck::default();
        carts.end(0, item, takes_out, result.as_ref().map(|()| &acked));
    }

    #[test]
    fn cart_has_added_items_without_removed_ones() {
        let carts = CartOracle::new(1);
        let unknown = || Err(OperationError::Unknown("silence".into()));
        for item in 1..=4 {
            record(&carts, item, false, &Ok(()));
        }
        record(&carts, 2, true, &Ok(()));
        record(&carts, 3, true, &unknown());
        record(&carts, 5, false, &unknown());
        record(&carts, 4, true, &Err(OperationError::ConditionFailed));
        record(&carts, 6, false, &Err(OperationError::ConditionFailed));
        assert_eq!(carts.check(0, &[1, 4]), CartCheck { known: 3, ..CartCheck::default() });
        let bad = CartCheck { known: 3, lost: 2, resurrected: 1, invented: 2 };
        assert_eq!(carts.check(0, &[2, 6, 77]), bad);
        assert_eq!((carts.acked(), carts.open()), (5, 0));
        assert!(carts.is_used(0));
    }
}
