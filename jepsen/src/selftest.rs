//! The self-test of the harness: the server runs with planted bugs, and the harness must find each
//! of them.
//!
//! Why it exists: a harness that finds nothing may be unable to find anything. So the server can be
//! built with bugs (feature `planted-bugs`); one of them is active at a time, and the same runner
//! as that of `test` must return `invalid`. Negative controls: the same tests without a bug must
//! return `valid`, and a documented weak read must fail the test for strong reads.
//!
//! Promises: a bug counts as found only by an anomaly of a checker, never by `unknown` or an error;
//! a case that does not find its bug is tried again with other seeds until its time is over.
//! Timing-sensitive cases run alone, after the others.

pub mod cases;
pub mod table;

use std::cmp::Reverse;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use futures_util::StreamExt as _;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::checker::Budget;
use crate::checker::verdict::{Validity, Verdict};
use crate::cluster::Backend;
use crate::jobs::{JobError, Pool};
use crate::nemesis::gray::GRAY;
use crate::options::{Target, TestOptions};
use crate::progress::Progress;
use crate::result_files;
use crate::run::{self, Finished};
pub use cases::SelfTestCase;

/// The text in the server's version that shows that it has planted bugs.
const MARK: &str = "PLANTED BUGS";
/// The environment variable that names the active bugs.
const SETTING: &str = "TETRARCH_PLANTED_BUG";
/// The time limit of a request at the server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The time within which every group must work again; with a bug that may never happen.
const RECOVERY: Duration = Duration::from_secs(30);
/// The slack of the bounds of availability, which the cases with gray failures check.
const SLACK: Duration = Duration::from_secs(2);
/// The number of client threads.
const CONCURRENCY: u64 = 20;
/// The file with the results so far.
const RESULTS: &str = "self-test.json";

/// The settings of a self-test.
#[derive(Clone, Debug)]
pub struct SelfTest {
    /// A server that was built with the feature `planted-bugs`.
    pub binary: PathBuf,
    /// The bugs to test; all when empty.
    pub only: Vec<String>,
    /// The time limit of a case, including starts of clusters and checks.
    pub time_limit: Duration,
    /// The number of nodes of each cluster.
    pub nodes: u32,
    /// How link faults are injected.
    pub backend: Backend,
    /// Whether the tests are also run without bugs.
    pub controls: bool,
    /// The seed of all random choices.
    pub seed: u64,
    /// The directory for the results of runs.
    pub store: PathBuf,
    /// Whether the clusters require TLS and tokens.
    pub secure: bool,
    /// Whether the cases that have passed according to the directory for results are omitted.
    pub resumes: bool,
}

/// Why the self-test could not run.
#[derive(Debug, thiserror::Error)]
pub enum SelfTestError {
    /// The binary does not report its version.
    #[error("{}: {source}", binary.display())]
    Binary {
        /// The binary.
        binary: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The binary has no planted bugs.
    #[error(
        "{} has no planted bugs ({version}): build one with `cargo build --features planted-bugs`, \
         and never let it hold data",
        binary.display()
    )]
    NoBugs {
        /// The binary.
        binary: PathBuf,
        /// The version that it reports.
        version: String,
    },
    /// There is no bug with this name.
    #[error("there is no bug {0}; there are {1}")]
    Unknown(String, String),
    /// A case did not reach its end.
    #[error(transparent)]
    Job(#[from] JobError),
    /// The results could not be read or written.
    #[error("the store: {0}")]
    Store(#[from] std::io::Error),
}

/// A case with the verdict that it must have.
#[derive(Clone, Copy, Debug)]
struct Trial {
    case: SelfTestCase,
    expected: Validity,
}

impl Trial {
    fn has_result(&self, result: &CaseResult) -> bool {
        let SelfTestCase { bug, workload, nemesis, .. } = self.case;
        result.bug == bug && result.workload == workload && result.nemesis == nemesis
    }
}

/// The result of a case.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CaseResult {
    /// The bug; empty for a control.
    pub bug: String,
    /// The wrong behaviour that the bug causes.
    pub what: String,
    /// The workload.
    pub workload: String,
    /// The nemesis.
    pub nemesis: String,
    /// The expected verdict.
    pub expected: Validity,
    /// The verdict of the last try; `None` when no try had one.
    pub said: Option<Validity>,
    /// The number of tries.
    pub tries: u32,
    /// Seconds of testing, from the first operation of the first try to the anomaly.
    pub found_after: Option<f64>,
    /// Seconds in total, including starts of clusters and checks.
    pub took: f64,
    /// The checker that found the bug.
    pub checker: String,
    /// The kind of the anomaly, or the reason why there is none.
    pub reason: String,
    /// The directory of the last run.
    pub dir: Option<PathBuf>,
}

