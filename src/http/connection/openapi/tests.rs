//! Tests of the description: it is well formed, it has every route, and it declares every response
//! that any test of the HTTP API gets ([`declared`]).

use std::collections::BTreeSet;
use std::sync::OnceLock;

use super::*;

/// Returns the operation of a request, if the description has its path.
fn operation<'a>(document: &'a Value, method: &str, path: &str) -> Option<&'a Value> {
    let entry = TABLE.iter().find(|entry| {
        let pattern: Vec<&str> = entry.path.split('/').collect();
        let segments: Vec<&str> = path.split('/').collect();
        let rest = pattern.iter().any(|part| part.starts_with("{*"));
        let fits = |(part, segment): (&&str, &&str)| part.starts_with('{') || part == segment;
        let long =
            if rest { segments.len() >= pattern.len() } else { segments.len() == pattern.len() };
        long && pattern.iter().zip(&segments).all(fits)
    })?;
    document["paths"][entry.path.replace("{*", "{")].get(method.to_ascii_lowercase())
}

/// Fails if the description does not declare a response.
pub(crate) fn declared(method: &str, path: &str, status: u16, content_type: &str) {
    static DOCUMENT: OnceLock<Value> = OnceLock::new();
    let document = DOCUMENT.get_or_init(document);
    let Some(operation) = operation(document, method, path) else { return };
    let response = &operation["responses"][status.to_string()];
    assert!(response.is_object(), "{method} {path} answers an undeclared {status}");
    let places = ["content", "x-content", "x-alternatives"];
    let content = places.into_iter().find_map(|place| response[place].as_object());
    let essence = content_type.split(';').next().unwrap_or_default();
    match content {
        None => {
            assert!(essence.is_empty() || method == "HEAD", "{method} {path} {status}: {essence}");
        }
        Some(content) => assert!(
            essence.is_empty() || content.contains_key(essence) || content.contains_key("*/*"),
            "{method} {path} {status}: undeclared {essence}"
        ),
    }
}

fn operations(document: &Value) -> Vec<(String, String, &Value)> {
    let paths = document["paths"].as_object().unwrap();
    let all = paths.iter().flat_map(|(path, item)| {
        let item = item.as_object().unwrap();
        item.iter().map(move |(method, operation)| (path.clone(), method.clone(), operation))
    });
    all.collect()
}

#[test]
fn openapi_lists_exactly_the_routes() {
    let document = document();
    let described: BTreeSet<(String, String)> =
        operations(&document).into_iter().map(|(path, method, _)| (path, method)).collect();
    let served: BTreeSet<(String, String)> = TABLE
        .iter()
        .flat_map(|entry| {
            let path = entry.path.replace("{*", "{");
            entry.methods().map(move |method| (path.clone(), method.to_owned()))
        })
        .collect();
    assert_eq!(described, served);
}

#[test]
fn openapi_is_well_formed() {
    fn references(value: &Value, found: &mut Vec<String>) {
        match value {
            Value::Object(map) => {
                if let Some(Value::String(reference)) = map.get("$ref") {
                    found.push(reference.clone());
                }
                map.values().for_each(|value| references(value, found));
            }
            Value::Array(list) => list.iter().for_each(|value| references(value, found)),
            _ => {}
        }
    }
    let document = document();
    assert!(document["openapi"].as_str().unwrap().starts_with("3.1."));
    assert!(document["info"]["title"].is_string() && document["info"]["version"].is_string());
    let mut ids = BTreeSet::new();
    for (path, method, operation) in operations(&document) {
        let id = operation["operationId"].as_str().unwrap().to_owned();
        assert!(ids.insert(id.clone()), "{id} occurs twice");
        assert!(operation["summary"].is_string(), "{id} has no summary");
        let named: BTreeSet<&str> =
            path.split('/').filter_map(|part| part.strip_circumfix('{', '}')).collect();
        let parameters = operation["parameters"].as_array().cloned().unwrap_or_default();
        let in_path: BTreeSet<&str> = parameters
            .iter()
            .filter(|p| p["in"] == "path")
            .map(|p| p["name"].as_str().unwrap())
            .collect();
        assert_eq!(named, in_path, "{method} {path}");
        let mut seen = BTreeSet::new();
        for parameter in &parameters {
            let key = (parameter["in"].to_string(), parameter["name"].to_string());
            assert!(seen.insert(key.clone()), "{id}: {key:?} occurs twice");
        }
        for (status, response) in operation["responses"].as_object().unwrap() {
            assert!(response["description"].is_string(), "{id} {status}");
        }
    }
    let mut found = Vec::new();
    references(&document, &mut found);
    assert!(found.len() > 20);
    for reference in found {
        let pointer = reference.strip_prefix('#').unwrap();
        assert!(document.pointer(pointer).is_some(), "{reference} leads nowhere");
    }
}

