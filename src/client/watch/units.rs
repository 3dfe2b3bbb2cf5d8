//! Watches that return whole transactions.
//!
//! Promises: a unit is returned only when it is complete, also if its changes came over several connections.

use async_stream::stream;
use futures_util::{Stream, StreamExt};

use super::{Change, Event, ReceiveOptions, Received, StatusSender, Watch, WatchRequest};
use crate::error::problem_of;
use crate::limits::CLIENT_UNIT_BYTES_MAX;
use crate::row::Row;
use crate::{Client, ClientError};
use tetrarch_wire::Outcome;

/// Changes after which a copy of the watched keys has no part of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unit {
    /// The changes, to be applied in this order. They have no cursors of their own. A unit without changes brings a
    /// fresh cursor, about once a second.
    pub changes: Vec<Change>,
    /// The cursor from which [`Client::watch_units`] resumes after this unit.
    pub cursor: String,
    /// Whether the changes are the whole state: clear the copy first.
    pub is_initial: bool,
}

/// The unit that is being received.
#[derive(Default)]
struct Pending {
    changes: Vec<Change>,
    bytes: usize,
    is_initial: bool,
}

impl Client {
    /// Watches a linearizable namespace in units of whole transactions. The changes of each key are in order, those of
    /// a group are not. The stream ends only after an error, which is final; after [`ClientError::Gone`], watch again
    /// with [`WatchRequest::initial`].
    ///
    /// ```no_run
    /// # use futures_util::TryStreamExt;
    /// # use tetrarch_client::{ChangeKind, Client, ClientError, WatchRequest};
    /// # async fn mirror(client: Client) -> Result<(), ClientError> {
    /// let request = WatchRequest { prefix: "db/".into(), initial: true, ..WatchRequest::default() };
    /// let mut units = std::pin::pin!(client.watch_units("default", request));
    /// let mut copy = std::collections::BTreeMap::new();
    /// while let Some(unit) = units.try_next().await? {
    ///     for change in unit.changes {
    ///         match change.kind {
    ///             ChangeKind::Put => copy.insert(change.row.key, change.row.value),
    ///             ChangeKind::Delete | ChangeKind::Expire => copy.remove(&change.row.key),
    ///         };
    ///     }
    ///     println!("consistent: {copy:?}");
    /// }
    /// # Ok(()) }
    /// ```
    pub fn watch_units(&self, ns: &str, request: WatchRequest) -> Watch<Unit> {
        let status = StatusSender::new(self, "watch", ns, &request.prefix);
        let options =
            ReceiveOptions { has_units: true, is_continued: false, status: status.clone() };
        Watch { items: Box::pin(self.receive_units(ns, request, options)), status }
    }

    /// Returns the units of a watch. If the namespace has none, each change after the initial state is one.
    pub(crate) fn receive_units(
        &self,
        ns: &str,
        request: WatchRequest,
        options: ReceiveOptions,
    ) -> impl Stream<Item = Result<Unit, ClientError>> + Send + use<> {
        let has_units = options.has_units;
        let mut pending = Pending { is_initial: request.initial, ..Pending::default() };
        let (env, outage_max) = (self.inner.env.clone(), request.patience);
        // A load that starts over makes progress only once it gets further than before.
        let (mut most_bytes, mut progress_at) = (0, env.clock.now());
        let mut received = Box::pin(self.receive_watch(ns, request, options));
        stream! {
            while let Some(next) = received.next().await {
                if pending.is_initial && matches!(next, Ok(Received::Event(Event::Restarted))) {
                    let now = env.clock.now();
                    if pending.bytes > most_bytes {
                        (most_bytes, progress_at) = (pending.bytes, now);
                    } else if outage_max.is_some_and(|max| now.since(progress_at) >= max) {
                        let detail = "each connection broke before all keys had arrived: check network and proxies";
                        yield Err(ClientError::not_applied(503, "unavailable", detail));
                        return;
                    }
                }
                match next.and_then(|next| pending.take(next, has_units)) {
                    Ok(Some(unit)) => yield Ok(unit),
                    Ok(None) => {}
                    Err(error) => {
                        yield Err(error);
                        return;
                    }
                }
            }
        }
    }
}

impl Pending {
    /// Returns the unit that an event completes.
    fn take(&mut self, received: Received, has_units: bool) -> Result<Option<Unit>, ClientError> {
        let cursor = match received {
            Received::Commit(cursor) => Some(cursor),
            Received::Event(Event::Synced { cursor }) => cursor,
            Received::Event(Event::Bookmark { cursor }) => {
                (self.changes.is_empty() && !self.is_initial).then_some(cursor)
            }
            Received::Event(Event::Change(change)) => {
                let is_unit = !has_units && !self.is_initial;
                let cursor = is_unit.then(|| change.cursor.clone().unwrap_or_default());
                self.add(change)?;
                cursor
            }
            Received::Event(Event::Restarted) if self.is_initial => {
                (self.changes, self.bytes) = (Vec::new(), 0);
                None
            }
            Received::Event(Event::Restarted) => {
                let detail =
                    "the connection broke before the watch had a cursor, so changes may be missing";
                let problem = problem_of(410, "history_trimmed", detail, Outcome::NotApplied);
                return Err(ClientError::Gone { problem: Box::new(problem), restart: None });
            }
        };
        Ok(cursor.map(|cursor| {
            let Self { changes, is_initial, .. } = std::mem::take(self);
            Unit { changes, cursor, is_initial }
        }))
    }

    fn add(&mut self, change: Change) -> Result<(), ClientError> {
        let bytes = |row: &Row| row.key.len() + row.value.as_deref().map_or(0, <[u8]>::len);
        self.bytes +=
            size_of::<Change>() + bytes(&change.row) + change.previous.as_ref().map_or(0, bytes);
        if self.bytes > CLIENT_UNIT_BYTES_MAX {
            let detail = format!(
                "a unit of the watch exceeds this client's limit of {CLIENT_UNIT_BYTES_MAX} bytes: \
                 watch fewer keys"
            );
            return Err(ClientError::not_applied(413, "too_large", &detail));
        }
        self.changes.push(Change { cursor: None, ..change });
        Ok(())
    }
}
