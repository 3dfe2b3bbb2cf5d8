//! `register-stale`: registers read with `read=stale`, checked as if they were linearizable; this
//! control must fail.
//!
//! Why it exists: a checker that never finds an anomaly proves nothing. During a partition or a
//! pause some of these reads are stale; if this workload passes, the harness has a bug. Promises:
//! the history has the same form as that of `register`, and nothing in it says that the reads may
//! be stale. A run with `--until-ok` goes on until it has a stale read, which is recognized without
//! the checker.
//!
//! Operations: `write [key value]`, `read [key nil]` -> `[key value]`.

use std::collections::HashMap;

use parking_lot::Mutex;
use tetrarch_boxed::boxed;

use super::super::register::etcd::EtcdRegister;
use super::super::test_namespace::{TestNamespace, foreign};
use super::super::{ClientId, EtcdLayout, Task, Workload, register_requests};
use crate::api::{Api, ApiError};
use crate::checker::Checker;
use crate::checker::linear::Linear;
use crate::completion::Completion;
use crate::history::{History, Kind, Value};

/// The number of threads that share keys (a band).
const BAND: u64 = 10;
/// The number of keys that a band uses at a time.
const ACTIVE: i64 = 8;
/// The number of operations of a band after which it uses new keys.
const BAND_OPS: i64 = 1600;

/// The workload.
#[derive(Debug)]
pub struct RegisterStale {
    namespace: TestNamespace,
    next_value: Mutex<i64>,
    /// `None` for the native API.
    etcd: Option<EtcdLayout>,
}

impl Default for RegisterStale {
    fn default() -> Self {
        Self {
            namespace: TestNamespace::spread("register-stale"),
            next_value: Mutex::default(),
            etcd: None,
        }
    }
}

impl RegisterStale {
    /// Creates `etcd-register-stale`, whose reads are `serializable` ones of etcd's API.
    pub fn etcd() -> Self {
        Self { etcd: Some(EtcdLayout::Etcd), ..Self::default() }
    }

    async fn send(&self, api: &Api, node: u32, task: &Task) -> Option<Completion> {
        let Some(layout) = self.etcd else {
            let request = register_requests::request(&self.namespace, task, "read=stale")?;
            return Some(register_requests::completion(task, &api.send(node, request).await));
        };
        let (key, argument) = task.value.as_keyed()?;
        let register = EtcdRegister { api, node, layout, name: format!("r{key}") };
        let completion = match task.f.as_str() {
            "read" => register.read(true).await,
            f => register.invoke(f, argument).await,
        };
        Some(Completion { value: Value::keyed(key.clone(), completion.value), ..completion })
    }
}

#[boxed]
impl Workload for RegisterStale {
    fn name(&self) -> &'static str {
        if self.etcd.is_some() { "etcd-register-stale" } else { "register-stale" }
    }

    fn etcd_layout(&self) -> Option<EtcdLayout> {
        self.etcd
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        match self.etcd {
            Some(layout) => layout.prepare(api).await,
            None => self.namespace.make(api).await,
        }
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
        let Some(mut completion) = self.send(api, node, task).await else {
            return foreign(node, task);
        };
        if task.f == "read" {
            // The index would reveal the stale read, and a read that reports an old index is
            // correct.
            completion.log_position = None;
            completion.extra.clear();
        }
        completion
    }

    fn final_tasks(&self, _: u64) -> Vec<(u64, Task)> {
        Vec::new()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Linear)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("write", 10), ("read", 30)]
    }

    fn may_end(&self, history: &History) -> bool {
        has_stale_read(history)
    }
}

/// Returns whether a read returned a value that was overwritten before the read began: by a write
/// that began after the write of this value had ended. No value is written twice.
fn has_stale_read(history: &History) -> bool {
    let (mut writes, mut reads) = (HashMap::<_, Vec<_>>::new(), Vec::new());
    for operation in history.operations() {
        let Some(end) = operation.complete.filter(|event| event.kind == Kind::Ok) else { continue };
        let Some((key, value)) = end.value.as_keyed() else { continue };
        match end.f.as_str() {
            "write" => {
                writes.entry(key).or_default().push((value, operation.invoke.index..end.index));
            }
            _ => reads.push((key, value, operation.invoke.index)),
        }
    }
    reads.into_iter().any(|(key, value, read_start)| {
        let writes = writes.get(key).map_or(&[][..], Vec::as_slice);
        let written = match writes.iter().find(|(written, _)| *written == value) {
            Some((_, span)) => span.end,
            None if *value == Value::Nil => 0,
            // A write with an unknown outcome may take effect at any time.
            None => return false,
        };
        writes.iter().any(|(_, span)| written <= span.start && span.end < read_start)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Budget;
    use crate::checker::verdict::Validity;
    use crate::history::test_script::Script;

    /// Reads a key after writes of 1, 2, … with these outcomes; returns whether the read is stale.
    fn is_stale(writes: &[Kind], read: Option<i64>) -> bool {
        let mut script = Script::default();
        for (kind, value) in writes.iter().zip(1_i64..) {
            script.operation("write", Value::keyed(7, value), *kind, Value::keyed(7, value));
        }
        script.operation("read", Value::keyed(7, Value::Nil), Kind::Ok, Value::keyed(7, read));
        let history = script.history();
        let is_invalid = Linear.check(&history, Budget::default()).validity == Validity::Invalid;
        assert_eq!(has_stale_read(&history), is_invalid, "{writes:?} {read:?}");
        is_invalid
    }

    #[test]
    fn read_of_overwritten_value_is_stale() {
        assert!(is_stale(&[Kind::Ok], None) && is_stale(&[Kind::Ok, Kind::Ok], Some(1)));
        assert!(!is_stale(&[], None) && !is_stale(&[Kind::Ok, Kind::Ok], Some(2)));
    }

    #[test]
    fn unknown_write_makes_no_read_stale() {
        assert!(!is_stale(&[Kind::Ok, Kind::Info], Some(1)));
        assert!(!is_stale(&[Kind::Info, Kind::Ok], Some(1)));
    }

    #[test]
    fn concurrent_writes_make_no_read_stale() {
        let mut script = Script::default();
        for (process, kind) in [(1, Kind::Invoke), (2, Kind::Invoke), (1, Kind::Ok), (2, Kind::Ok)]
        {
            script.event(process, kind, "write", Value::keyed(7, i64::try_from(process).unwrap()));
        }
        script.operation("read", Value::keyed(7, Value::Nil), Kind::Ok, Value::keyed(7, 1));
        assert!(!has_stale_read(&script.history()));
    }
}
