//! `restore`: clients write while `backup archive` runs, and its restore points are restored after the faults.
//!
//! A *restore point* is a state that this continuous backup has saved. Points are built from the *history* of each
//! namespace, the record of its recent changes. There is one namespace of each *layout*: `spread` hashes its keys over
//! all Raft groups, and `ordered` keeps them in one.
//!
//! Why it exists: a backup that loses writes or changes TTLs reports no error. The workload also uses the other
//! features that depend on a key's past: its list of versions, rollbacks, and TTLs that outlast several faults.
//!
//! Promises: a key has one write at a time, and none after one whose outcome is unknown. Every write has a new
//! value, except a rollback. The name of a key begins with the layout of its namespace.
//!
//! | operation | result |
//! |---|---|
//! | `put [key value ttl-ms]`, `delete [key]`, `renew [key]` | |
//! | `move [key value ttl-ms]` grants a lease, writes the key with it, and revokes its former lease | |
//! | `transact [key value]` writes the key and its twin, or deletes both | |
//! | `rollback [key value]` | `expired` says whether the key was left as it is |
//! | `read [key]` | `[key value left-ms]` |
//! | `versions [key]` | `[key [value …]]`, the oldest first |
//! | `history length` sets how long the ordered namespace keeps its changes; `0s` is off | |
//! | `list` | `[[backup time] …]`, the last restore point of each backup |
//! | `restore [backup time]`, or `nil` for the last point | see [`restored`] |

mod archive;
mod check;
mod draw;
mod restored;
mod send;

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;
use tetrarch_boxed::boxed;

use super::test_namespace::foreign;
use super::{ClientId, Task, Workload, requests};
use crate::api::{Api, ApiError};
use crate::checker::Checker;
use crate::checker::anomalies::text;
use crate::clock::Clock;
use crate::completion::{Completion, OperationOutcome};
use crate::history::{History, Value};
use archive::Archive;
use draw::Tasks;

const SPREAD: &str = "spread";
const ORDERED: &str = "ordered";
/// The workload has one namespace of each of these layouts.
const LAYOUTS: [&str; 2] = [SPREAD, ORDERED];
/// The `history` of the namespaces, which outlasts a run.
const HISTORY_ON: &str = "1d";
const HISTORY_OFF: &str = "0s";
/// The end of the name of the second key of a transaction.
const TWIN: &str = "-twin";
/// The maximum number of points that are restored with `--at`.
const RESTORED_POINTS: usize = 8;

/// The workload.
#[derive(Debug, Default)]
pub struct Restore {
    tasks: Mutex<Tasks>,
    archive: Archive,
    clock: Clock,
}

/// Returns the layout of a key's namespace.
fn layout_of(key: &str) -> &'static str {
    if key.starts_with(ORDERED) { ORDERED } else { SPREAD }
}

/// Returns the name of the namespace with a layout.
fn namespace(api: &Api, layout: &str) -> String {
    api.unique_name(&format!("restore-{layout}"))
}

fn task(f: &str, value: impl Into<Value>) -> Task {
    Task { f: f.to_owned(), value: value.into() }
}

/// Returns the completion of an operation that changes none of the workload's keys.
fn without_write(node: u32, result: Result<Value, String>) -> Completion {
    match result {
        Ok(value) => Completion {
            outcome: OperationOutcome::Ok,
            value,
            node: Some(node),
            log_position: None,
            extra: BTreeMap::new(),
        },
        Err(why) => requests::refused(node, &why),
    }
}

impl Restore {
    fn now(&self) -> Duration {
        Duration::from_nanos(self.clock.now())
    }

    async fn execute(&self, api: &Api, node: u32, task: &Task) -> Option<Completion> {
        match task.f.as_str() {
            "list" => {
                let listed = self.archive.list(api.command_line()?, task.value.as_text()).await;
                Some(without_write(node, listed))
            }
            "restore" => {
                let restored = restored::restore(api, node, &self.archive, &task.value).await;
                Some(without_write(node, restored))
            }
            "history" => Some(send::set_history(api, node, task.value.as_text()?).await),
            _ => send::KeyAtNode::new(api, node, text(&task.value, 0)?).execute(task).await,
        }
    }
}

#[boxed]
impl Workload for Restore {
    fn name(&self) -> &'static str {
        "restore"
    }

    fn needs_binary(&self) -> bool {
        true
    }

    fn can_have_home(&self) -> bool {
        false
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        for layout in LAYOUTS {
            let settings = json!({ "layout": layout, "history": HISTORY_ON });
            requests::namespace(api, &namespace(api, layout), settings).await?;
        }
        let started = match api.command_line() {
            Some(command_line) => self.archive.start(command_line).await,
            None => Err("the run has no binary".to_owned()),
        };
        started.map_err(|why| ApiError { what: "starting the archive".into(), why })
    }

    fn next(&self, _: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        self.tasks.lock().next(self.now(), rng)
    }

    fn then(&self, _: ClientId, task: &Task, outcome: &OperationOutcome) -> Option<Task> {
        if *outcome != OperationOutcome::Ok {
            return None;
        }
        self.tasks.lock().after(task)
    }

    async fn invoke(&self, api: &Api, node: u32, _: ClientId, task: &Task) -> Completion {
        let completion = self.execute(api, node, task).await;
        let completion = completion.unwrap_or_else(|| foreign(node, task));
        self.tasks.lock().end(task, &completion, self.now());
        completion
    }

    fn final_tasks(&self, _: u64) -> Vec<(u64, Task)> {
        // The window of the last point then begins after the clients have ended.
        let lists = [archive::NEW, archive::NEW, archive::LAST].map(|wait| task("list", wait));
        let points = self.archive.sample(RESTORED_POINTS);
        let earlier = points.iter().map(|point| task("restore", point.to_value()));
        let tasks = lists.into_iter().chain([task("restore", Value::Nil)]).chain(earlier);
        tasks.map(|task| (0, task)).collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(check::Restores), Box::new(check::Reads), Box::new(check::KeyHistories)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("put", 40),
            ("delete", 3),
            ("transact", 10),
            ("move", 20),
            ("renew", 5),
            ("rollback", 3),
            ("versions", 5),
            ("read", 40),
        ]
    }

    fn cases(&self, history: &History) -> BTreeMap<String, u64> {
        check::cases(history)
    }
}
