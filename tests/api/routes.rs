//! Generates the reference of routes from the OpenAPI document that a node serves.
//!
//! The document repeats headers and errors for each route; the page describes them once.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::tables::{check_blocks, link, prose, table};
use crate::support::cluster::{Cluster, Shape};

/// The tags of the document with their headings, in the order of the page.
const TOPICS: [(&str, &str); 8] = [
    ("keys", "Keys, transactions and watches"),
    ("leases", "Leases"),
    ("locks", "Locks"),
    ("namespaces", "Namespaces and restores"),
    ("eventual", "Multi-master namespaces"),
    ("auth", "Authentication"),
    ("cluster", "Cluster administration"),
    ("operations", "Monitoring and web UI"),
];

const METHODS: [&str; 6] = ["get", "head", "put", "post", "patch", "delete"];

struct Route<'a> {
    heading: String,
    operation: &'a Value,
}

/// What is described once for all routes.
struct Shared {
    /// The request headers that mean the same wherever they are used.
    headers: Vec<[String; 3]>,
    /// The errors of most routes.
    errors: Vec<String>,
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_routes_has_what_a_node_describes() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let answer = cluster.api.get_path(&cluster.url(1), "/openapi.json").await.unwrap();
    let document: Value = serde_json::from_slice(&answer.body).unwrap();
    let routes = routes(&document);
    let shared = Shared::of(&routes);
    let (mut blocks, mut details) = (vec!["## Overview".to_owned()], Vec::new());
    for (tag, title) in TOPICS {
        let own = || routes.iter().filter(|route| route.operation["tags"][0] == tag);
        let rows = own().map(|route| [link(&route.heading), text(&route.operation["summary"])]);
        blocks.push(table([title, "purpose"], rows));
        details.push(format!("## {title}"));
        details.extend(own().flat_map(|route| route.section(&shared)));
    }
    let responses = routes.iter().flat_map(|route| fields(&route.operation["responses"]));
    let headers = responses.flat_map(|(_, response)| fields(&response["headers"]));
    let headers: BTreeSet<_> =
        headers.map(|(name, it)| [format!("`{name}`"), text(&it["description"])]).collect();
    blocks.extend([
        "## Request headers".to_owned(),
        table(["header", "type", "meaning"], shared.headers),
        "## Response headers".to_owned(),
        table(["header", "meaning"], headers),
        "## Common errors".to_owned(),
        prose(&format!(
            "Most routes can return these [errors](errors.md), which are not repeated below: {}.",
            shared.errors.join(", ")
        )),
    ]);
    blocks.extend(details);
    blocks.push("## JSON types".to_owned());
    for (name, schema) in fields(&document["components"]["schemas"]) {
        blocks.extend([
            format!("### {name}"),
            prose(&text(&schema["description"])),
            definition(schema),
        ]);
    }
    check_blocks("docs/reference/routes.md", &blocks);
}

fn routes(document: &Value) -> Vec<Route<'_>> {
    let mut paths: Vec<_> = fields(&document["paths"]).collect();
    // The routes that most readers look for come first.
    paths.sort_by_key(|(path, _)| !path.ends_with("{key}") && !path.ends_with("{name}"));
    let mut routes = Vec::new();
    for (path, methods) in paths {
        let mut methods: Vec<_> = fields(methods).collect();
        methods.sort_by_key(|(method, _)| METHODS.iter().position(|it| it == method));
        for (method, operation) in methods {
            assert!(TOPICS.iter().any(|it| operation["tags"][0] == it.0), "{path} has no topic");
            routes
                .push(Route { heading: format!("`{} {path}`", method.to_uppercase()), operation });
        }
    }
    routes
}

impl Shared {
    fn of(routes: &[Route<'_>]) -> Self {
        let all: BTreeSet<_> = routes.iter().flat_map(|route| route.parameters("header")).collect();
        let headers = all.iter().filter(|row| all.iter().filter(|it| it[0] == row[0]).count() == 1);
        let mut counts = BTreeMap::<String, usize>::new();
        for error in routes.iter().flat_map(Route::errors) {
            *counts.entry(error).or_default() += 1;
        }
        counts.retain(|_, count| 2 * *count > routes.len());
        Self { headers: headers.cloned().collect(), errors: counts.into_keys().collect() }
    }
}

impl Route<'_> {
    fn parameters(&self, location: &str) -> Vec<[String; 3]> {
        let own = items(&self.operation["parameters"]).filter(|it| it["in"] == location);
        own.map(|it| {
            let kind = required(kind(&it["schema"]), it["required"] == true && location != "path");
            [format!("`{}`", text(&it["name"])), kind, text(&it["description"])]
        })
        .collect()
    }

    fn errors(&self) -> Vec<String> {
        let responses = fields(&self.operation["responses"]);
        let codes = responses.flat_map(|(status, response)| {
            items(&response["x-codes"]).map(move |code| format!("`{}` ({status})", text(code)))
        });
        codes.collect()
    }

