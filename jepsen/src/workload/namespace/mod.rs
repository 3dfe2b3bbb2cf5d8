//! `namespace`: namespaces that are created and deleted while other clients write to them.
//!
//! Why it exists: a new namespace must not contain keys of an earlier one with the same name.
//! Promises: only one thread creates and deletes each name, one after the other, so that its
//! history has a clear order; a name whose creation or deletion had no response is never used
//! again. Each key is written once.
//!
//! Operations: `create name`, `delete name`; all threads do `write [name key]` and `read [name
//! key]` -> `[name key there]`; `final` is a `read` after all faults. A certain "there is no such
//! namespace" is a `fail` with `namespace_not_found`.

mod check;

use std::collections::BTreeMap;
use std::sync::OnceLock;

use parking_lot::Mutex;
use reqwest::Method;
use serde_json::json;
use tetrarch_boxed::boxed;

use super::test_namespace::{foreign, harmless};
use super::{ClientId, Task, Workload};
use crate::api::{Api, ApiError, RepeatPolicy, Request};
use crate::checker::Checker;
use crate::checker::anomalies::text;
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;

/// The number of threads that create and delete namespaces; each has one name at a time.
const OWNERS: u64 = 4;
/// The number of keys of a name that are read.
const KEYS_READ: usize = 200;

/// A name in use.
#[derive(Clone, Debug, Default)]
struct Name {
    name: String,
    there: bool,
    keys: Vec<String>,
}

#[derive(Debug, Default)]
struct Names {
    owned: BTreeMap<u64, Name>,
    made: u64,
    keys: u64,
}

/// The workload.
#[derive(Debug, Default)]
pub struct Namespace {
    stem: OnceLock<String>,
    names: Mutex<Names>,
}

impl Namespace {
    fn stem(&self) -> &str {
        self.stem.get().map_or("come-and-go", String::as_str)
    }

    fn fresh(&self, names: &mut Names) -> Name {
        names.made += 1;
        Name { name: format!("{}-{}", self.stem(), names.made), ..Name::default() }
    }

    fn settled(&self, owner: u64, task: &Task, outcome: &OperationOutcome) {
        let mut names = self.names.lock();
        let fresh = self.fresh(&mut names);
        let Some(owned) = names.owned.get_mut(&owner) else { return };
        match (outcome, task.f.as_str()) {
            (OperationOutcome::Ok, f) => owned.there = f == "create",
            (OperationOutcome::Info(_), _) => *owned = fresh,
            (OperationOutcome::Fail(_), _) => {}
        }
    }
}

fn request(api: &Api, task: &Task) -> Option<Request> {
    let name = task.value.as_text().or_else(|| text(&task.value, 0))?;
    let key = || Some(format!("/v1/ns/{name}/keys/{}", text(&task.value, 1)?));
    Some(match task.f.as_str() {
        "create" => {
            let settings = api.add_home_to(json!({ "name": name }));
            Request::new(Method::POST, "/v1/namespaces").body(settings.to_string())
        }
        "delete" => Request::new(Method::DELETE, format!("/v1/namespaces/{name}")),
        "write" => Request::new(Method::PUT, key()?).body("there"),
        _ => Request::new(Method::GET, key()?),
    })
}

#[boxed]
impl Workload for Namespace {
    fn name(&self) -> &'static str {
        "namespace"
    }

    fn creates_namespaces(&self) -> bool {
        true
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        self.stem.get_or_init(|| api.unique_name("come-and-go"));
        Ok(())
    }

    fn next(&self, client: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let mut names = self.names.lock();
        if client.thread < OWNERS && rng.u8(..4) == 0 {
            if !names.owned.contains_key(&client.thread) {
                let fresh = self.fresh(&mut names);
                names.owned.insert(client.thread, fresh);
            }
            let owned = names.owned.get(&client.thread)?;
            let f = if owned.there { "delete" } else { "create" };
            return Some(Task { f: f.into(), value: owned.name.as_str().into() });
        }
        names.keys += 1;
        let key = format!("k{}", names.keys);
        let mut all: Vec<&mut Name> = names.owned.values_mut().collect();
        let index = rng.usize(..all.len().max(1));
        let owned = all.get_mut(index)?;
        let value = |key: &str| Value::list([owned.name.as_str().into(), key.into()]);
        // Keys that were written long ago, before a deletion, must not be found.
        match rng.choice(&owned.keys) {
            Some(key) if rng.bool() => Some(Task { f: "read".into(), value: value(key) }),
            _ => {
                let task = Task { f: "write".into(), value: value(&key) };
                owned.keys.push(key);
                if owned.keys.len() > KEYS_READ {
                    owned.keys.remove(0);
                }
                Some(task)
            }
        }
    }

    // A repeat would write to the next namespace with the name.
    fn repeat_policy(&self) -> RepeatPolicy {
        RepeatPolicy::Never
    }

    async fn invoke(&self, api: &Api, node: u32, client: ClientId, task: &Task) -> Completion {
        let Some(request) = request(api, task) else { return foreign(node, task) };
        let reply = api.send(node, request).await;
        let mut completion = reply.completion();
        completion.value = task.value.clone();
        match task.f.as_str() {
            "create" | "delete" => self.settled(client.thread, task, &completion.outcome),
            "read" | "final" => {
                let absent = reply.error.as_deref() == Some("key_not_found");
                if completion.outcome == OperationOutcome::Ok || absent {
                    let mut items = task.value.as_list().unwrap_or_default().to_vec();
                    items.push((!absent).into());
                    completion.outcome = OperationOutcome::Ok;
                    completion.value = Value::List(items);
                }
                completion = harmless(completion);
            }
            _ => {}
        }
        completion
    }

    fn final_tasks(&self, _: u64) -> Vec<(u64, Task)> {
        let names = self.names.lock();
        let there = names.owned.values().filter(|name| name.there);
        let reads = there.flat_map(|name| {
            name.keys.iter().map(|key| {
                let value = Value::list([name.name.as_str().into(), key.as_str().into()]);
                (0, Task { f: "final".into(), value })
            })
        });
        reads.collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(check::NamespaceChecker)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("create", 3), ("delete", 3), ("write", 10), ("read", 10)]
    }
}
