//! Scenarios of transactions.

use serde_json::json;
use tetrarch::client::{Txn, ops};

use super::driver::Driver;
use super::ingress::{Ingress, Response};
use crate::programs::relay::Relays;
use crate::support::cluster::Cluster;

const UNACKNOWLEDGED: Response = Response(
    504,
    "application/problem+json",
    r#"{"type":"t","title":"t","status":504,"detail":"d","code":"unacknowledged","outcome":"applied",
        "request_id":"r"}"#,
);

const FORBIDDEN: Response = Response(
    403,
    "application/problem+json",
    r#"{"type":"t","title":"t","status":403,"detail":"d","code":"forbidden","outcome":"not_applied",
        "request_id":"r"}"#,
);

pub(super) async fn conditions_choose_the_branch(_: &Cluster, driver: &Driver) {
    let written = driver.call("put", json!({"key": "txn/a", "value": "1"})).await;
    let txn = json!({
        "when": [{"key": "txn/a", "etag": written["etag"]}, {"key": "txn/b", "exists": false}],
        "then": [{"op": "delete", "key": "txn/a"}, {"op": "put", "key": "txn/b", "value": "2"}],
        "otherwise": [{"op": "get", "key": "txn/a"}, {"op": "get", "key": "txn/b"}],
    });
    driver.expect("txn", txn.clone(), json!({"succeeded": true})).await;
    driver.expect("txn", txn, json!({"succeeded": false, "values": [null, "2"]})).await;
}

/// Another client writes between the read and the commit: first to a missing key, then to one that
/// exists.
pub(super) async fn conflict_runs_the_function_again(cluster: &Cluster, driver: &Driver) {
    let relays = Relays::start(cluster).await;
    driver.connect(json!({"TETRARCH_ENDPOINTS": relays.endpoints(1)})).await;
    for expected in ["101", "202"] {
        let delay = relays.delay("/txn");
        let interfere = Box::pin(async {
            let _read = delay.wait().await;
            let txn = Txn::new().then(ops::add(b"contended/b", 100));
            driver.admin.txn(driver.name, &txn).await.unwrap();
        });
        let transfer = json!({"from": "contended/a", "to": "contended/b", "amount": "1"});
        tokio::join!(driver.expect("transfer", transfer, json!(2)), interfere);
        assert_eq!(driver.stored("contended/b").await, expected);
    }
    assert_eq!(driver.stored("contended/a").await, "-2");
}

/// The client fetches the result with the same idempotency key. If it cannot, the outcome stays `applied`.
pub(super) async fn applied_transaction_is_no_plain_failure(cluster: &Cluster, driver: &Driver) {
    let ingress = Ingress::start(cluster).await;
    driver.connect(ingress.variables()).await;
    let add = json!({"op": "add", "key": "applied", "amount": "1"});
    let txn = json!({"when": [], "then": [add], "otherwise": []});
    ingress.replace("/txn", UNACKNOWLEDGED, 2);
    driver.expect("txn", txn.clone(), json!({"succeeded": true})).await;
    ingress.wait_retried("/txn").await;
    assert_eq!(driver.stored("applied").await, "1");

    ingress.replace("/txn", UNACKNOWLEDGED, 1);
    ingress.replace("/txn", FORBIDDEN, usize::MAX);
    driver.expect_error("txn", txn, json!({"code": "unacknowledged", "outcome": "applied"})).await;
    assert_eq!(driver.stored("applied").await, "2");
}
