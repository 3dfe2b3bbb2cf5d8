//! Generates the text of `/openapi.json` from the code that serves the API. Only tests compile this.
//!
//! Why it exists: clients and test tools are generated from it, so it must be complete and correct.
//! Schemas come from the wire types, successful responses from the handlers, parameters from
//! `parameters`, errors from the table of routes. This module combines them.
//!
//! Promises: OpenAPI 3.1; all routes of the table and no others; every response is declared.

pub(crate) mod errors;
mod generators;
mod security;

pub(crate) mod tests;

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use utoipa::OpenApi;

use super::routes::TABLE;
use crate::request::concurrency_limits::LimitClass;
use crate::request::parameters::query::{NAME64, TARGET_KEY64};
use crate::request::parameters::{Declaration, documented};
use crate::request::route::{Operation, RouteEntry};
use tetrarch_service::ErrorCode;
use tetrarch_wire as wire;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Tetrarch",
        description = "A replicated key-value store over HTTP in which every node leads part of the writes.",
        license(name = "Apache-2.0", identifier = "Apache-2.0")
    ),
    components(schemas(
        wire::Problem,
        wire::BatchEnd,
        wire::HomeSettings,
        wire::ScanEnd,
        wire::StreamError,
        wire::TraceHead,
        wire::TraceMissed,
        wire::TraceEnd
    ))
)]
struct ApiDoc;

/// Returns the whole description.
pub(crate) fn document() -> Value {
    let operations = TABLE.iter().flat_map(|entry| entry.operations);
    let api = operations.fold(ApiDoc::openapi(), |api, it| api.merge_from((it.describe)()));
    let described = serde_json::to_value(api);
    let mut document = described.expect("the description is made of text and numbers");
    if let Some(info) = document.get_mut("info").and_then(Value::as_object_mut) {
        info.insert("version".to_owned(), json!(env!("CARGO_PKG_VERSION")));
    }
    if let Some(paths) = document.get_mut("paths").and_then(Value::as_object_mut) {
        add_parameters(paths);
        also_by_query(paths, "key", TARGET_KEY64.declaration);
        also_by_query(paths, "lock", NAME64.declaration);
        for entry in TABLE {
            let path = entry.path.replace("{*", "{");
            for declared in entry.operations {
                let item = paths.get_mut(&path);
                if let Some(operation) = item.and_then(|item| item.get_mut(declared.method)) {
                    finish(&path, declared.method, errors_of(entry, declared), operation);
                }
            }
        }
    }
    generators::flatten_schemas(&mut document);
    if let Some(item) = document.pointer_mut("/components/schemas/ScanItem")
        && let Some(kinds) = item.as_object_mut().and_then(|item| item.remove("oneOf"))
    {
        // What matches the first of them matches the second too, so `oneOf` would fail.
        item["anyOf"] = kinds;
    }
    one_of(&mut document, "Op", &OP_VERBS);
    one_of(&mut document, "BatchLine", &OP_VERBS);
    one_of(&mut document, "KvOp", &["add", "max", "min", "append"]);
    with_sets(&mut document);
    with_added_fields(&mut document);
    with_eventual_events(&mut document);
    with_homes(&mut document);
    if let Some(fields) = document.pointer_mut("/components/schemas/Problem/properties") {
        let what = "The earliest time of the history, if a request names an older state (`history_trimmed`).";
        fields["earliest"] = json!({ "type": "string", "description": what });
    }
    security::add(&mut document);
    document
}

/// Adds the operations of eventual namespaces to a kv-op; only `set_add` and `set_remove` may occur
/// together.
fn with_sets(document: &mut Value) {
    let of_sets = json!({ "anyOf": [{ "required": ["set_add"] }, { "required": ["set_remove"] }] });
    if let Some(kinds) =
        document.pointer_mut("/components/schemas/KvOp/then/oneOf").and_then(Value::as_array_mut)
    {
        kinds.push(of_sets);
        kinds.push(json!({ "required": ["fields"] }));
    }
}

/// Adds the fields that only a scan with a parameter for them has.
fn with_added_fields(document: &mut Value) {
    let number = |what: &str| json!({ "type": "integer", "format": "int64", "minimum": 0, "description": what });
    let of_type = |name: &str, what: &str| json!({ "type": name, "description": what });
    for (schema, name, field) in [
        (
            "EventualRow",
            "field_types",
            of_type(
                "object",
                "In a scan with `field_types=1`: the counters and sets of the map, in its shape.",
            ),
        ),
        (
            "EventualRow",
            "expires_at_ms",
            number(
                "When the last of its values expires, in milliseconds since 1970, if all have a TTL.",
            ),
        ),
        (
            "Envelope",
            "expires_at_ms",
            number(
                "In a scan with `deadlines=1`: when the TTL of this value ends, in milliseconds since 1970.",
            ),
        ),
        (
            "Envelope",
            "ttl_ms",
            number(
                "In a scan with `deadlines=1`: the time that a renewal gives this value, in milliseconds.",
            ),
        ),
    ] {
        if let Some(fields) =
            document.pointer_mut(&format!("/components/schemas/{schema}/properties"))
        {
            fields[name] = field;
        }
    }
}

