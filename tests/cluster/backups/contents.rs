//! The commands for backups count what a restore brings back, in namespaces of both modes.

use reqwest::Method;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;

async fn run(args: &[&str]) -> String {
    let ran = tetrarch(args).await;
    assert!(ran.success, "{args:?}: {}{}", ran.stdout, ran.stderr);
    ran.stdout + &ran.stderr
}

#[tokio::test(flavor = "multi_thread")]
async fn counts_have_eventual_data_and_no_unfinished_restore() {
    let cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::one_node() }).await;
    let (at, place) = (cluster.url(1), cluster.node(1).data_dir.with_extension("place"));
    let place = place.to_str().unwrap();
    let ask = async |method, path: &str, body: Value| {
        let request = cluster.api.request(method, &format!("{at}/v1/{path}"));
        let answer = cluster.api.send(request.body(body.to_string())).await.unwrap();
        assert!(answer.status < 300, "{path}: {}", answer.text());
        serde_json::from_str::<Value>(&answer.text()).unwrap_or_default()
    };
    ask(Method::POST, "namespaces", json!({"name": "e", "mode": "eventual", "type": "lww"})).await;
    let source = json!({"backup": "b", "namespace": "old", "steps": 1});
    let targets = json!({"namespaces": [{"namespace": {"name": "half"}, "source": source}]});
    let begun = ask(Method::POST, "restores", targets).await;
    let alias = format!("{}half", begun["prefix"].as_str().unwrap());
    for (namespace, key) in [("default", "a"), ("default", "b"), ("e", "c"), (&alias, "d")] {
        ask(Method::PUT, &format!("ns/{namespace}/keys/{key}"), json!(1)).await;
    }
    let both = "2 keys plus 1 eventual namespace of ";
    let created = run(&["backup", "create", place, "--endpoint", &at]).await;
    assert!(created.contains(both), "{created}");
    for command in ["list", "verify"] {
        let said = run(&["backup", command, place]).await;
        assert!(said.contains(both), "{said}");
    }
    let listed = tetrarch(&["backup", "list", "--json", place]).await.stdout;
    let listed = &serde_json::from_str::<Value>(&listed).unwrap()["backups"][0];
    assert_eq!((&listed["rows"], &listed["contents"]["linearizable_keys"]), (&json!(3), &json!(2)));
    let restored = run(&["backup", "restore", "--ns", "e=copy", place, "--endpoint", &at]).await;
    assert!(restored.contains(": 1 eventual namespace of "), "{restored}");
}
