//! The oracle of two keys of one group that are only written together, by a transaction, with one
//! value.
//!
//! A transaction that reads both never returns two values, nor a value that was never written, nor
//! one older than what was complete when it began.

use std::collections::BTreeMap;

/// The known state of a pair.
#[derive(Debug, Default)]
pub struct Pair {
    /// Values that were sent, with their index once it is known.
    sent: BTreeMap<String, Option<u64>>,
    floor: u64,
}

impl Pair {
    /// Returns the minimum index that an operation which begins now must reflect.
    pub fn floor(&self) -> u64 {
        self.floor
    }

    /// Records the start of a write of both keys.
    pub fn begin(&mut self, value: &str) {
        self.sent.insert(value.to_owned(), None);
    }

    /// Records an acknowledged write with its index.
    pub fn done(&mut self, value: &str, index: u64, floor: u64) -> Result<(), String> {
        if index <= floor {
            return Err(format!("a write has index {index}, and {floor} was complete before"));
        }
        self.floor = self.floor.max(index);
        self.record(value, index)
    }

    fn record(&mut self, value: &str, index: u64) -> Result<(), String> {
        match self.sent.get_mut(value) {
            None => Err(format!("{value:?} was never written")),
            Some(Some(known)) if *known != index => {
                Err(format!("{value:?} was written at {known} and at {index}"))
            }
            Some(known) => {
                *known = Some(index);
                Ok(())
            }
        }
    }

    /// Checks a transaction that read both keys; each with the index of its write, all reflecting
    /// `up_to`.
    pub fn read(
        &mut self,
        both: [Option<(&str, u64)>; 2],
        up_to: u64,
        floor: u64,
    ) -> Result<(), String> {
        if up_to < floor {
            return Err(format!("a read looked up to {up_to}, and {floor} was complete before"));
        }
        self.floor = self.floor.max(up_to);
        if both[0] != both[1] {
            return Err(format!("a transaction was seen in halves: {both:?}"));
        }
        let shown = match both[0] {
            Some((value, index)) => {
                self.record(value, index)?;
                index
            }
            None => 0,
        };
        let indexes = self.sent.values().flatten();
        match indexes.copied().find(|index| *index > shown && *index <= up_to) {
            Some(missed) => {
                Err(format!("a read up to {up_to} showed {shown}, and missed {missed}"))
            }
            None => Ok(()),
        }
    }
}
