//! Scenarios of single keys, scans and batches.

use serde_json::{Value, json};

use super::driver::{Driver, each, latin1, refused};
use crate::support::cluster::Cluster;
use crate::support::proxy::{Kind, Proxy};

const HOUR_MS: u64 = 3_600_000;

/// Returns keys that URL parsers, proxies or text decoders tend to change, in order.
fn odd_keys() -> Vec<String> {
    let texts = [".", "..", "a//b", "/", "a/../b", "%2F", "+ ?#", "a\\b", "\0", "\u{feff}a", "é😀"];
    let mut keys = texts.map(|text| latin1(text.as_bytes())).to_vec();
    keys.extend([latin1(&[0xff]), "k".repeat(4096)]);
    keys.sort();
    keys
}

pub(super) async fn any_key_works_also_behind_nginx(cluster: &Cluster, drivers: &[Driver]) {
    let proxy = Proxy::start(Kind::UsualNginx, cluster).await;
    let url = proxy.as_ref().map_or_else(|| cluster.url(1), |proxy| proxy.url.clone());
    each(drivers, |driver| any_key_works(driver, &url)).await;
}

/// Needs the driver's namespace to be empty.
async fn any_key_works(driver: &Driver, url: &str) {
    driver.connect(json!({"TETRARCH_ENDPOINTS": url, "TETRARCH_ENDPOINTS_ONLY": "1"})).await;
    driver.call("watch", json!({"as": "watch", "prefix": ""})).await;
    let keys = odd_keys();
    let entries = Vec::from_iter(keys.iter().map(|key| json!({"key": key, "value": key})));
    for (key, entry) in keys.iter().zip(&entries) {
        driver.call("put", entry.clone()).await;
        assert_eq!(driver.stored(key).await, json!(key));
        driver.expect("get", json!({"key": key}), entry.clone()).await;
        driver.expect("next", json!({"on": "watch", "count": 1}), json!([entry])).await;
    }
    driver.expect("scan", json!({"prefix": ""}), json!(entries)).await;
    let gets: Value = keys.iter().map(|key| json!({"op": "get", "key": key})).collect();
    let txn = json!({"when": [], "then": gets, "otherwise": []});
    driver.expect("txn", txn, json!({"values": keys})).await;
    let values = keys.iter().map(|key| json!({"value": key, "error": null})).collect();
    driver.expect("batch", json!({"ops": gets}), values).await;
    for key in &keys {
        driver.expect("delete", json!({"key": key}), json!(true)).await;
    }
    driver.expect("count", json!({"prefix": ""}), json!(0)).await;
    driver.expect_error("put", json!({"key": "", "value": "x"}), refused("argument")).await;
}

pub(super) async fn values_keep_their_bytes(_: &Cluster, driver: &Driver) {
    driver.expect("get", json!({"key": "bytes"}), Value::Null).await;
    driver.expect("delete", json!({"key": "bytes"}), json!(false)).await;
    for value in [String::new(), latin1(&Vec::from_iter(0..=u8::MAX))] {
        let entry = json!({"key": "bytes", "value": value});
        driver.call("put", entry.clone()).await;
        assert_eq!(driver.stored("bytes").await, value);
        driver.expect("scan", json!({"prefix": "bytes"}), json!([entry])).await;
        driver.expect("get", json!({"key": "bytes"}), entry).await;
    }
    driver.connect(json!({"TETRARCH_NS": "missing"})).await;
    driver
        .expect_error("get", json!({"key": "bytes"}), json!({"code": "namespace_not_found"}))
        .await;
}

pub(super) async fn conditions_guard_writes(_: &Cluster, driver: &Driver) {
    let create = json!({"key": "cas", "value": "1", "if_absent": true});
    let etag = driver.call("put", create.clone()).await["etag"].clone();
    driver.expect_error("put", create, refused("precondition_failed")).await;
    driver.expect("get", json!({"key": "cas"}), json!({"etag": etag})).await;
    let swap =
        json!({"key": "cas", "value": "2", "if_match": etag, "idempotency_key": driver.name});
    for replayed in [false, true] {
        driver.expect("put", swap.clone(), json!({"replayed": replayed})).await;
    }
    let late = json!({"key": "cas", "value": "3", "if_match": etag});
    driver.expect_error("put", late, refused("precondition_failed")).await;
    let late = json!({"key": "cas", "if_match": etag});
    driver.expect_error("delete", late, refused("precondition_failed")).await;
    assert_eq!(driver.stored("cas").await, "2");
}

