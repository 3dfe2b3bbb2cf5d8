//! A counter that is deleted beside additions loses exactly those that the deleting node had.
//!
//! Each addition to a key is another power of two, so a value shows which of them count.

use std::cell::{Cell, RefCell};

use serde_json::json;
use tetrarch::model::eventual::{Dot, Vector};

use crate::simulation::call::Call;
use crate::simulation::request::Response;
use crate::simulation::swarm::user::{User, Verdict, ensure};

const NAMESPACE: &str = "reset-counters";

/// The steps after which the next key is used, since one delete with an unknown outcome weakens all checks of its key.
const KEY_STEPS: u32 = 6;

/// What is known about the writes to the present key.
#[derive(Default)]
struct KeyWrites {
    additions: Vec<(Dot, i64)>,
    deletes: Vec<Delete>,
    has_unknown_delete: bool,
}

struct Delete {
    dot: Dot,
    /// The value at its node before it: additions that it has surely removed.
    seen: i64,
    /// The vector of its node afterwards, which covers all that it may have removed.
    vector: Vector,
}

/// The client of the counters.
#[derive(Default)]
pub struct Resets {
    steps: Cell<u32>,
    writes: RefCell<KeyWrites>,
}

fn vector_of(response: &Response) -> Option<Vector> {
    response.header("kv-vector").map(|text| text.parse().unwrap())
}

fn receipt_of(response: &Response) -> Dot {
    response.header("kv-receipt").unwrap().parse().unwrap()
}

/// Returns the value of a counter at a node, and a vector whose writes it includes.
async fn read(user: &User, node: u64, key: &str) -> Option<(i64, Vector)> {
    let scan = Call::get(&format!("/v1/ns/{NAMESPACE}/keys?prefix={key}"));
    let response = user.try_at(node, &scan).await.ok()?;
    let page = response.json();
    let item = page["items"].as_array()?.first();
    let value = item.map_or(0, |item| item["value"].as_str().unwrap().parse().unwrap());
    Some((value, vector_of(&response)?))
}

impl Resets {
    /// Creates the namespace.
    pub async fn set_up(user: &User) -> Verdict<Self> {
        user.create(&json!({"name": NAMESPACE, "mode": "eventual", "type": "counter"})).await?;
        Ok(Self::default())
    }

    /// Adds at one node twice, deletes at any node beside the second addition, and checks the value.
    pub async fn step(&self, user: &User) -> Verdict {
        let step = self.steps.replace(self.steps.get() + 1);
        if step.is_multiple_of(KEY_STEPS) {
            self.writes.take();
        }
        let key = format!("{:06}", step / KEY_STEPS);
        let first_amount = 1 << (2 * (step % KEY_STEPS));
        let (adding, deleting) = (user.node(), user.node());
        self.add(user, adding, &key, first_amount).await;
        let Some((seen, before)) = read(user, deleting, &key).await else { return Ok(()) };
        self.writes.borrow().check(&key, seen, &before)?;
        tokio::join!(
            self.delete(user, deleting, &key, seen, &before),
            self.add(user, adding, &key, 2 * first_amount),
        );
        let Some((value, vector)) = read(user, user.node(), &key).await else { return Ok(()) };
        self.writes.borrow().check(&key, value, &vector)
    }

    async fn add(&self, user: &User, node: u64, key: &str, amount: i64) {
        let add = Call::patch(&format!("/v1/ns/{NAMESPACE}/keys/{key}"), &json!({"add": amount}));
        if let Ok(response) = user.try_at(node, &add).await {
            self.writes.borrow_mut().additions.push((receipt_of(&response), amount));
        }
    }

    /// Deletes at a node that had the value `seen` at the vector `before`.
    async fn delete(&self, user: &User, node: u64, key: &str, seen: i64, before: &Vector) {
        let delete = Call::delete(&format!("/v1/ns/{NAMESPACE}/keys/{key}"));
        let response = user.try_at(node, &delete).await.ok();
        let done = response.and_then(|done| Some((vector_of(&done)?, receipt_of(&done))));
        let mut writes = self.writes.borrow_mut();
        match done {
            // The node may have gone back to an old copy since the read.
            Some((vector, dot)) if vector.includes(before) => {
                writes.deletes.push(Delete { dot, seen, vector });
            }
            _ => writes.has_unknown_delete = true,
        }
    }
}

impl KeyWrites {
    fn check(&self, key: &str, value: i64, vector: &Vector) -> Verdict {
        for Delete { dot, seen, .. } in self.deletes.iter().filter(|one| vector.covers(one.dot)) {
            ensure!(value & seen == 0, "counter {key} is {value:b}, after {dot} deleted {seen:b}");
        }
        for (dot, amount) in self.additions.iter().filter(|(dot, _)| vector.covers(*dot)) {
            let may_be_deleted = self.has_unknown_delete
                || self.deletes.iter().any(|delete| delete.vector.covers(*dot));
            ensure!(
                may_be_deleted || value & amount != 0,
                "counter {key} is {value:b}, without the {amount:b} that {dot} added"
            );
        }
        Ok(())
    }
}
