//! Tells a node's success from that of a proxy, such as a maintenance page with the status 200.
//!
//! Promises: a response that fails this check counts as no response, so a write is retried or ends as unknown. Behind a
//! proxy that removes a node's own headers, a response is accepted if its ETag or its body can tell.

use reqwest::header::{CONTENT_TYPE, ETAG, HeaderMap, HeaderName};

use super::ClientError;
use super::call::Target;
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
    if may_be_of_node(target, headers) {
        return Ok(());
    }
    let reason = format!(
        "a response with the status {status} has none of a node's headers, so a proxy may have sent it; check the \
         endpoint: a proxy must pass on Request-Id and KV-*, and a mock must send a Request-Id"
    );
    Err(ClientError::NoAnswer { endpoint: endpoint.to_owned(), reason })
}

fn may_be_of_node(target: Target<'_>, headers: &HeaderMap) -> bool {
    let mut names = headers.keys().map(HeaderName::as_str);
    if names.any(|name| name == REQUEST_ID || name.starts_with("kv-")) {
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
