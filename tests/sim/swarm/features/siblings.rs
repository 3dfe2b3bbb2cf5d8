//! The client's `resolve` merges siblings into one value, and drops no concurrent write.
//!
//! Each value is a set of numbers, and each write adds a sibling with a new number.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tetrarch::runtime::boxed;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::swarm::user::{User, Verdict, ensure};

pub const NAME: &str = "siblings";
const PATH: &str = "/v1/ns/siblings/keys/key";

#[derive(Default)]
struct Siblings {
    next: Cell<u64>,
    /// The acknowledged numbers, each with its node and time.
    acknowledged: RefCell<Vec<(u64, u64, Duration)>>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    user.create(&json!({"name": NAME, "mode": "eventual", "type": "mv"})).await?;
    Ok(Rc::new(Siblings::default()))
}

fn numbers(value: &Bytes) -> BTreeSet<u64> {
    serde_json::from_slice(value).unwrap()
}

async fn resolve(user: &User) -> Verdict {
    let union = |values: &[Bytes]| {
        json!(values.iter().flat_map(numbers).collect::<BTreeSet<_>>()).to_string().into()
    };
    let client = user.client(false);
    let resolved = Box::pin(client.resolve(NAME, b"key", union)).await;
    resolved.map(drop).map_err(|error| format!("resolve: {error}"))
}

impl Siblings {
    async fn add(&self, user: &User) -> Verdict {
        let (number, node) = (self.next.replace(self.next.get() + 1), user.node());
        user.try_at(node, &Call::put(PATH, &format!("[{number}]"))).await?;
        self.acknowledged.borrow_mut().push((number, node, user.now()));
        Ok(())
    }

    async fn check_at(&self, user: &User, node: u64) -> Verdict {
        let read = user.try_at(node, &Call::get(PATH)).await?;
        ensure!(read.status == 200, "node {node} has no single value: {:.300}", read.text());
        let found = numbers(&read.body);
        for (number, writer, at) in self.acknowledged.borrow().iter() {
            ensure!(
                found.contains(number) || user.world.lost_disk.lock().took(*writer, *at, false),
                "the merged value at node {node} lacks {number}: {found:?}"
            );
        }
        Ok(())
    }
}

#[boxed(?Send)]
impl Feature for Siblings {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let (added, first, second) = tokio::join!(self.add(user), resolve(user), resolve(user));
        Ok(added.and(first).and(second).into())
    }

    async fn check(&self, user: &User) -> Verdict {
        user.until_ok(async || {
            resolve(user).await?;
            super::eventual::converges(user, NAME).await?;
            for node in user.world.living_members() {
                self.check_at(user, node).await?;
            }
            Ok(())
        })
        .await
    }
}
