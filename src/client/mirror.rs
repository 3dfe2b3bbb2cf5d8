//! A copy of the keys with a prefix, which a background task keeps current.
//!
//! Promises: a snapshot never has a part of a transaction. While the cluster is unavailable, or the copy is loaded
//! again because its history is gone, the last state stays readable. The task ends with the last clone of the mirror.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt};
use tokio::sync::watch;

use super::retry_state::BACKOFF;
use super::{Change, ChangeKind, Client, ClientError, Row, Since, Unit, WatchRequest};
use crate::limits::CLIENT_MIRROR_BYTES_MAX;
use tetrarch_runtime::{Env, Instant};

const MODE_UNSUPPORTED: &str = "mode_unsupported";

/// The rows of a [`Mirror`] at one moment, by their whole keys.
pub type Snapshot = Arc<BTreeMap<Bytes, Row>>;

/// A live copy of the keys with a prefix. Clones share the copy.
#[derive(Clone, Debug)]
pub struct Mirror {
    state: watch::Receiver<State>,
    env: Env,
}

impl Mirror {
    /// Returns the present rows. If the snapshot is still held at the next change, that change copies the map.
    ///
    /// # Errors
    ///
    /// The error that has ended the mirror, such as a revoked token or a deleted namespace.
    pub fn snapshot(&self) -> Result<Snapshot, ClientError> {
        self.state.borrow().rows.clone()
    }

    /// Waits until the rows have changed since they were loaded, or since this function last returned. Cancel-safe.
    ///
    /// # Errors
    ///
    /// As [`Mirror::snapshot`].
    pub async fn changed(&mut self) -> Result<(), ClientError> {
        let changed = self.state.changed().await;
        self.snapshot()?;
        changed.map_err(|_closed| {
            ClientError::not_applied(410, "closed", "the mirror's task was stopped")
        })
    }

    /// Returns the time since a node last sent changes or a bookmark, which it does about once a second. This shows an
    /// outage, but not a backlog on a slow link.
    pub fn age(&self) -> Duration {
        self.env.clock.now().since(self.state.borrow().confirmed_at)
    }
}

#[derive(Debug)]
struct State {
    rows: Result<Snapshot, ClientError>,
    bytes: usize,
    confirmed_at: Instant,
}

impl State {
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
    let siblings = row.siblings.iter().flatten().flat_map(|it| [&it.value, &it.value64]);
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
}

impl Source {
    /// Returns the present rows, and the units after them.
    async fn load(&self) -> Result<(State, Units), ClientError> {
        match self.load_with(true).await {
            Err(error) if error.code() == Some(MODE_UNSUPPORTED) => {}
            loaded => return loaded,
        }
        // Only a namespace without transactions can do without units.
        if self.client.namespace(&self.ns).await?.mode == "eventual" {
            match self.load_with(false).await {
                Err(error) if error.code() == Some(MODE_UNSUPPORTED) => {}
                loaded => return loaded,
            }
        }
        // The mode may have been switched since the first refusal.
        self.load_with(true).await
    }

    /// Returns a watch. Without units it fails at a row with a revision, which only linearizable keys have.
    /// Deletions have none, but they change nothing before the first such row.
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
        let units = self.client.receive_units(&self.ns, request, has_units);
        units.map(move |unit| unit.and_then(check)).boxed()
    }

    async fn load_with(&self, has_units: bool) -> Result<(State, Units), ClientError> {
        let (client, prefix) = (&self.client, self.prefix.clone());
        let patience = Some(client.inner.options.timeout);
        let request = WatchRequest { prefix, initial: true, patience, ..WatchRequest::default() };
        let mut initial = self.watch(request.clone(), has_units);
        let unit = next_unit(&mut initial).await?;
        let now = client.inner.env.clock.now();
        let mut state = State { rows: Ok(Snapshot::default()), bytes: 0, confirmed_at: now };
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

    /// Loads the rows after a watch has ended with an error, unless that is final.
    async fn reload(&self, mut error: ClientError) -> Result<(State, Units), ClientError> {
        let mut backoff = BACKOFF;
        // A restore or a switch of the mode has made the cursor useless.
        let mut is_replaced = matches!(error.code(), Some("invalid_cursor" | MODE_UNSUPPORTED));
        while is_replaced || error.is_transient() || matches!(error, ClientError::Gone { .. }) {
            tokio::time::sleep(backoff.jittered(&self.client.inner.env.rng)).await;
            backoff.grow();
            match self.load().await {
                Err(next) => (error, is_replaced) = (next, false),
                loaded => return loaded,
            }
        }
        Err(error)
    }

    /// Keeps the state current until it has a final error.
    async fn follow(&self, mut units: Units, state: &watch::Sender<State>) {
        while state.borrow().rows.is_ok() {
            match next_unit(&mut units).await {
                Ok(unit) => {
                    let now = self.client.inner.env.clock.now();
                    state.send_if_modified(|state| state.apply(unit.changes, now));
                }
                Err(error) => match Box::pin(self.reload(error)).await {
                    Ok((loaded, rest)) => {
                        state.send_replace(loaded);
                        units = rest;
                    }
                    Err(error) => state.send_modify(|state| state.rows = Err(error)),
                },
            }
        }
    }
}

impl Client {
    /// Loads the keys with a prefix, and keeps the copy current until it is dropped.
    ///
    /// # Errors
    ///
    /// When the watch is refused, or the load makes no progress for the client's timeout.
    pub async fn mirror(&self, ns: &str, prefix: &[u8]) -> Result<Mirror, ClientError> {
        let source = Source {
            client: self.clone(),
            ns: ns.to_owned(),
            prefix: Bytes::copy_from_slice(prefix),
        };
        let (loaded, units) = Box::pin(source.load()).await?;
        let (sender, state) = watch::channel(loaded);
        self.inner.env.tasks.spawn("mirror", async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                () = source.follow(units, &sender) => {}
            }
        });
        Ok(Mirror { state, env: self.inner.env.clone() })
    }
}
