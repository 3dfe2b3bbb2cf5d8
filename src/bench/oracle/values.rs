//! The oracle of values: each write of each cell.
//!
//! A cell is a key, or a separately written field of a key. Values contain the number of their
//! write, so that a read shows which write it returned.
//!
//! Promises: reads are checked by real time alone: a write is *newer* than another one when it
//! began after the other was acknowledged. On one machine with one clock that is exact; overlapping
//! writes have no order, and a read may return either.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::WriteOutcome;
use crate::limits::BENCH_STALE_MAX;
use crate::targets::{OperationError, WriteAck};
use tetrarch_runtime::Instant;

/// One write.
#[derive(Clone, Debug)]
pub struct Write {
    /// Its number in the run.
    pub number: u64,
    /// The site at which it was sent.
    pub site: u64,
    /// When it was sent.
    pub began: Instant,
    /// When and how it ended; `None` while it is in progress.
    pub end: Option<(Instant, WriteOutcome)>,
    /// The id that the store gave it.
    pub name: Option<Box<str>>,
    /// Its position in the order of the key's writes.
    pub order: Option<u64>,
    /// What its client had read; `None` when it had not read before.
    pub replaces: Option<Box<[Box<str>]>>,
}

impl Write {
    /// Returns whether it was acknowledged.
    pub fn is_acked(&self) -> bool {
        matches!(self.end, Some((_, WriteOutcome::Acked)))
    }

    /// Returns whether it may have taken effect without an acknowledgement.
    pub fn is_unknown(&self) -> bool {
        !matches!(self.end, Some((_, WriteOutcome::Acked | WriteOutcome::NotApplied)))
    }

    /// Returns when it was acknowledged.
    pub fn acked_at(&self) -> Option<Instant> {
        self.end.filter(|(_, end)| *end == WriteOutcome::Acked).map(|(at, _)| at)
    }
}

/// The staleness of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadAge {
    /// The number of newer writes that had been acknowledged when it began, and the time since the
    /// oldest of them was.
    Behind(u64, Duration),
    /// It returned a write that was not acknowledged (yet), and hence has no position in the order.
    Unknown,
    /// It returned a value that was never written.
    Wrong,
}

/// The writes of one cell, in the order of their starts.
#[derive(Debug, Default)]
pub struct CellHistory {
    writes: Vec<Write>,
}

impl CellHistory {
    /// Returns all writes.
    pub fn writes(&self) -> &[Write] {
        &self.writes
    }

    /// Returns the write with this number.
    pub fn find(&self, number: u64) -> Option<&Write> {
        let at = self.writes.binary_search_by_key(&number, |write| write.number).ok()?;
        self.writes.get(at)
    }

    fn find_mut(&mut self, number: u64) -> Option<&mut Write> {
        let at = self.writes.binary_search_by_key(&number, |write| write.number).ok()?;
        self.writes.get_mut(at)
    }

    /// Returns the staleness of a read that began at this time and returned the write with this
    /// number, or nothing.
    pub fn read_age(&self, returned: Option<u64>, read_began: Instant) -> ReadAge {
        // Every write is newer than a missing value.
        let after = match returned.map(|number| self.find(number)) {
            None => Instant(0),
            Some(None) => return ReadAge::Wrong,
            Some(Some(write)) => match write.acked_at() {
                Some(at) => at,
                None => return ReadAge::Unknown,
            },
        };
        let mut behind = 0;
        let mut oldest = read_began;
        for write in self.writes.iter().rev() {
            if write.began <= after || behind == BENCH_STALE_MAX {
                break;
            }
            if let Some(at) = write.acked_at().filter(|at| *at < read_began) {
                behind += 1;
                oldest = oldest.min(at);
            }
        }
        ReadAge::Behind(behind, read_began.since(oldest))
    }
}

/// The histories of all cells.
#[derive(Debug)]
pub struct ValueHistory {
    cells: Box<[Mutex<CellHistory>]>,
    acked: AtomicU64,
    open: AtomicU64,
    #[cfg(test)]
    pub(crate) oracle_bug: Option<super::OracleBug>,
}

impl ValueHistory {
    /// Creates empty histories.
    pub fn new(cells: u64) -> Self {
        Self {
            cells: (0..cells).map(|_| Mutex::default()).collect(),
            acked: AtomicU64::new(0),
            open: AtomicU64::new(0),
            #[cfg(test)]
            oracle_bug: None,
        }
    }

    /// Returns the number of cells.
    pub fn len(&self) -> u64 {
        u64::try_from(self.cells.len()).unwrap_or(u64::MAX)
    }

    /// Returns whether there are no cells.
    pub fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    /// Returns the history of one cell.
    pub fn cell(&self, cell: u64) -> &Mutex<CellHistory> {
        let at = usize::try_from(cell).unwrap_or(usize::MAX);
        self.cells.get(at).expect("a cell's number is below the number of cells")
    }

