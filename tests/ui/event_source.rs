//! The pages of `docs/guides/watches.md` follow keys through a restart, a lost quorum and a lost history.

use serde_json::{Value, json};
use tetrarch::wire::TokenRequest;
use tetrarch_testkit::fault_proxy::{Action, FaultProxy, Filter, Side};

use super::browser::{Browser, Screen};
use crate::keys::transactions::client;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch_with;

const GUIDE: &str = include_str!("../../docs/guides/watches.md");

/// Answers each request with an empty page.
struct EmptyPage;

impl Filter for EmptyPage {
    async fn filter(&mut self, _: Side, _: Vec<u8>) -> Action {
        Action::ReplyAndClose(
            b"HTTP/1.0 200 OK\r\ncontent-type: text/html\r\n\r\n<p>flags".to_vec(),
        )
    }
}

async fn shows(browser: &Browser, script: &str, expected: Value) {
    let look = async || {
        let found = browser.run(&format!("return {script}")).await;
        if found == expected { Ok(()) } else { Err(found.to_string()) }
    };
    browser.wait(&format!("{script} is {expected}"), look).await;
}

/// Runs the first script of the guide, or with a token the second, in a page of another origin.
async fn survives(has_token: bool) {
    let Some(browser) = Browser::start(Screen::WIDE).await else { return };
    let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let target = unused.local_addr().unwrap().to_string();
    let page = FaultProxy::start(move |_| (target.clone(), EmptyPage)).await.unwrap();
    let flags = vec!["--cors-origins", page.url().leak()];
    let mut cluster = Cluster::start(&Shape { groups: Some(1), flags, ..Shape::default() }).await;
    let mut variables = vec![("TETRARCH_ENDPOINTS", cluster.urls(&[2, 3]).join(","))];
    let mut token = String::new();
    if has_token {
        let request = TokenRequest { user: "admin".to_owned(), ..TokenRequest::default() };
        token = client(cluster.all_urls()).require_auth(&request).await.unwrap().token;
        variables.push(("TETRARCH_TOKEN", token.clone()));
    }
    let run = async |command: &str| {
        let words = Vec::from_iter(command.split(' ').chain(["--timeout=60s"]));
        let ran = tetrarch_with(&variables, &words).await;
        assert!(ran.success, "{command}: {ran:?}");
    };
    run("kv put flags/a 1").await;
    browser.open(&page.url()).await;
    let printed = GUIDE.split("```js\n").nth(1 + usize::from(has_token)).unwrap();
    let printed =
        printed.split_once("```").unwrap().0.replace("http://127.0.0.1:7101", &cluster.url(1));
    let before = format!(
        "const token = '{token}', render = (flags) => window.shown = Object.fromEntries(flags);
         const warn = (problem) => window.problem = problem;"
    );
    browser.run(&format!("{before} (async () => {{ {printed} }})()")).await;
    shows(&browser, "window.shown", json!({"flags/a": "1"})).await;

    cluster.terminate(1).await;
    run("kv put flags/b 2").await;
    cluster.restart(1);
    shows(&browser, "window.shown", json!({"flags/a": "1", "flags/b": "2"})).await;

    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    shows(&browser, "window.problem?.detail.includes('majority')", json!(true)).await;
    [2, 3].into_iter().for_each(|node| cluster.restart(node));
    run("kv put flags/b 3").await;
    shows(&browser, "window.shown", json!({"flags/a": "1", "flags/b": "3"})).await;

    cluster.kill(1);
    for command in
        ["ns set default --history=0s", "kv delete flags/a", "ns set default --history=5m"]
    {
        run(command).await;
    }
    cluster.restart(1);
    shows(&browser, "window.shown", json!({"flags/b": "3"})).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn event_source_survives_outages_and_a_lost_history() {
    survives(false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn fetch_loop_survives_the_same_with_a_token() {
    survives(true).await;
}
