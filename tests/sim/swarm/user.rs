//! What features use to send requests, and to share their data with each other.
//!
//! Relies on: all features running in one task.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tetrarch::wire::ProblemView;
use tokio::time::sleep;

use super::features::homes;
use crate::simulation::call::{Call, duration_text};
use crate::simulation::request::{RequestOutcome, Response, send};
use crate::simulation::world::World;

/// The pause before a request or a check is repeated.
pub const RETRY: Duration = Duration::from_millis(300);

/// The virtual time within which a condition must hold once the faults have ended.
const SETTLE_MAX: Duration = Duration::from_secs(90);

/// The time for which nodes may still act on a full disk after it has its room back.
const DISK_REPORT_LAG: Duration = Duration::from_secs(5);

/// A result, or the description of what is wrong.
pub type Verdict<T = ()> = Result<T, String>;

/// Returns a description of what is wrong unless a condition holds.
macro_rules! ensure {
    ($condition:expr, $($text:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($text)+));
        }
    };
}
pub(super) use ensure;

/// The keys of a namespace with their values.
pub type Items = BTreeMap<String, String>;

/// A namespace whose right contents are known, so that other features can copy and check it.
pub trait Dataset {
    /// Returns the name of the namespace.
    fn namespace(&self) -> &str;

    /// Checks keys that must reflect each write that was acknowledged before a period, and none that
    /// was sent after it.
    fn check(&self, world: &World, items: &Items, period: RangeInclusive<Duration>) -> Verdict;
}

/// A user of the cluster.
pub struct User {
    /// The nodes.
    pub world: Arc<World>,
    /// The datasets of all features of the run.
    pub datasets: RefCell<Vec<Rc<dyn Dataset>>>,
    /// When the disks last got their room back after they were filled; `Duration::MAX` until they do.
    pub filled_until: Cell<Option<Duration>>,
    /// The namespaces that were created with a home.
    pub homes: RefCell<BTreeSet<String>>,
    names: Cell<u64>,
}

impl User {
    /// Creates a user without data.
    pub fn new(world: &Arc<World>) -> Self {
        Self {
            world: Arc::clone(world),
            datasets: RefCell::default(),
            filled_until: Cell::new(None),
            homes: RefCell::default(),
            names: Cell::new(0),
        }
    }

    /// Returns the virtual time.
    pub fn now(&self) -> Duration {
        self.world.trace.now()
    }

    /// Returns new random numbers.
    pub fn rng(&self) -> fastrand::Rng {
        fastrand::Rng::with_seed(self.world.random_below(u64::MAX))
    }

    /// Returns a random member, which may be down.
    pub fn node(&self) -> u64 {
        self.rng().choice(self.world.living_members()).expect("a member lives")
    }

    /// Returns a name that nothing else has.
    pub fn fresh(&self, prefix: &str) -> String {
        format!("{prefix}-{}", self.names.replace(self.names.get() + 1))
    }

    /// Sends a request once.
    pub async fn send(&self, node: u64, call: &Call) -> RequestOutcome {
        let outcome = send(&self.world, node, call.request()).await;
        let result = match &outcome {
            RequestOutcome::Applied(it) => format!("{} {:.300}", it.status, it.text()),
            failed => format!("{failed:?}"),
        };
        self.world.trace.log(&format!("node {node}: {:.500}: {result}", call.to_string()));
        outcome
    }

    /// Sends a request once, and returns why it has not succeeded.
    pub async fn try_at(&self, node: u64, call: &Call) -> Verdict<Response> {
        match self.send(node, call).await {
            RequestOutcome::Applied(response) => Ok(response),
            failed => Err(format!("node {node}: {call}: {failed:?}")),
        }
    }

    /// Repeats a request at random nodes until it succeeds or is refused. A write gets an idempotency
    /// key.
    pub async fn decide(&self, call: &Call) -> Verdict<Response> {
        let mut call = call.clone();
        if call.lacks_idempotency_key() {
            call = call.header("idempotency-key", &self.fresh("request"));
        }
        let decided = self.until_ok(async || match self.send(self.node(), &call).await {
            RequestOutcome::Applied(response) => Ok(Ok(response)),
            refused if refused.is_refusal() => Ok(Err(format!("{call}: {refused:?}"))),
            failed => Err(format!("never decided: {call}: {failed:?}")),
        });
        decided.await?
    }

