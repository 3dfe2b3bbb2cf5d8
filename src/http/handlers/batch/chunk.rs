//! The lines of a batch that are executed together, and the memory that they need.
//!
//! Promises: the results of a chunk fit into [`BatchChunk::memory_bytes`]. A write counts with its
//! longest result. Reads share an allowance that follows the last results; a value beyond it is read
//! again later. So a read that a write of its key follows in the chunk counts like a write.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use super::lines::{ParsedLine, ParsedOp};
use crate::limits::{
    BATCH_PORTION_BYTES, BATCH_PORTION_READ_BYTES, BATCH_PORTION_READS, BATCH_PORTION_SHARE,
    BODY_COPIES,
};
use crate::request::memory::text_bytes;
use tetrarch_placement::limits::VALUE_BYTES_MAX;
use tetrarch_service::eventual::EventualBatchStep;
use tetrarch_service::limits::BATCH_PORTION;
use tetrarch_service::memory::{MemoryBudget, ReadAllowance, Reservation, step_result_bytes};

/// The memory of a line beside its text: its operation, and its result without a value.
const LINE_BYTES: usize = 512;

/// What decides when a chunk is full.
#[derive(Clone, Debug)]
pub(super) struct ChunkLimits {
    pub(super) budget: MemoryBudget,
    /// The most bytes of the values that the writes of a chunk can return.
    certain_max: usize,
    /// The most bytes of a key of an eventual namespace.
    pub(super) view_bytes_max: usize,
    /// The mean length of the values in the last results that had some.
    mean_value_bytes: Option<usize>,
}

impl ChunkLimits {
    pub(super) fn new(budget: &MemoryBudget, view_bytes_max: usize) -> Self {
        let certain_max = budget.limit() / BATCH_PORTION_SHARE;
        Self { budget: budget.clone(), certain_max, view_bytes_max, mean_value_bytes: None }
    }

    /// Adapts to new results: the shorter their values are, the more reads go together.
    pub(super) fn adapt(&mut self, values: usize, value_bytes: usize) {
        self.mean_value_bytes = value_bytes.checked_div(values).or(self.mean_value_bytes);
    }

    fn reads_max(&self) -> usize {
        let fitting = |mean: usize| (BATCH_PORTION_READ_BYTES / 2 / mean.max(1)).max(1);
        self.mean_value_bytes.map_or(BATCH_PORTION_READS, fitting)
    }
}

/// A parsed line that is not in a chunk yet.
#[derive(Debug)]
pub(super) struct SizedLine {
    pub(super) line: ParsedLine,
    /// The memory that the line keeps.
    pub(super) bytes: usize,
    /// The reservation of a long line.
    pub(super) memory: Option<Reservation>,
}

/// Lines that go to the coordinator together.
#[derive(Debug, Default)]
pub(super) struct BatchChunk {
    pub(super) lines: Vec<ParsedLine>,
    /// The hashes of their keys; sorted when the chunk is complete.
    pub(super) keys: Vec<u64>,
    /// The number of bytes in memory that the lines keep.
    pub(super) bytes: usize,
    /// The reservations of long lines.
    pub(super) long_lines: Vec<Reservation>,
    /// The hash of the key and the number of each read that can be repeated later.
    reads: BTreeSet<(u64, u64)>,
    /// The numbers of the other reads.
    final_reads: BTreeSet<u64>,
    /// The most bytes of the values of writes and of final reads.
    certain_bytes: usize,
    /// The bytes that the reads which can be repeated may keep.
    allowance_bytes: usize,
}

impl BatchChunk {
    pub(super) fn is_full(&self, limits: &ChunkLimits) -> bool {
        self.lines.len() >= BATCH_PORTION
            || self.bytes >= BATCH_PORTION_BYTES
            || self.reads.len() >= limits.reads_max()
    }

    /// Adds a line, or returns it if its results do not fit beside those of the others.
    pub(super) fn add(&mut self, sized: SizedLine, limits: &ChunkLimits) -> Option<SizedLine> {
        if let Ok(op) = &sized.line.step {
            let key = xxh3_64(op.key());
            if op.is_read() {
                self.reads.insert((key, sized.line.number));
            } else {
                let earlier: Vec<_> =
                    self.reads.range((key, 0)..=(key, u64::MAX)).copied().collect();
                let value_max = limits.view_bytes_max.max(VALUE_BYTES_MAX);
                let bytes = write_result_bytes(op, limits) + earlier.len() * value_max;
                if bytes > 0
                    && self.certain_bytes + bytes > limits.certain_max
                    && !self.keys.is_empty()
                {
                    return Some(sized);
                }
                self.certain_bytes += bytes;
                for read in earlier {
                    self.reads.remove(&read);
                    self.final_reads.insert(read.1);
                }
            }
            self.keys.push(key);
        }
        self.bytes += sized.bytes;
        self.long_lines.extend(sized.memory);
        self.lines.push(sized.line);
        None
    }

    /// Ends the chunk: no further line is added.
    pub(super) fn complete(mut self, limits: &ChunkLimits) -> Self {
        self.keys.sort_unstable();
        if !self.reads.is_empty() {
            let expected = 2 * self.reads.len() * limits.mean_value_bytes.unwrap_or(0);
            self.allowance_bytes = expected.clamp(VALUE_BYTES_MAX, BATCH_PORTION_READ_BYTES);
        }
        self
    }

    /// Returns the memory that the lines and their results need, beside that of long lines.
    pub(super) fn memory_bytes(&self) -> usize {
        let reserved: usize = self.long_lines.iter().map(Reservation::bytes).sum();
        (BODY_COPIES * self.bytes).saturating_sub(reserved)
            + LINE_BYTES * self.lines.len()
            + text_bytes(self.certain_bytes + self.allowance_bytes)
    }

    /// Returns what the reads may keep.
    pub(super) fn take_allowance(&mut self) -> ReadAllowance {
        ReadAllowance::new(self.allowance_bytes, std::mem::take(&mut self.final_reads))
    }
}

fn write_result_bytes(op: &ParsedOp, limits: &ChunkLimits) -> usize {
    match op {
        ParsedOp::Linearizable(step, ..) => step_result_bytes(&step.step),
        ParsedOp::Eventual(_, EventualBatchStep::Write(write, _)) if write.return_view => {
            limits.view_bytes_max
        }
        ParsedOp::Eventual(..) => 0,
    }
}
