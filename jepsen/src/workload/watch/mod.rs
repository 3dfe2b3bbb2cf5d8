//! `watch`: clients change keys in many groups; watchers follow them, are disconnected, change
//! nodes and continue.
//!
//! Why it exists: a watch guarantees every change once and in its group's order, or a response that
//! says what is missing. Promises: a watcher continues from the cursor of the last event that it
//! has handled; sometimes it forgets the last events, as a client that crashes does. Relies on:
//! `check` for all checks.
//!
//! Operations: `put [key n]`, `delete [key nil]`, `append [key n]` (adds `,n` to the value), `pair
//! [[key key] n]` (one transaction), `brief [key n]` (put with a ttl of a second), `fence [key n]`
//! (repeated until it is certain). `follow nil` -> the events of one connection, each `[type group
//! index seq key value previous]`, with extras `begin` (start, now, initial, cursor), `life` (a new
//! one begins without a cursor), `kept` (the number of handled events), `ended`, and `synced`.
//! `drain` is a `follow` until all acknowledged writes were received.

mod check;
mod etcd_follow;
mod etcd_writes;
mod follow;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use reqwest::Method;
use serde_json::json;
use tetrarch_boxed::boxed;

use super::test_namespace::{PAUSE, TestNamespace, foreign};
use super::{ClientId, EtcdLayout, Task, Workload};
use crate::api::{Api, ApiError, Request};
use crate::checker::Checker;
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;
use etcd_follow::EtcdWatcher;
use follow::Watcher;

/// The number of keys: enough for most groups to have some.
const KEYS: u64 = 48;
/// The number of keys that expire.
const BRIEF_KEYS: u64 = 8;
/// The number of tags whose two keys are written together.
const PAIRS: u64 = 8;
/// The number of tries of a write whose outcome must become certain.
const FENCE_TRIES: usize = 200;

/// The workload.
#[derive(Debug)]
pub struct Watch {
    namespace: TestNamespace,
    next_number: Mutex<i64>,
    watchers: Mutex<BTreeMap<u64, Watcher>>,
    /// `None` for the native API.
    etcd: Option<EtcdLayout>,
    etcd_watchers: Mutex<BTreeMap<u64, EtcdWatcher>>,
    next_run: AtomicU64,
    /// Fences that are still to be written; `drain` waits for them.
    fences: AtomicUsize,
    /// The highest index of an acknowledged write of this workload in each group.
    certain: Mutex<BTreeMap<u64, u64>>,
}

impl Default for Watch {
    fn default() -> Self {
        Self {
            namespace: TestNamespace::spread("watch"),
            next_number: Mutex::new(0),
            watchers: Mutex::default(),
            etcd: None,
            etcd_watchers: Mutex::default(),
            next_run: AtomicU64::new(0),
            fences: AtomicUsize::new(0),
            certain: Mutex::default(),
        }
    }
}

/// Returns whether a thread watches: every fourth does.
fn watches(thread: u64) -> bool {
    thread % 4 == 3
}

impl Watch {
    /// Creates the workload for etcd's API.
    pub fn through(layout: EtcdLayout) -> Self {
        Self { etcd: Some(layout), ..Self::default() }
    }

    fn number(&self) -> i64 {
        let mut next = self.next_number.lock();
        *next += 1;
        *next
    }

    fn request(&self, task: &Task) -> Option<Request> {
        let (target, number) = task.value.as_keyed()?;
        let number = number.as_int().unwrap_or_default();
        if let Some([first, second]) = target.as_list() {
            let put = |key: &Value| json!({ "put": key.as_text(), "value": number.to_string() });
            let body = json!({ "then": [put(first), put(second)] });
            return Some(
                Request::new(Method::POST, self.namespace.under("txn")).body(body.to_string()),
            );
        }
        let path = self.namespace.key(target.as_text()?);
        Some(match task.f.as_str() {
            "delete" => Request::new(Method::DELETE, path),
            "append" => Request::new(Method::PATCH, path)
                .header("content-type", "application/kv-op+json")
                .body(json!({ "append": format!(",{number}") }).to_string()),
            "brief" => Request::new(Method::PUT, format!("{path}?ttl=1s")).body(number.to_string()),
            "fence" => Request::new(Method::PUT, path)
                .header("idempotency-key", format!("fence-{}-{number}", self.namespace.name()))
                .body(number.to_string()),
            _ => Request::new(Method::PUT, path).body(number.to_string()),
        })
    }

    /// Executes a write once; `None` if the task is none.
    async fn write(&self, api: &Api, node: u32, task: &Task) -> Option<Completion> {
        let mut completion = match self.etcd {
            Some(layout) => etcd_writes::write(api, node, layout, task).await?,
            None => api.send(node, self.request(task)?).await.completion(),
        };
        completion.value = task.value.clone();
        if completion.outcome == OperationOutcome::Ok
            && let Some(position) = completion.log_position
        {
            let mut certain = self.certain.lock();
            let highest = certain.entry(position.group).or_default();
            *highest = position.index.max(*highest);
        }
        Some(completion)
    }

