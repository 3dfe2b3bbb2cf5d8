//! Text from outside: decodes the files that editors write, escapes what a terminal would execute, and shortens
//! messages that quote it.

mod decode;

use std::borrow::Cow;
use std::fmt::Write;

pub use decode::{DecodeError, TextReader, decode, has_byte_order_mark};

/// Longest error message, in bytes: it can quote the longest key.
pub const MESSAGE_BYTES_MAX: usize = 2 * crate::limits::KEY_BYTES_MAX;

/// The most bytes of the text that replaces the middle of a message.
const OMISSION_BYTES: usize = 48;

/// Returns whether a terminal does not show a character, or reorders other characters because of it.
pub fn is_unseen(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{feff}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}')
        || matches!(c, '\u{61c}' | '\u{2060}'..='\u{2069}')
}

/// Returns a text in which a terminal shows every character, except those that are `kept`. The escapes
/// are those of JSON, so a JSON document on one line keeps its meaning.
pub fn escaped<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let is_escaped = |c: char| is_unseen(c) && !kept.contains(&c);
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            _ if !is_escaped(c) => shown.push(c),
            '\n' => shown.push_str("\\n"),
            '\r' => shown.push_str("\\r"),
            _ => write!(shown, "\\u{:04x}", u32::from(c)).expect("memory takes all"),
        }
    }
    Cow::Owned(shown)
}

/// Returns a message, without its middle if it is longer than `bytes_max`. The end often says what was expected.
pub fn shortened(message: &str, bytes_max: usize) -> Cow<'_, str> {
    if message.len() <= bytes_max {
        return Cow::Borrowed(message);
    }
    let kept = bytes_max.saturating_sub(OMISSION_BYTES) / 2;
    let (start, rest) = message.split_at(message.floor_char_boundary(kept));
    let (middle, end) = rest.split_at(rest.ceil_char_boundary(rest.len() - kept));
    Cow::Owned(format!("{start}[... {} bytes omitted ...]{end}", middle.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_message_keeps_its_start_and_its_end() {
        let message = format!("unknown field `{}`, expected `if`", "é".repeat(1_000));
        let short = shortened(&message, 101);
        assert!(short.len() <= 101 && short.contains(" bytes omitted "), "{short}");
        assert!(short.starts_with("unknown field `é") && short.ends_with("é`, expected `if`"));
        assert_eq!(shortened(&message, message.len()), message);
    }

    #[test]
    fn control_characters_are_escaped_as_in_json() {
        let text = "é\u{1b}]0;title\u{7}\u{9b}2J\u{202e}\r\n\tend";
        assert_eq!(escaped(text, &['\t']), "é\\u001b]0;title\\u0007\\u009b2J\\u202e\\r\\n\tend");
        assert_eq!(escaped("a\nb\\", &['\n']), "a\nb\\");
    }
}
