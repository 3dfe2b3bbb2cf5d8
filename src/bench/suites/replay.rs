//! Reads a recorded trace and prepares it for replaying in each mode.
//!
//! Why it exists: it shows the latency and the losses of another mode for a user's own traffic. A
//! trace has no values, so the replay uses its keys, times, sizes, sites and conditions, with
//! generated values that contain the number of their write; so all results can be verified.
//!
//! | the trace's changes are | replayed as | in |
//! |---|---|---|
//! | all `add` | additions | linearizable, lww, counter |
//! | all `set_add`, `set_remove` | items put in and removed | linearizable, lww, mv, set |
//! | all merge patches or `fields` | a field of each site | linearizable, lww, map |
//! | anything else | writes; patches and read-modify-writes read first | linearizable, lww, mv |
//!
//! Promises: the same trace gives the same operations; operations that cannot be replayed (lists,
//! batches, transactions, watches, locks) are counted by name and reported. A deletion is replayed
//! as a write, which has the same conflicts with concurrent writes.

mod origins;
mod requests;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::BufRead;
use std::time::Duration;

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

pub use self::origins::{MainRegion, Origins, SiteSource, Sites};
use self::requests::{OTHER_WRITES, Request, TraceReader};
pub use self::writers::PutsAfterReads;
use super::trace_file::{RECORDS_REACHED, TraceError, ends_one_node, read};
use crate::arrivals::Arrival;
use crate::load::operations::ChosenOperation;
use crate::load::workload::{Op, Workload};
use crate::mode::Mode;
use tetrarch_wire::TraceHead;

/// One operation of a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// Its intended start, relative to the beginning of the trace.
    pub at: Duration,
    /// Its site, from 1.
    pub site: u64,
    /// The operation.
    pub operation: ChosenOperation,
}

/// A trace that is ready for replaying.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// The header of the trace.
    pub head: TraceHead,
    /// The workload that corresponds to its changes.
    pub workload: Workload,
    /// Its operations, in order.
    pub steps: Vec<Step>,
    /// The number of keys.
    pub keys: u64,
    /// Requests that cannot be replayed, by name.
    pub skipped_requests: BTreeMap<String, u64>,
    /// The requests that no eventual namespace serves, by name.
    pub linearizable_requests: BTreeMap<&'static str, u64>,
    /// The eventual modes that accept its kinds of writes.
    pub eventual_modes: Vec<Mode>,
    /// The kinds of its patches.
    pub patch_kinds: BTreeSet<String>,
    /// The unconditional puts that follow a read of their key.
    pub puts_after_reads: PutsAfterReads,
    /// The time from its first request to its last, as it was recorded.
    pub recorded: Duration,
    /// The number of requests that the recording missed.
    pub missed: u64,
    /// Whether the recording is complete.
    pub is_complete: bool,
    /// Whether a node has disconnected, or its recording ended while that of others may have gone on.
    pub node_ended_early: bool,
    /// Where its requests came from.
    pub origins: Origins,
}

impl Replay {
    /// Reads a trace for so many sites; times are divided by `speed`.
    ///
    /// # Errors
    ///
    /// When the file is no trace, has no operation that can be replayed, or has too many.
    pub fn load(
        from: &mut impl BufRead,
        by: Sites,
        sites: u64,
        speed: f64,
    ) -> Result<Self, TraceError> {
        let mut reader = TraceReader::default();
        let summary = read(from, |record| reader.take(&record))?;
        if reader.requests.is_empty() {
            return Err(nothing_to_replay(&reader));
        }
        let workload = reader.select_workload();
        reader.requests.sort_by_key(|request| request.at_us);
        let (origins, places) = Origins::find(&reader, &summary, by);
        let puts_after_reads = PutsAfterReads::mark(&mut reader.requests, origins.source);
        let begin = reader.requests.first().map_or(0, |request| request.at_us);
        let end = reader.requests.last().map_or(0, |request| request.at_us);
        let to_step = |(request, place): (&Request, u64)| {
            let site = 1 + place % sites.max(1);
            let since_begin = Duration::from_micros(request.at_us - begin);
            let at = Duration::try_from_secs_f64(since_begin.as_secs_f64() / speed);
            let op = request.kind.op(workload, request.key, site - 1);
            let pick = xxh3_64(&request.at_us.to_le_bytes());
            let operation = ChosenOperation { op, pick, bytes: request.bytes };
            Step { at: at.unwrap_or(Duration::MAX), site, operation }
        };
        // The puts beside many patches are skipped only here, since they too can lose updates.
        let placed = reader.requests.iter().zip(places);
        let replayed = placed.filter(|(request, _)| request.kind.is_replayed_in(workload));
        // The limit of records leaves no gap if there is no other node whose recording goes on.
        let has_several_nodes = summary.head.nodes.len() > 1;
        let leaves_gap =
            |end: &str| ends_one_node(end) && (has_several_nodes || end != RECORDS_REACHED);
        Ok(Self {
            head: summary.head,
            workload,
            steps: replayed.map(to_step).collect(),
            keys: reader.keys.len() as u64,
            eventual_modes: reader.eventual_modes(),
            skipped_requests: reader.skipped_requests,
            linearizable_requests: reader.linearizable_requests,
            patch_kinds: reader.patch_kinds,
            puts_after_reads,
            recorded: Duration::from_micros(end - begin),
            missed: summary.missed,
            is_complete: summary.end.is_some(),
            node_ended_early: summary.end.is_some_and(|last| leaves_gap(&last.end)),
            origins,
        })
    }

