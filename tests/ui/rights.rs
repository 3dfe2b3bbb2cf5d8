//! The page offers a user only what the user's token allows, keeps nothing of another user, and says if it is open.

use bytes::Bytes;
use tempfile::TempDir;

use super::browser::{Browser, Screen, css, role};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;

async fn run(args: &[&str]) -> String {
    let ran = tetrarch(args).await;
    assert!(ran.success, "{args:?}: {}{}", ran.stdout, ran.stderr);
    ran.stdout
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn read_only_user_is_offered_no_change() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    let url = cluster.url(1);
    cluster.api.put(&url, b"eu/1", Bytes::from("red")).await.unwrap();
    cluster.api.put(&url, b"us/1", Bytes::from("blue")).await.unwrap();
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let admin = dir.path().join("admin.token").display().to_string();
    run(&["auth", "require", "--endpoint", &url, "--out", &admin]).await;
    let auth = async |args: &[&str]| {
        run(&[&["auth"], args, &["--endpoint", &url, "--token-file", &admin]].concat()).await
    };
    auth(&["set-role", "--rule", "default/eu/:read", "reader"]).await;
    auth(&["set-role", "--rule", "default/eu/:read,write,delete", "writer"]).await;
    for (user, role) in [("rita", "reader"), ("will", "writer")] {
        auth(&["set-user", "--role", role, user]).await;
    }

    browser.open(&format!("{url}/ui#/keys/default")).await;
    browser.fill(role("textbox", "Token"), "wrong").await;
    browser.click(role("button", "Sign in")).await;
    browser.wait_text(css("dialog"), "does not accept this token").await;
    assert_eq!(browser.count(role("link", "eu/1")).await, 0, "nothing is shown without a token");

    let sign_in = async |user: &str| {
        let token = auth(&["create-token", "--label", "test", user]).await;
        browser.fill(role("textbox", "Token"), token.trim()).await;
        browser.click(css("dialog button[type=submit]")).await;
        browser.wait_text(css(".live"), user).await;
        browser.click(role("link", "eu/1")).await;
        browser.find(role("textbox", "Value")).await
    };
    let value = sign_in("rita").await;
    assert_eq!(value.prop("value").await.unwrap().as_deref(), Some("red"));
    assert_eq!(value.prop("readOnly").await.unwrap().as_deref(), Some("true"));
    for offer in [role("button", "Save"), role("button", "Delete"), role("link", "New key")] {
        assert_eq!(browser.count(offer).await, 0, "{offer}");
    }
    assert_eq!(browser.count(role("link", "us/1")).await, 0, "she may not read it");
    browser.screenshot("only-reading").await;

    browser.click(role("button", "Sign out")).await;
    let value = sign_in("will").await;
    assert_eq!(value.prop("readOnly").await.unwrap().as_deref(), Some("false"));
    for offer in [role("button", "Save"), role("button", "Delete"), role("link", "New key")] {
        assert_eq!(browser.count(offer).await, 1, "{offer}");
    }
    assert_eq!(browser.console_errors().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn next_user_finds_nothing_of_a_revoked_one() {
    const PAGE: &str = "const fields = [...document.querySelectorAll('input, textarea')];
        return [location.hash, document.body.innerText, ...fields.map((field) => field.value)].join()";
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    let url = cluster.url(1);
    cluster.api.put(&url, b"eu/salary", Bytes::from("hunter2")).await.unwrap();
    cluster.api.put(&url, b"us/1", Bytes::from("blue")).await.unwrap();
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let admin = dir.path().join("admin.token").display().to_string();
    run(&["auth", "require", "--endpoint", &url, "--out", &admin]).await;
    let auth = async |args: &[&str]| {
        run(&[&["auth"], args, &["--endpoint", &url, "--token-file", &admin]].concat()).await
    };
    let sign_in = async |user: &str, region: &str| {
        auth(&["set-role", "--rule", &format!("default/{region}/:read,write"), region]).await;
        auth(&["set-user", "--role", region, user]).await;
        let token = auth(&["create-token", user]).await;
        browser.fill(role("textbox", "Token"), token.trim()).await;
        browser.click(css("dialog button[type=submit]")).await;
        browser.wait_text(css(".live"), user).await;
    };
    let assert_forgotten = async || {
        let page = browser.run(PAGE).await.to_string();
        for secret in ["hunter2", "salary", "erika"] {
            assert!(!page.contains(secret), "{secret}: {page}");
        }
    };
    browser.open(&format!("{url}/ui#/keys/default")).await;
    sign_in("erika", "eu").await;
    browser.click(role("link", "eu/salary")).await;
    browser.wait_value(role("textbox", "Value"), "hunter2").await;
    let key_address = browser.run("return location.hash").await;
    browser.fill(role("textbox", "Value"), "hunter2, edited").await;

    auth(&["delete-user", "erika"]).await;
    browser.find(role("textbox", "Token")).await;
    assert_forgotten().await;
    browser.screenshot("revoked").await;

    sign_in("ursula", "us").await;
    browser.find(role("link", "us/1")).await;
    assert_forgotten().await;
    browser.run(&format!("location.hash = {key_address}")).await;
    browser.wait_text(css("main"), "salary").await;
    assert!(!browser.run(PAGE).await.to_string().contains("hunter2"), "the draft is gone");
    assert_eq!(browser.console_errors().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn every_view_says_that_the_cluster_is_open() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let flags = vec!["--insecure", "--etcd-listen=config=0.0.0.0:0"];
    let cluster = Cluster::start(&Shape { flags, ..Shape::one_node() }).await;
    let url = cluster.url(1);
    browser.open(&format!("{url}/ui")).await;
    for view in ["Keys", "Leases", "Locks", "Lost writes", "Cluster"] {
        browser.click(role("link", view)).await;
        browser.wait_text(css("nav [aria-current=page]"), view).await;
        browser.wait_text(css("header .live"), "Open to everybody").await;
    }
    browser.screenshot("open").await;

    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let admin = dir.path().join("admin.token").display().to_string();
    run(&["auth", "require", "--endpoint", &url, "--out", &admin]).await;
    browser.fill(role("textbox", "Token"), std::fs::read_to_string(&admin).unwrap().trim()).await;
    browser.click(css("dialog button[type=submit]")).await;
    browser.wait_text(css("header .live"), "No TLS").await;
    browser.wait_text(css("main"), "sees the traffic").await;
    run(&["auth", "open", "--endpoint", &url, "--token-file", &admin]).await;
    browser.wait_text(css("header .live"), "Open to everybody").await;
    assert_eq!(browser.console_errors().await, [""; 0]);
}
