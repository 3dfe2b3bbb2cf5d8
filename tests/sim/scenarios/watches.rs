//! Watchers receive every change once, in the order of each group, whatever happens to nodes.
//!
//! Clients change keys while leaders fail. Watchers resume with their last cursor at another node
//! when theirs is gone or silent, and some also move without a reason. At the end all must have
//! received the same changes, among them each acknowledged one.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::BodyDataStream;
use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::{sleep, timeout};
use tower::ServiceExt;

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure, RETRY};
use super::{run, with_clients};

const PREFIX: &str = "watched/";

/// A watcher that moves does so after one of so many changes.
const MOVE_ONE_IN: u64 = 8;

/// A watcher leaves a node that sends nothing, not even a bookmark, for this long.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The pause of a writer between two requests.
const WRITE_EVERY: Duration = Duration::from_millis(100);

/// The number of acknowledged changes before and during each failure.
const CHANGES: usize = 10;

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Change {
    index: u64,
    key: String,
    /// `None` for a deletion.
    value: Option<String>,
}

/// Changes by group.
type Changes = BTreeMap<u64, Vec<Change>>;

#[derive(Debug, Default)]
struct Watcher {
    /// Whether it moves to another node without a reason.
    is_moving: bool,
    cursor: RefCell<Option<String>>,
    received: RefCell<Changes>,
    moves: Cell<u64>,
    /// How often its node crashed during a watch.
    crashes: Cell<u64>,
}

impl Watcher {
    /// Watches for ever, at one node after the other.
    async fn run(&self, cluster: &Cluster, mut node: u64) {
        loop {
            if let Some(node_run) = cluster.world.node_run(node) {
                node_run.ended.run_until_cancelled(self.follow(cluster, node)).await;
                self.crashes.set(self.crashes.get() + u64::from(node_run.ended.is_cancelled()));
            }
            node = cluster.next_node(node);
            sleep(RETRY).await;
        }
    }

    /// Reads events until the stream ends, the node is silent, or the watcher moves.
    async fn follow(&self, cluster: &Cluster, node: u64) -> Option<()> {
        let since = self.cursor.borrow().clone().unwrap_or_else(|| "now".to_owned());
        let call = Call::get(&format!("/v1/ns/default/watch?prefix={PREFIX}&since={since}"));
        let request = call.header("accept", "application/x-ndjson").request();
        timeout(SILENCE_MAX, cluster.unpaused(node)).await.ok()?;
        let router = cluster.world.node_run(node)?.up()?.router().clone();
        let Ok(response) = timeout(SILENCE_MAX, router.oneshot(request)).await.ok()?;
        if response.status() != 200 {
            assert_eq!(response.status(), 503, "node {node} refuses the cursor {since}");
            return None;
        }
        let mut body = response.into_body().into_data_stream();
        let mut pending = Vec::new();
        loop {
            let bytes = timeout(SILENCE_MAX, body.next()).await.ok()??.ok()?;
            timeout(SILENCE_MAX, cluster.unpaused(node)).await.ok()?;
            pending.extend_from_slice(&bytes);
            while let Some(end) = pending.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = pending.drain(..=end).collect();
                let event: Value = serde_json::from_slice(&line).unwrap();
                cluster.world.trace.log(&format!("node {node} sends {event}"));
                if let Some(cursor) = event["cursor"].as_str() {
                    self.cursor.replace(Some(cursor.to_owned()));
                }
                match event["type"].as_str().unwrap() {
                    "put" | "delete" => self.receive(&event),
                    "bookmark" => continue,
                    "end" => return None,
                    _ => panic!("an unexpected event: {event}"),
                }
                if self.is_moving && cluster.world.random_below(MOVE_ONE_IN) == 0 {
                    self.moves.set(self.moves.get() + 1);
                    return None;
                }
            }
        }
    }

    fn receive(&self, event: &Value) {
        let change = Change {
            index: event["index"].as_u64().unwrap(),
            key: event["key"].as_str().unwrap().to_owned(),
            value: event["value"].as_str().map(str::to_owned),
        };
        let mut received = self.received.borrow_mut();
        let changes = received.entry(event["group"].as_u64().unwrap()).or_default();
        // Each write has an entry of its own, and changes one key.
        let is_next = changes.last().is_none_or(|last| last.index < change.index);
        assert!(is_next, "a change is repeated or out of order: {event} after {changes:?}");
        changes.push(change);
    }
}

/// Writes and deletes keys for ever, without repeating a request.
async fn write(cluster: &Cluster, acknowledged: &RefCell<Changes>) {
    loop {
        sleep(WRITE_EVERY).await;
        let key = format!("{PREFIX}{}", cluster.world.random_below(12));
        let value = (cluster.world.random_below(6) > 0).then(|| cluster.idempotency_key());
        let path = key_path(&key);
        let call = value.as_ref().map_or_else(|| Call::delete(&path), |new| Call::put(&path, new));
        let response = cluster.send(cluster.any_node(), &call.timeout(WRITE_EVERY * 3)).await;
        let Some(response) = response.filter(|response| response.status != 404) else { continue };
        assert!(response.status < 300, "{}", response.text());
        let (group, index) = response.position().unwrap();
        acknowledged.borrow_mut().entry(group).or_default().push(Change { index, key, value });
    }
}