/// Adds the fields of a home to the bodies about namespaces.
fn with_homes(document: &mut Value) {
    let path_of = |schema: &str| format!("/components/schemas/{schema}/properties");
    for (schema, part) in [
        ("NamespaceCreate", "HomeSettings"),
        ("NamespaceChange", "HomeSettings"),
        ("NamespaceView", "HomeDetails"),
    ] {
        let added = document.pointer(&path_of(part)).and_then(Value::as_object).cloned();
        let fields = document.pointer_mut(&path_of(schema)).and_then(Value::as_object_mut);
        fields.expect("a handler has this body").extend(added.expect("the part has a schema"));
    }
}

/// Adds the fields that the events of a watch have only in eventual namespaces.
fn with_eventual_events(document: &mut Value) {
    let row = document.pointer("/components/schemas/EventualRow/properties");
    let row = row.and_then(Value::as_object).cloned().unwrap_or_default();
    let event = document.pointer_mut("/components/schemas/WatchEvent/properties");
    let Some(event) = event.and_then(Value::as_object_mut) else { return };
    for (name, schema) in row {
        event.entry(name).or_insert(schema);
    }
    let what = "True for a set or a map that is too large for an event: read the key.";
    event.insert("value_omitted".to_owned(), json!({ "type": "boolean", "description": what }));
}

const OP_VERBS: [&str; 8] =
    ["put", "put64", "delete", "delete64", "get", "get64", "patch", "patch64"];

/// Requires exactly one of these members in a schema.
fn one_of(document: &mut Value, schema: &str, members: &[&str]) {
    let choices: Vec<Value> = members.iter().map(|name| json!({ "required": [name] })).collect();
    if let Some(schema) = document
        .pointer_mut("/components/schemas")
        .and_then(|schemas| schemas.get_mut(schema))
        .and_then(Value::as_object_mut)
    {
        // Validators apply this as they would `oneOf`, which generators take for a union of types.
        schema.insert("if".to_owned(), json!({ "type": "object" }));
        schema.insert("then".to_owned(), json!({ "oneOf": choices }));
    }
}

/// Adds to each operation the parameters of its path and of its set.
fn add_parameters(paths: &mut Map<String, Value>) {
    for (path, item) in paths {
        for operation in item.as_object_mut().into_iter().flat_map(Map::values_mut) {
            let id = operation["operationId"].as_str().unwrap_or_default();
            let parameters = documented(path, id);
            if !parameters.is_empty() {
                operation["parameters"] =
                    parameters.into_iter().map(Declaration::to_openapi).collect();
            }
        }
    }
}

/// Adds the operations on a key or a lock a second time, with its name in a query parameter.
fn also_by_query(paths: &mut Map<String, Value>, kind: &str, in_query: Declaration) {
    let in_path = if kind == "key" { "key" } else { "name" };
    let by_path = format!("/v1/ns/{{ns}}/{kind}s/{{{in_path}}}");
    let Some(mut item) = paths.get(&by_path).cloned() else { return };
    for operation in item.as_object_mut().into_iter().flat_map(Map::values_mut) {
        let id = operation["operationId"].as_str().unwrap_or_default();
        operation["operationId"] = json!(format!("{id}64"));
        let parameters = operation["parameters"].as_array_mut().into_iter().flatten();
        for parameter in parameters.filter(|parameter| parameter["name"] == in_path) {
            *parameter = in_query.to_openapi();
        }
    }
    paths.insert(format!("/v1/ns/{{ns}}/{kind}"), item);
}

/// Returns the errors of an operation by status.
fn errors_of(entry: &RouteEntry, operation: &Operation) -> BTreeMap<u16, Vec<&'static str>> {
    let mut codes: BTreeMap<u16, Vec<&str>> = BTreeMap::new();
    let is_change = !matches!(operation.method, "get" | "head");
    let common = if matches!(entry.limit_class, LimitClass::Probe) { &[] } else { errors::EVERY };
    let declared = common.iter().chain(operation.errors.iter().copied().flatten()).copied();
    for code in declared.chain(is_change.then_some(ErrorCode::CrossOrigin)) {
        let of_status = codes.entry(code.status()).or_default();
        if !of_status.contains(&code.as_str()) {
            of_status.push(code.as_str());
        }
    }
    codes
}

