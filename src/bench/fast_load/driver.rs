//! Drives a load of plain writes and reads over connections of [`super::LoadConnection`].
//!
//! Promises: keys come in the same order for every store; every read is compared with the
//! acknowledged writes. The latency of an open load counts from the intended start of an operation,
//! and an operation that found no free caller in time counts as failed. In a closed load, each
//! caller sends its next request after the response, so that a slow store reduces the load. Relies
//! on: [`ExpectedValues`] for the allowed results of reads, [`crate::arrivals`] for the times.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use tokio::time::sleep;

use super::expected_values::ExpectedValues;
pub use super::phase_result::PhaseResult;
use super::{LoadConnection, LoadConnections, on_threads, site_of};
use crate::arrivals::{self, ArrivalQueue, start_before, start_pacing};
use crate::limits::{BENCH_DRAWS_MAX, BENCH_FAILURE_PAUSE, BENCH_FILL_TRIES_MAX, BENCH_OP_MAX};
use crate::resource_usage::cpu_us;
use crate::targets::{OperationError, Target};
use tetrarch_runtime::{Env, Instant};
use tetrarch_wire::Outcome;

/// The step from one key to the next, so that neighbouring keys are not used together: the first of
/// these that reaches every key.
const KEY_STRIDES: [u64; 3] = [7_919, 7_907, 7_901];

/// The number of separate statistics, so that callers seldom wait for each other; even, so that
/// those of two threads never do.
const STATS_SHARDS: u64 = 8;

/// The kind and the size of a load.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Load {
    /// Each caller sends its next request after the response.
    Closed {
        /// The number of callers.
        callers: u64,
        /// PUTs per hundred operations; the rest are GETs.
        puts: u64,
        /// The duration.
        duration: Duration,
    },
    /// The same with batches of PUTs.
    Batches {
        /// The number of callers.
        callers: u64,
        /// PUTs in one request.
        size: u64,
        /// The duration.
        duration: Duration,
    },
    /// PUTs begin at a rate.
    Open {
        /// The number of callers.
        callers: u64,
        /// PUTs per second.
        rate: f64,
        /// The duration.
        duration: Duration,
    },
    /// Writes all keys that were not written yet.
    Fill {
        /// The number of callers.
        callers: u64,
        /// PUTs in one request.
        size: u64,
    },
}

impl Load {
    /// Returns the number of callers.
    pub const fn callers(self) -> u64 {
        match self {
            Self::Closed { callers, .. }
            | Self::Batches { callers, .. }
            | Self::Open { callers, .. }
            | Self::Fill { callers, .. } => callers,
        }
    }
}

#[derive(Debug)]
struct LoadDriver {
    env: Env,
    connections: Arc<dyn LoadConnections>,
    expected: Arc<ExpectedValues>,
    load: Load,
    /// The end of the warm-up: successful operations that began before are not counted.
    counted_from: Instant,
    until: Instant,
    stride: u64,
    /// The next key: one counter for all callers, or one for each site if requests go directly to
    /// the leaders.
    next: Vec<AtomicU64>,
    /// The due operations of an open load, for all callers.
    queue: Arc<ArrivalQueue>,
    missing: Vec<u64>,
    shards: Vec<Mutex<PhaseResult>>,
}

/// The state of one caller.
struct CallerState {
    connection: Box<dyn LoadConnection>,
    number: u64,
    sequence: usize,
    name: String,
    value: Vec<u8>,
    pending_writes: Vec<(u64, u64)>,
}

/// Returns the outcome of a write for [`ExpectedValues::end`].
const fn applied(result: Result<(), &OperationError>) -> Option<bool> {
    match result {
        Ok(()) => Some(true),
        Err(OperationError::Unknown(_)) => None,
        Err(OperationError::NotApplied(_) | OperationError::ConditionFailed) => Some(false),
    }
}

