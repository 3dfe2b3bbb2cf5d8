//! One try of a schedule: injects its fault at the leader of a group, and records what follows.
//!
//! Promises: an error says why the schedule did not happen. The caller heals the cluster.

use std::time::Duration;

use fastrand::Rng;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use reqwest::Method;
use tokio::time::{Instant, sleep};

use super::check::{self, Terms, WaitingWrite};
use super::{Observed, Schedule};
use crate::api::{Api, Outcome, Request};
use crate::checker::recovery::RecoveryProbes;
use crate::cluster::{Cluster, LinkBlock};
use crate::workload::terms::replica_terms;

/// The heartbeat intervals for which a link is blocked: until Raft's timers have expired too.
const BLOCKED_BEATS: u32 = 11;
/// The heartbeat intervals after that, in which a candidate's higher term would reach the leader.
const RESTORED_BEATS: u32 = 3;
/// The heartbeat intervals for which a client waits, within the server's limit.
const WAIT_BEATS: u32 = 20;
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The pause between the starts of two requests at a node.
const PAUSE: Duration = Duration::from_millis(100);

/// A group with its leader, which is the preferred one.
pub(super) struct Trial<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) api: Api,
    /// The path of a key of the group.
    pub(super) path: String,
    pub(super) leader: u32,
    /// The other voters, in random order.
    pub(super) followers: Vec<u32>,
    heartbeat: Duration,
    /// A number that no other try has, for idempotency keys.
    number: u64,
}

impl<'a> Trial<'a> {
    /// Chooses a group once no leadership is about to be transferred, and writes to it.
    pub(super) async fn prepare(
        cluster: &'a Cluster,
        probes: &RecoveryProbes,
        heartbeat: Duration,
        rng: &mut Rng,
    ) -> Result<Self, String> {
        cluster.wait_for_preferred_leaders().await.map_err(|error| error.to_string())?;
        let (group, key) = rng.choice(probes.keys()).ok_or("there is no group")?;
        let state = cluster.groups().await.remove(group).unwrap_or_default();
        let leader = state.leader.ok_or_else(|| format!("group {group} has no leader"))?;
        // No node has joined yet, so the id of each node is its number.
        let voters = state.voters.iter().filter_map(|id| u32::try_from(*id).ok());
        let mut followers: Vec<u32> = voters.filter(|voter| *voter != leader).collect();
        rng.shuffle(&mut followers);
        let api = Api::new(cluster.urls(), (heartbeat * WAIT_BEATS).min(WAIT_MAX));
        let api = api.map_err(|error| error.to_string())?.with_credentials(cluster.credentials());
        let path = format!("/v1/ns/{}/keys/{key}", probes.namespace());
        let trial = Self { cluster, api, path, leader, followers, heartbeat, number: rng.u64(..) };
        // Each node learns the leader, and has a connection to it.
        for node in cluster.nodes() {
            trial.put(node, &format!("first-{node}")).await?;
        }
        Ok(trial)
    }

    pub(super) async fn run(&self, schedule: Schedule) -> Result<Observed, String> {
        let follower = *self.followers.first().ok_or("the group has no follower")?;
        match schedule {
            Schedule::OneLink(block) => self.block_one_link(follower, block).await,
            Schedule::Kill => self.kill(follower).await,
            Schedule::Pause => {
                self.cluster.pause(self.leader).await.map_err(|error| error.to_string())?;
                check::gap(&self.waiting_writes().await, self.heartbeat)
            }
            Schedule::LateAnswers => self.delay_answers().await,
        }
    }

    /// Writes a value that this try writes only once, under an idempotency key.
    pub(super) async fn put(&self, node: u32, value: &str) -> Result<(), String> {
        let request = Request::new(Method::PUT, &self.path).body(value);
        let request = request.header("idempotency-key", format!("{}-{value}", self.number));
        let reply = self.api.send(node, request).await;
        match reply.outcome {
            Outcome::Applied => Ok(()),
            _ => Err(format!("a write at node {node} failed: {}", reply.error.unwrap_or_default())),
        }
    }

