//! A copy of the keys with a prefix, which a background task keeps current.
//!
//! The task follows a watch in *units*: batches of changes that never split a transaction. A watch resumes from a
//! *cursor*, which works only while the nodes still have the changes after it, the *history*.
//!
//! Promises: a snapshot never has a part of a transaction, unless it is a stale view that the client has accepted.
//! While the cluster is unavailable, or the copy is loaded
//! again because its history is gone, the last state stays readable. The task ends with the last clone of the mirror,
//! or with an error that a node has declared permanent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt};
use tokio::sync::watch;

use super::retry_state::BACKOFF;
use super::watch::{ReceiveOptions, StatusSender};
use super::{Change, ChangeKind, Client, ClientError, Row, Since, Unit, WatchRequest, WatchStatus};
use crate::limits::CLIENT_MIRROR_BYTES_MAX;
use tetrarch_runtime::{Env, Instant};

const MODE_UNSUPPORTED: &str = "mode_unsupported";
const NOT_LOADED: &str = "not_loaded";
const NAMESPACE_NOT_FOUND: &str = "namespace_not_found";

/// The rows of a [`Mirror`] at one moment, by their whole keys.
pub type Snapshot = Arc<BTreeMap<Bytes, Row>>;

/// A live copy of the keys with a prefix. Clones share the copy.
#[derive(Clone, Debug)]
pub struct Mirror {
    state: watch::Receiver<State>,
    status: WatchStatus,
    env: Env,
}

impl Mirror {
    /// Returns the present rows. If the snapshot is still held at the next change, that change copies the map.
    ///
    /// # Errors
    ///
    /// The error that has ended the mirror, such as a revoked token or a deleted namespace; `not_loaded` before the
    /// first load of [`Client::mirror_in_background`].
    pub fn snapshot(&self) -> Result<Snapshot, ClientError> {
        self.state.borrow().rows.clone()
    }

    /// Waits until the rows have been loaded or changed since the mirror was created, or since this function last
    /// returned. Cancel-safe.
    ///
    /// # Errors
    ///
    /// As [`Mirror::snapshot`].
    pub async fn changed(&mut self) -> Result<(), ClientError> {
        let changed = self.state.changed().await;
        self.snapshot()?;
        changed.map_err(|_closed| stopped())
    }

    /// Waits until the mirror is not [stale](Mirror::is_stale). Cancel-safe.
    ///
    /// # Errors
    ///
    /// The error that has ended the mirror.
    pub async fn wait_current(&self) -> Result<(), ClientError> {
        let (mut state, mut status) = (self.state.clone(), self.status.clone());
        let mut is_running = true;
        loop {
            match self.snapshot() {
                Err(error) if error.code() != Some(NOT_LOADED) => return Err(error),
                Ok(_) if !self.is_stale() => return Ok(()),
                _ if !is_running => return Err(stopped()),
                _ => {}
            }
            is_running = tokio::select! {
                biased;
                changed = state.changed() => changed.is_ok(),
                has_changed = status.changed() => has_changed,
            };
        }
    }

    /// Returns the time since a node last sent changes or a bookmark, which it does about once a second. This shows an
    /// outage, but not a backlog on a slow link.
    ///
    /// If the client [accepts a stale view](Client::with_range_reads), it returns the greatest possible age of the rows
    /// instead, and [`Duration::MAX`] while that is unknown.
    pub fn age(&self) -> Duration {
        let (now, state) = (self.env.clock.now(), self.state.borrow());
        let silence = now.since(state.confirmed_at);
        self.status.reported_age(now).map_or(silence, |age| age.max(silence))
    }

    /// Whether the rows may be out of date: the mirror is not connected, is loading, has a stale view, or has ended.
    pub fn is_stale(&self) -> bool {
        self.status.is_stale() || self.state.borrow().is_loading
    }

    /// Returns the last failure, which the mirror retries unless [`Mirror::snapshot`] returns it too; `None` while it
    /// is connected.
    pub fn error(&self) -> Option<ClientError> {
        self.status.error()
    }

    /// Returns a handle with which a task can wait for outages and their ends.
    pub fn status(&self) -> WatchStatus {
        self.status.clone()
    }
}

fn stopped() -> ClientError {
    ClientError::not_applied(410, "closed", "the mirror's task was stopped")
}

