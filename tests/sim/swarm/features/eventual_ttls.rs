//! Keys of an eventual namespace expire, but no wrong clock and no mode switch ends them early or drops their TTL.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::plan::pick;
use crate::simulation::swarm::user::{User, Verdict, ensure};

const NAME: &str = "cache";

/// The keys with a TTL that no run reaches. The second one is written again only by a wrong clock, so that no
/// other write repairs an early deadline.
const LONG_KEYS: [&str; 3] = ["long-refreshed", "long-by-wrong-clock", "long-untouched"];

struct EventualTtls {
    data_type: &'static str,
    switches: bool,
}

fn put(key: &str, ttl: &str) -> Call {
    Call::put(&format!("/v1/ns/{NAME}/keys/{key}?ttl={ttl}"), "v")
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let data_type = *pick(&mut user.rng(), &["lww", "mv"]);
    user.create(&json!({"name": NAME, "mode": "eventual", "type": data_type})).await?;
    for key in LONG_KEYS {
        user.decide(&put(key, "720h")).await?;
    }
    only_long_keys_stay(user).await?;
    Ok(Rc::new(EventualTtls { data_type, switches: user.rng().bool() }))
}

async fn only_long_keys_stay(user: &User) -> Verdict {
    user.until_ok(async || {
        for node in user.world.living_members() {
            let mut items = user.items_at(node, NAME).await?;
            for key in LONG_KEYS {
                ensure!(items.remove(key).is_some(), "{key} has expired early at node {node}");
            }
            ensure!(items.is_empty(), "keys do not expire at node {node}: {items:?}");
        }
        Ok(())
    })
    .await
}

impl EventualTtls {
    /// Begins a switch to the other mode, for whose end the next write waits.
    async fn switch(&self, user: &User) -> Verdict {
        let path = format!("/v1/namespaces/{NAME}");
        let to = match user.decide(&Call::get(&path)).await?.json()["mode"].as_str() {
            Some("eventual") => json!({"to": "linearizable", "siblings": "latest"}),
            _ => json!({"to": "eventual", "type": self.data_type}),
        };
        user.send(user.node(), &Call::post(&format!("{path}/switch"), &to)).await;
        Ok(())
    }
}

#[boxed(?Send)]
impl Feature for EventualTtls {
    fn pause(&self, _user: &User) -> Duration {
        Duration::from_millis(1_500)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        if self.switches && user.rng().u8(..4) == 0 {
            self.switch(user).await?;
        }
        for node in user.world.living_members() {
            if user.world.wall_offset(node).load(Ordering::Relaxed) != 0 {
                // The key must stay whether this is applied or not.
                user.send(node, &put(LONG_KEYS[1], "720h")).await;
            }
        }
        let call = match user.rng().u8(..4) {
            0 => put(LONG_KEYS[0], "720h"),
            seconds => put(&user.fresh("short"), &format!("{seconds}s")),
        };
        user.until_ok(async || {
            // A clock that is ahead may set a deadline after the end of the run.
            let mut nodes = user.world.living_members();
            nodes.retain(|node| !user.world.plan.has_wrong_clock(*node));
            if let Some(node) = user.rng().choice(nodes) {
                user.try_at(node, &call).await?;
            }
            Ok(Step::Done)
        })
        .await
    }

    async fn check(&self, user: &User) -> Verdict {
        only_long_keys_stay(user).await
    }
}
