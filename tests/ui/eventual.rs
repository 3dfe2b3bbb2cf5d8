//! Keys of eventual namespaces: their siblings, their changes and their TTLs.

use reqwest::Method;

use super::browser::{Browser, Screen, css, role};
use super::lists::send;
use crate::support::cluster::{Cluster, Shape};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn user_finds_siblings_and_sets_a_ttl() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    let (url, space) = (cluster.url(1), r#"{"name":"carts","mode":"eventual","type":"mv"}"#);
    send(&cluster, Method::POST, &format!("{url}/v1/namespaces"), space).await;
    let [single, double] = ["single", "double"].map(|key| format!("{url}/v1/ns/carts/keys/{key}"));
    for key in [&single, &double] {
        send(&cluster, Method::PUT, key, "first").await;
    }
    let read = send(&cluster, Method::GET, &double, "").await;
    for value in ["milk", "bread"] {
        let put = cluster.api.request(Method::PUT, &double).body(value);
        cluster.api.send_surely(put.header("kv-context", read.header("kv-context").unwrap())).await;
    }
    browser.open(&format!("{url}/ui#/keys/carts")).await;
    browser.click(role("link", "single")).await;
    for (field, text, expires) in
        [("TTL", "1h", true), ("Value", "tea", true), ("TTL", "none", false)]
    {
        browser.fill(role("textbox", field), text).await;
        browser.wait_none(css("[data-key=message]")).await;
        browser.click(role("button", "Save")).await;
        browser.wait_text(css("[data-key=message]"), "Saved.").await;
        let stored = send(&cluster, Method::GET, &single, "").await;
        assert_eq!(stored.header("kv-expires-in-ms").is_some(), expires, "{field}: {text}");
        let facts = browser.wait_text(css(".facts"), stored.header("etag").unwrap()).await;
        assert_eq!(facts.contains("Expires"), expires, "{facts}");
    }

    browser.click(role("link", "Watch changes")).await;
    browser.wait_text(css("[data-key=feed]"), "Watching.").await;
    send(&cluster, Method::PUT, &format!("{url}/v1/ns/carts/keys/third"), "jam").await;
    browser.wait_text(css(".feed"), "third jam").await;

    browser.click(css("[name=siblings]")).await;
    browser.wait_none(role("link", "single")).await;
    browser.click(role("link", "double")).await;
    browser.wait_text(css(".versus"), "bread").await;
    let read = cluster.api.send(cluster.api.request(Method::GET, &double)).await.unwrap();
    let put = cluster.api.request(Method::PUT, &double).body("merged");
    cluster.api.send_surely(put.header("kv-context", read.header("kv-context").unwrap())).await;
    browser.wait_value(role("textbox", "Value"), "merged").await;
    assert_eq!(browser.console_errors().await, [""; 0]);
}
