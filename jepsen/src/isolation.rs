//! Runs fixed schedules before the clients start: a replica is cut off, the other nodes accept
//! writes, and then that replica gets reads.
//!
//! Why it exists: random faults rarely meet a leader whose group is quiesced, and hardly ever leave
//! it without a request until its successor has acknowledged a write. Promises: each step waits for
//! its condition, so a schedule that is counted has happened; a read that shows the state before the
//! writes makes the run `invalid`. The requests do not appear in the history.

mod probe;

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use reqwest::Method;
use serde_json::json;
use tokio::time::sleep;

use crate::api::{Api, ApiError, Request};
use crate::checker::recovery::RecoveryProbes;
use crate::checker::verdict::{Anomaly, Verdict};
use crate::cluster::{Cluster, LinkBlock};
use probe::Probe;

const NAME: &str = "isolation";
/// The time limit of a request at the server.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How often a schedule is tried.
const TRIES: u32 = 2;
/// How often the nodes are asked whether the group is in the required state, and the pause between.
const POLLS: u32 = 150;
const POLL_PAUSE: Duration = Duration::from_millis(200);
/// How long reads wait at the node before it continues, or before its links are restored.
const READS_WAIT: Duration = Duration::from_millis(200);
/// The pause between two reads at a busy leader.
const BUSY_PAUSE: Duration = Duration::from_millis(10);
/// The number of replicas of which the others can accept writes without one.
const REPLICAS_MIN: usize = 3;

/// The replica that is cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// A leader whose group is quiesced.
    QuiescedLeader,
    /// The same, whose process is paused too, and finds the reads when it continues.
    PausedLeader,
    /// A leader that gets reads all the time.
    BusyLeader,
    /// A follower.
    Follower,
}

impl Schedule {
    /// Returns the schedules for the faults of a plan: those of each fault that may meet a leader.
    pub fn of_faults(faults: &[String], groups_quiesce: bool) -> Vec<Self> {
        let has =
            |name: &str| faults.iter().any(|it| it.strip_suffix(":leaders").unwrap_or(it) == name);
        let all = [
            (Self::QuiescedLeader, has("partition") && groups_quiesce),
            (Self::PausedLeader, has("pause") && groups_quiesce),
            (Self::BusyLeader, has("partition")),
            (Self::Follower, has("partition")),
        ];
        all.into_iter().filter_map(|(schedule, applies)| applies.then_some(schedule)).collect()
    }

    const fn name(self) -> &'static str {
        match self {
            Self::QuiescedLeader => "read at the cut-off leader of a quiesced group",
            Self::PausedLeader => "read at the paused leader of a quiesced group",
            Self::BusyLeader => "read at the cut-off leader of a busy group",
            Self::Follower => "read at a cut-off follower",
        }
    }
}

/// The results of the schedules.
#[derive(Clone, Debug, Default)]
pub struct Isolation {
    /// How often each schedule happened.
    counts: BTreeMap<String, u64>,
    anomalies: Vec<Anomaly>,
    /// Why tries did not happen.
    failures: Vec<String>,
}

impl Isolation {
    /// Runs the schedules, each on a random group. The cluster must be healthy and idle.
    ///
    /// # Errors
    ///
    /// When the HTTP client cannot be created.
    pub async fn run(
        schedules: &[Schedule],
        cluster: &Cluster,
        probes: &RecoveryProbes,
        rng: &mut Rng,
    ) -> Result<Self, ApiError> {
        let mut results = Self::default();
        let groups = if schedules.is_empty() { BTreeMap::new() } else { cluster.groups().await };
        if groups.values().all(|group| group.voters.len() < REPLICAS_MIN) {
            return Ok(results);
        }
        let api = Api::new(cluster.urls(), TIMEOUT)?.with_credentials(cluster.credentials());
        for schedule in schedules {
            let mut count = 0;
            for turn in 0..TRIES {
                let Some((group, key)) = rng.choice(probes.keys()) else { break };
                let trial = Trial { schedule: *schedule, cluster, api: &api, group: *group };
                let name = format!("{schedule:?}-{turn}");
                match trial.run((probes.namespace(), key), name, &mut results.anomalies).await {
                    Ok(()) => count += 1,
                    Err(error) => results.failures.push(format!("{}: {error}", schedule.name())),
                }
                if count > 0 {
                    break;
                }
            }
            results.counts.insert(format!("schedule: {}", schedule.name()), count);
        }
        Ok(results)
    }

    /// Returns how often each schedule happened, for `coverage`.
    pub const fn counts(&self) -> &BTreeMap<String, u64> {
        &self.counts
    }

    /// Returns the verdict; `None` if the run has no schedules.
    pub fn verdict(&self) -> Option<Verdict> {
        let verdict = if !self.anomalies.is_empty() {
            let reason = format!("{} × stale-read", self.anomalies.len());
            Verdict::invalid(NAME, reason, self.anomalies.clone())
        } else if self.counts.values().any(|count| *count == 0) {
            Verdict::unknown(NAME, self.failures.join("; "))
        } else {
            let reason = format!(
                "no cut-off replica served a stale read, in {} schedules",
                self.counts.len()
            );
            Verdict::valid(NAME, reason)
        };
        (!self.counts.is_empty())
            .then(|| verdict.with_figures(json!({ "failures": self.failures })))
    }
}

/// One try of a schedule.
struct Trial<'a> {
    schedule: Schedule,
    cluster: &'a Cluster,
    api: &'a Api,
    group: u64,
}

