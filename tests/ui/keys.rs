//! What a user does with keys on the page.

use bytes::Bytes;
use fantoccini::key::Key;

use super::browser::{Browser, Screen, css, role};
use crate::support::cluster::{Cluster, Shape};

/// The message after a change.
const MESSAGE: &str = "[data-key=message]";

async fn put(cluster: &Cluster, key: &str, value: &'static str) {
    let wrote = cluster.api.put(&cluster.url(1), key.as_bytes(), Bytes::from(value)).await;
    assert!(wrote.as_ref().is_ok_and(|answer| answer.status < 300), "{wrote:?}");
}

async fn get(cluster: &Cluster, key: &str) -> String {
    cluster.api.get(&cluster.url(3), key.as_bytes()).await.unwrap().text()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn user_creates_finds_and_changes_a_key() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::steady()).await;
    put(&cluster, "users/ada", "first").await;
    browser.open(&format!("{}/ui#/keys/default", cluster.url(2))).await;
    browser.click(role("link", "New key")).await;
    browser.fill(role("textbox", "Key"), "users/grace").await;
    browser.fill(role("textbox", "Value"), "hopper").await;
    browser.click(role("button", "Save")).await;
    browser.wait_text(css("h1"), "users/grace").await;

    browser.fill(role("searchbox", "Search"), "users/g").await;
    browser.press(&[Key::Enter]).await;
    browser.find(role("link", "users/grace")).await;
    assert_eq!(browser.count(role("link", "users/ada")).await, 0, "the search left it out");
    browser.click(role("link", "users/grace")).await;
    browser.fill(role("textbox", "Value"), "Grace Hopper").await;
    browser.click(role("button", "Save")).await;
    browser.wait_text(css(MESSAGE), "Saved.").await;
    assert_eq!(get(&cluster, "users/grace").await, "Grace Hopper");
    browser.wait_text(css(".history"), "hopper").await;

    browser.click(role("button", "Delete")).await;
    browser.client.accept_alert().await.expect("the page asks before it deletes");
    browser.wait_text(css(MESSAGE), "Deleted.").await;
    assert!(get(&cluster, "users/grace").await.contains("key_not_found"));
    assert_eq!(browser.console_errors().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn user_resolves_a_conflicting_edit() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::steady()).await;
    put(&cluster, "stock", "ten").await;
    browser.open(&format!("{}/ui#/keys/default", cluster.url(1))).await;
    browser.click(role("link", "stock")).await;
    for (theirs, choice, stored) in
        [("eleven", "Keep the current value", "eleven"), ("twelve", "Replace it with mine", "nine")]
    {
        browser.fill(role("textbox", "Value"), "nine").await;
        put(&cluster, "stock", theirs).await;
        let conflict = css("[data-key=conflict]");
        let text = browser.wait_text(conflict, "Another client has changed this key").await;
        assert!(text.contains(theirs) && text.contains("nine"), "it shows both values: {text}");
        let save = browser.find(role("button", "Save")).await;
        assert!(!save.is_enabled().await.unwrap(), "the user has to decide first");
        assert_eq!(get(&cluster, "stock").await, theirs, "nothing was overwritten");
        browser.click(role("button", choice)).await;
        browser
            .wait("the decision has taken effect", async || {
                let value = browser.value(role("textbox", "Value")).await?;
                let found = get(&cluster, "stock").await;
                let is_open = browser.count(conflict).await > 0;
                let is_done = found == stored && value == stored && !is_open;
                if is_done { Ok(()) } else { Err(format!("stored: {found}, shown: {value}")) }
            })
            .await;
    }
    assert_eq!(browser.console_errors().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn late_write_is_not_saved() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::steady()).await;
    put(&cluster, "stock", "ten").await;
    // Without a history the page does not hear of changes while the user types.
    let url = format!("{}/v1/namespaces", cluster.url(1));
    let request = cluster.api.request(reqwest::Method::POST, &url);
    let quiet = r#"{"name":"quiet","history":"0s"}"#;
    let request = request.header("content-type", "application/json").body(quiet);
    assert_eq!(cluster.api.send(request).await.unwrap().status, 201);
    let key = format!("{}/v1/ns/quiet/keys/stock", cluster.url(1));
    let write = async |value: &'static str| {
        let request = cluster.api.request(reqwest::Method::PUT, &key).body(value);
        assert!(cluster.api.send(request).await.unwrap().status < 300);
    };
    write("ten").await;
    browser.open(&format!("{}/ui#/keys/quiet", cluster.url(1))).await;
    browser.click(role("link", "stock")).await;
    browser.fill(role("textbox", "Value"), "nine").await;
    write("eleven").await;
    browser.click(role("button", "Save")).await;
    browser.wait_text(css(MESSAGE), "another client has changed this key").await;
    browser.wait_text(css("[data-key=conflict]"), "eleven").await;
    let stored = cluster.api.send(cluster.api.request(reqwest::Method::GET, &key)).await;
    assert_eq!(stored.unwrap().text(), "eleven");
    assert_eq!(browser.console_errors().await, [""; 0]);
}