    /// Returns the number of writes that may have taken effect without an acknowledgement.
    pub fn unknown(&self) -> u64 {
        let of = |cell: &Mutex<CellHistory>| {
            cell.lock().writes.iter().filter(|write| write.is_unknown()).count() as u64
        };
        self.cells.iter().map(of).sum()
    }

    /// Records a write before it is sent; returns its number.
    pub fn begin(
        &self,
        oracle: &super::WriteOracle,
        cell: u64,
        site: u64,
        began: Instant,
        replaces: Option<Box<[Box<str>]>>,
    ) -> u64 {
        let mut cell = self.cell(cell).lock();
        // Under the lock, so that the numbers within a cell increase.
        let number = oracle.number();
        cell.writes.push(Write {
            number,
            site,
            began,
            end: None,
            name: None,
            order: None,
            replaces,
        });
        self.open.fetch_add(1, Ordering::Relaxed);
        number
    }

    /// Records the response to a write.
    pub fn end(
        &self,
        cell: u64,
        number: u64,
        at: Instant,
        result: Result<&WriteAck, &OperationError>,
    ) {
        #[cfg(test)]
        let result = match (self.oracle_bug, result) {
            (Some(super::OracleBug::Forgets(every)), Ok(_)) if number.is_multiple_of(every) => {
                return;
            }
            (Some(super::OracleBug::Denies(every)), Ok(_)) if number.is_multiple_of(every) => {
                Err(&OperationError::ConditionFailed)
            }
            (_, result) => result,
        };
        let mut cell = self.cell(cell).lock();
        let write = cell.find_mut(number).expect("a write is entered before it is closed");
        write.end = Some((at, WriteOutcome::of(result)));
        if let Ok(acked) = result {
            write.name = acked.name.as_deref().map(Into::into);
            write.order = acked.order;
            self.acked.fetch_add(1, Ordering::Relaxed);
        }
        drop(cell);
        self.open.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns the number of acknowledged writes.
    pub fn acked(&self) -> u64 {
        self.acked.load(Ordering::Relaxed)
    }

    /// Returns the number of writes in progress.
    pub fn open(&self) -> u64 {
        self.open.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::WriteOracle;

    fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    fn write(oracle: &WriteOracle, began: u64, ended: Option<u64>) -> u64 {
        let number = oracle.values.begin(oracle, 0, 1, at(began), None);
        if let Some(ended) = ended {
            oracle.values.end(0, number, at(ended), Ok(&WriteAck::default()));
        }
        number
    }

    #[test]
    fn read_age_counts_missed_acknowledged_writes() {
        let oracle = WriteOracle::new(1, 1);
        let first = write(&oracle, 1, Some(2));
        let overlaps = write(&oracle, 2, Some(20));
        let second = write(&oracle, 10, Some(12));
        let third = write(&oracle, 15, Some(18));
        let in_progress = write(&oracle, 16, None);
        let cell = oracle.values.cell(0).lock();
        let read_age = |returned, began| cell.read_age(returned, at(began));
        assert_eq!(read_age(Some(third), 30), ReadAge::Behind(0, Duration::ZERO));
        assert_eq!(read_age(Some(second), 30), ReadAge::Behind(1, Duration::from_millis(12)));
        // The first was overwritten by two; the one that began when it ended is in no order with it.
        assert_eq!(read_age(Some(first), 19), ReadAge::Behind(2, Duration::from_millis(7)));
        assert_eq!(read_age(Some(first), 11), ReadAge::Behind(0, Duration::ZERO));
        assert_eq!(read_age(Some(overlaps), 30), ReadAge::Behind(0, Duration::ZERO));
        assert_eq!(read_age(Some(in_progress), 30), ReadAge::Unknown);
        assert_eq!(read_age(Some(99), 30), ReadAge::Wrong);
        assert_eq!(read_age(None, 19), ReadAge::Behind(3, Duration::from_millis(17)));
        assert_eq!(read_age(None, 1), ReadAge::Behind(0, Duration::ZERO));
    }

    #[test]
    fn refused_write_makes_no_read_stale() {
        let oracle = WriteOracle::new(1, 1);
        let first = write(&oracle, 1, Some(2));
        let refused = write(&oracle, 3, None);
        assert_eq!((oracle.acked(), oracle.open()), (1, 1));
        oracle.values.end(0, refused, at(4), Err(&OperationError::ConditionFailed));
        assert_eq!((oracle.acked(), oracle.open()), (1, 0));
        let cell = oracle.values.cell(0).lock();
        assert_eq!(cell.read_age(Some(first), at(9)), ReadAge::Behind(0, Duration::ZERO));
        assert_eq!(cell.read_age(Some(refused), at(9)), ReadAge::Unknown);
        assert!(!cell.writes()[1].is_unknown() && !cell.writes()[1].is_acked());
    }
}
