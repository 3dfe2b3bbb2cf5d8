//! What the page shows when more than one node fails: not knowing is never shown as healthy.

mod network;
mod regions;

use reqwest::Method;

use super::browser::{Browser, Screen, css, role};
use super::lists::send;
use super::lost::lose;
use crate::support::api::Api;
use crate::support::cluster::{Cluster, Shape};
use network::Network;

const HEALTHY: &str = "All keys can be read and written.";

/// Opens the page of node 1, and waits until it shows a healthy cluster.
async fn open_healthy(browser: &Browser, url: &str) {
    browser.open(&format!("{url}/ui")).await;
    wait_healthy(browser).await;
}

/// The page may have warnings, for example if the disk of this machine is nearly full.
async fn wait_healthy(browser: &Browser) {
    browser.wait_text(css(".verdict"), "3 of 3").await;
    browser.wait_text(css("h1"), HEALTHY).await;
    browser.wait_none(css(".dot.critical")).await;
    assert_eq!(browser.run("return document.title").await, "Tetrarch");
}

/// Waits until the page of node 1 says that no group works, and that node 1 alone says so.
async fn wait_minority(browser: &Browser) {
    browser.wait_text(css(".problem[data-key^=no_majority]"), "have no majority").await;
    browser.wait_text(css(".verdict.critical"), "1 of 3").await;
    browser.wait_text(css("[data-key=minority]"), "no response from nodes 2 and 3").await;
    assert_eq!(browser.count(role("link", "node 2")).await, 1);
    browser.wait_none(css(".cells .leader, .cells .follower")).await;
    assert_eq!(browser.count(css(".dot.critical")).await, 1);
    assert_eq!(browser.run("return document.title").await, "Critical: Tetrarch");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: it needs Chromium and waits for the page's time limit"]
async fn page_is_marked_as_old_while_all_nodes_hang() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::default()).await;
    cluster.api.put_surely(&cluster.url(1), b"colour", "red".into()).await;
    open_healthy(&browser, &cluster.url(1)).await;
    for node in cluster.ids() {
        cluster.pause(node);
    }

    browser.wait_text(css("h1"), "The state of the cluster is not known.").await;
    let notice = browser.wait_text(css("[data-key=notice]"), "has not responded for 15 s").await;
    assert!(notice.contains(" old. Look at another node: node 2, node 3."), "{notice}");
    let link = browser.find(role("link", "node 2")).await.attr("href").await.unwrap();
    assert_eq!(link, Some(format!("{}/ui", cluster.url(2))));
    browser.wait_text(css(".live"), "not connected").await;
    browser.wait_text(role("region", "Load"), "– writes/s").await;
    assert_eq!(browser.count(css(".dot.critical, .verdict.unknown")).await, 2);
    assert_eq!(browser.run("return document.title").await, "Not connected: Tetrarch");
    browser.screenshot("frozen").await;

    // Other requests have a time limit too.
    browser.click(role("link", "Keys")).await;
    let list = browser.wait_text(role("region", "Keys"), "has not responded for 15 s").await;
    assert!(!list.contains("no keys"), "{list}");

    for node in cluster.ids() {
        cluster.resume(node);
    }
    browser.find(role("link", "colour")).await;
    browser.click(role("link", "Cluster")).await;
    wait_healthy(&browser).await;
    assert_eq!(browser.console_errors().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: it needs Chromium and waits for requests that time out"]
async fn page_reads_what_is_left_without_a_majority() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let mut cluster = Cluster::start(&Shape::default()).await;
    let url = cluster.url(1);
    cluster.api.put_surely(&url, b"colour", "red".into()).await;
    let note = lose(&cluster, "list", "milk").await;
    open_healthy(&browser, &url).await;
    browser.wait_text(css("[data-key=nnotes]"), "converged").await;
    browser.click(role("link", "Keys")).await;
    browser.click(role("link", "colour")).await;
    browser.wait_value(role("textbox", "Value"), "red").await;
    cluster.kill(2);
    cluster.kill(3);

    // What was read before is marked.
    browser.wait_text(role("region", "Keys"), "It is shown as it was at").await;
    browser.wait_text(role("region", "Key"), "It may have changed since it was loaded.").await;

    send(&cluster, Method::PUT, &note, "tea").await;
    browser.open("about:blank").await;
    browser.open(&format!("{url}/ui")).await;
    wait_minority(&browser).await;
    let row = browser.wait_text(css("[data-key=nnotes]"), "not known for nodes 2 and 3").await;
    assert!(!row.contains("converged"), "{row}");
    browser.screenshot("no-majority").await;

    browser.click(role("link", "Keys")).await;
    let list = browser.wait_text(role("region", "Keys"), "Read a stale copy").await;
    assert!(!list.contains("no keys"), "{list}");
    browser.click(role("link", "Read a stale copy")).await;
    browser.click(role("link", "colour")).await;
    browser.wait_text(css("[data-key=value]"), "red").await;
    browser.wait_text(css("[data-key=stale]"), "may lack the writes of").await;
    assert_eq!(browser.count(role("button", "Save")).await, 0);

    browser.click(role("link", "Lost writes")).await;
    browser.wait_text(css(".history li"), "milk").await;
    browser.wait_text(css(".facts"), "not known for nodes 2 and 3").await;
    browser.click(role("link", "list")).await;
    browser.wait_value(role("textbox", "Value"), "tea").await;
    browser.fill(role("textbox", "Value"), "coffee").await;
    browser.click(role("button", "Save")).await;
    browser.wait_text(css("[data-key=message]"), "Saved.").await;
    assert_eq!(send(&cluster, Method::GET, &note, "").await.text(), "coffee");

    for view in ["Leases", "Locks"] {
        browser.click(role("link", view)).await;
        let text = browser.wait_text(role("region", view), "The list is incomplete").await;
        assert!(!text.contains("There is no lease") && !text.contains("No lock"), "{text}");
    }
    assert_eq!(browser.console_errors().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: it needs Chromium and waits for requests that time out"]
async fn page_is_critical_while_only_a_minority_has_restarted() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let mut cluster = Cluster::start(&Shape::default()).await;
    cluster.api.put_surely(&cluster.url(1), b"colour", "red".into()).await;
    open_healthy(&browser, &cluster.url(1)).await;
    cluster.kill_all();
    browser.wait_text(css("h1"), "The state of the cluster is not known.").await;

    cluster.restart(1);
    browser.wait_text(css(".live"), "node 1, live").await;
    browser.wait_text(css(".verdict.critical"), "critical problem").await;
    assert_eq!(
        browser.count(css(".dot:not(.critical), .cells .leader, .cells .follower")).await,
        0
    );
    browser.screenshot("minority-restarted").await;
    browser.click(role("link", "Keys")).await;
    browser
        .wait("the page says why it has no keys", async || {
            let text = browser.wait_text(css("main"), "").await;
            assert!(!text.contains("no keys") && !text.contains("no namespace"), "{text}");
            let reasons = ["The list cannot be read", "does not know the namespaces"];
            if reasons.iter().any(|reason| text.contains(reason)) { Ok(()) } else { Err(text) }
        })
        .await;

    cluster.restart(2);
    cluster.restart(3);
    browser.find(role("link", "colour")).await;
    browser.click(role("link", "Cluster")).await;
    wait_healthy(&browser).await;
    assert_eq!(browser.console_errors().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: it needs Chromium and waits for connections that time out"]
async fn page_of_a_node_that_is_cut_off_leads_to_the_others() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let network = Network::start().await;
    open_healthy(&browser, &network.url(1)).await;
    network.cut_off_node_1(true);

    wait_minority(&browser).await;
    browser.screenshot("cut-off").await;
    let written = Api::new().put_surely(&network.url(2), b"colour", "red".into()).await;
    assert!(written.status < 300, "the others work: {}", written.text());
    browser.click(role("link", "node 2")).await;
    browser.wait_text(css(".live"), "node 2, live").await;
    browser.wait_text(css(".problem[data-key^=node_unreachable]"), "Node 1 does not answer").await;
    browser.wait_text(css(".verdict.warning"), HEALTHY).await;

    network.cut_off_node_1(false);
    open_healthy(&browser, &network.url(1)).await;
    assert_eq!(browser.console_errors().await, [""; 0]);
}