/// Adds what every operation has: its errors, and the common headers.
fn finish(path: &str, method: &str, codes: BTreeMap<u16, Vec<&str>>, operation: &mut Value) {
    let id = operation["operationId"].as_str().unwrap_or_default().to_owned();
    let known = id.trim_suffix("64");
    let probe = !path.starts_with("/v1/");
    if !probe {
        let timeout = json!({
            "name": "Request-Timeout",
            "in": "header",
            "description": "The request's timeout in seconds (5s or 5) or milliseconds (500ms). More than 60s counts \
                as 60s. When it expires, the response is 503 or 504.",
            "schema": { "type": "string", "pattern": "^([1-9]|[1-5][0-9]|60)s?$" },
        });
        match operation["parameters"].as_array_mut() {
            Some(parameters) => parameters.push(timeout),
            None => operation["parameters"] = json!([timeout]),
        }
    }
    let responses = &mut operation["responses"];
    for (status, codes) in codes {
        responses[status.to_string()] = problem(status, &codes, known == "head_key");
    }
    let Some(responses) = responses.as_object_mut() else { return };
    if known == "watch" {
        events_of(responses);
    }
    for (status, response) in responses.iter_mut() {
        let headers = headers_of(path, method, status);
        response["headers"] = headers;
        let lines = response.pointer_mut("/content/application~1x-ndjson/schema");
        if let Some((lines, kinds)) = lines.zip(lines_of(known)) {
            let kinds = kinds.map(|kind| json!({ "$ref": format!("#/components/schemas/{kind}") }));
            *lines = json!({ "description": "Each line.", "anyOf": kinds.collect::<Vec<_>>() });
        }
        if matches!(known, "get_key" | "put_key" | "patch_key") {
            as_entry(response);
            or_the_value(response);
        }
    }
    for (status, what) in LIBRARY_ERRORS {
        responses.entry(status).or_insert_with(|| json!({ "description": what }));
    }
    generators::adapt_bodies(known, operation);
    hide_optional_bodies(known, &mut operation["responses"]);
}

/// Moves the bodies of [`OPTIONAL_BODIES`] to `x-content`.
fn hide_optional_bodies(operation: &str, responses: &mut Value) {
    let optional =
        OPTIONAL_BODIES.iter().filter(|(status, _)| *status != "201" || operation == "put_key");
    for (status, what) in optional {
        if let Some(response) = responses.get_mut(*status).and_then(Value::as_object_mut)
            && let Some(content) = response.remove("content")
        {
            let text = response.get("description").and_then(Value::as_str).unwrap_or_default();
            let text = format!("{text}. {what}");
            response.insert("description".to_owned(), json!(text));
            response.insert("x-content".to_owned(), content);
        }
    }
}

/// Declares an envelope under its own media type too. For eventual namespaces it has other members.
fn as_entry(response: &mut Value) {
    let Some(content) = response.get_mut("content").and_then(Value::as_object_mut) else { return };
    let Some(json) = content.get("application/json") else { return };
    let eventual_row = json!({ "$ref": "#/components/schemas/EventualRow" });
    let has_siblings = json["schema"] == eventual_row;
    let either = json!({ "anyOf": [{ "$ref": "#/components/schemas/Envelope" }, eventual_row] });
    let schema = if has_siblings { eventual_row } else { either };
    content.insert(wire::ENTRY_TYPE.to_owned(), json!({ "schema": schema }));
}

/// Allows any JSON: a value that was stored as JSON is returned without an envelope.
fn or_the_value(response: &mut Value) {
    if let Some(schema) = response.pointer_mut("/content/application~1json/schema") {
        let what = "The envelope if Accept asks for it, or else the value if it has this type.";
        *schema = json!({ "description": what, "anyOf": [schema.take(), {}] });
    }
}

/// Errors that the HTTP library returns by itself, before a request reaches the middleware.
const LIBRARY_ERRORS: [(&str, &str); 2] = [
    ("414", "Refused without a body: the URI is too long for HTTP here"),
    ("431", "Refused without a body: request line and headers are longer than 64 KiB, or too many"),
];

/// Responses with an optional body. OpenAPI cannot express that: a declared body is always present.
/// So it is declared under an extension of our own.
const OPTIONAL_BODIES: [(&str, &str); 2] = [
    ("201", "The body is present only if requested, and then as x-content describes"),
    ("414", "The HTTP library refuses longer URIs without the body of x-content"),
];

