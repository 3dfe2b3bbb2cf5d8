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
//! | anything else | writes; those with a condition or context, and patches, read first | linearizable, lww, mv |
//!
//! Promises: the same trace gives the same operations; operations that cannot be replayed (lists,
//! batches, transactions, watches, locks) are counted by name and reported. A deletion is replayed
//! as a write, which has the same conflicts with concurrent writes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::BufRead;
use std::str::FromStr;
use std::time::Duration;

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::trace_file::{NODE_DISCONNECTED, TraceError, TraceSummary, read};
use crate::arrivals::Arrival;
use crate::limits::{BENCH_KEYS_MAX, BENCH_TRACE_STEPS_MAX, BENCH_VALUE_BYTES_MAX};
use crate::load::operations::ChosenOperation;
use crate::load::workload::{Op, PROFILE_FIELDS, Workload};
use crate::mode::Mode;
use tetrarch_wire::{TraceHead, TraceRecord};

/// What determines the site of a replayed request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sites {
    /// The node that received the request, if any key was used at several nodes; otherwise the
    /// client.
    #[default]
    Auto,
    /// The node that received the request.
    Node,
    /// The client's connection.
    Client,
}

impl FromStr for Sites {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            "auto" => Ok(Self::Auto),
            "node" => Ok(Self::Node),
            "client" => Ok(Self::Client),
            _ => Err(format!("\"{name}\" is not one of auto, node, client")),
        }
    }
}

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
    /// The unconditional puts whose client had just read that key.
    pub puts_after_reads: usize,
    /// The time from its first request to its last, as it was recorded.
    pub recorded: Duration,
    /// The number of requests that the recording missed.
    pub missed: u64,
    /// Whether the recording is complete.
    pub is_complete: bool,
    /// Whether a node disconnected during the recording.
    pub node_disconnected: bool,
    /// Whether clients instead of nodes determine the sites, because each key was used at only one
    /// node.
    pub by_leaders: bool,
}

/// A request, while the trace is being read.
struct RawStep {
    at_us: u64,
    node: u64,
    /// The number of the client, in the order of first requests.
    client: u64,
    key: u64,
    bytes: usize,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    Write,
    /// A write after a read.
    Rewrite,
    Add,
    PutIn,
    TakeOut,
    Field,
}

impl Kind {
    /// Returns `None` for a request that cannot be replayed.
    fn of(record: &TraceRecord) -> Option<Self> {
        let was_read =
            record.if_match.is_some() || record.if_none_match.is_some() || record.context.is_some();
        Some(match (record.op.as_str(), record.kind.as_deref()) {
            ("get" | "head", _) => Self::Read,
            ("patch", Some("add")) => Self::Add,
            ("patch", Some("set-add")) => Self::PutIn,
            ("patch", Some("set-remove")) => Self::TakeOut,
            ("patch", Some("merge" | "fields")) => Self::Field,
            ("patch", _) => Self::Rewrite,
            ("put" | "delete", _) if was_read => Self::Rewrite,
            ("put" | "delete", _) => Self::Write,
            _ => return None,
        })
    }

    /// Returns the workload whose changes are all of this kind.
    const fn workload(self) -> Option<Workload> {
        match self {
            Self::Read => None,
            Self::Write | Self::Rewrite => Some(Workload::YcsbF),
            Self::Add => Some(Workload::Counter),
            Self::PutIn | Self::TakeOut => Some(Workload::Cart),
            Self::Field => Some(Workload::Profile),
        }
    }

