//! Replaces an `:authority` that the HTTP/2 library would refuse.
//!
//! Why it exists: gRPC clients send their target there, such as a list of addresses, and gRPC servers accept anything.
//!
//! Promises: the replacement is as long as the original, both encoded and decoded. So the frame keeps its length, and
//! the header tables of both ends evict the same entries (RFC 7541 §4.1). A valid authority, all other fields, and
//! whatever is malformed stay as they are. Does not know: the dynamic table. Encoders take this name from the static
//! table or spell it out, and a value that they have indexed is replaced already.

use std::borrow::Cow;

use axum::http::uri::Authority;
use httlib_huffman::DecoderSpeed;

const NAME_INDEX: usize = 1;
const NAME: &[u8] = b":authority";
const HUFFMAN_NAME: &[u8] = &[0xb8, 0x3b, 0x53, 0x39, 0xec, 0x32, 0x7d, 0x7f];

/// The length of the shortest Huffman codes, such as that of `a`.
const SHORTEST_BITS: usize = 5;

/// A string of HPACK.
struct Literal<'a> {
    is_huffman: bool,
    bytes: &'a mut [u8],
}

/// Makes the authority valid in the beginning of a header block.
pub(super) fn repair(fields: &mut [u8]) {
    let Some(Literal { is_huffman, bytes }) = find(fields) else { return };
    let text =
        if is_huffman { decode(bytes).map(Cow::Owned) } else { Some(Cow::Borrowed(&*bytes)) };
    let invalid = text.filter(|text| Authority::try_from(&**text).is_err());
    let Some(length) = invalid.map(|text| text.len()) else { return };
    if !is_huffman {
        bytes.fill(b'~');
    } else if let Some(replacement) = huffman_authority(length, bytes.len()) {
        bytes.copy_from_slice(&replacement);
    }
}

/// Returns the value of the authority, if it is spelled out (RFC 7541 §6).
fn find(mut fields: &mut [u8]) -> Option<Literal<'_>> {
    loop {
        let (prefix_bits, has_value) = match fields.first()? {
            0x80.. => (7, false), // an indexed field
            0x40.. => (6, true),  // a field that is added to the table
            0x20.. => (5, false), // the size of the table
            _ => (4, true),
        };
        let index = integer(&mut fields, prefix_bits)?;
        if has_value {
            let name = if index == 0 { Some(literal(&mut fields)?) } else { None };
            let value = literal(&mut fields)?;
            let is_named =
                name.is_some_and(|it| it.bytes == if it.is_huffman { HUFFMAN_NAME } else { NAME });
            if is_named || index == NAME_INDEX {
                return Some(value);
            }
        }
    }
}

/// Removes an integer (RFC 7541 §5.1) of at most five bytes, which is the library's limit too.
fn integer(fields: &mut &mut [u8], prefix_bits: u8) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut number = usize::from(*fields.split_off_first_mut()?) & mask;
    if number < mask {
        return Some(number);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *fields.split_off_first_mut()?;
        number += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Removes a string (RFC 7541 §5.2).
fn literal<'a>(fields: &mut &'a mut [u8]) -> Option<Literal<'a>> {
    let is_huffman = *fields.first()? >= 0x80;
    let length = integer(fields, 7)?;
    Some(Literal { is_huffman, bytes: fields.split_off_mut(..length)? })
}

fn decode(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    // This step divides a byte, so the decoder never has to pad its input.
    httlib_huffman::decode(bytes, &mut text, DecoderSpeed::FourBits).ok().map(|()| text)
}

/// Returns an encoded authority of so many characters and bytes; `None` if that needs over 13 bits a character.
fn huffman_authority(characters: usize, bytes: usize) -> Option<Vec<u8>> {
    // The code of `~` is exactly one byte longer than that of `a`.
    let long = bytes.checked_sub((characters * SHORTEST_BITS).div_ceil(8))?;
    let text = "~".repeat(long) + &"a".repeat(characters.checked_sub(long)?);
    let mut encoded = Vec::new();
    httlib_huffman::encode(text.as_bytes(), &mut encoded).ok()?;
    (encoded.len() == bytes).then_some(encoded)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_bytes_change_only_within_the_authority(
            value in vec(prop_oneof![any::<u8>(), Just(0xff)], 0..12),
            is_huffman: bool,
            rest: Vec<u8>,
        ) {
            repair(&mut rest.clone());
            let head = [0x41, u8::from(is_huffman) << 7 | u8::try_from(value.len()).unwrap()];
            let mut fields = [&head[..], &value, &rest].concat();
            repair(&mut fields);
            prop_assert!(fields.starts_with(&head) && fields.ends_with(&rest));
        }
    }
}