/// Returns the types that the lines of an operation's stream can have.
fn lines_of(operation: &str) -> Option<impl Iterator<Item = &'static str>> {
    let kinds: &[&str] = match operation {
        "scan" => &["ScanItem", "ScanEnd", "StreamError"],
        "batch" => &["BatchResult", "BatchEnd"],
        "trace" => &["TraceHead", "TraceRecord", "TraceMissed", "TraceEnd"],
        "list_conflicts" => &["Conflict", "StreamError"],
        "get_overview" => &["OverviewDocument"],
        _ => return None,
    };
    Some(kinds.iter().copied())
}

/// Declares a stream of events for tools. OpenAPI 3.1 cannot describe a stream, so the schema is
/// that of one event.
fn events_of(responses: &mut Map<String, Value>) {
    let text = json!({ "type": "string" });
    let event = json!({
        "type": "object",
        "description": "One event of the stream.",
        "properties": {
            "event": text,
            "id": { "type": "string", "description": "The cursor to resume from." },
            "data": {
                "type": "string",
                "contentMediaType": "application/json",
                "contentSchema": { "$ref": "#/components/schemas/WatchEvent" },
            },
        },
        "required": ["event", "data"],
    });
    let content = responses.get_mut("200").and_then(|response| response.get_mut("content"));
    if let Some(content) = content.and_then(Value::as_object_mut) {
        content.insert("text/event-stream".to_owned(), json!({ "schema": event }));
    }
}

fn problem(status: u16, codes: &[&str], bodiless: bool) -> Value {
    let description = format!("Refused: {}", codes.join(", "));
    if bodiless {
        return json!({ "description": description });
    }
    let schema = json!({ "$ref": "#/components/schemas/Problem" });
    json!({
        "description": description,
        "content": { wire::PROBLEM_JSON: { "schema": schema } },
        "x-codes": codes,
        "x-status": status,
    })
}

/// Returns the headers that a response has or may have.
fn headers_of(path: &str, method: &str, status: &str) -> Value {
    let text = |what: &str| json!({ "description": what, "schema": { "type": "string" } });
    let number =
        |what: &str| json!({ "description": what, "schema": { "type": "integer", "minimum": 0 } });
    let mut headers = Map::new();
    let mut add = |name: &str, header| headers.insert(name.to_owned(), header);
    add("Request-Id", text("Identifies the request in logs."));
    add("Cache-Control", text("`no-cache` on reads of keys, `no-store` on everything else."));
    if path.contains("/key") && matches!(status, "200" | "201" | "300" | "304") {
        add(
            "Content-Security-Policy",
            text(
                "`sandbox` and more: a browser runs no stored value, and loads nothing from other hosts for it.",
            ),
        );
        add("Vary", text("`accept`: it selects the form of the response."));
    }
    if method == "patch" && status == "415" {
        add("Accept-Patch", text("The supported media types of patches."));
    }
    if path.starts_with("/v1/") {
        add("KV-Served-By", number("The node that did the work."));
    }
    if path.starts_with("/v1/ns/") || path.starts_with("/v1/leases") {
        add("KV-Group", number("The group that answered."));
        add("KV-Index", number("The position in the group's log that the response reflects."));
        add("KV-Leader", text("Base URL of the leader's node, as a hint."));
        add("KV-Leader-Zone", text("`writers`: leaders follow the writes, so ask a near node."));
        add("KV-Session", text("What the client has seen now: send it with the next request."));
        add("KV-Read", text("The kind of read."));
        add("KV-Replayed", text("`?1`: the response is replayed from an earlier request."));
        add("KV-Revision", number("The revision of the row that was read or written."));
    }
    if path.starts_with("/v1/ns/") {
        add("KV-Vector", text("Eventual namespaces: what the node had received."));
    }
    if path.contains("/key") {
        add("ETag", text("Identifies the key's newest write."));
        add("Last-Modified", text("When the newest write was accepted, by the node's clock."));
        add("KV-Version", number("Writes of the key since it was created."));
        add("KV-Expires-In-Ms", number("Reads: the approximate remaining TTL of the key."));
        add("KV-Lease", text("The lease that the key is attached to."));
        add("KV-Receipt", text("Eventual namespaces: the id of the write."));
        add("KV-Context", text("Eventual namespaces: what is shown, for the next write."));
        add("KV-Siblings", text("Eventual namespaces: the number of values."));
        add("KV-Partial", text("`?1`: the key was deleted while its fields were written."));
    }
    if path.ends_with("/watch") && matches!(status, "200" | "204") {
        add("KV-Cursor", text("Long polls and eventual namespaces: the cursor to resume from."));
    }
    if status == "201" {
        add("Location", text("The URL of the new resource, unless it is very long."));
    }
    if status == "503" {
        add("Retry-After", number("Seconds to wait before a retry."));
    }
    Value::Object(headers)
}
