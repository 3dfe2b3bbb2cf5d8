//! Workloads: the operations of the clients, and the checkers of their histories.
//!
//! A workload chooses the next operation (`next`), executes it (`invoke`), reads the final state
//! after all faults (`final_tasks`), and names its checkers. It does not check anything itself.

pub mod append;
pub mod bank;
pub mod counter;
mod etcd;
pub mod eventual;
mod fast_paths;
pub mod idempotency;
pub mod lease;
pub mod lock;
pub mod namespace;
pub mod register;
mod register_requests;
mod requests;
pub mod restore;
pub mod scan;
pub mod sessions;
pub mod set;
pub mod stale;
pub mod terms;
pub(crate) mod test_namespace;
pub(crate) mod test_user;
mod ttl_keys;
pub mod watch;
pub mod whole_api;

use std::collections::BTreeMap;

use tetrarch_boxed::boxed;

pub use etcd::EtcdLayout;
pub use fast_paths::FastPath;

use crate::api::{Api, ApiError, RepeatPolicy};
use crate::checker::Checker;
use crate::completion::{Completion, OperationOutcome};
use crate::history::{History, Value};
use crate::nemesis;
use crate::pacing::Readers;

/// The next operation of a client.
#[derive(Clone, Debug, PartialEq)]
pub struct Task {
    /// The operation.
    pub f: String,
    /// Its argument, as in the invocation.
    pub value: Value,
}

/// The client that requests a task.
#[derive(Clone, Copy, Debug)]
pub struct ClientId {
    /// The thread, from 0 to concurrency - 1. It keeps its number when its process ends.
    pub thread: u64,
    /// The process of the thread.
    pub process: u64,
}

/// A workload.
#[boxed]
pub trait Workload: Send + Sync {
    /// Returns its name on the command line.
    fn name(&self) -> &'static str;

    /// Returns the flags of `serve` that it needs besides the usual ones (`--checkpoint-after-mib`,
    /// …).
    fn serve_flags(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the layout of its namespace, if its clients use etcd's API.
    fn etcd_layout(&self) -> Option<EtcdLayout> {
        None
    }

    /// Returns whether its namespaces are eventual.
    fn is_eventual(&self) -> bool {
        false
    }

    /// Returns whether it works in namespaces with a home.
    fn can_have_home(&self) -> bool {
        !self.is_eventual() && self.etcd_layout() != Some(EtcdLayout::Kubernetes)
    }

    /// Returns whether its clients create namespaces.
    fn creates_namespaces(&self) -> bool {
        false
    }

    /// Returns the fast paths that it must reach, if the settings and faults of the run allow that.
    fn fast_paths(&self) -> &'static [FastPath] {
        &[]
    }

    /// Returns whether it runs commands of the server's binary, which a run with `--attach` lacks.
    fn needs_binary(&self) -> bool {
        false
    }

    /// Returns whether it proves nothing under faults unless a node misses writes for a while.
    fn needs_absent_node(&self) -> bool {
        false
    }

    /// Returns whether its checkers ignore what happens after a replica has moved.
    fn needs_fixed_replicas(&self) -> bool {
        false
    }

    /// Creates the namespaces and initial values that the clients need. Called before any fault.
    ///
    /// # Errors
    ///
    /// When the cluster does not accept them: the test does not begin.
    async fn prepare(&self, api: &Api) -> Result<(), ApiError>;

    /// Returns the next task of a thread; `None` if it has none now and should be asked again
    /// later. Called from one task at a time; all random choices come from `rng`.
    fn next(&self, client: ClientId, rng: &mut fastrand::Rng) -> Option<Task>;

    /// Returns the task of a thread in a burst: preferably one on the same keys as the other
    /// threads.
    fn next_in_burst(&self, client: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        self.next(client, rng)
    }

    /// Returns the task of a thread in a burst at one node: preferably a write that the node can forward together
    /// with those of the other threads.
    fn next_at_busy_node(&self, client: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        self.next_in_burst(client, rng)
    }

    /// Returns the read of a thread in a burst of reads: preferably of a recently written key.
    fn next_read(&self, client: ClientId, _: Readers, rng: &mut fastrand::Rng) -> Option<Task> {
        self.next_in_burst(client, rng)
    }

    /// Returns the task that the same process executes directly after one that ended so; `None` if
    /// any task may follow.
    fn then(&self, _client: ClientId, _task: &Task, _outcome: &OperationOutcome) -> Option<Task> {
        None
    }

