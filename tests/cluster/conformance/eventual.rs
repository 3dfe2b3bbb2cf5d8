//! Scenarios of eventual namespaces, and of sessions in both modes.

use serde_json::{Value, json};

use super::driver::{Driver, SHORT_TIMEOUT_MS};
use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

const SESSION_KEYS: [&str; 6] = ["s/1", "s/2", "s/3", "s/4", "s/5", "s/6"];

pub(super) async fn siblings_are_resolved(_: &Cluster, driver: &Driver) {
    let namespace = driver.create_eventual("mv", "mv").await;
    driver.connect(json!({"TETRARCH_NS": namespace})).await;
    driver.expect("resolve", json!({"key": "k"}), Value::Null).await;
    driver.call("put", json!({"key": "k", "value": "old"})).await;
    let old = driver.call("get", json!({"key": "k"})).await;
    for value in ["b", "a"] {
        let put = json!({"key": "k", "value": value, "context": old["context"]});
        driver.expect("put", put, json!({"maybe_duplicate": false})).await;
    }
    let entry = driver.expect("get", json!({"key": "k"}), json!({"value": null})).await;
    assert!([json!(["a", "b"]), json!(["b", "a"])].contains(&entry["siblings"]), "{entry}");
    driver.expect("resolve", json!({"key": "k"}), json!("a,b")).await;
    driver.expect("get", json!({"key": "k"}), json!({"value": "a,b", "siblings": []})).await;
}

pub(super) async fn counters_and_sets_change(_: &Cluster, driver: &Driver) {
    let counters = driver.create_eventual("counter", "counter").await;
    driver.connect(json!({"TETRARCH_NS": counters})).await;
    driver.expect("add", json!({"key": "k", "amount": "5"}), json!("5")).await;
    driver.expect("add", json!({"key": "k", "amount": "-7"}), json!("-2")).await;

    let sets = driver.create_eventual("set", "set").await;
    driver.connect(json!({"TETRARCH_NS": sets})).await;
    driver.call("set_add", json!({"key": "k", "members": ["a", "b"]})).await;
    driver.call("set_remove", json!({"key": "k", "members": ["a"]})).await;
    driver.expect("get", json!({"key": "k"}), json!({"value": r#"["b"]"#})).await;
}

pub(super) async fn session_covers_concurrent_writes(cluster: &Cluster, driver: &Driver) {
    let request = json!({"on": "session", "keys": SESSION_KEYS});
    session_covers(cluster, driver, "add_each", &request).await;
}

pub(super) async fn session_covers_a_batch(cluster: &Cluster, driver: &Driver) {
    let ops = SESSION_KEYS.map(|key| json!({"op": "add", "key": key, "amount": "1"}));
    session_covers(cluster, driver, "batch", &json!({"on": "session", "ops": ops})).await;
}

/// Writes at node 1, and reads with the session's token at node 2: in a linearizable namespace, and
/// in an eventual one whose writes reach node 2 only on demand.
async fn session_covers(cluster: &Cluster, driver: &Driver, op: &str, request: &Value) {
    for is_eventual in [false, true] {
        let suffix = op.replace('_', "-");
        let name = if is_eventual {
            driver.create_unreplicated(&suffix).await
        } else {
            let name = format!("{}-{suffix}-linearizable", driver.name);
            driver.create_namespace(json!({"name": name})).await;
            name
        };
        let at = |node: u64| {
            json!({
                "TETRARCH_ENDPOINTS": cluster.url(node),
                "TETRARCH_ENDPOINTS_ONLY": "1",
                "TETRARCH_NS": name,
            })
        };
        driver.connect(at(1)).await;
        driver.call("session", json!({"as": "session"})).await;
        driver.call(op, request.clone()).await;
        let token = driver.call("session_token", json!({"on": "session"})).await;
        assert!(token.is_string(), "{op} gave the session no token in {name}");
        if is_eventual {
            expect_session_behind(driver, &at(2), &token).await;
            super::setup::client(vec![cluster.url(2)]).ask_pass(&name, 1).await.unwrap();
        }
        driver.connect(at(2)).await;
        driver.call("session", json!({"as": "session", "token": token})).await;
        for key in SESSION_KEYS {
            driver.expect("get", session_read(key), json!({"value": "1"})).await;
        }
    }
}

/// Asserts that a node lacks the session's writes, and that the session does not read there.
async fn expect_session_behind(driver: &Driver, node: &Value, token: &Value) {
    driver.connect(node.clone()).await;
    driver.expect("get", json!({"key": SESSION_KEYS[0]}), Value::Null).await;
    driver.connect_with_timeout(node.clone(), SHORT_TIMEOUT_MS).await;
    driver.call("session", json!({"as": "session", "token": token})).await;
    wait_until("the node's refusal arrives within the timeout", async || {
        let read = driver.try_call("get", session_read(SESSION_KEYS[0])).await;
        let error = read.expect_err("the session has read at a node that lacks its writes");
        if error["code"] == "session_behind" { Ok(()) } else { Err(error.to_string()) }
    })
    .await;
}

fn session_read(key: &str) -> Value {
    json!({"on": "session", "key": key, "read": "session"})
}
