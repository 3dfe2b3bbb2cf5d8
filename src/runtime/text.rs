//! Text from outside: decodes the files that editors write, and escapes what a terminal would execute.

mod decode;

use std::borrow::Cow;
use std::fmt::Write;

pub use decode::{DecodeError, TextReader, decode, has_byte_order_mark};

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_as_in_json() {
        let text = "é\u{1b}]0;title\u{7}\u{9b}2J\u{202e}\r\n\tend";
        assert_eq!(escaped(text, &['\t']), "é\\u001b]0;title\\u0007\\u009b2J\\u202e\\r\\n\tend");
        assert_eq!(escaped("a\nb\\", &['\n']), "a\nb\\");
    }
}
