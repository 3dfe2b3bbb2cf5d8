//! Starts the operations of a workload at a given rate until a deadline.
//!
//! Why it exists: an open load, which does not wait for earlier responses, finds faults that a
//! closed loop hides. A history is only sound if a process has at most one open operation, and is
//! not used again after an operation with an unknown outcome.
//!
//! Promises: intervals between operations vary at random around the rate; all choices come from the
//! seed, in one task; a thread keeps its number, and its process gets a new one after `info`.
//! Thread t sends to node t mod n + 1, and sometimes moves to another node after an error; each
//! fourth thread chooses a random node for each operation. A client that panics ends the run.
//! Operations that a process starts directly after another one count towards the rate: they
//! lengthen many of the following intervals, so that the load has no gap after them. The
//! [`Pacing`] can pause all clients, or make half or all of the free threads start an operation at
//! once; a third of all threads is reserved for that. It can also direct two thirds of the operations, in
//! bursts, at one node.

mod final_reads;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::api::Api;
use crate::completion::{Completion, OperationOutcome};
use crate::history::{Event, Kind, Process, Recorder, Value};
use crate::pacing::{Pacing, Readers};
use crate::workload::{ClientId, Task, Workload};

/// One thread in so many chooses a random node for each operation.
const RANDOM_NODE_ONE_IN: u64 = 4;
/// After one error in so many, on average, a thread moves to another node.
const SWITCH_ONE_IN: u32 = 3;
/// Operations that are late by more than this are skipped: a burst afterwards would exceed the
/// rate.
const LATE: Duration = Duration::from_secs(1);
/// Each interval makes up for one in so many of the operations that have exceeded the rate. If one
/// interval made up for all, the clients would stop for seconds after a long series of operations.
const EXCESS_REPAID_ONE_IN: u32 = 32;
/// One thread in so many is reserved for bursts: the other threads may all be waiting for a lost
/// node then.
const RESERVED_ONE_IN: usize = 3;
/// The operations of a burst at the busy node. A node batches writes once more than four are under way.
const BUSY_BURST: u32 = 12;

/// The error when a client panicked: no result of the run can be trusted.
#[derive(Debug, thiserror::Error)]
#[error("a client of the harness panicked: {0}")]
pub struct Crashed(String);

/// Counters of the operations, for the progress display.
#[derive(Debug, Default)]
pub struct OperationCounts {
    /// Operations that were started.
    pub begun: AtomicU64,
    /// Operations that ended `ok`.
    pub ok: AtomicU64,
    /// Operations that ended `fail`.
    pub fail: AtomicU64,
    /// Operations that ended `info`.
    pub info: AtomicU64,
}

/// The settings of the clients.
#[derive(Clone, Debug)]
pub struct LoadOptions {
    /// Operations per second; 0 for as many as the clients can.
    pub rate: f64,
    /// The number of client threads.
    pub concurrency: u64,
    /// The seed of all random choices.
    pub seed: u64,
}

/// The state that all clients share.
struct Shared {
    workload: Arc<dyn Workload>,
    api: Arc<Api>,
    recorder: Arc<Recorder>,
    counts: Arc<OperationCounts>,
    /// The next unused process number.
    processes: AtomicU64,
    pacing: Arc<Pacing>,
    /// Whether no operation may start any more.
    is_over: AtomicBool,
}

/// The reason why a thread starts an operation.
#[derive(Clone, Copy, Debug)]
enum Turn {
    /// The rate demands it.
    Usual,
    /// Part of a burst.
    Burst,
    /// Part of a burst at this node.
    BurstAt(u32),
    /// Part of a burst of reads of the newest writes.
    Read(Readers),
}

struct ClientThread {
    process: u64,
    /// The index of its node in the list of nodes; beyond its end, the list begins again.
    node_index: usize,
    open: Arc<Mutex<Option<Task>>>,
}

/// A finished operation.
struct Done {
    thread: u64,
    outcome: OperationOutcome,
    /// How many further operations the process had started directly before it, if they count for the rate.
    others: u32,
}