    const fn op(self, workload: Workload, key: u64, site: u64) -> Op {
        match (self, workload) {
            (Self::Read, _) => Op::Read(key),
            (Self::Add, Workload::Counter) => Op::Add(key),
            (Self::PutIn, Workload::Cart) => Op::PutIn(key),
            (Self::TakeOut, Workload::Cart) => Op::TakeOut(key),
            (Self::Field, Workload::Profile) => Op::SetField(key, site % PROFILE_FIELDS),
            (Self::Write, _) => Op::Write(key),
            _ => Op::Rewrite(key),
        }
    }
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
        let TraceSummary { head, missed, end } = read(from, |record| reader.take(&record))?;
        // Clients that know the leaders send each request to the leader of its key, which does not
        // show their site.
        let by_leaders =
            by == Sites::Auto && reader.nodes.len() > 1 && !reader.key_at_several_nodes;
        let by_node = match by {
            Sites::Auto => reader.key_at_several_nodes,
            Sites::Node => true,
            Sites::Client => false,
        };
        let (workload, eventual_modes) = (reader.select_workload(), reader.eventual_modes());
        let TraceReader { mut all, nodes, keys, skipped_requests, linearizable_requests, .. } =
            reader;
        all.sort_by_key(|step| step.at_us);
        let begin = all.first().map_or(0, |step| step.at_us);
        let to_step = |step: &RawStep| {
            let origin = if by_node { node_index(&nodes, step.node) } else { step.client };
            let site = 1 + origin % sites.max(1);
            let micros = Duration::from_micros(step.at_us - begin);
            let at = Duration::try_from_secs_f64(micros.as_secs_f64() / speed);
            let op = step.kind.op(workload, step.key, site - 1);
            let operation =
                ChosenOperation { op, pick: xxh3_64(&step.at_us.to_le_bytes()), bytes: step.bytes };
            Step { at: at.unwrap_or(Duration::MAX), site, operation }
        };
        let steps: Vec<Step> = all.iter().map(to_step).collect();
        if steps.is_empty() {
            let skipped: Vec<_> = skipped_requests.keys().map(String::as_str).collect();
            let skipped =
                if skipped.is_empty() { "nothing".to_owned() } else { skipped.join(", ") };
            let text = format!("the trace has no reads and writes of keys: {skipped}");
            return Err(TraceError::Empty(text));
        }
        let keys = u64::try_from(keys.len()).unwrap_or(u64::MAX);
        let is_complete = end.is_some();
        let node_disconnected = end.is_some_and(|end| end.end == NODE_DISCONNECTED);
        Ok(Self {
            head,
            workload,
            steps,
            keys,
            skipped_requests,
            linearizable_requests,
            eventual_modes,
            patch_kinds: reader.patch_kinds,
            puts_after_reads: puts_after_reads(&all),
            recorded: Duration::from_micros(all.last().map_or(0, |step| step.at_us) - begin),
            missed,
            is_complete,
            node_disconnected,
            by_leaders,
        })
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

fn puts_after_reads(steps: &[RawStep]) -> usize {
    let mut previous = BTreeMap::new();
    let follows_read = |step: &&RawStep| {
        let before = previous.insert(step.client, (step.kind, step.key));
        step.kind == Kind::Write && before == Some((Kind::Read, step.key))
    };
    steps.iter().filter(follows_read).count()
}

/// Returns the index of a node among those of the trace.
fn node_index(nodes: &BTreeSet<u64>, node: u64) -> u64 {
    u64::try_from(nodes.range(..node).count()).unwrap_or(0)
}

#[derive(Default)]
struct TraceReader {
    all: Vec<RawStep>,
    nodes: BTreeSet<u64>,
    clients: BTreeMap<String, u64>,
    /// The number of each key, and the first node that received a request for it.
    keys: BTreeMap<String, (u64, u64)>,
    /// Whether more than one node received requests for the same key.
    key_at_several_nodes: bool,
    skipped_requests: BTreeMap<String, u64>,
    linearizable_requests: BTreeMap<&'static str, u64>,
    /// The CRDTs that its patches belong to.
    patched_types: BTreeSet<Mode>,
    has_puts: bool,
    patch_kinds: BTreeSet<String>,
}

/// If at least so many percent of the updates are one kind of patch, only those are replayed.
const DOMINANT_PERCENT: usize = 90;

/// Returns the name of a request that only a linearizable namespace serves.
fn linearizable_request(record: &TraceRecord) -> Option<&'static str> {
    let has_condition = record.if_match.is_some() || record.if_none_match.is_some();
    match (record.op.as_str(), record.kind.as_deref()) {
        _ if matches!(record.read.as_deref(), Some("linearizable" | "bounded")) => {
            Some("linearizable or bounded reads")
        }
        ("txn", _) => Some("transactions"),
        ("lock", _) => Some("lock requests"),
        ("put" | "delete" | "patch", _) if has_condition => Some("conditional writes"),
        (_, Some("max" | "min" | "append" | "json-patch")) => Some("patches that no CRDT has"),
        _ => None,
    }
}

