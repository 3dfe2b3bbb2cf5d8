//! A linearizable and an eventual namespace share a ceiling. A write that it refuses has no effect, it is reached in
//! both, and deletions bring the writes back. In a run with homes, a home keeps a second ceiling full: a process that
//! has refused a write for it never accepts one, whatever becomes of that home's region.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use super::{Feature, HOMES, Step};
use crate::simulation::call::Call;
use crate::simulation::plan::pick;
use crate::simulation::request::RequestOutcome;
use crate::simulation::swarm::user::{RETRY, User, Verdict, ensure};

const NAMESPACES: [&str; 2] = ["team-linearizable", "team-eventual"];
const VALUE_BYTES: usize = 2_000;
/// The values that fit below the ceiling.
const CEILING_VALUES: usize = 5;
/// The further ones that may be accepted before a node has the sum, at one value for each `RETRY`.
const OVERSHOOT_VALUES: usize = 10;

#[derive(Default)]
struct Quotas {
    /// The namespace and the key of each write that the ceiling has refused.
    refused: RefCell<Vec<(&'static str, String)>>,
    /// By node: the last process that has refused a write for the ceiling that stays full.
    informed: RefCell<BTreeMap<u64, Weak<dyn Any>>>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let ceiling = json!({"pattern": "team-*", "bytes": CEILING_VALUES * VALUE_BYTES});
    user.decide(&Call::post("/v1/cluster/ceilings", &ceiling)).await?;
    user.create(&json!({"name": NAMESPACES[0], "history": "0s"})).await?;
    user.create(&json!({"name": NAMESPACES[1], "mode": "eventual", "type": "lww"})).await?;
    if user.world.plan.features.contains(&HOMES) {
        user.create(&json!({"name": "full-home"})).await?;
        user.create(&json!({"name": "full-eventual", "mode": "eventual", "type": "lww"})).await?;
        user.decide(&Call::put("/v1/ns/full-home/keys/k", &"x".repeat(VALUE_BYTES))).await?;
        let ceiling = json!({"pattern": "full-*", "bytes": VALUE_BYTES});
        user.decide(&Call::post("/v1/cluster/ceilings", &ceiling)).await?;
    }
    Ok(Rc::new(Quotas::default()))
}

/// Deletes the keys that a node shows.
async fn delete_keys(user: &User, node: u64, namespace: &str) -> Verdict {
    for key in user.items_at(node, namespace).await?.keys() {
        user.try_at(node, &Call::delete(&format!("/v1/ns/{namespace}/keys/{key}"))).await?;
    }
    Ok(())
}

impl Quotas {
    /// Writes a new key. Returns false if the ceiling has refused that.
    async fn write(&self, user: &User, namespace: &'static str) -> Verdict<bool> {
        let key = user.fresh("k");
        let put = Call::put(&format!("/v1/ns/{namespace}/keys/{key}"), &"x".repeat(VALUE_BYTES));
        match user.send(user.node(), &put).await {
            RequestOutcome::Applied(_) => Ok(true),
            RequestOutcome::NotApplied(why) if why.contains("quota_exceeded") => {
                self.refused.borrow_mut().push((namespace, key));
                Ok(false)
            }
            failed => Err(format!("{failed:?}")),
        }
    }

    /// Writes below the ceiling that stays full.
    async fn check_ceiling_stays_full(&self, user: &User) -> Verdict {
        let node = user.node();
        let process = || {
            let run: Arc<dyn Any> = user.world.node_run(node)?;
            Some(Arc::downgrade(&run))
        };
        let Some(asked) = process() else { return Ok(()) };
        let was_informed =
            self.informed.borrow().get(&node).is_some_and(|known| known.ptr_eq(&asked));
        let put = Call::put(&format!("/v1/ns/full-eventual/keys/{}", user.fresh("k")), "x");
        let outcome = user.send(node, &put).await;
        if !process().is_some_and(|now| now.ptr_eq(&asked)) {
            return Ok(());
        }
        match outcome {
            RequestOutcome::Applied(_) => {
                ensure!(!was_informed, "the ceiling forgets a silent home at node {node}");
            }
            RequestOutcome::NotApplied(why) if why.contains("quota_exceeded") => {
                self.informed.borrow_mut().insert(node, asked);
            }
            _ => {}
        }
        Ok(())
    }

    async fn check_ceiling_is_reached(&self, user: &User, namespace: &'static str) -> Verdict {
        for _ in 0..=CEILING_VALUES + OVERSHOOT_VALUES {
            if !user.until_ok(async || self.write(user, namespace).await).await? {
                return Ok(());
            }
            sleep(RETRY).await;
        }
        Err(format!("the ceiling refuses no write to {namespace}"))
    }
}

#[boxed(?Send)]
impl Feature for Quotas {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(2)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        if user.world.plan.features.contains(&HOMES) {
            self.check_ceiling_stays_full(user).await?;
        }
        let namespace = *pick(&mut user.rng(), &NAMESPACES);
        Ok(match self.write(user, namespace).await {
            Ok(false) => delete_keys(user, user.node(), namespace).await.into(),
            written => written.into(),
        })
    }

    async fn check(&self, user: &User) -> Verdict {
        for namespace in NAMESPACES {
            self.check_ceiling_is_reached(user, namespace).await?;
            let items = user.until_ok(async || user.items_at(user.node(), namespace).await).await?;
            for (_, key) in self.refused.borrow().iter().filter(|(name, _)| *name == namespace) {
                ensure!(!items.contains_key(key), "{key} of {namespace} was refused, and exists");
            }
            user.until_ok(async || {
                for emptied in NAMESPACES {
                    delete_keys(user, user.node(), emptied).await?;
                }
                ensure!(self.write(user, namespace).await?, "deletions do not lift the ceiling");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }
}