/// The clients of a run.
pub struct Clients {
    shared: Arc<Shared>,
    options: LoadOptions,
    rng: fastrand::Rng,
    threads: BTreeMap<u64, ClientThread>,
    free: Vec<u64>,
    /// How many threads are reserved for bursts.
    reserved: usize,
    busy: JoinSet<Done>,
}

impl std::fmt::Debug for Clients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Clients").field("pace", &self.options).field("free", &self.free).finish()
    }
}

impl Clients {
    /// Creates clients that have not started any operation.
    pub fn new(
        workload: Arc<dyn Workload>,
        api: Arc<Api>,
        recorder: Arc<Recorder>,
        counts: Arc<OperationCounts>,
        options: LoadOptions,
    ) -> Self {
        let nodes = api.nodes().len();
        let threads = (0..options.concurrency)
            .map(|thread| {
                (
                    thread,
                    ClientThread {
                        process: thread,
                        node_index: home_node(thread, nodes),
                        open: Arc::default(),
                    },
                )
            })
            .collect();
        Self {
            rng: fastrand::Rng::with_seed(options.seed),
            free: (0..options.concurrency).collect(),
            threads,
            reserved: 0,
            busy: JoinSet::new(),
            shared: Arc::new(Shared {
                workload,
                api,
                recorder,
                counts,
                processes: AtomicU64::new(options.concurrency),
                pacing: Arc::default(),
                is_over: AtomicBool::new(false),
            }),
            options,
        }
    }

    /// Lets another task pause the clients and start bursts.
    #[must_use]
    pub fn with_pacing(mut self, pacing: Arc<Pacing>) -> Self {
        self.reserved = self.threads.len() / RESERVED_ONE_IN;
        // The state is not shared before the first operation.
        if let Some(shared) = Arc::get_mut(&mut self.shared) {
            shared.pacing = pacing;
        }
        self
    }

    /// Starts operations until the deadline; operations that are open then stay open.
    ///
    /// # Errors
    ///
    /// When a client panicked.
    pub async fn work(&mut self, until: Instant) -> Result<(), Crashed> {
        let mut arrival = Instant::now();
        // The operations beyond the rate that no interval has made up for yet.
        let mut excess: u32 = 0;
        let mut changes = self.shared.pacing.subscribe();
        let mut bursts = self.shared.pacing.now().bursts;
        let usual = u32::try_from(self.threads.len() - self.reserved).unwrap_or(u32::MAX);
        let (size, mut is_burst_due) = (BUSY_BURST.min(usual), false);
        loop {
            let state = self.shared.pacing.now();
            let burst_at = state.busy_node.filter(|_| is_burst_due);
            // Without enough free threads, only the end of an operation can come next.
            let is_full = self.free.len() <= self.reserved
                || burst_at.is_some() && self.free.len() < size as usize;
            let next = if is_full || state.is_paused { until } else { arrival.min(until) };
            tokio::select! {
                Some(done) = self.busy.join_next(), if !self.busy.is_empty() => {
                    excess += self.ended(done)?;
                }
                Ok(()) = changes.changed() => {
                    let now = self.shared.pacing.now();
                    if now.bursts != std::mem::replace(&mut bursts, now.bursts) {
                        let turn = now.readers.map_or(Turn::Burst, Turn::Read);
                        let free = self.free.len();
                        let count = match now.readers {
                            Some(Readers::Everywhere) => free,
                            Some(Readers::At(_)) | None => free.div_ceil(2),
                        };
                        (0..count).for_each(|_| self.start_operation(turn));
                    }
                }
                () = sleep_until(next) => {
                    let now = Instant::now();
                    if now >= until {
                        self.stop();
                        return Ok(());
                    }
                    match burst_at {
                        Some(node) => {
                            (0..size).for_each(|_| self.start_operation(Turn::BurstAt(node)));
                            arrival += self.mean() * (size - 1);
                        }
                        None => self.start_operation(Turn::Usual),
                    }
                    is_burst_due = state.busy_node.is_some() && self.rng.u32(..=size / 2) == 0;
                    let repaid = excess.div_ceil(EXCESS_REPAID_ONE_IN);
                    excess -= repaid;
                    arrival += self.mean() * repaid;
                    arrival = (arrival + self.gap()).max(now.checked_sub(LATE).unwrap_or(now));
                }
            }
        }
    }

