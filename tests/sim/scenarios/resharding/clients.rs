//! Clients that check their own results: counters, sessions, transfers, scans, batches and a watch.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::Method;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Call, Cluster, PAUSE, Response, TXN, key_path};

const COUNTERS: usize = 4;

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("{text:?} is no number"))
}

pub fn counter(at: usize) -> String {
    format!("counter/{at}")
}

pub fn add(key: &str) -> Call {
    Call::patch(&key_path(key), &json!({"add": 1}))
}

/// Clients that check their results.
pub struct Clients<'a> {
    cluster: &'a Cluster,
    /// Whether a request may fail.
    has_faults: bool,
    /// The acknowledged value of each counter.
    counted: RefCell<[u64; COUNTERS]>,
    /// The last value of each counter that the watch has delivered.
    watched: RefCell<BTreeMap<String, u64>>,
    rounds: Cell<u64>,
}

impl<'a> Clients<'a> {
    pub fn new(cluster: &'a Cluster, has_faults: bool) -> Self {
        let (counted, watched) = (RefCell::default(), RefCell::default());
        Self { cluster, has_faults, counted, watched, rounds: Cell::new(0) }
    }

    pub fn all(&self) -> Vec<LocalBoxFuture<'_, ()>> {
        let mut all: Vec<_> = (0..COUNTERS).map(|at| self.count(at).boxed_local()).collect();
        all.extend([
            self.transfer().boxed_local(),
            self.scan().boxed_local(),
            self.watch().boxed_local(),
        ]);
        all.push(self.batch().boxed_local());
        all
    }

    async fn call(&self, call: &Call) -> Response {
        let response = match self.has_faults {
            true => Some(self.cluster.decide(call).await),
            false => self.cluster.send(self.cluster.any_node(), call).await,
        };
        response.unwrap_or_else(|| panic!("a request has failed: {call}"))
    }

    async fn count(&self, at: usize) {
        let (key, mut revision) = (counter(at), 0);
        loop {
            let added = self.call(&add(&key)).await;
            self.counted.borrow_mut()[at] += 1;
            assert_eq!(
                number(&added.text()),
                self.counted.borrow()[at],
                "an addition is lost or doubled"
            );
            assert!(added.revision().unwrap() > revision, "a revision did not grow");
            revision = added.revision().unwrap();
            let read = Call::get(&format!("{}?read=session", key_path(&key)));
            let read =
                self.call(&read.header("kv-session", added.header("kv-session").unwrap())).await;
            assert_eq!(
                (read.text(), read.header("etag")),
                (added.text(), added.header("etag")),
                "the session"
            );
            sleep(PAUSE).await;
        }
    }

    async fn transfer(&self) {
        loop {
            let from = self.cluster.world.random_below(8);
            let to = (from + 1 + self.cluster.world.random_below(7)) % 8;
            let steps = json!([{"patch": format!("bank/{from}"), "add": -1}, {"patch": format!("bank/{to}"), "add": 1}]);
            let done = self.call(&Call::post(TXN, &json!({"then": steps}))).await;
            assert_eq!(done.status, 200, "{}", done.text());
            sleep(PAUSE).await;
        }
    }

    /// Reads all pages of a scan.
    async fn values(&self, query: &str) -> Vec<i64> {
        let (mut values, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = self
                .call(&Call::get(&format!("/v1/ns/default/keys?{query}&limit=3{cursor}")))
                .await;
            assert_eq!(page.status, 200, "{}", page.text());
            let (page, value) = (page.json(), |item: &Value| {
                item["value"].as_str().unwrap().parse::<i64>().unwrap()
            });
            values.extend(page["items"].as_array().unwrap().iter().map(value));
            let Some(next) = page["next"].as_str() else { return values };
            cursor = format!("&cursor={next}");
        }
    }

    async fn scan(&self) {
        loop {
            let least: u64 = self.counted.borrow().iter().sum();
            let found: i64 = self.values("prefix=counter/").await.iter().sum();
            assert!(found.cast_unsigned() >= least, "a scan lacks acknowledged writes");
            assert_eq!(
                self.values("prefix=bank/&snapshot=1").await.iter().sum::<i64>(),
                0,
                "half a transfer"
            );
            self.rounds.set(self.rounds.get() + 1);
            sleep(PAUSE).await;
        }
    }

    async fn batch(&self) {
        let lines: Vec<String> = (0..8)
            .map(|at| json!({"put": format!("batch/{at}"), "value": "v"}).to_string())
            .collect();
        let call = Call::new(Method::POST, "/v1/ns/default/batch", &lines.join("\n"));
        loop {
            let done = self
                .call(&call.clone().header("content-type", "application/x-ndjson"))
                .await
                .text();
            assert!(
                self.has_faults || done.matches("\"etag\"").count() == 8,
                "a write of a batch has failed: {done}"
            );
            sleep(Duration::from_millis(5) + if self.has_faults { PAUSE } else { Duration::ZERO })
                .await;
        }
    }

    async fn watch(&self) {
        let mut since = "start".to_owned();
        loop {
            let call = Call::get(&format!("/v1/ns/default/watch?prefix=counter/&since={since}"));
            let polled = self.call(&call.header("prefer", "wait=1")).await;
            if polled.status == 204 {
                polled.header("kv-cursor").unwrap().clone_into(&mut since);
                continue;
            }
            assert_eq!(polled.status, 200, "the cursor is refused: {}", polled.text());
            let polled = polled.json();
            for event in polled["events"].as_array().unwrap() {
                if event["key"].is_null() {
                    // A node that is cut off ends its watches, and the cursor goes on at another one.
                    assert!(self.has_faults && event["reason"] == "unavailable", "{event}");
                    continue;
                }
                let mut watched = self.watched.borrow_mut();
                let last = watched.entry(event["key"].as_str().unwrap().to_owned()).or_default();
                *last += 1;
                assert_eq!(
                    number(event["value"].as_str().unwrap()),
                    *last,
                    "the watch has a gap or a repeat"
                );
            }
            polled["cursor"].as_str().unwrap().clone_into(&mut since);
            sleep(PAUSE * u32::try_from(self.cluster.world.random_below(8)).unwrap()).await;
        }
    }

    /// Waits until the scans have gone on, and the watch has all that was acknowledged.
    pub async fn go_on(&self) {
        let (rounds, counted) = (self.rounds.get(), *self.counted.borrow());
        let is_watched = |at: usize| self.watched.borrow().get(&counter(at)) > Some(&counted[at]);
        self.cluster
            .wait_until("the clients go on", || {
                self.rounds.get() > rounds && (0..COUNTERS).all(is_watched)
            })
            .await;
    }
}
