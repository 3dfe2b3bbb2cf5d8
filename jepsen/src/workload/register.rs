//! `register`: many keys, each a register with read, write, compare-and-set and delete.
//!
//! Why it exists: it tests the linearizability of single keys, on which all other guarantees rely.
//! Ten threads share sixteen keys, so that each key has concurrent operations and is used for about
//! ten seconds, long enough for a leader to be lost and another one to be elected; after two
//! hundred operations, a new key in another group replaces it. From time to time all ten threads
//! use one key at once (`race`).
//!
//! Promises: no value is written twice to a key. A delete is recorded as a write of nil. A cas is a
//! GET, which returns the ETag of the old value, and a PUT with `If-Match`. A read without a
//! response is `fail`: it had no effect.

pub(super) mod etcd;
mod race;

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use reqwest::Method;
use serde_json::json;
use tetrarch_boxed::boxed;

use super::etcd::{EtcdLayout, compaction_flags};
use super::requests;
use crate::api::{Api, ApiError, Outcome, RepeatPolicy, Reply, Request};
use crate::checker::Checker;
use crate::checker::linear::Linear;
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;
use crate::pacing::Readers;
use crate::workload::{ClientId, FastPath, Task, Workload};
use etcd::EtcdRegister;
use race::{Races, Step};

/// The number of threads that share keys (a band). With more than ten, the search for a
/// linearization becomes expensive.
const BAND: u64 = 10;
/// The number of keys that a band uses at a time.
const ACTIVE: usize = 16;
/// The number of most recently written keys that a burst of reads covers.
const RECENT_KEYS: usize = 24;
/// After the loss of a leader, every other read is of one of so many newest of them: the next
/// leader may not know yet that they are committed.
const NEWEST: usize = 3;
/// The other reads are of one of so many.
const NEWER: usize = 12;
/// The number of operations after which a key is replaced.
const KEY_OPS: u32 = 200;

/// A key in use.
#[derive(Clone, Debug)]
struct Slot {
    key: i64,
    ops: u32,
    /// The next value to write.
    fresh: i64,
}

#[derive(Debug, Default)]
struct State {
    /// The keys of each band.
    bands: BTreeMap<u64, Vec<Slot>>,
    next_key: i64,
    /// The last value that was read or written for each key: a cas expects it.
    seen: BTreeMap<i64, i64>,
    races: Races,
    /// Recently written keys, the newest at the end.
    written: VecDeque<i64>,
    /// The number of reads of these keys at one node so far: each read is of another key than the
    /// one before.
    reads: usize,
}

/// The workload.
#[derive(Debug, Default)]
pub struct Register {
    state: Mutex<State>,
    /// `None` for the native API.
    etcd: Option<EtcdLayout>,
}

impl State {
    fn pick(&mut self, band: u64, rng: &mut fastrand::Rng) -> (i64, i64) {
        let next_key = &mut self.next_key;
        let mut make = || {
            *next_key += 1;
            Slot { key: *next_key, ops: 0, fresh: 0 }
        };
        let keys = self.bands.entry(band).or_insert_with(|| (0..ACTIVE).map(|_| make()).collect());
        let index = rng.usize(..keys.len());
        let register = keys.get_mut(index).expect("the index is below the length");
        if register.ops >= KEY_OPS {
            self.seen.remove(&register.key);
            *register = make();
        }
        register.ops += 1;
        register.fresh += 1;
        (register.key, register.fresh)
    }

    /// Replaces a key of the band by a new one, which all its threads use at once.
    fn race(&mut self, band: u64, ops: u32, rng: &mut fastrand::Rng) {
        let Some(keys) = self.bands.get_mut(&band) else { return };
        let index = rng.usize(..keys.len());
        if let Some(register) = keys.get_mut(index) {
            self.next_key += 1;
            self.seen.remove(&register.key);
            *register = Slot { key: self.next_key, ops: 0, fresh: 0 };
            self.races.begin(band, self.next_key, ops);
        }
    }
}

fn read_task(key: i64) -> Task {
    Task { f: "read".into(), value: Value::keyed(key, Value::Nil) }
}

fn step_task(step: Step) -> Task {
    match step {
        Step::Read(key) => read_task(key),
        Step::Write(key, value) => Task { f: "write".into(), value: Value::keyed(key, value) },
    }
}

impl Register {
    /// Creates the workload for etcd's API.
    pub fn through(layout: EtcdLayout) -> Self {
        Self { etcd: Some(layout), ..Self::default() }
    }

    fn saw(&self, key: i64, value: i64) {
        self.state.lock().seen.insert(key, value);
    }
}

