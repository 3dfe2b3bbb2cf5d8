//! Injects faults into the cluster.
//!
//! Each kind of fault is a [`Fault`] that begins and ends; a [`Plan`] combines them. Promises: all
//! choices come from the given random number generator, so that a seed repeats them; every event in
//! the history says whether the fault was in force (`installed`), did not apply (`skipped`) or did
//! not work (`failed`), with the reason. A fault without effect is never recorded as installed.
//! Relies on: [`crate::cluster`], which executes the faults.
//!
//! A plan is written as on the command line: `partition,kill`, `all`, `none`, or with a variant,
//! `partition:one-way,kill:all`.

mod clocks;
mod covering;
mod disks;
mod flapping_region;
pub(crate) mod gray;
mod homes;
mod membership;
mod packet;
mod partition;
mod processes;
mod registry;
mod replies;
mod reshard;
mod schedule;
mod slow;
mod targets;
mod upgrade;

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use tetrarch_boxed::boxed;

use crate::clock::Clock;
use crate::cluster::{Cluster, InjectError};
use crate::history::{Event, Kind, Process, Value};

pub use covering::covering_plans;
pub use flapping_region::{FLAPPING_REGION, RESTARTED, SERVED_MS, STALLED};
pub use homes::MOVE_HOME;
pub use membership::MOVING;
pub use registry::{FaultKind, FaultRequirements, faults, parse};
pub use replies::{LATE_REPLIES, LOST_RELAYS, LOST_REPLIES};
pub use reshard::{RESHARD, RESHARD_ISOLATED};
pub use schedule::{Goal, Plan, SLOW, Timing};
pub use upgrade::UPGRADE;

/// The outcome of injecting a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The fault is in force, and its effect was observed.
    Installed,
    /// The fault does not apply to this cluster or at this moment.
    Skipped(String),
    /// The fault cannot recur unless another kind of fault changes the number of nodes.
    Exhausted(String),
    /// The fault was tried and had no effect.
    Failed(String),
}

/// The result of beginning or ending a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultEffect {
    /// The affected nodes or links: the value of the event.
    pub value: Value,
    /// The outcome.
    pub outcome: Outcome,
}

impl FaultEffect {
    /// Creates the result of a fault that is in force.
    pub fn installed(value: impl Into<Value>) -> Self {
        Self { value: value.into(), outcome: Outcome::Installed }
    }

    /// Creates the result of a fault that does not apply.
    pub fn skipped(value: impl Into<Value>, why: impl Into<String>) -> Self {
        Self { value: value.into(), outcome: Outcome::Skipped(why.into()) }
    }

    /// Creates the result of a fault that cannot recur.
    pub fn exhausted(value: impl Into<Value>, why: impl Into<String>) -> Self {
        Self { value: value.into(), outcome: Outcome::Exhausted(why.into()) }
    }

    /// Creates the result of a fault that had no effect.
    pub fn failed(value: impl Into<Value>, why: impl Into<String>) -> Self {
        Self { value: value.into(), outcome: Outcome::Failed(why.into()) }
    }

    /// Combines the results of one fault on several nodes: installed if it worked on any, with
    /// these nodes as the value.
    pub fn of_nodes(results: Vec<(u32, Result<(), InjectError>)>) -> Self {
        let done = results.iter().filter(|(_, result)| result.is_ok());
        let done: Vec<Value> = done.map(|(node, _)| Value::from(i64::from(*node))).collect();
        if !done.is_empty() {
            return Self::installed(done);
        }
        let all: Vec<Value> = results.iter().map(|(node, _)| i64::from(*node).into()).collect();
        let mut misses = results.into_iter().filter_map(|(_, result)| result.err());
        match misses.next() {
            Some(InjectError::Failed(why)) => Self::failed(all, why),
            Some(InjectError::Skipped(why)) => Self::skipped(all, why),
            None => Self::skipped(all, "no node was selected"),
        }
    }

    /// Returns whether the fault is in force.
    pub fn is_installed(&self) -> bool {
        self.outcome == Outcome::Installed
    }

    /// Returns the event that records the result.
    pub fn event(&self, f: impl Into<String>) -> Event {
        let (name, why) = match &self.outcome {
            Outcome::Installed => ("installed", None),
            Outcome::Skipped(why) | Outcome::Exhausted(why) => ("skipped", Some(why)),
            Outcome::Failed(why) => ("failed", Some(why)),
        };
        let mut extra = BTreeMap::from([("effect".to_owned(), Value::Keyword(name.to_owned()))]);
        if let Some(why) = why {
            extra.insert("why".to_owned(), Value::Text(why.clone()));
        }
        if matches!(self.outcome, Outcome::Exhausted(_)) {
            extra.insert("exhausted".to_owned(), Value::Bool(true));
        }
        Event {
            index: 0,
            time: 0,
            kind: Kind::Info,
            process: Process::Nemesis,
            f: f.into(),
            value: self.value.clone(),
            node: None,
            log_position: None,
            error: None,
            extra,
        }
    }
}

/// A kind of fault, which can begin and end repeatedly.
#[boxed]
pub trait Fault: Send {
    /// Returns its name in plans; the events are `start-name` and `stop-name`, or the name alone.
    fn name(&self) -> &'static str;

    /// Returns whether the fault ends as soon as it has begun; it then has one event, with its name
    /// alone.
    fn is_one_shot(&self) -> bool {
        false
    }

    /// Begins the fault.
    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect;

    /// Continues the fault while it lasts; it is dropped at any await when the fault is to end.
    async fn keep(&mut self, _cluster: &Cluster, _rng: &mut Rng) {
        std::future::pending::<()>().await;
    }

    /// Returns a paused node that will receive at the end of the fault the requests that were sent
    /// to it meanwhile.
    fn paused_node(&self) -> Option<u32> {
        None
    }

    /// Returns a node to which the clients must send bursts while the fault lasts.
    fn busy_node(&self) -> Option<u32> {
        None
    }

    /// Undoes what `begin` and `keep` did.
    async fn end(&mut self, cluster: &Cluster) -> FaultEffect;
}

/// The end of a plan, on the monotonic clock.
#[derive(Clone, Debug)]
pub struct Deadline {
    clock: Clock,
    at: u64,
}

impl Deadline {
    /// Creates a deadline after this time from now.
    pub fn after(time: Duration) -> Self {
        let clock = Clock::default();
        Self { clock, at: u64::try_from(time.as_nanos()).unwrap_or(u64::MAX) }
    }

    /// Returns the remaining time; `None` after the deadline.
    pub fn left(&self) -> Option<Duration> {
        let left = self.at.checked_sub(self.clock.now())?;
        (left > 0).then(|| Duration::from_nanos(left))
    }
}

/// Creates a keyword.
fn keyword(text: &str) -> Value {
    Value::Keyword(text.to_owned())
}

/// Creates a map with keywords as keys.
fn map(pairs: impl IntoIterator<Item = (&'static str, Value)>) -> Value {
    Value::Map(pairs.into_iter().map(|(name, value)| (keyword(name), value)).collect())
}

/// Creates a list of node numbers.
fn nodes(nodes: &[u32]) -> Value {
    Value::list(nodes.iter().map(|node| Value::from(i64::from(*node))))
}

#[cfg(test)]
mod tests;
