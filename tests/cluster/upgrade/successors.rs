//! A namespace keeps its settings in a switch there and back, and its fencing tokens rise in that, and when it is
//! created again. Both need a finalized upgrade.

use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch};

/// Runs a command line without quotes.
async fn attempt(cluster: &Cluster, line: &str) -> ProgramOutput {
    let url = cluster.url(1);
    let mut words: Vec<&str> = line.split(' ').collect();
    let end_of_flags = words.iter().position(|word| *word == "--").unwrap_or(words.len());
    words.splice(end_of_flags..end_of_flags, ["--endpoint", &url]);
    tetrarch(&words).await
}

async fn run(cluster: &Cluster, line: &str) -> String {
    let ran = attempt(cluster, line).await;
    assert!(ran.success, "{line}: {}{}", ran.stdout, ran.stderr);
    ran.stdout
}

async fn settings(cluster: &Cluster, fields: [&str; 3]) -> Value {
    let answer = cluster.api.get_path(&cluster.url(1), "/v1/namespaces/orders").await.unwrap();
    let namespace: Value = serde_json::from_slice(&answer.body).unwrap();
    json!(fields.map(|field| &namespace[field]))
}

async fn token(cluster: &Cluster) -> u64 {
    let line = "lock job --ns orders --wait 60s -- printenv TETRARCH_LOCK_TOKEN";
    run(cluster, line).await.trim().parse().unwrap()
}

pub(super) async fn create(cluster: &Cluster) {
    run(cluster, "ns create orders --ordered --history 2h --quota 100000").await;
}

pub(super) async fn assert_switch_is_refused(cluster: &Cluster) {
    let ran = attempt(cluster, "ns switch orders --to eventual --type lww").await;
    assert!(!ran.success && ran.stderr.contains("tetrarch cluster finalize"), "{ran:?}");
}

pub(super) async fn assert_settings_stay_and_tokens_rise(cluster: &Cluster) {
    let switch = async |flags| run(cluster, &format!("ns switch orders --wait {flags}")).await;
    let linearizable = async || settings(cluster, ["quota", "history", "layout"]).await;
    let eventual = async || settings(cluster, ["quota", "type", "topology"]).await;
    let mut tokens = vec![token(cluster).await];
    run(cluster, "kv put --ns orders --ttl 1h session open").await;
    for flags in ["--to eventual --type lww --topology ring", "--to eventual"] {
        switch(flags).await;
        assert_eq!(eventual().await, json!([100_000, "lww", "ring"]));
        switch("--to linearizable").await;
        assert_eq!(linearizable().await, json!([100_000, "2h", "ordered"]));
        tokens.push(token(cluster).await);
    }
    let answer = cluster.api.get_path(&cluster.url(1), "/v1/ns/orders/keys/session").await.unwrap();
    assert!(answer.headers.contains_key("kv-expires-in-ms"), "{:?}", answer.headers);
    switch("--to eventual").await;
    switch("--to linearizable --spread").await;
    assert_eq!(linearizable().await, json!([100_000, "2h", "spread"]));
    for _ in 0..4 {
        tokens.push(token(cluster).await);
        run(cluster, "ns delete orders --yes").await;
        run(cluster, "ns create orders").await;
    }
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_stay_and_tokens_rise_in_a_new_cluster() {
    let cluster = Cluster::start(&Shape::steady()).await;
    create(&cluster).await;
    assert_settings_stay_and_tokens_rise(&cluster).await;
}
