//! Notes which rows of a parent change behind the position of its copier.
//!
//! Promises: a change is noted before it is visible. After a change that could not be noted, the copier gets an
//! error. Without a copier an entry costs one atomic read.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::limits::CHANGED_BYTES_MAX;
use tetrarch_model::Effect;
use tetrarch_model::apply::reshard::is_moved;

/// The memory of a key in the set, apart from its bytes.
const KEY_OVERHEAD: usize = 64;

/// The changed rows of one replica.
#[derive(Debug, Default)]
pub(crate) struct ChangedRows {
    is_on: AtomicBool,
    noted: Mutex<Noted>,
}

#[derive(Debug, Default)]
struct Noted {
    operation: u64,
    /// The first row key that the copier has not read; `None` for none.
    position: Option<Bytes>,
    keys: BTreeSet<Bytes>,
    bytes: usize,
    failure: Option<&'static str>,
}

impl ChangedRows {
    /// Notes the changes of an entry. The caller holds the lock of the group's state.
    pub(crate) fn note(&self, effects: &[Effect]) {
        if !self.is_on.load(Ordering::SeqCst) {
            return;
        }
        let noted = &mut *self.noted.lock();
        for Effect { key, .. } in effects.iter().filter(|effect| !effect.is_control_record()) {
            let is_read = noted.position.as_ref().is_none_or(|position| key < position);
            if is_read && is_moved(key) && noted.keys.insert(key.clone()) {
                noted.bytes += key.len() + KEY_OVERHEAD;
            }
        }
        if noted.bytes > CHANGED_BYTES_MAX {
            self.fail_with(noted, "its rows change faster than they are copied");
        }
    }

    /// Notes that all rows are about to be replaced.
    pub(crate) fn note_snapshot(&self) {
        self.fail_with(&mut self.noted.lock(), "its replica has fallen behind the leader");
    }

    fn fail_with(&self, noted: &mut Noted, reason: &'static str) {
        *noted = Noted { operation: noted.operation, failure: Some(reason), ..Noted::default() };
        self.is_on.store(false, Ordering::SeqCst);
    }

    /// Begins to note changes for an operation, unless a later one has begun.
    pub(super) fn begin(&self, operation: u64) {
        let mut noted = self.noted.lock();
        if operation > noted.operation {
            *noted = Noted { operation, ..Noted::default() };
            self.is_on.store(true, Ordering::SeqCst);
        }
    }

    /// Stops noting changes for an operation.
    pub(super) fn end(&self, operation: u64) {
        let mut noted = self.noted.lock();
        if noted.operation == operation {
            self.fail_with(&mut noted, "the copy has ended");
        }
    }

    /// Sets the position of the copier, and returns the bytes of the noted keys. It must be `None` during a read.
    pub(super) fn set_position(&self, operation: u64, position: Option<Bytes>) -> usize {
        let mut noted = self.noted.lock();
        if noted.operation == operation {
            noted.position = position;
        }
        noted.bytes
    }

    /// Returns the keys that were noted since the last call.
    pub(super) fn take(&self, operation: u64) -> Result<BTreeSet<Bytes>, &'static str> {
        let mut noted = self.noted.lock();
        if noted.operation != operation {
            return Err("a later copy has begun");
        }
        noted.bytes = 0;
        let keys = std::mem::take(&mut noted.keys);
        noted.failure.map_or(Ok(keys), Err)
    }
}
