//! Texts of users that look like markup stay texts.

use fantoccini::key::Key;
use reqwest::Method;

use super::browser::{Browser, Screen, css, role};
use super::lost::lose;
use crate::support::api::Api;
use crate::support::cluster::{Cluster, Shape};

const KEY: &str = r#"<img src=x onerror="window.hit=1">"#;
const VALUE: &str = r#"</textarea><script>window.hit=2</script><b>"bold"</b> &amp; ${1}"#;
const TYPE: &str = r#"text/plain; x="<img src=x onerror=window.hit=3>""#;

/// Fails if a text of the test was read as markup.
async fn check(browser: &Browser, at: &str) {
    let script = "return [window.hit ?? null, \
                  document.querySelectorAll('main img, main b, main script, #top img').length]";
    assert_eq!(browser.run(script).await, serde_json::json!([null, 0]), "{at}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn markup_in_keys_and_values_stays_text() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::steady()).await;
    let url = cluster.url(1);
    lose(&cluster, KEY, VALUE).await;
    let key = Api::key_url(&url, KEY.as_bytes());
    for value in [VALUE, "later"] {
        let request = cluster.api.request(Method::PUT, &key).header("content-type", TYPE);
        let wrote = cluster.api.send(request.body(value)).await.unwrap();
        assert!(wrote.status < 300, "{}", wrote.text());
    }

    browser.open(&format!("{url}/ui#/keys/default")).await;
    browser.click(role("link", KEY)).await;
    browser.wait_text(css("h1"), KEY).await;
    browser.wait_text(css(".facts"), TYPE).await;
    browser.wait_text(css(".history"), VALUE).await;
    browser.fill(role("textbox", "Value"), VALUE).await;
    browser.click(role("button", "Save")).await;
    browser.wait_text(css("[data-key=message]"), "Saved.").await;
    assert_eq!(cluster.api.get(&url, KEY.as_bytes()).await.unwrap().text(), VALUE);
    check(&browser, "a key with its value and history").await;

    browser.fill(role("searchbox", "Search"), KEY).await;
    browser.press(&[Key::Enter]).await;
    browser.find(role("link", KEY)).await;
    check(&browser, "a search").await;

    browser.click(role("link", "Lost writes")).await;
    let loss = browser.wait_text(css(".history li"), VALUE).await;
    assert!(loss.contains(KEY), "{loss}");
    check(&browser, "a lost write").await;

    // A link from somebody else can name any namespace.
    for view in ["keys", "lost"] {
        let name = "%3Cimg%20src%3Dx%20onerror%3Dwindow.hit%3D4%3E";
        browser.open(&format!("{url}/ui#/{view}/{name}?q={name}")).await;
        browser.find(css("main [role=alert]")).await;
        check(&browser, "a name in the address").await;
    }
    assert_eq!(browser.console_errors().await, [""; 0]);
}
