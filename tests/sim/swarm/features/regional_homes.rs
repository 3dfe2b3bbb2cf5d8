//! Each region with enough nodes has a home, which keeps every acknowledged write through the outages of that region.
//! A run fails unless a home has served while its region was cut off.

use std::rc::Rc;

use serde_json::json;
use tetrarch::runtime::boxed;

use super::{Feature, Step};
use crate::simulation::home_progress::SERVED_CUT_OFF;
use crate::simulation::plan::pick;
use crate::simulation::swarm::ledger::Ledger;
use crate::simulation::swarm::user::{Dataset, User, Verdict, ensure};

struct RegionalHomes(Vec<Rc<Ledger>>);

/// Returns the name of the home in a region.
pub fn name(region: &str) -> String {
    format!("orders-in-{region}")
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let mut ledgers = Vec::new();
    for region in user.world.plan.home_zones() {
        let settings = json!({"name": name(&region), "home": region});
        ledgers.push(Ledger::create(user, settings, "lww").await?);
    }
    Ok(Rc::new(RegionalHomes(ledgers)))
}

#[boxed(?Send)]
impl Feature for RegionalHomes {
    async fn step(&self, user: &User) -> Verdict<Step> {
        pick(&mut user.rng(), &self.0).write(user).await
    }

    async fn check(&self, user: &User) -> Verdict {
        for ledger in &self.0 {
            ledger.check_everywhere(user, ledger.namespace()).await?;
        }
        let was_tested = user.world.activity.lock().counters.contains_key(SERVED_CUT_OFF);
        ensure!(was_tested, "no home was seen to serve while its region was cut off");
        Ok(())
    }
}
