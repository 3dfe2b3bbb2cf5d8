//! Eventual namespaces of all types keep their writes and converge, a retry at another node counts once, and a
//! corrected clock stops mattering.

mod retries;

use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use self::retries::Retries;
use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::faults::isolate;
use crate::simulation::plan::pick;
use crate::simulation::swarm::ledger::{Ledger, TYPES};
use crate::simulation::swarm::user::{RETRY, User, Verdict, ensure};

/// How much later than another one a write must be to win, with clocks that are right.
const LATER: Duration = Duration::from_millis(1_100);

/// The key to which all nodes write.
const CONTESTED: &str = "/v1/ns/contested/keys/key";

struct Eventual {
    ledger: Rc<Ledger>,
    retries: Retries,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    user.create(&json!({"name": "contested", "mode": "eventual", "type": "lww"})).await?;
    let data_type = *pick(&mut user.rng(), &TYPES);
    let ledger = Ledger::eventual(user, data_type, data_type).await?;
    Ok(Rc::new(Eventual { ledger, retries: Retries::set_up(user).await? }))
}

/// Lets a node write while it is cut off, and another one later. All must show the later write.
async fn later_write_wins(user: &User, first: u64, second: u64) -> Verdict {
    let later = user.fresh("later");
    let put = async |node, value| {
        user.until_ok(async || user.try_at(node, &Call::put(CONTESTED, value)).await).await
    };
    let both = async {
        put(first, "earlier").await?;
        sleep(LATER).await;
        put(second, &later).await
    };
    isolate(&user.world, first, both).await?;
    user.until_ok(async || {
        for node in user.world.living_members() {
            let value = user.try_at(node, &Call::get(CONTESTED)).await?.text();
            ensure!(
                value == later,
                "an earlier write of node {first} wins at node {node}: {value}"
            );
        }
        Ok(())
    })
    .await
}

/// Waits until all replicas of a namespace are equal.
pub async fn converges(user: &User, namespace: &str) -> Verdict {
    let call = Call::get(&format!("/v1/ns/{namespace}/convergence"));
    user.until_ok(async || {
        let report = user.try_at(user.node(), &call).await?.json();
        ensure!(report["state"] == "converged", "{namespace} does not converge: {report}");
        Ok(())
    })
    .await
}

#[boxed(?Send)]
impl Feature for Eventual {
    fn pause(&self, user: &User) -> Duration {
        user.world.lost_disk.lock().busy_site.map_or(RETRY, |(_, pause)| pause)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        let busy_site = user.world.lost_disk.lock().busy_site;
        if let Some((node, _)) = busy_site {
            return self.ledger.add(user, node, 1).await;
        }
        let contested = Call::put(CONTESTED, &user.fresh("value"));
        tokio::join!(user.send(user.node(), &contested), self.retries.step(user));
        match user.rng().u8(0..3) {
            0 => self.ledger.add(user, user.node(), 2).await,
            _ => self.ledger.write(user).await,
        }
    }

    async fn check(&self, user: &User) -> Verdict {
        self.ledger.rescue(user).await?;
        self.ledger.check_everywhere(user, self.ledger.data_type).await?;
        self.retries.check(user).await?;
        let members = user.world.living_members();
        let had_wrong_clock = |id: &&u64| user.world.plan.has_wrong_clock(**id);
        for first in members.iter().filter(had_wrong_clock) {
            let second = members.iter().find(|id| *id != first).unwrap_or(first);
            later_write_wins(user, *first, *second).await?;
        }
        converges(user, self.ledger.data_type).await?;
        converges(user, retries::NAMESPACE).await?;
        converges(user, "contested").await
    }
}