#[derive(Debug)]
struct State {
    rows: Result<Snapshot, ClientError>,
    bytes: usize,
    confirmed_at: Instant,
    /// Whether a load is about to replace the rows.
    is_loading: bool,
}

impl State {
    fn new(rows: Result<Snapshot, ClientError>, now: Instant) -> Self {
        Self { is_loading: rows.is_err(), rows, bytes: 0, confirmed_at: now }
    }

    /// Applies the changes of a unit, and returns whether there were any.
    fn apply(&mut self, changes: Vec<Change>, now: Instant) -> bool {
        self.confirmed_at = now;
        let Some(rows) = self.rows.as_mut().ok().filter(|_| !changes.is_empty()) else {
            return false;
        };
        let rows = Arc::make_mut(rows);
        for Change { kind, row, .. } in changes {
            self.bytes -= rows.remove(&row.key).as_ref().map_or(0, bytes_of);
            if kind == ChangeKind::Put {
                self.bytes += bytes_of(&row);
                rows.insert(row.key.clone(), row);
            }
        }
        if self.bytes > CLIENT_MIRROR_BYTES_MAX {
            let detail =
                format!("the mirror exceeds {CLIENT_MIRROR_BYTES_MAX} bytes: mirror fewer keys");
            self.rows = Err(ClientError::not_applied(413, "too_large", &detail));
        }
        true
    }
}

fn bytes_of(row: &Row) -> usize {
    let siblings =
        row.siblings.iter().flatten().flat_map(|sibling| [&sibling.value, &sibling.value64]);
    let siblings: usize = siblings.flatten().map(String::len).sum();
    size_of::<Row>() + row.key.len() + row.value.as_ref().map_or(0, Bytes::len) + siblings
}

type Units = BoxStream<'static, Result<Unit, ClientError>>;

async fn next_unit(units: &mut Units) -> Result<Unit, ClientError> {
    units.next().await.expect("a watch ends only after an error")
}

/// The keys that a mirror copies.
struct Source {
    client: Client,
    ns: String,
    prefix: Bytes,
    status: StatusSender,
}

impl Source {
    fn new(client: &Client, ns: &str, prefix: &[u8]) -> Self {
        Self {
            client: client.clone(),
            ns: ns.to_owned(),
            prefix: Bytes::copy_from_slice(prefix),
            status: StatusSender::new(client, "mirror", ns, prefix),
        }
    }

    /// Returns the present rows, and the units after them.
    async fn load(&self) -> Result<(State, Units), ClientError> {
        // An eventual namespace refuses units. Its settings would tell that too, but need the system group.
        for has_units in [true, false] {
            match self.load_with(has_units).await {
                Err(error) if error.code() == Some(MODE_UNSUPPORTED) => {}
                loaded => return loaded,
            }
        }
        // The mode may have been switched since the first refusal.
        self.load_with(true).await
    }

    /// Returns a watch. One without `has_units` may split transactions, so it must end if the namespace becomes
    /// linearizable. It notices that at the first row with a revision, which only linearizable keys have. Deletions
    /// have none, but they change nothing before the first such row.
    fn watch(&self, request: WatchRequest, has_units: bool) -> Units {
        let check = move |unit: Unit| {
            if has_units || unit.changes.iter().all(|change| change.row.revision.is_none()) {
                return Ok(unit);
            }
            Err(ClientError::not_applied(
                422,
                MODE_UNSUPPORTED,
                "the namespace's mode was switched",
            ))
        };
        let status = self.status.clone();
        let options = ReceiveOptions { has_units, is_continued: !request.initial, status };
        let units = self.client.receive_units(&self.ns, request, options);
        units.map(move |unit| unit.and_then(check)).boxed()
    }

    async fn load_with(&self, has_units: bool) -> Result<(State, Units), ClientError> {
        let (client, prefix) = (&self.client, self.prefix.clone());
        let patience = Some(client.inner.options.timeout);
        let request = WatchRequest { prefix, initial: true, patience, ..WatchRequest::default() };
        let mut initial = self.watch(request.clone(), has_units);
        let unit = next_unit(&mut initial).await?;
        let now = client.inner.env.clock.now();
        let mut state = State::new(Ok(Snapshot::default()), now);
        state.apply(unit.changes, now);
        // Unlike the first watch, this one outlasts any outage.
        let rest = WatchRequest {
            since: Since::Cursor(unit.cursor),
            initial: false,
            patience: None,
            ..request
        };
        Ok((state, self.watch(rest, has_units)))
    }

