//! A key's history lists the acknowledged writes, a rollback undoes the last transaction but revives no expired
//! value, and an erased value is never served again.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use axum::http::Method;
use serde_json::{Value, json};
use tetrarch::runtime::boxed;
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
    user.create(&json!({"name": "secrets", "history": "1h"})).await?;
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
    user.has_right_clocks().then(|| user.env().clock.wall_ms())
}

/// Returns whether a node may miss changes since a time. A majority of wrong clocks takes retired parents for expired.
fn may_miss_changes(user: &User, since: Duration) -> bool {
    let has_parents = user.world.catalog().is_none_or(|known| !known.resharding.lineage.is_empty());
    user.may_lack_history(since) || (has_parents && !user.world.plan.has_right_majority())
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

/// Plans a rollback, and carries it out.
async fn roll_back(user: &User, path: &str, plan: &Value) -> Verdict {
    let mut cursor = post(user, path, plan).await?["start"].take();
    while !cursor.is_null() {
        cursor = post(user, path, &json!({"cursor": cursor})).await?["next"].take();
    }
    Ok(())
}

/// Replaces a value that has a TTL by a permanent one, and goes back to it after its deadline, or long before.
async fn undo_replaced_ttl(user: &User) -> Verdict<Step> {
    if common_time(user).is_none() {
        return Ok(Step::Done);
    }
    let (path, has_expired) = ("/v1/ns/undo/keys/token", user.rng().bool());
    let ttl = if has_expired { "2s" } else { "1h" };
    user.decide(&Call::put(&format!("{path}?ttl={ttl}"), "old")).await?;
    user.decide(&Call::put(path, "new")).await?;
    let list = Call::get("/v1/ns/undo/history?key=token&limit=3").timeout(TIMEOUT);
    let page = user.decide(&list).await?.json();
    let mut versions = page["versions"].as_array().unwrap().iter();
    let old = versions.find(|it| it["row"]["value"] == "old");
    let old = old.ok_or_else(|| format!("history_trimmed: only {page} is left"))?;
    sleep(Duration::from_secs(3)).await;
    let plan = json!({"version": old["id"], "dry_run": true, "ignore_clocks": true});
    roll_back(user, "rollback?key=token", &plan).await?;
    let found = user.decide(&Call::get(path)).await.ok().filter(|it| it.text() == "old");
    let found = found.map(|it| it.header("kv-expires-in-ms").is_some());
    ensure!(
        found == (!has_expired).then_some(true),
        "a value with a TTL of {ttl} was rolled back, and has a deadline: {found:?}"
    );
    Ok(Step::Done)
}

/// Erases an overwritten value as the guide says. No node may serve it, or an earlier one.
async fn erase(user: &User) -> Verdict {
    for value in [&user.fresh("leaked"), "harmless"] {
        user.decide(&Call::put("/v1/ns/secrets/keys/k", value)).await?;
    }
    for history in ["0s", "1h"] {
        let body = json!({"history": history}).to_string();
        user.decide(&Call::new(Method::PATCH, "/v1/namespaces/secrets", &body)).await?;
    }
    for node in user.world.used() {
        // A node that answers the first request has learned of the erasure.
        for path in ["history?key=k", "watch?prefix=k&since=start&prev=1"] {
            let read = Call::get(&format!("/v1/ns/secrets/{path}")).header("prefer", "wait=1");
            let Ok(text) = user.try_at(node, &read).await.map(|it| it.text()) else { break };
            ensure!(!text.contains("leaked"), "node {node} serves an erased value: {text}");
        }
    }
    Ok(())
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
    roll_back(user, path, &body).await?;
    let mut items = user.until_ok(async || user.items_at(user.node(), "undo").await).await?;
    items.retain(|key, _| key.starts_with('k'));
    ensure!(items.values().eq(expected), "a rollback has left {items:?} instead of {expected:?}");
    Ok(Step::Done)
}

#[boxed(?Send)]
impl Feature for History {
    fn pause(&self, _user: &User) -> Duration {
        Duration::from_secs(2)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        self.check_rare_key(user).await?;
        let began = user.now();
        let undone = match user.rng().u8(0..4) {
            0 => erase(user).await.map(|()| Step::Done),
            1 => undo_replaced_ttl(user).await,
            _ => write_and_undo(user).await,
        };
        match undone {
            Err(why) if why.contains("history_trimmed") || why.contains("view_gone") => {
                ensure!(may_miss_changes(user, began), "{why}");
                Ok(Step::Failed(why))
            }
            result => result,
        }
    }
}
