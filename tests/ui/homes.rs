//! The page shows regions and homes, and names the home that is unavailable.

use super::browser::{Browser, Screen, css};
use crate::homes::health::{cut_off, run, wait_until_eu_can_be_lost};
use crate::homes::start_with;
use crate::support::cluster::Shape;

const HOMES: &str = "[aria-label='Regions and homes']";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn page_names_the_home_that_is_cut_off() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let shape = Shape { flags: vec!["--lab-seed", "1"], groups: Some(1), ..Shape::default() };
    let cluster = start_with(&["eu/a", "eu/b", "eu/c", "us", "ap"], shape).await;
    run(&cluster, 4, "ns create orders --home eu --read-zones us").await;
    browser.open(&format!("{}/ui", cluster.url(4))).await;
    browser.wait_text(css(HOMES), "its loss stops 1 home").await;
    browser.wait_text(css(HOMES), "orders available eu us").await;
    browser.screenshot("homes").await;

    wait_until_eu_can_be_lost(&cluster).await;
    cut_off(&cluster, &[1, 2]).await;
    browser.wait_text(css(".problems"), "Namespace orders in zone eu is unavailable").await;
    browser.wait_text(css(HOMES), "1 of 3 reachable").await;
    browser.wait_text(css(HOMES), "orders unavailable").await;
    browser.set_screen(Screen::NARROW).await;
    browser.screenshot("homes-cut-off").await;
    let hidden =
        "const page = document.documentElement; return page.scrollWidth - page.clientWidth";
    assert_eq!(browser.run(hidden).await, 0, "nothing is cut off");
    assert_eq!(browser.console_errors().await, [""; 0]);
}