    /// Returns whether requests or nodes are missing in the recording.
    pub const fn has_gaps(&self) -> bool {
        let lacks_requests = self.missed > 0 || self.node_ended_early || !self.is_complete;
        lacks_requests || !self.origins.unrecorded_nodes.is_empty()
    }

    /// Returns the number of its writes of single keys, including those that are skipped.
    pub fn writes(&self) -> usize {
        let replayed = self.steps.iter().filter(|step| !matches!(step.operation.op, Op::Read(_)));
        let skipped = self.skipped_requests.get(OTHER_WRITES).copied().unwrap_or(0);
        replayed.count().saturating_add(usize::try_from(skipped).unwrap_or(usize::MAX))
    }

    /// Returns its duration.
    pub fn duration(&self) -> Duration {
        let last = self.steps.last().map_or(Duration::ZERO, |step| step.at);
        last.saturating_add(Duration::from_millis(1))
    }

    /// Returns a fingerprint of the operations: two traces that differ in any operation have
    /// different ones.
    pub fn fingerprint(&self) -> String {
        let mut hash = Xxh3::new();
        for Step { at, site, operation: ChosenOperation { op, pick, bytes } } in &self.steps {
            hash.update(&at.as_nanos().to_le_bytes());
            hash.update(op.kind().as_bytes());
            for number in [*site, op.key(), *pick, u64::try_from(*bytes).unwrap_or(u64::MAX)] {
                hash.update(&number.to_le_bytes());
            }
        }
        format!("{:016x}", hash.digest())
    }

    /// Returns the operations per second.
    #[allow(clippy::cast_precision_loss, reason = "there are far fewer than a float counts")]
    pub fn rate(&self) -> f64 {
        self.steps.len() as f64 / self.duration().as_secs_f64()
    }

    /// Returns the share of reads.
    #[allow(clippy::cast_precision_loss, reason = "there are far fewer than a float counts")]
    pub fn reads(&self) -> f64 {
        let reads =
            self.steps.iter().filter(|step| matches!(step.operation.op, Op::Read(_))).count();
        reads as f64 / self.steps.len().max(1) as f64
    }

    /// Returns the intended starts of its operations, each with its site.
    pub fn plan(&self) -> Vec<Arrival> {
        self.steps.iter().map(|step| Arrival { at: step.at, site: step.site }).collect()
    }
}

fn nothing_to_replay(reader: &TraceReader) -> TraceError {
    let skipped: Vec<_> = reader.skipped_requests.keys().map(String::as_str).collect();
    let skipped = if skipped.is_empty() { "nothing".to_owned() } else { skipped.join(", ") };
    let advice = match reader.linearizable_requests.is_empty() {
        true => "",
        false => "; take linearizable, since no eventual mode serves these requests",
    };
    TraceError::Empty(format!("the trace has no reads and writes of keys: {skipped}{advice}"))
}

/// Describes which requests of a trace are replayed and which are not.
impl fmt::Display for Replay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.duration().as_secs_f64();
        write!(
            f,
            "The trace is of the namespace \"{}\" ({}): {} requests to {} keys in {seconds:.1} s, {:.0} % \
             reads, replayed as {}.",
            self.head.namespace,
            self.head.mode.as_deref().unwrap_or("of unknown mode"),
            self.steps.len(),
            self.keys,
            self.reads() * 100.0,
            self.workload,
        )?;
        for (op, many) in &self.skipped_requests {
            write!(f, " Not replayed: {many} {op}.")?;
        }
        if !self.patch_kinds.is_empty() && self.workload == Workload::YcsbF {
            f.write_str(" Its patches are replayed as a read and a conditional write, which is slower than a patch.")?;
        }
        let rewrites =
            self.puts_after_reads.several_writers + self.puts_after_reads.unknown_writers;
        if rewrites > 0 && self.workload == Workload::YcsbF {
            write!(
                f,
                " {rewrites} unconditional puts are replayed as read-modify-write, with If-Match in the \
                 linearizable modes."
            )?;
        }
        f.write_str(match self.origins.source {
            SiteSource::Nodes => "",
            SiteSource::Hosts => " The sites are assumed: the clients' hosts are spread over them.",
            SiteSource::Connections => {
                " The sites are assumed: the connections are spread over them."
            }
        })?;
        if !self.origins.unrecorded_nodes.is_empty() {
            write!(f, " The nodes {:?} were not recorded.", self.origins.unrecorded_nodes)?;
        }
        if self.missed > 0 {
            write!(f, " {} requests are missing in the recording.", self.missed)?;
        }
        if self.node_ended_early {
            f.write_str(
                " A node disconnected or reached --records, so some of its requests may be missing.",
            )?;
        }
        if !self.is_complete {
            f.write_str(" The recording was cut off.")?;
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests;
