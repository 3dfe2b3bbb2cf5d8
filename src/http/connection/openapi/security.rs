//! Declares how clients authenticate.
//!
//! Promises: the table of routes decides which operations take a token.

use axum::http::Method;
use serde_json::{Value, json};

use crate::connection::routes::TABLE;
use crate::request::access::Need;

/// The name of the scheme in the description.
const SCHEME: &str = "token";

/// Adds the scheme of tokens, and exempts the operations that anybody may use.
pub(super) fn add(document: &mut Value) {
    if let Some(components) = document.get_mut("components") {
        let description = "A token of a user. A cluster that requires none ignores it, and a client \
            certificate can replace it. It can also be the password of Basic authentication.";
        let scheme = json!({ "type": "http", "scheme": "bearer", "description": description });
        components["securitySchemes"] = json!({ SCHEME: scheme });
    }
    // The empty requirement stands for the requests that need no token.
    document["security"] = json!([{ SCHEME: [] }, {}]);
    for entry in TABLE.iter().filter(|entry| entry.need(&Method::GET) == Some(Need::Nothing)) {
        let item = document.get_mut("paths").and_then(|paths| paths.get_mut(entry.path));
        if let Some(operation) = item.and_then(|item| item.get_mut("get")) {
            operation["security"] = json!([]);
        }
    }
}
