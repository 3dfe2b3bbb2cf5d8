//! A key's history lists the acknowledged writes, and a rollback undoes the last transaction.

use std::rc::Rc;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value, json};
use tetrarch_backup::time_text;
use tokio::time::sleep;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::swarm::user::{User, Verdict, ensure};

const KEYS: [&str; 3] = ["k0", "k1", "k2"];

/// The timeout of a request: a plan takes many round trips.
const TIMEOUT: Duration = Duration::from_secs(10);

struct History;

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    user.create(&json!({"name": "undo"})).await?;
    Ok(Rc::new(History))
}

async fn post(user: &User, path: &str, body: &Value) -> Verdict<Value> {
    let call = Call::post(&format!("/v1/ns/undo/{path}"), body).timeout(TIMEOUT);
    Ok(user.decide(&call).await?.json())
}

/// Gives all keys a new value, and returns it.
async fn write(user: &User) -> Verdict<String> {
    let value = user.fresh("value");
    post(user, "txn", &json!({"then": KEYS.map(|key| json!({"put": key, "value": value}))}))
        .await?;
    Ok(value)
}

/// Returns the time, if all clocks of the run are right.
fn common_time(user: &User) -> Option<u64> {
    let world = &user.world;
    let is_wrong = world.used().into_iter().any(|node| world.plan.has_wrong_clock(node));
    world.node_runs().first().filter(|_| !is_wrong).map(|run| run.env.clock.wall_ms())
}

async fn write_and_undo(user: &User) -> Verdict<Step> {
    let (good, at_ms) = (write(user).await?, common_time(user));
    sleep(Duration::from_millis(2)).await;
    let bad = write(user).await?;
    let list = Call::get("/v1/ns/undo/history?key=k0&limit=2").timeout(TIMEOUT);
    let versions = user.decide(&list).await?.json()["versions"].take();
    ensure!(versions[0]["row"]["value"] == bad, "{bad} is not the newest of {versions}");
    if versions[0]["initial"] == true {
        return Ok(Step::Failed("the history was given up".to_owned()));
    }
    ensure!(versions[1]["row"]["value"] == good, "{good} is not the second of {versions}");
    let (path, body, expected) = match at_ms {
        Some(at_ms) => {
            ("rollback?prefix=k", json!({"at": time_text(at_ms), "dry_run": true}), [&good; 3])
        }
        None => {
            let body =
                json!({"version": versions[1]["id"], "dry_run": true, "ignore_clocks": true});
            ("rollback?key=k0", body, [&good, &bad, &bad])
        }
    };
    let mut cursor = post(user, path, &body).await?["start"].take();
    while !cursor.is_null() {
        cursor = post(user, path, &json!({"cursor": cursor})).await?["next"].take();
    }
    let items = user.until_ok(async || user.items_at(user.node(), "undo").await).await?;
    ensure!(items.values().eq(expected), "a rollback has left {items:?} instead of {expected:?}");
    Ok(Step::Done)
}

#[async_trait(?Send)]
impl Feature for History {
    fn pause(&self, _user: &User) -> Duration {
        Duration::from_secs(2)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        match write_and_undo(user).await {
            // Full and damaged disks lose their history.
            Err(why) if why.contains("history_trimmed") || why.contains("view_gone") => {
                Ok(Step::Failed(why))
            }
            result => result,
        }
    }
}