/// Lets the leader of a group fail in each way while clients write; returns what was acknowledged.
async fn write_across_failures(cluster: &Cluster) -> Changes {
    let acknowledged = RefCell::new(Changes::new());
    let count = || acknowledged.borrow().values().map(Vec::len).sum::<usize>();
    let more_changes = async || {
        let goal = count() + CHANGES;
        cluster.wait_until("more changes are acknowledged", || count() >= goal).await;
    };
    let script = async {
        for failure in Failure::ALL {
            more_changes().await;
            let group = cluster.world.random_below(cluster.world.plan.groups) + 1;
            let outage = cluster.fail_leader(group, failure).await;
            more_changes().await;
            cluster.recover(outage).await;
        }
        more_changes().await;
    };
    with_clients([(); 2].map(|()| write(cluster, &acknowledged)), script).await;
    acknowledged.take()
}

/// Writes a last change in each group, and waits until all watchers have it.
async fn catch_up(cluster: &Cluster, watchers: &[Watcher]) -> BTreeMap<u64, u64> {
    let mut last = BTreeMap::new();
    for group in 1..=cluster.world.plan.groups {
        let key = cluster.key_in(group, &format!("{PREFIX}last")).await;
        let response = cluster.expect(201, &Call::put(&key_path(&key), "last")).await;
        last.insert(group, response.position().unwrap().1);
    }
    let has_all = |watcher: &Watcher| {
        let received = watcher.received.borrow();
        let newest = |group| Some(received.get(group)?.last()?.index);
        last.iter().all(|(group, index)| newest(group) >= Some(*index))
    };
    let have_all = || watchers.iter().all(has_all);
    cluster.wait_until("no watcher has missed the last changes", have_all).await;
    last
}

/// Opens a watch of all keys at a node; `Err` has the status of a refusal.
pub(super) async fn open(cluster: &Cluster, node: u64, since: &str) -> Result<BodyDataStream, u16> {
    let call = Call::get(&format!("/v1/ns/default/watch?since={since}"));
    let router = cluster.world.node_run(node).unwrap().up().unwrap().router().clone();
    let Ok(response) =
        router.oneshot(call.header("accept", "application/x-ndjson").request()).await;
    match response.status().as_u16() {
        200 => Ok(response.into_body().into_data_stream()),
        status => Err(status),
    }
}

/// Returns the next event that is not a bookmark, if there is one within this time. No other may share its frame.
pub(super) async fn event_within(time: Duration, body: &mut BodyDataStream) -> Option<Value> {
    let next = async {
        loop {
            let frame = body.next().await.unwrap().unwrap();
            let all = serde_json::Deserializer::from_slice(&frame).into_iter::<Value>();
            let mut events = all.map(Result::unwrap).filter(|event| event["type"] != "bookmark");
            if let Some(event) = events.next() {
                assert_eq!(events.next(), None);
                return event;
            }
        }
    };
    timeout(time, next).await.ok()
}

#[test]
fn only_the_watch_at_a_cut_off_leader_ends() {
    run(async |cluster| {
        let time = Duration::from_secs(12);
        let mut watches = BTreeMap::new();
        for node in cluster.nodes() {
            watches.insert(node, open(cluster, node, "now").await.unwrap());
        }
        let idle = join_all(watches.values_mut().map(|body| event_within(time, body))).await;
        assert!(idle.iter().all(Option::is_none), "{idle:?}");
        let outage = cluster.fail_leader(1, Failure::Partition).await;
        let mut ends = join_all(watches.values_mut().map(|body| event_within(time, body))).await;
        let end = ends.remove(usize::try_from(outage.node).unwrap() - 1).expect("the watch ends");
        assert!(ends.iter().all(Option::is_none), "the election has ended a watch: {ends:?}");
        assert_eq!((&end["type"], &end["reason"]), (&"end".into(), &"unavailable".into()));
        let cursor = end["cursor"].as_str().unwrap();
        assert_eq!(open(cluster, outage.node, cursor).await.err(), Some(503));
        let other = cluster.next_node(outage.node);
        assert_eq!(cluster.decide_at(other, &Call::put(&key_path("k"), "v")).await.status, 201);
        let mut resumed = open(cluster, other, cursor).await.unwrap();
        assert_eq!(event_within(time, &mut resumed).await.unwrap()["key"], "k");
    });
}

#[test]
fn watchers_receive_each_change_once_in_order() {
    run(async |cluster| {
        // Each node begins with a watcher that stays, so the crash affects one of them.
        let watchers = [false, false, false, true, true]
            .map(|is_moving| Watcher { is_moving, ..Watcher::default() });
        let script = async {
            let have_begun = || watchers.iter().all(|watcher| watcher.cursor.borrow().is_some());
            cluster.wait_until("all watchers have begun", have_begun).await;
            (write_across_failures(cluster).await, catch_up(cluster, &watchers).await)
        };
        let clients = (0..).zip(&watchers).map(|(n, w)| w.run(cluster, cluster.next_node(n)));
        let (acknowledged, last) = with_clients(clients, script).await;
        // A write without a response may be applied after the last changes.
        let until_last = |watcher: &Watcher| {
            let mut received = watcher.received.borrow().clone();
            for (group, changes) in &mut received {
                changes.retain(|change| change.index <= last[group]);
            }
            received
        };
        for (number, watcher) in watchers.iter().enumerate() {
            let received = until_last(watcher);
            for (group, changes) in &acknowledged {
                let missed = changes.iter().find(|change| !received[group].contains(change));
                assert_eq!(missed, None, "watcher {number} has missed a change of group {group}");
            }
            let first = until_last(&watchers[0]);
            assert_eq!(received, first, "watcher {number} or watcher 0 has missed a change");
        }
        assert!(watchers.iter().any(|watcher| watcher.crashes.get() > 0), "no node was lost");
        assert!(watchers.iter().any(|watcher| watcher.moves.get() > 0), "no watcher has moved");
    });
}
