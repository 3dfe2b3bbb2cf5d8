//! The page offers a user only what the user's token allows.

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
