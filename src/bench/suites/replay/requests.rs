//! Collects the requests of a trace, and finds out which modes can serve them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::super::trace_file::{TraceError, is_weak_read};
use crate::limits::{BENCH_KEYS_MAX, BENCH_TRACE_STEPS_MAX, BENCH_VALUE_BYTES_MAX};
use crate::load::workload::{Op, PROFILE_FIELDS, Workload};
use crate::mode::Mode;
use tetrarch_wire::TraceRecord;

/// If at least so many percent of the updates are one kind of patch, only those are replayed.
const DOMINANT_PERCENT: usize = 90;

/// The name under which the remaining updates are counted as skipped.
pub(super) const OTHER_WRITES: &str = "other writes";

/// A read or write of one key.
pub(super) struct Request {
    pub(super) at_us: u64,
    /// The node that received it.
    pub(super) node: u64,
    /// The number of its connection, in the order of first requests. A client may have many.
    pub(super) connection: usize,
    /// The address that it came from, unless that is hashed.
    pub(super) host: Option<IpAddr>,
    pub(super) key: u64,
    pub(super) bytes: usize,
    pub(super) kind: Kind,
    /// Whether it is a read that any replica may serve.
    pub(super) is_weak_read: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    /// A put without a condition or context.
    Put,
    /// A deletion without a condition or context.
    Delete,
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
            ("patch", Some("add" | "add-fraction")) => Self::Add,
            ("patch", Some("set-add")) => Self::PutIn,
            ("patch", Some("set-remove")) => Self::TakeOut,
            ("patch", Some("merge" | "fields")) => Self::Field,
            ("patch", _) => Self::Rewrite,
            ("put" | "delete", _) if was_read => Self::Rewrite,
            ("put", _) => Self::Put,
            ("delete", _) => Self::Delete,
            _ => return None,
        })
    }

    /// Returns the workload whose changes are all of this kind.
    const fn workload(self) -> Option<Workload> {
        match self {
            Self::Read => None,
            Self::Put | Self::Delete | Self::Rewrite => Some(Workload::YcsbF),
            Self::Add => Some(Workload::Counter),
            Self::PutIn | Self::TakeOut => Some(Workload::Cart),
            Self::Field => Some(Workload::Profile),
        }
    }

    /// Returns whether a workload replays requests of this kind. That of read-modify-writes replays all.
    pub(super) fn is_replayed_in(self, workload: Workload) -> bool {
        workload == Workload::YcsbF || self.workload().is_none_or(|own| own == workload)
    }

    pub(super) const fn op(self, workload: Workload, key: u64, site: u64) -> Op {
        match (self, workload) {
            (Self::Read, _) => Op::Read(key),
            (Self::Add, Workload::Counter) => Op::Add(key),
            (Self::PutIn, Workload::Cart) => Op::PutIn(key),
            (Self::TakeOut, Workload::Cart) => Op::TakeOut(key),
            (Self::Field, Workload::Profile) => Op::SetField(key, site % PROFILE_FIELDS),
            (Self::Put | Self::Delete, _) => Op::Write(key),
            _ => Op::Rewrite(key),
        }
    }
}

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
        (_, Some("add-fraction")) => Some("additions of fractions"),
        (_, Some("max" | "min" | "append" | "json-patch")) => Some("patches that no CRDT has"),
        _ => None,
    }
}

/// The requests of a trace, while it is being read.
#[derive(Default)]
pub(super) struct TraceReader {
    pub(super) requests: Vec<Request>,
    /// The number of requests at each node, including those that cannot be replayed.
    pub(super) requests_by_node: BTreeMap<u64, u64>,
    /// The number of each key.
    pub(super) keys: BTreeMap<String, u64>,
    pub(super) skipped_requests: BTreeMap<String, u64>,
    pub(super) linearizable_requests: BTreeMap<&'static str, u64>,
    pub(super) patch_kinds: BTreeSet<String>,
    /// The number of each connection, by its node and the address of its client.
    connections: BTreeMap<(u64, String), usize>,
    /// The CRDTs that its patches belong to.
    patched_types: BTreeSet<Mode>,
    has_puts: bool,
}

impl TraceReader {
    /// Returns the workload of the replay, and counts the few updates that do not fit it as skipped.
    pub(super) fn select_workload(&mut self) -> Workload {
        let updates = || self.requests.iter().filter_map(|request| request.kind.workload());
        let all = updates().count();
        let patches = [Workload::Counter, Workload::Cart, Workload::Profile]
            .map(|workload| (workload, updates().filter(|other| *other == workload).count()));
        let dominant =
            patches.into_iter().find(|(_, many)| many * 100 >= DOMINANT_PERCENT * all.max(1));
        let Some((workload, many)) = dominant else { return Workload::YcsbF };
        if many < all {
            self.skipped_requests.insert(OTHER_WRITES.to_owned(), (all - many) as u64);
        }
        workload
    }

    pub(super) fn eventual_modes(&self) -> Vec<Mode> {
        match Vec::from_iter(self.patched_types.iter().copied())[..] {
            [] => vec![Mode::Lww, Mode::LwwAck2, Mode::Mv],
            [only] if only != Mode::Counter || !self.has_puts => vec![only],
            _ => Vec::new(),
        }
    }

    pub(super) fn take(&mut self, record: &TraceRecord) -> Result<(), TraceError> {
        let node = record.node.unwrap_or(0);
        *self.requests_by_node.entry(node).or_default() += 1;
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
            Kind::Read | Kind::Put | Kind::Delete | Kind::Rewrite => None,
        });
        self.has_puts |= record.op == "put";
        self.patch_kinds.extend(record.kind.clone().filter(|_| record.op == "patch"));
        let next_key = self.keys.len() as u64;
        let key = *self.keys.entry(name).or_insert(next_key);
        if key >= BENCH_KEYS_MAX || self.requests.len() >= BENCH_TRACE_STEPS_MAX {
            return Err(TraceError::Empty(format!(
                "the trace has more than {BENCH_TRACE_STEPS_MAX} requests or {BENCH_KEYS_MAX} keys: \
                 record a shorter one"
            )));
        }
        let address = record.client.clone().unwrap_or_default();
        let host = address.parse::<SocketAddr>().ok().map(|socket| socket.ip());
        let next_connection = self.connections.len();
        let connection = *self.connections.entry((node, address)).or_insert(next_connection);
        let bytes = usize::try_from(record.bytes).unwrap_or(usize::MAX);
        self.requests.push(Request {
            at_us: record.at_us,
            node,
            connection,
            host,
            key,
            bytes: bytes.clamp(16, BENCH_VALUE_BYTES_MAX),
            kind,
            is_weak_read: is_weak_read(record),
        });
        Ok(())
    }
}