    /// Repeats an attempt until it succeeds. Returns its last error if that takes too long without
    /// faults.
    pub async fn until_ok<T>(&self, attempt: impl AsyncFn() -> Verdict<T>) -> Verdict<T> {
        let mut since = self.now();
        loop {
            if self.world.activity.lock().has_faults {
                since = self.now();
            }
            match attempt().await {
                Err(_) if self.now() < since + SETTLE_MAX => sleep(RETRY).await,
                result => return result,
            }
        }
    }

    /// Returns whether a watch was refused for its history, and each replica may have lost that since it began.
    pub fn is_given_up(&self, refusal: &str, began: Duration) -> bool {
        refusal.contains("history_trimmed") && self.may_all_lack_history(began)
    }

    /// Returns whether each replica may have lost its history since a time. Only a majority is sure to have had it: the
    /// others may have been cut off.
    pub fn may_all_lack_history(&self, began: Duration) -> bool {
        let since = began.saturating_sub(DISK_REPORT_LAG);
        let faults =
            self.world.activity.lock().disk_faults.values().filter(|end| **end >= since).count();
        let may_be_all = 2 * faults as u64 > self.world.plan.fewest_replicas();
        may_be_all || self.filled_until.get() >= Some(began)
    }

    /// Returns whether any disk was full or damaged since a time. One is enough to drop retired parents, or to
    /// shorten the history of the only replica that responds.
    pub fn may_lack_history(&self, since: Duration) -> bool {
        let last_fault = self.world.activity.lock().disk_faults.values().max().copied();
        self.filled_until.get().max(last_fault) >= Some(since.saturating_sub(DISK_REPORT_LAG))
    }

    /// Returns whether no clock is ever wrong in this run.
    pub fn has_right_clocks(&self) -> bool {
        self.world.used().into_iter().all(|node| !self.world.plan.has_wrong_clock(node))
    }

    /// Creates a namespace. In a run with homes it gets one, unless it is eventual or names a layout of several groups.
    pub async fn create(&self, settings: &Value) -> Verdict {
        self.create_exactly(&homes::with_home(self, settings)).await
    }

    /// Creates a namespace with these settings and no others.
    pub async fn create_exactly(&self, settings: &Value) -> Verdict {
        self.decide(&Call::post("/v1/namespaces", settings)).await?;
        homes::note(self, settings);
        Ok(())
    }

    /// Grants a lease that a namespace takes, and returns its id.
    pub async fn grant(&self, namespace: &str, ttl: Duration) -> Verdict<String> {
        let mut grant = json!({"ttl": duration_text(ttl)});
        if self.homes.borrow().contains(namespace) {
            grant["near"] = json!({"ns": namespace});
        }
        let granted = self.decide(&Call::post("/v1/leases", &grant)).await?.json();
        Ok(granted["id"].as_str().unwrap().to_owned())
    }

    /// Adds 1 to a counter of the run.
    pub fn count(&self, counter: &str) {
        self.world.activity.lock().count(counter);
    }

    /// Reads all keys of a namespace at a node.
    pub async fn items_at(&self, node: u64, namespace: &str) -> Verdict<Items> {
        let path = format!("/v1/ns/{namespace}/keys?limit=500");
        scan(&path, async |call| self.try_at(node, call).await).await
    }

    /// Returns the problems of the cluster, as a random node sees them.
    pub async fn problems(&self) -> Verdict<Vec<ProblemView>> {
        let overview = self.try_at(self.node(), &Call::get("/v1/cluster/overview")).await?;
        Ok(serde_json::from_value(overview.json()["problems"].take()).unwrap())
    }
}

/// Reads all pages of a scan, whose keys must ascend.
pub async fn scan(path: &str, read: impl AsyncFn(&Call) -> Verdict<Response>) -> Verdict<Items> {
    let (mut items, mut cursor) = (Items::new(), String::new());
    loop {
        let page = read(&Call::get(&format!("{path}{cursor}"))).await?.json();
        for item in page["items"].as_array().unwrap() {
            let key = item["key"].as_str().unwrap().to_owned();
            ensure!(items.keys().next_back() < Some(&key), "a scan has {key} out of order");
            items.insert(
                key,
                item["value"].as_str().map_or_else(|| item.to_string(), str::to_owned),
            );
        }
        let Some(next) = page["next"].as_str() else { return Ok(items) };
        cursor = format!("&cursor={next}");
    }
}