#[test]
fn tokens_are_declared_for_all_but_the_open_routes() {
    let document = document();
    assert_eq!(document["components"]["securitySchemes"]["token"]["scheme"], "bearer");
    assert_eq!(document["security"][0], json!({ "token": [] }));
    let all = operations(&document).into_iter();
    let open = all.filter(|(_, _, operation)| operation["security"] == json!([]));
    let open: BTreeSet<String> = open.map(|(path, _, _)| path).collect();
    assert_eq!(Vec::from_iter(open), ["/", "/livez", "/openapi.json", "/readyz", "/ui", "/ui/"]);
    for (path, _, operation) in operations(&document) {
        let declares = |status| operation["responses"][status].is_object();
        assert!(operation["security"] == json!([]) || declares("401") && declares("403"), "{path}");
    }
}

#[test]
fn schemas_are_flat_objects_for_generators() {
    let document = document();
    let schemas = &document["components"]["schemas"];
    for (name, schema) in schemas.as_object().unwrap() {
        let is_union = schema.get("oneOf").or(schema.get("anyOf")).is_some();
        assert!(schema.get("allOf").is_none(), "{name} extends another schema");
        assert!(!is_union || schema.get("properties").is_none(), "{name} is object and union");
    }
    let line = &schemas["BatchLine"];
    assert!(line["properties"]["id"].is_object() && line["properties"]["get"].is_object());
    assert_eq!(line["additionalProperties"], false);
    // Only some events have a row.
    assert!(schemas["WatchEvent"]["properties"]["etag"].is_object());
    assert_eq!(schemas["WatchEvent"]["required"], json!(["type", "cursor"]));
}

#[test]
fn values_are_declared_only_as_bytes() {
    let document = document();
    let bytes = json!({ "schema": { "type": "string", "format": "binary" } });
    for path in ["/v1/ns/{ns}/keys/{key}", "/v1/ns/{ns}/key"] {
        let item = &document["paths"][path];
        assert_eq!(item["put"]["requestBody"]["content"]["application/octet-stream"], bytes);
        for method in ["get", "put", "patch"] {
            let responses = &item[method]["responses"];
            let either = json!({ "*/*": bytes, "application/octet-stream": bytes });
            assert_eq!(responses["200"]["content"], either, "{method} {path}");
            assert!(responses["300"].get("content").is_none(), "{method} {path}");
        }
    }
}

#[test]
fn embedded_openapi_is_current() {
    let text = serde_json::to_vec(&document()).unwrap();
    if zstd::decode_all(crate::handlers::openapi::COMPRESSED).unwrap() != text {
        let update = "TETRARCH_UPDATE_DOCS=1 cargo test --workspace --lib embedded_openapi";
        assert!(
            std::env::var_os("TETRARCH_UPDATE_DOCS").is_some(),
            "the API has changed: run `{update}`"
        );
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/handlers/openapi.json.zst");
        std::fs::write(path, zstd::encode_all(&*text, 19).unwrap()).unwrap();
    }
}