impl LoadDriver {
    async fn work(self: Arc<Self>, number: u64) {
        let sites = self.connections.sites();
        let mut caller = CallerState {
            connection: self.connections.connection(number),
            number,
            sequence: if self.next.len() > 1 { site_of(number, sites) } else { 0 },
            name: String::new(),
            value: Vec::new(),
            pending_writes: Vec::new(),
        };
        match self.load {
            Load::Closed { callers, puts, .. } => self.closed(&mut caller, callers, puts).await,
            Load::Batches { size, .. } => self.batches(&mut caller, size).await,
            Load::Open { .. } => self.open(&mut caller).await,
            Load::Fill { size, .. } => self.fill(&mut caller, size).await,
        }
    }

    async fn closed(&self, caller: &mut CallerState, callers: u64, puts: u64) {
        // Distributed over the callers, so that a small share does not consist of simultaneous
        // operations.
        let mut turn = caller.number.wrapping_mul(100) / callers.max(1);
        while let Some(now) = start_before(&self.env, self.until) {
            turn += 1;
            // 37 and 100 have no common divisor: a hundred turns reach each number once.
            if turn.wrapping_mul(37) % 100 < puts {
                self.put(caller, now).await;
            } else {
                self.get(caller, now).await;
            }
        }
    }

    async fn open(&self, caller: &mut CallerState) {
        while let Some(intended) = self.queue.next().await {
            if start_before(&self.env, self.until).is_some() {
                self.put(caller, intended).await;
            } else {
                let late = OperationError::NotApplied("no client was free in time".to_owned());
                self.shard(caller.number).lock().record_failure(1, &late);
            }
        }
    }

    fn shard(&self, number: u64) -> &Mutex<PhaseResult> {
        let at = usize::try_from(number % STATS_SHARDS).unwrap_or(0);
        self.shards.get(at).expect("the index is below the number of shards")
    }

    /// Returns the next key that suits the caller, and writes its name to `caller`; after many
    /// unsuitable keys, it returns an unsuitable one.
    fn next_key(&self, caller: &mut CallerState) -> u64 {
        let next = self.next.get(caller.sequence).expect("each site has a sequence");
        let mut key = 0;
        for _ in 0..BENCH_DRAWS_MAX {
            let turn = next.fetch_add(1, Ordering::Relaxed);
            key = turn.wrapping_mul(self.stride) % self.expected.keys();
            self.expected.name_into(&mut caller.name, key);
            if caller.connection.is_local_key(&caller.name) {
                break;
            }
        }
        key
    }

    /// Records the result of a request for one key.
    async fn record(&self, number: u64, intended: Instant, result: Result<bool, OperationError>) {
        let latency = self.env.clock.now().since(intended);
        let failed = {
            let mut shard = self.shard(number).lock();
            match result {
                Ok(true) if intended < self.counted_from => false,
                Ok(right) => {
                    shard.operations.record_success(1, latency);
                    shard.wrong += u64::from(!right);
                    false
                }
                Err(error) => {
                    shard.record_failure(1, &error);
                    true
                }
            }
        };
        if failed {
            sleep(BENCH_FAILURE_PAUSE).await;
        }
    }

    async fn put(&self, caller: &mut CallerState, intended: Instant) {
        for _ in 0..BENCH_DRAWS_MAX {
            let key = self.next_key(caller);
            let Some(version) = self.expected.begin(key, &mut caller.value) else { continue };
            let result = caller.connection.put(&caller.name, &caller.value).await;
            self.expected.end(key, version, applied(result.as_ref().copied()));
            return self.record(caller.number, intended, result.map(|()| true)).await;
        }
        let busy = OperationError::NotApplied("there are fewer keys than clients".to_owned());
        self.record(caller.number, intended, Err(busy)).await;
    }

    async fn get(&self, caller: &mut CallerState, intended: Instant) {
        let key = self.next_key(caller);
        let baseline = self.expected.baseline(key);
        let result = caller.connection.get(&caller.name).await;
        let result = result.map(|read| self.expected.is_right(key, baseline, read));
        self.record(caller.number, intended, result).await;
    }

