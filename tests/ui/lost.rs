//! Lost writes of eventual namespaces: a user finds one and restores it.

use reqwest::Method;

use super::browser::{Browser, Screen, css, role};
use crate::support::api::{Answer, Api};
use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::wait_until;

async fn send(cluster: &Cluster, method: Method, url: &str, seen: &str, body: &str) -> Answer {
    let request = cluster.api.request(method, url).header("content-type", "application/json");
    let request = if seen.is_empty() { request } else { request.header("kv-context", seen) };
    let answer = cluster.api.send(request.body(body.to_owned())).await.unwrap();
    assert!(answer.status < 300, "{url}: {}", answer.text());
    answer
}

/// Creates the eventual namespace `notes`, where a value of a key is lost to another client.
/// Returns the URL of the key.
pub(super) async fn lose(cluster: &Cluster, key: &str, value: &str) -> String {
    let (base, body) = (cluster.url(1), r#"{"name":"notes","mode":"eventual","type":"lww"}"#);
    send(cluster, Method::POST, &format!("{base}/v1/namespaces"), "", body).await;
    let url = Api::key_url(&base, key.as_bytes()).replace("/default/", "/notes/");
    send(cluster, Method::PUT, &url, "", "first").await;
    let read = send(cluster, Method::GET, &url, "", "").await;
    let seen = read.header("kv-context").unwrap();
    // Both clients have seen only the first value.
    send(cluster, Method::PUT, &url, seen, value).await;
    send(cluster, Method::PUT, &url, seen, "bread").await;
    for node in cluster.ids() {
        let totals = format!("{}/v1/ns/notes/conflicts/totals", cluster.url(node));
        wait_until(&format!("node {node} knows that the loss is final"), async || {
            let answer = cluster.api.get_path(&totals, "").await;
            let totals = answer.map_err(|no_response| format!("{no_response:?}"))?.text();
            if totals.contains(r#""lost":1,"#) { Ok(()) } else { Err(totals) }
        })
        .await;
    }
    url
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn user_restores_a_lost_write() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::steady()).await;
    let key = lose(&cluster, "list", "milk").await;
    browser.open(&format!("{}/ui", cluster.url(2))).await;
    browser.click(role("link", "Lost writes")).await;
    let loss = browser.wait_text(css(".history li"), "milk").await;
    assert!(loss.contains("list"), "{loss}");
    browser.wait_text(css(".current"), "bread").await;
    browser.click(role("button", "Restore")).await;
    let asked = browser.wait_text(css(".history li"), "replaces the current value").await;
    assert!(asked.contains("bread"), "the user sees what would be replaced: {asked}");
    browser.click(role("button", "Replace it")).await;
    browser.wait_text(css(".history li"), "Restored").await;
    browser.wait_text(css(".current"), "milk").await;
    browser.screenshot("restored").await;
    browser.click(role("link", "list")).await;
    browser.wait_value(role("textbox", "Value"), "milk").await;
    let restored = send(&cluster, Method::GET, &key, "", "").await.text();
    assert_eq!(restored, "milk");
    assert_eq!(browser.console_errors().await, [""; 0]);
}
