//! Every maximum that `/openapi.json` declares for a parameter is enforced, by every operation that has the parameter.

use axum::body::{Body, to_bytes};
use axum::http::Request;
use serde_json::Value;

use super::TestApi;
use super::parameters::api_with_both_modes;
use crate::connection::openapi::document;

/// What operations need, besides their required parameters, to get as far as reading the others: a query and a body.
const COMPLETIONS: [(&[&str], &str, &str); 21] = [
    (&["get_history", "get_receipt", "restore_conflict"], "key=k", "{}"),
    (&["rollback"], "key=k", r#"{"version":1}"#),
    (&["finish_restore"], "", r#"{"namespaces":1}"#),
    (&["delete_prefix"], "prefix=k", ""),
    (&["release_lock", "release_lock64"], "token=1", ""),
    (&["acquire_lock", "acquire_lock64", "grant_lease"], "", r#"{"ttl":"9s"}"#),
    (&["patch_key", "patch_key64"], "", r#"{"add":1}"#),
    (&["require_auth", "create_token"], "", r#"{"user":"u"}"#),
    (&["put_role"], "", r#"{"rules":[]}"#),
    (&["put_user"], "", r#"{"roles":[]}"#),
    (&["cancel_removal", "drain_node", "undrain_node", "remove_node"], "", r#"{"node":1}"#),
    (&["set_ceiling"], "", r#"{"pattern":"p","bytes":1}"#),
    (&["move_replica"], "", r#"{"group":1,"from":1,"to":2}"#),
    (&["set_name"], "", r#"{"name":"n"}"#),
    (&["create_namespace"], "", r#"{"name":"n"}"#),
    (
        &["add_node"],
        "",
        r#"{"id":9,"address":"h:1","incarnation":"00000000000000000000000000000001"}"#,
    ),
    (&["replace_node"], "", r#"{"old":1,"new":2}"#),
    (&["set_groups"], "", r#"{"groups":4}"#),
    (&["begin_switch"], "", r#"{"to":"eventual","type":"lww"}"#),
    (&["batch"], "", r#"{"put":"k","value":"v"}"#),
    (&["txn"], "", r#"{"then":[{"put":"k","value":"v"}]}"#),
];

/// An operation of the description.
#[derive(Clone, Copy)]
struct Operation<'a> {
    method: &'a str,
    path: &'a str,
    object: &'a Value,
}

/// Returns a value just above the maximum of a parameter; `None` if it declares none.
fn above_maximum(schema: &Value) -> Option<String> {
    if let Some(maximum) = schema["maximum"].as_u64() {
        return Some((maximum + 1).to_string());
    }
    let length = usize::try_from(schema["maxLength"].as_u64()?).unwrap() + 1;
    // Only such lengths are valid base64.
    let is_base64 = schema["pattern"].as_str().is_some_and(|pattern| pattern.contains("_-]"));
    Some("A".repeat(if is_base64 { length.next_multiple_of(4) } else { length }))
}

fn valid_value<'a>(name: &str, namespace: &'a str) -> &'a str {
    match name {
        "ns" => namespace,
        "KV-Confirm" => "prefix",
        "key64" | "name64" => "AAAA",
        "id" => "0000000000000001",
        "receipt" => "1-ddbff2d7-1798059854.3",
        _ => "1",
    }
}

/// Returns a request with the required parameters, and a value for one more; `None` if HTTP cannot carry it.
fn request_of(
    operation: Operation<'_>,
    namespace: &str,
    changed: Option<(&Value, &str)>,
) -> Option<Request<Body>> {
    let id = operation.object["operationId"].as_str().unwrap();
    let completion = COMPLETIONS.iter().find(|(ids, ..)| ids.contains(&id));
    let (needed, body) = completion.map_or(("", "{}"), |(_, query, body)| (*query, *body));
    let content_type = match id {
        "patch_key" | "patch_key64" => "application/kv-op+json",
        "batch" => "application/x-ndjson",
        _ => "application/json",
    };
    let method = operation.method.to_ascii_uppercase();
    let mut request = Request::builder().method(&*method).header("content-type", content_type);
    let (mut path, mut query) = (operation.path.to_owned(), Vec::new());
    for parameter in operation.object["parameters"].as_array().unwrap() {
        let name = parameter["name"].as_str().unwrap();
        let value = match changed {
            Some((one, value)) if one == parameter => value,
            _ if parameter["required"] == true => valid_value(name, namespace),
            _ => continue,
        };
        match parameter["in"].as_str().unwrap() {
            "path" => path = path.replace(&format!("{{{name}}}"), value),
            "query" => query.push(format!("{name}={value}")),
            _ => request = request.header(name, value),
        }
    }
    let selects_keys =
        query.iter().any(|pair| pair.starts_with("key") || pair.starts_with("prefix"));
    if !selects_keys {
        query.push(needed.to_owned());
    }
    request.uri(format!("{path}?{}", query.join("&"))).body(Body::from(body)).ok()
}

/// Returns the detail of a response that refuses a request as invalid or too large.
async fn refusal(api: &TestApi, request: Request<Body>) -> Option<String> {
    let response = api.answer(request).await;
    if ![400, 413, 414].contains(&response.status().as_u16()) {
        return None;
    }
    let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
    let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
    Some(problem["detail"].as_str().unwrap_or_default().to_owned())
}

/// Returns an error with the responses, unless a request is refused because of the value of a parameter.
async fn check(
    api: &TestApi,
    operation: Operation<'_>,
    parameter: &Value,
    value: &str,
) -> Result<(), String> {
    let mut refusals = Vec::new();
    // A namespace of one mode may have no use for the parameter, or for the route.
    for namespace in ["e", "default"] {
        let Some(oversized) = request_of(operation, namespace, Some((parameter, value))) else {
            return Ok(());
        };
        let with = refusal(api, oversized).await;
        let without = refusal(api, request_of(operation, namespace, None).unwrap()).await;
        let is_unknown = with.as_ref().is_some_and(|detail| detail.contains("(known: "));
        if with.is_some() && with != without && !is_unknown {
            return Ok(());
        }
        refusals.push(with);
    }
    Err(format!("{} {}: {refusals:?}", operation.object["operationId"], parameter["name"]))
}

#[tokio::test(start_paused = true)]
async fn every_declared_maximum_is_enforced() {
    let (document, mut results) = (document(), Vec::new());
    let shared = api_with_both_modes().await;
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, object) in item.as_object().unwrap() {
            for parameter in object["parameters"].as_array().into_iter().flatten() {
                if let Some(value) = above_maximum(&parameter["schema"]) {
                    let operation = Operation { method, path, object };
                    // The other operations change the cluster for all later ones.
                    let own = (!path.starts_with("/v1/ns/")).then(|| TestApi::new(8));
                    let api = own.as_ref().unwrap_or(&shared);
                    results.push(check(api, operation, parameter, &value).await);
                }
            }
        }
    }
    assert!(results.len() > 100, "{} maxima", results.len());
    let unenforced: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    assert!(unenforced.is_empty(), "{unenforced:#?}");
}
