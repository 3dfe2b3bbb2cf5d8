//! Bursts of writes overload slow links. A refused write has no effect, and an acknowledged one stays. The other
//! features check that their guarantees hold meanwhile.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tetrarch::model::NodeId;
use tetrarch::runtime::boxed;

use super::{Feature, REFUSED_FOR_OVERLOAD, Step};
use crate::simulation::call::Call;
use crate::simulation::calm::Disturbance;
use crate::simulation::request::RequestOutcome;
use crate::simulation::swarm::user::{User, Verdict, ensure};

const LINK_BYTES_PER_S: u64 = 100_000;
const BURST: usize = 40;
const VALUE_BYTES: usize = 6_000;

/// By key, whether its write has taken effect, if that is known.
#[derive(Default)]
struct Overload(RefCell<BTreeMap<String, bool>>);

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    user.create(&json!({"name": "noisy", "history": "0s"})).await?;
    Ok(Rc::new(Overload::default()))
}

fn limit_links(user: &User, node: u64, bytes_per_s: Option<u64>) {
    for other in user.world.members() {
        user.world.network.set_bandwidth(NodeId(node), NodeId(other), bytes_per_s);
    }
}

impl Overload {
    /// Overwrites a large value, and creates a key that shows the effect. Returns whether it has succeeded.
    async fn write(&self, user: &User, node: u64) -> bool {
        let key = user.fresh("{a}");
        let then =
            json!([{"put": "{a}", "value": "x".repeat(VALUE_BYTES)}, {"put": key, "value": ""}]);
        let is_applied =
            match user.send(node, &Call::post("/v1/ns/noisy/txn", &json!({"then": then}))).await {
                RequestOutcome::Applied(_) => true,
                RequestOutcome::NotApplied(why) => {
                    let counters = &mut user.world.activity.lock().counters;
                    *counters.entry(REFUSED_FOR_OVERLOAD.to_owned()).or_default() +=
                        u64::from(why.contains("more requests wait"));
                    false
                }
                RequestOutcome::Unknown(_) => return false,
            };
        self.0.borrow_mut().insert(key, is_applied);
        is_applied
    }
}

#[boxed(?Send)]
impl Feature for Overload {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(6)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        let node = user.node();
        let _disturbance = Disturbance::of_nodes(&user.world, [node]);
        limit_links(user, node, Some(LINK_BYTES_PER_S));
        let written = join_all((0..BURST).map(|_| self.write(user, node))).await;
        limit_links(user, node, user.world.plan.bandwidth);
        Ok(written.contains(&true).then_some(()).ok_or("no write of a burst has succeeded").into())
    }

    async fn check(&self, user: &User) -> Verdict {
        let items = user.until_ok(async || user.items_at(user.node(), "noisy").await).await?;
        for (key, is_applied) in self.0.borrow().iter() {
            ensure!(items.contains_key(key) == *is_applied, "{key} was acknowledged: {is_applied}");
        }
        Ok(())
    }
}