    /// Makes one connection of a thread's watcher.
    async fn follow(&self, api: &Api, node: u32, thread: u64, task: &Task) -> Completion {
        let next_run = &self.next_run;
        let until = (task.f == "drain").then(|| self.certain.lock().clone());
        let forgets = usize::try_from(task.value.as_int().unwrap_or(0)).unwrap_or(0);
        let task = follow::Task { next_run, until, forgets };
        if let Some(layout) = self.etcd {
            let known = self.etcd_watchers.lock().remove(&thread);
            let mut watcher = known.unwrap_or_else(|| EtcdWatcher::new(thread, layout));
            let completion = watcher.follow(api, node, &task).await;
            self.etcd_watchers.lock().insert(thread, watcher);
            return completion;
        }
        let known = self.watchers.lock().remove(&thread);
        let mut watcher = known.unwrap_or_else(|| Watcher::new(thread, next_run));
        let completion = watcher.follow(api, node, &self.namespace, task).await;
        self.watchers.lock().insert(thread, watcher);
        completion
    }

    async fn fence(&self, api: &Api, node: u32, task: &Task) -> Completion {
        let nodes = api.nodes();
        let first = usize::try_from(node).unwrap_or(0);
        let mut last = None;
        for turn in (first..).take(FENCE_TRIES) {
            let node = nodes.get(turn % nodes.len().max(1)).copied().unwrap_or(node);
            let Some(completion) = self.write(api, node, task).await else { break };
            if completion.outcome == OperationOutcome::Ok {
                return completion;
            }
            last = Some(completion);
            tokio::time::sleep(PAUSE).await;
        }
        // An attempt before the last one may have taken effect.
        let mut completion = last.unwrap_or_else(|| foreign(node, task));
        if let OperationOutcome::Fail(why) = completion.outcome {
            completion.outcome = OperationOutcome::Info(why);
        }
        completion
    }
}

#[boxed]
impl Workload for Watch {
    fn name(&self) -> &'static str {
        match self.etcd {
            None => "watch",
            Some(EtcdLayout::Etcd) => "etcd-watch",
            Some(EtcdLayout::Kubernetes) => "kubernetes-watch",
        }
    }

    fn etcd_layout(&self) -> Option<EtcdLayout> {
        self.etcd
    }

    fn serve_flags(&self) -> Vec<String> {
        self.etcd.map(|_| "--etcd-progress-every=1s".to_owned()).into_iter().collect()
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        match self.etcd {
            Some(layout) => layout.prepare(api).await,
            None => self.namespace.make(api).await,
        }
    }

    fn next(&self, client: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        if watches(client.thread) {
            // The number of forgotten events is chosen here, where all random choices come from the
            // run's seed.
            let forgets = if rng.u8(..4) == 0 { rng.i64(1..8) } else { 0 };
            return Some(Task { f: "follow".into(), value: forgets.into() });
        }
        let number = self.number();
        let key = format!("k{}", rng.u64(..KEYS));
        let (f, value) = match rng.u8(..20) {
            0..=9 => ("put", Value::keyed(key, number)),
            10..=12 => ("append", Value::keyed(key, number)),
            13..=15 => ("delete", Value::keyed(key, Value::Nil)),
            16..=18 => {
                let tag = rng.u64(..PAIRS);
                let pair = vec![format!("k{{t{tag}}}a"), format!("k{{t{tag}}}b")];
                ("pair", Value::keyed(pair, number))
            }
            _ => ("brief", Value::keyed(format!("kbrief{}", rng.u64(..BRIEF_KEYS)), number)),
        };
        Some(Task { f: f.into(), value })
    }

    async fn invoke(&self, api: &Api, node: u32, client: ClientId, task: &Task) -> Completion {
        match task.f.as_str() {
            "follow" | "drain" => {
                for _ in 0..FENCE_TRIES {
                    if task.f == "follow" || self.fences.load(Ordering::SeqCst) == 0 {
                        break;
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                self.follow(api, node, client.thread, task).await
            }
            "fence" => {
                let completion = self.fence(api, node, task).await;
                // The run repeats a failed final task.
                if completion.outcome == OperationOutcome::Ok {
                    self.fences.fetch_sub(1, Ordering::SeqCst);
                }
                completion
            }
            _ => self.write(api, node, task).await.unwrap_or_else(|| foreign(node, task)),
        }
    }

    fn final_tasks(&self, threads: u64) -> Vec<(u64, Task)> {
        // One last write in each group that has keys, then all watchers up to it.
        let keys = (0..KEYS).map(|key| format!("k{key}"));
        let pairs = (0..PAIRS).map(|tag| format!("k{{t{tag}}}a"));
        let brief = (0..BRIEF_KEYS).map(|key| format!("kbrief{key}"));
        let fences = keys
            .chain(pairs)
            .chain(brief)
            .map(|key| (0, Task { f: "fence".into(), value: Value::keyed(key, self.number()) }));
        let drains = (0..threads)
            .filter(|thread| watches(*thread))
            .map(|thread| (thread, Task { f: "drain".into(), value: Value::Int(0) }));
        let fences: Vec<_> = fences.collect();
        self.fences.store(fences.len(), Ordering::SeqCst);
        fences.into_iter().chain(drains).collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(check::WatchChecker)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("put", 10), ("delete", 5), ("append", 5), ("pair", 5), ("follow", 5)]
    }
}
