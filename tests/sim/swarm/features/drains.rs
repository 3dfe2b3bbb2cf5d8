//! Nodes are drained and undrained, also dead ones. After the faults, a drained node leads no group that has another
//! voter. The other features check that clients notice nothing.

use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::swarm::user::{User, Verdict, ensure};

struct Drains;

pub async fn set_up(_: &User) -> Verdict<Rc<dyn Feature>> {
    Ok(Rc::new(Drains))
}

async fn change(user: &User, route: &str, node: u64) -> Verdict {
    let call = Call::post(&format!("/v1/cluster/{route}"), &json!({"node": node}));
    user.decide(&call).await.map(drop)
}

#[boxed(?Send)]
impl Feature for Drains {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(6)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        // Both are refused if the node has left meanwhile.
        let node = user.node();
        let drained = change(user, "drain", node).await;
        sleep(Duration::from_millis(user.rng().u64(..5_000))).await;
        Ok(drained.and(change(user, "undrain", node).await).into())
    }

    async fn check(&self, user: &User) -> Verdict {
        let (world, node) = (&user.world, user.node());
        change(user, "drain", node).await?;
        user.until_ok(async || {
            for (group, entry) in &world.catalog().ok_or("no catalog")?.groups {
                let is_relieved = world.leader(group.0).is_some_and(|leader| leader != node);
                ensure!(is_relieved || entry.replicas.len() == 1, "node {node} leads {group}");
            }
            Ok(())
        })
        .await?;
        change(user, "undrain", node).await
    }
}
