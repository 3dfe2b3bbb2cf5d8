//! Splits and merges end. The other features check that clients notice nothing of them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::plan::pick;
use crate::simulation::swarm::user::{User, Verdict, ensure};

const PATH: &str = "/v1/cluster/resharding";
const GROUPS_MAX: u64 = 4;

struct Resharding {
    groups: Cell<u64>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let view = user.decide(&Call::get(PATH)).await?.json();
    Ok(Rc::new(Resharding { groups: view["groups"].as_u64().unwrap().into() }))
}

#[boxed(?Send)]
impl Feature for Resharding {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(6)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        let others: Vec<u64> = (1..=GROUPS_MAX).filter(|it| *it != self.groups.get()).collect();
        let groups = *pick(&mut user.rng(), &others);
        let order = Call::put(PATH, &json!({"groups": groups}).to_string());
        user.decide(&order.header("content-type", "application/json")).await?;
        self.groups.set(groups);
        user.until_ok(async || {
            let view = user.try_at(user.node(), &Call::get(PATH)).await?.json();
            ensure!(
                view["groups"] == groups && view["wanted"] == groups,
                "it does not end: {view}"
            );
            Ok(Step::Done)
        })
        .await
    }
}
