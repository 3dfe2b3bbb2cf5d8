//! Tests of a client that outlives its endpoints, and of one that cannot reach the members.

use futures_util::{StreamExt, TryStreamExt};

use super::*;

fn set_members(script: &Script, cluster: &str, members: &[&str]) {
    let node = |(id, url): (u64, &&str)| {
        serde_json::from_value(serde_json::json!({ "id": id, "state": "active", "reachable": true,
            "address": url.trim_start_matches("http://"), "incarnation": "0", "leads": 0,
            "replicas": 0, "moves_left": 0, "uptime_ms": null, "version": null }))
        .unwrap()
    };
    let (cluster, nodes) = (Some(cluster.to_owned()), (1..).zip(members).map(node).collect());
    *script.view.lock() = Some(ClusterView { cluster, nodes, ..ClusterView::default() });
}

fn unavailable(count: usize) -> Vec<Step> {
    (0..count).map(|_| Step::Problem(503, "unavailable", "not_applied")).collect()
}

fn values(count: usize) -> Vec<Step> {
    (0..count).map(|_| Step::Answer(200, "v")).collect()
}

async fn get(client: &Client) {
    client.get("other", b"k", ReadMode::Linearizable).await.unwrap().unwrap();
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn change(key: &str, index: u64, is_initial: bool) -> String {
    serde_json::json!({ "type": "put", "key": key, "value": "v", "group": 1, "index": index,
        "initial": is_initial, "cursor": format!("c{index}") })
    .to_string()
}

fn end(cursor: &str) -> String {
    format!(r#"{{"type":"end","reason":"unavailable","cursor":"{cursor}"}}"#)
}

#[tokio::test]
async fn idle_watch_learns_the_members_and_continues_at_one() {
    let mut steps = vec![Step::Lines(vec![change("a", 5, false), end("c6")], false)];
    steps.extend(unavailable(1000));
    let (endpoint, at_endpoint) = serve(steps).await;
    let (member, at_member) = serve(vec![Step::Lines(vec![change("b", 7, false)], false)]).await;
    for script in [&at_endpoint, &at_member] {
        set_members(script, "ours", &[&endpoint, &member]);
    }
    let client = client(&[&endpoint], 60_000).with_token("secret").unwrap();
    let mut events = std::pin::pin!(client.watch("default", WatchRequest::default()));
    events.next().await.unwrap().unwrap();
    until(|| client.inner.selector.knows_cluster()).await;
    let Event::Change(next) = events.next().await.unwrap().unwrap() else { panic!("a change") };
    assert_eq!(next.row.key, "b");
    assert_eq!(*at_member.queries.lock(), ["since=c6"]);
}

#[tokio::test]
async fn members_are_used_only_while_all_endpoints_fail() {
    let (endpoint, at_endpoint) = serve(values(3)).await;
    let (member, at_member) = serve(values(3)).await;
    for script in [&at_endpoint, &at_member] {
        set_members(script, "ours", &[&endpoint, &member]);
    }
    let client = client(&[&endpoint], 60_000);
    // The test takes the place of the task, so that no refresh comes between two tries.
    client.inner.members.is_running.store(true, std::sync::atomic::Ordering::Relaxed);
    client.refresh_members().await;
    assert_eq!(client.reachable_members().await, [&*member]);
    for _ in 0..3 {
        get(&client).await;
    }
    assert!(at_member.seen.lock().is_empty());
    *at_endpoint.steps.lock() = unavailable(1).into_iter().chain(values(1)).collect();
    get(&client).await;
    assert_eq!((at_endpoint.seen.lock().len(), at_member.seen.lock().len()), (4, 1));
    client.refresh_members().await;
    get(&client).await;
    assert_eq!(at_endpoint.seen.lock().len(), 5, "the endpoint is ready again");
}

#[tokio::test]
async fn unreachable_and_foreign_members_get_no_request_or_token() {
    let (proxy, at_proxy) = serve(unavailable(3).into_iter().chain(values(1)).collect()).await;
    let (foreign, at_foreign) = serve(Vec::new()).await;
    set_members(&at_proxy, "ours", &[&foreign, &free_address().await]);
    set_members(&at_foreign, "another", &[&foreign]);
    let client = client(&[&proxy], 60_000).with_token("secret").unwrap();
    client.refresh_members().await;
    assert!(client.reachable_members().await.is_empty());
    get(&client).await;
    assert_eq!((at_proxy.seen.lock().len(), at_foreign.seen.lock().len()), (4, 0));
    assert_eq!(*at_foreign.with_token.lock(), 0);
}

#[tokio::test(start_paused = true)]
async fn only_a_client_that_is_not_pinned_starts_a_task() {
    for pinned in [false, true] {
        let options = ClientOptions { pinned, ..options(&[&free_address().await], TIMEOUT) };
        let client = Client::new(options, &Env::tokio()).unwrap();
        client.follow_members();
        assert_eq!(Arc::weak_count(&client.inner), usize::from(!pinned));
    }
}

#[tokio::test]
async fn watch_that_ends_in_initial_rows_continues_after_them() {
    let synced = r#"{"type":"synced","cursor":"c7"}"#.to_owned();
    let (url, script) = serve(vec![
        Step::Lines(vec![change("a", 5, true), end("half")], false),
        Step::Lines(vec![change("b", 3, true), synced], false),
    ])
    .await;
    let request = WatchRequest { initial: true, ..WatchRequest::default() };
    let events = client(&[&url], 60_000).watch("default", request).take(3);
    let events: Vec<Event> = events.try_collect().await.unwrap();
    assert!(matches!(events[..], [Event::Change(_), Event::Change(_), Event::Synced { .. }]));
    assert_eq!(*script.queries.lock(), ["since=now&initial=1", "since=half"]);
}

#[tokio::test]
async fn initial_rows_start_over_when_their_view_is_gone() {
    let (url, script) = serve(vec![
        Step::Lines(vec![change("a", 5, true), end("half")], false),
        Step::Problem(410, "history_trimmed", "not_applied"),
        Step::Lines(vec![change("a", 5, true)], false),
    ])
    .await;
    let request = WatchRequest { initial: true, ..WatchRequest::default() };
    let events = client(&[&url], 60_000).watch("default", request).take(3);
    let events: Vec<Event> = events.try_collect().await.unwrap();
    assert!(matches!(events[..], [Event::Change(_), Event::Restarted, Event::Change(_)]));
    assert_eq!(script.queries.lock()[2], "since=now&initial=1");
}

#[tokio::test]
async fn initial_rows_that_outlast_the_history_twice_end_the_watch() {
    let too_slow = end("half").replace("unavailable", "too_slow");
    let one_try = || Step::Lines(vec![change("a", 5, true), too_slow.clone()], false);
    let (url, _) = serve(vec![one_try(), one_try(), one_try()]).await;
    let request = WatchRequest { initial: true, ..WatchRequest::default() };
    let events: Vec<_> = client(&[&url], 60_000).watch("default", request).take(4).collect().await;
    let [Ok(Event::Change(_)), Ok(Event::Restarted), Ok(Event::Change(_)), Err(error)] =
        &events[..]
    else {
        panic!("{events:?}")
    };
    assert!(error.to_string().contains("--history"), "{error}");
}
