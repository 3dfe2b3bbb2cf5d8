//! The namespaces of most other features have homes, which move between two zones; those features check that clients
//! notice nothing. A move ends, and a home that is created again has none of the keys of the deleted one.
//!
//! Each zone also has a home that stays, so that no fault leaves it too few nodes for a new or restored one.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use axum::http::Method;
use serde_json::{Value, json};
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use super::{Feature, HOMES, Step};
use crate::simulation::call::Call;
use crate::simulation::plan::pick;
use crate::simulation::swarm::ledger::Ledger;
use crate::simulation::swarm::user::{Dataset, User, Verdict, ensure};

/// The counters of what has happened to homes.
pub const COUNTED: [&str; 3] = [CREATED, MOVED, RECREATED];

const CREATED: &str = "created_homes";
const MOVED: &str = "moved_homes";
const RECREATED: &str = "recreated_homes";

/// The namespace that is deleted and created again.
const REUSED: &str = "reused";

/// The namespaces whose homes stay begin with this.
const FIXED: &str = "fixed-in-";

struct Homes(Vec<Rc<Ledger>>);

/// Returns a zone that has the nodes for a home.
pub fn random_zone(user: &User) -> String {
    pick(&mut user.rng(), &user.world.plan.home_zones()).clone()
}

/// Adds a home to the settings of a namespace, in a run with homes, if its mode and layout allow one.
pub fn with_home(user: &User, settings: &Value) -> Value {
    let mut settings = settings.clone();
    let has_one_slot = settings["layout"] != "spread" && settings["layout"] != "kubernetes";
    let may_get_home = has_one_slot && settings["mode"].is_null() && settings["home"].is_null();
    if may_get_home && user.world.plan.features.contains(&HOMES) {
        settings["home"] = json!(random_zone(user));
    }
    settings
}

/// Records a namespace that was created, if it has a home.
pub fn note(user: &User, settings: &Value) {
    if settings["home"].is_string() {
        user.homes.borrow_mut().insert(settings["name"].as_str().unwrap().to_owned());
        user.count(CREATED);
    }
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let mut ledgers = vec![Ledger::create(user, json!({"name": "moving"}), "lww").await?];
    for zone in user.world.plan.home_zones() {
        let settings = json!({"name": format!("{FIXED}{zone}"), "home": zone});
        ledgers.push(Ledger::create(user, settings, "lww").await?);
    }
    Ok(Rc::new(Homes(ledgers)))
}

/// Orders a move to another zone, and returns whether the namespace exists.
async fn order_move(user: &User, path: &str) -> Verdict<bool> {
    let ordered = async {
        let present = user.decide(&Call::get(path)).await?.json()["home"].take();
        let mut others = user.world.plan.home_zones();
        others.retain(|zone| present != **zone);
        let read_zones = if user.rng().bool() { json!([present]) } else { json!([]) };
        let change = json!({"home": pick(&mut user.rng(), &others), "read_zones": read_zones});
        user.decide(&Call::new(Method::PATCH, path, &change.to_string())).await
    };
    match ordered.await {
        Err(why) if why.contains("namespace_not_found") => Ok(false),
        ordered => ordered.map(|_| true),
    }
}

/// Moves a random home, sometimes back again before it has arrived, and waits for the end.
async fn move_home(user: &User) -> Verdict {
    let mut names = Vec::from_iter(user.homes.borrow().iter().cloned());
    names.retain(|name| !name.starts_with(FIXED));
    let name = pick(&mut user.rng(), &names);
    let path = format!("/v1/namespaces/{name}");
    if user.rng().u8(..4) == 0 && order_move(user, &path).await? {
        sleep(Duration::from_millis(user.rng().u64(300..3_000))).await;
    }
    if !order_move(user, &path).await? {
        user.homes.borrow_mut().remove(name);
        return Ok(());
    }
    user.until_ok(async || {
        let view = match user.try_at(user.node(), &Call::get(&path)).await {
            Err(why) if why.contains("namespace_not_found") => return Ok(()),
            described => described?.json(),
        };
        ensure!(view["moving"].is_null(), "a move does not end: {view}");
        user.count(MOVED);
        Ok(())
    })
    .await
}

/// Deletes a home, and creates one with the same name in a random zone.
async fn recreate(user: &User) -> Verdict {
    let path = format!("/v1/namespaces/{REUSED}");
    match user.decide(&Call::delete(&path)).await {
        Err(why) if !why.contains("namespace_not_found") => return Err(why),
        _ => {}
    }
    let settings = json!({"name": REUSED, "home": random_zone(user)});
    user.decide(&Call::post("/v1/namespaces", &settings)).await?;
    let added = Call::patch(&format!("/v1/ns/{REUSED}/keys/k"), &json!({"add": 1}));
    let sum = user.decide(&added).await?.text();
    ensure!(sum == "1", "the new namespace has old keys: {sum}");
    user.count(RECREATED);
    Ok(())
}

#[boxed(?Send)]
impl Feature for Homes {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(2)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        let is_changed = Cell::new(false);
        let change = async {
            let changed = tokio::try_join!(move_home(user), recreate(user));
            is_changed.set(true);
            changed
        };
        let write = async {
            while !is_changed.get() {
                pick(&mut user.rng(), &self.0).write(user).await?;
                sleep(Duration::from_millis(300)).await;
            }
            Ok(())
        };
        tokio::try_join!(Box::pin(change), Box::pin(write))?;
        Ok(Step::Done)
    }

    async fn check(&self, user: &User) -> Verdict {
        for ledger in &self.0 {
            ledger.check_everywhere(user, ledger.namespace()).await?;
        }
        Ok(())
    }
}
