//! Text from outside: decodes the files that editors write, and escapes what a terminal would execute.
//!
//! Promises: UTF-8 and UTF-16 are decoded, with or without a byte-order mark. Everything else is
//! refused, with the line and the cause. No byte is guessed or skipped.

use std::borrow::Cow;
use std::fmt::Write;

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

/// Decodes the bytes of a text file that begins with ASCII characters.
///
/// # Errors
///
/// Returns the cause when the bytes are neither UTF-8 nor UTF-16.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    match bytes {
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => Err("it is in UTF-32".to_owned()),
        [0xFF, 0xFE, rest @ ..] => utf_16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => utf_16(rest, u16::from_be_bytes),
        // The text begins with ASCII characters, and contains no zero bytes. Without a mark,
        // the zero bytes therefore show the byte order.
        [1..=u8::MAX, 0, 1..=u8::MAX, 0, ..] => utf_16(bytes, u16::from_le_bytes),
        [0, 1..=u8::MAX, 0, 1..=u8::MAX, ..] => utf_16(bytes, u16::from_be_bytes),
        [0xEF, 0xBB, 0xBF, rest @ ..] => utf_8(rest),
        _ => utf_8(bytes),
    }
}

fn utf_8(bytes: &[u8]) -> Result<String, String> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let before = bytes.get(..error.valid_up_to()).unwrap_or_default();
        let byte = bytes.get(error.valid_up_to()).copied().unwrap_or_default();
        let line = line_after(&String::from_utf8_lossy(before));
        format!(
            "line {line} has the byte {byte:#04x}, which is not UTF-8: perhaps an accented letter in \
             Latin-1 or Windows-1252"
        )
    })
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::new();
    for decoded in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        match decoded {
            Ok(character) => text.push(character),
            Err(_) => return Err(format!("line {} is not whole UTF-16", line_after(&text))),
        }
    }
    if rest.is_empty() {
        Ok(text)
    } else {
        Err(format!("it is UTF-16 that ends within a character, in line {}", line_after(&text)))
    }
}

/// Returns the number of the line on which a text ends.
fn line_after(text: &str) -> usize {
    let newlines = text.matches('\n').count();
    1 + if newlines == 0 { text.matches('\r').count() } else { newlines }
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
