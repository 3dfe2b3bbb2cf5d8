//! Scenarios in which a write takes effect and its response never arrives.
//!
//! The eventual namespaces replicate only on demand, so another node executes a retry again.

use serde_json::{Value, json};
use tetrarch::client::ReadMode;

use super::driver::Driver;
use super::leases::{LONG_TTL_MS, try_lock};
use super::setup::client;
use crate::programs::relay::Relays;
use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

const PATCH: &str = "PATCH /";

/// Runs a call, and cuts the connection of its request with this text once `applied` completes.
async fn lose_response(
    relays: &Relays,
    text: &str,
    call: impl Future<Output = Value>,
    applied: impl Future<Output = ()>,
) -> Value {
    relays.clear_log();
    let interception = relays.intercept(text);
    let cut = async {
        let _response = interception.wait().await;
        applied.await;
    };
    let (result, ()) = tokio::join!(call, cut);
    assert!(relays.answered(text).len() > 1, "{text} was not retried, and gave {result}");
    result
}

pub(super) async fn writes_count_once(cluster: &Cluster, driver: &Driver) {
    let relays = Relays::start(cluster).await;
    driver.connect(json!({"TETRARCH_ENDPOINTS": relays.endpoints(1)})).await;
    let first = driver.call("put", json!({"key": "lost", "value": "0"})).await;
    let swap = json!({"key": "lost", "value": "1", "if_match": first["etag"]});
    let transfer = json!({"from": "lost/source", "to": "lost", "amount": "1"});
    let batch = json!({"ops": [{"op": "add", "key": "lost", "amount": "1"}]});
    for (op, request, text, result, value) in [
        ("put", swap, "PUT /", json!({"replayed": true, "maybe_duplicate": false}), json!("1")),
        ("add", json!({"key": "lost", "amount": "1"}), PATCH, json!("2"), json!("2")),
        ("transfer", transfer, "\"put", json!(1), json!("3")),
        ("batch", batch, "/batch", json!([{"error": null}]), json!("4")),
        ("delete", json!({"key": "lost"}), "DELETE /", json!(true), Value::Null),
    ] {
        // The status of a batch is sent before its operations are applied.
        let applied = wait_until("the write is applied", async || {
            let stored = driver.stored("lost").await;
            if stored == value { Ok(()) } else { Err(format!("{stored} after {op}")) }
        });
        lose_response(&relays, text, driver.expect(op, request, result), applied).await;
        assert_eq!(driver.stored("lost").await, value, "after {op}");
    }
}

pub(super) async fn lock_is_acquired_once(cluster: &Cluster, driver: &Driver) {
    let relays = Relays::start(cluster).await;
    driver.connect(json!({"TETRARCH_ENDPOINTS": relays.endpoints(1)})).await;
    let text = format!("POST /v1/ns/{}/lock", driver.name);
    let acquire = driver.call("lock", try_lock("lost", LONG_TTL_MS));
    let held = lose_response(&relays, &text, acquire, async {}).await;
    driver.expect("holder", json!({"name": "lost"}), held).await;
    driver.close("lock").await;
    assert_eq!(driver.admin.lock_state(driver.name, "lost").await.unwrap().holder, None);
}

pub(super) async fn eventual_add_succeeds_without_its_node(cluster: &Cluster, driver: &Driver) {
    let namespace = driver.create_unreplicated("unreachable").await;
    let mut round = 0_u64;
    wait_until("a lost addition is retried", async || {
        round += 1;
        let mut relays = Relays::start(cluster).await;
        driver.connect(variables(&relays.endpoints(1), &namespace)).await;
        let result = lose_addition(driver, &mut relays, &round.to_string()).await?;
        assert_eq!(result, "1");
        Ok(())
    })
    .await;
    expect_counted_once(cluster, &namespace, &round.to_string()).await;
}

pub(super) async fn eventual_add_counts_once_behind_a_balancer(cluster: &Cluster, driver: &Driver) {
    let namespace = driver.create_unreplicated("balanced").await;
    let mut round = 0_u64;
    wait_until("a lost addition is retried", async || {
        round += 1;
        let (mut relays, balancer) = Relays::behind_balancer(cluster).await;
        driver.connect(variables(&balancer.url(), &namespace)).await;
        let result = lose_addition(driver, &mut relays, &round.to_string()).await?;
        assert_eq!(result, "1");
        Ok(())
    })
    .await;
    expect_counted_once(cluster, &namespace, &round.to_string()).await;
}

fn variables(endpoints: &str, namespace: &str) -> Value {
    json!({"TETRARCH_ENDPOINTS": endpoints, "TETRARCH_NS": namespace})
}

/// Loses the response of an addition, and closes the relay of its node if there is one. Returns the
/// sum, or the outcome of the call's error. Fails unless the fault and a retry at another node happened
/// within the timeout, which a busy machine can prevent.
async fn lose_addition(driver: &Driver, relays: &mut Relays, key: &str) -> Result<Value, String> {
    let interception = relays.intercept(PATCH);
    let mut add = Box::pin(driver.try_call("add", json!({"key": key, "amount": "1"})));
    let response = tokio::select! {
        response = interception.wait() => response,
        result = &mut add => return Err(format!("no response was lost: {result:?}")),
    };
    let tries = relays.answered(PATCH);
    relays.close(tries[0]);
    wait_until("the relay is closed", async || {
        let connection = tokio::net::TcpStream::connect(relays.address(tries[0])).await;
        if connection.is_err() { Ok(()) } else { Err("it is open".to_owned()) }
    })
    .await;
    drop(response);
    let result = add.await;
    if tries.len() > 1 || relays.answered(PATCH).iter().all(|node| *node == tries[0]) {
        return Err(format!("the tries at {:?} gave {result:?}", relays.answered(PATCH)));
    }
    Ok(result.unwrap_or_else(|error| error["outcome"].clone()))
}

/// Lets the nodes exchange their writes until each has those of all others, and shows the addition once.
async fn expect_counted_once(cluster: &Cluster, namespace: &str, key: &str) {
    let nodes = cluster.ids();
    wait_until("the addition counts once at all nodes", async || {
        let mut counts = Vec::new();
        for to in &nodes {
            let node = client(vec![cluster.url(*to)]);
            for from in nodes.iter().filter(|from| *from != to) {
                node.ask_pass(namespace, *from).await.unwrap();
            }
            let duplicates = node.duplicates(namespace, key.as_bytes(), None, None).await.unwrap();
            let found = node.get(namespace, key.as_bytes(), ReadMode::Usual).await.unwrap();
            counts
                .push(found.filter(|_| !duplicates.duplicates.is_empty()).map(|entry| entry.value));
        }
        let is_once = counts.iter().all(|count| count.as_ref().is_some_and(|count| count == "1"));
        if is_once { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
}
