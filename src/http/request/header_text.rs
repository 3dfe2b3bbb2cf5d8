//! Header values from short texts and numbers, without an allocation for each.
//!
//! Why it exists: every response has about ten such values. `format!` and the conversion of a
//! `String` allocate up to three times for each.

use std::fmt;
use std::io::Write;

use axum::http::HeaderValue;
use tetrarch_runtime::transient;

/// The numbers that need no allocation: ids of nodes and groups are among them.
const SMALL: [&str; 20] = [
    "0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15", "16",
    "17", "18", "19",
];

/// Formats a header value; returns `None` if the text has characters that a header cannot have.
///
/// The value is marked as one that HTTP/2 must not index: most texts are those of one response, and
/// would displace the values in the index that are in every response.
pub(crate) fn formatted(text: fmt::Arguments<'_>) -> Option<HeaderValue> {
    let bytes = transient::written(0, |mut bytes| {
        bytes.write_fmt(text).expect("a vector takes any length");
        bytes
    });
    let mut value = HeaderValue::from_maybe_shared(bytes).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Returns a number as a header value.
pub(crate) fn number(number: u64) -> HeaderValue {
    let small = usize::try_from(number).ok().and_then(|number| SMALL.get(number));
    match small {
        Some(text) => HeaderValue::from_static(text),
        None => formatted(format_args!("{number}")).unwrap_or_else(|| HeaderValue::from(number)),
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
            let value = formatted(format_args!("{text}")).unwrap();
            assert_eq!(value, text);
            assert!(value.is_sensitive(), "HTTP/2 must not index it");
        }
        assert_eq!(formatted(format_args!("a\nb")), None);
    }
}
