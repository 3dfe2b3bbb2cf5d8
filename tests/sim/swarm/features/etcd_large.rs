//! Through etcd's API, a deletion that takes many log entries has one revision, and a Range that is too long to stay in
//! memory has all keys of its revision.
//!
//! Relies on: a run without the feature `etcd`, which would compact that revision.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use super::etcd::{create_namespace, encode, kv, number, text};
use super::{Feature, Step};
use crate::simulation::swarm::user::{RETRY, User, Verdict, ensure};
use tetrarch::etcd::store::limits::ETCD_ONE_PASS_BYTES_MAX;
use tetrarch::model::limits::{ETCD_CHANGES_MAX, ETCD_ITEM_BYTES, ETCD_TXN_OPS_DEFAULT};

/// More keys than one log entry may delete.
const KEYS: u64 = ETCD_CHANGES_MAX + 100;

struct Large {
    /// The last revision with all keys.
    filled: u64,
    /// Whether a client has learnt of the deletion.
    is_deleted: Cell<bool>,
}

fn name(number: u64) -> String {
    format!("/registry/pods/{number:06}")
}

fn over_all(mut request: Value) -> Value {
    (request["key"], request["range_end"]) = (encode(&name(0)).into(), encode(&name(KEYS)).into());
    request
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    create_namespace(user).await?;
    let keys: Vec<String> = (0..KEYS).map(name).collect();
    assert!(keys.len() * (ETCD_ITEM_BYTES + keys[0].len()) > ETCD_ONE_PASS_BYTES_MAX);
    let put = |key: &String| json!({"request_put": {"key": encode(key)}});
    for keys in keys.chunks(64 * ETCD_TXN_OPS_DEFAULT) {
        let lists = keys.chunks(ETCD_TXN_OPS_DEFAULT).map(|keys| keys.iter().map(put).collect());
        try_join_all(lists.map(|puts: Value| kv(user, "txn", json!({"success": puts})))).await?;
    }
    let filled = number(
        &kv(user, "range", over_all(json!({"count_only": true}))).await?["header"],
        "revision",
    );
    Ok(Rc::new(Large { filled, is_deleted: Cell::new(false) }))
}

impl Large {
    async fn delete(&self, user: &User) -> Verdict {
        let deleted = number(&kv(user, "deleterange", over_all(json!({}))).await?, "deleted");
        ensure!([0, KEYS].contains(&deleted), "a deletion reports {deleted} of {KEYS} keys");
        self.is_deleted.set(true);
        Ok(())
    }

    async fn count_until_gone(&self, user: &User) -> Verdict {
        loop {
            let was_deleted = self.is_deleted.get();
            let found = kv(user, "range", over_all(json!({"count_only": true}))).await?;
            if number(&found["header"], "revision") > self.filled {
                ensure!(number(&found, "count") == 0, "half a deletion: {found}");
                self.is_deleted.set(true);
                return Ok(());
            }
            ensure!(!was_deleted, "a deletion is undone: {found}");
            ensure!(number(&found, "count") == KEYS, "half a deletion: {found}");
            sleep(RETRY).await;
        }
    }

    async fn list(&self, user: &User) -> Verdict {
        let found =
            kv(user, "range", over_all(json!({"revision": self.filled.to_string()}))).await?;
        let keys = found["kvs"].as_array().into_iter().flatten().map(|it| text(&it["key"]));
        ensure!(
            keys.clone().eq((0..KEYS).map(name)),
            "a Range has {} keys, or wrong ones",
            keys.count()
        );
        Ok(())
    }
}

#[boxed(?Send)]
impl Feature for Large {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(if self.is_deleted.get() { 12 } else { 6 })
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        tokio::try_join!(self.list(user), self.delete(user), self.count_until_gone(user))?;
        Ok(Step::Done)
    }
}
