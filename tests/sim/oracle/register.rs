//! The oracle of a key that is written with unique values, read, changed under conditions and
//! deleted.
//!
//! Every acknowledged write has an index in the group's log. A read contains the index of the write
//! that it returned, and the index that it reflects. So: indexes follow real time; a read returns
//! the newest write up to the index that it reflects; a value whose write certainly had no effect
//! is never returned; a conditional write follows the write that it named.

use std::collections::{BTreeMap, BTreeSet};

/// The content of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The value; `None` for a deletion.
    pub value: Option<String>,
    /// For a conditional write, the index of the write that it must follow.
    pub follows: Option<u64>,
}

/// The known state of a key.
#[derive(Debug, Default)]
pub struct Register {
    /// The writes by index.
    writes: BTreeMap<u64, Write>,
    /// Values whose write has no outcome yet, or an unknown one.
    open: BTreeMap<String, Write>,
    /// The number of deletions without a known outcome.
    open_deletes: usize,
    /// Values that were certainly never written.
    never: BTreeSet<String>,
    /// Reads: the index of the returned write -> the highest index that was reflected.
    shown: BTreeMap<u64, u64>,
    /// The newest index that any completed operation has returned.
    floor: u64,
}

impl Register {
    /// Returns the minimum index that an operation which begins now must reflect.
    pub fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns the newest known write, for a condition.
    pub fn newest(&self) -> Option<(u64, &Write)> {
        self.writes.last_key_value().map(|(index, write)| (*index, write))
    }

    /// Records the start of a write.
    pub fn begin(&mut self, write: &Write) {
        match &write.value {
            Some(value) => drop(self.open.insert(value.clone(), write.clone())),
            None => self.open_deletes += 1,
        }
    }

    /// Records a write that certainly had no effect.
    pub fn not_done(&mut self, write: &Write) -> Result<(), String> {
        match &write.value {
            Some(value) => {
                self.open.remove(value);
                self.never.insert(value.clone());
                let seen = self.writes.values().any(|known| known.value.as_ref() == Some(value));
                if seen { Err(format!("{value:?} was seen and then refused")) } else { Ok(()) }
            }
            None => {
                self.open_deletes -= 1;
                Ok(())
            }
        }
    }

    /// Records an acknowledged write with its index; when it began, `floor` was complete.
    pub fn done(&mut self, write: &Write, index: u64, floor: u64) -> Result<(), String> {
        match &write.value {
            Some(value) => drop(self.open.remove(value)),
            None => self.open_deletes -= 1,
        }
        if index <= floor {
            return Err(format!("a write has index {index}, and {floor} was complete before"));
        }
        self.floor = self.floor.max(index);
        self.record(write.clone(), index)
    }

    /// Records a deletion that found no value at an index, and hence wrote nothing.
    pub fn nothing_to_delete(&mut self, index: u64, floor: u64) -> Result<(), String> {
        self.open_deletes -= 1;
        self.read(None, index, floor)
    }

    fn record(&mut self, write: Write, index: u64) -> Result<(), String> {
        if let Some(known) = self.writes.get(&index) {
            let same = known.value == write.value;
            return if same { Ok(()) } else { Err(format!("{index} is {known:?} and {write:?}")) };
        }
        if let Some(up_to) =
            self.shown.range(..index).map(|(_, up_to)| *up_to).find(|u| *u >= index)
        {
            return Err(format!(
                "a read up to {up_to} did not show the write at {index}: {write:?}"
            ));
        }
        if let Some(named) = write.follows
            && let Some((between, other)) = self.writes.range(named + 1..index).next()
        {
            return Err(format!(
                "{write:?} at {index} follows {named}, but {between} is {other:?}"
            ));
        }
        let after = self.writes.range(index + 1..).next();
        if let Some((later, other)) = after
            && other.follows.is_some_and(|named| named < index)
        {
            return Err(format!("{other:?} at {later} follows another write than that at {index}"));
        }
        if let Some(value) = &write.value {
            let twice = self.writes.iter().find(|(_, known)| known.value.as_ref() == Some(value));
            if let Some((other, _)) = twice {
                return Err(format!("{value:?} was applied at {other} and at {index}"));
            }
        }
        self.writes.insert(index, write);
        Ok(())
    }

    /// Checks a linearizable read, with the index of the write that it returned and the index that
    /// it reflects.
    pub fn read(
        &mut self,
        shown: Option<(&str, u64)>,
        up_to: u64,
        floor: u64,
    ) -> Result<(), String> {
        if up_to < floor {
            return Err(format!("a read looked up to {up_to}, and {floor} was complete before"));
        }
        self.floor = self.floor.max(up_to);
        self.check(shown, up_to)
    }

    /// Checks a read of any consistency.
    pub fn check(&mut self, shown: Option<(&str, u64)>, up_to: u64) -> Result<(), String> {
        let from = match shown {
            Some((value, index)) => {
                if index > up_to {
                    return Err(format!("a read up to {up_to} showed the write at {index}"));
                }
                if self.never.contains(value) {
                    return Err(format!("{value:?} was refused and is seen"));
                }
                let known = self.writes.get(&index).filter(|w| w.value.as_deref() == Some(value));
                if known.is_none() {
                    let Some(write) = self.open.get(value).cloned() else {
                        return Err(format!("{value:?} at {index} was never written there"));
                    };
                    self.record(write, index)?;
                }
                index
            }
            // A deletion without a response may be the cause, whatever its index is.
            None if self.open_deletes > 0 => return Ok(()),
            None => {
                let newest = self.writes.range(..=up_to).next_back();
                match newest {
                    Some((index, write)) if write.value.is_some() => {
                        return Err(format!(
                            "a read up to {up_to} showed nothing, and {index} is {write:?}"
                        ));
                    }
                    Some((index, _)) => *index,
                    None => 0,
                }
            }
        };
        let missed = self.writes.range(from + 1..).next().filter(|(index, _)| **index <= up_to);
        if let Some((index, write)) = missed {
            return Err(format!(
                "a read up to {up_to} showed {from}, and missed {index}: {write:?}"
            ));
        }
        let furthest = self.shown.entry(from).or_default();
        *furthest = up_to.max(*furthest);
        Ok(())
    }
}
