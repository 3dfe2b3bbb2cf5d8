//! Watches: a stream of changes that survives the loss of connections and nodes.
//!
//! Promises: after a failure the watch resumes at another endpoint from its position, and each
//! change is returned exactly once, in the order of its group. Gaps are reported:
//! [`Event::Restarted`] when the watch had to start over before it had a position, and
//! [`ClientError::Gone`](crate::ClientError::Gone), with the cursor from which a new watch may start, when the required
//! history is gone. Does not promise: any order between changes of different groups.
//!
//! In an eventual namespace, each changed key is returned at least once, with its present state.
//!
//! ```no_run
//! # mod tetrarch { pub use ::tetrarch_client as client; pub use ::{tetrarch_runtime as runtime, tetrarch_wire as wire}; }
//! use futures_util::StreamExt;
//! use tetrarch::client::{Client, ClientError, Event, Since, WatchRequest};
//!
//! # async fn tour(client: Client) -> Result<(), ClientError> {
//! let request = WatchRequest { prefix: "users/".into(), initial: true, ..WatchRequest::default() };
//! let mut events = std::pin::pin!(client.watch("default", request.clone()));
//! while let Some(event) = events.next().await {
//!     match event {
//!         Ok(Event::Change(change)) => println!("{:?} {:?}", change.kind, change.row.key),
//!         Ok(Event::Restarted) => println!("forget all rows; they follow again"),
//!         Ok(Event::Synced { .. } | Event::Bookmark { .. }) => {}
//!         Err(ClientError::Gone { restart, .. }) => {
//!             println!("read all keys again, then watch since {restart:?}");
//!         }
//!         Err(error) => return Err(error),
//!     }
//! }
//! # Ok(()) }
//! ```

mod reconnect;
mod status;
mod units;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use serde::Deserialize;

use super::encoding::{Query, space_path};
use super::row::{Fields, Row};
use super::{Client, ReadMode};
pub(crate) use reconnect::ReceiveOptions;
use status::Report;
pub(crate) use status::StatusSender;
pub use status::{StaleView, Watch, WatchStatus};
pub use units::Unit;

/// The start of a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Since {
    /// New changes only.
    #[default]
    Now,
    /// The oldest change that is kept.
    Start,
    /// The changes after this cursor.
    Cursor(String),
}

/// The range of a watch and the events to return.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchRequest {
    /// Only keys that begin with this.
    pub prefix: Bytes,
    /// Only keys from this one on.
    pub start: Option<Bytes>,
    /// Only keys before this one.
    pub end: Option<Bytes>,
    /// The start of the watch.
    pub since: Since,
    /// Whether to return the existing rows first.
    pub initial: bool,
    /// Whether to return the previous row of a changed key.
    pub previous: bool,
    /// Only these kinds of changes; all when empty.
    pub kinds: Vec<ChangeKind>,
    /// How long all endpoints may fail before the watch ends; unlimited when absent.
    pub patience: Option<Duration>,
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// It was written.
    Put,
    /// It was removed.
    Delete,
    /// Its lease ended.
    Expire,
}

impl ChangeKind {
    /// The kind's name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Expire => "expire",
        }
    }

    fn of(name: &str) -> Option<Self> {
        [Self::Put, Self::Delete, Self::Expire].into_iter().find(|kind| kind.name() == name)
    }
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The kind.
    pub kind: ChangeKind,
    /// The key with its new row.
    pub row: Row,
    /// The previous row, if requested.
    pub previous: Option<Row>,
    /// The group of the key.
    pub group: u64,
    /// The change's index in the group's log.
    pub index: u64,
    /// The change's position among those with the same index.
    pub seq: u64,
    /// Whether this is an existing row from the start of the watch and not a change.
    pub initial: bool,
    /// The cursor from which to resume after this change.
    pub cursor: Option<String>,
}

/// An event of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "most events are the large variant")]
pub enum Event {
    /// A key changed.
    Change(Change),
    /// All existing rows have been returned.
    Synced {
        /// The cursor from which to resume.
        cursor: Option<String>,
    },
    /// There was no change for a while.
    Bookmark {
        /// The cursor from which to resume.
        cursor: String,
    },
    /// The connection broke before the watch had a position. With `initial` all existing rows
    /// follow again; without it, changes between the two connections were missed.
    ///
    /// In an eventual namespace it also means that no node that responds has all writes that the watch has
    /// shown. With `initial` all rows follow again. Without it the watch goes on with the changes of another
    /// node, and rows that it has returned may differ from those of that node.
    Restarted,
}

/// An event, or the end of a unit with its cursor.
#[allow(clippy::large_enum_variant, reason = "most are the large variant")]
enum Received {
    Event(Event),
    Commit(String),
}

#[derive(Deserialize)]
struct Line {
    #[serde(rename = "type")]
    kind: String,
    cursor: Option<String>,
    #[serde(default)]
    group: u64,
    #[serde(default)]
    index: u64,
    #[serde(default)]
    seq: u64,
    #[serde(default)]
    initial: bool,
    previous: Option<Row>,
    reason: Option<String>,
    stale: Option<bool>,
    age_ms: Option<u64>,
    #[serde(flatten)]
    fields: Fields,
}

/// The position of a watch.
#[derive(Debug, Default)]
struct Position {
    cursor: Option<String>,
    /// The newest returned change of each group. A cursor may precede changes of an entry that were
    /// already returned.
    returned: BTreeMap<u64, (u64, u64)>,
    /// Whether existing rows are still being returned.
    returns_existing: bool,
    /// The cursor with which a node ended the watch among the existing rows; the rest follows it.
    rest_of_existing: Option<String>,
    /// Whether the changes come in units, and so not in the order of their groups.
    has_units: bool,
    /// Whether the last try to read the existing rows has taken longer than the history.
    was_too_slow: bool,
    /// What the last line has said about the returned rows, until the status has it.
    report: Option<Report>,
}

