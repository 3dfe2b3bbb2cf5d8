//! A linearizable and an eventual namespace share a ceiling. A write that it refuses has no effect, it is reached in
//! both, and deletions bring the writes back.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use super::{Feature, Step};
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

/// The namespace and the key of each write that the ceiling has refused.
#[derive(Default)]
struct Quotas(RefCell<Vec<(&'static str, String)>>);

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let ceiling = json!({"pattern": "team-*", "bytes": CEILING_VALUES * VALUE_BYTES});
    user.decide(&Call::post("/v1/cluster/ceilings", &ceiling)).await?;
    user.create(&json!({"name": NAMESPACES[0], "history": "0s"})).await?;
    user.create(&json!({"name": NAMESPACES[1], "mode": "eventual", "type": "lww"})).await?;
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
                self.0.borrow_mut().push((namespace, key));
                Ok(false)
            }
            failed => Err(format!("{failed:?}")),
        }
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
            for (_, key) in self.0.borrow().iter().filter(|(name, _)| *name == namespace) {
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
