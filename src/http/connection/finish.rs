//! Adds the headers that all responses have: `Cache-Control`, and the supported patch types.
//!
//! Why it exists: without `Cache-Control` a cache may answer a read with an old response (RFC 9111
//! §4.2.2), also with an old 404.
//!
//! Promises: a cache must revalidate a response about keys before it uses it, and must not store
//! any other response. Headers that a handler has set stay.

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;

use crate::request::route::{KEY_ROUTE, KEY64_ROUTE, KEYS_ROUTE, RouteEntry};

const ACCEPT_PATCH: HeaderName = HeaderName::from_static("accept-patch");

/// Adds the headers that the handler has not set.
pub(crate) fn finish(response: &mut Response, entry: Option<&RouteEntry>, method: &str) {
    let status = response.status();
    let is_about_keys =
        entry.is_some_and(|entry| [KEY_ROUTE, KEYS_ROUTE, KEY64_ROUTE].contains(&entry.path));
    let is_read = matches!(method, "GET" | "HEAD");
    let is_shown = status.is_success()
        || matches!(status, StatusCode::MULTIPLE_CHOICES | StatusCode::NOT_MODIFIED);
    let keep = if is_about_keys && is_read && is_shown { "no-cache" } else { "no-store" };
    let headers = response.headers_mut();
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static(keep));
    if status == StatusCode::UNSUPPORTED_MEDIA_TYPE && method == "PATCH" {
        let patches = if is_about_keys { KEY_PATCHES } else { "application/json" };
        headers.insert(ACCEPT_PATCH, HeaderValue::from_static(patches));
    }
}

/// The media types of patches for a key (RFC 5789 §3.1).
const KEY_PATCHES: &str =
    "application/merge-patch+json, application/json-patch+json, application/kv-op+json";

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_wire::{JSON_PATCH, KV_OP, MERGE_PATCH};

    #[test]
    fn accept_patch_lists_all_patch_types() {
        assert_eq!(KEY_PATCHES, [MERGE_PATCH, JSON_PATCH, KV_OP].join(", "));
    }
}
