//! A client that watches through etcd's API: one stream, with a watch for each partition.
//!
//! Promises: each watch continues after the last revision that it has handled, of an event or of a
//! report of progress. Events that progress has passed are dropped, so that a report that came too
//! early shows as a gap. A revision is handled or forgotten as a whole. A watcher begins only when all
//! its watches were created.

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::{Method, Response};
use serde_json::{Value as Json, json};

use super::follow::{DRAIN_FOR, FOLLOW_FOR, HEAD_WITHIN, Task};
use crate::api::{Api, Outcome, etcd_failure};
use crate::checker::anomalies::int;
use crate::clock::Clock;
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;
use crate::workload::etcd::{self, EtcdLayout};
use crate::workload::requests::refused;

/// A revision for each partition.
type Revisions = BTreeMap<u64, u64>;

/// The position of a watcher.
#[derive(Debug)]
pub(super) struct EtcdWatcher {
    thread: u64,
    layout: EtcdLayout,
    /// The last handled revisions; empty before the first connection.
    handled: Revisions,
}

/// What one connection has received.
#[derive(Debug, Default)]
struct Received {
    /// The revisions after which its watches begin.
    after: Revisions,
    events: Vec<Value>,
    /// Where the watcher may stop handling: a number of events, a partition, and its revision then.
    marks: Vec<(usize, u64, u64)>,
    /// The revisions of the last reports of progress.
    progress: Revisions,
    /// The number of events that are the keys of a view.
    initial: usize,
    ended: Option<String>,
}

impl EtcdWatcher {
    /// Creates a watcher that has received nothing.
    pub(super) fn new(thread: u64, layout: EtcdLayout) -> Self {
        Self { thread, layout, handled: Revisions::new() }
    }

    /// Returns where the watches begin, in turn: from the oldest change, from now, from a view.
    fn begin(&self) -> &'static str {
        match (self.thread / 4) % 3 {
            _ if !self.handled.is_empty() => "cursor",
            0 => "start",
            1 => "now",
            _ => "initial",
        }
    }

    /// Makes one connection, and returns its completion for the history.
    pub(super) async fn follow(&mut self, api: &Api, node: u32, task: &Task<'_>) -> Completion {
        let begin = self.begin();
        let received = match self.receive(api, node, task).await {
            Ok(received) => received,
            Err(why) => return refused(node, &why),
        };
        let kept;
        (kept, self.handled) = received.without_last(task.forgets);
        let extra = [
            ("begin", Value::from(begin)),
            ("life", int(self.thread)),
            ("watcher", int(self.thread)),
            ("kept", int(u64::try_from(kept).unwrap_or(u64::MAX))),
            ("ended", received.ended.into()),
        ];
        Completion {
            outcome: OperationOutcome::Ok,
            value: Value::List(received.events),
            node: Some(node),
            log_position: None,
            extra: extra.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        }
    }

    /// Reads a connection to its end. The error is a code.
    async fn receive(&self, api: &Api, node: u32, task: &Task<'_>) -> Result<Received, String> {
        let mut received = Received { after: self.handled.clone(), ..Received::default() };
        for (partition, prefix) in self.layout.partitions() {
            match self.begin() {
                "start" => drop(received.after.insert(partition, 0)),
                "initial" => received.list(api, node, partition, &prefix).await?,
                _ => {}
            }
        }
        let mut response = self.connect(api, node, &received.after).await?;
        let longest = if task.until.is_some() { DRAIN_FOR } else { FOLLOW_FOR };
        let (clock, mut line) = (Clock::default(), Vec::new());
        while received.ended.is_none() {
            let left = longest.saturating_sub(Duration::from_nanos(clock.now()));
            let ended = match tokio::time::timeout(left, response.chunk()).await {
                Ok(Ok(Some(chunk))) => {
                    for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                        line.extend_from_slice(part);
                        if line.ends_with(b"\n") {
                            received.take(&std::mem::take(&mut line));
                        }
                    }
                    task.until.as_ref().filter(|until| received.reaches(until)).map(|_| "drained")
                }
                Ok(Ok(None)) => Some("closed"),
                Ok(Err(_)) => Some("cut"),
                Err(_) => Some("enough"),
            };
            received.ended = received.ended.or(ended.map(str::to_owned));
        }
        let has_begun = received.after.len() == self.layout.partitions().count();
        if has_begun { Ok(received) } else { Err("not-created".to_owned()) }
    }

    /// Opens the stream. The id of a watch is the number of its partition.
    async fn connect(&self, api: &Api, node: u32, after: &Revisions) -> Result<Response, String> {
        let creations = self.layout.partitions().map(|(partition, prefix)| {
            let (key, end) = etcd::span(&prefix);
            let start = after.get(&partition).map_or(0, |revision| revision + 1);
            let creation = json!({
                "key": key, "range_end": end, "start_revision": start, "watch_id": partition,
                "prev_kv": true, "progress_notify": true,
            });
            json!({"create_request": creation}).to_string()
        });
        let mut requests: String = creations.collect();
        // Every other watcher asks for progress while its watches still catch up.
        if (self.thread / 4).is_multiple_of(2) {
            requests += &json!({"progress_request": {}}).to_string();
        }
        let url = api.etcd_url(node).ok_or("no such node")?;
        let request = api.http().request(Method::POST, format!("{url}/v3/watch"));
        let sent = api.http().send(request.body(requests));
        match tokio::time::timeout(HEAD_WITHIN, sent).await {
            Ok(Ok(response)) if response.status().is_success() => Ok(response),
            Ok(Ok(response)) => {
                let status = tokio::time::timeout(HEAD_WITHIN, response.json()).await;
                Err(etcd_failure(&status.ok().and_then(Result::ok).unwrap_or_default()).1)
            }
            Ok(Err(error)) if error.is_connect() => Err("no-connection".into()),
            Ok(Err(_)) => Err("connection-lost".into()),
            Err(_) => Err("timeout".into()),
        }
    }
}

