//! Whether a watch or a mirror (a local copy of keys that a watch keeps current) is out of date, and why.

use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::stream::{BoxStream, Stream, StreamExt};
use tokio::sync::watch;

use crate::failure_log::{FailureLog, cause_of};
use crate::{Client, ClientError};
use tetrarch_runtime::Instant;

/// The state of a watch or mirror that is connected, but behind the leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StaleView {
    /// Its greatest possible age when the node last reported it, about once a second; `None` if that is unknown.
    pub age: Option<Duration>,
}

/// What `synced` or a bookmark says about the rows that were returned before it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Report {
    /// `None` unless the watch accepts a stale view of a linearizable namespace.
    pub(super) is_stale: Option<bool>,
    pub(super) age: Option<Duration>,
}

#[derive(Debug)]
struct State {
    is_stale: bool,
    error: Option<ClientError>,
    /// The causes since it was last connected.
    causes: BTreeSet<String>,
    accepts_stale: bool,
    /// Whether a node has called the rows stale; `None` if none has reported since the last failure.
    is_behind: Option<bool>,
    /// The last report of a node, and when it arrived.
    report: Option<(Report, Instant)>,
}

/// The status of a [`Watch`] or [`Mirror`](crate::Mirror), for another task such as a health check.
#[derive(Clone, Debug)]
pub struct WatchStatus(watch::Receiver<State>);

impl WatchStatus {
    /// Whether it is not connected, has not loaded the existing rows, has a [stale view](Self::stale_view), or has
    /// ended.
    pub fn is_stale(&self) -> bool {
        let is_dropped = self.0.has_changed().is_err();
        let state = self.0.borrow();
        is_dropped || state.is_stale || state.is_behind.unwrap_or(state.accepts_stale)
    }

    /// Returns the stale view that it shows while its node is behind. See [`Client::with_range_reads`].
    pub fn stale_view(&self) -> Option<StaleView> {
        let state = self.0.borrow();
        let (report, _) = state.report.filter(|_| state.is_behind == Some(true))?;
        Some(StaleView { age: report.age })
    }

    /// Returns the age of the rows, if nodes report one for this watch; `Duration::MAX` if it is unknown.
    pub(crate) fn reported_age(&self, now: Instant) -> Option<Duration> {
        let state = self.0.borrow();
        let Some((report, at)) = state.report else {
            return state.accepts_stale.then_some(Duration::MAX);
        };
        let age = report.age.unwrap_or(Duration::MAX).saturating_add(now.since(at));
        report.is_stale.is_some().then_some(age)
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
        let state = State {
            is_stale: true,
            error: None,
            causes: BTreeSet::new(),
            accepts_stale: client.range_reads.accepts_stale(),
            is_behind: None,
            report: None,
        };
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

    pub(super) fn set_report(&self, report: Report, now: Instant) {
        self.state.send_if_modified(|state| {
            state.report = Some((report, now));
            let is_behind = Some(report.is_stale == Some(true));
            std::mem::replace(&mut state.is_behind, is_behind) != is_behind && state.accepts_stale
        });
    }

    pub(crate) fn set_failed(&self, error: &ClientError) {
        let is_logged = self.log.warn(error);
        self.state.send_if_modified(|state| {
            state.is_stale = true;
            state.is_behind = None;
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
