//! Tests that the load reports the truth about a store in memory, and detects a store with errors.
//!
//! Each request to the store takes a millisecond of a manual clock, so a duration is a number of
//! requests.

use std::collections::BTreeMap;

use super::*;
use crate::arrivals::tests::stepping_env;
use tetrarch_runtime::boxed;
use tetrarch_runtime::clock::ManualClock;

/// The errors of a store.
#[derive(Clone, Debug, Default)]
struct StoreBugs {
    /// It acknowledges writes of this key and loses them.
    lost_key: Option<String>,
    /// It refuses each write at first.
    refuses_first_put: bool,
    /// One write in so many of a batch has no result.
    omits_results: bool,
}

#[derive(Debug, Default)]
struct Memory {
    values: Mutex<BTreeMap<String, Vec<u8>>>,
    /// The number of PUTs of each key.
    puts: Mutex<BTreeMap<String, u64>>,
    bugs: StoreBugs,
    clock: Arc<ManualClock>,
}

impl Memory {
    /// Lets the time of a request pass, and other callers run.
    async fn serve(&self) {
        self.clock.advance(REQUEST);
        tokio::task::yield_now().await;
    }
}

#[derive(Debug)]
struct InMemory(Arc<Memory>);

impl LoadConnections for InMemory {
    fn sites(&self) -> u64 {
        3
    }

    fn routed(&self) -> bool {
        true
    }

    fn batch_max(&self, _value_bytes: usize) -> u64 {
        u64::MAX
    }

    fn connection(&self, number: u64) -> Box<dyn LoadConnection> {
        let (site, memory) = (number % 3, Arc::clone(&self.0));
        Box::new(MemoryConnection { memory, site, last_read: Vec::new(), batch: Vec::new() })
    }
}

struct MemoryConnection {
    memory: Arc<Memory>,
    site: u64,
    last_read: Vec<u8>,
    batch: Vec<(String, Vec<u8>)>,
}

impl MemoryConnection {
    fn set(&self, key: &str, value: &[u8]) {
        if self.memory.bugs.lost_key.as_deref() != Some(key) {
            self.memory.values.lock().insert(key.to_owned(), value.to_vec());
        }
    }
}

#[boxed]
impl LoadConnection for MemoryConnection {
    fn is_local_key(&self, key: &str) -> bool {
        u64::from(*key.as_bytes().last().unwrap()) % 3 == self.site
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), OperationError> {
        self.memory.serve().await;
        let attempt = *self
            .memory
            .puts
            .lock()
            .entry(key.to_owned())
            .and_modify(|count| *count += 1)
            .or_insert(1);
        if self.memory.bugs.refuses_first_put && attempt == 1 {
            return Err(OperationError::NotApplied("not yet".to_owned()));
        }
        self.set(key, value);
        Ok(())
    }

    async fn get(&mut self, key: &str) -> Result<Option<&[u8]>, OperationError> {
        self.memory.serve().await;
        let Some(value) = self.memory.values.lock().get(key).cloned() else { return Ok(None) };
        self.last_read = value;
        Ok(Some(&self.last_read))
    }

    fn add(&mut self, key: &str, value: &[u8]) {
        self.batch.push((key.to_owned(), value.to_vec()));
    }

    async fn send(&mut self) -> Result<Vec<Outcome>, OperationError> {
        self.memory.serve().await;
        let batch = std::mem::take(&mut self.batch);
        batch.iter().for_each(|(key, value)| self.set(key, value));
        let omits_results = self.memory.bugs.omits_results;
        let lost =
            |at: usize| if at.is_multiple_of(10) { Outcome::Unknown } else { Outcome::Applied };
        Ok(if omits_results { (0..batch.len()).map(lost).collect() } else { Vec::new() })
    }
}

/// The time of one request.
const REQUEST: Duration = Duration::from_millis(1);
/// The duration of a load: 300 requests.
const DURATION: Duration = Duration::from_millis(300);

struct Bench {
    env: Env,
    memory: Arc<Memory>,
    expected: Arc<ExpectedValues>,
}

impl Bench {
    fn new(bugs: StoreBugs) -> Self {
        let memory = Arc::new(Memory { bugs, ..Memory::default() });
        let env = Env { clock: Arc::<ManualClock>::clone(&memory.clock), ..Env::tokio() };
        Self { env, memory, expected: ExpectedValues::new("m/", 60, 64) }
    }

    async fn run(&self, load: Load) -> PhaseResult {
        let connections = Arc::new(InMemory(Arc::clone(&self.memory)));
        let result = phase(&self.env, connections, &self.expected, &[], load).await;
        assert_eq!(self.env.tasks.failure(), None);
        result
    }
}

