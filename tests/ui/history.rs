//! A user compares and restores versions of a key, rolls a prefix back, and watches it.

use bytes::Bytes;
use reqwest::Method;
use serde_json::{Value, json};

use super::browser::{Browser, Screen, css, role};
use super::lists::send;
use crate::support::cluster::{Cluster, Shape};

const MESSAGE: &str = "[data-key=message]";
const FEED: &str = "[data-key=feed]";
const RESULT: &str = "[data-key=result]";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn user_restores_versions_and_rolls_a_prefix_back() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    restore_value_older_than_history(&browser, &cluster).await;
    restore_asks_about_another_deadline(&browser, &cluster).await;
    late_response_hides_no_newer_value(&browser, &cluster).await;
    restore_deleted_binary_value(&browser, &cluster).await;
    roll_prefix_back(&browser, &cluster).await;
    watch_transactions(&browser, &cluster).await;
    assert_eq!(browser.console_errors().await, [""; 0]);
}

async fn restore_value_older_than_history(browser: &Browser, cluster: &Cluster) {
    let url = cluster.url(1);
    let (spaces, key) = (format!("{url}/v1/namespaces"), format!("{url}/v1/ns/config/keys/a"));
    let good = "same\r\n<b>good</b>\r\n";
    send(cluster, Method::POST, &spaces, r#"{"name":"config","history":"0s"}"#).await;
    send(cluster, Method::PUT, &key, good).await;
    send(cluster, Method::PATCH, &format!("{spaces}/config"), r#"{"history":"1h"}"#).await;
    browser.open(&format!("{url}/ui#/keys/config?k=YQ")).await;
    browser.wait_text(css(".history"), "current").await;
    send(cluster, Method::PUT, &key, "same\r\n<b>mistake</b>\r\n").await;
    let versions = browser.wait_text(css(".history"), "mistake").await;
    assert!(versions.contains("<b>good</b>"), "{versions}");
    browser.wait_value(role("textbox", "Value"), "same\n<b>mistake</b>\n").await;

    browser.click(role("button", "Diff")).await;
    assert_eq!(browser.wait_text(css(".diff del"), "mistake").await, "- <b>mistake</b>");
    assert_eq!(browser.wait_text(css(".diff del mark"), "mistake").await, "mistake");
    assert_eq!(browser.wait_text(css(".diff ins mark"), "good").await, "good");
    assert_eq!(browser.wait_text(css(".diff ins"), "good").await, "+ <b>good</b>");
    browser.screenshot("diff").await;
    browser.click(role("button", "Restore")).await;
    browser.wait_text(css(MESSAGE), "Restored.").await;
    assert_eq!(send(cluster, Method::GET, &key, "").await.text(), good);
}

async fn restore_asks_about_another_deadline(browser: &Browser, cluster: &Cluster) {
    let key = format!("{}/v1/ns/config/keys/a", cluster.url(1));
    send(cluster, Method::PUT, &format!("{key}?ttl=1h"), "token").await;
    send(cluster, Method::PUT, &key, "permanent").await;
    // The open diff shows the new value before the list has its version.
    browser.wait_text(css(".history li:first-of-type > pre"), "permanent").await;
    browser.wait_value(role("textbox", "Value"), "permanent").await;
    browser.click(css(".history li:nth-of-type(2) [name=restore]")).await;
    let question = browser.client.get_alert_text().await.expect("the page asks");
    assert!(question.contains("never expires"), "{question}");
    browser.client.dismiss_alert().await.unwrap();
}

async fn late_response_hides_no_newer_value(browser: &Browser, cluster: &Cluster) {
    let key = format!("{}/v1/ns/config/keys/a", cluster.url(1));
    let hold_read_after_write = "const send = fetch;
        let isNext = false;
        window.fetch = async (url, options) => {
          const isHeld = isNext && options.headers.accept?.includes('entry');
          if (isHeld) window.fetch = send;
          const response = await send(url, options);
          isNext ||= options.method === 'PUT';
          if (!isHeld) return response;
          const body = await response.arrayBuffer();
          await new Promise((resolve) => (window.deliver = resolve));
          return new Response(body, response);
        };";
    browser.run(hold_read_after_write).await;
    browser.fill(role("textbox", "Value"), "older").await;
    browser.click(role("button", "Save")).await;
    let is_held = async || browser.run("return Boolean(window.deliver)").await == true;
    let held = async || is_held().await.then_some(()).ok_or("not yet".to_owned());
    browser.wait("the response is held", held).await;
    send(cluster, Method::PUT, &key, "newer").await;
    browser.wait_value(role("textbox", "Value"), "newer").await;
    let deliver = "deliver();
        for (let frame = 0; frame < 5; frame++) await new Promise(requestAnimationFrame);
        return document.querySelector('textarea').value";
    assert_eq!(browser.run(deliver).await, "newer");
}

async fn restore_deleted_binary_value(browser: &Browser, cluster: &Cluster) {
    let (url, value) = (cluster.url(1), Bytes::from_static(b"\xff\x00\xfe"));
    cluster.api.put_surely(&url, b"logo", value.clone()).await;
    cluster.api.delete(&url, b"logo").await.unwrap();
    browser.open(&format!("{url}/ui#/keys/default?q=logo")).await;
    browser.click(role("link", "History of this exact key")).await;
    browser.wait_text(css(".history"), "deleted").await;
    browser.click(role("button", "Restore")).await;
    browser.wait_text(css(MESSAGE), "Restored.").await;
    assert_eq!(cluster.api.get(&url, b"logo").await.unwrap().body, value);
}

async fn roll_prefix_back(browser: &Browser, cluster: &Cluster) {
    let url = cluster.url(1);
    let keys = ["app/a", "app/b"].map(|key| format!("{url}/v1/ns/default/keys/{key}"));
    let [first, _] = &keys;
    for key in &keys {
        send(cluster, Method::PUT, key, "good").await;
    }
    let history = format!("{url}/v1/ns/default/history?key=app/b");
    let history = send(cluster, Method::GET, &history, "").await;
    let history: Value = serde_json::from_slice(&history.body).unwrap();
    let time = history["versions"][0]["time"].as_str().unwrap();
    browser.open(&format!("{url}/ui#/keys/default?q=app/")).await;
    browser.click(role("link", "Roll back…")).await;
    browser.fill(role("textbox", "Time"), time).await;
    for key in &keys {
        send(cluster, Method::DELETE, key, "").await;
    }
    browser.click(role("button", "Preview")).await;
    browser.wait_text(css("[data-key=preview]"), "is atomic").await;
    browser.screenshot("rollback").await;

    send(cluster, Method::PUT, first, "theirs").await;
    browser.click(role("button", "Roll back 2 keys")).await;
    browser.wait_text(css(RESULT), "Nothing was changed.").await;
    for (preview, stored) in [("Preview again", "good"), ("Undo…", "theirs")] {
        browser.click(role("button", preview)).await;
        browser.click(role("button", "Roll back 2 keys")).await;
        browser.wait_text(css(RESULT), "Rolled back 2 of 2 keys.").await;
        assert_eq!(send(cluster, Method::GET, first, "").await.text(), stored);
    }
}

async fn watch_transactions(browser: &Browser, cluster: &Cluster) {
    browser.click(role("link", "Watch changes")).await;
    browser.wait_text(css(FEED), "No changes yet.").await;
    let txn = format!("{}/v1/ns/default/txn", cluster.url(1));
    for round in 1..=6 {
        let value = format!("<b>round {round}</b>");
        let put = |key| json!({ "put": format!("app/{key}"), "value": value });
        let mut puts: Vec<Value> = (0..21).map(put).collect();
        puts.push(json!({ "put": "outside", "value": value }));
        send(cluster, Method::POST, &txn, &json!({ "then": puts }).to_string()).await;
        let newest = browser.wait_text(css(".unit:first-child"), &value).await;
        assert!(newest.contains("21 changes together"), "{newest}");
        assert_eq!(newest.matches(&value).count(), 20, "{newest}");
    }
    assert_eq!(browser.count(css(".unit")).await, 5, "the oldest is dropped");
    browser.screenshot("changes").await;
    browser.click(role("link", "Stop watching")).await;
    browser.wait_none(css(FEED)).await;

    let script = "return performance.getEntriesByType('resource').map((one) => one.name)";
    let requests = browser.run(script).await.to_string();
    assert!(requests.contains("/default/keys?"), "{requests}");
    assert!(!requests.contains("snapshot="), "a snapshot can pause writes: {requests}");
}
