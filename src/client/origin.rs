//! Tells a node's success from that of a proxy, such as a maintenance page with the status 200.
//!
//! Promises: a response that fails a check counts as no response, so a write is retried or ends as unknown. Behind a
//! proxy that removes a node's own headers, a response is accepted if its ETag, status, type or body can tell.
//!
//! Relies on: each call that is not for a single key to parse its body, or else to use one of the checks of [`Answer`].

use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, ETAG, HeaderMap, HeaderName};
use serde::de::DeserializeOwned;

use super::call::Target;
use super::{Answer, ClientError};
use tetrarch_wire::REQUEST_ID;

/// The ETag of a web server's file can look like a node's, `GROUP-INDEX`. Its first part is then the time of the file,
/// which has this many digits.
const FILE_TIME_DIGITS: usize = 8;

/// Fails if a successful response may be a proxy's own, and reading its body would not show that.
pub(super) fn check_success(
    endpoint: &str,
    target: Target<'_>,
    status: u16,
    headers: &HeaderMap,
) -> Result<(), ClientError> {
    if may_be_of_node(target, headers) { Ok(()) } else { Err(proxy_error(endpoint, status)) }
}

impl Answer {
    /// Fails if this success has neither a node's headers nor the expected content.
    pub(super) fn check_origin(&self, has_expected_content: bool) -> Result<(), ClientError> {
        if has_expected_content || has_node_header(&self.headers) {
            return Ok(());
        }
        Err(proxy_error(&self.endpoint, self.status))
    }

    /// Checks the origin of a success whose JSON body the caller does not need.
    pub(super) fn check_json<T: DeserializeOwned>(&self) -> Result<(), ClientError> {
        self.check_origin(serde_json::from_slice::<T>(&self.body).is_ok())
    }

    /// Checks the origin of a success that has no body.
    pub(super) fn check_no_content(&self) -> Result<(), ClientError> {
        self.check_origin(self.status == StatusCode::NO_CONTENT)
    }

    /// Checks the origin of a success whose bytes the caller passes on.
    pub(super) fn check_type(&self, content_type: &str) -> Result<(), ClientError> {
        self.check_origin(header_text(&self.headers, &CONTENT_TYPE).starts_with(content_type))
    }

    /// Returns the error for a body that the call cannot use. Only a node's success shows that a write was applied.
    pub(super) fn unusable(&self) -> ClientError {
        let is_success = (200..300).contains(&self.status);
        if is_success && !has_node_header(&self.headers) {
            return proxy_error(&self.endpoint, self.status);
        }
        ClientError::Strange { endpoint: self.endpoint.clone(), status: self.status }
    }
}

fn proxy_error(endpoint: &str, status: u16) -> ClientError {
    let reason = format!(
        "a response with the status {status} has none of a node's headers, so a proxy may have sent it; check the \
         endpoint: a proxy must pass on Request-Id and KV-*, and a mock must send a Request-Id"
    );
    ClientError::NoAnswer { endpoint: endpoint.to_owned(), reason }
}

fn has_node_header(headers: &HeaderMap) -> bool {
    let mut names = headers.keys().map(HeaderName::as_str);
    names.any(|name| name == REQUEST_ID || name.starts_with("kv-"))
}

fn may_be_of_node(target: Target<'_>, headers: &HeaderMap) -> bool {
    if has_node_header(headers) {
        return true;
    }
    match target {
        // Any body may be a value, and a write needs none.
        Target::Key(..) => is_node_etag(header_text(headers, &ETAG)),
        Target::OneOfKeys(..) | Target::Namespace(_) | Target::HomeLease(_) | Target::AnyNode => {
            !header_text(headers, &CONTENT_TYPE).starts_with("text/html")
        }
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn is_node_etag(etag: &str) -> bool {
    let tag = etag.trim_start_matches("W/").trim_matches('"').trim_end_matches("-entry");
    let Some((group, write)) = tag.split_once('-') else { return false };
    let is_group = group.len() != FILE_TIME_DIGITS && group.parse::<u64>().is_ok_and(|id| id > 0);
    is_group && write.parse::<u64>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(target: Target<'_>, name: HeaderName, value: &'static str) -> bool {
        may_be_of_node(target, &HeaderMap::from_iter([(name, value.try_into().unwrap())]))
    }

    #[test]
    fn etag_of_a_node_suffices_for_a_key() {
        let key = Target::Key("default", b"k");
        for etag in [r#""3-14""#, r#"W/"3-14""#, r#""3-14-entry""#] {
            assert!(accepts(key, ETAG, etag), "{etag}");
        }
        for etag in [r#""65912345-264""#, r#""0-264""#, r#""3-1f""#, r#""314""#] {
            assert!(!accepts(key, ETAG, etag), "{etag}");
        }
        assert!(!accepts(key, CONTENT_TYPE, "application/json"));
    }

    #[test]
    fn other_calls_refuse_only_a_page() {
        for target in [Target::AnyNode, Target::OneOfKeys("default", b"k")] {
            assert!(accepts(target, CONTENT_TYPE, "application/json"));
            assert!(!accepts(target, CONTENT_TYPE, "text/html; charset=utf-8"));
        }
    }
}