const fn closed(puts: u64) -> Load {
    Load::Closed { callers: 6, puts, duration: DURATION }
}

#[tokio::test]
async fn written_values_are_read_back() {
    let bench = Bench::new(StoreBugs::default());
    for (load, requests) in [
        (Load::Fill { callers: 4, size: 1 }, 60),
        (closed(100), 300),
        (closed(50), 300),
        (Load::Batches { callers: 3, size: 20, duration: DURATION }, 300),
        (Load::Fill { callers: 4, size: 1 }, 0),
        (closed(0), 300),
    ] {
        let result = bench.run(load).await;
        // A batch omits the keys that another caller is writing, so its size varies.
        assert!(result.operations.ok >= requests, "{load:?}");
        let counts = (result.operations.latency.count(), result.failed(), result.wrong);
        assert_eq!(counts, (requests, 0, 0), "{load:?}: {:?}", result.first_error);
    }
    assert!(bench.expected.missing().is_empty());
}

#[tokio::test]
async fn warm_up_is_not_counted() {
    let bench = Bench::new(StoreBugs::default());
    let connections = Arc::new(InMemory(Arc::clone(&bench.memory)));
    let warmup = REQUEST * 20;
    let result =
        phase_after(warmup, &bench.env, connections, &bench.expected, &[], closed(100)).await;
    assert_eq!(bench.memory.puts.lock().values().sum::<u64>(), 320);
    assert_eq!((result.operations.ok, result.operations.latency.count()), (300, 300));
}

#[tokio::test]
async fn lost_key_is_detected() {
    let bench =
        Bench::new(StoreBugs { lost_key: Some("m/00000007".to_owned()), ..StoreBugs::default() });
    let filled = bench.run(Load::Fill { callers: 4, size: 7 }).await;
    assert_eq!((filled.operations.ok, filled.failed()), (60, 0));
    assert!(bench.run(closed(0)).await.wrong > 0);
}

#[tokio::test]
async fn fill_repeats_refused_writes() {
    let bench = Bench::new(StoreBugs { refuses_first_put: true, ..StoreBugs::default() });
    let filled = bench.run(Load::Fill { callers: 4, size: 1 }).await;
    assert_eq!((filled.operations.ok, filled.failed(), bench.expected.missing().len()), (60, 0, 0));
}

#[tokio::test]
async fn unknown_writes_are_counted_and_not_verified() {
    let bench = Bench::new(StoreBugs { omits_results: true, ..StoreBugs::default() });
    let load = Load::Batches { callers: 1, size: 20, duration: REQUEST * 6 };
    let operations = bench.run(load).await.operations;
    // Two of each twenty are unknown, and do not count as acknowledged.
    assert_eq!((operations.ok, operations.unknown, operations.not_applied), (6 * 18, 6 * 2, 0));
    let reads = bench.run(closed(0)).await;
    assert_eq!((reads.operations.ok, reads.wrong), (300, 0));
}

#[tokio::test]
async fn open_load_runs_the_whole_plan() {
    let bench = Bench { env: stepping_env(), ..Bench::new(StoreBugs::default()) };
    let (rate, duration) = (1_000.0, Duration::from_millis(200));
    let plan = arrivals::plan(1, rate, duration, 1);
    let result = bench.run(Load::Open { callers: 5, rate, duration }).await;
    assert_eq!((result.operations.ok, result.failed()), (plan.len() as u64, 0));
    assert!(result.seconds >= plan.last().unwrap().at.as_secs_f64());
}

#[tokio::test]
async fn a_phase_after_skipped_turns_writes_other_keys() {
    let expected = ExpectedValues::new("m/", 10_000, 64);
    let bench = Bench { expected, ..Bench::new(StoreBugs::default()) };
    let first = bench.run(closed(100)).await.operations.ok;
    bench.expected.skip_turns(5_000);
    let second = bench.run(closed(100)).await.operations.ok;
    assert!(first > 0 && second > 0);
    assert_eq!(bench.memory.puts.lock().len() as u64, first + second);
}

#[tokio::test]
async fn dead_node_is_an_error_and_no_wrong_value() {
    let address = crate::test_cluster::free_addresses(1).unwrap().remove(0);
    let dead = crate::targets::etcd_json::Gateway::new(&[format!("http://{address}")]).unwrap();
    let error = check(&dead, &ExpectedValues::new("m/", 10, 32)).await.unwrap_err();
    assert!(error.contains("cannot be read back at node 1"), "{error}");
}
