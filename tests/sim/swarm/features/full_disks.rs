//! Writes fill all disks. A lease is renewed and a TTL ends meanwhile, and a deletion alone brings the writes back: no
//! disk grows before that while a majority can take the deletion, and no node is restarted.

use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use super::{Feature, Step};
use crate::simulation::call::{Call, duration_text};
use crate::simulation::calm::Disturbance;
use crate::simulation::plan::pick;
use crate::simulation::swarm::user::{RETRY, User, Verdict, ensure};

/// The segments of the log for which each disk has room when a step begins.
const FREE_SEGMENTS: u64 = 8;
const VALUE_BYTES: usize = 12_000;
/// More writes than fit.
const WRITES_MAX: usize = 2_000;
/// The refusals in a row after which the disks count as full. They take longer than the lease lasts.
const REFUSALS: usize = 12;
const TTL: Duration = Duration::from_secs(5);
const SESSION: &str = "/v1/ns/tenant/keys/session";

struct FullDisks;

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    user.create(&json!({"name": "tenant"})).await?;
    Ok(Rc::new(FullDisks))
}

fn set_capacity(user: &User, bytes: Option<u64>) {
    for id in user.world.used() {
        user.world.disk(id).set_capacity(bytes);
    }
}

fn put(namespace: &str, key: usize) -> Call {
    Call::put(&format!("/v1/ns/{namespace}/keys/k{key}"), &"x".repeat(VALUE_BYTES))
}

/// Writes until that is refused; returns the number of keys, if it was.
async fn fill(user: &User, namespace: &str, capacity: u64) -> Option<usize> {
    let (mut keys, mut refusals) = (0, 0);
    let session = Call::put(&format!("{SESSION}?ttl={}", duration_text(TTL)), "v").timeout(RETRY);
    for _ in 0..WRITES_MAX {
        // The end of a fault lifts the limit, and new nodes have none.
        set_capacity(user, Some(capacity));
        match user.try_at(user.node(), &put(namespace, keys).timeout(RETRY)).await {
            Ok(_) => (keys, refusals) = (keys + 1, 0),
            Err(why) if why.contains("overloaded") => refusals += 1,
            Err(_) => sleep(RETRY / 3).await,
        }
        if refusals == REFUSALS {
            return Some(keys);
        }
        if keys % 10 == 1 && refusals == 0 {
            user.send(user.node(), &session).await;
        }
    }
    None
}

async fn fill_and_free(user: &User, namespace: &str, capacity: u64) -> Verdict<Step> {
    let filled = fill(user, namespace, capacity).await;
    user.until_ok(async || {
        let items = user.items_at(user.node(), "tenant").await?;
        ensure!(!items.contains_key("session"), "a key does not expire on a full disk");
        Ok(())
    })
    .await?;
    let deletion = Call::delete(&format!("/v1/namespaces/{namespace}"));
    let by_keys = user.rng().bool();
    if by_keys {
        let prefix = Call::delete(&format!("/v1/ns/{namespace}/keys?prefix=k"));
        user.decide(&prefix.header("kv-confirm", "prefix")).await?;
    } else {
        user.decide(&deletion).await?;
    }
    // More than the rest of a full disk takes.
    for key in 0..5 {
        user.decide(&put("tenant", key))
            .await
            .map_err(|why| format!("writes do not resume: {why:.300}"))?;
    }
    if by_keys {
        user.decide(&deletion).await?;
    }
    Ok(filled.ok_or("the disks do not fill").into())
}

/// Renews a lease for ever; returns why it has ended, if no fault can be the reason.
async fn keep_alive(user: &User, lease: &str) -> String {
    let may_end = user.world.activity.lock().has_faults;
    let renewal = Call::post(&format!("/v1/leases/{lease}/renew"), &json!({})).timeout(TTL / 5);
    loop {
        let outcome = user.send(user.node(), &renewal).await;
        if outcome.is_refusal() && !may_end {
            return format!("a renewed lease has ended: {outcome:?}");
        }
        sleep(TTL / 10).await;
    }
}

/// Returns when a disk is exhausted while another one is lost. No deletion has a majority then, and the manual tells the
/// operator to enlarge the disk.
async fn exhausted_beside_lost_disk(user: &User) {
    let is_lost = |node| user.world.lost_disk.lock().is_of(node);
    loop {
        sleep(TTL).await;
        if user.world.used().into_iter().any(is_lost)
            && let Ok(problems) = user.problems().await
            && problems.iter().any(|problem| problem.title.ends_with("is exhausted"))
        {
            return;
        }
    }
}

#[boxed(?Send)]
impl Feature for FullDisks {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(8)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        let (world, name) = (&user.world, user.fresh("junk"));
        let history = *pick(&mut user.rng(), &["0s", "1h"]);
        user.create(&json!({"name": name, "history": history})).await?;
        let lease = user.grant("tenant", TTL / 5 * 3).await?;
        let used = world.used().into_iter().map(|id| world.disk(id).used_bytes()).max().unwrap();
        let capacity = used + FREE_SEGMENTS * world.plan.segment_bytes;
        user.filled_until.set(Some(Duration::MAX));
        let _disturbance = Disturbance::of_nodes(world, world.plan.ids());
        let ended = tokio::select! {
            ended = fill_and_free(user, &name, capacity) => ended,
            () = exhausted_beside_lost_disk(user) => Ok(Step::Failed("a disk is enlarged".into())),
            why = keep_alive(user, &lease) => Err(why),
        };
        set_capacity(user, None);
        user.filled_until.set(Some(user.now()));
        ended
    }
}