    fn section(&self, shared: &Shared) -> Vec<String> {
        let operation = self.operation;
        let mut about =
            format!("{} {}", text(&operation["summary"]), text(&operation["description"]));
        if operation["security"].as_array().is_some_and(Vec::is_empty) {
            about += " Needs no token.";
        }
        let (mut parameters, mut headers) = (Vec::new(), Vec::new());
        for location in ["path", "query", "header"] {
            for row in self.parameters(location) {
                let is_shared = shared.headers.contains(&row);
                let [name, kind, meaning] = row;
                match is_shared {
                    true => headers.push(name),
                    false => parameters.push([name, location.to_owned(), kind, meaning]),
                }
            }
        }
        let request = operation.get("requestBody").map(|it| [bodies(it), description(it)]);
        // The introduction of the page has the two statuses of a request that is too long.
        let responses = fields(&operation["responses"]).filter(|(status, it)| {
            !matches!(status.as_str(), "414" | "431") && !description(it).starts_with("Refused: ")
        });
        let responses = responses.map(|(status, it)| [status.clone(), description(it), bodies(it)]);
        let mut errors = self.errors();
        errors.retain(|error| !shared.errors.contains(error));
        vec![
            format!("### {}", self.heading),
            prose(&about),
            table(["parameter", "in", "type", "meaning"], parameters),
            list("[Headers](#request-headers)", &headers),
            table(["request body", "notes"], request),
            table(["status", "meaning", "response body"], responses),
            list("Errors", &errors),
        ]
    }
}

fn list(label: &str, items: &[String]) -> String {
    if items.is_empty() { String::new() } else { prose(&format!("{label}: {}.", items.join(", "))) }
}

/// Returns the description of a request or response, without the hint at what [`bodies`] shows.
fn description(message: &Value) -> String {
    text(&message["description"]).split("x-alternatives").next().unwrap().to_owned()
}

/// Returns the media types of a request or response, each with its schema.
fn bodies(message: &Value) -> String {
    let forms = fields(&message["content"]).chain(fields(&message["x-alternatives"]));
    let forms = forms.map(|(media, form)| match form.get("x-itemSchema") {
        Some(line) => format!("`{media}`: lines of {}", kind(line)),
        None => format!("`{media}`: {}", kind(&form["schema"])),
    });
    forms.collect::<Vec<_>>().join("; ")
}

/// Returns the alternatives of a schema, except those that only say which fields are required.
fn variants(schema: &Value) -> impl Iterator<Item = &Value> {
    let all = items(&schema["oneOf"]).chain(items(&schema["anyOf"]));
    all.filter(|it| it.get("required").is_none() || it.get("properties").is_some())
}

/// Returns the fields or the alternatives of a named type.
fn definition(schema: &Value) -> String {
    let meaning = |it: &Value| {
        let mut own_or_inner = [it].into_iter().chain(variants(it));
        own_or_inner.find_map(|it| it.get("description")).map(text).unwrap_or_default()
    };
    if fields(&schema["properties"]).next().is_some() {
        let rows = fields(&schema["properties"]).map(|(name, field)| {
            let is_required = items(&schema["required"]).any(|it| it == name);
            [format!("`{name}`"), required(kind(field), is_required), meaning(field)]
        });
        table(["field", "type", "meaning"], rows)
    } else if variants(schema).next().is_some() {
        table(["one of", "meaning"], variants(schema).map(|it| [kind(it), meaning(it)]))
    } else {
        prose(&format!("Type: {}.", kind(schema)))
    }
}

/// Returns a type in one line.
fn kind(schema: &Value) -> String {
    assert!(schema.get("allOf").is_none(), "the page cannot show {schema}");
    if let Some(path) = schema["$ref"].as_str() {
        return link(path.rsplit('/').next().unwrap());
    }
    if let Some(content) = schema.get("contentSchema") {
        return kind(content);
    }
    let values = items(&schema["enum"]).map(|value| format!("`{value}`"));
    let mut forms: Vec<_> = values.chain(variants(schema).map(kind)).collect();
    if forms.is_empty() {
        let names = items(&schema["type"]).chain([&schema["type"]]).filter_map(Value::as_str);
        forms.extend(names.map(|name| kind_named(name, schema)));
    }
    if forms.is_empty() { "any JSON".to_owned() } else { forms.join(" or ") }
}

fn kind_named(name: &str, schema: &Value) -> String {
    let (own, further) = (&schema["properties"], &schema["additionalProperties"]);
    match name {
        "array" => format!("array of {}", kind(&schema["items"])),
        "string" if schema["format"] == "binary" => "bytes".to_owned(),
        "object" if own.is_object() => {
            let own: Vec<_> =
                fields(own).map(|(name, it)| format!("`{name}`: {}", kind(it))).collect();
            format!("{{{}}}", own.join(", "))
        }
        "object" if further.is_object() => format!("map of {}", kind(further)),
        _ => name.to_owned(),
    }
}

fn required(kind: String, is_required: bool) -> String {
    if is_required { kind + ", required" } else { kind }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
