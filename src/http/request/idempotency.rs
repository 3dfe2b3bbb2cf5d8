//! `Idempotency-Key`: a client can repeat a request without a second effect.
//!
//! Promises: the fingerprint covers everything that decides what a request does and how it is
//! answered: method, path, query, the headers listed here, and the body. If two requests have the
//! same key and different fingerprints, the group that remembers the first refuses the second.
//! Quotes around a key do not count: some clients send the header as a structured field, as its
//! draft describes.

use axum::http::HeaderMap;
use axum::http::request::Parts;
use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::parse::{special_headers, text_header};
use crate::request::error::HttpError;
use tetrarch_model::limits::IDEMPOTENCY_KEY_BYTES_MAX;
use tetrarch_service::{ErrorCode, IdempotencyKey, Outcome};
use tetrarch_wire::{IDEMPOTENCY_KEY, KV_TRIED_ELSEWHERE};

/// The headers that change the effect of a request or its response.
const FINGERPRINTED: [&str; 7] =
    ["content-type", "if-match", "if-none-match", "kv-lease", "kv-confirm", "prefer", "kv-context"];

/// Returns the client's key if it sent one, and the key as it was sent if that was in quotes.
pub(crate) fn key(headers: &HeaderMap) -> Result<Option<(Bytes, Option<Bytes>)>, HttpError> {
    let Some(sent) = text_header(headers, IDEMPOTENCY_KEY)? else { return Ok(None) };
    let bare = unquoted(sent);
    let text = bare.as_deref().unwrap_or(sent);
    if text.is_empty() || text.len() > IDEMPOTENCY_KEY_BYTES_MAX {
        let max = IDEMPOTENCY_KEY_BYTES_MAX;
        return Err(HttpError::invalid(format!("Idempotency-Key has 1 to {max} characters")));
    }
    // Earlier releases never accepted a longer key together with its quotes.
    let quoted = bare.is_some() && sent.len() <= IDEMPOTENCY_KEY_BYTES_MAX;
    let quoted = quoted.then(|| Bytes::copy_from_slice(sent.as_bytes()));
    Ok(Some((Bytes::copy_from_slice(text.as_bytes()), quoted)))
}

/// Returns the content of a quoted string (RFC 8941); `None` if the text is not one.
fn unquoted(text: &str) -> Option<String> {
    let mut inner = text.strip_circumfix('"', '"')?.chars();
    let mut content = String::with_capacity(text.len());
    while let Some(letter) = inner.next() {
        content.push(match letter {
            '"' => return None,
            '\\' => inner.next().filter(|escaped| matches!(escaped, '"' | '\\'))?,
            letter => letter,
        });
    }
    Some(content).filter(|content| !content.is_empty())
}

/// Returns the idempotency key with the fingerprint of the request.
pub(crate) fn key_of(parts: &Parts, body: &[u8]) -> Result<Option<IdempotencyKey>, HttpError> {
    let key = key(special_headers(&parts.headers))?;
    Ok(key.map(|(key, quoted)| {
        let mut named = IdempotencyKey::new(key, fingerprint(parts, body));
        named.quoted = quoted;
        if let Some(lenient) = lenient_fingerprint(parts, body) {
            named.lenient_fingerprint = lenient;
        }
        named
    }))
}

/// Refuses a write to an eventual namespace that another node may have made: this node cannot know.
pub(crate) fn refuse_tried_elsewhere(headers: &HeaderMap) -> Result<(), HttpError> {
    if !headers.contains_key(KV_TRIED_ELSEWHERE) {
        return Ok(());
    }
    let detail = "only the node of the first attempt knows whether this write to an eventual namespace took effect: \
                  retry the request there";
    let mut refusal = HttpError::refused(ErrorCode::Undetermined, detail);
    refusal.outcome = Outcome::Unknown;
    Err(refusal)
}

fn fingerprint(parts: &Parts, body: &[u8]) -> [u8; 16] {
    fingerprint_with(
        parts,
        parts.uri.path().as_bytes(),
        parts.uri.query().unwrap_or_default(),
        body,
    )
}

