//! A client that watches: its position, and one connection.
//!
//! Promises: the next cursor is exactly that of the last handled event. A broken connection is an
//! end like any other: the events before it count, an incomplete line does not.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use reqwest::Method;
use serde_json::Value as Json;

use super::super::test_namespace::TestNamespace;
use crate::api::Api;
use crate::checker::anomalies::int;
use crate::clock::Clock;
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;

/// How long a connection of a test lasts.
pub(super) const FOLLOW_FOR: Duration = Duration::from_millis(1500);
/// The time limit of the last connection, which must receive everything.
pub(super) const DRAIN_FOR: Duration = Duration::from_secs(40);
/// The time limit for the head of a response.
pub(super) const HEAD_WITHIN: Duration = Duration::from_secs(7);

/// The purpose of one connection.
#[derive(Debug)]
pub(super) struct Task<'a> {
    /// Counts the watchers' restarts without a cursor.
    pub(super) next_run: &'a AtomicU64,
    /// The connection continues until these indexes of the groups were received.
    pub(super) until: Option<BTreeMap<u64, u64>>,
    /// The number of events at its end that are not handled.
    pub(super) forgets: usize,
}

/// The position of a watcher.
#[derive(Debug)]
pub(super) struct Watcher {
    thread: u64,
    run_id: u64,
    cursor: Option<String>,
    /// The highest handled index of each group.
    seen: BTreeMap<u64, u64>,
}

/// The events of one connection.
#[derive(Debug, Default)]
struct ReceivedEvents {
    events: Vec<(Value, String, (u64, u64))>,
    /// The cursor of a bookmark after all events.
    bookmark: Option<String>,
    ended: String,
    synced: bool,
}

impl Watcher {
    /// Creates a watcher that has received nothing.
    pub(super) fn new(thread: u64, next_run: &AtomicU64) -> Self {
        let run_id = next_run.fetch_add(1, Ordering::Relaxed);
        Self { thread, run_id, cursor: None, seen: BTreeMap::new() }
    }

