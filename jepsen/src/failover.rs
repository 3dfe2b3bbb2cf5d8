//! Runs fixed schedules of failovers before the clients start.
//!
//! Why it exists: a failover that is late or needless breaks no guarantee of consistency, so the
//! other checkers accept it. Random faults also hardly ever deliver old answers to a replaced leader
//! before it learns of its successor.
//!
//! Promises: a schedule that did not happen makes the verdict `unknown`; a schedule that found an
//! anomaly is never repeated. The time limit of a failover is a multiple of the nodes' heartbeat
//! interval, which a run on a busy machine can raise. The requests do not appear in the history.

mod check;
mod late_answers;
mod trial;

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use serde_json::json;

use crate::api::ApiError;
use crate::checker::recovery::RecoveryProbes;
use crate::checker::verdict::{Anomaly, Verdict};
use crate::cluster::{Backend, Cluster, LinkBlock};
use crate::options::{Target, TestOptions};
use crate::workload::terms::FAILOVER;
use trial::Trial;

const NAME: &str = "failover";
/// How often a schedule is tried until it has happened.
const TRIES: u32 = 4;
/// The number of replicas of which the others can elect a leader without one.
const REPLICAS_MIN: usize = 3;
/// The heartbeat interval of nodes without a setting, and that of nodes with many groups.
const HEARTBEAT: Duration = Duration::from_millis(300);
const MANY_GROUPS_HEARTBEAT: Duration = Duration::from_secs(1);
/// The number of groups above which nodes use the longer interval.
const MANY_GROUPS: usize = 300;

/// What happens to the leader of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Schedule {
    /// The link to one follower is blocked.
    OneLink(LinkBlock),
    /// It is killed while one follower lacks an entry.
    Kill,
    /// It is paused.
    Pause,
    /// It is replaced, and then receives answers that its followers sent before.
    LateAnswers,
}

impl Schedule {
    /// Returns the schedules of a run with these faults.
    fn of(workload: &str, target: &Target, faults: &[String]) -> Vec<Self> {
        let Target::Start { backend, link_delay, .. } = target else {
            return Vec::new();
        };
        let has = |name: &str, variant: &str| {
            faults.iter().any(|fault| fault.strip_suffix(variant).unwrap_or(fault) == name)
        };
        let is_failover = workload == FAILOVER;
        // The answers must arrive after an election and before a silent connection is closed. Only
        // the proxy delays them without delaying the acknowledgements of TCP.
        let can_delay =
            *backend == Backend::Proxy && link_delay.is_zero() && target.heartbeat().is_none();
        let all = [
            (Self::OneLink(LinkBlock::Cut), is_failover && has("partition", ":bridge")),
            (Self::OneLink(LinkBlock::Stall), is_failover && has("partition", ":bridge")),
            (Self::Kill, is_failover && has("kill", ":leaders")),
            (Self::Pause, is_failover && has("pause", ":leaders")),
            (Self::LateAnswers, workload == "stale" && can_delay && has("packet", ":delay")),
        ];
        all.into_iter().filter_map(|(schedule, applies)| applies.then_some(schedule)).collect()
    }

    const fn name(self) -> &'static str {
        match self {
            Self::OneLink(LinkBlock::Cut) => "one link of a leader resets its connections",
            Self::OneLink(_) => "one link of a leader delivers nothing",
            Self::Kill => "a leader is killed while a follower lags",
            Self::Pause => "a leader is paused",
            Self::LateAnswers => "a replaced leader receives late answers",
        }
    }
}

/// The result of a schedule that has happened.
#[derive(Clone, Debug, Default)]
struct Observed {
    anomalies: Vec<Anomaly>,
    /// What was measured.
    figures: serde_json::Value,
}

/// The results of the schedules.
#[derive(Clone, Debug, Default)]
pub struct Failovers {
    /// The result of each schedule, or why its last try did not happen.
    results: BTreeMap<&'static str, Result<Observed, String>>,
}