#[boxed]
impl Workload for Register {
    fn name(&self) -> &'static str {
        match self.etcd {
            None => "register",
            Some(EtcdLayout::Etcd) => "etcd-register",
            Some(EtcdLayout::Kubernetes) => "kubernetes-register",
        }
    }

    fn etcd_layout(&self) -> Option<EtcdLayout> {
        self.etcd
    }

    fn serve_flags(&self) -> Vec<String> {
        compaction_flags(self.etcd)
    }

    fn fast_paths(&self) -> &'static [FastPath] {
        match self.etcd {
            None => &[
                FastPath::FollowerCommitRead,
                FastPath::ForwardBatchLost,
                FastPath::RelayLost,
                FastPath::DetourLost,
            ],
            Some(_) => &[FastPath::NearRead],
        }
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        match self.etcd {
            Some(layout) => layout.prepare(api).await,
            None => requests::namespace(api, &api.unique_name("register"), json!({})).await,
        }
    }

    fn next(&self, client: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let mut state = self.state.lock();
        let band = client.thread / BAND;
        if state.races.is_due(band, rng) {
            state.race(band, race::OPS, rng);
        }
        if let Some(step) = state.races.next(band, client.thread) {
            return Some(step_task(step));
        }
        let (key, fresh) = state.pick(band, rng);
        let old = state.seen.get(&key).copied();
        let (f, argument) = match (rng.u32(..100), old) {
            (0..45, _) => ("read", Value::Nil),
            (45..70, Some(old)) => ("cas", Value::list([old.into(), fresh.into()])),
            (45..92, _) => ("write", fresh.into()),
            // A delete is a write of nil, as Knossos' cas-register expects it.
            _ => ("write", Value::Nil),
        };
        Some(Task { f: f.into(), value: Value::keyed(key, argument) })
    }

    fn next_in_burst(&self, client: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let band = client.thread / BAND;
        let mut state = self.state.lock();
        if !state.races.is_on(band) {
            // A write directly before the loss of a leader must be visible at the next one.
            if let Some(key) = state.races.key(band).filter(|_| rng.bool()) {
                return Some(read_task(key));
            }
            state.race(band, race::OPS_AT_ONCE, rng);
        }
        let step = state.races.next(band, client.thread);
        drop(state);
        step.map(step_task).or_else(|| self.next(client, rng))
    }

    fn next_read(
        &self,
        client: ClientId,
        readers: Readers,
        rng: &mut fastrand::Rng,
    ) -> Option<Task> {
        let mut state = self.state.lock();
        let written = state.written.len().max(1);
        let index = match readers {
            Readers::At(_) => {
                state.reads += 1;
                state.reads % written
            }
            Readers::Everywhere if rng.bool() => rng.usize(..written.min(NEWEST)),
            Readers::Everywhere => rng.usize(..written.min(NEWER)),
        };
        let key = state.written.iter().rev().nth(index).copied()?;
        state.races.stays(client.thread);
        Some(read_task(key))
    }

    fn then(&self, client: ClientId, task: &Task, outcome: &OperationOutcome) -> Option<Task> {
        let mut state = self.state.lock();
        let band = client.thread / BAND;
        let key = task.value.as_keyed().and_then(|(key, _)| key.as_int());
        if key != state.races.key(band) {
            return None;
        }
        // Immediate refusals by a lost node would use up the race before there is a new leader.
        let is_led = key.is_some_and(|key| state.races.is_led(key));
        if *outcome != OperationOutcome::Ok && (task.f == "write" || !is_led) {
            return None;
        }
        state.races.next(band, client.thread).map(step_task)
    }

    fn repeat_policy(&self) -> RepeatPolicy {
        RepeatPolicy::Always
    }

    fn has_batches(&self) -> bool {
        true
    }

    async fn invoke(&self, api: &Api, node: u32, client: ClientId, task: &Task) -> Completion {
        let Some((key, argument)) = task.value.as_keyed() else {
            return requests::refused(node, "not-a-register-task");
        };
        let number = key.as_int().unwrap_or_default();
        let node = match task.f.as_str() {
            "read" => self.state.lock().races.read_node(client.thread, number, &api.nodes()),
            _ => None,
        }
        .unwrap_or(node);
        let path = requests::key(&api.unique_name("register"), &format!("r{number}"));
        let etcd =
            self.etcd.map(|layout| EtcdRegister { api, node, layout, name: format!("r{number}") });
        let mut completion = match (etcd, task.f.as_str(), argument.as_list()) {
            (Some(register), f, _) => register.invoke(f, argument).await,
            (_, "read", _) => read(api, node, path).await,
            (_, "cas", Some([old, new])) => cas(api, node, path, old, new).await,
            _ if *argument == Value::Nil => {
                let reply = api.send(node, Request::new(Method::DELETE, path)).await;
                answered(&reply, Value::Nil)
            }
            _ => {
                let put = Request::new(Method::PUT, path).body(argument.to_string());
                let reply = api.send(node, put).await;
                if let Some(leader) = reply.header("kv-served-by").and_then(|id| id.parse().ok()) {
                    self.state.lock().races.led(number, leader);
                }
                answered(&reply, argument.clone())
            }
        };
        let written = match (task.f.as_str(), argument.as_list()) {
            ("read", _) => completion.value.as_int(),
            ("cas", Some([_, new])) => new.as_int(),
            _ => argument.as_int(),
        };
        if let (OperationOutcome::Ok, Some(value)) = (&completion.outcome, written) {
            self.saw(number, value);
            if task.f != "read" {
                let mut state = self.state.lock();
                state.written.retain(|key| *key != number);
                state.written.push_back(number);
                let old = state.written.len().saturating_sub(RECENT_KEYS);
                state.written.drain(..old);
            }
        }
        completion.value = Value::keyed(number, completion.value);
        completion
    }

    fn final_tasks(&self, threads: u64) -> Vec<(u64, Task)> {
        let state = self.state.lock();
        let keys = state.bands.iter().flat_map(|(band, keys)| {
            keys.iter().enumerate().map(move |(index, register)| {
                let within = u64::try_from(index).unwrap_or_default() % BAND;
                ((band * BAND + within) % threads.max(1), register.key)
            })
        });
        keys.map(|(thread, key)| (thread, read_task(key))).collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Linear)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("read", 50), ("write", 50), ("cas", 10)]
    }
}

