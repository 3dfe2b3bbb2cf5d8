//! Keys with a TTL: their remaining time, writes that keep it, and its course through a resharding and a restart.

use std::time::Duration;

use reqwest::Method;
use serde_json::Value;
use tetrarch::bench::suites::ttl::TtlReport;
use tetrarch::client::{Expiry, ReadMode};
use tokio::time::Instant;

use crate::keys::transactions::{client, run};
use crate::membership::resharding::reshard;
use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::wait_until;

const HOUR: Duration = Duration::from_secs(3_600);

async fn remaining(cluster: &Cluster, key: &str) -> Option<Duration> {
    match client(cluster.all_urls()).expiry("default", key.as_bytes()).await.unwrap()? {
        Expiry::In(time) => Some(time),
        Expiry::Never => Some(Duration::MAX),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_replica_tells_the_remaining_time_and_writes_keep_it() {
    let cluster = Cluster::start(&Shape::steady()).await;
    let at = cluster.url(1);
    let kv = async |args: &[&str]| run(&[&["kv"], args, &["--endpoint", &at]].concat()).await;
    let hit = ["patch", "hits", "--add", "1", "--ttl", "1h", "--keep-ttl"];
    assert_eq!(kv(&hit).await, "1\n");
    for node in cluster.ids() {
        wait_until("the time runs at the replica", async || {
            let url = format!("{}/v1/ns/default/keys/hits?read=stale", cluster.url(node));
            let response = cluster.api.request(Method::GET, &url).send().await.unwrap();
            let ms = response
                .headers()
                .get("kv-expires-in-ms")
                .map(|it| it.to_str().unwrap().parse::<u64>().unwrap());
            ms.filter(|ms| (3_000_000..3_599_000).contains(ms)).ok_or(format!("{ms:?}"))
        })
        .await;
    }
    let client = client(cluster.all_urls());
    let lease = async || {
        client.get("default", b"hits", ReadMode::default()).await.unwrap().unwrap().lease.unwrap()
    };
    let first = lease().await;
    assert_eq!(kv(&hit).await, "2\n");
    kv(&["put", "hits", "7", "--keep-ttl"]).await;
    assert_eq!(lease().await, first);
    assert!(client.lease(&first).await.unwrap().expires_in_ms.unwrap() < 3_599_500);
    assert_eq!(kv(&["patch", "hits", "--add", "1", "--ttl", "3h"]).await, "8\n");
    let left: Value = serde_json::from_str(&kv(&["ttl", "hits", "--json"]).await).unwrap();
    assert!(left["expires_in_ms"].as_u64().unwrap() > 7_200_000, "{left}");
    kv(&["put", "hits", "0"]).await;
    assert_eq!(kv(&["ttl", "hits"]).await, "never\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn ttl_and_its_lease_id_outlast_a_resharding_and_a_restart() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    let (at, sent) = (cluster.url(1), Instant::now());
    for (key, ttl) in [("long", "1h"), ("short", "4s")] {
        run(&["kv", "put", key, "v", "--ttl", ttl, "--endpoint", &at]).await;
    }
    let client = client(cluster.all_urls());
    let lease =
        client.get("default", b"long", ReadMode::default()).await.unwrap().unwrap().lease.unwrap();
    reshard(&cluster, 2).await;
    cluster.kill(1);
    cluster.restart(1);
    cluster.wait_ready(1).await;
    wait_until("the short key has expired, and the long one has aged", async || {
        let left = (remaining(&cluster, "short").await, remaining(&cluster, "long").await.unwrap());
        assert!(left.1 + sent.elapsed() >= HOUR, "the key will expire early: {left:?}");
        if left.0.is_none() && left.1 < HOUR { Ok(()) } else { Err(format!("{left:?}")) }
    })
    .await;
    assert_eq!(run(&["lease", "keys", &lease, "--endpoint", &at]).await, "default\tkey\tlong\n");
    assert_eq!(client.renew_lease(&lease).await.unwrap().ttl_ms, 3_600_000);
    assert_eq!(client.revoke_lease(&lease).await.unwrap(), 1);
    assert_eq!(remaining(&cluster, "long").await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn ttl_outlasts_mode_switches_an_import_and_a_restore() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let at = cluster.url(1);
    let cli = async |args: &[&str]| run(&[args, &["--endpoint", &at]].concat()).await;
    let check = async || {
        let left = remaining(&cluster, "session").await.unwrap();
        assert!(HOUR / 2 < left && left < 2 * HOUR, "{left:?}");
        assert_eq!(remaining(&cluster, "plain").await, Some(Duration::MAX));
    };
    cli(&["kv", "put", "plain", "v"]).await;
    cli(&["kv", "put", "session", "v", "--ttl", "1h"]).await;
    cli(&["ns", "switch", "default", "--to", "eventual", "--type", "lww", "--wait"]).await;
    cli(&["kv", "put", "session", "w", "--keep-ttl"]).await;
    check().await;
    let file = tempfile::Builder::new().suffix(".ndjson").tempfile().unwrap();
    std::fs::write(file.path(), cli(&["kv", "export"]).await).unwrap();
    cli(&["kv", "put", "session", "without a ttl"]).await;
    cli(&["kv", "import", file.path().to_str().unwrap()]).await;
    check().await;
    let dir = tempfile::tempdir().unwrap();
    let backups = dir.path().to_str().unwrap();
    cli(&["kv", "put", "short", "v", "--ttl", "2s"]).await;
    cli(&["backup", "create", backups]).await;
    wait_until("the short key has expired", async || {
        remaining(&cluster, "short").await.map_or(Ok(()), |left| Err(format!("{left:?}")))
    })
    .await;
    cli(&["backup", "restore", "--ns", "default=restored", backups]).await;
    let original = cli(&["kv", "export"]).await;
    assert!(original.contains("expires_at") && !original.contains("short"), "{original}");
    assert_eq!(cli(&["kv", "export", "--ns", "restored"]).await, original);
    cli(&["ns", "switch", "default", "--to", "linearizable", "--wait"]).await;
    check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: two nodes under full load"]
async fn bench_ttl_measures_both_nodes_and_the_expiry() {
    let dir = tempfile::tempdir().unwrap();
    let args =
        ["bench", "ttl", "--keys", "50000", "--json", "--data", dir.path().to_str().unwrap()];
    let report: TtlReport = serde_json::from_str(&run(&args).await).unwrap();
    for costs in [report.plain, report.with_ttl] {
        assert!(costs.peak_mib > 0.0 && costs.create_cpu_us > 0.0, "{report:?}");
    }
    assert!(report.expiry.keys == 5_000 && report.expiry.puts > 0, "{report:?}");
}
