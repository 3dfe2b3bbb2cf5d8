//! The page works without a mouse.

use bytes::Bytes;
use fantoccini::key::Key;

use super::browser::{Browser, Screen, css, role};
use crate::support::cluster::{Cluster, Shape};

/// More elements than the page has.
const STEPS_MAX: usize = 100;

/// Presses the tab key until an element has the focus.
async fn tab_to(browser: &Browser, wanted: &str) {
    let mut seen = Vec::new();
    for _ in 0..STEPS_MAX {
        browser.press(&[Key::Tab]).await;
        let focused = browser.focused().await;
        if focused == wanted {
            let outline =
                browser.run("return getComputedStyle(document.activeElement).outlineStyle");
            assert_ne!(outline.await, "none", "{wanted} shows that it has the focus");
            return;
        }
        seen.push(focused);
    }
    panic!("the tab key does not lead to {wanted}, only to {seen:#?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn page_works_by_keyboard_alone() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::steady()).await;
    cluster.wait_leaders_home(1).await;
    let url = cluster.url(1);
    cluster.api.put(&url, b"colour", Bytes::from("red")).await.unwrap();
    browser.open(&format!("{url}/ui")).await;
    browser.find(role("button", "Group 0 on node 1: leads")).await;

    browser.press(&[Key::Tab]).await;
    assert_eq!(browser.focused().await, "link \"Skip to the content\"");
    tab_to(&browser, "link \"Keys\"").await;
    browser.press(&[Key::Enter]).await;
    browser.wait_text(css("main"), "colour").await;
    browser.type_text("/").await;
    assert_eq!(browser.focused().await, "searchbox \"Search\"");
    browser.type_text("col").await;
    browser.press(&[Key::Enter]).await;
    tab_to(&browser, "link \"colour\"").await;
    browser.press(&[Key::Enter]).await;
    browser.wait_text(css("h1"), "colour").await;
    tab_to(&browser, "textbox \"Value\"").await;
    browser.press(&[Key::Control, Key::End]).await;
    browser.type_text("dish").await;
    tab_to(&browser, "button \"Save\"").await;
    browser.press(&[Key::Enter]).await;
    browser.wait_text(css("[data-key=message]"), "Saved.").await;
    assert_eq!(cluster.api.get(&url, b"colour").await.unwrap().text(), "reddish");

    tab_to(&browser, "link \"Cluster\"").await;
    browser.press(&[Key::Enter]).await;
    browser.find(role("button", "Group 0 on node 1: leads")).await;
    tab_to(&browser, "button \"Group 0 on node 1: leads\"").await;
    browser.press(&[Key::Right]).await;
    browser.press(&[Key::Down]).await;
    let cell = browser.focused().await;
    assert!(cell.starts_with("button \"Group 1 on node 2: "), "{cell}");
    browser.press(&[Key::Enter]).await;
    browser.wait_text(css("[data-key=details]"), "Group 1").await;
    assert_eq!(browser.console_errors().await, [""; 0]);
}
