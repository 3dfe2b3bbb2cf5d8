//! Turns the bytes of a text file into UTF-8.
//!
//! Promises: the text is in UTF-8, or in the encoding that its byte-order mark names, and has no NUL character.
//! Anything else is an error with the line and the likely cause. No byte is guessed, replaced or skipped.
//! Relies on: `encoding_rs`.

use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// Bytes of text that are decoded at a time.
const DECODED_BYTES: usize = 16 * 1024;

const NOT_UTF_8: &str = "the text is not valid UTF-8, but perhaps Latin-1, Windows-1252, or UTF-16 without a \
                         byte-order mark";
const NOT_UTF_16: &str = "the text is not valid UTF-16: it is cut off or damaged";
const HAS_NUL: &str =
    "the text has a zero byte, so it is probably UTF-16 without a byte-order mark, or UTF-32";

/// The error of bytes that are no text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}; save it as UTF-8")]
pub struct DecodeError {
    /// The number of the line, from 1.
    pub line: usize,
    /// What is wrong in that line.
    pub cause: &'static str,
}

/// Returns whether bytes begin with a byte-order mark.
pub fn has_byte_order_mark(bytes: &[u8]) -> bool {
    Encoding::for_bom(bytes).is_some()
}

/// Decodes all bytes of a text file.
///
/// # Errors
///
/// When the bytes are no text.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    let mut reader = TextReader::new(bytes);
    let mut text = String::new();
    loop {
        reader.decode_more().expect("a slice can be read");
        text.push_str(&reader.text);
        if let Some(end) = reader.end {
            return end.map(|()| text);
        }
    }
}

/// Decodes a text as its bytes arrive. It returns all text before a [`DecodeError`], and then that error.
#[derive(Debug)]
pub struct TextReader<R> {
    input: R,
    decoder: Decoder,
    /// The text that was decoded last, and how many of its bytes have been consumed.
    text: String,
    consumed: usize,
    line_feeds: usize,
    carriage_returns: usize,
    /// What follows `text`, if no further text does.
    end: Option<Result<(), DecodeError>>,
}

impl<R: BufRead> TextReader<R> {
    /// Creates a reader of the text in these bytes.
    pub fn new(input: R) -> Self {
        Self {
            input,
            decoder: UTF_8.new_decoder(),
            text: String::with_capacity(DECODED_BYTES),
            consumed: 0,
            line_feeds: 0,
            carriage_returns: 0,
            end: None,
        }
    }

    /// Replaces `text` by the text that follows it.
    fn decode_more(&mut self) -> io::Result<()> {
        let bytes = self.input.fill_buf()?;
        let is_last = bytes.is_empty();
        self.text.clear();
        self.consumed = 0;
        let (result, taken) =
            self.decoder.decode_to_string_without_replacement(bytes, &mut self.text, is_last);
        self.input.consume(taken);

        let nul = self.text.find('\0');
        self.text.truncate(nul.unwrap_or(self.text.len()));
        self.line_feeds += self.text.matches('\n').count();
        self.carriage_returns += self.text.matches('\r').count();
        let line_ends = if self.line_feeds == 0 { self.carriage_returns } else { self.line_feeds };
        let cause = match result {
            _ if nul.is_some() => Some(HAS_NUL),
            DecoderResult::Malformed(..) if self.decoder.encoding() == UTF_8 => Some(NOT_UTF_8),
            DecoderResult::Malformed(..) => Some(NOT_UTF_16),
            DecoderResult::InputEmpty | DecoderResult::OutputFull => None,
        };
        self.end = match cause {
            Some(cause) => Some(Err(DecodeError { line: line_ends + 1, cause })),
            None => is_last.then_some(Ok(())),
        };
        Ok(())
    }
}

impl<R: BufRead> BufRead for TextReader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.consumed == self.text.len() {
            match self.end {
                None => self.decode_more()?,
                Some(Ok(())) => break,
                Some(Err(error)) => return Err(io::Error::new(io::ErrorKind::InvalidData, error)),
            }
        }
        Ok(self.text.as_bytes().get(self.consumed..).unwrap_or_default())
    }

    fn consume(&mut self, count: usize) {
        self.consumed += count;
    }
}

impl<R: BufRead> Read for TextReader<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(to)?;
        self.consume(count);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn utf_16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    /// Reads a text whose bytes arrive in pieces of this size.
    fn read(bytes: &[u8], at_a_time: usize) -> Result<String, DecodeError> {
        let reader = TextReader::new(BufReader::with_capacity(at_a_time, bytes));
        io::read_to_string(reader).map_err(|error| error.downcast().unwrap())
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        for (bytes, line, cause) in [
            (&b"a\nna\xefve\n"[..], 2, NOT_UTF_8),
            (b"a\rb\r\xe9", 3, NOT_UTF_8),
            (b"\xef\xbb\xbfa\r\n\xe9 ", 2, NOT_UTF_8),
            (b"\xff\xfea\0\n\0b", 2, NOT_UTF_16),
            (b"\xff\xfea\0\n\0\x00\xd8b\0", 2, NOT_UTF_16),
            (b"a\0\n\0", 1, HAS_NUL),
            (b"\0a\0\n", 1, HAS_NUL),
            (b"\xff\xfe\0\0a\0\0\0", 1, HAS_NUL),
            (b"\0\0\xfe\xff\0\0\0a", 1, HAS_NUL),
        ] {
            assert_eq!(decode(bytes), Err(DecodeError { line, cause }), "{bytes:?}");
            assert_eq!(read(bytes, 1), Err(DecodeError { line, cause }), "{bytes:?}");
        }
    }

    #[test]
    fn text_before_an_error_is_returned_however_long() {
        let text = "é€😀\n".repeat(DECODED_BYTES);
        let bytes = [text.as_bytes(), b"\xe9\n"].concat();
        let mut before = Vec::new();
        let error = TextReader::new(bytes.as_slice()).read_to_end(&mut before).unwrap_err();
        assert_eq!(before, text.as_bytes());
        assert!(error.to_string().starts_with(&format!("line {}: ", DECODED_BYTES + 1)), "{error}");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn text_is_the_same_in_every_encoding(text in "(a|\t|\n|é|€|😀|\r){0,40}", at_a_time in 1_usize..40) {
            let marked = format!("\u{feff}{text}");
            let little_endian = utf_16(&marked, u16::to_le_bytes);
            let big_endian = utf_16(&marked, u16::to_be_bytes);
            for bytes in [text.clone().into(), marked.into(), little_endian, big_endian] {
                prop_assert_eq!(&decode(&bytes).unwrap(), &text);
                prop_assert_eq!(&read(&bytes, at_a_time).unwrap(), &text);
            }
        }
    }
}