impl Failovers {
    /// Runs the schedules of a run with these faults, each on a random group. The cluster must be
    /// healthy and idle.
    ///
    /// # Errors
    ///
    /// When the HTTP client cannot be created, or the cluster does not recover from a schedule.
    pub async fn run(
        options: &TestOptions,
        faults: &[String],
        cluster: &Cluster,
        probes: &RecoveryProbes,
    ) -> Result<Self, ApiError> {
        let mut results = BTreeMap::new();
        let schedules = Schedule::of(&options.workload, &options.target, faults);
        let groups = if schedules.is_empty() { BTreeMap::new() } else { cluster.groups().await };
        // A group without voters is one whose leader was not seen, and proves nothing.
        let is_small = |voters: usize| (1..REPLICAS_MIN).contains(&voters);
        if !groups.is_empty() && groups.values().all(|group| is_small(group.voters.len())) {
            return Ok(Self { results });
        }
        let default =
            if probes.keys().len() > MANY_GROUPS { MANY_GROUPS_HEARTBEAT } else { HEARTBEAT };
        let heartbeat = options.target.heartbeat().unwrap_or(default);
        let mut rng = Rng::with_seed(options.seed);
        for schedule in schedules {
            for _ in 0..TRIES {
                let result = match Trial::prepare(cluster, probes, heartbeat, &mut rng).await {
                    Ok(trial) => trial.run(schedule).await,
                    Err(why) => Err(why),
                };
                let what = format!("healing after the schedule \"{}\"", schedule.name());
                cluster.heal().await.map_err(|error| ApiError { what, why: error.to_string() })?;
                let has_happened = result.is_ok();
                results.insert(schedule.name(), result);
                if has_happened {
                    break;
                }
            }
        }
        Ok(Self { results })
    }

    /// Returns the verdict; `None` if the run has no schedules.
    pub fn verdict(&self) -> Option<Verdict> {
        let (mut anomalies, mut failures) = (Vec::new(), Vec::new());
        let mut figures = BTreeMap::new();
        for (name, result) in &self.results {
            match result {
                Ok(observed) => {
                    anomalies.extend(observed.anomalies.iter().map(|anomaly| Anomaly {
                        words: format!("{name}: {}", anomaly.words),
                        ..anomaly.clone()
                    }));
                    figures.insert(name, &observed.figures);
                }
                Err(why) => failures.push(format!("\"{name}\" did not happen: {why}")),
            }
        }
        let verdict = if let Some(first) = anomalies.first() {
            Verdict::invalid(NAME, first.words.clone(), anomalies)
        } else if failures.is_empty() {
            Verdict::valid(NAME, format!("no anomaly in {} schedules", self.results.len()))
        } else {
            Verdict::unknown(NAME, failures.join("; "))
        };
        (!self.results.is_empty()).then(|| verdict.with_figures(json!(figures)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;

    fn target(flags: &[&str]) -> Target {
        Target::Start {
            binary: "tetrarch".into(),
            older_binary: None,
            nodes: 3,
            backend: Backend::Proxy,
            link_delay: Duration::ZERO,
            flags: flags.iter().map(ToString::to_string).collect(),
            environment: Vec::new(),
            secure: false,
        }
    }

    #[test]
    fn workload_and_faults_select_the_schedules() {
        let of = |workload, target: &Target, faults: &str| {
            let faults: Vec<String> = faults.split(',').map(str::to_owned).collect();
            Schedule::of(workload, target, &faults)
        };
        let plain = target(&[]);
        assert_eq!(of(FAILOVER, &plain, "partition,kill,pause,packet").len(), 4);
        assert_eq!(of(FAILOVER, &plain, "kill:leaders,pause:all"), [Schedule::Kill]);
        assert_eq!(of("stale", &plain, "packet:delay,kill"), [Schedule::LateAnswers]);
        assert_eq!(of("register", &plain, "partition,kill,pause,packet"), []);
        assert_eq!(of("stale", &target(&["--heartbeat-ms=900"]), "packet"), []);
    }

    #[test]
    fn heartbeat_is_read_from_flags_and_environment() {
        let second = Some(Duration::from_secs(1));
        assert_eq!(target(&["--groups", "4"]).heartbeat(), None);
        assert_eq!(target(&["--heartbeat-ms", "1000"]).heartbeat(), second);
        let mut both = target(&["--heartbeat-ms=1s"]);
        let Target::Start { environment, .. } = &mut both else { panic!("it is started") };
        environment.push(("TETRARCH_HEARTBEAT_MS".into(), "50".into()));
        assert_eq!(both.heartbeat(), second);
        let Target::Start { flags, .. } = &mut both else { panic!("it is started") };
        flags.clear();
        assert_eq!(both.heartbeat(), Some(Duration::from_millis(50)));
    }

    #[test]
    fn schedule_that_did_not_happen_is_unknown() {
        let validity = |all: &Failovers| all.verdict().map(|verdict| verdict.validity);
        let mut all = Failovers::default();
        assert_eq!(validity(&all), None);
        all.results.insert("first", Ok(Observed::default()));
        assert_eq!(validity(&all), Some(Validity::Valid));
        all.results.insert("second", Err("the link delivered data".into()));
        assert_eq!(validity(&all), Some(Validity::Unknown));
        let anomalies = vec![check::anomaly("late-failover", String::new())];
        all.results.insert("third", Ok(Observed { anomalies, ..Observed::default() }));
        assert_eq!(validity(&all), Some(Validity::Invalid));
    }
}
