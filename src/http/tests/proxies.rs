//! Tests of what proxies and browsers need from responses.

use serde_json::Value;

use super::*;
use crate::limits::RESPONSE_HEAD_BYTES;

/// Returns an API with the namespace `default` and the eventual namespace `e`.
async fn both_modes() -> TestApi {
    let api = TestApi::of_both();
    let eventual = r#"{"name":"e","mode":"eventual","type":"lww"}"#;
    assert_eq!(api.request("POST", "/v1/namespaces", eventual).await.status, 201);
    api
}

#[tokio::test(start_paused = true)]
async fn every_response_with_a_stored_value_is_sandboxed() {
    let api = both_modes().await;
    let page = [("content-type", "text/html"), ("prefer", "return=representation")];
    let mut answers = Vec::new();
    for uri in ["/v1/ns/default/keys/k", "/v1/ns/e/keys/k", "/v1/ns/e/key?key64=aw"] {
        answers.push(api.with("PUT", uri, &page, "<script></script>").await);
        let read = api.request("GET", uri, "").await;
        // A browser updates the headers of what an earlier release has put into its cache.
        answers.push(api.with("GET", uri, &[("if-none-match", read.header("etag"))], "").await);
        answers.extend([read, api.request("HEAD", uri, "").await]);
    }
    let append = [("content-type", "application/kv-op+json")];
    answers.push(api.with("PATCH", "/v1/ns/default/keys/k", &append, r#"{"append":"x"}"#).await);
    for answer in answers {
        assert!(answer.status < 400, "{:?}", answer.body);
        let policy = answer.header("content-security-policy");
        assert!(policy.starts_with("sandbox; default-src 'self'"), "{:?}", answer.headers);
    }
}

#[tokio::test(start_paused = true)]
async fn paths_in_responses_begin_with_the_forwarded_prefix() {
    let api = both_modes().await;
    let prefix = [("x-forwarded-prefix", "/kv")];
    for namespace in ["default", "e"] {
        let keys = format!("/v1/ns/{namespace}/keys");
        for key in ["a", "b"] {
            let made = api.with("PUT", &format!("{keys}/{key}"), &prefix, "v").await;
            assert_eq!(made.header("location"), format!("/kv{keys}/{key}"));
        }
        let page = api.with("GET", &format!("{keys}?limit=1"), &prefix, "").await;
        assert!(page.header("link").starts_with(&format!("</kv{keys}?limit=1&cursor=")));
    }
    let made = api.with("POST", "/v1/namespaces", &prefix, r#"{"name":"n"}"#).await;
    assert_eq!(made.header("location"), "/kv/v1/namespaces/n");
    assert_eq!(api.with("GET", "/", &prefix, "").await.header("location"), "ui");
}

/// Sends a request as nginx does by default.
async fn proxied(api: &TestApi, method: &str, uri: &str) -> Answer {
    let request = Request::builder().version(axum::http::Version::HTTP_10);
    api.send(request.method(method).uri(uri).body(Body::empty()).unwrap()).await
}

fn head_is_short(answer: &Answer) -> bool {
    let lines = answer.headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 4);
    lines.sum::<usize>() + 160 <= RESPONSE_HEAD_BYTES
}

fn items(page: &Answer) -> Vec<Value> {
    assert_eq!(page.status, 200, "{:?}", page.body);
    serde_json::from_slice::<Value>(&page.body).unwrap()["items"].as_array().unwrap().clone()
}

/// Follows `Link` through a proxy. Returns the items, and whether all heads were short.
async fn paged_by_link(api: &TestApi, first: String) -> (Vec<Value>, bool) {
    let (mut all, mut are_short, mut next) = (Vec::new(), true, Some(first));
    while let Some(uri) = next {
        let page = proxied(api, "GET", &uri).await;
        all.extend(items(&page));
        are_short &= head_is_short(&page);
        next = page.header("link").split_once('>').map(|(uri, _)| uri[1..].to_owned());
    }
    (all, are_short)
}

#[tokio::test(start_paused = true)]
async fn heads_stay_short_with_long_keys() {
    let api = both_modes().await;
    for namespace in ["default", "e"] {
        for key in ["a".repeat(4_000), "%D1%8F".repeat(700)] {
            let made = proxied(&api, "PUT", &format!("/v1/ns/{namespace}/keys/{key}")).await;
            assert!(made.status == 201 && head_is_short(&made));
        }
        let direct = api.request("GET", &format!("/v1/ns/{namespace}/keys?limit=1"), "").await;
        assert!(direct.headers.contains_key("link") && head_is_short(&direct));
    }
}

#[tokio::test(start_paused = true)]
async fn paging_by_link_behind_a_proxy_returns_all_long_keys() {
    let api = both_modes().await;
    let long = "x".repeat(4_000);
    for namespace in ["default", "e"] {
        let keys = format!("/v1/ns/{namespace}/keys");
        // Only the neighbours that begin with `b` or with `d` have a long common prefix.
        for key in ["a*", "b*", "b*1", "c*/1", "d*/1", "d*1/", "e", "f*/1", "g*"] {
            api.request("PUT", &format!("{keys}/{}", key.replace('*', &long)), "v").await;
        }
        for form in ["", "&reverse=1", "&delimiter=/", "&delimiter=/&reverse=1"] {
            let all = format!("{keys}?fields=key{form}");
            let expected = items(&api.request("GET", &all, "").await);
            assert_eq!(expected.len(), 9);
            for limit in 1..=4 {
                let (found, are_short) = paged_by_link(&api, format!("{all}&limit={limit}")).await;
                assert!(found == expected, "{all}, {limit}: {} items", found.len());
                // A page of one item cannot end earlier: its link is long, and never missing.
                assert_eq!(are_short, limit > 1, "{all}, {limit}");
            }
        }
        let direct = api.request("GET", &format!("{keys}?limit=2"), "").await;
        assert_eq!(items(&direct).len(), 2, "without a proxy a page does not end earlier");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_the_same_by_path_and_by_name64() {
    let api = TestApi::new(8);
    let json = |answer: Answer| serde_json::from_slice::<Value>(&answer.body).unwrap();
    let (by_query, by_path) = ("/v1/ns/default/lock?name64=L2EvL2I", "/v1/ns/default/locks//a//b");
    let held = json(api.request("POST", by_query, r#"{"ttl":"60s"}"#).await);
    assert_eq!(held["name"], "/a//b");
    for uri in [by_path, by_query] {
        assert_eq!(json(api.request("GET", uri, "").await)["holder"]["token"], held["token"]);
    }
    let release = format!("{by_query}&token={}", held["token"]);
    assert_eq!(api.request("DELETE", &release, "").await.status, 200);
    for wrong in
        ["lock", "lock?name64=", "lock?name64=_w", "lock?name64=YQ&x=1", "locks/a?name64=YQ"]
    {
        let answer = api.request("GET", &format!("/v1/ns/default/{wrong}"), "").await;
        assert_eq!(answer.problem().code, "invalid", "{wrong}");
    }
}

#[tokio::test(start_paused = true)]
async fn eventual_patch_tried_elsewhere_without_a_key_is_not_made() {
    let api = TestApi::of_both();
    let counters = r#"{"name":"e","mode":"eventual","type":"counter"}"#;
    assert_eq!(api.request("POST", "/v1/namespaces", counters).await.status, 201);
    let tried = ("kv-tried-elsewhere", "?1");
    let (patch, lines) = ([tried, ("content-type", "application/kv-op+json")], [tried]);
    for (namespace, status, read) in [("default", 200, 200), ("e", 504, 404)] {
        let (key, batch) =
            (format!("/v1/ns/{namespace}/keys/k"), format!("/v1/ns/{namespace}/batch"));
        assert_eq!(api.with("PATCH", &key, &patch, r#"{"add":1}"#).await.status, status);
        assert_eq!(
            api.with("POST", &batch, &lines, r#"{"patch":"k","add":1}"#).await.status,
            status
        );
        assert_eq!(api.request("GET", &key, "").await.status, read);
    }
}

#[tokio::test(start_paused = true)]
async fn eventual_patch_tried_elsewhere_with_a_key_is_made_once() {
    let api = TestApi::of_both();
    let counters = r#"{"name":"e","mode":"eventual","type":"counter"}"#;
    assert_eq!(api.request("POST", "/v1/namespaces", counters).await.status, 201);
    let retry = [
        ("content-type", "application/kv-op+json"),
        ("idempotency-key", "i"),
        ("kv-tried-elsewhere", "?1"),
    ];
    let first = api.with("PATCH", "/v1/ns/e/keys/k", &retry, r#"{"add":1}"#).await;
    let again = api.with("PATCH", "/v1/ns/e/keys/k", &retry, r#"{"add":1}"#).await;
    assert_eq!((first.status, again.status, again.header("kv-replayed")), (200, 200, "?1"));
    assert_eq!(again.body, first.body);
}

#[tokio::test(start_paused = true)]
async fn patch_tried_elsewhere_is_only_replayed_before_finalization() {
    let api = TestApi::of_both();
    api.world.edit_catalog(|catalog| catalog.finalized_format = 6);
    let (op, merge) = ("application/kv-op+json", "application/merge-patch+json");
    for (name, media_type, patch) in [
        ("counter", op, r#"{"add":1}"#),
        ("set", op, r#"{"set_add":["a"]}"#),
        ("map", merge, r#"{"a":1}"#),
    ] {
        let namespace = format!(r#"{{"name":"{name}","mode":"eventual","type":"{name}"}}"#);
        assert_eq!(api.request("POST", "/v1/namespaces", namespace).await.status, 201);
        let key = format!("/v1/ns/{name}/keys/k");
        let retry =
            [("content-type", media_type), ("idempotency-key", "i"), ("kv-tried-elsewhere", "?1")];
        assert_eq!(api.with("PATCH", &key, &retry, patch).await.status, 504, "{name}");
        assert_eq!(api.request("GET", &key, "").await.status, 404, "{name}");
        let first = api.with("PATCH", &key, &retry[..2], patch).await;
        let again = api.with("PATCH", &key, &retry, patch).await;
        assert_eq!((again.status, again.header("kv-replayed")), (200, "?1"), "{name}");
        assert_eq!(again.body, first.body);
    }
}

#[tokio::test(start_paused = true)]
async fn eventual_prefix_tried_elsewhere_is_only_replayed() {
    let api = both_modes().await;
    let (prefix, key) = ("/v1/ns/e/keys?prefix=p", "/v1/ns/e/keys/p1");
    let retry = [("kv-confirm", "prefix"), ("idempotency-key", "i"), ("kv-tried-elsewhere", "?1")];
    api.request("PUT", key, "old").await;
    assert_eq!(api.with("DELETE", prefix, &retry, "").await.status, 504);
    let first = api.with("DELETE", prefix, &retry[..2], "").await;
    assert_eq!(api.request("PUT", key, "new").await.status, 201);
    let again = api.with("DELETE", prefix, &retry, "").await;
    assert_eq!((again.status, again.header("kv-replayed")), (200, "?1"));
    assert_eq!(again.body, first.body);
    assert_eq!(api.request("GET", key, "").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn link_and_location_escape_a_url_that_was_sent_as_typed() {
    let api = both_modes().await;
    for namespace in ["default", "e"] {
        let keys = format!("/v1/ns/{namespace}/keys");
        for number in 0..5 {
            let made = api.request("PUT", &format!("{keys}/städte/{number}"), "v").await;
            assert_eq!(made.header("location"), format!("{keys}/st%C3%A4dte/{number}"));
        }
        let (found, _) = paged_by_link(&api, format!("{keys}?prefix=städte/&limit=2")).await;
        assert_eq!(found.len(), 5);
    }
}
