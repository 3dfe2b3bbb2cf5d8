//! What the page shows while nodes fail: leaders move, and a dead node needs its operator.

use super::browser::{Browser, Screen, css, role};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn page_shows_failover_and_a_dead_node() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let mut cluster = Cluster::start(&Shape::default()).await;
    let view = cluster.wait_leaders_home(1).await;
    let led = view.groups.iter().find(|group| group.leader == Some(3));
    let group = led.expect("node 3 leads a group").id;
    browser.open(&format!("{}/ui", cluster.url(1))).await;
    browser.wait_text(css("h1"), "All keys can be read and written.").await;
    let leads = format!("Group {group} on node 3: leads");
    browser.find(role("button", &leads)).await;
    let events = role("list", "Events");
    let groups = format!("Groups\n{}", view.groups.len() - 1);
    browser.wait_text(css(".verdict"), &groups).await;
    // Once the graph has this write, node 1 has also seen the leaders.
    cluster.api.put_surely(&cluster.url(1), b"colour", "red".into()).await;
    let latency = css("path.latency[d^=M]");
    browser.find(latency).await;

    cluster.kill(3);
    let dead = css(".problem[data-key^=node_unreachable]");
    let text = browser.wait_text(dead, "Node 3 does not answer").await;
    let parts = ["since", "Effect", "What to do", "Start the node"];
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    let moved = format!("leads group {group} (was node 3)");
    browser.wait_text(events, &moved).await;
    browser
        .find(role("button", &format!("Group {group} on node 3: the node is unreachable")))
        .await;
    browser.wait_text(role("region", "Load"), "No data from node 3").await;
    browser.screenshot("dead-node").await;

    cluster.restart(3);
    browser.find(role("button", &leads)).await;
    browser.wait_none(dead).await;
    browser.wait_text(css("h1"), "All keys can be read and written.").await;

    let drained = tetrarch(&["cluster", "drain", "2", "--endpoint", &cluster.url(1)]).await;
    assert!(drained.success, "{}", drained.stderr);
    browser.wait_text(css(".problem[data-key^=node_drained]"), "cluster undrain 2").await;
    browser.wait_text(css("main"), "· drained\nleads 0 groups").await;
    browser.screenshot("drained-node").await;

    // The node that serves the page dies itself.
    cluster.kill(1);
    let notice = browser.wait_text(css("[data-key=notice]"), "Look at another node").await;
    assert!(notice.contains("This page shows the state of"), "{notice}");
    browser.screenshot("no-connection").await;
    cluster.restart(1);
    browser.wait_text(css(".live"), "node 1, live").await;

    // The range, the events and the graphs survive that restart and a reload.
    browser.click(role("button", "1 hour")).await;
    let address = browser.run("return location.href").await;
    browser.open("about:blank").await;
    browser.open(address.as_str().unwrap()).await;
    browser.find(css("svg[aria-label^='Latency in the last 1 h']")).await;
    browser.find(latency).await;
    browser.wait_text(events, "node 3 is unreachable, as seen by node").await;
    assert_eq!(browser.console_errors().await, [""; 0]);
}
