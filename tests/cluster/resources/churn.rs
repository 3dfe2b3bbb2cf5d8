//! Nodes stop growing while keys, leases, watches and namespaces are created and removed without end.
//!
//! The test runs rounds of such churn, and measures each node after each round. Caches fill and history begins to
//! expire during a warm-up. Two periods of equal length follow, and no peak of the second may be far above that of
//! the first. Peaks are compared because each checkpoint lowers memory and changes the number of files.

use std::fs;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};
use tokio::time::{MissedTickBehavior, interval};

use crate::support::api::{WriteOutcome, write_outcome};
use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::wait_until;

const NODES: [u64; 3] = [1, 2, 3];

/// The shortest time of a round. Nodes remove history by its age, so the rounds must also let time pass.
const ROUND: Duration = Duration::from_secs(2);

/// History is kept for up to two minutes, however short the setting.
const WARM_UP_ROUNDS: usize = 70;
const PERIOD_ROUNDS: usize = 40;
const ROUNDS: usize = WARM_UP_ROUNDS + 2 * PERIOD_ROUNDS;

const WRITERS: usize = 16;
const KEYS_PER_WRITER: usize = 32;
const VALUE_BYTES: usize = 2 * 1024;

/// A log that reaches its full size early in the warm-up.
const SMALL_LOG: [&str; 4] = ["--segment-mib", "9", "--checkpoint-after-mib", "8"];

/// Something that a node uses.
struct Resource {
    name: &'static str,
    measure: fn(&Sample) -> usize,
    /// By how much its peak may rise: less than a leak in each round adds during a period.
    rise_max: usize,
}

const RESOURCES: [Resource; 4] = [
    Resource {
        name: "KiB of memory",
        measure: |sample| sample.value("process_resident_memory_bytes") / 1024,
        rise_max: PERIOD_ROUNDS * WRITERS * KEYS_PER_WRITER * VALUE_BYTES / 1024 / 2,
    },
    Resource {
        name: "open files",
        measure: |sample| sample.value("process_open_fds"),
        rise_max: PERIOD_ROUNDS * 3 / 4,
    },
    Resource {
        name: "files on disk",
        measure: |sample| sample.files,
        rise_max: PERIOD_ROUNDS * 3 / 4,
    },
    Resource {
        name: "metric series",
        measure: |sample| sample.series("").count(),
        // A group has nine series, and a namespace more.
        rise_max: PERIOD_ROUNDS * 4,
    },
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: five minutes of new and removed keys, leases, watches and namespaces"]
async fn memory_files_and_series_level_off_under_churn() {
    let zones = ["eu/a", "eu/b", "eu/c"].map(str::to_owned).into();
    let cluster =
        Cluster::start(&Shape { zones, flags: SMALL_LOG.into(), ..Shape::default() }).await;
    let clients = NODES.map(|node| Client { cluster: &cluster, node });
    clients[0].send(Method::PATCH, "namespaces/default", &json!({"history": "1s"})).await;
    let groups = clients[0].sample().await.series("tetrarch_group_has_leader{").count();

    let mut samples = NODES.map(|_| Vec::new());
    let mut pace = interval(ROUND);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for (round, client) in (0..ROUNDS).zip(clients.iter().cycle()) {
        pace.tick().await;
        client.churn(round).await;
        for (client, of_node) in clients.iter().zip(&mut samples) {
            of_node.push(client.sample().await);
        }
    }

    assert_churned(&samples);
    let grown: Vec<_> =
        NODES.into_iter().zip(&samples).flat_map(|(node, of_node)| growth(node, of_node)).collect();
    assert!(grown.is_empty(), "{grown:#?}");
    for client in &clients {
        client.wait_for_series("tetrarch_eventual_ops{", 0).await;
        client.wait_for_series("tetrarch_group_has_leader{", groups).await;
    }
}

/// Requires that the nodes applied the writes, and expired leases, during the two periods.
fn assert_churned(samples: &[Vec<Sample>]) {
    let increase = |name: &str, of_node: &[Sample]| {
        of_node[ROUNDS - 1].value(name) - of_node[WARM_UP_ROUNDS].value(name)
    };
    for of_node in samples {
        let logged = increase("tetrarch_log_batch_bytes_sum", of_node);
        assert!(logged > PERIOD_ROUNDS * WRITERS * KEYS_PER_WRITER * VALUE_BYTES, "{logged} bytes");
        assert!(increase("tetrarch_state_checkpoint_written_bytes_total", of_node) > 0);
    }
    let expired: usize =
        samples.iter().map(|of_node| increase("tetrarch_lease_expirations_total", of_node)).sum();
    assert!(expired >= PERIOD_ROUNDS, "only {expired} leases expired");
}

/// Prints the peaks of a node in both periods, and describes those that have risen too much.
fn growth(node: u64, samples: &[Sample]) -> Vec<String> {
    let (first_period, second_period) = samples[WARM_UP_ROUNDS..].split_at(PERIOD_ROUNDS);
    let mut grown = Vec::new();
    for Resource { name, measure, rise_max } in RESOURCES {
        let before = first_period.iter().map(measure).max().unwrap();
        let after = second_period.iter().map(measure).max().unwrap();
        let description = format!("node {node}, {name}: {before}, then {after}");
        println!("  {description}");
        if after > before + rise_max {
            grown.push(description);
        }
    }
    grown
}

/// What a node shows at one time.
struct Sample {
    metrics: String,
    /// The files and directories in its data directory.
    files: usize,
}

impl Sample {
    /// Returns the lines of the series that begin with a prefix.
    fn series(&self, prefix: &str) -> impl Iterator<Item = &str> {
        self.metrics.lines().filter(move |line| !line.starts_with('#') && line.starts_with(prefix))
    }

    /// Returns the whole part of the value of a metric without labels.
    fn value(&self, name: &str) -> usize {
        let prefix = format!("{name} ");
        let line = self.series(&prefix).next().unwrap_or_else(|| panic!("{name} is missing"));
        line[prefix.len()..].split('.').next().unwrap().parse().unwrap()
    }
}

/// Counts all entries below a directory. The node may remove some meanwhile.
fn count_files(directory: &Path) -> usize {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| 1 + count_files(&entry.path())).sum()
}

