//! Tests of the requests that common clients send, and of how caches and browsers treat responses.

use serde_json::{Value, json};

use super::TestApi;
use crate::connection::routes::TABLE;
use tetrarch_wire::ENTRY_TYPE;

const KEY: &str = "/v1/ns/default/keys/k";

fn body(answer: &super::Answer) -> Value {
    serde_json::from_slice(&answer.body).unwrap()
}

#[tokio::test(start_paused = true)]
async fn plus_is_a_space_only_in_queries() {
    let api = TestApi::new(8);
    for key in ["my%20docs/a", "my+docs/b", "my%2Bdocs/c"] {
        let created = api.request("PUT", &format!("/v1/ns/default/keys/{key}"), "v").await;
        assert_eq!(created.status, 201);
    }
    for (query, keys) in [
        ("prefix=my+docs/", vec!["my docs/a"]),
        ("prefix=my%20docs/", vec!["my docs/a"]),
        ("prefix=my%2Bdocs/", vec!["my+docs/b", "my+docs/c"]),
        ("start=my+docs&end=my%21", vec!["my docs/a"]),
    ] {
        let page = body(&api.request("GET", &format!("/v1/ns/default/keys?{query}"), "").await);
        let found: Vec<_> = page["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item["key"].as_str().unwrap())
            .collect();
        assert_eq!(found, keys, "{query}");
    }
    let folded = api.request("GET", "/v1/ns/default/keys?fields=key&delimiter=+", "").await;
    assert_eq!(body(&folded)["items"][0], json!({ "prefix": "my " }));
    let slot = async |query: &str| {
        let route = api.request("GET", &format!("/v1/route?key={query}"), "").await;
        body(&route)["slot"].clone()
    };
    assert_eq!(slot("my+docs").await, slot("my%20docs").await);
    assert_ne!(slot("my+docs").await, slot("my%2Bdocs").await);
    let uri = "/v1/ns/default/watch?since=start&prefix=my+docs/";
    let seen = body(&api.with("GET", uri, &[("prefer", "wait=30")], "").await);
    assert_eq!(seen["events"][0]["key"], "my docs/a");
    let confirm = [("kv-confirm", "prefix")];
    let deleted = api.with("DELETE", "/v1/ns/default/keys?prefix=my+docs/", &confirm, "").await;
    assert_eq!(body(&deleted)["deleted"], 1);
    assert_eq!(api.request("GET", "/v1/ns/default/keys/my+docs/b", "").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn read_modify_write_stores_no_envelope() {
    let api = TestApi::new(8);
    let document = r#"{"count":1}"#;
    let stored = [("content-type", "application/json")];
    api.with("PUT", KEY, &stored, document).await;
    for accept in [
        "application/json, text/plain, */*",
        "application/json, text/javascript, */*; q=0.01",
        "application/json, application/*+json",
        "application/json, */*;q=0.5",
        "text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2",
        r#"text/html;level="1, 2", application/*"#,
        "nonsense",
    ] {
        let read = api.with("GET", KEY, &[("accept", accept)], "").await;
        assert_eq!((read.status, read.body.as_ref()), (200, document.as_bytes()), "{accept}");
        assert_eq!(read.header("content-type"), "application/json");
        let both = [("accept", accept), ("prefer", "return=representation"), stored[0]];
        let wrote = api.with("PUT", KEY, &both, read.body).await;
        assert_eq!((wrote.status, wrote.body.as_ref()), (200, document.as_bytes()), "{accept}");
        let patch = [("accept", accept), ("content-type", "application/merge-patch+json")];
        let patched = api.with("PATCH", KEY, &patch, "{}").await;
        assert_eq!((patched.status, patched.body.as_ref()), (200, document.as_bytes()), "{accept}");
        let page = api.with("GET", "/v1/ns/default/keys", &[("accept", accept)], "").await;
        assert_eq!(
            (page.status, page.header("content-type")),
            (200, "application/json"),
            "{accept}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn envelope_needs_json_alone_or_its_own_type() {
    let api = TestApi::new(8);
    api.with("PUT", KEY, &[("content-type", "application/json")], "{}").await;
    let own = format!("{ENTRY_TYPE}, */*;q=0.1");
    for (accept, kind) in [
        ("application/json", "application/json"),
        ("application/json;q=1", "application/json"),
        ("application/json; charset=utf-8", "application/json"),
        (ENTRY_TYPE, ENTRY_TYPE),
        (own.as_str(), ENTRY_TYPE),
    ] {
        let accept = ("accept", accept);
        let patch = ("content-type", "application/merge-patch+json");
        for answer in [
            api.with("GET", KEY, &[accept], "").await,
            api.with("PUT", KEY, &[accept, ("prefer", "return=representation")], "{}").await,
            api.with("PATCH", KEY, &[accept, patch], "{}").await,
        ] {
            assert_eq!((answer.status, answer.header("content-type")), (200, kind), "{accept:?}");
            assert_eq!(
                (&body(&answer)["key"], &body(&answer)["value"]),
                (&json!("k"), &json!("{}"))
            );
        }
        let page = api.with("GET", "/v1/ns/default/keys", &[accept], "").await;
        assert_eq!((page.status, page.header("content-type")), (200, "application/json"));
    }
}

#[tokio::test(start_paused = true)]
async fn value_and_envelope_have_distinct_etags() {
    let api = TestApi::new(8);
    let json = ("accept", "application/json");
    let written = api.request("PUT", KEY, "1").await.header("etag").to_owned();
    let value = api.request("GET", KEY, "").await;
    let envelope = api.with("GET", KEY, &[json], "").await;
    let (value, entry) = (value.header("etag"), envelope.header("etag"));
    assert_eq!((value, &body(&envelope)["etag"]), (written.as_str(), &json!(value)));
    assert_ne!(value, entry);
    for (headers, status) in [
        (vec![("if-none-match", value)], 304),
        (vec![("if-none-match", entry)], 200),
        (vec![("if-none-match", entry), json], 304),
        (vec![("if-none-match", value), json], 200),
        (vec![("if-match", value), json], 200),
        (vec![("if-match", entry)], 200),
    ] {
        let answer = api.with("GET", KEY, &headers, "").await;
        assert_eq!(answer.status, status, "{headers:?}");
        assert_eq!((answer.header("vary"), answer.header("cache-control")), ("accept", "no-cache"));
        let own = if headers.contains(&json) { entry } else { value };
        assert_eq!(answer.header("etag"), own, "{headers:?}");
    }
    assert_eq!(api.with("PUT", KEY, &[("if-none-match", entry)], "2").await.status, 412);
    let list = format!("\"9-9\", {entry}");
    let second = api.with("PUT", KEY, &[("if-match", &list)], "2").await;
    assert_eq!(second.status, 204);
    let entry = api.with("GET", KEY, &[json], "").await.header("etag").to_owned();
    let txn =
        json!({ "if": [{ "key": "k", "etag": entry }], "then": [{ "get": "k" }] }).to_string();
    assert_eq!(body(&api.request("POST", "/v1/ns/default/txn", txn).await)["succeeded"], true);
    let line = json!({ "put": "k", "value": "3", "if_match": entry }).to_string();
    let batch = api.request("POST", "/v1/ns/default/batch", line).await;
    assert!(batch.body.starts_with(br#"{"n":1,"status":204"#), "{:?}", batch.body);
}

#[tokio::test(start_paused = true)]
async fn only_key_reads_are_cacheable() {
    let api = TestApi::new(8);
    api.request("PUT", KEY, "v").await;
    for (method, uri, status, keep) in [
        ("GET", KEY, 200, "no-cache"),
        ("HEAD", KEY, 200, "no-cache"),
        ("GET", "/v1/ns/default/key?key64=aw", 200, "no-cache"),
        ("GET", "/v1/ns/default/keys", 200, "no-cache"),
        ("GET", "/v1/ns/default/keys?fields=count", 200, "no-cache"),
        ("GET", "/v1/ns/default/keys/none", 404, "no-store"),
        ("GET", "/v1/ns/default/keys/k?read=maybe", 400, "no-store"),
        ("GET", "/v1/nowhere", 404, "no-store"),
        ("POST", KEY, 405, "no-store"),
        ("GET", "/v1/ns/default/locks/l", 200, "no-store"),
        ("GET", "/v1/leases/00000000000000aa", 404, "no-store"),
        ("GET", "/v1/namespaces", 200, "no-store"),
        ("GET", "/v1/cluster", 200, "no-store"),
        ("GET", "/v1/route?key=k", 200, "no-store"),
        ("GET", "/metrics", 200, "no-store"),
        ("GET", "/readyz", 200, "no-store"),
    ] {
        let answer = api.request(method, uri, "").await;
        assert_eq!(
            (answer.status, answer.header("cache-control")),
            (status, keep),
            "{method} {uri}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn cross_origin_changes_are_refused() {
    let api = TestApi::new(8);
    let here = ("host", "localhost:7101");
    let form = ("content-type", "text/plain");
    let mut refused = 0;
    for entry in TABLE {
        let path = entry.path.replace("{ns}", "default").replace(['{', '}', '*'], "");
        for method in entry.methods().filter(|method| !["get", "head"].contains(method)) {
            let method = method.to_ascii_uppercase();
            for elsewhere in [("sec-fetch-site", "cross-site"), ("origin", "http://localhost:3000")]
            {
                let answer = api.with(&method, &path, &[here, form, elsewhere], "{}").await;
                let code = answer.problem().code;
                assert_eq!(
                    (answer.status, code.as_str()),
                    (403, "cross_origin"),
                    "{method} {path}"
                );
                refused += 1;
            }
        }
    }
    assert!(refused > 40, "{refused}");
    assert_eq!(api.world.proposals(), 0);
    let txn = r#"{"then":[{"put":"k","value":"v"}]}"#;
    let curl = ("content-type", "application/x-www-form-urlencoded");
    for headers in [
        vec![here, curl],
        vec![here, curl, ("origin", "http://localhost:7101")],
        vec![here, curl, ("origin", "https://kv.example"), ("sec-fetch-site", "same-origin")],
    ] {
        assert_eq!(api.with("POST", "/v1/ns/default/txn", &headers, txn).await.status, 200);
    }
    let elsewhere =
        [here, ("origin", "https://elsewhere.example"), ("sec-fetch-site", "cross-site")];
    assert_eq!(api.with("GET", KEY, &elsewhere, "").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_namespace_named_keys_has_keys_by_key64() {
    let api = TestApi::new(8);
    assert_eq!(api.request("POST", "/v1/namespaces", r#"{"name":"keys"}"#).await.status, 201);
    let uri = "/v1/ns/keys/key?key64=YS9i";
    let created = api.request("PUT", uri, "v").await;
    assert_eq!((created.status, created.header("location")), (201, uri));
    assert_eq!(api.request("GET", uri, "").await.body.as_ref(), b"v");
    assert_eq!(api.request("GET", "/v1/ns/keys/keys/a/b", "").await.body.as_ref(), b"v");
    assert_eq!(api.request("DELETE", uri, "").await.status, 204);
}

#[tokio::test(start_paused = true)]
async fn conditions_by_time_count_only_without_tags() {
    let api = TestApi::new(8);
    let tag = api.request("PUT", KEY, "1").await.header("etag").to_owned();
    let (past, future) = ("Sun, 06 Nov 1994 08:49:37 GMT", "Fri, 31 Dec 9999 23:59:59 GMT");
    for (headers, status) in [
        (vec![("if-unmodified-since", past)], 412),
        (vec![("if-unmodified-since", future)], 200),
        (vec![("if-unmodified-since", "yesterday")], 200),
        (vec![("if-unmodified-since", past), ("if-match", tag.as_str())], 200),
        (vec![("if-unmodified-since", future), ("if-match", "\"9-9\"")], 412),
    ] {
        assert_eq!(api.with("GET", KEY, &headers, "").await.status, status, "{headers:?}");
    }
    let alone = api.with("PUT", KEY, &[("if-unmodified-since", future)], "2").await;
    assert_eq!((alone.status, alone.problem().code.as_str()), (400, "invalid"));
    let both = [("if-unmodified-since", past), ("if-match", tag.as_str())];
    assert_eq!(api.with("PUT", KEY, &both, "2").await.status, 204);
    assert_eq!(api.with("DELETE", KEY, &both, "").await.status, 412);
}

#[tokio::test(start_paused = true)]
async fn errors_explain_patch_types_and_weak_etags() {
    let api = TestApi::new(8);
    let tag = api.request("PUT", KEY, "1").await.header("etag").to_owned();
    let refused = api.with("PATCH", KEY, &[("content-type", "text/plain")], "2").await;
    assert_eq!(refused.status, 415);
    assert!(refused.header("accept-patch").contains("application/merge-patch+json"));
    let plain = [("content-type", "text/plain")];
    let refused = api.with("PATCH", "/v1/namespaces/default", &plain, "{}").await;
    assert_eq!((refused.status, refused.header("accept-patch")), (415, "application/json"));
    let weak = format!("W/{tag}");
    for method in ["PUT", "DELETE", "GET"] {
        let refused = api.with(method, KEY, &[("if-match", &weak)], "2").await;
        assert_eq!((refused.status, refused.header("etag")), (412, tag.as_str()));
        let detail = refused.problem().detail;
        assert!(detail.contains("a weak ETag (W/) never matches"), "{detail}");
    }
    let strong = api.with("PUT", KEY, &[("if-match", "\"9-9\"")], "2").await;
    assert!(!strong.problem().detail.contains("weak"));
}

#[tokio::test(start_paused = true)]
async fn eventual_namespace_negotiates_the_same_forms() {
    let api = TestApi::of_both();
    let made = api
        .request("POST", "/v1/namespaces", r#"{"name":"e","mode":"eventual","type":"mv"}"#)
        .await;
    assert_eq!(made.status, 201, "{:?}", made.body);
    let uri = "/v1/ns/e/keys/a+b";
    let stored = [("content-type", "application/json")];
    assert_eq!(api.with("PUT", uri, &stored, "{}").await.status, 201);
    let axios = [("accept", "application/json, text/plain, */*")];
    let (json, own) = ([("accept", "application/json")], [("accept", ENTRY_TYPE)]);
    let value = api.with("GET", uri, &axios, "").await;
    assert_eq!((value.status, value.body.as_ref()), (200, &b"{}"[..]));
    for (accept, kind) in [(&json, "application/json"), (&own, ENTRY_TYPE)] {
        let envelope = api.with("GET", uri, accept, "").await;
        assert_eq!((envelope.status, envelope.header("content-type")), (200, kind));
        assert_eq!(body(&envelope)["value"], "{}");
        assert_eq!(body(&envelope)["etag"], value.header("etag"));
        assert_ne!(envelope.header("etag"), value.header("etag"));
        let tag = ("if-none-match", envelope.header("etag"));
        let known = api.with("GET", uri, &[accept[0], tag], "").await;
        assert_eq!((known.status, known.header("vary")), (304, "accept"));
        assert_eq!(known.header("cache-control"), "no-cache");
        assert_eq!(api.with("GET", uri, &[tag], "").await.status, 200);
    }
    let found = body(&api.request("GET", "/v1/ns/e/keys?prefix=a%2Bb", "").await);
    assert_eq!(found["items"][0]["key"], "a+b");
    assert_eq!(body(&api.request("GET", "/v1/ns/e/keys?prefix=a+b", "").await)["items"], json!([]));
    assert_eq!(api.with("PUT", uri, &stored, "[]").await.status, 204);
    for (accept, kind) in [(&axios, "application/json"), (&own, ENTRY_TYPE)] {
        let siblings = api.with("GET", uri, accept, "").await;
        assert_eq!((siblings.status, siblings.header("content-type")), (300, kind));
        assert_eq!(body(&siblings)["siblings"].as_array().unwrap().len(), 2);
    }
}
