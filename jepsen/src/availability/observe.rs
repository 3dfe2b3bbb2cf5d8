//! Sends requests to the healthy nodes, and records their results, readiness, leaders and stalls.
//!
//! Promises: requests start at a fixed rate, whatever becomes of the earlier ones, and go to each
//! group through each healthy node in turn. All times are nanoseconds on the clock of the history.
//! Relies on: `/livez`, `/readyz`, and the gauges `group_is_leader` and `group_term`, which a node
//! reports without asking the others.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use reqwest::Method;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{Election, SYSTEM_GROUP};
use crate::api::{Api, Reply, Request};
use crate::checker::recovery::RecoveryProbes;
use crate::history::Recorder;

/// The pause between the starts of two requests. Their time limit bounds how many are open. A start
/// for which the harness is too late is left out, which measures how busy the machine is.
pub(super) const REQUEST_PAUSE: Duration = Duration::from_millis(20);
/// One round of requests in so many reads; the others write.
const READS_ONE_IN: usize = 3;
/// The pause between two questions about the state of a node.
const LOOK_PAUSE: Duration = Duration::from_millis(200);
/// The delay of `/livez` from which a healthy node or the harness counts as stalled. With the pause
/// before it, that is the silence after which nodes suspect each other.
const STALL_MIN: Duration = Duration::from_millis(500);

/// A request to a healthy node.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    pub(super) sent: u64,
    pub(super) answered: u64,
    pub(super) node: u32,
    pub(super) group: u64,
    pub(super) is_write: bool,
    pub(super) error: Option<String>,
}

/// Everything that was seen.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) requests: Vec<Sample>,
    /// The failed requests for `/readyz`.
    pub(super) unready: Vec<Sample>,
    /// The leaders of all terms in which one was seen, in the order of time.
    pub(super) elections: Vec<Election>,
    /// Begin and end of each time in which a healthy node or the harness did not run.
    pub(super) stalls: Vec<(u64, u64)>,
}

impl Seen {
    /// Returns the newest leader of each group that was known at a time.
    pub(super) fn leaders_at(&self, time: u64) -> BTreeMap<u64, u32> {
        let known = self.elections.iter().filter(|election| election.at <= time);
        known.map(|election| (election.group, election.node)).collect()
    }

    /// Adds the groups that a node leads according to its metrics, unless a newer leader is known.
    pub(super) fn add_metrics(&mut self, at: u64, node: u32, text: &str) {
        let gauges = |name: &str| -> BTreeMap<u64, u64> {
            let lines = text.lines().filter_map(|line| line.strip_prefix(name)?.split_once("\"} "));
            lines.filter_map(|(id, value)| Some((id.parse().ok()?, value.parse().ok()?))).collect()
        };
        let leads = gauges("tetrarch_group_is_leader{group=\"");
        for (group, term) in gauges("tetrarch_group_term{group=\"") {
            let known = self.elections.iter().rfind(|election| election.group == group);
            if leads.get(&group) == Some(&1) && known.is_none_or(|known| known.term < term) {
                self.elections.push(Election { at, group, term, node });
            }
        }
    }
}

/// The client of the schedule.
pub(super) struct Watcher<'a> {
    api: Api,
    probes: &'a RecoveryProbes,
    recorder: &'a Recorder,
    seen: Mutex<Seen>,
}

impl<'a> Watcher<'a> {
    pub(super) fn new(api: Api, probes: &'a RecoveryProbes, recorder: &'a Recorder) -> Self {
        Self { api, probes, recorder, seen: Mutex::default() }
    }

    pub(super) fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock()
    }

    /// Watches the cluster until it is dropped. Sick nodes are only asked what they lead.
    pub(super) async fn watch(&self, healthy: &[u32]) -> ! {
        let leaders = join_all(self.api.nodes().into_iter().map(|node| self.follow_leaders(node)));
        let readiness = join_all(healthy.iter().map(|node| self.follow_readiness(*node)));
        let stalls = join_all(healthy.iter().map(|node| self.measure_stalls(*node)));
        tokio::join!(self.send_requests(healthy), leaders, readiness, stalls).0
    }

    async fn send_requests(&self, healthy: &[u32]) -> ! {
        let groups = || self.probes.keys().keys().copied().chain([SYSTEM_GROUP]);
        let round = |number: usize| {
            let is_write = !number.is_multiple_of(READS_ONE_IN);
            healthy.iter().flat_map(move |node| groups().map(move |group| (*node, group, is_write)))
        };
        let mut turns = (0..).flat_map(round);
        let (mut starts, mut open) = (interval(REQUEST_PAUSE), FuturesUnordered::new());
        starts.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            tokio::select! {
                Some(sample) = open.next() => self.seen().requests.push(sample),
                _ = starts.tick() => {
                    let turn = turns.next();
                    open.extend(turn.map(|(node, group, is_write)| self.request(node, group, is_write)));
                }
            }
        }
    }

    /// Writes or reads the key of a group. The system group has none: it must confirm that a namespace
    /// does not exist.
    async fn request(&self, node: u32, group: u64, is_write: bool) -> Sample {
        let (space, key) = (self.probes.namespace(), self.probes.keys().get(&group));
        let request = match key.map(|key| format!("/v1/ns/{space}/keys/{key}")) {
            Some(path) if is_write => Request::new(Method::PUT, path).body("available"),
            Some(path) => Request::new(Method::GET, path),
            None => Request::new(Method::GET, format!("/v1/namespaces/no-{space}")),
        };
        let (sent, is_write) = (self.recorder.now(), request.method == Method::PUT);
        let reply = self.api.send(node, request).await;
        let error = reply.error.filter(|_| is_write || reply.status != 404);
        Sample { sent, answered: self.recorder.now(), node, group, is_write, error }
    }

    /// Pauses, and then asks a node about its own state.
    async fn look(&self, node: u32, path: &str) -> Reply {
        sleep(LOOK_PAUSE).await;
        self.api.send(node, Request::new(Method::GET, path)).await
    }

    async fn follow_leaders(&self, node: u32) {
        loop {
            let text = self.look(node, "/metrics").await.text();
            self.seen().add_metrics(self.recorder.now(), node, &text);
        }
    }

    async fn follow_readiness(&self, node: u32) {
        loop {
            let sent = self.recorder.now() + nanos(LOOK_PAUSE);
            let reply = self.look(node, "/readyz").await;
            if let Some(code) = &reply.error {
                let detail = reply.json().get("detail").map(ToString::to_string);
                let (error, answered) = (detail.or(Some(code.clone())), self.recorder.now());
                let sample = Sample { sent, answered, node, group: 0, is_write: false, error };
                self.seen().unready.push(sample);
            }
        }
    }

    /// Records stalls of a node and of the harness, whose process forwards the messages between nodes.
    async fn measure_stalls(&self, node: u32) {
        loop {
            let due = self.recorder.now() + nanos(LOOK_PAUSE);
            self.look(node, "/livez").await;
            let now = self.recorder.now();
            if now >= due + nanos(STALL_MIN) {
                self.seen().stalls.push((due, now));
            }
        }
    }
}

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
