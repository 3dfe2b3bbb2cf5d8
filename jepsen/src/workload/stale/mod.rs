//! `stale`: reads that may be stale, and report their age.
//!
//! Why it exists: `read=bounded` guarantees a bound and `read=stale` reports an age; both are
//! checked against the writes. The same reads, checked as if they were linearizable, prove that the
//! linearizability checker works: `register-stale` must fail.
//!
//! Operations: `write [key value]` (each value once) and `read [key nil]` -> `[key value]`, with
//! extras `read`, `age-ms`, `etag`, and `bound` in milliseconds when the request had one.

mod check;
mod register;

use parking_lot::Mutex;
use tetrarch_boxed::boxed;

use super::test_namespace::{TestNamespace, foreign};
use super::{ClientId, Task, Workload, register_requests};
use crate::api::{Api, ApiError};
use crate::checker::Checker;
use crate::checker::anomalies::int;
use crate::completion::Completion;
use crate::history::Value;

pub use register::RegisterStale;

/// The number of registers, over many groups.
const KEYS: i64 = 24;
/// The bounds that threads request in turn, in milliseconds; 0 means none: `read=stale`.
const BOUNDS: [u64; 4] = [0, 250, 0, 2000];

/// The workload.
#[derive(Debug)]
pub struct Stale {
    namespace: TestNamespace,
    next_value: Mutex<i64>,
}

impl Default for Stale {
    fn default() -> Self {
        Self { namespace: TestNamespace::spread("stale"), next_value: Mutex::default() }
    }
}

#[boxed]
impl Workload for Stale {
    fn name(&self) -> &'static str {
        "stale"
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        self.namespace.make(api).await
    }

    fn next(&self, _: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let key = rng.i64(0..KEYS);
        if rng.u8(..3) == 0 {
            let mut next = self.next_value.lock();
            *next += 1;
            return Some(Task { f: "write".into(), value: Value::keyed(key, *next) });
        }
        Some(Task { f: "read".into(), value: Value::keyed(key, Value::Nil) })
    }

    async fn invoke(&self, api: &Api, node: u32, client: ClientId, task: &Task) -> Completion {
        let turn = usize::try_from(client.thread).unwrap_or(0) % BOUNDS.len();
        let bound = BOUNDS.get(turn).copied().unwrap_or(0);
        let mode = match bound {
            0 => "read=stale".to_owned(),
            bound => format!("read=bounded&max_staleness={bound}ms"),
        };
        let Some(request) = register_requests::request(&self.namespace, task, &mode) else {
            return foreign(node, task);
        };
        let mut completion = register_requests::completion(task, &api.send(node, request).await);
        if task.f == "read" && bound > 0 {
            completion.extra.insert("bound".into(), int(bound));
        }
        completion
    }

    fn final_tasks(&self, threads: u64) -> Vec<(u64, Task)> {
        let thread = if threads > 1 { 1 } else { 0 };
        let read = |key| (thread, Task { f: "read".into(), value: Value::keyed(key, Value::Nil) });
        (0..KEYS).map(read).collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(check::StaleChecker)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("write", 10), ("read", 30)]
    }
}
