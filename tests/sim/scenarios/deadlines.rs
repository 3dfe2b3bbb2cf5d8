//! Each version of a key has its own deadline in histories, exports and rollbacks.
//!
//! There is one key for each order of three operations, and a model says what it must have.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use tetrarch::client::{Exported, ScanRequest};
use tetrarch_backup::time_text;
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::Cluster;
use super::resharding::{order, wait_for_groups};
use super::run;
use crate::simulation::swarm::user::User;

const ROUNDS: u32 = 3;
const ROUND_MS: u64 = 20_000;
const LEASE_MS: u64 = 3_600_000;

/// How late a deadline may be, if the TTL is short and if it is long. The model counts from the start of a round, and a
/// resharding adds up to a minute.
const LATE_MS_MAX: [u64; 2] = [4_000, 64_000];

/// The TTLs from this length on are longer in each round, so that their deadlines differ by more than that.
const LONG_MS: u64 = 600_000;

#[derive(Clone, Copy, Debug)]
enum Operation {
    Put,
    /// A put of always the same value, so that only the TTL may change.
    PutTtl(u64),
    PutKeep,
    PutLease,
    Patch,
    PatchTtl(u64),
    Delete,
}

/// The first TTL runs out before the next round, and the second before the one after it.
const OPERATIONS: [Operation; 9] = [
    Operation::Put,
    Operation::PutTtl(10_000),
    Operation::PutTtl(30_000),
    Operation::PutTtl(2 * LONG_MS),
    Operation::PutKeep,
    Operation::PutLease,
    Operation::Patch,
    Operation::PatchTtl(LONG_MS),
    Operation::Delete,
];

#[derive(Clone, Copy, Debug, PartialEq)]
struct Version {
    value: u64,
    deadline_ms: Option<u64>,
    is_leased: bool,
}

#[derive(Debug, Default)]
struct Model {
    present: Option<Version>,
    /// The type and the version of each change, the oldest first.
    history: Vec<(&'static str, Option<Version>)>,
    after_round: Vec<Option<Version>>,
}

impl Model {
    fn change(&mut self, kind: &'static str, version: Option<Version>) {
        if self.present.or(version).is_some() {
            self.history.push((kind, version));
        }
        self.present = version;
    }

    fn expire(&mut self, now_ms: u64) {
        if self.present.is_some_and(|version| version.has_expired(now_ms)) {
            self.change("expire", None);
        }
    }

