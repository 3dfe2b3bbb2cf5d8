//! Streamed watches that share their events, read slowly, and leave in the middle of a frame.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{Counters, Watcher};
use crate::simulation::call::Call;
use crate::simulation::request::exchange_while;
use crate::simulation::swarm::user::{RETRY, User, Verdict, ensure};

/// The watchers that go on at other nodes until they have all changes.
const RESUMING: usize = 3;

/// So many watchers make a node space their reads.
const MANY: usize = 48;

/// The time after which a watcher leaves its node.
const STREAM_MAX: Duration = Duration::from_secs(4);

/// Starts copies of a watcher at one node. Returns each as it has ended; the first has reached the goal.
pub(super) async fn follow(user: &User, from: &Watcher, goal: Counters) -> Vec<Verdict<Watcher>> {
    let node = user.node();
    let count = if user.rng().u8(0..16) == 0 { MANY } else { RESUMING };
    let run = async |number: usize| -> Verdict<Watcher> {
        let watcher = from.clone();
        stream(user, node, &watcher, goal).await?;
        if number < RESUMING && watcher.seen.get() != goal {
            let resumed = user.until_ok(async || {
                let verdict = stream(user, user.node(), &watcher, goal).await;
                let seen = watcher.seen.get();
                ensure!(verdict.is_err() || seen == goal, "a stream shows {seen:?} of {goal:?}");
                Ok(verdict)
            });
            resumed.await??;
        }
        Ok(watcher)
    };
    join_all((0..count).map(&run)).await
}

/// Reads one stream, which may end before the goal.
async fn stream(user: &User, node: u64, watcher: &Watcher, goal: Counters) -> Verdict {
    let mut rng = user.rng();
    let (is_sse, has_previous, is_slow) = (rng.bool(), rng.bool(), rng.bool());
    let query = if has_previous { "&prev=1" } else { "" };
    let call = Call::get(&format!("/v1/ns/feed/watch?since={}{query}", watcher.cursor.borrow()))
        .header("accept", if is_sse { "text/event-stream" } else { "application/x-ndjson" });
    // As a browser's `EventSource`, which gets errors as events.
    let call = match is_sse && rng.bool() {
        true => call
            .header("cache-control", "no-cache")
            .header("last-event-id", &watcher.cursor.borrow()),
        false => call,
    };
    let mut reader = Reader { user, watcher, goal, is_sse, has_previous, pending: Vec::new() };
    let mut reads_on = Ok(true);
    let exchange = exchange_while(&user.world, node, call.request(), |frame| {
        reads_on = reader.read(frame);
        reads_on == Ok(true)
    });
    let paced = async {
        let mut exchange = pin!(exchange);
        loop {
            if let Ok(ended) = timeout(RETRY.mul_f64(rng.f64() / 4.0), &mut exchange).await {
                return ended;
            }
            let Some(node_run) = user.world.node_run(node).filter(|_| is_slow) else {
                return exchange.await;
            };
            // The node joins the events of this time into one frame.
            node_run.stopping.run_until_cancelled(sleep(RETRY)).await;
        }
    };
    if let Ok(Ok(response)) = timeout(STREAM_MAX, paced).await
        && response.status != 200
    {
        ensure!(response.status >= 500, "{call}: {}", response.text());
        return Ok(());
    }
    reads_on.map(drop).map_err(|wrong| format!("a stream of node {node}: {wrong}"))
}

/// Parses the frames of one stream.
struct Reader<'a> {
    user: &'a User,
    watcher: &'a Watcher,
    goal: Counters,
    is_sse: bool,
    has_previous: bool,
    /// The beginning of the next line.
    pending: Vec<u8>,
}

impl Reader<'_> {
    /// Checks the events that a frame completes. Returns whether the watcher stays.
    fn read(&mut self, frame: &[u8]) -> Verdict<bool> {
        self.pending.extend_from_slice(frame);
        while let Some(end) = self.pending.iter().position(|byte| *byte == b'\n') {
            let line = String::from_utf8(self.pending.drain(..=end).collect()).unwrap();
            let field = if self.is_sse { "data: " } else { "" };
            let Some(text) = line.trim_end().strip_prefix(field) else { continue };
            let event: Value = serde_json::from_str(text).map_err(|it| format!("{it}: {text}"))?;
            if !self.take(&event)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn take(&self, event: &Value) -> Verdict<bool> {
        self.user.world.trace.log(&format!("streamed: {event}"));
        let stays = match (event["type"].as_str(), event["reason"].as_str()) {
            (Some("put"), _) => {
                let before = self.watcher.count(event)? - 1;
                let previous = (self.has_previous && before > 0).then(|| before.to_string());
                let shown = event["previous"]["value"].as_str();
                ensure!(shown == previous.as_deref(), "expected {previous:?} before {event}");
                self.watcher.seen.get() != self.goal && self.user.rng().u8(0..8) > 0
            }
            (Some("bookmark"), _) => true,
            (Some("end"), Some("unavailable" | "node_stopping")) => false,
            (Some("end"), Some("too_slow")) => return Err(format!("history_trimmed: {event}")),
            _ => return Err(format!("unexpected: {event}")),
        };
        self.watcher.cursor.replace(event["cursor"].as_str().unwrap().to_owned());
        Ok(stays)
    }
}
