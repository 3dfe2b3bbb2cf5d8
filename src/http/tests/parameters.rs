//! Tests of parameters on all routes: the accepted names, and durations.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::TestApi;
use crate::connection::openapi::document;
use crate::request::parameters::sets::BY_OPERATION;

/// Creates an API with the linearizable namespace `default` and the eventual namespace `e`.
pub(super) async fn api_with_both_modes() -> TestApi {
    let api = TestApi::of_both();
    let namespace = r#"{"name":"e","mode":"eventual","type":"lww"}"#;
    assert_eq!(api.request("POST", "/v1/namespaces", namespace).await.status, 201);
    api
}

/// Returns the names that a route lists as known when it refuses an unknown parameter.
async fn accepted_names(api: &TestApi, method: &str, path: &str) -> Vec<String> {
    let uri = format!("{path}?unknown=1");
    let answer = api.request(&method.to_ascii_uppercase(), &uri, "").await;
    let problem: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let known = problem["detail"].as_str().and_then(|detail| detail.split_once("(known: "));
    let known = known.map_or("none", |(_, known)| known.trim_end_matches(')'));
    known.split(", ").filter(|name| *name != "none").map(str::to_owned).collect()
}

#[tokio::test(start_paused = true)]
async fn routes_accept_the_described_query_parameters() {
    let (api, document) = (api_with_both_modes().await, document());
    let mut without_operation: BTreeSet<_> = BY_OPERATION.iter().map(|(id, _)| *id).collect();
    assert_eq!(without_operation.len(), BY_OPERATION.len(), "an operation has two sets");
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let id = operation["operationId"].as_str().unwrap();
            without_operation.remove(id);
            // A response to HEAD has no detail, and `/readyz` ignores unknown parameters.
            if method == "head" || id == "readyz" {
                continue;
            }
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let mut described: BTreeSet<_> = parameters
                .filter(|parameter| parameter["in"] == "query")
                .map(|parameter| parameter["name"].as_str().unwrap().to_owned())
                .collect();
            if id == "scan" {
                described.insert("max_staleness".to_owned());
            }
            let mut accepted = BTreeSet::new();
            for namespace in ["default", "e"] {
                let path = path.replace("{ns}", namespace).replace(['{', '}'], "");
                accepted.extend(accepted_names(&api, method, &path).await);
            }
            assert_eq!(accepted, described, "{id}");
        }
    }
    assert!(without_operation.is_empty(), "{without_operation:?}");
}

#[tokio::test(start_paused = true)]
async fn linearizable_namespaces_refuse_eventual_parameters() {
    let api = api_with_both_modes().await;
    for (method, path, name) in [
        ("GET", "keys/k", "min_vector"),
        ("PUT", "keys/k", "ack"),
        ("PATCH", "key", "ack"),
        ("DELETE", "keys/k", "ack"),
        ("GET", "keys", "min_vector"),
        ("GET", "keys", "max_staleness"),
    ] {
        for (namespace, is_accepted) in [("default", false), ("e", true)] {
            let names = accepted_names(&api, method, &format!("/v1/ns/{namespace}/{path}")).await;
            assert_eq!(names.iter().any(|one| one == name), is_accepted, "{method} {path} {name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn composed_durations_are_returned_with_one_unit() {
    let api = TestApi::new(8);
    assert_eq!(api.request("PUT", "/v1/ns/default/keys/k?ttl=1h30m", "v").await.status, 201);
    let created = api.request("POST", "/v1/namespaces", r#"{"name":"n","history":"1m30s"}"#).await;
    let namespace: Value = serde_json::from_slice(&created.body).unwrap();
    assert_eq!(namespace["history"], "90s");
}

#[tokio::test(start_paused = true)]
async fn extreme_durations_cause_no_overflow() {
    let api = TestApi::new(8);
    let key = "/v1/ns/default/keys/k";
    api.request("PUT", key, "v").await;
    for (text, is_duration) in [
        ("18446744073709551615", true),
        ("18446744073709551615.999999998s", true),
        ("584000000000y", true),
        ("18446744073709551615s1000ms", false),
    ] {
        let unless_invalid = |status| if is_duration { status } else { 400 };
        let answer = api.with("GET", key, &[("request-timeout", text)], "").await;
        assert_eq!(answer.status, unless_invalid(200), "{text}");
        let (lock, none) = (format!("/v1/ns/default/locks/{text}"), Value::Null);
        for (method, uri, body, status) in [
            ("GET", &*format!("{key}?read=bounded&max_staleness={text}"), &none, 200),
            ("PUT", &format!("{key}?ttl={text}"), &none, 400),
            ("GET", &format!("/v1/ns/default/trace?duration={text}"), &none, 400),
            ("POST", "/v1/leases", &json!({ "ttl": text }), 400),
            ("POST", &lock, &json!({ "ttl": "10s", "wait": text }), 200),
            ("POST", "/v1/namespaces", &json!({ "name": "n", "history": text }), 400),
        ] {
            let answer = api.request(method, uri, body.to_string()).await;
            assert_eq!(answer.status, unless_invalid(status), "{method} {uri} {body}");
        }
    }
}