    /// Loads the rows into the state, and retries until an error is permanent.
    async fn load_into(&self, state: &watch::Sender<State>) -> Result<Units, ClientError> {
        let is_first = state.borrow().rows.is_err();
        state.send_if_modified(|state| {
            state.is_loading = true;
            false
        });
        let mut backoff = BACKOFF;
        loop {
            tokio::time::sleep(backoff.jittered(&self.client.inner.env.rng)).await;
            backoff.grow();
            let error = match Box::pin(self.load()).await {
                Ok((loaded, units)) => {
                    state.send_replace(loaded);
                    return Ok(units);
                }
                Err(error) => error,
            };
            let awaits_namespace = is_first && error.code() == Some(NAMESPACE_NOT_FOUND);
            let is_gone = matches!(error, ClientError::Gone { .. });
            if self.client.is_permanent(&error) && !awaits_namespace && !is_gone {
                return Err(error);
            }
            self.status.set_failed(&error);
        }
    }

    /// Applies units until their cursor is useless, so that the rows must be loaded again.
    async fn apply_units(
        &self,
        mut units: Units,
        state: &watch::Sender<State>,
    ) -> Result<(), ClientError> {
        let error = loop {
            if let Err(error) = &state.borrow().rows {
                return Err(error.clone());
            }
            let unit = match next_unit(&mut units).await {
                Ok(unit) => unit,
                Err(error) => break error,
            };
            let now = self.client.inner.env.clock.now();
            state.send_if_modified(|state| state.apply(unit.changes, now));
        };
        // A restore or a switch of the mode has replaced the history.
        let is_replaced = matches!(error.code(), Some("invalid_cursor" | MODE_UNSUPPORTED));
        if !is_replaced && !matches!(error, ClientError::Gone { .. }) {
            return Err(error);
        }
        self.status.set_failed(&error);
        Ok(())
    }

    /// Keeps the state current until an error is permanent. If `units` is `None`, it begins with a load.
    async fn follow(
        &self,
        units: Option<Units>,
        state: &watch::Sender<State>,
    ) -> Result<!, ClientError> {
        if let Some(units) = units {
            self.apply_units(units, state).await?;
        }
        loop {
            let units = self.load_into(state).await?;
            self.apply_units(units, state).await?;
        }
    }

    /// Starts the task of a mirror.
    fn spawn(self, first: State, units: Option<Units>) -> Mirror {
        let env = self.client.inner.env.clone();
        let status = self.status.subscribe();
        let (sender, state) = watch::channel(first);
        env.tasks.spawn("mirror", async move {
            let Err(error) = tokio::select! {
                biased;
                () = sender.closed() => return,
                ended = self.follow(units, &sender) => ended,
            };
            self.status.set_failed(&error);
            sender.send_modify(|state| state.rows = Err(error));
        });
        Mirror { state, status, env }
    }
}

impl Client {
    /// Loads the keys with a prefix, and keeps the copy current until it is dropped.
    ///
    /// # Errors
    ///
    /// When the watch is refused, or the load makes no progress for the client's timeout.
    pub async fn mirror(&self, ns: &str, prefix: &[u8]) -> Result<Mirror, ClientError> {
        let source = Source::new(self, ns, prefix);
        let (loaded, units) = Box::pin(source.load()).await?;
        Ok(source.spawn(loaded, Some(units)))
    }

    /// Returns a mirror at once, for an application that must start while the cluster is down or the namespace does
    /// not exist yet. The first [`Mirror::changed`] waits until it is loaded.
    pub fn mirror_in_background(&self, ns: &str, prefix: &[u8]) -> Mirror {
        let detail =
            "the mirror is not loaded yet: wait with `changed`, and see `error` for the cause";
        let rows = Err(ClientError::not_applied(503, NOT_LOADED, detail));
        let state = State::new(rows, self.inner.env.clock.now());
        Source::new(self, ns, prefix).spawn(state, None)
    }
}
