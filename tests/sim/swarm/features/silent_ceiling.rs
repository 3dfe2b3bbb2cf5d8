//! A home fills the ceiling that it shares with a namespace of the shared groups. A node that has once refused a write
//! to that namespace refuses all others, also while the home is silent. A restart may cost a node that knowledge.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::json;
use tetrarch::runtime::boxed;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::swarm::user::{User, Verdict, ensure};

/// The counter of the writes that a node has refused without a link to the home.
pub const REFUSED_WITHOUT_HOME: &str = "ceilings_kept_without_the_home";

const CEILING_BYTES: usize = 4_000;

/// The key of the home that exceeds the ceiling.
const LARGE_KEY: &str = "/v1/ns/team-home/keys/large";

struct SilentCeiling {
    /// The nodes in the region of the home.
    at_home: Vec<u64>,
    /// The runs of nodes that have refused a write.
    refusing: RefCell<BTreeSet<u64>>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let plan = &user.world.plan;
    let region = plan.home_zones().swap_remove(0);
    user.create(&json!({"name": "team-home", "home": region, "history": "0s"})).await?;
    user.create(&json!({"name": "team-shared", "history": "0s"})).await?;
    user.decide(&Call::put(LARGE_KEY, &"x".repeat(2 * CEILING_BYTES))).await?;
    let ceiling = json!({"pattern": "team-*", "bytes": CEILING_BYTES});
    user.decide(&Call::post("/v1/cluster/ceilings", &ceiling)).await?;
    let at_home = (1..=plan.nodes).filter(|node| plan.region(*node) == region).collect();
    let feature = SilentCeiling { at_home, refusing: RefCell::default() };
    try_join_all((1..=plan.nodes).map(|node| feature.wait_for_refusal(user, node))).await?;
    Ok(Rc::new(feature))
}

fn new_write(user: &User) -> Call {
    Call::put(&format!("/v1/ns/team-shared/keys/{}", user.fresh("k")), "v")
}

impl SilentCeiling {
    /// Writes a new key at a node, and returns whether the ceiling has refused that.
    async fn is_refused(&self, user: &User, node: u64) -> Verdict<bool> {
        let Some(run) = user.world.node_run(node) else { return Ok(false) };
        let has_refused = self.refusing.borrow().contains(&run.number);
        let Err(why) = user.try_at(node, &new_write(user)).await else {
            ensure!(
                !has_refused,
                "the ceiling is exceeded: node {node} has refused writes before, and takes one at {:.1?}",
                user.now()
            );
            return Ok(false);
        };
        let is_refused = why.contains("quota_exceeded");
        if is_refused {
            self.refusing.borrow_mut().insert(run.number);
        }
        Ok(is_refused)
    }

    async fn wait_for_refusal(&self, user: &User, node: u64) -> Verdict {
        user.until_ok(async || {
            ensure!(
                self.is_refused(user, node).await?,
                "the ceiling refuses no write at node {node}"
            );
            Ok(())
        })
        .await
    }
}

#[boxed(?Send)]
impl Feature for SilentCeiling {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(1)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        let node = user.node();
        if !self.is_refused(user, node).await? {
            return Ok(Step::Failed(format!("the ceiling refuses no write at node {node}")));
        }
        let is_cut = |voter: &u64| user.world.activity.lock().disturbances.affects((node, *voter));
        if self.at_home.iter().all(is_cut) {
            user.count(REFUSED_WITHOUT_HOME);
        }
        Ok(Step::Done)
    }

    /// Checks that the last known usage does not outlast a newer one.
    async fn check(&self, user: &User) -> Verdict {
        user.decide(&Call::delete(LARGE_KEY)).await?;
        for node in user.world.members() {
            let written = user.until_ok(async || user.try_at(node, &new_write(user)).await).await;
            written.map_err(|why| format!("a deletion does not lift the ceiling: {why}"))?;
        }
        Ok(())
    }
}
