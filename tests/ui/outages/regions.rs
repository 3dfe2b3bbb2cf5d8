//! The pages of a region that is cut off, from both sides, and the age of a state that a busy node sends.

use reqwest::Method;
use serde_json::{Value, json};

use crate::homes::health::{cut_off, run, wait_for_status, wait_until_eu_can_be_lost};
use crate::homes::start_with;
use crate::support::cluster::{Cluster, Shape};
use crate::ui::browser::{Browser, Screen, css, role};
use crate::ui::lists::send;

const ZONES: [&str; 9] = ["eu/a", "eu/b", "eu/c", "us/a", "us/b", "us/c", "ap/a", "ap/b", "ap/c"];

/// Grants a lease in a home, or a shared one, and returns its id.
async fn grant(cluster: &Cluster, home: Option<&str>) -> String {
    let mut settings = json!({"ttl": "1h"});
    if let Some(name) = home {
        settings["near"] = json!({"ns": name});
    }
    let url = format!("{}/v1/leases", cluster.url(4));
    let request = cluster.api.request(Method::POST, &url).json(&settings);
    let granted = cluster.api.send_surely(request).await;
    let granted: Value = serde_json::from_slice(&granted.body).unwrap();
    granted["id"].as_str().unwrap().to_owned()
}

/// What the pages of one side show.
struct Side<'a> {
    node: u64,
    title: &'a str,
    /// The home that it serves.
    served: &'a str,
    /// The home of the other side.
    away: &'a str,
    /// The leases that it can read.
    leases: &'a [&'a str],
}

async fn check_side(browser: &Browser, cluster: &Cluster, side: &Side<'_>, picture: &str) {
    let Side { node, title, served, away, leases } = side;
    browser.open("about:blank").await;
    browser.open(&format!("{}/ui", cluster.url(*node))).await;
    let homes = format!("Served here: home {served}. Not served here: home {away}.");
    let problem = browser.wait_text(css(".problem[data-key^=region_unreachable]"), &homes).await;
    assert!(problem.contains(title) && problem.contains("/livez"), "{problem}");
    browser.wait_text(css("h1"), "1 critical problem.").await;
    browser.wait_none(css(".problem[data-key^=node_unreachable], .problem[data-key^=home_]")).await;
    let homes = role("region", "Regions and homes");
    browser.wait_text(homes, &format!("{away} unavailable from here")).await;
    let row = format!("[data-key=n{away}]");
    browser.wait_text(css(&row), "not known not known not known not known").await;
    browser.wait_text(role("region", "Load"), "Requests per second, at least").await;
    browser.screenshot(&format!("region-{picture}")).await;

    browser.click(role("link", "Leases")).await;
    browser.wait_text(css("[data-key=missing]"), "The list is incomplete.").await;
    for lease in *leases {
        browser.wait_text(role("region", "Leases"), lease).await;
    }
    browser.screenshot(&format!("region-{picture}-leases")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: it needs Chromium and waits until nine nodes notice a partition"]
async fn cut_off_region_is_one_problem_on_both_sides() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    browser.set_screen(Screen { height: 2_800, ..Screen::WIDE }).await;
    let shape = Shape { flags: vec!["--lab-seed", "1"], groups: Some(2), ..Shape::default() };
    let mut cluster = start_with(&ZONES, shape).await;
    run(&cluster, 4, "ns create orders --home eu").await;
    run(&cluster, 4, "ns create carts --home us").await;
    wait_until_eu_can_be_lost(&cluster).await;
    let in_eu = grant(&cluster, Some("orders")).await;
    let in_us = grant(&cluster, Some("carts")).await;
    let shared = grant(&cluster, None).await;

    cut_off(&cluster, &[1, 2, 3]).await;
    let title = "Region eu does not answer";
    let outside =
        Side { node: 4, title, served: "carts", away: "orders", leases: &[&in_us, &shared] };
    check_side(&browser, &cluster, &outside, "outside").await;
    let title = "Region eu reaches no other region";
    let inside = Side { node: 1, title, served: "orders", away: "carts", leases: &[&in_eu] };
    check_side(&browser, &cluster, &inside, "inside").await;

    // A restart would end the cuts of its node, so the other regions stop instead.
    cluster.kill_all();
    for node in 1..=3 {
        cluster.restart(node);
    }
    for node in 1..=3 {
        wait_for_status(&cluster, &cluster.url(node), "/readyz?ns=orders", 200).await;
    }
    check_side(&browser, &cluster, &inside, "restarted").await;
    assert_eq!(browser.console_errors().await, [""; 0]);
}

/// Makes the page take every state for nine seconds older than the node says.
const AGE_STATES: &str = "const parse = JSON.parse; JSON.parse = (text) => { const doc = parse(text); \
    if (Number.isInteger(doc.age_ms)) doc.age_ms += 9000; return doc; }";

/// Makes the page get a page with one lease and a cursor, and then an error.
const FAIL_SECOND_PAGE: &str = "const real = fetch; window.fetch = async (url, options) => { \
    if (!url.includes('/v1/leases')) return real(url, options); \
    if (url.includes('cursor')) return Response.json({detail: 'group 2 is away'}, {status: 503}); \
    return Response.json({...await (await real(url, options)).json(), next: 'second'}); }";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: it needs Chromium"]
async fn page_shows_the_age_of_its_state_and_the_pages_that_it_has() {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let cluster = Cluster::start(&Shape::one_node()).await;
    let url = cluster.url(1);
    send(&cluster, Method::POST, &format!("{url}/v1/leases"), r#"{"ttl":"1h"}"#).await;
    browser.open(&format!("{url}/ui")).await;
    browser.wait_text(css(".live"), "node 1, live").await;
    browser.run(AGE_STATES).await;
    let text = browser.wait_text(css(".live"), " s old").await;
    assert!(!text.contains("live"), "{text}");

    browser.run(FAIL_SECOND_PAGE).await;
    browser.click(role("link", "Leases")).await;
    let rest = "The rest of the list cannot be read: group 2 is away.";
    browser.wait_text(role("region", "Leases"), rest).await;
    assert_eq!(browser.count(css("[data-key=rows] tr[data-key]")).await, 1);
    assert_eq!(browser.console_errors().await, [""; 0]);
}
