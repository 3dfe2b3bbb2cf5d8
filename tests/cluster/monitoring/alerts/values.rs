//! The metrics of watches, quotas, the process and readiness have the right values, in both formats.

use std::time::{SystemTime, UNIX_EPOCH};

use reqwest::Method;
use serde_json::{Value, json};

use super::fill_namespace;
use super::scrape::Scrape;
use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::wait_until;

/// Waits until a series of node 1 has a value.
async fn wait_for(cluster: &Cluster, series: &str, value: f64) {
    let has = async || Scrape::of(cluster, 1).await?.has(series, value);
    wait_until(&format!("{series} is {value}"), has).await;
}

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_quotas_and_the_process_are_measured() {
    let before = now().floor();
    let cluster = Cluster::start(&Shape::one_node()).await;
    let (api, url) = (&cluster.api, cluster.url(1));
    let first = Scrape::of(&cluster, 1).await.unwrap();
    let release = format!("tetrarch_build_info{{version=\"{}\"}}", env!("CARGO_PKG_VERSION"));
    first.has(&release, 1.0).unwrap();
    first.has("tetrarch_watches", 0.0).unwrap();
    assert!((before..=now()).contains(&first.sum("process_start_time_seconds").unwrap()));
    assert!(first.sum("process_resident_memory_bytes").unwrap() > 1e6);
    let (open, most) = (first.sum("process_open_fds"), first.sum("process_max_fds"));
    assert!((4.0..most.unwrap()).contains(&open.unwrap()));

    fill_namespace(&cluster, json!({"name": "small", "quota": 5_000})).await;
    let used = wait_until("the namespace has a size", async || {
        let answer = api.get_path(&url, "/v1/namespaces/small").await.unwrap();
        let bytes = serde_json::from_slice::<Value>(&answer.body).unwrap()["bytes"].as_f64();
        bytes.filter(|bytes| *bytes > 0.0).ok_or_else(|| answer.text())
    })
    .await;
    wait_for(&cluster, "tetrarch_namespace_quota_used_bytes{namespace=\"small\"}", used).await;
    wait_for(&cluster, "tetrarch_namespace_quota_bytes", 5_000.0).await;

    let watch = || api.request(Method::GET, &format!("{url}/v1/ns/default/watch")).send();
    let watches = [watch().await.unwrap(), watch().await.unwrap()];
    wait_for(&cluster, "tetrarch_watches", 2.0).await;
    wait_for(&cluster, "tetrarch_limit_used{limit=\"watches\"}", 2.0).await;
    let scrape = Scrape::of(&cluster, 1).await.unwrap();
    assert!(scrape.sum("tetrarch_limit_used{limit=\"connections\"}").unwrap() >= 1.0);
    let grant = api.request(Method::POST, &format!("{url}/v1/leases"));
    api.send(grant.body(r#"{"ttl":"1h"}"#)).await.unwrap();
    wait_for(&cluster, "tetrarch_limit_used{limit=\"leases\"}", 1.0).await;
    drop(watches);
    wait_for(&cluster, "tetrarch_watches", 0.0).await;

    let cpu = |scrape: &Scrape| scrape.sum("process_cpu_seconds_total").unwrap();
    assert!(cpu(&Scrape::of(&cluster, 1).await.unwrap()) > cpu(&first));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_clients_that_refuse_openmetrics_get_classic_text() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    for (accept, is_classic) in [
        ("*/*", false),
        ("application/json", false),
        ("application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5", false),
        ("text/plain;version=0.0.4;q=1,*/*;q=0.1", false),
        ("text/plain", true),
        ("text/plain;version=0.0.4", true),
        ("application/openmetrics-text;q=0,*/*", true),
    ] {
        let request = cluster.api.request(Method::GET, &format!("{}/metrics", cluster.url(1)));
        let answer = cluster.api.send(request.header("accept", accept)).await.unwrap();
        let (text, format) = (answer.text(), answer.header("content-type").unwrap());
        let (begin, counter) = if is_classic {
            ("text/plain; version=0.0.4", "# TYPE tetrarch_waits_total counter\n")
        } else {
            ("application/openmetrics-text; version=1.0.0", "# TYPE tetrarch_waits counter\n")
        };
        assert!(format.starts_with(begin) && text.contains(counter), "{accept}: {format}");
        assert_eq!(text.ends_with("# EOF\n"), !is_classic, "{accept}");
        Scrape(text).has("tetrarch_ready", 1.0).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_restarts_alone_reports_what_it_lacks() {
    let mut cluster = Cluster::start(&Shape::default()).await;
    // A clean stop leaves the catalog on disk; `outages` has the case of a crash.
    cluster.terminate_all().await;
    cluster.restart(1);
    let scrape = wait_until("node 1 has tried to reach the others", async || {
        let scrape = Scrape::of(&cluster, 1).await?;
        scrape.has("tetrarch_peer_connected{peer=\"3\"}", 0.0).map(|()| scrape)
    })
    .await;
    assert_eq!(scrape.values("tetrarch_group_has_leader"), [0.0; 4]);
    scrape.has("tetrarch_groups", 4.0).unwrap();
    scrape.has("tetrarch_ready", 0.0).unwrap();
    scrape.has("tetrarch_serves{requests=\"linearizable\"}", 0.0).unwrap();
}
