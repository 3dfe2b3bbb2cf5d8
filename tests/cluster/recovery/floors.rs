//! Revisions and fencing tokens grow over a recovery from a directory that is older than a restore.

use reqwest::Method;
use serde_json::Value;

use crate::recovery::forgetful::copy;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;

const NAMESPACES: [&str; 3] = ["default", "queue", "later"];

async fn run(args: &[&str]) {
    let ran = tetrarch(args).await;
    assert!(ran.success, "{args:?}: {}{}", ran.stdout, ran.stderr);
}

/// Returns a new fencing token and a new revision of each namespace, and leaves no key.
async fn numbers(cluster: &Cluster, lock: &str) -> Vec<u64> {
    let ask = async |method, path: String, body: &'static str| {
        let request = cluster.api.request(method, &format!("{}/v1/ns/{path}", cluster.url(1)));
        let answer = cluster.api.send(request.body(body)).await.unwrap();
        assert!(answer.status < 300, "{path}: {}", answer.text());
        serde_json::from_str::<Value>(&answer.text()).unwrap_or_default()
    };
    let mut numbers = Vec::new();
    for name in NAMESPACES {
        let held = ask(Method::POST, format!("{name}/locks/{lock}"), r#"{"ttl":"60s"}"#).await;
        let put = r#"{"then":[{"put":"k","value":"1"}]}"#;
        let txn = ask(Method::POST, format!("{name}/txn"), put).await;
        ask(Method::DELETE, format!("{name}/keys/k"), "").await;
        numbers.extend([&held["token"], &txn["revision"]].map(|number| number.as_u64().unwrap()));
    }
    numbers
}

#[tokio::test(flavor = "multi_thread")]
async fn numbers_stay_above_a_restore_that_the_directory_lacks() {
    let mut cluster = Cluster::start(&Shape { groups: Some(2), ..Shape::one_node() }).await;
    let (at, dir) = (cluster.url(1), cluster.node(1).data_dir.clone());
    let [old, new, place] = ["old", "new", "place"].map(|name| dir.with_extension(name));
    let place = place.to_str().unwrap();
    run(&["ns", "create", "queue", "--ordered", "--endpoint", &at]).await;
    cluster.kill_all();
    copy(&dir, &old);
    cluster.restart(1);
    cluster.wait_ready(1).await;
    run(&["ns", "create", "later", "--endpoint", &at]).await;
    run(&["backup", "create", place, "--endpoint", &at]).await;
    run(&["backup", "restore", place, "--endpoint", &at]).await;
    let before = numbers(&cluster, "before").await;
    cluster.kill_all();

    let (from, to) = (old.to_str().unwrap(), new.to_str().unwrap());
    run(&["recover", "--yes", "--from", from, "--data-dir", to]).await;
    cluster.continue_with(1, &new);
    cluster.wait_ready(1).await;
    let at = cluster.url(1);
    run(&["ns", "create", "later", "--endpoint", &at]).await;
    let after = numbers(&cluster, "after").await;
    assert!(after.iter().min() > before.iter().max(), "{before:?}, then {after:?}");

    run(&["backup", "restore", place, "--endpoint", &at]).await;
    let last = numbers(&cluster, "last").await;
    assert!(last.iter().min() > after.iter().max(), "{after:?}, then {last:?}");
}