impl CaseResult {
    /// Returns whether the verdict is the expected one.
    pub fn is_passed(&self) -> bool {
        self.said == Some(self.expected)
    }
}

/// Rejects a binary without planted bugs.
///
/// # Errors
///
/// See [`SelfTestError`].
pub async fn check_binary(binary: &Path) -> Result<(), SelfTestError> {
    let asked = tokio::process::Command::new(binary)
        .arg("--version")
        .stdin(Stdio::null())
        .output()
        .await
        .map_err(|source| SelfTestError::Binary { binary: binary.to_owned(), source })?;
    let version = String::from_utf8_lossy(&asked.stdout).trim().to_owned();
    if version.contains(MARK) {
        return Ok(());
    }
    Err(SelfTestError::NoBugs { binary: binary.to_owned(), version })
}

/// Returns the cases to run.
///
/// # Errors
///
/// When there is no bug with one of the names.
pub fn chosen(only: &[String]) -> Result<Vec<SelfTestCase>, SelfTestError> {
    let known = || cases::CASES.iter().map(|case| case.bug).collect::<Vec<_>>().join(", ");
    for name in only {
        if !cases::CASES.iter().any(|case| case.bug == name) {
            return Err(SelfTestError::Unknown(name.clone(), known()));
        }
    }
    let wanted = |case: &&SelfTestCase| only.is_empty() || only.iter().any(|name| name == case.bug);
    Ok(cases::CASES.iter().filter(wanted).copied().collect())
}

impl SelfTest {
    /// Runs all cases, and reports each result as soon as it is known.
    ///
    /// # Errors
    ///
    /// See [`SelfTestError`].
    pub async fn run(
        &self,
        pool: Pool,
        mut report: impl FnMut(&CaseResult),
    ) -> Result<Vec<CaseResult>, SelfTestError> {
        check_binary(&self.binary).await?;
        let (trials, path) = (self.trials()?, self.store.join(RESULTS));
        let position = |result: &CaseResult| trials.iter().position(|it| it.has_result(result));
        let saved: Vec<CaseResult> =
            if self.resumes { result_files::load(&path)? } else { Vec::new() };
        let (mut results, unselected): (Vec<_>, Vec<_>) =
            saved.into_iter().partition(|result| position(result).is_some());
        results.retain(CaseResult::is_passed);
        results.iter().for_each(&mut report);
        let mut open = trials.clone();
        open.retain(|trial| !results.iter().any(|result| trial.has_result(result)));
        // The longest begin first. A bug may need several tries, and a control needs one.
        open.sort_by_key(|Trial { case, .. }| {
            (case.bug.is_empty(), Reverse(case.seconds + case.waits))
        });
        let (alone, together): (Vec<_>, Vec<_>) =
            open.into_iter().partition(|trial| trial.case.is_timing_sensitive);
        for (trials, pool) in [(together, pool), (alone, Pool { jobs: NonZeroUsize::MIN, ..pool })]
        {
            let test = self.clone();
            let mut running = pool.run(trials, async move |trial: &Trial, progress: &Progress| {
                test.search(&trial.case, trial.expected, progress).await
            });
            while let Some((_, result)) = running.next().await {
                let result = result?;
                report(&result);
                results.push(result);
                results.sort_by_key(position);
                let all: Vec<_> = results.iter().chain(&unselected).collect();
                result_files::save(&path, &all, "found_after")?;
            }
        }
        Ok(results)
    }

    /// Returns the chosen cases and their controls, in the order of the table.
    fn trials(&self) -> Result<Vec<Trial>, SelfTestError> {
        let selected = chosen(&self.only)?;
        let expecting = |expected| move |case| Trial { case, expected };
        let mut trials: Vec<_> =
            selected.iter().copied().map(expecting(Validity::Invalid)).collect();
        if self.controls {
            trials.extend(cases::controls(&selected).into_iter().map(expecting(Validity::Valid)));
            trials.push(Trial { case: cases::WEAK_READS, expected: Validity::Invalid });
        }
        Ok(trials)
    }