    async fn batches(&self, caller: &mut CallerState, size: u64) {
        let size = size.min(self.expected.keys());
        let slices = (self.expected.keys() / size.max(1)).max(1);
        while let Some(now) = start_before(&self.env, self.until) {
            let next = self.next.first().expect("there is at least one sequence");
            let first = next.fetch_add(1, Ordering::Relaxed) % slices * size;
            self.batch(caller, first..first + size, now).await;
        }
    }

    /// Writes these keys in one request, except those that another caller is writing.
    async fn batch(
        &self,
        caller: &mut CallerState,
        keys: impl Iterator<Item = u64> + Send,
        now: Instant,
    ) {
        caller.pending_writes.clear();
        for key in keys {
            if let Some(version) = self.expected.begin(key, &mut caller.value) {
                self.expected.name_into(&mut caller.name, key);
                caller.connection.add(&caller.name, &caller.value);
                caller.pending_writes.push((key, version));
            }
        }
        let result = caller.connection.send().await;
        let mut ok = 0;
        for (at, (key, version)) in caller.pending_writes.iter().enumerate() {
            let applied = match &result {
                Ok(outcomes) => match outcomes.get(at) {
                    None | Some(Outcome::Applied) => Some(true),
                    Some(Outcome::NotApplied) => Some(false),
                    Some(Outcome::Unknown) => None,
                },
                Err(error) => applied(Err(error)),
            };
            ok += u64::from(applied == Some(true));
            self.expected.end(*key, *version, applied);
        }
        let all = u64::try_from(caller.pending_writes.len()).unwrap_or(u64::MAX);
        let latency = self.env.clock.now().since(now);
        {
            let mut shard = self.shard(caller.number).lock();
            if ok == all {
                if now >= self.counted_from {
                    shard.operations.record_success(all, latency);
                }
                return;
            }
            shard.operations.ok += ok;
            let partial_failure =
                || OperationError::Unknown(format!("{} of {all} writes of a batch", all - ok));
            shard.record_failure(all - ok, &result.err().unwrap_or_else(partial_failure));
        }
        sleep(BENCH_FAILURE_PAUSE).await;
    }

    async fn fill(&self, caller: &mut CallerState, size: u64) {
        let size = usize::try_from(size).unwrap_or(1).max(1);
        let next = self.next.first().expect("there is at least one sequence");
        loop {
            let turn = next.fetch_add(1, Ordering::Relaxed);
            let turn = usize::try_from(turn).unwrap_or(usize::MAX);
            let Some(keys) = self.missing.chunks(size).nth(turn) else { return };
            if size > 1 {
                self.batch(caller, keys.iter().copied(), self.env.clock.now()).await;
            }
            for key in keys {
                if self.expected.baseline(*key).is_written() {
                    continue;
                }
                self.fill_key(caller, *key).await;
            }
            if self.env.tasks.is_stopping() {
                return;
            }
        }
    }

    /// Writes one key until that succeeds: no other caller writes it, so that a repeated write is
    /// harmless.
    async fn fill_key(&self, caller: &mut CallerState, key: u64) {
        for tries in 1.. {
            let Some(version) = self.expected.begin(key, &mut caller.value) else { return };
            self.expected.name_into(&mut caller.name, key);
            let now = self.env.clock.now();
            let result = caller.connection.put(&caller.name, &caller.value).await;
            let last = tries >= BENCH_FILL_TRIES_MAX || self.env.tasks.is_stopping();
            let ended = applied(result.as_ref().copied());
            self.expected.end(key, version, if last { ended } else { ended.or(Some(false)) });
            if result.is_ok() || last {
                return self.record(caller.number, now, result.map(|()| true)).await;
            }
            sleep(BENCH_FAILURE_PAUSE).await;
        }
    }
}

/// Runs one phase of a load. `pids` are the processes of the nodes, whose CPU time is measured.
pub async fn phase(
    env: &Env,
    connections: Arc<dyn LoadConnections>,
    expected: &Arc<ExpectedValues>,
    pids: &[u32],
    load: Load,
) -> PhaseResult {
    phase_after(Duration::ZERO, env, connections, expected, pids, load).await
}