async fn read(api: &Api, node: u32, path: String) -> Completion {
    let reply = api.send(node, Request::new(Method::GET, path)).await;
    let value = match reply.outcome {
        Outcome::Applied => reply.text().parse().map_or_else(|_| reply.text().into(), Value::Int),
        _ => Value::Nil,
    };
    requests::harmless(answered(&reply, value))
}

async fn cas(api: &Api, node: u32, path: String, old: &Value, new: &Value) -> Completion {
    let reply = api.send(node, Request::new(Method::GET, path.clone())).await;
    // Nothing was written yet.
    if reply.outcome != Outcome::Applied {
        let completion = requests::harmless(reply.completion());
        return Completion { log_position: None, ..completion };
    }
    let (Some(etag), true) = (reply.header("etag"), reply.text() == old.to_string()) else {
        return requests::refused(node, "value-mismatch");
    };
    let put = Request::new(Method::PUT, path).header("if-match", etag).body(new.to_string());
    let mut completion =
        answered(&api.send(node, put).await, Value::list([old.clone(), new.clone()]));
    if completion.outcome != OperationOutcome::Ok {
        completion.log_position = None;
    }
    completion
}

/// Returns a completion for which a missing key is a success, for reads and deletes.
fn answered(reply: &Reply, value: Value) -> Completion {
    let mut completion = reply.completion();
    completion.value = value;
    if requests::absent(reply) {
        completion.outcome = OperationOutcome::Ok;
        completion.value = Value::Nil;
    }
    if completion.outcome == OperationOutcome::Ok
        && let Some(etag) = reply.header("etag")
    {
        completion.extra.insert("etag".into(), etag.trim_matches('"').into());
    }
    completion
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn race_continues_after_refusals_of_a_lost_node() {
        let workload = Register::default();
        let mut rng = fastrand::Rng::with_seed(1);
        let writer = ClientId { thread: 2, process: 2 };
        workload.next(writer, &mut rng).unwrap();
        let task = workload.next_in_burst(writer, &mut rng).unwrap();
        assert_eq!(task.f, "write");
        assert_eq!(
            workload.then(writer, &task, &OperationOutcome::Fail("no-connection".into())),
            None
        );
        assert!(workload.then(writer, &task, &OperationOutcome::Ok).is_some());
    }

    #[test]
    fn burst_at_one_node_reads_each_recent_key() {
        let workload = Register::default();
        workload.state.lock().written = (1..=5).collect();
        let mut rng = fastrand::Rng::with_seed(1);
        let client = ClientId { thread: 2, process: 2 };
        let mut key = |readers| {
            let task = workload.next_read(client, readers, &mut rng).unwrap();
            task.value.as_keyed().unwrap().0.as_int().unwrap()
        };
        let at_one: BTreeSet<i64> = (0..5).map(|_| key(Readers::At(3))).collect();
        assert_eq!(at_one, (1..=5).collect());
        let newest = (0..100).filter(|_| key(Readers::Everywhere) > 2).count();
        assert!((70..=90).contains(&newest), "{newest} of 100 read one of the newest three");
    }

    #[test]
    fn keys_rotate_and_values_are_unique() {
        let workload = Register::default();
        let mut rng = fastrand::Rng::with_seed(1);
        let mut written = BTreeSet::new();
        let mut uses = BTreeMap::<i64, u32>::new();
        for turn in 0..20_000 {
            let client = ClientId { thread: turn % 20, process: turn };
            let task = workload.next(client, &mut rng).unwrap();
            let (key, argument) = task.value.as_keyed().unwrap();
            let key = key.as_int().unwrap();
            *uses.entry(key).or_default() += 1;
            if let ("write", Some(value)) = (task.f.as_str(), argument.as_int()) {
                assert!(written.insert((key, value)), "written twice");
                workload.saw(key, value);
            }
        }
        assert!(uses.len() > 2 * ACTIVE, "keys rotate");
        assert!(uses.values().all(|uses| *uses <= KEY_OPS + race::OPS));
    }
}
