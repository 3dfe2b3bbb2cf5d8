//! `register-stale`: registers read with `read=stale`, checked as if they were linearizable; this
//! control must fail.
//!
//! Why it exists: a checker that never finds an anomaly proves nothing. During a partition or a
//! pause some of these reads are stale; if this workload passes, the harness has a bug. Promises:
//! the history has the same form as that of `register`, and nothing in it says that the reads may
//! be stale.
//!
//! Operations: `write [key value]`, `read [key nil]` -> `[key value]`.

use async_trait::async_trait;
use parking_lot::Mutex;

use super::super::test_namespace::{TestNamespace, foreign};
use super::super::{ClientId, Task, Workload, register_requests};
use crate::api::{Api, ApiError};
use crate::checker::Checker;
use crate::checker::linear::Linear;
use crate::completion::Completion;
use crate::history::Value;

/// The number of threads that share keys (a band).
const BAND: u64 = 10;
/// The number of keys that a band uses at a time.
const ACTIVE: i64 = 8;
/// The number of operations of a band after which it uses new keys.
const BAND_OPS: i64 = 1600;

/// The workload.
#[derive(Debug)]
pub struct RegisterStale {
    place: TestNamespace,
    next_value: Mutex<i64>,
}

impl Default for RegisterStale {
    fn default() -> Self {
        Self { place: TestNamespace::spread("register-stale"), next_value: Mutex::default() }
    }
}

#[async_trait]
impl Workload for RegisterStale {
    fn name(&self) -> &'static str {
        "register-stale"
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        self.place.make(api).await
    }

    fn next(&self, client: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let mut next = self.next_value.lock();
        *next += 1;
        let band = i64::try_from(client.thread / BAND).unwrap_or(0);
        let key = (*next / BAND_OPS * 1000 + band) * ACTIVE + rng.i64(0..ACTIVE);
        Some(if rng.u8(..3) == 0 {
            Task { f: "write".into(), value: Value::keyed(key, *next) }
        } else {
            Task { f: "read".into(), value: Value::keyed(key, Value::Nil) }
        })
    }

    async fn invoke(&self, api: &Api, node: u32, _: ClientId, task: &Task) -> Completion {
        let Some(request) = register_requests::request(&self.place, task, "read=stale") else {
            return foreign(node, task);
        };
        let mut completion = register_requests::completion(task, &api.send(node, request).await);
        if task.f == "read" {
            // The index would reveal the stale read, and a read that reports an old index is
            // correct.
            completion.log_position = None;
            completion.extra.clear();
        }
        completion
    }

    fn last(&self, _: u64) -> Vec<(u64, Task)> {
        Vec::new()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Linear)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("write", 10), ("read", 30)]
    }
}