/// Returns the fingerprint without `ack` and the escapes in the path; `None` if the request has neither.
fn lenient_fingerprint(parts: &Parts, body: &[u8]) -> Option<[u8; 16]> {
    let (path, query) = (parts.uri.path(), parts.uri.query().unwrap_or_default());
    let is_ack = |parameter: &&str| parameter.starts_with("ack=");
    if !path.contains('%') && !query.split('&').any(|parameter| is_ack(&parameter)) {
        return None;
    }
    let path: Vec<u8> = percent_encoding::percent_decode_str(path).collect();
    let others: Vec<&str> = query.split('&').filter(|parameter| !is_ack(parameter)).collect();
    Some(fingerprint_with(parts, &path, &others.join("&"), body))
}

fn fingerprint_with(parts: &Parts, path: &[u8], query: &str, body: &[u8]) -> [u8; 16] {
    let mut hash = Xxh3::new();
    // Each part is preceded by its length, so that different requests never hash the same bytes.
    let mut piece = |bytes: &[u8]| {
        hash.update(&u64::try_from(bytes.len()).unwrap_or(u64::MAX).to_le_bytes());
        hash.update(bytes);
    };
    piece(parts.method.as_str().as_bytes());
    piece(path);
    piece(query.as_bytes());
    for name in FINGERPRINTED {
        piece(name.as_bytes());
        for value in parts.headers.get_all(name) {
            piece(value.as_bytes());
        }
    }
    piece(body);
    hash.digest128().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    fn fingerprint_of(method: &str, uri: &str, headers: &[(&str, &str)], body: &str) -> [u8; 16] {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        fingerprint(&request.body(()).unwrap().into_parts().0, body.as_bytes())
    }

    #[test]
    fn fingerprint_covers_only_relevant_parts() {
        let first = fingerprint_of("PUT", "/k?ttl=1s", &[("if-match", "\"1-2\"")], "v");
        for other in [
            fingerprint_of("DELETE", "/k?ttl=1s", &[("if-match", "\"1-2\"")], "v"),
            fingerprint_of("PUT", "/l?ttl=1s", &[("if-match", "\"1-2\"")], "v"),
            fingerprint_of("PUT", "/k?ttl=2s", &[("if-match", "\"1-2\"")], "v"),
            fingerprint_of("PUT", "/k?ttl=1s", &[("if-none-match", "\"1-2\"")], "v"),
            fingerprint_of("PUT", "/k?ttl=1s", &[("if-match", "\"1-2\""), ("kv-lease", "x")], "v"),
            fingerprint_of("PUT", "/k?ttl=1s", &[("if-match", "\"1-2\"")], "w"),
            fingerprint_of("PUT", "/k?ttl=1", &[("if-match", "\"1-2\"")], "sv"),
        ] {
            assert_ne!(first, other);
        }
        let elsewhere = [("if-match", "\"1-2\""), ("request-id", "7"), ("kv-session", "s")];
        assert_eq!(first, fingerprint_of("PUT", "/k?ttl=1s", &elsewhere, "v"));
    }

    #[test]
    fn a_key_is_the_same_with_and_without_quotes() {
        let parsed = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(IDEMPOTENCY_KEY, axum::http::HeaderValue::from_static(value));
            let (key, quoted) = key(&headers).unwrap().unwrap();
            let text = |bytes: Bytes| String::from_utf8(bytes.into()).unwrap();
            (text(key), quoted.map(text))
        };
        assert_eq!(parsed("q-1"), ("q-1".into(), None));
        assert_eq!(parsed("\"q-1\""), ("q-1".into(), Some("\"q-1\"".into())));
        assert_eq!(parsed(r#""a \"b\\""#).0, r#"a "b\"#);
        for as_it_is in ["\"", "\"\"", "\"a", "a\"", "\"a\"b\"", r#""a\""#, r#""a\b""#] {
            assert_eq!(parsed(as_it_is), (as_it_is.into(), None));
        }
    }

    #[test]
    fn keys_are_printable_and_bounded() {
        let parsed = |value: &[u8]| {
            let mut headers = HeaderMap::new();
            headers.insert(IDEMPOTENCY_KEY, axum::http::HeaderValue::from_bytes(value).unwrap());
            key(&headers).map(|key| key.is_some()).ok()
        };
        assert!(key(&HeaderMap::new()).unwrap().is_none());
        assert_eq!(parsed(b"6e8bc430-9c3a-11d9-9669-0800200c9a66"), Some(true));
        assert_eq!(parsed(&[b'x'; 255]), Some(true));
        for refused in [b"".as_slice(), &[b'x'; 256], b"\xff"] {
            assert_eq!(parsed(refused), None);
        }
    }
}
