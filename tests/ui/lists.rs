//! The lists of keys, leases and locks follow the cluster, and the page offers only the writes that make sense.

use reqwest::Method;
use serde_json::Value;

use super::browser::{Browser, Screen, css, role};
use crate::support::api::{Answer, Api};
use crate::support::cluster::{Cluster, Shape};

/// Sends a request that must succeed.
pub(super) async fn send(cluster: &Cluster, method: Method, url: &str, body: &str) -> Answer {
    let answer = cluster.api.send(cluster.api.request(method, url).body(body.to_owned())).await;
    let answer = answer.unwrap();
    assert!(answer.status < 300, "{url}: {}", answer.text());
    answer
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn lists_and_name_follow_other_clients() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    let url = cluster.url(1);
    let name = r#"{"name":"<b>prod</b>"}"#;
    send(&cluster, Method::PUT, &format!("{url}/v1/cluster/name"), name).await;
    cluster.api.put_surely(&url, b"users/ada", "1".into()).await;
    browser.open(&format!("{url}/ui/#/keys/default?q=users/")).await;
    browser.find(role("link", "users/ada")).await;
    browser.wait_text(css("#top .cluster"), "<b>prod</b>").await;
    assert_eq!(browser.run("return document.title").await, "<b>prod</b> · Tetrarch");
    cluster.api.delete(&url, b"users/ada").await.unwrap();
    cluster.api.put_surely(&url, b"users/grace", "2".into()).await;
    browser.find(role("link", "users/grace")).await;
    assert_eq!(browser.count(role("link", "users/ada")).await, 0);

    browser.click(role("link", "Locks")).await;
    browser.wait_text(role("region", "Locks"), "No lock is held.").await;
    let printer = format!("{url}/v1/ns/default/locks/printer");
    let held = send(&cluster, Method::POST, &printer, r#"{"ttl":"1h","owner":"alice"}"#).await;
    let held: Value = serde_json::from_slice(&held.body).unwrap();
    let (lease, token) = (held["lease"].as_str().unwrap(), &held["token"]);
    browser.wait_text(css("table"), &format!("printer alice 0 {token} {lease}")).await;

    browser.click(role("link", "Leases")).await;
    let row = browser.wait_text(css(&format!("tr[data-key='{lease}']")), lease).await;
    assert!(row.ends_with(" 1 h 1"), "its ttl and its lock: {row}");
    send(&cluster, Method::DELETE, &format!("{url}/v1/leases/{lease}"), "").await;
    browser.wait_text(role("region", "Leases"), "There is no lease.").await;
    assert_eq!(browser.console_errors().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn page_warns_of_broken_json_and_leaves_etcd_keys_alone() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let shape = Shape { etcd_namespaces: vec!["etcd", "kubernetes"], ..Shape::one_node() };
    let cluster = Cluster::start(&shape).await;
    let url = cluster.url(1);
    for layout in ["etcd", "kubernetes"] {
        let space = format!(r#"{{"name":"{layout}","layout":"{layout}"}}"#);
        send(&cluster, Method::POST, &format!("{url}/v1/namespaces"), &space).await;
        let put = format!("{}/v3/kv/put", cluster.etcd_url(1, layout));
        // The key `a` with the value `red`.
        send(&cluster, Method::POST, &put, r#"{"key":"YQ==","value":"cmVk"}"#).await;
    }
    let put = cluster.api.request(Method::PUT, &Api::key_url(&url, b"a"));
    cluster.api.send_surely(put.header("content-type", "application/json").body("{}")).await;

    browser.open(&format!("{url}/ui#/keys/default?k=YQ")).await;
    browser.wait_value(role("textbox", "Value"), "{}").await;
    browser.fill(role("textbox", "Value"), "[1,").await;
    browser.wait_text(css("[data-key=json]"), "the value is not JSON").await;
    assert_eq!(browser.count(role("button", "Save")).await, 0);
    browser.find(role("button", "Save anyway")).await;
    browser.type_text("2]").await;
    browser.click(role("button", "Save")).await;
    browser.wait_text(css("[data-key=message]"), "Saved.").await;
    assert_eq!(cluster.api.get(&url, b"a").await.unwrap().text(), "[1,2]");

    for layout in ["etcd", "kubernetes"] {
        browser.open(&format!("{url}/ui#/keys/{layout}?k=YQ")).await;
        let why = format!("layout {layout}: its keys are written only through etcd's API");
        browser.wait_text(css("[data-key=why]"), &why).await;
        browser.wait_text(css("[data-key=value]"), "red").await;
        for offer in [role("button", "Save"), role("button", "Delete"), role("link", "New key")] {
            assert_eq!(browser.count(offer).await, 0, "{offer} in {layout}");
        }
    }
    assert_eq!(browser.console_errors().await, [""; 0]);
}
