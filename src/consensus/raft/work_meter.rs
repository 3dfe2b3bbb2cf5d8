//! Measures how many bytes of rows the commands of a namespace read while they are applied, for admission control.
//!
//! Admission control charges a command by its length, but a patch of 30 bytes may read a document of a megabyte. The
//! *work* of a command is the bytes that it reads beyond its own length. The meter keeps a moving average of it for
//! each namespace and kind of command. A command with several patches is measured per patch.
//!
//! Every replica applies every command, so a node learns of costly ones also if their clients use other nodes.
//!
//! Promises: the measure is a count, not a time, so a busy machine does not change it. It has no effect on a command's
//! result. A patch or a range that was not measured lately is assumed to be costly, so that few of them begin at once.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::limits::{
    WORK_AVERAGE_COMMANDS, WORK_FREE_BYTES, WORK_KINDS_MAX, WORK_OFF_WORKER_BYTES, WORK_ROW_BYTES,
    WORK_SAMPLE_KEPT, WORK_UNKNOWN_BYTES,
};
use tetrarch_model::work::{Work, WorkKind};
use tetrarch_model::{NamespaceId, View, ViewError};
use tetrarch_runtime::{Clock, Instant};
use tetrarch_storage::off_worker;

/// The recent work of each kind of command in each namespace.
#[derive(Debug)]
pub struct WorkMeter {
    clock: Arc<dyn Clock>,
    averages: Mutex<BTreeMap<(NamespaceId, WorkKind), Average>>,
}

#[derive(Clone, Copy, Debug)]
struct Average {
    bytes: usize,
    updated_at: Instant,
}

impl WorkMeter {
    /// Creates a meter that has measured nothing.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, averages: Mutex::default() }
    }

    /// Returns the bytes that admission control adds to the length of a command, or adds for each of its patches.
    pub fn estimate(&self, namespace: NamespaceId, kind: WorkKind) -> usize {
        match (self.recent(namespace, kind), kind) {
            (Some(bytes), _) => bytes.saturating_sub(WORK_FREE_BYTES),
            (None, WorkKind::Keys) => 0,
            (None, WorkKind::Patch | WorkKind::Range) => WORK_UNKNOWN_BYTES,
        }
    }

    /// Returns the average work, unless it is too old to count.
    fn recent(&self, namespace: NamespaceId, kind: WorkKind) -> Option<usize> {
        let average = self.averages.lock().get(&(namespace, kind)).copied()?;
        (self.clock.now().since(average.updated_at) < WORK_SAMPLE_KEPT).then_some(average.bytes)
    }

    /// Adds the work of a command, or of one of its patches, to the average.
    pub fn record(&self, namespace: NamespaceId, kind: WorkKind, work_bytes: usize) {
        let before = self.recent(namespace, kind).unwrap_or(work_bytes);
        let bytes = (before * (WORK_AVERAGE_COMMANDS - 1) + work_bytes) / WORK_AVERAGE_COMMANDS;
        let now = self.clock.now();
        let mut averages = self.averages.lock();
        let is_known = averages.contains_key(&(namespace, kind));
        // A full table drops its outdated averages. If it is still full then, the new one is not kept.
        if !is_known && averages.len() >= WORK_KINDS_MAX {
            averages.retain(|_, average| now.since(average.updated_at) < WORK_SAMPLE_KEPT);
        }
        if is_known || averages.len() < WORK_KINDS_MAX {
            averages.insert((namespace, kind), Average { bytes, updated_at: now });
        }
    }

    /// Applies a command of this length, and measures it. A costly one does not keep the worker thread from its other
    /// tasks, such as heartbeats.
    pub(super) fn measure<T>(
        &self,
        (namespace, work): (NamespaceId, Work),
        command_bytes: usize,
        rows: &dyn View,
        apply: impl FnOnce(&dyn View) -> T,
    ) -> T {
        let counted = CountedRows { rows, bytes: Cell::new(0) };
        // The number of its patches, or 1.
        let times = usize::from(work.times.get());
        let expected = self.recent(namespace, work.kind).unwrap_or(0) * times;
        let is_costly = expected >= WORK_OFF_WORKER_BYTES;
        let result = if is_costly { off_worker(|| apply(&counted)) } else { apply(&counted) };
        let extra_bytes = counted.bytes.get().saturating_sub(command_bytes);
        self.record(namespace, work.kind, extra_bytes / times);
        result
    }
}

/// Rows that count the bytes which are read from them.
struct CountedRows<'a> {
    rows: &'a dyn View,
    bytes: Cell<usize>,
}

impl CountedRows<'_> {
    fn count<'r>(&self, rows: impl IntoIterator<Item = &'r (Bytes, Bytes)>) {
        let bytes_of = |(key, row): &(Bytes, Bytes)| WORK_ROW_BYTES + key.len() + row.len();
        self.bytes.set(self.bytes.get() + rows.into_iter().map(bytes_of).sum::<usize>());
    }
}

impl View for CountedRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let row = self.rows.get(key)?;
        self.bytes.set(self.bytes.get() + row.as_ref().map_or(0, Bytes::len));
        Ok(row)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        self.rows.scan(from, to, limit).inspect(|rows| self.count(rows))
    }

    fn scan_within(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        self.rows.scan_within(from, to, limit, bytes).inspect(|rows| self.count(rows))
    }

    fn only_row(
        &self,
        from: &[u8],
        to: &[u8],
        companion: &[u8],
    ) -> Result<Option<(Bytes, Bytes)>, ViewError> {
        self.rows.only_row(from, to, companion).inspect(|row| self.count(row))
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use super::*;
    use tetrarch_runtime::clock::ManualClock;

    /// Rows that all have the same length.
    struct Documents(usize);

    impl View for Documents {
        fn get(&self, _: &[u8]) -> Result<Option<Bytes>, ViewError> {
            Ok(Some(vec![0; self.0].into()))
        }

        fn scan(&self, _: &[u8], _: &[u8], _: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
            Ok(Vec::new())
        }
    }

    #[test]
    fn patch_costs_the_same_alone_and_in_a_batch() {
        for patches in [1, 100] {
            let meter = WorkMeter::new(Arc::new(ManualClock::default()));
            let work = Work { kind: WorkKind::Patch, times: NonZeroU16::new(patches).unwrap() };
            meter.measure((NamespaceId(1), work), 0, &Documents(10_000), |rows| {
                (0..patches).for_each(|_| drop(rows.get(b"key")));
            });
            assert_eq!(meter.estimate(NamespaceId(1), WorkKind::Patch), 10_000 - WORK_FREE_BYTES);
        }
    }
}