    /// Returns where the watch begins, in turn: from the oldest change, from now, from a view.
    fn begin(&self) -> &'static str {
        match (&self.cursor, (self.thread / 4) % 3) {
            (Some(_), _) => "cursor",
            (None, 0) => "start",
            (None, 1) => "now",
            (None, _) => "initial",
        }
    }

    fn path(&self, namespace: &TestNamespace) -> String {
        let begin = match self.begin() {
            "cursor" => format!("since={}", self.cursor.as_deref().unwrap_or_default()),
            "initial" => "initial=1".to_owned(),
            other => format!("since={other}"),
        };
        namespace.under(&format!("watch?prefix=k&prev=1&{begin}"))
    }

    /// Makes one connection, and returns its completion for the history.
    pub(super) async fn follow(
        &mut self,
        api: &Api,
        node: u32,
        namespace: &TestNamespace,
        task: Task<'_>,
    ) -> Completion {
        let begin = self.begin();
        let mut extra = BTreeMap::from([
            ("begin".to_owned(), Value::from(begin)),
            ("life".to_owned(), int(self.run_id)),
            ("watcher".to_owned(), int(self.thread)),
        ]);
        let mut completion = |outcome, value, more: Vec<(&str, Value)>| {
            extra.extend(more.into_iter().map(|(name, value)| (name.to_owned(), value)));
            let extra = std::mem::take(&mut extra);
            Completion { outcome, value, node: Some(node), log_position: None, extra }
        };
        let received = match self.receive(api, node, namespace, &task).await {
            Ok(received) => received,
            Err((code, restart)) => {
                // The missing history was reported: the watcher begins anew after the gap.
                if ["history_trimmed", "view_gone"].contains(&code.as_str()) {
                    *self = Self { cursor: restart, ..Self::new(self.thread, task.next_run) };
                }
                return completion(OperationOutcome::Fail(code), Value::Nil, Vec::new());
            }
        };
        let kept = received.events.len().saturating_sub(task.forgets);
        self.keep(&received, kept);
        let reached = task.until.as_ref().is_none_or(|until| self.reached(until));
        let more = vec![
            ("kept", int(u64::try_from(kept).unwrap_or(u64::MAX))),
            ("ended", Value::from(received.ended)),
            ("synced", received.synced.into()),
            ("reached", reached.into()),
        ];
        let events = received.events.into_iter().map(|(event, ..)| event);
        completion(OperationOutcome::Ok, Value::list(events), more)
    }

    fn keep(&mut self, received: &ReceivedEvents, kept: usize) {
        for (_, cursor, (group, index)) in received.events.iter().take(kept) {
            self.cursor = Some(cursor.clone());
            let highest = self.seen.entry(*group).or_default();
            *highest = (*index).max(*highest);
        }
        if kept == received.events.len()
            && let Some(bookmark) = &received.bookmark
        {
            self.cursor = Some(bookmark.clone());
        }
    }

    fn reached(&self, until: &BTreeMap<u64, u64>) -> bool {
        until.iter().all(|(group, index)| self.seen.get(group).is_some_and(|seen| seen >= index))
    }

    /// Reads a connection to its end. The error is a code, with the cursor from which to begin
    /// again.
    async fn receive(
        &self,
        api: &Api,
        node: u32,
        namespace: &TestNamespace,
        task: &Task<'_>,
    ) -> Result<ReceivedEvents, (String, Option<String>)> {
        let url = api.url(node).ok_or_else(|| ("no such node".to_owned(), None))?;
        let request = api
            .http()
            .request(Method::GET, format!("{url}{}", self.path(namespace)))
            .header("accept", "application/x-ndjson");
        let sent = api.http().send(request);
        let mut response = match tokio::time::timeout(HEAD_WITHIN, sent).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) if error.is_connect() => return Err(("no-connection".into(), None)),
            Ok(Err(_)) => return Err(("connection-lost".into(), None)),
            Err(_) => return Err(("timeout".into(), None)),
        };
        if !response.status().is_success() {
            let status = response.status().as_u16();
            let body = tokio::time::timeout(HEAD_WITHIN, response.bytes()).await;
            let body = body.ok().and_then(Result::ok).unwrap_or_default();
            let problem: Json = serde_json::from_slice(&body).unwrap_or(Json::Null);
            let text = |name: &str| problem.get(name).and_then(Json::as_str).map(str::to_owned);
            return Err((
                text("code").unwrap_or_else(|| format!("status-{status}")),
                text("restart"),
            ));
        }
        let mut received = ReceivedEvents::default();
        let clock = Clock::default();
        let longest = if task.until.is_some() { DRAIN_FOR } else { FOLLOW_FOR };
        let mut line = Vec::new();
        let mut seen = self.seen.clone();
        while received.ended.is_empty() {
            let left = longest.saturating_sub(Duration::from_nanos(clock.now()));
            let chunk = match tokio::time::timeout(left, response.chunk()).await {
                Ok(Ok(Some(chunk))) => chunk,
                Ok(Ok(None)) => {
                    received.ended = "closed".into();
                    break;
                }
                Ok(Err(_)) => {
                    received.ended = "cut".into();
                    break;
                }
                Err(_) => {
                    received.ended = "enough".into();
                    break;
                }
            };
            for byte in chunk {
                if byte == b'\n' {
                    received.take(&line, &mut seen);
                    line.clear();
                } else {
                    line.push(byte);
                }
            }
            let complete = |until: &BTreeMap<u64, u64>| {
                until.iter().all(|(group, index)| seen.get(group).is_some_and(|s| s >= index))
            };
            if task.until.as_ref().is_some_and(complete) {
                received.ended = "drained".into();
            }
        }
        Ok(received)
    }
}

impl ReceivedEvents {
    fn take(&mut self, line: &[u8], seen: &mut BTreeMap<u64, u64>) {
        let Ok(event) = serde_json::from_slice::<Json>(line) else { return };
        let text = |name: &str| event.get(name).and_then(Json::as_str);
        let number = |name: &str| event.get(name).and_then(Json::as_u64);
        let cursor = text("cursor").unwrap_or_default().to_owned();
        let kind = text("type").unwrap_or("end");
        match kind {
            "bookmark" => self.bookmark = Some(cursor),
            "synced" => {
                self.synced = true;
                self.bookmark = (!cursor.is_empty()).then_some(cursor);
            }
            "put" | "delete" | "expire" => {
                let initial = event.get("initial").and_then(Json::as_bool) == Some(true);
                let (group, index) = (number("group").unwrap_or(0), number("index").unwrap_or(0));
                let previous = event.pointer("/previous/value").and_then(Json::as_str);
                let shown = Value::list([
                    Value::from(if initial { "initial" } else { kind }),
                    int(group),
                    int(index),
                    int(number("seq").unwrap_or(0)),
                    Value::from(text("key").unwrap_or_default()),
                    text("value").into(),
                    previous.into(),
                ]);
                let highest = seen.entry(group).or_default();
                *highest = index.max(*highest);
                self.events.push((shown, cursor, (group, index)));
                self.bookmark = None;
            }
            _ => {
                self.ended = text("reason").or_else(|| text("code")).unwrap_or("ended").to_owned();
            }
        }
    }
}