/// Runs one phase of a load, which counts only after a warm-up on the same connections: they are
/// established by then. The warm-up is not a part of the load's duration.
pub async fn phase_after(
    warmup: Duration,
    env: &Env,
    connections: Arc<dyn LoadConnections>,
    expected: &Arc<ExpectedValues>,
    pids: &[u32],
    load: Load,
) -> PhaseResult {
    let sequences = if connections.routed() { connections.sites() } else { 1 };
    let began = env.clock.now() + warmup;
    let until = match load {
        Load::Closed { duration, .. } | Load::Batches { duration, .. } => began + duration,
        Load::Open { duration, .. } => began + duration + BENCH_OP_MAX,
        Load::Fill { .. } => began,
    };
    let keys = expected.keys();
    let stride = key_stride(keys);
    let driver = Arc::new(LoadDriver {
        env: env.clone(),
        connections,
        expected: Arc::clone(expected),
        load,
        counted_from: began,
        until,
        stride,
        next: (0..sequences).map(|_| AtomicU64::new(expected.first_turn())).collect(),
        queue: ArrivalQueue::new(),
        missing: if matches!(load, Load::Fill { .. }) { expected.missing() } else { Vec::new() },
        shards: (0..STATS_SHARDS).map(|_| Mutex::default()).collect(),
    });
    if let Load::Open { rate, duration, .. } = load {
        let plan = arrivals::plan(1, rate, duration, 1);
        start_pacing(env, began, plan, vec![Arc::clone(&driver.queue)]);
    }
    let shared = Arc::clone(&driver);
    let before = async {
        if !warmup.is_zero() {
            sleep(warmup).await;
        }
        (total_cpu_us(pids), cpu_us("self"))
    };
    let work = on_threads(env, load.callers(), move |number| Arc::clone(&shared).work(number));
    let ((cpu, own), _) = tokio::join!(before, work);
    let seconds = env.clock.now().since(began).as_secs_f64();
    let since = |after: Option<u64>, before: Option<u64>| after?.checked_sub(before?);
    let (cpu_us, own_cpu_us) = (since(total_cpu_us(pids), cpu), since(cpu_us("self"), own));
    let mut result = PhaseResult { seconds, cpu_us, own_cpu_us, ..PhaseResult::default() };
    driver.shards.iter().for_each(|shard| result.add(&shard.lock()));
    result
}

/// Returns the step from one key to the next.
fn key_stride(keys: u64) -> u64 {
    KEY_STRIDES.into_iter().find(|stride| !keys.is_multiple_of(*stride)).unwrap_or(1)
}

/// Returns the total CPU time of processes.
pub fn total_cpu_us(pids: &[u32]) -> Option<u64> {
    (!pids.is_empty()).then(|| pids.iter().map(|pid| cpu_us(&pid.to_string())).sum())?
}

/// The result of reading a sample of the keys.
#[derive(Clone, Copy, Debug)]
pub struct SampleCheck {
    /// The number of keys that were read.
    pub checked: u64,
    /// The number of keys without their acknowledged value.
    pub wrong: u64,
}

/// Reads a sample of the keys at every site, and compares them with the acknowledged values.
///
/// # Errors
///
/// When a read fails, which says nothing about the value.
pub async fn check(target: &dyn Target, expected: &ExpectedValues) -> Result<SampleCheck, String> {
    const SAMPLE: u64 = 1_000;
    let (mut checked, mut wrong) = (0, 0);
    let keys = expected.keys();
    let stride = key_stride(keys);
    for number in 0..SAMPLE.min(keys) {
        let key = number.wrapping_mul(stride) % keys;
        let baseline = expected.baseline(key);
        let (site, name) = (1 + number % target.sites(), expected.name(key));
        let view = target.read_back(site, &name).await;
        let view =
            view.map_err(|error| format!("{name} cannot be read back at node {site}: {error}"))?;
        let value = view.values.first().map(|sibling| sibling.value.as_ref());
        checked += 1;
        wrong += u64::from(!expected.is_right(key, baseline, value));
    }
    Ok(SampleCheck { checked, wrong })
}

#[cfg(test)]
mod tests;
