//! A lock has one holder, its fencing tokens grow, and an abandoned one becomes free. The transactions with a condition
//! on it take effect in the order of their tokens. In a run with homes, a partial list of leases has a lease, or says
//! that it may lack it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use super::{Feature, HOMES, Step};
use crate::simulation::call::{Call, duration_text};
use crate::simulation::swarm::user::{User, Verdict, ensure};

const PATH: &str = "/v1/ns/jobs/locks/job";
const TTL: Duration = Duration::from_millis(1_500);

/// How long a holder works before it releases the lock.
const WORK: Duration = Duration::from_millis(150);

#[derive(Default)]
struct Locks {
    /// By token: when its client learnt of it, and the earliest time at which it may lose the lock.
    holds: RefCell<BTreeMap<u64, (Duration, Duration)>>,
    /// By token: whether its transaction has succeeded, if that is known.
    appended: RefCell<BTreeMap<u64, bool>>,
    /// In a run with homes: a lease of the home that lasts for the whole run.
    listed: Option<String>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    user.create(&json!({"name": "jobs"})).await?;
    let mut locks = Locks::default();
    if user.world.plan.features.contains(&HOMES) {
        locks.listed = Some(user.grant("jobs", Duration::from_hours(1)).await?);
    }
    Ok(Rc::new(locks))
}

/// Reads the partial list of leases at one node. It must have the lease, or name its home or the system group.
async fn check_partial_list(user: &User, lease: &str) -> Verdict {
    let (node, mut cursor) = (user.node(), String::new());
    loop {
        let call = Call::get(&format!("/v1/leases?partial=1&limit=1000{cursor}"));
        let Ok(response) = user.try_at(node, &call).await else { return Ok(()) };
        let page = response.json();
        let is_listed = page["leases"].as_array().unwrap().iter().any(|one| one["id"] == lease);
        let mut missing = page["missing"].as_array().into_iter().flatten();
        if is_listed || missing.any(|part| part["ns"] == "jobs" || part["group"] == 0) {
            return Ok(());
        }
        let Some(next) = page["next"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    let exists = user.try_at(node, &Call::get(&format!("/v1/leases/{lease}"))).await.is_ok();
    ensure!(!exists, "the list at node {node} lacks the lease {lease}, and does not say so");
    Ok(())
}

impl Locks {
    async fn contend(&self, user: &User) -> Verdict<Step> {
        let (largest, sent) = (self.holds.borrow().keys().max().copied(), user.now());
        let acquire = Call::post(PATH, &json!({"ttl": duration_text(TTL), "wait": "700ms"}));
        let held = match user.try_at(user.node(), &acquire).await {
            Ok(response) => response.json(),
            Err(why) => return Ok(Step::Failed(why)),
        };
        let (lease, token) = (held["lease"].as_str().unwrap(), held["token"].as_u64().unwrap());
        ensure!(Some(token) > largest, "the fencing token {token} follows {largest:?}");
        let (releases, from) = (user.rng().u8(0..4) > 0, user.now());
        let until = if releases { (from + WORK).min(sent + TTL) } else { sent + TTL };
        let other = self.holds.borrow_mut().insert(token, (from, until));
        ensure!(other.is_none(), "two holders have the token {token}");
        let release = async {
            if releases {
                sleep(WORK).await;
                user.send(user.node(), &Call::delete(&format!("{PATH}?token={token}"))).await;
            }
        };
        tokio::join!(release, self.append(user, lease, token));
        Ok(Step::Done)
    }

    /// Appends a token to the list if it holds the lock, before or after its release.
    async fn append(&self, user: &User, lease: &str, token: u64) {
        sleep(WORK * user.rng().u32(5..15) / 10).await;
        let append = json!({"patch": "tokens", "append": format!("{token},")});
        let body =
            json!({"if": [{"lock": "job", "lease": lease, "token": token}], "then": [append]});
        if let Ok(response) = user.try_at(user.node(), &Call::post("/v1/ns/jobs/txn", &body)).await
        {
            self.appended
                .borrow_mut()
                .extend(response.json()["succeeded"].as_bool().map(|it| (token, it)));
        }
    }
}

#[boxed(?Send)]
impl Feature for Locks {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let (one, other) = tokio::try_join!(self.contend(user), self.contend(user))?;
        if let Some(lease) = self.listed.as_ref().filter(|_| user.rng().u8(0..8) == 0) {
            check_partial_list(user, lease).await?;
        }
        let holds = self.holds.borrow();
        for (token, (_, until)) in holds.iter() {
            let second = holds.range(token + 1..).find(|(_, (from, _))| from < until);
            ensure!(second.is_none(), "two holders: {token} until {until:?}, and {second:?}");
        }
        Ok(if matches!(one, Step::Done) { one } else { other })
    }

    async fn check(&self, user: &User) -> Verdict {
        if let Some(lease) = &self.listed {
            check_partial_list(user, lease).await?;
            user.send(user.node(), &Call::delete(&format!("/v1/leases/{lease}"))).await;
        }
        let items = user.until_ok(async || user.items_at(user.node(), "jobs").await).await?;
        let list = items.get("tokens").map_or("", String::as_str).split_terminator(',');
        let tokens: Vec<u64> = list.map(|token| token.parse().unwrap()).collect();
        ensure!(tokens.is_sorted_by(|a, b| a < b), "a former holder has written: {tokens:?}");
        for (token, succeeded) in self.appended.borrow().iter() {
            ensure!(tokens.contains(token) == *succeeded, "{token} got {succeeded}, in {tokens:?}");
        }
        Ok(())
    }
}
