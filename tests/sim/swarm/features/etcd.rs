//! Through etcd's API, a compare-and-swap takes effect once, revisions grow, and a revision can be
//! read until it is compacted. The modules check watches, ranges, counts, leases, locks and elections beside those
//! compactions.

mod counts;
mod leases;
mod mirror;

use std::cell::RefCell;
use std::rc::Rc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use tetrarch::runtime::boxed;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::plan::pick;
use crate::simulation::request::ETCD_NAMESPACE;
use crate::simulation::swarm::user::{User, Verdict, ensure};

/// Keys of different partitions.
const KEYS: [&str; 3] = ["/registry/pods/a", "/registry/leases/a", "home"];

#[derive(Default)]
struct Etcd {
    /// The newest version of each key, as a Range returns it; null at first.
    newest: RefCell<[Value; KEYS.len()]>,
    mirror: mirror::Mirror,
    leases: leases::Leases,
    counts: counts::Counts,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    create_namespace(user).await?;
    Ok(Rc::new(Etcd::default()))
}

pub(super) async fn create_namespace(user: &User) -> Verdict {
    let layout = *pick(&mut user.rng(), &["etcd", "kubernetes"]);
    user.create(&json!({"name": ETCD_NAMESPACE, "layout": layout})).await
}

fn call(method: &str, body: &Value) -> Call {
    Call::post(&format!("/v3/{method}"), body)
}

pub(super) fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Returns a field of bytes as text; the gateway omits an empty one.
pub(super) fn text(field: &Value) -> String {
    String::from_utf8(BASE64_STANDARD.decode(field.as_str().unwrap_or("")).unwrap()).unwrap()
}

/// Repeats a call of the service KV until it succeeds.
pub(super) async fn kv(user: &User, method: &str, body: Value) -> Verdict<Value> {
    let call = call(&format!("kv/{method}"), &body);
    Ok(user.until_ok(async || user.try_at(user.node(), &call).await).await?.json())
}

/// Reads a key at a revision; 0 is the present one.
async fn read(user: &User, key: &str, revision: u64) -> Verdict<Value> {
    let range = json!({"key": encode(key), "revision": revision.to_string()});
    Ok(kv(user, "range", range).await?["kvs"][0].clone())
}

pub(super) fn number(version: &Value, field: &str) -> u64 {
    version[field].as_str().map_or(0, |text| text.parse().unwrap())
}

impl Etcd {
    async fn swap(&self, user: &User) -> Verdict {
        let at = user.rng().usize(0..KEYS.len());
        let old = self.newest.borrow()[at].clone();
        let [key, value] = [KEYS[at], &user.fresh("value")].map(encode);
        let revision = number(&old, "mod_revision");
        let swap = json!({
            "compare": [{"key": key, "target": "MOD", "mod_revision": revision.to_string()}],
            "success": [{"request_put": {"key": key, "value": value}}],
        });
        kv(user, "txn", swap).await?;
        let new = read(user, KEYS[at], 0).await?;
        let is_next = number(&new, "version") == number(&old, "version") + 1
            && number(&new, "mod_revision") > revision;
        ensure!(is_next && new["value"] == value, "the swap of {old} to {value} has left {new}");
        let before = number(&new, "mod_revision") - 1;
        let past = read(user, KEYS[at], before).await?;
        ensure!(past == old, "revision {before} has {past} instead of {old}");
        self.newest.borrow_mut()[at] = new;
        Ok(())
    }
}

#[boxed(?Send)]
impl Feature for Etcd {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let ((), mirrored, step, ()) = tokio::try_join!(
            self.swap(user),
            self.mirror.step(user),
            self.leases.step(user),
            self.counts.step(user)
        )?;
        let oldest = self
            .newest
            .borrow()
            .iter()
            .map(|it| number(it, "mod_revision"))
            .fold(mirrored, u64::min);
        if oldest > 0 && user.rng().u8(0..4) == 0 {
            let compaction = json!({"revision": oldest.to_string()});
            user.send(user.node(), &call("kv/compaction", &compaction)).await;
        }
        Ok(step)
    }

    async fn check(&self, user: &User) -> Verdict {
        for (key, expected) in KEYS.iter().zip(self.newest.take()) {
            let found = read(user, key, 0).await?;
            ensure!(found == expected, "{key} is {found} instead of {expected}");
        }
        leases::check_expiry(user).await
    }
}
