//! JSON text that takes no more memory than the values in it, until it is sent.
//!
//! Why it exists: JSON writes a zero byte as six, so a result could take six times the memory that was
//! reserved for its values. Here an escape is one byte that JSON text never has, and is written out when
//! its part of the text is sent.
//!
//! Promises: the bytes that are sent are those of `serde_json`.

use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use bytes::{Buf, Bytes};
use hyper::body::{Frame, SizeHint};
use serde::Serialize;
use serde_json::ser::{CharEscape, CompactFormatter, Formatter};

use super::response_headers::response_with_capacity;
use crate::limits::{JSON_PIECE_BYTES, JSON_PLAIN_ESCAPES};
use tetrarch_service::memory::Reservation;

/// The letters of the escapes with two bytes. They are packed as the last bytes of all, in this order,
/// which UTF-8 does not use. Other control characters are packed as themselves.
const LETTERS: &[u8; 7] = b"\"\\bfnrt";
const FIRST_LETTER: u8 = u8::MAX - 6;

/// Text that is being written.
#[derive(Debug, Default)]
pub(crate) struct JsonText {
    packed: Vec<u8>,
    escapes: Escapes,
}

/// The bytes that the body of a response takes in memory, if they differ from its length.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PackedBytes(pub(crate) usize);

#[derive(Debug, Default)]
struct Escapes {
    count: usize,
    /// The bytes by which the text is longer than its packed form.
    saved: usize,
}

impl Formatter for &mut Escapes {
    fn begin_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        // The two quotes of each ETag would otherwise make every long list a packed text.
        self.count = self.count.saturating_sub(2);
        CompactFormatter.begin_object(writer)
    }

    fn write_char_escape<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        escape: CharEscape,
    ) -> io::Result<()> {
        self.count += 1;
        let (packed, saved) = match escape {
            _ if self.count <= JSON_PLAIN_ESCAPES => {
                return CompactFormatter.write_char_escape(writer, escape);
            }
            CharEscape::Solidus => return CompactFormatter.write_char_escape(writer, escape),
            CharEscape::Quote => (FIRST_LETTER, 1),
            CharEscape::ReverseSolidus => (FIRST_LETTER + 1, 1),
            CharEscape::Backspace => (FIRST_LETTER + 2, 1),
            CharEscape::FormFeed => (FIRST_LETTER + 3, 1),
            CharEscape::LineFeed => (FIRST_LETTER + 4, 1),
            CharEscape::CarriageReturn => (FIRST_LETTER + 5, 1),
            CharEscape::Tab => (FIRST_LETTER + 6, 1),
            CharEscape::AsciiControl(byte) => (byte, 5),
        };
        self.saved += saved;
        writer.write_all(&[packed])
    }
}

impl JsonText {
    /// Creates an empty text with room for this many bytes.
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self { packed: Vec::with_capacity(bytes), escapes: Escapes::default() }
    }

    /// Appends a value, and returns a response whose body is the text, without headers.
    pub(crate) fn response(mut self, value: &impl Serialize) -> Response {
        self.write(value);
        let pieces = self.pieces(Bytes::from);
        if pieces.saved == 0 {
            // Room for `Content-Type`, `Link` and `Vary`.
            return response_with_capacity(Body::from(pieces.packed), 3);
        }
        let packed = PackedBytes(pieces.bytes());
        let mut response = Response::new(Body::new(pieces));
        response.extensions_mut().insert(packed);
        response
    }

    fn write(&mut self, value: &impl Serialize) {
        let mut to = serde_json::Serializer::with_formatter(&mut self.packed, &mut self.escapes);
        value.serialize(&mut to).expect("wire types hold only strings, numbers and lists");
    }

    /// Appends a value as one line.
    pub(crate) fn line(&mut self, value: &impl Serialize) {
        self.write(value);
        self.packed.push(b'\n');
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.packed.is_empty()
    }

    /// Returns the text for sending. It takes its memory from the reservation, until it is sent.
    pub(crate) fn held(self, memory: &mut Reservation) -> Pieces {
        self.pieces(|packed| memory.split_exactly(packed.capacity()).attach(packed))
    }

    fn pieces(mut self, share: impl FnOnce(Vec<u8>) -> Bytes) -> Pieces {
        if self.packed.capacity() - self.packed.len() > JSON_PIECE_BYTES {
            self.packed.shrink_to_fit();
        }
        Pieces { packed: share(self.packed), saved: self.escapes.saved }
    }
}

/// A complete text, as the pieces in which it is sent.
#[derive(Debug)]
pub(crate) struct Pieces {
    packed: Bytes,
    saved: usize,
}

impl Pieces {
    /// Returns the bytes that the rest takes in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.packed.len()
    }
}

impl Iterator for Pieces {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.saved == 0 {
            return Some(std::mem::take(&mut self.packed)).filter(|rest| !rest.is_empty());
        }
        let mut piece = Vec::with_capacity(JSON_PIECE_BYTES + 6);
        let mut taken = 0;
        for &byte in self.packed.iter() {
            match byte {
                b'\t' | b'\n' | b'\r' | 0x20..FIRST_LETTER => piece.push(byte),
                0..0x20 => {
                    let low = byte & 15;
                    let low = if low < 10 { b'0' + low } else { b'a' + low - 10 };
                    piece.extend_from_slice(&[b'\\', b'u', b'0', b'0', b'0' + (byte >> 4), low]);
                }
                FIRST_LETTER.. => {
                    piece.push(b'\\');
                    piece.extend(LETTERS.get(usize::from(byte - FIRST_LETTER)));
                }
            }
            taken += 1;
            if piece.len() >= JSON_PIECE_BYTES {
                break;
            }
        }
        self.packed.advance(taken);
        self.saved -= piece.len() - taken;
        Some(piece.into())
    }
}

impl hyper::body::Body for Pieces {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        Poll::Ready(self.next().map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.packed.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact((self.packed.len() + self.saved) as u64)
    }
}

/// Appends a value as one line of JSON.
pub(crate) fn line<T: Serialize>(to: &mut Vec<u8>, value: &T) {
    serde_json::to_writer(&mut *to, value).expect("wire types are written into memory");
    to.push(b'\n');
}

#[cfg(test)]
mod tests {
    use tetrarch_service::memory::MemoryBudget;

    use super::*;

    #[test]
    fn escapes_take_one_byte_until_they_are_sent() {
        let letters: String = (0..=255u8).map(char::from).chain(['\u{10ffff}']).collect();
        let values = [letters.repeat(200), "\0".repeat(100_000)];
        let (mut text, mut expected) = (JsonText::default(), Vec::new());
        for value in &values {
            text.line(value);
            serde_json::to_writer(&mut expected, value).unwrap();
            expected.push(b'\n');
        }
        let budget = MemoryBudget::new(1 << 30);
        let pieces = text.held(&mut budget.charge(0));
        let raw: usize = values.iter().map(String::len).sum();
        assert!((raw..raw + 2 * JSON_PIECE_BYTES).contains(&budget.reserved()));
        assert_eq!(hyper::body::Body::size_hint(&pieces).exact(), Some(expected.len() as u64));
        assert!(pieces.flatten().eq(expected), "the text differs from that of serde_json");
        assert_eq!(budget.reserved(), 0);
    }
}