    /// Returns which of its writes may be repeated, under an idempotency key, without its
    /// knowledge.
    fn repeat_policy(&self) -> RepeatPolicy {
        RepeatPolicy::Answered
    }

    /// Returns whether some of its keys may be used through batches. Batch results have neither a
    /// session nor an age, and reads have no log position.
    fn has_batches(&self) -> bool {
        false
    }

    /// Executes a task at `node`: one request, or several that belong together. It never repeats a
    /// request that may have taken effect, unless the workload tests repeats.
    async fn invoke(&self, api: &Api, node: u32, client: ClientId, task: &Task) -> Completion;

    /// Returns the tasks that are executed after all faults, one after the other for each thread;
    /// their completions must all be `ok`, or the run is `unknown`. `threads` is the number of
    /// client threads.
    fn final_tasks(&self, threads: u64) -> Vec<(u64, Task)>;

    /// Returns its checkers.
    fn checkers(&self) -> Vec<Box<dyn Checker>>;

    /// Returns how many operations of each kind (`f`) must have been `ok`.
    fn needed(&self) -> Vec<(&'static str, u64)>;

    /// Returns how often each of its cases occurred: options, refusals and the like. A case with the
    /// count 0 is a gap of the coverage.
    fn cases(&self, _history: &History) -> BTreeMap<String, u64> {
        BTreeMap::new()
    }

    /// Returns whether its transactions have keys of several groups. A run in which nodes die must then
    /// have had one whose coordinator left it.
    fn crosses_groups(&self) -> bool {
        false
    }

    /// Returns whether a run with `--until-ok` may end with this history, if its coverage is
    /// sufficient.
    fn may_end(&self, _history: &History) -> bool {
        true
    }
}

/// Creates all workloads, in the order in which tables show them.
pub fn all() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(register::Register::default()),
        Box::new(set::Set::default()),
        Box::new(append::Append::default()),
        Box::new(append::Append::spread()),
        Box::new(append::Append::hot()),
        Box::new(counter::Counter::default()),
        Box::new(bank::Bank::default()),
        Box::new(bank::Bank::spread()),
        Box::new(bank::Bank::hot()),
        Box::new(bank::Bank::watched()),
        Box::new(idempotency::Idempotency::default()),
        Box::new(watch::Watch::default()),
        Box::new(lease::Lease::default()),
        Box::new(lock::Lock::default()),
        Box::new(sessions::Sessions::default()),
        Box::new(stale::Stale::default()),
        Box::new(scan::Scan::default()),
        Box::new(namespace::Namespace::default()),
        Box::new(whole_api::WholeApi::default()),
        Box::new(restore::Restore::default()),
        Box::new(terms::Terms::default()),
        Box::new(eventual::converge::Converge::default()),
        Box::new(eventual::crdt::Crdt::default()),
        Box::new(eventual::loss::Loss::default()),
        Box::new(eventual::resurrection::Resurrection::default()),
        Box::new(eventual::ack_ttl::AckTtl::default()),
        Box::new(register::Register::through(EtcdLayout::Etcd)),
        Box::new(append::Append::through(EtcdLayout::Etcd)),
        Box::new(watch::Watch::through(EtcdLayout::Etcd)),
        Box::new(lease::Lease::through(EtcdLayout::Etcd)),
        Box::new(register::Register::through(EtcdLayout::Kubernetes)),
        Box::new(append::Append::through(EtcdLayout::Kubernetes)),
        Box::new(watch::Watch::through(EtcdLayout::Kubernetes)),
        Box::new(lease::Lease::through(EtcdLayout::Kubernetes)),
    ]
}

/// Creates the workloads that are in no table: a control that must be `invalid`, and variants of
/// other workloads.
pub fn controls() -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(stale::RegisterStale::default()),
        Box::new(stale::RegisterStale::etcd()),
        Box::new(eventual::loss::Loss::blind()),
        Box::new(terms::Terms::failover()),
    ]
}

/// Parses a plan, and chooses the variants that the workload needs where the plan names none.
///
/// # Errors
///
/// When the plan is invalid.
pub fn plan_for(workload: &dyn Workload, spec: &str) -> Result<nemesis::Plan, String> {
    let mut plan = nemesis::parse(spec)?;
    if workload.needs_absent_node() {
        plan.prefer(nemesis::RESHARD, nemesis::RESHARD_ISOLATED);
    }
    Ok(plan)
}

/// Creates a workload or control by its name on the command line.
pub fn by_name(name: &str) -> Option<Box<dyn Workload>> {
    all().into_iter().chain(controls()).find(|workload| workload.name() == name)
}
