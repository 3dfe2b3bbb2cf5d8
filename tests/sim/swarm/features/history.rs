//! A key's history lists the acknowledged writes, and a rollback undoes the last transaction.

use std::cell::RefCell;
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

/// A key in the group of `k0` that most history files lack, so that the history index rules them out.
const RARE: &str = "{k0}rare";

/// The most versions of that key, which fit one page.
const RARE_VERSIONS_MAX: usize = 20;

#[derive(Default)]
struct History {
    /// The values of [`RARE`], the newest first.
    rare: RefCell<Vec<String>>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    // A shorter history is not indexed.
    user.create(&json!({"name": "undo", "history": "1h"})).await?;
    Ok(Rc::new(History::default()))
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

/// Returns whether a node may miss changes since a time. With a wrong clock it takes retired parents for expired.
fn may_miss_changes(user: &User, since: Duration) -> bool {
    let has_parents = user.world.catalog().is_none_or(|it| !it.resharding.lineage.is_empty());
    user.may_lack_history(since) || (has_parents && common_time(user).is_none())
}

impl History {
    /// Sometimes writes the rare key, and checks all its versions. Only the oldest ones can be lost.
    async fn check_rare_key(&self, user: &User) -> Verdict {
        let count = self.rare.borrow().len();
        if count == 0 || (count < RARE_VERSIONS_MAX && user.rng().u8(0..4) == 0) {
            let value = user.fresh("value");
            post(user, "txn", &json!({"then": [{"put": RARE, "value": value}]})).await?;
            self.rare.borrow_mut().insert(0, value);
        }
        let list = Call::get("/v1/ns/undo/history?key=%7Bk0%7Drare").timeout(TIMEOUT);
        let page = user.decide(&list).await?.json();
        let (versions, written) = (page["versions"].as_array().unwrap(), self.rare.borrow());
        let is_short = versions.last().is_some_and(|it| it["initial"] == true);
        ensure!(!is_short || may_miss_changes(user, Duration::ZERO), "versions are lost: {page}");
        let expected = written.iter().take(if is_short { versions.len() } else { usize::MAX });
        let listed = versions.iter().map(|it| &it["row"]["value"]);
        ensure!(listed.eq(expected), "the writes {written:?} have the history {page}");
        Ok(())
    }
}

async fn write_and_undo(user: &User) -> Verdict<Step> {
    let (good, at_ms) = (write(user).await?, common_time(user));
    sleep(Duration::from_millis(2)).await;
    let bad = write(user).await?;
    let list = Call::get("/v1/ns/undo/history?key=k0&limit=2").timeout(TIMEOUT);
    let versions = user.decide(&list).await?.json()["versions"].take();
    ensure!(versions[0]["row"]["value"] == bad, "{bad} is not the newest of {versions}");
    ensure!(versions[0]["initial"] != true, "history_trimmed: only {versions} is left");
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
    let mut items = user.until_ok(async || user.items_at(user.node(), "undo").await).await?;
    items.remove(RARE);
    ensure!(items.values().eq(expected), "a rollback has left {items:?} instead of {expected:?}");
    Ok(Step::Done)
}

#[async_trait(?Send)]
impl Feature for History {
    fn pause(&self, _user: &User) -> Duration {
        Duration::from_secs(2)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        self.check_rare_key(user).await?;
        let began = user.now();
        match write_and_undo(user).await {
            Err(why) if why.contains("history_trimmed") || why.contains("view_gone") => {
                ensure!(may_miss_changes(user, began), "{why}");
                Ok(Step::Failed(why))
            }
            result => result,
        }
    }
}
