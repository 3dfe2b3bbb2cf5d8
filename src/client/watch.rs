//! Watches: a stream of changes that survives the loss of connections and nodes.
//!
//! Promises: after a failure the watch resumes at another endpoint from its position, and each
//! change is returned exactly once, in the order of its group. Gaps are reported:
//! [`Event::Restarted`] when the watch had to start over before it had a position, and
//! [`ClientError::Gone`], with the cursor from which a new watch may start, when the required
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

mod units;

use std::collections::BTreeMap;
use std::time::Duration;

use async_stream::stream;
use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use serde::Deserialize;

use super::call::Call;
use super::encoding::{Query, space_path};
use super::lines::Lines;
use super::retry_state::BACKOFF;
use super::row::{Fields, Row};
use super::{Client, ClientError};
use crate::limits;
use tetrarch_wire::{KV_CURSOR, NDJSON};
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
    previous: Option<Fields>,
    reason: Option<String>,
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
}

impl Position {
    /// Converts a line to an event. `None`: the line has nothing new; `Err`: the server ends the
    /// watch.
    fn take(&mut self, line: Line) -> Result<Option<Received>, ()> {
        let cursor = line.cursor.clone();
        if cursor.is_some() && !line.initial {
            self.cursor.clone_from(&cursor);
        }
        let event = match line.kind.as_str() {
            "commit" => return Ok(cursor.map(Received::Commit)),
            "synced" => {
                self.returns_existing = false;
                Some(Event::Synced { cursor })
            }
            "bookmark" => cursor.map(|cursor| Event::Bookmark { cursor }),
            "end" => {
                // After other ends the view of the rows is gone.
                let moves = matches!(line.reason.as_deref(), Some("unavailable" | "node_stopping"));
                self.rest_of_existing = cursor.filter(|_| self.returns_existing && moves);
                return Err(());
            }
            kind => ChangeKind::of(kind).and_then(|kind| self.change(kind, line)),
        };
        Ok(event.map(Received::Event))
    }

    fn change(&mut self, kind: ChangeKind, line: Line) -> Option<Event> {
        let position = (line.index, line.seq);
        if !line.initial && !self.has_units {
            if self.returned.get(&line.group).is_some_and(|newest| *newest >= position) {
                return None;
            }
            self.returned.insert(line.group, position);
        }
        Some(Event::Change(Change {
            kind,
            row: line.fields.row()?,
            previous: line.previous.and_then(Fields::row),
            group: line.group,
            index: line.index,
            seq: line.seq,
            initial: line.initial,
            cursor: line.cursor,
        }))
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

    fn path(&self, ns: &str, position: &Position) -> String {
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
    /// Watches the changes of a namespace. The stream ends only after an error, which is final.
    pub fn watch(
        &self,
        ns: &str,
        request: WatchRequest,
    ) -> impl Stream<Item = Result<Event, ClientError>> + Send + 'static {
        self.receive_watch(ns, request, false).try_filter_map(|received| {
            std::future::ready(Ok(match received {
                Received::Event(event) => Some(event),
                Received::Commit(_) => None,
            }))
        })
    }

    /// Receives a watch over as many connections as it needs.
    fn receive_watch(
        &self,
        ns: &str,
        request: WatchRequest,
        has_units: bool,
    ) -> impl Stream<Item = Result<Received, ClientError>> + Send + use<> {
        let (client, ns) = (self.clone(), ns.to_owned());
        let mut position =
            Position { returns_existing: request.initial, has_units, ..Position::default() };
        stream! {
            let (mut begun, mut backoff) = (false, BACKOFF);
            let mut last_line_at = client.inner.env.clock.now();
            loop {
                let lines = client.open_watch(&ns, &request, &mut position, begun).await;
                let now = client.inner.env.clock.now();
                let mut lines = match lines {
                    Ok((lines, restarted)) => {
                        if restarted {
                            backoff.grow();
                            yield Ok(Received::Event(Event::Restarted));
                        } else {
                            backoff = BACKOFF;
                        }
                        begun = true;
                        lines
                    }
                    Err(error) => {
                        let waited = now.since(last_line_at);
                        let in_time = request.patience.is_none_or(|timeout| waited < timeout);
                        if begun && in_time && error.is_transient() {
                            continue;
                        }
                        yield Err(error);
                        return;
                    }
                };
                while let Ok(Some(line)) = lines.next().await {
                    last_line_at = client.inner.env.clock.now();
                    let Ok(line) = serde_json::from_slice::<Line>(&line) else { break };
                    match position.take(line) {
                        Ok(Some(event)) => yield Ok(event),
                        Ok(None) => {}
                        Err(()) => break,
                    }
                }
                // Another endpoint may work better.
                client.inner.selector.back_off(lines.endpoint(), client.inner.env.clock.now());
                client.note_failure(lines.endpoint());
                tokio::time::sleep(backoff.jittered(&client.inner.env.rng)).await;
            }
        }
    }

    /// Connects again from the watch's position. Returns whether the watch had to start over.
    async fn open_watch(
        &self,
        ns: &str,
        request: &WatchRequest,
        position: &mut Position,
        begun: bool,
    ) -> Result<(Lines, bool), ClientError> {
        // In an eventual namespace, only a node that is away may have what the watch has shown.
        let restart = match self.resume_watch(ns, request, position, begun).await {
            Err(ClientError::Refused { problem, .. })
                if problem.code == "session_behind" && problem.restart.is_some() =>
            {
                problem.restart
            }
            resumed => return resumed,
        };
        let (returns_existing, cursor) = (request.initial, restart.filter(|_| !request.initial));
        let has_units = position.has_units;
        let mut fresh = Position { cursor, returns_existing, has_units, ..Position::default() };
        let lines = self.request_watch(ns, request, &mut fresh).await?;
        *position = fresh;
        Ok((lines, true))
    }

    async fn resume_watch(
        &self,
        ns: &str,
        request: &WatchRequest,
        position: &mut Position,
        begun: bool,
    ) -> Result<(Lines, bool), ClientError> {
        if position.rest_of_existing.is_some() {
            match self.request_watch(ns, request, position).await {
                Err(ClientError::Gone { .. }) => position.rest_of_existing = None,
                opened => return Ok((opened?, false)),
            }
        }
        let fixed = matches!(request.since, Since::Start | Since::Cursor(_)) && !request.initial;
        let restarted = begun && !position.is_known() && !fixed;
        if !position.is_known() {
            position.cursor = None;
            position.returned.clear();
        }
        Ok((self.request_watch(ns, request, position).await?, restarted))
    }

    async fn request_watch(
        &self,
        ns: &str,
        request: &WatchRequest,
        position: &mut Position,
    ) -> Result<Lines, ClientError> {
        let path = request.path(ns, position);
        let answer = self.call(Call::read(path).header("accept", NDJSON).stream()).await?;
        position.rest_of_existing = None;
        if position.cursor.is_none() {
            position.cursor = answer.header(KV_CURSOR);
        }
        let lines = Lines::of(answer)?.with_silence_max(limits::CLIENT_WATCH_SILENCE_MAX);
        Ok(lines.with_pools(std::sync::Arc::clone(&self.inner.http.pools)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_watch_uses_parameters_of_every_release() {
        let path = WatchRequest::of_key("k").path("default", &Position::default());
        assert_eq!(path, "/v1/ns/default/watch?start=k&end=k%00&since=now");
    }
}