    /// Lets no process start a further operation after its open one.
    pub fn stop(&self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
    }

    /// Returns the average time between two operations.
    fn mean(&self) -> Duration {
        let rate = self.options.rate;
        if rate > 0.0 { Duration::from_secs_f64(rate.recip()) } else { Duration::ZERO }
    }

    /// Returns a random time until the next operation, on average [`Self::mean`].
    fn gap(&mut self) -> Duration {
        if self.options.rate <= 0.0 {
            return Duration::ZERO;
        }
        Duration::from_secs_f64(2.0 * self.rng.f64() / self.options.rate)
    }

    /// Starts an operation on a free thread, if the workload has one.
    fn start_operation(&mut self, turn: Turn) {
        if self.free.is_empty() {
            return;
        }
        let thread = self.free.swap_remove(self.rng.usize(..self.free.len()));
        let process = self.threads.get(&thread).map_or(thread, |state| state.process);
        let client = ClientId { thread, process };
        let workload = &self.shared.workload;
        let task = match turn {
            Turn::Usual => workload.next(client, &mut self.rng),
            Turn::Burst => workload.next_in_burst(client, &mut self.rng),
            Turn::BurstAt(_) => workload.next_at_busy_node(client, &mut self.rng),
            Turn::Read(readers) => workload.next_read(client, readers, &mut self.rng),
        };
        let Some(task) = task else {
            self.free.push(thread);
            return;
        };
        let node = match turn {
            Turn::Read(Readers::At(node)) | Turn::BurstAt(node) => node,
            Turn::Read(Readers::Everywhere) => self.any_node(),
            Turn::Usual | Turn::Burst => self.node_of(thread),
        };
        let open = self.threads.get(&thread).map(|state| Arc::clone(&state.open));
        let open = open.unwrap_or_default();
        *open.lock() = Some(task.clone());
        let shared = Arc::clone(&self.shared);
        // The bursts of faults come on top of the rate. They could use up a low one, and leave no usual operation.
        let counts = matches!(turn, Turn::Usual | Turn::BurstAt(_));
        self.busy.spawn(async move {
            let done = shared.in_turn(client, node, task, &open).await;
            if counts { done } else { Done { others: 0, ..done } }
        });
    }

    fn node_of(&mut self, thread: u64) -> u32 {
        if thread % RANDOM_NODE_ONE_IN == RANDOM_NODE_ONE_IN - 1 {
            return self.any_node();
        }
        let node_index = self.threads.get(&thread).map_or(0, |state| state.node_index);
        let nodes = self.shared.api.nodes();
        nodes.get(node_index % nodes.len().max(1)).copied().unwrap_or(1)
    }

    fn any_node(&mut self) -> u32 {
        let nodes = self.shared.api.nodes();
        nodes.get(self.rng.usize(..nodes.len().max(1))).copied().unwrap_or(1)
    }

    /// Frees a thread; returns how many operations its process had started directly before the last
    /// one.
    fn ended(&mut self, done: Result<Done, tokio::task::JoinError>) -> Result<u32, Crashed> {
        let done = match done {
            Ok(done) => done,
            Err(error) if error.is_cancelled() => return Ok(0),
            Err(error) => return Err(Crashed(error.to_string())),
        };
        let moves = done.outcome != OperationOutcome::Ok && self.rng.u32(..SWITCH_ONE_IN) == 0;
        let node_index = self.rng.usize(..self.shared.api.nodes().len().max(1));
        if let Some(state) = self.threads.get_mut(&done.thread) {
            if let OperationOutcome::Info(_) = done.outcome {
                state.process = self.shared.new_process();
            }
            if moves {
                state.node_index = node_index;
            }
        }
        self.free.push(done.thread);
        Ok(done.others)
    }

