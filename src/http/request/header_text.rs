//! Header values from short texts and numbers, without an allocation for each.
//!
//! Why it exists: every response has about ten such values. `format!` and the conversion of a
//! `String` allocate up to three times for each.
//!
//! Promises: none of these functions fails, so no header is left out because of its text.

use std::fmt;
use std::io::Write;

use axum::http::HeaderValue;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tetrarch_runtime::transient;

/// The numbers that need no allocation: ids of nodes and groups are among them.
const SMALL: [&str; 20] = [
    "0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15", "16",
    "17", "18", "19",
];

/// What a request target can have as it is typed, and a URL in a header cannot; besides all that is not ASCII.
const NOT_IN_URLS: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'\\');

/// Formats a header value from numbers, ids and other ASCII of the node's own. Text of a request goes through
/// [`url_text`] first.
///
/// The value is marked as one that HTTP/2 must not index: most texts are those of one response, and
/// would displace the values in the index that are in every response.
pub(crate) fn formatted(text: fmt::Arguments<'_>) -> HeaderValue {
    let bytes = transient::written(0, |mut bytes| {
        bytes.write_fmt(text).expect("a vector takes any length");
        bytes
    });
    let mut value = HeaderValue::from_maybe_shared(bytes).expect("the text is printable ASCII");
    value.set_sensitive(true);
    value
}

/// Returns a part of a request target as it can stand in `Link` or `Location`. Escapes that it has stay as they are.
pub(crate) fn url_text(typed: &str) -> impl fmt::Display {
    utf8_percent_encode(typed, NOT_IN_URLS)
}

/// Returns a number as a header value.
pub(crate) fn number(number: u64) -> HeaderValue {
    let small = usize::try_from(number).ok().and_then(|number| SMALL.get(number));
    match small {
        Some(text) => HeaderValue::from_static(text),
        None => formatted(format_args!("{number}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_texts_of_any_length_are_header_values() {
        for value in (0..30).chain([u64::MAX]) {
            assert_eq!(number(value), value.to_string());
        }
        for length in [0, 1, 100, 1000] {
            let text = "x".repeat(length);
            let value = formatted(format_args!("{text}"));
            assert_eq!(value, text);
            assert!(value.is_sensitive(), "HTTP/2 must not index it");
        }
    }

    #[test]
    fn any_typed_url_is_a_header_value() {
        let value = formatted(format_args!("{}", url_text("/ä?a=%20>\n\"")));
        assert_eq!(value, "/%C3%A4?a=%20%3E%0A%22");
    }
}