/// Returns an event in the form of the history.
fn shown(kind: &str, position: [u64; 3], row: &Json, previous: Option<String>) -> Value {
    let change = [etcd::name_of(row).into(), etcd::text(row, "/value").into(), previous.into()];
    Value::list([Value::from(kind)].into_iter().chain(position.map(int)).chain(change))
}

impl Received {
    /// Reads the keys of a partition, whose watch then begins after the revision of this view.
    async fn list(
        &mut self,
        api: &Api,
        node: u32,
        partition: u64,
        prefix: &str,
    ) -> Result<(), String> {
        let (key, end) = etcd::span(prefix);
        let reply = api.send_etcd(node, "kv/range", &json!({"key": key, "range_end": end})).await;
        if reply.outcome != Outcome::Applied {
            return Err(reply.error.unwrap_or_default());
        }
        let view = reply.json();
        let revision = etcd::number(&view, "/header/revision");
        let rows = etcd::list(&view, "/kvs").iter();
        self.events.extend(rows.map(|row| shown("initial", [partition, revision, 0], row, None)));
        self.initial = self.events.len();
        self.after.insert(partition, revision);
        Ok(())
    }

    /// Handles a message of the stream.
    fn take(&mut self, line: &[u8]) {
        let message: Json = serde_json::from_slice(line).unwrap_or_default();
        let Some(response) = message.get("result") else {
            self.ended = Some(etcd_failure(message.get("error").unwrap_or(&Json::Null)).1);
            return;
        };
        // The id -1, of progress for all watches, counts as 0: only a single partition has it.
        let partition = etcd::number(response, "/watch_id");
        let revision = etcd::number(response, "/header/revision");
        let events = etcd::list(response, "/events");
        if response.get("canceled").is_some() {
            self.ended = Some("canceled".to_owned());
        } else if response.get("created").is_some() {
            self.after.entry(partition).or_insert(revision);
        } else if events.is_empty() {
            self.progress.insert(partition, revision);
            self.marks.push((self.events.len(), partition, revision));
        }
        let revision_of = |event: &Json| etcd::number(event, "/kv/mod_revision");
        for together in events.chunk_by(|one, two| revision_of(one) == revision_of(two)) {
            let revision = together.first().map_or(0, revision_of);
            if self.progress.get(&partition) >= Some(&revision) {
                continue;
            }
            for (seq, event) in (0..).zip(together) {
                let row = event.get("kv").unwrap_or(&Json::Null);
                let kind = match event.get("type").and_then(Json::as_str) {
                    // No client deletes these keys.
                    Some("DELETE") if etcd::name_of(row).starts_with("kbrief") => "expire",
                    Some("DELETE") => "delete",
                    _ => "put",
                };
                let previous = etcd::text(event, "/prev_kv/value");
                self.events.push(shown(kind, [partition, revision, seq], row, previous));
            }
            self.marks.push((self.events.len(), partition, revision));
        }
    }

    /// Returns the number of handled events and the handled revisions, if at least so many events at
    /// the end are forgotten.
    fn without_last(&self, forgets: usize) -> (usize, Revisions) {
        let (mut kept, mut handled) = (self.initial, self.after.clone());
        for (count, partition, revision) in &self.marks {
            if count + forgets <= self.events.len() {
                kept = *count;
                handled.insert(*partition, *revision);
            }
        }
        (kept, handled)
    }

    fn reaches(&self, until: &Revisions) -> bool {
        let (_, handled) = self.without_last(0);
        until.iter().all(|(partition, revision)| handled.get(partition) >= Some(revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_is_forgotten_as_a_whole_with_later_progress() {
        let put = |revision: &str| json!({"kv": {"key": "azE=", "mod_revision": revision}});
        let mut received = Received::default();
        for response in [
            json!({"header": {"revision": "4"}, "created": true}),
            json!({"header": {"revision": "6"}, "events": [put("5"), put("6"), put("6")]}),
            json!({"header": {"revision": "9"}}),
        ] {
            received.take(json!({"result": response}).to_string().as_bytes());
        }
        assert_eq!(received.without_last(0), (3, Revisions::from([(0, 9)])));
        assert_eq!(received.without_last(1), (1, Revisions::from([(0, 5)])));
        assert_eq!(received.without_last(7), (0, Revisions::from([(0, 4)])));
    }
}
