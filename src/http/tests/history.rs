//! Tests of a key's history, and of reads of its versions.

use serde_json::Value;

use super::access::{ask, secure};
use super::{TestApi, complete_node};
use tetrarch_wire::KeyHistory;

const KEY: &str = "/v1/ns/default/keys/%ff";

async fn page(api: &TestApi, query: &str) -> KeyHistory {
    let answer = api.request("GET", &format!("/v1/ns/default/history?key64=_w{query}"), "").await;
    assert_eq!(answer.status, 200, "{:?}", answer.body);
    serde_json::from_slice(&answer.body).unwrap()
}

#[tokio::test(start_paused = true)]
async fn versions_of_a_recreated_key_are_listed_and_read() {
    let api = TestApi::new(8);
    assert!(page(&api, "").await.versions.is_empty());
    let first = api.with("PUT", KEY, &[("content-type", "text/plain")], "one").await;
    api.request("DELETE", KEY, "").await;
    api.request("PUT", KEY, "two").await;
    let versions = page(&api, "").await.versions;
    assert!(versions.iter().map(|it| it.kind.as_str()).eq(["put", "delete", "put"]));
    assert!(versions.iter().all(|it| it.time.is_some() && !it.initial));
    let next = page(&api, "&limit=2").await.next.unwrap();
    assert_eq!(page(&api, &format!("&cursor={next}")).await.versions, versions[2..]);

    let get = async |id: u64| api.request("GET", &format!("{KEY}?version={id}"), "").await;
    let old = get(versions[2].id).await;
    assert_eq!((&old.body[..], old.header("content-type")), (&b"one"[..], "text/plain"));
    assert_eq!(old.header("etag"), first.header("etag"));
    assert!(get(versions[1].id).await.problem().detail.contains("is a deletion"));
    assert!(get(0).await.problem().detail.contains("no version with the id 0"));
    assert!(get(999_999).await.problem().detail.contains("no version with the id 999999"));
    assert_eq!(api.request("GET", &format!("{KEY}?at=0s"), "").await.body, "two");
    assert_eq!(api.request("GET", &format!("{KEY}?at=4m"), "").await.status, 404);

    api.world.trim(versions[2].id);
    let initial = page(&api, "").await.versions.pop().unwrap();
    assert_eq!((initial.initial, &initial.row), (true, &versions[2].row));
    assert_eq!(get(initial.id).await.body, "one");
    // A replica that does not respond may have a longer history.
    assert_eq!(api.request("GET", &format!("{KEY}?at=4m"), "").await.status, 503);
    let _others = [2, 3].map(|node| complete_node(&api.world, api.world.service(node, true)));
    let gone = api.request("GET", &format!("{KEY}?at=4m"), "").await;
    let (problem, earliest) = (gone.problem(), initial.time.unwrap());
    assert!(problem.code == "history_trimmed" && problem.detail.contains(&earliest));
    assert_eq!(serde_json::from_slice::<Value>(&gone.body).unwrap()["earliest"], earliest);
}

#[tokio::test(start_paused = true)]
async fn reads_of_the_past_are_refused_with_a_reason() {
    let api = TestApi::of_both();
    // The other nodes do not exist, and only a known time is compared with `history`.
    let env = api.service.env();
    let now_ms = env.clock.wall_ms();
    let peer_clock = now_ms..=now_ms;
    env.cluster_clock().compare(&*env.clock, &[peer_clock], Some(3));
    for body in
        [r#"{"name":"e","mode":"eventual","type":"lww"}"#, r#"{"name":"off","history":"0s"}"#]
    {
        assert_eq!(api.request("POST", "/v1/namespaces", body).await.status, 201);
    }
    for (path, code) in [
        ("default/history", "invalid"),
        ("default/history?key=k&cursor=x", "invalid_cursor"),
        ("default/keys/k?version=1&at=1s", "invalid"),
        ("default/keys/k?version=1&read=stale", "invalid"),
        ("default/keys/k?at=10", "invalid"),
        ("default/keys/k?at=9999-01-01T00:00:00Z", "invalid"),
        ("default/keys/k?at=2001-01-01T00:00:00%2B02:00", "history_trimmed"),
        ("e/history?key=k", "mode_unsupported"),
        ("e/keys/k?at=1s", "mode_unsupported"),
        ("off/history?key=k", "watch_off"),
    ] {
        let answer = api.request("GET", &format!("/v1/ns/{path}"), "").await;
        assert_eq!(answer.problem().code, code, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn old_values_need_the_permission_to_read_the_key() {
    let api = TestApi::new(8);
    secure(&api.world);
    for (path, is_forbidden) in
        [("history?key=k", true), ("keys/k?at=1s", true), ("history?key=other/k", false)]
    {
        let answer = ask(&api, "other", ("GET", &format!("/v1/ns/default/{path}")), "").await;
        assert_eq!(answer.status == 403, is_forbidden, "{path}");
    }
}
