//! Tests of single keys and transactions through the whole router.

mod mode_switch;

use serde_json::{Value, json};

use super::TestApi;

const KEY: &str = "/v1/ns/default/keys/k";

#[tokio::test(start_paused = true)]
async fn failed_condition_returns_the_newest_etag() {
    let api = TestApi::new(8);
    let missing = [("if-none-match", "*")];
    assert_eq!(api.with("PUT", KEY, &[("if-match", "*")], "v").await.status, 412);
    let created = api.with("PUT", KEY, &missing, "1").await;
    assert_eq!(created.status, 201);
    let tag = created.header("etag").to_owned();
    let weak = format!("W/{tag}");
    let list = format!("\"9-9\", {tag}");
    let refused = api.with("PUT", KEY, &missing, "2").await;
    assert_eq!((refused.status, refused.header("etag")), (412, tag.as_str()));
    assert_eq!(refused.problem().code, "precondition_failed");
    for (name, value, status) in [
        ("if-match", weak.as_str(), 412),
        ("if-match", "\"9-9\"", 412),
        ("if-match", "\"not-ours\"", 412),
        ("if-none-match", weak.as_str(), 412),
        ("if-none-match", tag.as_str(), 412),
        ("if-match", "", 400),
        ("if-match", "*, *", 400),
        ("if-unmodified-since", "Sun, 06 Nov 1994 08:49:37 GMT", 400),
        ("if-match", list.as_str(), 204),
        ("if-none-match", tag.as_str(), 204),
        ("if-match", "*", 204),
    ] {
        let answer = api.with("PUT", KEY, &[(name, value)], "2").await;
        assert_eq!(answer.status, status, "{name}: {value}");
    }
    assert_eq!(api.with("DELETE", KEY, &[("if-match", tag.as_str())], "").await.status, 412);
    assert_eq!(api.with("DELETE", KEY, &[("if-match", "*")], "").await.status, 204);
}