pub(super) async fn patches_keep_all_digits(_: &Cluster, driver: &Driver) {
    let large = ((1_u64 << 53) + 1).to_string();
    driver.expect("add", json!({"key": "large", "amount": large}), json!(large)).await;
    let equal = json!({"key": "large", "compare": "eq", "amount": large});
    let subtract = json!({"op": "add", "key": "large", "amount": format!("-{large}")});
    let txn = json!({"when": [equal], "then": [subtract], "otherwise": []});
    driver.expect("txn", txn, json!({"succeeded": true})).await;
    assert_eq!(driver.stored("large").await, "0");
    driver.call("merge", json!({"key": "document", "patch": {"a": 1, "b": 2}})).await;
    let patch = json!({"key": "document", "patch": {"a": null}});
    driver.expect("merge", patch, json!(r#"{"b":2}"#)).await;
    let add = json!({"key": "document", "amount": "1"});
    driver.expect_error("add", add, refused("patch_conflict")).await;
}

pub(super) async fn ttl_is_set_kept_and_removed(_: &Cluster, driver: &Driver) {
    driver.expect("ttl", json!({"key": "ttl"}), Value::Null).await;
    for (op, request) in [
        ("put", json!({"key": "ttl", "value": "1", "ttl_ms": HOUR_MS})),
        ("put", json!({"key": "ttl", "value": "2", "keep_ttl": true})),
        ("add", json!({"key": "ttl", "amount": "1", "keep_ttl": true, "ttl_ms": 9 * HOUR_MS})),
    ] {
        driver.call(op, request).await;
        let left = driver.call("ttl", json!({"key": "ttl"})).await;
        assert!(left.as_u64().is_some_and(|ms| ms.abs_diff(HOUR_MS) < HOUR_MS / 2), "{left}");
    }
    driver.call("put", json!({"key": "ttl", "value": "4"})).await;
    driver.expect("ttl", json!({"key": "ttl"}), json!(-1)).await;
}

pub(super) async fn ttl_changes_without_the_value(_: &Cluster, driver: &Driver) {
    let key = json!({"key": "session"});
    driver.expect("set_ttl", json!({"key": "session", "ttl_ms": HOUR_MS}), Value::Null).await;
    let first = driver.call("put", json!({"key": "session", "value": "ada"})).await;
    let extend = json!({"key": "session", "ttl_ms": HOUR_MS, "if_match": first["etag"]});
    let extended = driver.call("set_ttl", extend.clone()).await;
    driver.expect_error("set_ttl", extend, refused("precondition_failed")).await;
    driver.expect("get", key.clone(), json!({"value": "ada", "etag": extended["etag"]})).await;
    let left = driver.call("ttl", key.clone()).await;
    assert!(left.as_u64().is_some_and(|ms| ms.abs_diff(HOUR_MS) < HOUR_MS / 2), "{left}");
    driver.call("set_ttl", json!({"key": "session", "ttl_ms": null})).await;
    driver.expect("ttl", key, json!(-1)).await;
    assert_eq!(driver.stored("session").await, "ada");
}

pub(super) async fn scan_follows_its_pages(_: &Cluster, driver: &Driver) {
    let entries = Vec::from_iter((0..5).map(|n| json!({"key": format!("page/{n}"), "value": "x"})));
    for entry in &entries {
        driver.call("put", entry.clone()).await;
    }
    driver.expect("scan", json!({"prefix": "page/", "page_size": 2}), json!(entries)).await;
    let last = json!({"prefix": "page/", "page_size": 2, "reverse": true, "limit": 3});
    driver.expect("scan", last, entries.into_iter().rev().take(3).collect()).await;
    driver.expect("count", json!({"prefix": "page/"}), json!(5)).await;
    driver.expect("delete_prefix", json!({"prefix": "page/"}), json!(5)).await;
    driver.expect("scan", json!({"prefix": "page/"}), json!([])).await;
}

pub(super) async fn rollback_restores_a_version(_: &Cluster, driver: &Driver) {
    for value in ["good", "bad"] {
        driver.call("put", json!({"key": "config", "value": value})).await;
    }
    driver.call("delete", json!({"key": "config"})).await;
    let expected = json!([{"type": "delete", "value": null}, {"value": "bad"}, {"value": "good"}]);
    let versions = driver.expect("history", json!({"key": "config"}), expected).await;
    let good = json!({"key": "config", "version": versions[2]["id"]});
    driver.expect("get", good.clone(), json!({"value": "good"})).await;
    driver.expect("rollback", good, json!([{"key": "config"}])).await;
    assert_eq!(driver.stored("config").await, "good");
}

pub(super) async fn batch_has_a_result_for_each_operation(_: &Cluster, driver: &Driver) {
    let ops = json!([
        {"op": "put", "key": "batch", "value": "text"},
        {"op": "add", "key": "batch", "amount": "1"},
        {"op": "delete", "key": "batch"},
        {"op": "get", "key": "batch"},
        {"op": "add", "key": "batch", "amount": "2"},
        {"op": "get", "key": "batch"},
    ]);
    let results = json!([
        {"error": null},
        {"error": refused("patch_conflict")},
        {"error": null},
        {"error": null, "value": null},
        {"error": null},
        {"error": null, "value": "2"},
    ]);
    driver.expect("batch", json!({"ops": ops}), results).await;
}
