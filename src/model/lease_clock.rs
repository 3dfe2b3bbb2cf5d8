//! The lease clock of a Raft group, as its rows store it.
//!
//! A time to live (TTL) must survive changes of leader and restarts, and no wall clock can be trusted. If each new
//! leader began all TTLs anew, frequent elections would keep a lease alive for ever. So each group has a clock of its
//! own, which its leader advances and records in the log. The newest recorded time is the *reading*; the next leader
//! continues from it.
//!
//! The state machine has no clock, so a lease stores only the log index of its newest renewal. *Lease checkpoints* tie
//! log indexes to the lease clock: each has an index, and a time at which that entry had been applied. A lease counts
//! from the first checkpoint at or after its renewal:
//!
//! ```text
//! entry 38   renews a lease with a TTL of 60 s
//! entry 40   renews another lease
//! entry 41   reading 101 s, checkpoint (index 40, 100 s)   both leases count from 100 s
//! entry 90   reading 130 s                                 a new leader knows that the first has used 30 s
//! ```
//!
//! The lease of a key in the on-disk TTL index needs no checkpoint: its row states a time in place of the index.
//!
//! Invariant: the entries up to a checkpoint were committed at least (reading - time of the checkpoint) ago, so a lease
//! never seems older than it is. Relies on leaders never to advance the clock faster than time passes.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::apply::{ApplyError, View};
use super::codec::{self, CodecError};
use super::rows::{
    LEASE_CHECKPOINT, LEASE_CLOCK_KEY, kind_rows, lease_checkpoint_key, split_lease_checkpoint_key,
};

/// No log index is this high.
const STATED_TIME: u64 = 1 << 55;

/// Returns the value that stands for a time of the clock in place of the log index of a renewal.
pub const fn renewed_at(start_ms: u64) -> u64 {
    STATED_TIME.saturating_add(start_ms)
}

/// Returns the time in a value of [`renewed_at`]; `None` for a log index.
pub const fn stated_start_ms(renewed: u64) -> Option<u64> {
    renewed.checked_sub(STATED_TIME)
}

/// The command by which a leader records the lease clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockRecord {
    /// The log index of the reading from which the leader has counted. If the group has another
    /// reading, the command has no effect: the times of two leaders cannot be compared.
    pub previous: u64,
    /// The time of the clock, in milliseconds.
    pub time_ms: u64,
    /// A new checkpoint: a log index, and a time at which that entry had been applied.
    pub mark: Option<(u64, u64)>,
    /// The indexes of checkpoints from which no lease counts any more.
    pub unused_checkpoints: Vec<u64>,
}

/// The newest recorded reading of the lease clock; the default value before the first one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReading {
    /// The log index of the command that recorded it.
    pub index: u64,
    /// The time of the clock, in milliseconds.
    pub time_ms: u64,
}

impl ClockReading {
    /// Reads the newest reading from the rows of a group.
    ///
    /// # Errors
    ///
    /// When the row cannot be read.
    pub fn read(view: &dyn View) -> Result<Self, ApplyError> {
        let row = view.get(LEASE_CLOCK_KEY)?;
        Ok(row.as_ref().map(Self::decode).transpose()?.unwrap_or_default())
    }

    fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::decode_whole("lease clock", bytes)
    }
}

/// The reading and all checkpoints of a lease clock, at one log index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredClock {
    /// The newest reading.
    pub reading: ClockReading,
    /// The time of each checkpoint, in milliseconds, by its log index.
    pub marks: BTreeMap<u64, u64>,
}

impl StoredClock {
    /// Reads the clock from the rows of a group.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub fn read(view: &dyn View) -> Result<Self, ApplyError> {
        let mut clock = Self::default();
        // One scan, so that reading and checkpoints are of the same index. There are about as many checkpoints as
        // leases at most.
        for (key, value) in
            view.scan(LEASE_CLOCK_KEY, &kind_rows(LEASE_CHECKPOINT).1, usize::MAX)?
        {
            clock.add_row(&key, &value)?;
        }
        Ok(clock)
    }

    /// Reads only what [`Self::age_ms`] needs for one renewal.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub fn read_for(view: &dyn View, renewed: u64) -> Result<Self, ApplyError> {
        let mut clock = Self { reading: ClockReading::read(view)?, marks: BTreeMap::new() };
        if stated_start_ms(renewed).is_none() {
            let (_, end) = kind_rows(LEASE_CHECKPOINT);
            for (key, value) in view.scan(&lease_checkpoint_key(renewed), &end, 1)? {
                clock.add_row(&key, &value)?;
            }
        }
        Ok(clock)
    }

    /// Adds a row of the clock; ignores a row of another kind.
    ///
    /// # Errors
    ///
    /// When the row cannot be decoded.
    pub fn add_row(&mut self, key: &[u8], value: &Bytes) -> Result<(), CodecError> {
        if key == LEASE_CLOCK_KEY {
            self.reading = ClockReading::decode(value)?;
        } else if let Some(index) = split_lease_checkpoint_key(key) {
            self.marks.insert(index, codec::decode_whole("mark of the lease clock", value)?);
        }
        Ok(())
    }

    /// Returns the time from which a lease counts that was renewed at a log index; `None` if no checkpoint is that new.
    pub fn start_ms(&self, renewed: u64) -> Option<u64> {
        stated_start_ms(renewed)
            .or_else(|| self.marks.range(renewed..).next().map(|(_, time_ms)| *time_ms))
    }

    /// Returns the least time that had passed at the reading since a renewal at a log index.
    pub fn age_ms(&self, renewed: u64) -> u64 {
        self.start_ms(renewed).map_or(0, |start_ms| self.reading.time_ms.saturating_sub(start_ms))
    }
}
