//! The short form in which the history and the model write keys and values.
//!
//! Why it exists: a history must not hold a megabyte for each large value. Promises: each byte is the
//! character with its number, so that texts have the order of their bytes; a long run of `~` at the
//! beginning is written as `~LENGTH~`.

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

/// The shortest run that is abbreviated.
const RUN_MIN: usize = 8;

/// Returns the length of the run at the beginning, and the rest.
fn split(text: &str) -> (usize, &str) {
    let parts = text.strip_prefix('~').and_then(|rest| rest.split_once('~'));
    parts.and_then(|(run, rest)| Some((run.parse().ok()?, rest))).unwrap_or((0, text))
}

/// Returns the bytes of a short form.
pub(super) fn bytes(text: &str) -> Vec<u8> {
    let (run, rest) = split(text);
    let mut bytes = vec![b'~'; run];
    bytes.extend(rest.chars().map(|letter| u8::try_from(letter).unwrap_or(b'?')));
    bytes
}

/// Returns the number of bytes of a short form.
pub(super) fn length(text: &str) -> usize {
    let (run, rest) = split(text);
    run + rest.chars().count()
}

/// Returns the short form of bytes.
pub(super) fn short(bytes: &[u8]) -> String {
    let run = bytes.iter().position(|byte| *byte != b'~').unwrap_or(bytes.len());
    let (run, rest) = bytes.split_at(if run < RUN_MIN { 0 } else { run });
    let start = if run.is_empty() { String::new() } else { format!("~{}~", run.len()) };
    start + &rest.iter().copied().map(char::from).collect::<String>()
}

/// Returns a value of so many bytes that ends with `end`.
pub(super) fn filled(length: usize, end: &str) -> String {
    format!("~{}~{end}", length - end.len())
}

/// Returns a key as a part of a URL.
pub(super) fn escaped(key: &str) -> String {
    percent_encode(&bytes(key), NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_forms_stand_for_their_bytes() {
        for text in ["", "12", "\u{ff}a", "~70000~", &filled(200, "v1")] {
            assert_eq!(short(&bytes(text)), text);
            assert_eq!(length(text), bytes(text).len());
        }
        assert_eq!(length(&filled(200, "v1")), 200);
    }
}