fn failed(what: &str, why: impl std::fmt::Debug) -> ApiError {
    ApiError { what: what.to_owned(), why: format!("{why:?}") }
}

impl Trial<'_> {
    async fn run(
        &self,
        key: (&str, &str),
        name: String,
        anomalies: &mut Vec<Anomaly>,
    ) -> Result<(), ApiError> {
        let mut probe = Probe::create(self.api, key, name).await?;
        let node = self.wait_for_replica().await?;
        let stale = self.isolate(node, &mut probe).await;
        anomalies.extend(stale.iter().flatten().map(|kind| Anomaly {
            kind: "stale-read".into(),
            words: format!(
                "{}: node {node} answered a read ({kind}) with the state of group {} before the \
                 writes that the other nodes had acknowledged",
                self.schedule.name(),
                self.group
            ),
            events: Vec::new(),
        }));
        self.cluster.heal().await.map_err(|error| failed("healing", error))?;
        probe.remove().await?;
        stale.map(drop)
    }

    /// Waits until the group is as the schedule needs it; returns the node to cut off.
    async fn wait_for_replica(&self) -> Result<u32, ApiError> {
        for _ in 0..POLLS {
            let groups = self.cluster.groups().await;
            if let Some(group) = groups.get(&self.group)
                && let Some(leader) = group.leader
            {
                // No node has joined yet, so the id of each node is its number.
                let mut voters = group.voters.iter().filter_map(|id| u32::try_from(*id).ok());
                let replicas =
                    groups.values().filter(|it| it.voters.contains(&leader.into())).count();
                let node = match self.schedule {
                    Schedule::Follower => voters.find(|voter| *voter != leader),
                    Schedule::BusyLeader => Some(leader),
                    _ => (self.quiesced_replicas(leader).await >= replicas).then_some(leader),
                };
                if let Some(node) = node {
                    return Ok(node);
                }
            }
            sleep(POLL_PAUSE).await;
        }
        Err(ApiError {
            what: format!("waiting for group {}", self.group),
            why: "it has no leader, or the replicas of its leader's node do not quiesce".into(),
        })
    }

    async fn quiesced_replicas(&self, node: u32) -> usize {
        let metrics = self.api.send(node, Request::new(Method::GET, "/metrics")).await.text();
        let mut lines = metrics.lines();
        lines
            .find_map(|line| line.strip_prefix("tetrarch_quiet_groups ")?.parse().ok())
            .unwrap_or(0)
    }

    /// Cuts the node off, writes at the others, and reads at the node: first while it is cut off, then
    /// while its links are restored. Returns the kinds of reads that were stale.
    async fn isolate(
        &self,
        node: u32,
        probe: &mut Probe<'_>,
    ) -> Result<Vec<&'static str>, ApiError> {
        let others: Vec<u32> = self.cluster.nodes().into_iter().filter(|it| *it != node).collect();
        let is_paused = self.schedule == Schedule::PausedLeader;
        let is_busy = self.schedule == Schedule::BusyLeader;
        if is_paused {
            self.cluster.pause(node).await.map_err(|error| failed("pausing", error))?;
        } else if is_busy {
            self.api.send(node, probe.get()).await;
        }
        for other in &others {
            self.cluster.set_block(node, *other, LinkBlock::Stall);
            self.cluster.set_block(*other, node, LinkBlock::Stall);
        }
        let get = probe.get();
        let reading = async {
            loop {
                self.api.send(node, get.clone()).await;
                sleep(BUSY_PAUSE).await;
            }
        };
        tokio::select! {
            changed = probe.change(&others) => changed?,
            () = reading, if is_busy => {}
        }
        let resuming = async {
            sleep(READS_WAIT).await;
            if is_paused { self.cluster.resume(node).await } else { Ok(()) }
        };
        let (mut stale, resumed) = tokio::join!(probe.stale_reads(node), resuming);
        resumed.map_err(|error| failed("resuming", error))?;
        let restoring = async {
            sleep(READS_WAIT).await;
            self.cluster.open_links();
        };
        stale.extend(tokio::join!(probe.stale_reads(node), restoring).0);
        stale.sort_unstable();
        stale.dedup();
        Ok(stale)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;

    #[test]
    fn faults_that_may_meet_a_leader_have_schedules() {
        let of = |faults: &[&str], quiesce| {
            Schedule::of_faults(
                &faults.iter().map(ToString::to_string).collect::<Vec<_>>(),
                quiesce,
            )
        };
        assert_eq!(of(&["kill", "partition:one-way", "pause:all"], true), []);
        assert_eq!(of(&["pause:leaders"], true), [Schedule::PausedLeader]);
        assert_eq!(of(&["partition", "pause"], true).len(), 4);
        assert_eq!(of(&["partition", "pause"], false), [Schedule::BusyLeader, Schedule::Follower]);
    }

    #[test]
    fn a_schedule_that_did_not_happen_is_no_pass() {
        let validity = |results: &Isolation| results.verdict().map(|verdict| verdict.validity);
        let mut results = Isolation::default();
        assert_eq!(validity(&results), None);
        results.counts.insert("first".into(), 1);
        assert_eq!(validity(&results), Some(Validity::Valid));
        results.counts.insert("second".into(), 0);
        assert_eq!(validity(&results), Some(Validity::Unknown));
        results.anomalies.push(Anomaly {
            kind: "stale-read".into(),
            words: String::new(),
            events: vec![],
        });
        assert_eq!(validity(&results), Some(Validity::Invalid));
    }
}