/// Sends requests to one node.
struct Client<'a> {
    cluster: &'a Cluster,
    node: u64,
}

impl Client<'_> {
    async fn churn(&self, round: usize) {
        let settings = [
            json!({"name": "spread", "history": "1s"}),
            json!({"name": "home", "history": "1s", "home": "eu"}),
            json!({"name": "eventual", "mode": "eventual", "type": "lww"}),
        ];
        tokio::join!(
            join_all((0..WRITERS).map(|writer| self.churn_keys(round, writer))),
            self.churn_leases(round),
            self.watch_a_write("default"),
            join_all(settings.iter().map(|settings| self.churn_namespace(settings))),
            self.churn_unused_namespace(),
        );
    }

    /// Writes new keys. One of them is deleted, and the others expire.
    async fn churn_keys(&self, round: usize, writer: usize) {
        let path = |number: usize| format!("ns/default/keys/{round}-{writer}-{number}");
        self.put(&path(0)).await;
        for number in 1..KEYS_PER_WRITER {
            self.put(&format!("{}?ttl=5s", path(number))).await;
        }
        self.must(self.request(Method::DELETE, &path(0))).await;
    }

    /// Grants a lease that expires, and one that is revoked with its key.
    async fn churn_leases(&self, round: usize) {
        self.send(Method::POST, "leases", &json!({"ttl": "5s"})).await;
        let lease = self.send(Method::POST, "leases", &json!({"ttl": "5m"})).await;
        let id = lease["id"].as_str().unwrap();
        let put = self.request(Method::PUT, &format!("ns/default/keys/leased-{round}"));
        self.must(put.header("kv-lease", id).body("value")).await;
        self.must(self.request(Method::DELETE, &format!("leases/{id}"))).await;
    }

    /// Creates a namespace, writes to it, and deletes it while it is watched.
    async fn churn_namespace(&self, settings: &Value) {
        let name = settings["name"].as_str().unwrap();
        self.send(Method::POST, "namespaces", settings).await;
        let _watch = self.watch_a_write(name).await;
        self.must(self.request(Method::DELETE, &format!("namespaces/{name}"))).await;
    }

    async fn churn_unused_namespace(&self) {
        let settings = json!({"name": "unused", "mode": "eventual", "type": "counter"});
        self.send(Method::POST, "namespaces", &settings).await;
        self.must(self.request(Method::DELETE, "namespaces/unused")).await;
    }

    /// Opens a watch, and returns it once it has shown a write.
    async fn watch_a_write(&self, namespace: &str) -> Response {
        wait_until("a watch shows a write", async || {
            let request = self.request(Method::GET, &format!("ns/{namespace}/watch?key=watched"));
            let opened = request.send().await.and_then(Response::error_for_status);
            let mut watch = opened.map_err(|error| error.to_string())?;
            read_until(&mut watch, "event: bookmark").await?;
            self.put(&format!("ns/{namespace}/keys/watched")).await;
            read_until(&mut watch, "event: put").await?;
            Ok(watch)
        })
        .await
    }

    /// Writes without an idempotency key, whose record would stay for longer than the test runs.
    async fn put(&self, path: &str) {
        wait_until("a write is acknowledged", async || {
            let request = self.request(Method::PUT, path).body(vec![b'v'; VALUE_BYTES]);
            match write_outcome(self.cluster.api.send(request).await) {
                WriteOutcome::Applied(_) => Ok(()),
                WriteOutcome::NotApplied(reason) | WriteOutcome::Unknown(reason) => Err(reason),
            }
        })
        .await;
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.cluster.api.request(method, &format!("{}/v1/{path}", self.cluster.url(self.node)))
    }

    async fn send(&self, method: Method, path: &str, body: &Value) -> Value {
        self.must(self.request(method, path).body(body.to_string())).await
    }

    /// Sends a request that must succeed, and returns the JSON of its response, if any.
    async fn must(&self, request: RequestBuilder) -> Value {
        let answer = self.cluster.api.send_surely(request).await;
        assert!(answer.status < 300, "{}: {}", answer.status, answer.text());
        serde_json::from_slice(&answer.body).unwrap_or_default()
    }

    async fn sample(&self) -> Sample {
        let answer = self.cluster.api.get_path(&self.cluster.url(self.node), "/metrics").await;
        let files = count_files(&self.cluster.node(self.node).data_dir);
        Sample { metrics: answer.unwrap().text(), files }
    }

    async fn wait_for_series(&self, prefix: &str, expected: usize) {
        wait_until("the series of deleted namespaces are gone", async || {
            let sample = self.sample().await;
            let series: Vec<_> = sample.series(prefix).collect();
            if series.len() == expected { Ok(()) } else { Err(format!("{series:?}")) }
        })
        .await;
    }
}

/// Reads a stream of events until it has had a text.
async fn read_until(watch: &mut Response, text: &str) -> Result<(), String> {
    let mut received = String::new();
    while !received.contains(text) {
        let chunk = watch.chunk().await.map_err(|error| error.to_string())?;
        received += &String::from_utf8_lossy(&chunk.ok_or("the watch has ended")?);
    }
    Ok(())
}
