//! Rewrites the description into the forms that generators of clients understand.
//!
//! Why it exists: a generator gives each response one type, and fails at valid schemas that combine
//! others. `tests/clients` runs generated clients.
//!
//! Promises: bytes are binary strings, and every object lists its members itself. What a generator
//! must not see stays in the description, under `x-alternatives` and `x-itemSchema`.

use serde_json::{Map, Value, json};

use tetrarch_wire::NDJSON;

const OCTETS: &str = "application/octet-stream";
const KV_OP: &str = "application/kv-op+json";
const MERGE_PATCH: &str = "application/merge-patch+json";

/// The prefix of the references to schemas.
const SCHEMAS: &str = "#/components/schemas/";

fn binary() -> Value {
    json!({ "type": "string", "format": "binary" })
}

/// Replaces each schema that extends others by one object with all their members.
pub(super) fn flatten_schemas(document: &mut Value) {
    let Some(schemas) = document.pointer_mut("/components/schemas").and_then(Value::as_object_mut)
    else {
        return;
    };
    let originals = schemas.clone();
    for schema in schemas.values_mut().filter(|schema| schema.get("allOf").is_some()) {
        let mut members = Members::default();
        members.add(schema, &originals, true);
        let Some(schema) = schema.as_object_mut() else { continue };
        schema.remove("allOf");
        schema.insert("type".to_owned(), json!("object"));
        schema.insert("properties".to_owned(), Value::Object(members.properties));
        if !members.required.is_empty() {
            schema.insert("required".to_owned(), Value::Array(members.required));
        }
        if members.is_closed {
            schema.insert("additionalProperties".to_owned(), json!(false));
        }
    }
}

/// The members of an object.
#[derive(Default)]
struct Members {
    properties: Map<String, Value>,
    required: Vec<Value>,
    /// Whether other members are refused.
    is_closed: bool,
}

impl Members {
    /// Adds the members of a part. Those of a part that may be absent are optional.
    fn add(&mut self, part: &Value, schemas: &Map<String, Value>, is_present: bool) {
        let list = |name: &str| part[name].as_array().into_iter().flatten();
        let name = part["$ref"].as_str().and_then(|reference| reference.strip_prefix(SCHEMAS));
        for inner in name.and_then(|name| schemas.get(name)).into_iter().chain(list("allOf")) {
            self.add(inner, schemas, is_present);
        }
        for inner in list("oneOf") {
            self.add(inner, schemas, false);
        }
        self.properties.extend(part["properties"].as_object().cloned().unwrap_or_default());
        self.required.extend(list("required").filter(|_| is_present).cloned());
        self.is_closed |= part["additionalProperties"] == false;
    }
}

/// Declares a body with a schema for a media type.
fn add_content(body: &mut Value, media_type: &str, schema: &Value) {
    let content = body.as_object_mut().map(|body| body.entry("content").or_insert(json!({})));
    if let Some(Value::Object(content)) = content {
        content.insert(media_type.to_owned(), json!({ "schema": schema }));
    }
}

/// Adapts the bodies of an operation.
pub(super) fn adapt_bodies(id: &str, operation: &mut Value) {
    if let Some(body) = operation.get_mut("requestBody") {
        declare_bytes(body);
        if id == "patch_key" {
            // A generator chooses among several forms by the class of the argument, which only
            // objects have. Transactions offer JSON Patch to its clients.
            keep_only(body, &[KV_OP, MERGE_PATCH]);
            let object = json!({ "type": "object", "additionalProperties": true });
            add_content(body, MERGE_PATCH, &object);
        }
    }
    let responses = operation.get_mut("responses").and_then(Value::as_object_mut);
    for (status, response) in responses.into_iter().flatten() {
        declare_bytes(response);
        match (id, status.as_str()) {
            // Some generators parse every value as JSON if JSON is declared. Others ask for JSON if any
            // response has it, and then return the envelope as if it were the value.
            ("get_key" | "put_key" | "patch_key", "200") => {
                keep_only(response, &["*/*"]);
                add_content(response, OCTETS, &binary());
            }
            ("get_key" | "put_key", "300") => keep_only(response, &[]),
            ("readyz", "200") => keep_only(response, &["text/plain"]),
            _ => {}
        }
    }
}

/// Declares as bytes each form of a body that is neither text nor one JSON document.
fn declare_bytes(body: &mut Value) {
    let content = body.get_mut("content").and_then(Value::as_object_mut);
    for (media_type, form) in content.into_iter().flatten() {
        let is_own = media_type.starts_with("application/vnd.") && !media_type.ends_with("+json");
        if media_type == NDJSON {
            form["x-itemSchema"] = std::mem::replace(&mut form["schema"], binary());
        } else if is_own || ["*/*", OCTETS].contains(&media_type.as_str()) {
            form["schema"] = binary();
        }
    }
}

/// Moves the other forms of a body to `x-alternatives`.
fn keep_only(body: &mut Value, media_types: &[&str]) {
    let Some(body) = body.as_object_mut() else { return };
    let Some(Value::Object(content)) = body.remove("content") else { return };
    let (kept, others): (Map<_, _>, Map<_, _>) =
        content.into_iter().partition(|(media_type, _)| media_types.contains(&media_type.as_str()));
    let names = others.keys().map(String::as_str).collect::<Vec<_>>().join(" or ");
    if let Some(Value::String(description)) = body.get_mut("description") {
        description.push_str(&format!(". x-alternatives describes the body as {names}"));
    }
    body.insert("x-alternatives".to_owned(), Value::Object(others));
    if !kept.is_empty() {
        body.insert("content".to_owned(), Value::Object(kept));
    }
}
