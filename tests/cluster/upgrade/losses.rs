//! A node that release 0.2.0 has filled by a state sync lacks the records of lost writes, until an upgraded
//! node sends them.

use reqwest::Method;
use tetrarch::wire::{LossTotals, NamespaceCreate};

use super::clients::client;
use super::{RELEASE_0_2_0, change, older_binary};
use crate::support::api::Answer;
use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::wait_until;

const LOG_FLAG: &str = "--eventual-log-kib=24";
const LOSSES: u64 = 5;
/// Writes of 1 KiB: several times the log.
const FILLER: u64 = 100;

async fn put(cluster: &Cluster, node: u64, key: &str, context: Option<&str>) -> Answer {
    let url = format!("{}/v1/ns/notes/keys/{key}?ack=3", cluster.url(node));
    let mut request = cluster.api.request(Method::PUT, &url).body("x".repeat(1024));
    if let Some(context) = context {
        request = request.header("kv-context", context);
    }
    let answer = cluster.api.send_surely(request).await;
    assert!(answer.problem().is_none(), "{}", answer.text());
    answer
}

async fn get(cluster: &Cluster, node: u64, path: &str) -> Result<String, String> {
    let answer = cluster.api.get_path(&cluster.url(node), path).await;
    answer.map(|answer| answer.text()).map_err(|no_response| format!("{no_response:?}"))
}

async fn wait_lost(cluster: &Cluster, node: u64, lost: u64) {
    wait_until(&format!("node {node} lists {lost} lost writes"), async || {
        let text = get(cluster, node, "/v1/ns/notes/conflicts/totals").await?;
        let totals = serde_json::from_str::<LossTotals>(&text);
        if totals.is_ok_and(|totals| totals.lost == lost) { Ok(()) } else { Err(text) }
    })
    .await;
}

async fn wait_trimmed(cluster: &Cluster, node: u64) {
    wait_until(&format!("node {node} has trimmed its log"), async || {
        let text = get(cluster, node, "/metrics").await?;
        let value = |name: &str| {
            let line = text.lines().find(|line| line.starts_with(name))?;
            line.rsplit(' ').next()?.parse::<u64>().ok()
        };
        match (value("tetrarch_eventual_ops{"), value("tetrarch_eventual_log_bytes{")) {
            (Some(FILLER..), Some(bytes)) if bytes < FILLER * 1024 / 2 => Ok(()),
            other => Err(format!("operations and bytes: {other:?}")),
        }
    })
    .await;
}

async fn wait_state(cluster: &Cluster, state: &str) {
    wait_until(&format!("the namespace is {state}"), async || {
        let text = get(cluster, 1, "/v1/ns/notes/convergence").await?;
        if text.contains(&format!("\"{state}\"")) { Ok(()) } else { Err(text) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: builds release 0.2.0"]
async fn upgraded_node_sends_the_lost_writes_that_an_older_one_lacks() {
    let Some(older) = older_binary(RELEASE_0_2_0) else { return };
    let shape = Shape { program: Some(older), flags: vec![LOG_FLAG], ..Shape::default() };
    let mut cluster = Cluster::start(&shape).await;
    let wanted = NamespaceCreate {
        name: "notes".to_owned(),
        mode: Some("eventual".to_owned()),
        data_type: Some("lww".to_owned()),
        ..NamespaceCreate::default()
    };
    client(cluster.all_urls(), false).create_namespace(&wanted).await.unwrap();
    cluster.wait_converged("notes").await;
    for key in (0..LOSSES).map(|number| format!("key-{number}")) {
        let first = put(&cluster, 1, &key, None).await;
        put(&cluster, 1, &key, None).await;
        put(&cluster, 2, &key, Some(first.header("kv-context").unwrap())).await;
    }
    for _ in 0..FILLER {
        put(&cluster, 1, "filler", None).await;
    }
    for node in cluster.ids() {
        wait_lost(&cluster, node, LOSSES).await;
        wait_trimmed(&cluster, node).await;
    }
    cluster.join(4, 1, &[LOG_FLAG]);
    wait_state(&cluster, "diverged").await;
    wait_lost(&cluster, 4, 0).await;

    change(&mut cluster, 1, None).await;
    wait_lost(&cluster, 4, LOSSES).await;
    wait_state(&cluster, "converged").await;
    let path = "/v1/ns/notes/conflicts";
    assert_eq!(get(&cluster, 4, path).await.unwrap(), get(&cluster, 1, path).await.unwrap());
}