    /// Repeats a case until it has the expected verdict or its time is over.
    async fn search(
        &self,
        case: &SelfTestCase,
        expected: Validity,
        progress: &Progress,
    ) -> CaseResult {
        let began = Instant::now();
        let mut result = CaseResult {
            bug: case.bug.into(),
            what: case.what.into(),
            workload: case.workload.into(),
            nemesis: case.nemesis.into(),
            expected,
            said: None,
            tries: 0,
            found_after: None,
            took: 0.0,
            checker: String::new(),
            reason: String::new(),
            dir: None,
        };
        let mut tested = 0.0;
        loop {
            let seed = self.seed.wrapping_add(u64::from(result.tries));
            result.tries += 1;
            match run::run(&self.options(case, seed), progress).await {
                Ok(finished) => {
                    result.take(&finished);
                    let at = anomaly_time(&finished);
                    #[allow(clippy::cast_precision_loss, reason = "seconds of a test are few")]
                    let whole = case.seconds as f64;
                    if result.said == Some(Validity::Invalid) {
                        result.found_after =
                            Some(tested + at.unwrap_or(whole.min(finished.summary.seconds)));
                    }
                    tested += whole;
                }
                Err(error) => {
                    result.said = None;
                    result.reason = error.to_string();
                }
            }
            result.took = began.elapsed().as_secs_f64();
            // A control that found an anomaly is final: it must not be repeated until it finds
            // none.
            let is_final = result.is_passed() || result.said == Some(Validity::Invalid);
            if is_final || began.elapsed() >= self.time_limit {
                return result;
            }
        }
    }

    fn options(&self, case: &SelfTestCase, seed: u64) -> TestOptions {
        let environment = match case.bug {
            "" => Vec::new(),
            bug => vec![(SETTING.to_owned(), bug.to_owned())],
        };
        TestOptions {
            workload: case.workload.to_owned(),
            nemesis: case.nemesis.to_owned(),
            target: Target::Start {
                binary: self.binary.clone(),
                older_binary: None,
                nodes: self.nodes.max(case.nodes),
                backend: self.backend,
                link_delay: Duration::ZERO,
                flags: case.flags.iter().map(|flag| (*flag).to_owned()).collect(),
                environment,
                secure: self.secure,
            },
            time_limit: Duration::from_secs(case.seconds),
            until_ok: None,
            concurrency: CONCURRENCY,
            rate: f64::from(case.rate),
            seed,
            // Concurrent runs may differ in nothing but their bug.
            store: self.store.join(case.bug),
            request_timeout: REQUEST_TIMEOUT,
            interval: Duration::from_secs(case.interval),
            recovery: RECOVERY,
            budget: Budget::default(),
            keep_data: false,
            steady: false,
            overload: false,
            http2: false,
            home: false,
            availability: case.nemesis.starts_with(GRAY).then_some(SLACK),
            stops_early: true,
        }
    }
}

impl CaseResult {
    fn take(&mut self, finished: &Finished) {
        self.said = Some(finished.summary.validity);
        self.dir = Some(finished.dir.clone());
        let worst = finished.summary.validity;
        let worst = || finished.verdicts.iter().filter(move |verdict| verdict.validity == worst);
        let kind = |verdict: &Verdict| verdict.anomalies.first().map(|found| found.kind.clone());
        let reason = |verdict: &Verdict| kind(verdict).unwrap_or_else(|| verdict.reason.clone());
        let names: Vec<&str> = worst().map(|verdict| verdict.checker.as_str()).collect();
        self.checker = names.join(", ");
        // Anomalies of the workload's own checkers come first.
        self.reason = worst().next().map(reason).unwrap_or_default();
    }
}

/// Returns the seconds from the beginning of a run to the last event of its first anomaly.
fn anomaly_time(finished: &Finished) -> Option<f64> {
    let invalid = finished.verdicts.iter().filter(|v| v.validity == Validity::Invalid);
    let last = invalid
        .flat_map(|verdict| &verdict.anomalies)
        .filter_map(|anomaly| anomaly.events.iter().max().copied())
        .min()?;
    let text = std::fs::read_to_string(finished.dir.join("history.jsonl")).ok()?;
    let line = text.lines().nth(usize::try_from(last).ok()?)?;
    let event: serde_json::Value = serde_json::from_str(line).ok()?;
    let nanos = event.get("time")?.as_f64()?;
    Some(nanos / 1e9)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_bug_is_refused_with_the_known_names() {
        assert_eq!(chosen(&[]).unwrap().len(), cases::CASES.len());
        assert_eq!(chosen(&["stale-read".into()]).unwrap().len(), 1);
        let error = chosen(&["nonsense".into()]).unwrap_err().to_string();
        assert!(error.contains("nonsense") && error.contains("apply-twice"), "{error}");
    }

    #[tokio::test]
    async fn a_binary_without_bugs_is_refused() {
        let error = check_binary(Path::new("/bin/echo")).await.unwrap_err();
        assert!(error.to_string().contains("--features planted-bugs"), "{error}");
        let missing = check_binary(Path::new("/nowhere/tetrarch")).await.unwrap_err();
        assert!(matches!(missing, SelfTestError::Binary { .. }));
    }
}