    /// Applies an operation, and returns its request.
    fn apply(&mut self, key: &str, operation: Operation, lease: &str, now_ms: u64) -> Call {
        self.expire(now_ms);
        let permanent = |value| Version { value, deadline_ms: None, is_leased: false };
        let with_ttl = |value, ms| Version { deadline_ms: Some(now_ms + ms), ..permanent(value) };
        let (old, value) = (self.present.unwrap_or(permanent(0)), now_ms);
        let put = |query: &str, value: u64| Call::put(&(key_path(key) + query), &value.to_string());
        let patch = |query: &str| Call::patch(&(key_path(key) + query), &json!({"add": 1}));
        let longer =
            |ms| if ms < LONG_MS { ms } else { ms + 100_000 * self.after_round.len() as u64 };
        let (call, version) = match operation {
            Operation::Put => (put("", value), permanent(value)),
            Operation::PutTtl(ms) => {
                (put(&format!("?ttl={}ms", longer(ms)), 7), with_ttl(7, longer(ms)))
            }
            Operation::PutKeep => (put("?ttl=keep", value), Version { value, ..old }),
            Operation::PutLease => (
                put("", value).header("kv-lease", lease),
                Version { is_leased: true, ..permanent(value) },
            ),
            Operation::Patch => (patch(""), Version { value: old.value + 1, ..old }),
            Operation::PatchTtl(ms) => {
                (patch(&format!("?ttl={}ms", longer(ms))), with_ttl(old.value + 1, longer(ms)))
            }
            Operation::Delete => {
                self.change("delete", None);
                return Call::delete(&key_path(key));
            }
        };
        self.change("put", Some(version));
        call
    }
}

impl Version {
    fn has_expired(self, now_ms: u64) -> bool {
        self.deadline_ms.is_some_and(|ms| ms <= now_ms)
    }
}

fn is_near(cluster: &Cluster, found: Option<u64>, expected: Option<u64>) -> bool {
    found.zip(expected).map_or(found == expected, |(found, ms)| {
        (ms - 1_000..ms + LATE_MS_MAX[usize::from(ms > wall_ms(cluster) + LONG_MS / 2)])
            .contains(&found)
    })
}

fn wall_ms(cluster: &Cluster) -> u64 {
    cluster.world.node_run(1).unwrap().env.clock.wall_ms()
}

async fn check_export(cluster: &Cluster, keys: &BTreeMap<String, Model>, lease_end_ms: u64) {
    let export =
        User::new(&cluster.world).client(false).export("default", ScanRequest::default(), 64);
    let export: Vec<_> = Box::pin(export.try_collect()).await.unwrap();
    let expected: Vec<_> = keys.iter().filter(|(_, model)| model.present.is_some()).collect();
    for (found, (key, model)) in export.iter().zip(&expected) {
        let (Exported::Value(row, expiry), Some(version)) = (found, model.present) else {
            panic!("{found:?}")
        };
        let is_right = row.key == key.as_bytes()
            && row.value == Some(version.value.to_string().into())
            && is_near(
                cluster,
                expiry.deadline_ms,
                version.deadline_ms.or(version.is_leased.then_some(lease_end_ms)),
            );
        assert!(is_right, "the export has {found:?} for {key}: {model:?}");
    }
    assert_eq!(export.len(), expected.len());
}

async fn check_history(cluster: &Cluster, key: &str, model: &Model) {
    let page =
        cluster.expect(200, &Call::get(&format!("/v1/ns/default/history?key={key}"))).await.json();
    let is_same = |(found, (kind, version)): (&Value, &(&str, Option<Version>))| {
        found["type"] == *kind
            && found["row"]["value"] == json!(version.map(|it| it.value.to_string()))
            && is_near(
                cluster,
                found["expires_at_ms"].as_u64(),
                version.and_then(|it| it.deadline_ms),
            )
    };
    let found = page["versions"].as_array().unwrap();
    let is_right =
        found.len() == model.history.len() && found.iter().rev().zip(&model.history).all(is_same);
    assert!(is_right, "{key} has the history {page}, and not {:?}", model.history);
}

/// Returns the number of keys that are written.
async fn roll_back(cluster: &Cluster, at_ms: u64) -> usize {
    let post = async |body: Value| {
        let call =
            Call::post("/v1/ns/default/rollback?prefix=k", &body).timeout(Duration::from_secs(20));
        cluster.expect(200, &call).await.json()
    };
    let (mut cursor, mut done) =
        (post(json!({"at": time_text(at_ms), "dry_run": true})).await["start"].take(), 0);
    while !cursor.is_null() {
        let mut step = post(json!({"cursor": cursor})).await;
        for change in step["changes"].as_array().unwrap() {
            assert!(change["status"] == "done" || change["status"] == "expired", "{change}");
            assert!(change["detail"].is_null(), "{change}");
            done += usize::from(change["status"] == "done");
        }
        cursor = step["next"].take();
    }
    done
}

#[test]
fn every_order_of_writes_agrees_with_a_model() {
    run(async |cluster| {
        let count = OPERATIONS.len();
        let name = |number: usize| {
            format!(
                "k{}",
                (0..ROUNDS)
                    .map(|round| (number / count.pow(round) % count).to_string())
                    .collect::<String>()
            )
        };
        let mut keys: BTreeMap<_, _> =
            (0..count.pow(ROUNDS)).map(|number| (name(number), Model::default())).collect();
        let grant = Call::post("/v1/leases", &json!({"ttl": format!("{LEASE_MS}ms")}));
        let lease = cluster.decide(&grant).await.json()["id"].take();
        let (lease, lease_end_ms, mut times) =
            (lease.as_str().unwrap(), wall_ms(cluster) + LEASE_MS, Vec::new());
        for round in 0..ROUNDS as usize {
            let (now_ms, mut calls) = (wall_ms(cluster), Vec::new());
            for (key, model) in &mut keys {
                let operation = OPERATIONS[usize::from(key.as_bytes()[1 + round] - b'0')];
                calls.push(model.apply(key, operation, lease, now_ms));
                model.after_round.push(model.present);
            }
            stream::iter(&calls)
                .for_each_concurrent(128, async |call| drop(cluster.decide(call).await))
                .await;
            times.push(wall_ms(cluster));
            check_export(cluster, &keys, lease_end_ms).await;
            sleep(Duration::from_millis(now_ms + ROUND_MS - wall_ms(cluster))).await;
        }
        sleep(Duration::from_millis(ROUND_MS)).await;
        // The deadlines of replaced values are then in the parents, and the others in their children.
        order(cluster, 2).await;
        wait_for_groups(cluster, 2).await;
        keys.values_mut().for_each(|model| model.expire(wall_ms(cluster)));
        stream::iter(&keys)
            .for_each_concurrent(32, |(key, model)| check_history(cluster, key, model))
            .await;
        for round in [1, 0, 2] {
            assert!(roll_back(cluster, times[round]).await > 0);
            for model in keys.values_mut() {
                if !model.after_round[round].is_some_and(|it| it.has_expired(wall_ms(cluster))) {
                    model.present = model.after_round[round];
                }
            }
            check_export(cluster, &keys, lease_end_ms).await;
            assert_eq!(roll_back(cluster, times[round]).await, 0, "a second rollback writes keys");
        }
    });
}
