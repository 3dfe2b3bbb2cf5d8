//! Scenarios in which mirrors, watches and leases outlast what no node has declared permanent.

use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::access::create_token;
use super::driver::Driver;
use super::ingress::{Ingress, Response};
use super::leases::SHORT_TTL_MS;
use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

const PAGE: &str = "<html>\n<body>Sign in</body>\n</html>\n";

/// What proxies send instead of a node's response.
const FOREIGN: [Response; 9] = [
    Response(404, "text/plain", "404 page not found\n"),
    Response(400, "text/html", PAGE),
    Response(401, "application/json", r#"{"code":"unauthenticated","message":"Sign in"}"#),
    Response(403, "application/problem+json", r#"{"title":"Forbidden","status":403}"#),
    Response(410, "text/plain", ""),
    Response(200, "text/html", PAGE),
    Response(200, "application/json", "{\"status\":\"starting\"}\n"),
    Response(200, "application/x-ndjson", PAGE),
    Response(302, "text/html", PAGE),
];

/// Each response of the proxy meets a mirror, a watch and a lease of its own, whose handles are also their prefixes.
pub(super) async fn streams_and_leases_outlast_a_proxy(cluster: &Cluster, driver: &Driver) {
    let ingress = Ingress::start(cluster).await;
    driver.connect(ingress.variables()).await;
    let mut cases = Vec::new();
    for (number, response) in FOREIGN.into_iter().enumerate() {
        let [mirror, watch, lease] =
            ["mirrored", "watched", "leased"].map(|kind| format!("{kind}{number}"));
        let granted = driver.call("lease", json!({"as": lease, "ttl_ms": SHORT_TTL_MS})).await;
        let renewal = format!("{}/renew", granted["id"].as_str().unwrap());
        ingress.replace(&renewal, response, 1);
        driver.call("mirror", json!({"as": mirror, "prefix": mirror})).await;
        ingress.replace(&mirror, response, usize::MAX);
        open_watch(driver, &watch, &watch).await;
        ingress.replace(&watch, response, 1);
        cases.push((mirror, watch, lease, renewal));
    }
    for (mirror, watch, ..) in &cases {
        ingress.wait_retried(mirror).await;
        wait_status(driver, mirror, |status| {
            status["is_stale"] == true && status["error"].is_string()
        })
        .await;
        ingress.restore(mirror);
        put(driver, driver.name, mirror).await;
        put(driver, driver.name, watch).await;
    }
    for (mirror, watch, lease, renewal) in &cases {
        expect_current(driver, mirror, mirror).await;
        driver.expect("next", json!({"on": watch, "count": 1}), json!([{"key": watch}])).await;
        ingress.wait_retried(watch).await;
        ingress.wait_retried(renewal).await;
        driver.expect("alive", json!({"on": lease}), json!(true)).await;
    }
    // The leases are revoked through the proxy.
    driver.close_all().await;
}

pub(super) async fn mirror_waits_for_its_namespace(_: &Cluster, driver: &Driver) {
    let namespace = format!("{}-late", driver.name);
    driver.connect(json!({"TETRARCH_NS": namespace})).await;
    driver.call("mirror", json!({"as": "mirror", "prefix": "late", "wait": false})).await;
    expect_stale(driver, "mirror", "namespace_not_found").await;
    driver.create_namespace(json!({"name": namespace})).await;
    put(driver, &namespace, "late").await;
    expect_current(driver, "mirror", "late").await;
}

pub(super) async fn streams_wait_for_a_new_token(_: &Cluster, driver: &Driver) {
    let file = NamedTempFile::new().unwrap();
    let old = create_token(driver).await;
    let new = create_token(driver).await;
    std::fs::write(file.path(), old.token).unwrap();
    driver.connect(json!({"TETRARCH_TOKEN_FILE": file.path()})).await;
    let key = "own/late";
    driver.call("mirror", json!({"as": "mirror", "prefix": key})).await;
    open_watch(driver, "watch", key).await;
    driver.admin.revoke_token(&old.id).await.unwrap();
    expect_stale(driver, "mirror", "unauthenticated").await;
    std::fs::write(file.path(), new.token).unwrap();
    put(driver, driver.name, key).await;
    expect_current(driver, "mirror", key).await;
    driver.expect("next", json!({"on": "watch", "count": 1}), json!([{"key": key}])).await;
}

/// Opens a watch of a prefix without keys, and waits until it has a cursor.
async fn open_watch(driver: &Driver, handle: &str, prefix: &str) {
    driver.call("watch", json!({"as": handle, "prefix": prefix, "initial": true})).await;
    driver.expect("next", json!({"on": handle, "count": 1}), json!([{"type": "synced"}])).await;
}

async fn put(driver: &Driver, namespace: &str, key: &str) {
    Box::pin(driver.admin.put(namespace, key.as_bytes(), "new".into())).await.unwrap();
}

async fn wait_status(driver: &Driver, mirror: &str, is_wanted: impl Fn(&Value) -> bool) {
    wait_until(&format!("{mirror} has the wanted status"), async || {
        let status = driver.call("status", json!({"on": mirror})).await;
        is_wanted(&status).then_some(()).ok_or_else(|| status.to_string())
    })
    .await;
}

async fn expect_stale(driver: &Driver, mirror: &str, code: &str) {
    wait_status(driver, mirror, |status| *status == json!({"is_stale": true, "error": code})).await;
}

/// Waits until a mirror is connected, and has the key that [`put`] has written.
async fn expect_current(driver: &Driver, mirror: &str, key: &str) {
    wait_status(driver, mirror, |status| *status == json!({"is_stale": false, "error": null}))
        .await;
    driver.call("snapshots", json!({"on": mirror, "key": key, "value": "new"})).await;
}