    /// Waits for open operations; those that are still open after the bound are recorded as `info`.
    ///
    /// # Errors
    ///
    /// When a client panicked.
    pub async fn drain(&mut self, bound: Duration) -> Result<(), Crashed> {
        let until = Instant::now() + bound;
        while !self.busy.is_empty() {
            tokio::select! {
                Some(done) = self.busy.join_next() => { self.ended(done)?; }
                () = sleep_until(until) => break,
            }
        }
        self.busy.abort_all();
        while let Some(done) = self.busy.join_next().await {
            self.ended(done)?;
        }
        for (thread, state) in &mut self.threads {
            let Some(task) = state.open.lock().take() else { continue };
            let completion = Completion {
                outcome: OperationOutcome::Info("abandoned".into()),
                value: Value::Nil,
                node: None,
                log_position: None,
                extra: BTreeMap::new(),
            };
            let client = ClientId { thread: *thread, process: state.process };
            self.shared.complete(client, &task, completion, false);
            state.process = self.shared.new_process();
            self.free.push(*thread);
        }
        Ok(())
    }
}

/// Returns the index of a thread's own node.
fn home_node(thread: u64, nodes: usize) -> usize {
    let nodes = u64::try_from(nodes).unwrap_or(1).max(1);
    usize::try_from(thread % nodes).unwrap_or_default()
}

impl Shared {
    fn new_process(&self) -> u64 {
        self.processes.fetch_add(1, Ordering::Relaxed)
    }

    /// Executes an operation, and those that its process starts directly after it.
    async fn in_turn(
        &self,
        client: ClientId,
        node: u32,
        mut task: Task,
        open: &Mutex<Option<Task>>,
    ) -> Done {
        let mut others = 0;
        loop {
            let outcome = self.perform(client, node, &task, false).await;
            // This task cannot be cancelled between the completion and this line.
            *open.lock() = None;
            let is_over = self.is_over.load(Ordering::Relaxed) || self.pacing.now().is_paused;
            let next = match outcome {
                OperationOutcome::Info(_) => None,
                _ if is_over => None,
                _ => self.workload.then(client, &task, &outcome),
            };
            let Some(next) = next else { return Done { thread: client.thread, outcome, others } };
            *open.lock() = Some(next.clone());
            (task, others) = (next, others + 1);
        }
    }

    /// Executes one operation, and records its invocation and its completion.
    async fn perform(
        &self,
        client: ClientId,
        node: u32,
        task: &Task,
        is_final: bool,
    ) -> OperationOutcome {
        let mut invoke = event(client, Kind::Invoke, task);
        if is_final {
            invoke.extra.insert("final".into(), true.into());
        }
        self.recorder.record(invoke);
        self.counts.begun.fetch_add(1, Ordering::Relaxed);
        let completion = self.workload.invoke(&self.api, node, client, task).await;
        let outcome = completion.outcome.clone();
        self.complete(client, task, completion, is_final);
        outcome
    }

    fn complete(&self, client: ClientId, task: &Task, completion: Completion, is_final: bool) {
        let mut event = event(client, Kind::Ok, task);
        let counter = match completion.outcome {
            OperationOutcome::Ok => {
                // An operation that may not have taken effect keeps the value of its invocation.
                event.value = completion.value;
                event.log_position = completion.log_position;
                &self.counts.ok
            }
            OperationOutcome::Fail(why) => {
                event.kind = Kind::Fail;
                event.error = Some(why);
                &self.counts.fail
            }
            OperationOutcome::Info(why) => {
                event.kind = Kind::Info;
                event.error = Some(why);
                &self.counts.info
            }
        };
        counter.fetch_add(1, Ordering::Relaxed);
        event.node = completion.node;
        event.extra = completion.extra;
        if is_final {
            event.extra.insert("final".into(), true.into());
        }
        self.recorder.record(event);
    }
}

fn event(client: ClientId, kind: Kind, task: &Task) -> Event {
    Event {
        index: 0,
        time: 0,
        kind,
        process: Process::Client(client.process),
        f: task.f.clone(),
        value: task.value.clone(),
        node: None,
        log_position: None,
        error: None,
        extra: BTreeMap::new(),
    }
}

#[cfg(test)]
mod tests;