    /// Returns all nodes but the leader.
    pub(super) fn others(&self) -> Vec<u32> {
        self.cluster.nodes().into_iter().filter(|node| *node != self.leader).collect()
    }

    fn set_link(&self, follower: u32, block: LinkBlock) {
        self.cluster.set_block(self.leader, follower, block);
        self.cluster.set_block(follower, self.leader, block);
    }

    async fn terms(&self) -> Terms {
        let mut terms = Terms::new();
        for node in self.cluster.nodes() {
            let view = self.api.send(node, Request::new(Method::GET, "/v1/cluster")).await.json();
            terms.extend(replica_terms(&view, node).map(|(group, term)| ((group, node), term)));
        }
        terms
    }

    /// Blocks a link while the group is busy and all other groups are idle.
    async fn block_one_link(&self, follower: u32, block: LinkBlock) -> Result<Observed, String> {
        let before = self.terms().await;
        let withheld = || {
            self.cluster.link_counts(self.leader, follower).withheld
                + self.cluster.link_counts(follower, self.leader).withheld
        };
        let withheld_before = withheld();
        let blocking = async {
            self.set_link(follower, block);
            sleep(self.heartbeat * BLOCKED_BEATS).await;
            self.set_link(follower, LinkBlock::Open);
            sleep(self.heartbeat * RESTORED_BEATS).await;
        };
        let writing = async {
            for turn in 0..=u64::MAX {
                // An election fails a write, and shows in the terms.
                drop(self.put(self.leader, &turn.to_string()).await);
                sleep(PAUSE).await;
            }
        };
        let mut stall = Duration::ZERO;
        tokio::select! {
            () = blocking => {}
            () = writing => {}
            () = self.measure_stalls(&mut stall) => {}
        }
        if withheld() == withheld_before {
            return Err("nothing was sent over the blocked link".to_owned());
        }
        check::constant_terms(&before, &self.terms().await, stall, self.heartbeat)
    }

    /// Records the longest delay of the responses of all nodes, for ever. It includes stalls of
    /// the harness, whose process forwards the messages between the nodes.
    async fn measure_stalls(&self, longest: &mut Duration) {
        loop {
            let began = Instant::now();
            sleep(PAUSE).await;
            let ask = |node| self.api.send(node, Request::new(Method::GET, "/livez"));
            join_all(self.cluster.nodes().into_iter().map(ask)).await;
            *longest = began.elapsed().saturating_sub(PAUSE).max(*longest);
        }
    }

    /// Kills the leader after it has committed an entry without this follower.
    async fn kill(&self, follower: u32) -> Result<Observed, String> {
        self.cluster.set_block(self.leader, follower, LinkBlock::Stall);
        self.put(self.leader, "missed").await?;
        self.cluster.kill(self.leader).await.map_err(|error| error.to_string())?;
        // The reset discards the entry that the link holds back.
        self.set_link(follower, LinkBlock::Cut);
        check::gap(&self.waiting_writes().await, self.heartbeat)
    }

    /// Starts writes at all other nodes, at each until one has succeeded there, and waits for all.
    async fn waiting_writes(&self) -> Vec<WaitingWrite> {
        let began = Instant::now();
        let at_node = async |node: u32| {
            let write = async |turn: u64| {
                let is_ok = self.put(node, &format!("{node}-{turn}")).await.is_ok();
                WaitingWrite { node, ended: began.elapsed(), is_ok }
            };
            let (mut open, mut ended) = (FuturesUnordered::new(), Vec::<WaitingWrite>::new());
            let (mut starts, mut turn) = (tokio::time::interval(PAUSE), 0);
            while !ended.iter().any(|write| write.is_ok) && began.elapsed() < self.api.timeout() {
                tokio::select! {
                    Some(write) = open.next() => ended.push(write),
                    _ = starts.tick() => {
                        turn += 1;
                        open.push(write(turn));
                    }
                }
            }
            ended.extend(open.collect::<Vec<_>>().await);
            ended
        };
        join_all(self.others().into_iter().map(&at_node)).await.concat()
    }
}
