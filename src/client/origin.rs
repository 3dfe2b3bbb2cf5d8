//! Tells a node's success from that of a proxy, such as a maintenance page with the status 200.
//!
//! Promises: a response without any header of a node counts as no response, so a write is retried or ends as unknown.

use reqwest::header::HeaderMap;

use super::ClientError;
use tetrarch_wire::REQUEST_ID;

/// Fails unless the headers of a successful response show that a node has sent it.
pub(super) fn check_success(
    endpoint: &str,
    status: u16,
    headers: &HeaderMap,
) -> Result<(), ClientError> {
    let mut names = headers.keys().map(reqwest::header::HeaderName::as_str);
    if names.any(|name| name == REQUEST_ID || name.starts_with("kv-")) {
        return Ok(());
    }
    let reason = format!(
        "a response with the status {status} has none of a node's headers; a proxy must forward the request, and pass \
         on Request-Id and KV-*"
    );
    Err(ClientError::NoAnswer { endpoint: endpoint.to_owned(), reason })
}
