//! The history of a run, in Jepsen's terms.
//!
//! Checkers, reports and other tools read only the history: a list of events, each an invocation or
//! a completion, in the order of one monotonic clock.
//!
//! Promises: a process has at most one open operation; a completion follows its invocation with the
//! same process and `f`; `fail` means that the operation certainly had no effect, `info` that this
//! is unknown (it may take effect at any later time; its process does nothing more).

mod edn;
pub mod faults;
mod jsonl;
mod recorder;
mod scanner;
mod value;

#[cfg(test)]
pub(crate) mod test_builder;

#[cfg(test)]
pub(crate) mod test_script;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

pub use edn::put_event;
pub use recorder::Recorder;
pub use value::Value;

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// The start of an operation.
    Invoke,
    /// The operation took effect.
    Ok,
    /// The operation certainly had no effect.
    Fail,
    /// The outcome is unknown, or the event belongs to the nemesis.
    Info,
}

impl Kind {
    /// Returns its word in files.
    pub fn name(self) -> &'static str {
        match self {
            Self::Invoke => "invoke",
            Self::Ok => "ok",
            Self::Fail => "fail",
            Self::Info => "info",
        }
    }

    /// Parses its word, with or without a colon.
    pub fn named(word: &str) -> Option<Self> {
        let word = word.strip_prefix(':').unwrap_or(word);
        [Self::Invoke, Self::Ok, Self::Fail, Self::Info]
            .into_iter()
            .find(|kind| kind.name() == word)
    }
}

/// Why a file cannot be read as a history.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file cannot be read.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The file has another content.
    #[error("line {line}: {why}")]
    Malformed {
        /// The line, from 1.
        line: u64,
        /// The error.
        why: String,
    },
}

/// The `f` of events that record the response to a repeated write. They are listed as events of the
/// nemesis, since a repeat is no operation: other tools ignore these events.
pub const REPEAT: &str = "repeat";

/// The process of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Process {
    /// A client; after `info` its number is never used again.
    Client(u64),
    /// The nemesis.
    Nemesis,
}

/// The position of a response in its group's log, from the headers `KV-Group` and `KV-Index`: for a
/// write the index of its entry, for a read the index that it reflects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LogPosition {
    /// The group.
    pub group: u64,
    /// The index in its log.
    pub index: u64,
}

/// An event of the history.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// Its position in the history, from 0 without gaps.
    pub index: u64,
    /// Nanoseconds since the run began.
    pub time: u64,
    /// The kind of the event.
    pub kind: Kind,
    /// The process.
    pub process: Process,
    /// The operation: `read`, `write`, `cas`, `txn`, `add`, `kill`, …
    pub f: String,
    /// Its argument or result, in the form that Jepsen's checkers expect for this `f`. Workloads
    /// with many keys use `[key value]`, as jepsen.independent does.
    pub value: Value,
    /// On completions: the node that received the request, from 1.
    pub node: Option<u32>,
    /// On `ok` completions with a response of a group: its log position.
    pub log_position: Option<LogPosition>,
    /// On `fail` and `info`: the server's `code`, or the transport error.
    pub error: Option<String>,
    /// Further values for the checkers of the workload, by name (`etag`, `token`, `age-ms`, …).
    pub extra: BTreeMap<String, Value>,
}

/// A complete history, in the order of the indexes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct History {
    /// All events.
    pub events: Vec<Event>,
}

/// An invocation with its completion, if there is one.
#[derive(Clone, Copy, Debug)]
pub struct Operation<'a> {
    /// The invocation.
    pub invoke: &'a Event,
    /// The completion; `None` when the history ends before, which counts as `info`.
    pub complete: Option<&'a Event>,
}

impl Operation<'_> {
    /// Returns how the operation ended; an open one counts as `info`.
    pub fn kind(&self) -> Kind {
        self.complete.map_or(Kind::Info, |event| event.kind)
    }
}

impl History {
    /// Reads a file of either format: a file that begins with `{"` or `[{"` is JSON.
    ///
    /// # Errors
    ///
    /// When the file cannot be read or is not a history.
    pub fn read(path: &Path) -> Result<Self, ReadError> {
        let mut file = BufReader::new(File::open(path)?);
        let json = {
            let mut signs = file
                .fill_buf()?
                .iter()
                .copied()
                .filter(|byte| !byte.is_ascii_whitespace() && *byte != b'[');
            signs.next() == Some(b'{') && signs.next() == Some(b'"')
        };
        if json { Self::read_jsonl(file) } else { Self::read_edn(file) }
    }

    /// Returns the operations of the clients in the order of their invocations.
    pub fn operations(&self) -> Vec<Operation<'_>> {
        let mut open: BTreeMap<Process, usize> = BTreeMap::new();
        let mut operations: Vec<Operation<'_>> = Vec::new();
        for event in &self.events {
            if event.process == Process::Nemesis {
                continue;
            }
            if event.kind == Kind::Invoke {
                open.insert(event.process, operations.len());
                operations.push(Operation { invoke: event, complete: None });
            } else if let Some(position) = open.remove(&event.process)
                && let Some(operation) = operations.get_mut(position)
            {
                operation.complete = Some(event);
            }
        }
        operations
    }

    /// Returns the events of the nemesis, in order.
    pub fn nemesis(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(|event| event.process == Process::Nemesis && event.f != REPEAT)
    }

    /// Returns the events that record responses to repeated writes.
    pub fn repeats(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(|event| event.process == Process::Nemesis && event.f == REPEAT)
    }
}