/// Why a connection has no further event.
enum Stop {
    /// The server has ended the watch.
    Ended,
    /// Two tries in a row to read the existing rows have taken longer than the history.
    TooSlow,
    /// A change has no row that can be decoded.
    Malformed,
}

impl Position {
    /// Converts a line to an event; `None` if the line has nothing new. The position never passes a change that is
    /// not returned.
    fn take(&mut self, line: Line) -> Result<Option<Received>, Stop> {
        let cursor = line.cursor.clone();
        let passed = cursor.clone().filter(|_| !line.initial);
        if line.kind == "synced" || (line.kind == "bookmark" && !self.returns_existing) {
            let age = line.age_ms.map(Duration::from_millis);
            self.report = Some(Report { is_stale: line.stale, age });
        }
        let received = match line.kind.as_str() {
            "commit" => Ok(cursor.map(Received::Commit)),
            "synced" => {
                (self.returns_existing, self.was_too_slow) = (false, false);
                Ok(Some(Received::Event(Event::Synced { cursor })))
            }
            "bookmark" => Ok(cursor.map(|cursor| Received::Event(Event::Bookmark { cursor }))),
            "end" => {
                // After other ends the view of the rows is gone.
                let moves = matches!(line.reason.as_deref(), Some("unavailable" | "node_stopping"));
                self.rest_of_existing = cursor.filter(|_| self.returns_existing && moves);
                let is_too_slow =
                    self.returns_existing && line.reason.as_deref() == Some("too_slow");
                let is_repeated = is_too_slow && self.was_too_slow;
                self.was_too_slow |= is_too_slow;
                Err(if is_repeated { Stop::TooSlow } else { Stop::Ended })
            }
            kind => match ChangeKind::of(kind) {
                Some(kind) => Ok(self.change(kind, line)?.map(Received::Event)),
                None => Ok(None),
            },
        };
        if passed.is_some() {
            self.cursor = passed;
        }
        received
    }

    fn change(&mut self, kind: ChangeKind, line: Line) -> Result<Option<Event>, Stop> {
        let row = Row::try_from(line.fields).map_err(|_why| Stop::Malformed)?;
        let position = (line.index, line.seq);
        if !line.initial && !self.has_units {
            if self.returned.get(&line.group).is_some_and(|newest| *newest >= position) {
                return Ok(None);
            }
            self.returned.insert(line.group, position);
        }
        Ok(Some(Event::Change(Change {
            kind,
            row,
            previous: line.previous,
            group: line.group,
            index: line.index,
            seq: line.seq,
            initial: line.initial,
            cursor: line.cursor,
        })))
    }

    /// Whether the watch can resume from its position.
    fn is_known(&self) -> bool {
        self.cursor.is_some() && !self.returns_existing
    }
}

impl WatchRequest {
    /// Watches one key, from now on.
    pub fn of_key(key: impl Into<Bytes>) -> Self {
        let start = key.into();
        // The smallest key that is greater.
        let end = [&start[..], &[0]].concat().into();
        Self { start: Some(start), end: Some(end), ..Self::default() }
    }

    fn path(&self, ns: &str, position: &Position, read: ReadMode) -> String {
        let mut query = Query::after(format!("{}/watch", space_path(ns)));
        if !self.prefix.is_empty() {
            query.add_bytes("prefix", &self.prefix);
        }
        if let Some(start) = &self.start {
            query.add_bytes("start", start);
        }
        if let Some(end) = &self.end {
            query.add_bytes("end", end);
        }
        let known = position.cursor.as_ref().filter(|_| position.is_known());
        match (known.or(position.rest_of_existing.as_ref()), &self.since) {
            (Some(cursor), _) => query.add("since", cursor),
            (_, Since::Cursor(cursor)) => query.add("since", cursor),
            (_, Since::Start) => query.add("since", "start"),
            (_, Since::Now) => query.add("since", "now"),
        }
        if position.returns_existing && position.rest_of_existing.is_none() {
            query.add("initial", "1");
        }
        if position.has_units {
            query.add("units", "1");
        }
        if read.accepts_stale() {
            read.add_to(&mut query);
        }
        if self.previous {
            query.add("prev", "1");
        }
        if !self.kinds.is_empty() {
            let kinds: Vec<_> = self.kinds.iter().map(|kind| kind.name()).collect();
            query.add("kinds", kinds.join(","));
        }
        query.path()
    }
}

impl Client {
    /// Watches the changes of a namespace. The stream ends only after an error, which is final: a failure of its first
    /// connection, or later a permanent error of a node. It retries all others, and is [stale](Watch::is_stale)
    /// meanwhile.
    pub fn watch(&self, ns: &str, request: WatchRequest) -> Watch<Event> {
        let status = StatusSender::new(self, "watch", ns, &request.prefix);
        let options =
            ReceiveOptions { has_units: false, is_continued: false, status: status.clone() };
        let events = self.receive_watch(ns, request, options).try_filter_map(|received| {
            std::future::ready(Ok(match received {
                Received::Event(event) => Some(event),
                Received::Commit(_) => None,
            }))
        });
        Watch { items: Box::pin(events), status }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_watch_asks_for_the_range_of_one_key() {
        let path = WatchRequest::of_key("k").path("default", &Position::default(), ReadMode::Usual);
        assert_eq!(path, "/v1/ns/default/watch?start=k&end=k%00&since=now");
    }
}
