//! Keys of eventual namespaces: their siblings, their changes, their TTLs and the types of their fields.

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

async fn patch(cluster: &Cluster, key: &str, operation: &'static str) {
    let request = cluster.api.request(Method::PATCH, key).body(operation);
    let answer =
        cluster.api.send_surely(request.header("content-type", "application/kv-op+json")).await;
    assert!(answer.status < 300, "{operation}: {}", answer.text());
}

/// Types a value, saves it, and waits for a message.
async fn save(browser: &Browser, text: &str, message: &str) {
    browser.fill(role("textbox", "Value"), text).await;
    browser.wait_none(css("[data-key=message]")).await;
    browser.click(role("button", "Save")).await;
    browser.wait_text(css("[data-key=message]"), message).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn saved_map_keeps_its_types_and_digits() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    let (url, space) = (cluster.url(1), r#"{"name":"users","mode":"eventual","type":"map"}"#);
    send(&cluster, Method::POST, &format!("{url}/v1/namespaces"), space).await;
    let key = format!("{url}/v1/ns/users/keys/ada");
    let increment = r#"{"fields":{"a.logins":{"add":5},"friends":{"set_add":["x"]}}}"#;
    patch(&cluster, &key, increment).await;
    patch(&cluster, &key, r#"{"fields":{"id":{"put":9007199254740993},"old":{"put":1}}}"#).await;
    browser.open(&format!("{url}/ui#/keys/users")).await;
    browser.click(role("link", "ada")).await;
    browser.wait_text(css("[data-key=types]"), "Counters: a.logins. Sets: friends.").await;
    browser.screenshot("map").await;

    for (text, message) in [
        (r#"{"a":{"logins":5.5}}"#, "the field a.logins is a counter"),
        (r#"{"friends":[1]}"#, "the field friends is a set"),
        (r#"{"friends":[]}"#, "keeps no empty set"),
        (r#"{"id":1,"id":2}"#, "the same name twice"),
    ] {
        save(&browser, text, message).await;
    }
    let plain = r#""id":9007199254740992,"n.o":null,"sum":[1234567.123456789012345678,2.50]}"#;
    let typed = format!(r#"{{"__proto__":"a:b","a":{{"logins":6}},"friends":["y"],{plain}"#);
    save(&browser, &typed, "Saved.").await;
    assert_eq!(send(&cluster, Method::GET, &key, "").await.text(), typed);
    patch(&cluster, &key, increment).await;
    let incremented = typed.replace(r#"6},"friends":["#, r#"11},"friends":["x","#);
    browser.wait_value(role("textbox", "Value"), &incremented).await;
    assert_eq!(browser.console_errors().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn saving_changes_no_line_end_and_no_content_type() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    let (url, space) = (cluster.url(1), r#"{"name":"notes","mode":"eventual","type":"mv"}"#);
    send(&cluster, Method::POST, &format!("{url}/v1/namespaces"), space).await;
    let key = format!("{url}/v1/ns/notes/keys/mixed");
    for value in ["a\r\nb\nc", "d\r\ne\nf"] {
        cluster.api.send_surely(cluster.api.request(Method::PUT, &key).body(value)).await;
    }
    browser.open(&format!("{url}/ui#/keys/notes")).await;
    browser.click(role("link", "mixed")).await;
    browser.find(css("button[type=submit].first:disabled")).await;
    browser.wait_value(role("textbox", "One value instead of these"), "").await;
    browser.fill(role("textbox", "One value instead of these"), "g\nh").await;
    browser.click(role("button", "Save")).await;
    browser.wait_text(css("[data-key=message]"), "Saved.").await;
    let stored = send(&cluster, Method::GET, &key, "").await;
    assert_eq!(stored.text(), "g\nh");
    assert_eq!(stored.header("content-type"), Some("application/octet-stream"));
}