#[tokio::test(start_paused = true)]
async fn conditional_reads_return_304_or_412() {
    let api = TestApi::new(8);
    assert_eq!(api.with("GET", KEY, &[("if-none-match", "*")], "").await.status, 404);
    let tag = api.request("PUT", KEY, "v").await.header("etag").to_owned();
    let weak = format!("W/{tag}");
    let (past, future) = ("Sun, 06 Nov 1994 08:49:37 GMT", "Fri, 31 Dec 9999 23:59:59 GMT");
    for (headers, status) in [
        (vec![("if-none-match", tag.as_str())], 304),
        (vec![("if-none-match", weak.as_str())], 304),
        (vec![("if-none-match", "*")], 304),
        (vec![("if-none-match", "\"9-9\"")], 200),
        (vec![("if-modified-since", future)], 200),
        (vec![("if-modified-since", past)], 200),
        (vec![("if-modified-since", "yesterday")], 200),
        (vec![("if-none-match", "\"9-9\""), ("if-modified-since", future)], 200),
        (vec![("if-match", tag.as_str())], 200),
        (vec![("if-match", weak.as_str())], 412),
        (vec![("if-match", "\"9-9\""), ("if-none-match", tag.as_str())], 412),
    ] {
        for method in ["GET", "HEAD"] {
            let answer = api.with(method, KEY, &headers, "").await;
            assert_eq!(answer.status, status, "{method} {headers:?}");
            assert_eq!(answer.header("etag"), tag, "{method} {headers:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn content_type_is_validated_and_returned() {
    let api = TestApi::new(8);
    let kind = [("content-type", "text/plain; charset=utf-8")];
    assert_eq!(api.with("PUT", KEY, &kind, "é").await.status, 201);
    let raw = api.request("GET", KEY, "").await;
    assert_eq!(raw.header("content-type"), "text/plain; charset=utf-8");
    assert!(raw.header("last-modified").ends_with("GMT"));
    let envelope = api.with("GET", KEY, &[("accept", "application/json")], "").await;
    let body: Value = serde_json::from_slice(&envelope.body).unwrap();
    assert_eq!((body["key"].as_str(), body["value"].as_str()), (Some("k"), Some("é")));
    assert_eq!(body["content_type"], "text/plain; charset=utf-8");
    assert_eq!(body["etag"].as_str(), Some(raw.header("etag")));
    api.request("PUT", KEY, vec![255]).await;
    let envelope = api.with("GET", KEY, &[("accept", "application/json")], "").await;
    let body: Value = serde_json::from_slice(&envelope.body).unwrap();
    assert_eq!((body["value64"].as_str(), body["value"].as_str()), (Some("_w"), None));
    let long = format!("text/{}", "x".repeat(300));
    for headers in [
        vec![("content-type", "text")],
        vec![("content-type", "*/*")],
        vec![("content-type", long.as_str())],
        vec![("content-type", "a/b"), ("content-type", "c/d")],
    ] {
        assert_eq!(api.with("PUT", KEY, &headers, "v").await.status, 400, "{headers:?}");
    }
    assert_eq!(api.with("PUT", KEY, &[("content-encoding", "gzip")], "v").await.status, 415);
}

#[tokio::test(start_paused = true)]
async fn put_returns_new_or_previous_value() {
    let api = TestApi::new(8);
    let prefer = [("prefer", "return=representation")];
    let new = api.with("PUT", KEY, &prefer, "1").await;
    assert_eq!((new.status, new.body.as_ref()), (201, &b"1"[..]));
    assert_eq!(new.header("preference-applied"), "return=representation");
    assert_eq!(api.with("PUT", KEY, &prefer, "2").await.status, 200);
    let old = api.request("PUT", &format!("{KEY}?prev=1"), "3").await;
    let body: Value = serde_json::from_slice(&old.body).unwrap();
    assert_eq!((old.status, &body["previous"]["value"]), (200, &json!("2")));
    let gone = api.request("DELETE", &format!("{KEY}?prev=1"), "").await;
    let body: Value = serde_json::from_slice(&gone.body).unwrap();
    assert_eq!((gone.status, &body["previous"]["value"]), (200, &json!("3")));
}

#[tokio::test(start_paused = true)]
async fn key64_reaches_keys_that_paths_normalize() {
    let api = TestApi::new(8);
    let uri = "/v1/ns/default/key?key64=Li4v_w";
    let created = api.request("PUT", uri, "v").await;
    assert_eq!((created.status, created.header("location")), (201, uri));
    assert_eq!(api.request("GET", "/v1/ns/default/keys/..%2F%ff", "").await.body.as_ref(), b"v");
    for bad in ["", "?key64=", "?key64=%2B%2B", "?key64=a&key64=b", "?key=a"] {
        assert_eq!(api.request("GET", &format!("/v1/ns/default/key{bad}"), "").await.status, 400);
    }
}

#[tokio::test(start_paused = true)]
async fn patches_of_all_kinds_apply_or_say_why_not() {
    let api = TestApi::new(8);
    let op = [("content-type", "application/kv-op+json")];
    let merge = [("content-type", "application/merge-patch+json")];
    let json_patch = [("content-type", "application/json-patch+json")];
    let added = api.with("PATCH", KEY, &op, r#"{"add":5}"#).await;
    assert_eq!((added.status, added.body.as_ref()), (200, &b"5"[..]));
    for (headers, body, status) in [
        (&op, r#"{"max":7}"#, 200),
        (&op, "{}", 422),
        (&op, r#"{"add":1,"max":2}"#, 422),
        (&op, "nonsense", 400),
        (&merge, "nonsense", 400),
        (&merge, r#"{"a":1}"#, 200),
        (&op, r#"{"add":1}"#, 409),
        (&json_patch, r#"[{"op":"test","path":"/a","value":2}]"#, 409),
        (&json_patch, r#"[{"op":"fly"}]"#, 422),
        (&json_patch, r#"[{"op":"replace","path":"/a","value":2}]"#, 200),
    ] {
        let answer = api.with("PATCH", KEY, headers, body).await;
        assert_eq!(answer.status, status, "{body}: {:?}", answer.body);
    }
    assert_eq!(api.request("GET", KEY, "").await.body.as_ref(), br#"{"a":2}"#);
}

#[tokio::test(start_paused = true)]
async fn idempotency_key_replays_only_the_same_request() {
    let api = TestApi::new(8);
    let key_header = [("idempotency-key", "one"), ("content-type", "application/kv-op+json")];
    let first = api.with("PATCH", KEY, &key_header, r#"{"add":5}"#).await;
    let again = api.with("PATCH", KEY, &key_header, r#"{"add":5}"#).await;
    assert_eq!((again.status, again.header("kv-replayed")), (200, "?1"));
    assert_eq!((&first.body, first.header("kv-replayed")), (&again.body, ""));
    let other = api.with("PATCH", KEY, &key_header, r#"{"add":6}"#).await;
    assert_eq!((other.status, other.problem().code.as_str()), (422, "idempotency_mismatch"));
}

#[tokio::test(start_paused = true)]
async fn responses_extend_the_session() {
    let api = TestApi::new(8);
    let session = api.request("PUT", KEY, "v").await.header("kv-session").to_owned();
    assert!(!session.is_empty());
    let read = api.with("GET", KEY, &[("kv-session", &session)], "").await;
    assert_eq!(read.status, 200);
    assert_eq!(api.with("GET", KEY, &[("kv-session", "made-up")], "").await.status, 400);
    for (query, status) in [
        ("read=session", 200),
        ("read=bounded&max_staleness=10s", 200),
        ("read=bounded", 400),
        ("read=stale&max_staleness=10s", 400),
        ("read=bounded&max_staleness=soon", 400),
    ] {
        assert_eq!(
            api.request("GET", &format!("{KEY}?{query}"), "").await.status,
            status,
            "{query}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn transaction_executes_one_branch() {
    let api = TestApi::new(8);
    let uri = "/v1/ns/default/txn";
    let txn = json!({
        "if": [{"key": "{t}a", "exists": false}],
        "then": [{"put": "{t}a", "value": "1"}, {"patch": "{t}n", "add": 2}],
        "else": [{"get": "{t}a"}, {"get": "{t}none"}],
    });
    let first: Value =
        serde_json::from_slice(&api.request("POST", uri, txn.to_string()).await.body).unwrap();
    assert_eq!(
        (&first["succeeded"], &first["results"][0]["created"]),
        (&json!(true), &json!(true))
    );
    assert_eq!(first["results"][1]["row"]["value"], "2");
    let second: Value =
        serde_json::from_slice(&api.request("POST", uri, txn.to_string()).await.body).unwrap();
    assert_eq!(second["succeeded"], false);
    assert_eq!(second["results"][0]["row"]["value"], "1");
    assert_eq!(second["results"][1]["existed"], false);
    let many: Vec<Value> =
        (0..129).map(|n| json!({"put": format!("{{t}}{n}"), "value": ""})).collect();
    for (body, status, code) in [
        (json!({}).to_string(), 400, "invalid"),
        ("[]".to_owned(), 400, "invalid"),
        (json!({"then": [{"put": "a"}]}).to_string(), 400, "invalid"),
        (json!({"than": []}).to_string(), 400, "invalid"),
        (json!({"then": many}).to_string(), 400, "invalid"),
        (
            json!({"then": [{"put": "{t}a", "value": ""}, {"delete": "{t}a"}]}).to_string(),
            422,
            "duplicate_key",
        ),
    ] {
        let answer = api.request("POST", uri, body.clone()).await;
        assert_eq!((answer.status, answer.problem().code.as_str()), (status, code), "{body}");
    }
    let apart: Vec<Value> = (0..20).map(|n| json!({"get": format!("k{n}")})).collect();
    let body = json!({ "then": apart }).to_string();
    assert_eq!(api.request("POST", uri, body.clone()).await.status, 200);
    let refused = api.request("POST", &format!("{uri}?single_group=1"), body).await;
    assert_eq!((refused.status, refused.problem().code.as_str()), (422, "cross_group"));
    assert!(refused.problem().groups.is_some_and(|groups| groups.len() > 1));
}

#[tokio::test]
async fn json_number_compares_as_a_number() {
    let api = TestApi::new(8);
    for (key, value) in [("balance", "90"), ("long", "9007199254740993"), ("text", "many")] {
        api.request("PUT", &format!("/v1/ns/default/keys/{key}"), value).await;
    }
    for (key, op, value, holds) in [
        ("balance", "ge", "500", false),
        ("balance", "ge", r#""500""#, true),
        ("balance", "eq", "90.00", true),
        ("balance", "eq", "9e1", true),
        ("balance", "gt", "-100", true),
        ("long", "gt", "9007199254740992.5", true),
        ("text", "ne", "1", false),
        ("missing", "le", "0", false),
    ] {
        let body = format!(r#"{{"if":[{{"key":"{key}","op":"{op}","value":{value}}}]}}"#);
        let answer = api.request("POST", "/v1/ns/default/txn", body.clone()).await;
        assert_eq!(
            serde_json::from_slice::<Value>(&answer.body).unwrap()["succeeded"],
            holds,
            "{body}"
        );
    }
}
