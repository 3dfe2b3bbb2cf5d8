//! Arbitrary bytes in JSON and in paths: text where they are UTF-8, else base64 with the URL
//! alphabet.
//!
//! Promises: decoding returns the encoded bytes. The decoder accepts both alphabets of base64,
//! padded or not.
//!
//! Relies on: the rule of [`tetrarch_wire`] that a field name with the suffix `64` holds base64.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::limits::{CLIENT_PATH_NAME_BYTES_MAX, CLIENT_VALUE_TEXT_BYTES_MAX};

/// The characters of a path segment that are not percent-encoded.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Encodes bytes for JSON: as text, or else as base64.
pub fn to_text(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(to_base64(bytes))),
    }
}

/// Encodes a value for a request: as [`to_text`] does, but as base64 if its escapes in JSON could make
/// it too long for a line of a batch.
pub(super) fn value_to_text(bytes: &[u8]) -> (Option<String>, Option<String>) {
    let json_bytes = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2,
        ..0x20 => 6,
        _ => 1,
    };
    if bytes.iter().map(json_bytes).sum::<usize>() > CLIENT_VALUE_TEXT_BYTES_MAX {
        return (None, Some(to_base64(bytes)));
    }
    to_text(bytes)
}

/// Decodes text or base64; `None` when both are missing or the base64 is invalid.
pub fn from_text(text: Option<&str>, base64: Option<&str>) -> Option<Bytes> {
    match (text, base64) {
        (Some(text), _) => Some(Bytes::copy_from_slice(text.as_bytes())),
        (None, Some(base64)) => from_base64(base64),
        (None, None) => None,
    }
}

/// Encodes bytes in base64 with the URL alphabet and without padding.
pub fn to_base64(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Decodes base64 in either alphabet.
pub fn from_base64(text: &str) -> Option<Bytes> {
    let plain = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
    URL_SAFE_NO_PAD.decode(plain).ok().map(Bytes::from)
}

/// Formats a duration for the API.
pub(super) fn duration_text(duration: Duration) -> String {
    format!("{}ms", duration.as_millis().max(1))
}

/// Whether a key or a name arrives unchanged in a path. URL parsers and proxies decode paths, merge
/// slashes, resolve `.` and `..`, take a backslash for a slash, and refuse control characters and long
/// lines.
pub(super) fn is_safe_in_path(name: &[u8]) -> bool {
    let encoded = name.iter().map(|byte| if byte.is_ascii_alphanumeric() { 1 } else { 3 });
    let mut parts = name.trim_suffix(b"/").split(|byte| *byte == b'/');
    parts.all(|part| !matches!(part, b"" | b"." | b".."))
        && !name.iter().any(|byte| byte.is_ascii_control() || *byte == b'\\')
        && encoded.sum::<usize>() <= CLIENT_PATH_NAME_BYTES_MAX
}

/// The path of a key. A key that is not safe in a path goes into the query.
pub(super) fn key_path(ns: &str, key: &[u8]) -> String {
    if !is_safe_in_path(key) {
        return format!("{}/key?key64={}", space_path(ns), to_base64(key));
    }
    format!("{}/keys/{}", space_path(ns), encode(key))
}

/// The path of a namespace's keys.
pub(super) fn space_path(ns: &str) -> String {
    format!("/v1/ns/{}", segment(ns))
}

/// Encodes text as one path segment. No valid name has a slash. It is encoded twice, so that the node
/// refuses the name also behind a proxy that decodes the path.
pub(super) fn segment(text: &str) -> String {
    let encoded = utf8_percent_encode(text, SEGMENT).to_string();
    if text.contains('/') { encoded.replace("%2F", "%252F") } else { encoded }
}

/// Encodes a key as one path segment or query value.
pub(super) fn encode(key: &[u8]) -> String {
    percent_encoding::percent_encode(key, NON_ALPHANUMERIC).to_string()
}

/// A path with a query that grows by one parameter at a time.
#[derive(Debug)]
pub(super) struct Query(String);

impl Query {
    pub(super) fn after(path: String) -> Self {
        Self(path)
    }

    pub(super) fn add(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.0.push(if self.0.contains('?') { '&' } else { '?' });
        self.0.push_str(name);
        self.0.push('=');
        self.0.push_str(&percent_encoding::percent_encode(value.as_ref(), SEGMENT).to_string());
    }

    /// Adds a parameter: text under its name, other bytes under the name with the suffix `64`.
    pub(super) fn add_bytes(&mut self, name: &str, value: &[u8]) {
        if std::str::from_utf8(value).is_ok() {
            self.add(name, value);
        } else {
            self.add(&format!("{name}64"), to_base64(value));
        }
    }

    pub(super) fn path(self) -> String {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_keys_survive_url_parsers() {
        assert_eq!(key_path("default", b"a/..b/"), "/v1/ns/default/keys/a%2F%2E%2Eb%2F");
        assert_eq!(key_path("a/../b", b"k"), "/v1/ns/a%252F..%252Fb/keys/k");
        assert_eq!(key_path("a b", b"x/\xff"), "/v1/ns/a%20b/keys/x%2F%FF");
        assert_eq!(key_path("default", b".."), "/v1/ns/default/key?key64=Li4");
    }

    #[test]
    fn keys_that_proxies_change_go_into_the_query() {
        let long = "я".repeat(2_048);
        for key in ["/", "/a", "a//b", "a//", "a/.", "./a", "a/../b", "a\\b", "a\0", "a\n", &long] {
            let expected = format!("/v1/ns/n/key?key64={}", to_base64(key.as_bytes()));
            assert_eq!(key_path("n", key.as_bytes()), expected);
        }
    }

    #[test]
    fn any_bytes_read_back() {
        for bytes in [&b"text"[..], b"", b"\xff\x00\xfe", "ü".as_bytes()] {
            let (text, base64) = to_text(bytes);
            assert_eq!(from_text(text.as_deref(), base64.as_deref()).unwrap(), bytes);
        }
        assert_eq!(from_base64("+/8=").unwrap(), from_base64("-_8").unwrap());
    }

    #[test]
    fn longest_value_fits_into_a_line_whatever_its_bytes() {
        for byte in [b'a', b'"', 1, 0xff] {
            let value = vec![byte; 1024 * 1024];
            let (text, base64) = value_to_text(&value);
            assert_eq!(text.is_some(), byte == b'a');
            assert_eq!(from_text(text.as_deref(), base64.as_deref()).unwrap(), value);
        }
    }

    #[test]
    fn queries_carry_any_bytes() {
        let mut query = Query::after("/p?key64=Li4".to_owned());
        query.add("ttl", "5s");
        query.add_bytes("prefix", b"a&b");
        query.add_bytes("start", b"\xff");
        assert_eq!(query.path(), "/p?key64=Li4&ttl=5s&prefix=a%26b&start64=_w");
    }
}