impl TraceReader {
    /// Returns the workload of the replay, and skips the few updates that do not fit it.
    fn select_workload(&mut self) -> Workload {
        let updates = || self.all.iter().filter_map(|step| step.kind.workload());
        let (all, of) = (updates().count(), |kind| updates().filter(|it| *it == kind).count());
        let patches = [Workload::Counter, Workload::Cart, Workload::Profile].map(|it| (it, of(it)));
        let dominant =
            patches.into_iter().find(|(_, many)| many * 100 >= DOMINANT_PERCENT * all.max(1));
        let Some((workload, many)) = dominant else { return Workload::YcsbF };
        if many < all {
            self.all.retain(|step| step.kind.workload().is_none_or(|it| it == workload));
            self.skipped_requests.insert("other writes".to_owned(), (all - many) as u64);
        }
        workload
    }

    fn eventual_modes(&self) -> Vec<Mode> {
        match Vec::from_iter(self.patched_types.iter().copied())[..] {
            [] => vec![Mode::Lww, Mode::LwwAck2, Mode::Mv],
            [only] if only != Mode::Counter || !self.has_puts => vec![only],
            _ => Vec::new(),
        }
    }

    fn take(&mut self, record: &TraceRecord) -> Result<(), TraceError> {
        if let Some(name) = linearizable_request(record) {
            *self.linearizable_requests.entry(name).or_default() += 1;
        }
        let name = record.key.clone().or(record.key64.clone()).or(record.key_hash.clone());
        let (Some(kind), Some(name)) = (Kind::of(record), name) else {
            *self.skipped_requests.entry(record.op.clone()).or_default() += 1;
            return Ok(());
        };
        self.patched_types.extend(match kind {
            Kind::Add => Some(Mode::Counter),
            Kind::PutIn | Kind::TakeOut => Some(Mode::Set),
            Kind::Field => Some(Mode::Map),
            Kind::Read | Kind::Write | Kind::Rewrite => None,
        });
        self.has_puts |= record.op == "put";
        self.patch_kinds.extend(record.kind.clone().filter(|_| record.op == "patch"));
        let next = |known: usize| u64::try_from(known).unwrap_or(u64::MAX);
        let node = record.node.unwrap_or(0);
        let key = next(self.keys.len());
        let (key, first) = *self.keys.entry(name).or_insert((key, node));
        self.key_at_several_nodes |= first != node;
        if key >= BENCH_KEYS_MAX || self.all.len() >= BENCH_TRACE_STEPS_MAX {
            return Err(TraceError::Empty(format!(
                "the trace has more than {BENCH_TRACE_STEPS_MAX} requests or {BENCH_KEYS_MAX} keys: \
                 record a shorter one"
            )));
        }
        self.nodes.insert(node);
        let client = next(self.clients.len());
        let from = record.client.clone().unwrap_or_default();
        let client = *self.clients.entry(from).or_insert(client);
        let bytes = usize::try_from(record.bytes).unwrap_or(usize::MAX);
        let bytes = bytes.clamp(16, BENCH_VALUE_BYTES_MAX);
        self.all.push(RawStep { at_us: record.at_us, node, client, key, bytes, kind });
        Ok(())
    }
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
        if self.by_leaders {
            f.write_str(
                " Each key was requested at only one node, as with leader routing, so each client counts \
                 as a site (use --sites node to count nodes instead).",
            )?;
        }
        if self.missed > 0 {
            write!(f, " {} requests are missing in the recording.", self.missed)?;
        }
        if self.node_disconnected {
            f.write_str(
                " A node disconnected during the recording, so some of its requests are missing.",
            )?;
        }
        if !self.is_complete {
            f.write_str(" The recording was cut off.")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
