//! Whether a watch or a mirror (a local copy of keys that a watch keeps current) is out of date, and why.

use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::stream::{BoxStream, Stream, StreamExt};
use tokio::sync::watch;

use crate::failure_log::{FailureLog, cause_of};
use crate::{Client, ClientError};

#[derive(Debug)]
struct State {
    is_stale: bool,
    error: Option<ClientError>,
    /// The causes since it was last connected.
    causes: BTreeSet<String>,
}

/// The status of a [`Watch`] or [`Mirror`](crate::Mirror), for another task such as a health check.
#[derive(Clone, Debug)]
pub struct WatchStatus(watch::Receiver<State>);

impl WatchStatus {
    /// Whether it is not connected, has not loaded the existing rows, or has ended.
    pub fn is_stale(&self) -> bool {
        let is_dropped = self.0.has_changed().is_err();
        is_dropped || self.0.borrow().is_stale
    }

    /// Returns the last failure; `None` while it is connected.
    pub fn error(&self) -> Option<ClientError> {
        self.0.borrow().error.clone()
    }

    /// Waits until it becomes stale or current, or fails for a new cause. While a cause lasts, it returns about once a
    /// minute. Returns `false` if there will be no more changes. Cancel-safe.
    pub async fn changed(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }
}

/// Sets a [`WatchStatus`], and logs its failures.
#[derive(Clone, Debug)]
pub(crate) struct StatusSender {
    state: watch::Sender<State>,
    log: Arc<FailureLog>,
}

impl StatusSender {
    /// Creates the status of a `kind` of stream, which is stale at first.
    pub(crate) fn new(client: &Client, kind: &str, ns: &str, prefix: &[u8]) -> Self {
        let prefix = String::from_utf8_lossy(prefix);
        let effect = format!("the {kind} of {prefix:?} in {ns} is out of date");
        let state = State { is_stale: true, error: None, causes: BTreeSet::new() };
        Self { state: watch::Sender::new(state), log: Arc::new(FailureLog::new(client, effect)) }
    }

    pub(crate) fn subscribe(&self) -> WatchStatus {
        WatchStatus(self.state.subscribe())
    }

    /// Records that a node has accepted the watch, or has sent an event.
    pub(super) fn set_connected(&self, is_loading: bool) {
        self.state.send_if_modified(|state| {
            state.error = None;
            state.causes.clear();
            std::mem::replace(&mut state.is_stale, is_loading) != is_loading
        });
    }

    pub(crate) fn set_failed(&self, error: &ClientError) {
        let is_logged = self.log.warn(error);
        self.state.send_if_modified(|state| {
            state.is_stale = true;
            state.error = Some(error.clone());
            state.causes.insert(cause_of(error)) || is_logged
        });
    }
}

/// A stream of the events or units of a watch. It connects, and connects again, only while it is polled.
pub struct Watch<T> {
    pub(super) items: BoxStream<'static, Result<T, ClientError>>,
    pub(super) status: StatusSender,
}

impl<T> Watch<T> {
    /// As [`WatchStatus::is_stale`].
    pub fn is_stale(&self) -> bool {
        self.status().is_stale()
    }

    /// As [`WatchStatus::error`].
    pub fn error(&self) -> Option<ClientError> {
        self.status().error()
    }

    /// Returns a handle that shows the status while a task waits for the next item.
    pub fn status(&self) -> WatchStatus {
        self.status.subscribe()
    }
}

impl<T> Stream for Watch<T> {
    type Item = Result<T, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let item = ready!(self.items.poll_next_unpin(cx));
        if let Some(Err(error)) = &item {
            self.status.set_failed(error);
        }
        Poll::Ready(item)
    }
}

impl<T> fmt::Debug for Watch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("status", &self.status).finish_non_exhaustive()
    }
}
