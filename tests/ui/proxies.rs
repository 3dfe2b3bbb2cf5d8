//! The page works under the sub-path of a proxy, and a stored value never runs as a page.

use reqwest::Method;
use serde_json::json;

use super::browser::{Browser, Screen, css, role};
use crate::support::api::Api;
use crate::support::cluster::{Cluster, Shape};
use crate::support::proxy::{Kind, Proxy};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn the_page_works_under_a_sub_path() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    let Some(proxy) = Proxy::start(Kind::Nginx, &cluster).await else { return };
    cluster.api.put_surely(&cluster.url(1), b"greeting", "old".into()).await;
    browser.open(&format!("{}/#/keys/default", proxy.url)).await;
    browser.click(role("link", "greeting")).await;
    browser.wait_text(css("h1"), "greeting").await;
    browser.fill(role("textbox", "Value"), "new").await;
    browser.click(role("button", "Save")).await;
    browser.wait_text(css("[data-key=message]"), "Saved.").await;
    assert_eq!(cluster.api.get(&cluster.url(1), b"greeting").await.unwrap().text(), "new");
    assert_eq!(browser.run("return location.pathname").await, "/kv/ui");
    browser.open(&format!("{}/ui/#/leases", proxy.url)).await;
    browser.wait_text(role("region", "Leases"), "There is no lease.").await;
    assert_eq!(browser.run("return location.pathname").await, "/kv/ui");
    assert_eq!(browser.console_errors().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn a_stored_value_runs_no_script_and_has_no_origin() {
    const SCRIPT: &str = "<script>document.documentElement.id = 'ran'</script>";
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    for (kind, root, xmlns) in [
        ("text/html", "html", "http://www.w3.org/1999/xhtml"),
        ("application/xml", "html", "http://www.w3.org/1999/xhtml"),
        ("image/svg+xml", "svg", "http://www.w3.org/2000/svg"),
    ] {
        let url = Api::key_url(&cluster.url(1), kind.as_bytes());
        let put = cluster.api.request(Method::PUT, &url).header("content-type", kind);
        let value = format!(r#"<{root} xmlns="{xmlns}" id="shown">{SCRIPT}</{root}>"#);
        assert_eq!(cluster.api.send(put.body(value)).await.unwrap().status, 201);
        browser.open(&url).await;
        let found = browser.run("return [document.documentElement.id, window.origin]").await;
        assert_eq!(found, json!(["shown", "null"]), "{kind}");
    }
}
