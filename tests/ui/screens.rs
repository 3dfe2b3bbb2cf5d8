//! The page on each kind of screen.

use super::browser::{Browser, Screen, css, role};
use crate::support::cluster::{Cluster, Shape};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn page_fits_each_screen_and_colour_scheme() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::with_default_groups()).await;
    browser.open(&format!("{}/ui", cluster.url(1))).await;
    browser.find(css("path.reads")).await;
    let screens = [
        ("wide", Screen::WIDE),
        ("wide-dark", Screen::WIDE.dark()),
        ("narrow", Screen::NARROW),
        ("narrow-dark", Screen::NARROW.dark()),
    ];
    for (name, screen) in screens {
        browser.set_screen(screen).await;
        for view in ["Cluster", "Keys", "Leases", "Locks", "Lost writes"] {
            browser.click(role("link", view)).await;
            browser.wait_text(css("nav [aria-current=page]"), view).await;
            browser.screenshot(&format!("{name}-{view}")).await;
            let hidden =
                "const page = document.documentElement; return page.scrollWidth - page.clientWidth";
            assert_eq!(browser.run(hidden).await, 0, "{view} on {name}: nothing is cut off");
            let cut = "return [...document.querySelectorAll('.table')].filter((it) => it.scrollWidth > it.clientWidth).length";
            assert_eq!(browser.run(cut).await, 0, "{view} on {name}: no table is cut off");
        }
        let dark = browser.run("return matchMedia('(prefers-color-scheme: dark)').matches").await;
        assert_eq!(dark, screen.is_dark);
    }
    assert_eq!(browser.console_errors().await, [""; 0]);
}
