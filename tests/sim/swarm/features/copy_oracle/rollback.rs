//! Rolls a namespace or one key back after some writes, and compares the result with the model.

use std::time::Duration;

use serde_json::{Value, json};
use tetrarch_backup::time_text;
use tokio::time::sleep;

use super::model::{Copy, Model, Promise, State, Tolerance};
use super::writer::Writer;
use super::{ROLLBACKS, Stop, read};
use crate::simulation::call::Call;
use crate::simulation::swarm::user::{User, Verdict};

/// The timeout of a request: a plan takes many round trips.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the id of the newest version of a key.
pub(super) async fn newest_version(user: &User, namespace: &str, key: &str) -> Verdict<Value> {
    let list = Call::get(&format!("/v1/ns/{namespace}/history?key={key}&limit=1")).timeout(TIMEOUT);
    Ok(user.decide(&list).await?.json()["versions"][0]["id"].take())
}

pub(super) async fn write_and_undo(user: &User, writer: &Writer<'_>) -> Result<(), Stop> {
    let key = writer.random_key();
    writer.put_with_ttl(&key).await?;
    let earlier = writer.model.borrow().present().clone();
    // A node that does not know the cluster time dates its writes by its own clock, so only a version is exact then.
    let is_by_time = user.has_right_clocks() && user.rng().bool();
    let (query, mut plan) = if is_by_time {
        ("prefix=k".to_owned(), json!({"at": time_text(user.env().clock.wall_ms())}))
    } else {
        let version = newest_version(user, &writer.namespace, &key).await?;
        (format!("key={key}"), json!({"version": version}))
    };
    plan["dry_run"] = json!(true);
    sleep(Duration::from_millis(2)).await;
    for _ in 0..user.rng().u8(..6) {
        writer.write().await?;
    }
    writer.put_with_ttl(&key).await?;

    let began = user.now();
    let left_out =
        roll_back(user, &format!("/v1/ns/{}/rollback?{query}", writer.namespace), &plan).await?;
    let keys = read::keys_of(user, &writer.namespace).await?;
    let read = user.now();

    let mut expected = State { sent: began, ..writer.model.borrow().present().clone() };
    let is_in_range = |name: &String| is_by_time || *name == key;
    for change in &left_out {
        check_left_out(user, change, &earlier, &expected)?;
    }
    let is_undone =
        |name: &String| is_in_range(name) && left_out.iter().all(|change| change["key"] != **name);
    expected.keys.retain(|name, _| !is_undone(name));
    expected.keys.extend(earlier.keys.into_iter().filter(|(name, _)| is_undone(name)));
    let mut model = Model::default();
    model.push(expected);
    let (promise, period) = (Promise::OneState, read..=read);
    let copy = Copy { what: "a rollback", keys, promise, period, paused: Duration::ZERO, read };
    model.check(&copy, Tolerance::of(user))?;
    user.count(ROLLBACKS);
    Ok(())
}

/// Plans a rollback and carries it out; returns the changes that it has not made.
async fn roll_back(user: &User, path: &str, plan: &Value) -> Verdict<Vec<Value>> {
    let post = async |body: &Value| {
        Verdict::Ok(user.decide(&Call::post(path, body).timeout(TIMEOUT)).await?.json())
    };
    let mut cursor = post(plan).await?["start"].take();
    let mut left_out = Vec::new();
    while !cursor.is_null() {
        let mut step = post(&json!({"cursor": cursor})).await?;
        let changes = step["changes"].as_array().unwrap().iter();
        left_out.extend(changes.filter(|change| change["status"] != "done").cloned());
        cursor = step["next"].take();
    }
    Ok(left_out)
}

/// Checks that a key is called expired only if its earlier value may be.
fn check_left_out(user: &User, change: &Value, earlier: &State, now: &State) -> Result<(), Stop> {
    // The command fails for a conflict, and explains a deadline that the history has lost.
    if change["status"] != "expired" || !change["detail"].is_null() {
        return Err(format!("a rollback reports {change}").into());
    }
    let lease = earlier.keys.get(change["key"].as_str().unwrap()).and_then(|version| version.lease);
    if lease
        .is_some_and(|lease| now.leases[lease].may_end_by(user.now() + Tolerance::of(user).early))
    {
        return Ok(());
    }
    Err(Stop::Violation(format!("a rollback reports {change}, but the key had {earlier:?}")))
}
