//! Requests that the API must refuse in every state.
//!
//! Promises: most of them would change a key or a lock of the namespace if they were accepted, so
//! the later responses also show that they had no effect.

use reqwest::Method;
use serde_json::{Value as Json, json};

use super::call::{Change, Condition, Expiry, KEYS, Line, Space, Txn, Write};
use super::text::escaped;
use crate::api::Request;

/// The name of the request that is valid in a cluster with one group.
pub(super) const SEVERAL_GROUPS: &str = "several groups";

/// The name of each request, and its error code.
pub(super) const ALL: &[(&str, &str)] = &[
    ("unknown parameter", "invalid"),
    ("ttl and lease", "invalid"),
    ("ttl too short", "invalid"),
    ("ttl too long", "invalid"),
    ("write by date", "invalid"),
    ("long idempotency key", "invalid"),
    ("empty txn", "invalid"),
    ("long txn", "invalid"),
    ("bounded scan", "invalid"),
    ("long lock owner", "invalid"),
    ("foreign cursor", "invalid_cursor"),
    ("other origin", "cross_origin"),
    ("no namespace", "namespace_not_found"),
    ("wrong method", "method_not_allowed"),
    ("second creation", "namespace_exists"),
    ("patch of no kind", "unsupported_media_type"),
    ("two operations", "patch_invalid"),
    ("unknown step", "patch_invalid"),
    (SEVERAL_GROUPS, "cross_group"),
    ("unconfirmed", "confirmation_missing"),
];

/// Returns the error code of a request.
pub(super) fn code(name: &str) -> Option<&'static str> {
    ALL.iter().find(|(known, _)| *known == name).map(|(_, code)| *code)
}

fn untagged_keys() -> impl Iterator<Item = String> {
    (0..64).map(|number| format!("untagged-{number}"))
}

/// Returns the transaction that [`SEVERAL_GROUPS`] sends.
pub(super) fn several_groups() -> Txn {
    let change = Change::Put { value: "refused".into(), content_type: None, expiry: Expiry::Never };
    let put = Line::Write(Write { key: KEYS[0].into(), change, condition: Condition::None });
    Txn { then: untagged_keys().map(Line::Get).chain([put]).collect(), ..Txn::default() }
}

/// Returns a request by its name.
pub(super) fn request(name: &str, space: &Space) -> Request {
    let key = escaped(KEYS[0]);
    let under = |method, rest: &str| Request::new(method, format!("/v1/ns/{}/{rest}", space.name));
    let put = |query: &str| under(Method::PUT, &format!("keys/{key}{query}")).body("refused");
    let patch = |kind: &str, body: &str| {
        under(Method::PATCH, &format!("keys/{key}")).header("content-type", kind).body(body)
    };
    let txn = |gets: Vec<String>| {
        let gets = gets.into_iter().map(|key| json!({ "get": key }));
        let then: Vec<Json> = gets.chain([json!({ "put": KEYS[0], "value": "refused" })]).collect();
        under(Method::POST, "txn?single_group=1").body(json!({ "then": then }).to_string())
    };
    match name {
        "unknown parameter" => put("?colour=red"),
        "ttl and lease" => put("?ttl=1h").header("kv-lease", "7adc4ed829ca39d8"),
        "ttl too short" => put("?ttl=999ms"),
        "ttl too long" => put("?ttl=367d"),
        "write by date" => put("").header("if-unmodified-since", date(true)),
        "long idempotency key" => put("").header("idempotency-key", "k".repeat(256)),
        "empty txn" => under(Method::POST, "txn").body("{}"),
        "long txn" => txn(vec![KEYS[0].to_owned(); 128]),
        "bounded scan" => under(Method::GET, "keys?read=bounded&max_staleness=1s"),
        "long lock owner" => under(Method::POST, &format!("locks/{key}"))
            .body(json!({ "ttl": "1h", "owner": "o".repeat(257) }).to_string()),
        "foreign cursor" => under(Method::GET, "keys?cursor=AAAA"),
        "other origin" => put("").header("origin", "https://elsewhere.example"),
        "no namespace" => Request::new(Method::GET, format!("/v1/ns/no-{}/keys/a", space.name)),
        "wrong method" => under(Method::POST, &format!("keys/{key}")),
        "second creation" => Request::new(Method::POST, "/v1/namespaces")
            .body(json!({ "name": space.name }).to_string()),
        "patch of no kind" => patch("text/plain", "1"),
        "two operations" => patch("application/kv-op+json", r#"{"add":1,"append":"x"}"#),
        "unknown step" => patch("application/json-patch+json", r#"[{"op":"swap","path":""}]"#),
        SEVERAL_GROUPS => txn(untagged_keys().collect()),
        _ => under(Method::DELETE, "keys?prefix=%7B"),
    }
}

/// Returns a date before or after every write.
pub(super) const fn date(is_future: bool) -> &'static str {
    if is_future { "Sun, 01 Jan 2090 00:00:00 GMT" } else { "Mon, 01 Jan 1990 00:00:00 GMT" }
}
