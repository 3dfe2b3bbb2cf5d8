//! Sealed texts: encoded values that clients store and hand back unchanged, such as cursors,
//! sessions and contexts.
//!
//! ```text
//! base64url without padding of: version 1 | content | xxh3 of both 8, big-endian
//! ```
//!
//! Promises: [`decode`] returns what [`encode`] was given; a truncated or mistyped text is an error.
//! Does not promise secrecy, nor that a node has written the text: a client may forge one, so it
//! must not give a right.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use xxhash_rust::xxh3::xxh3_64;

/// Length of the checksum in bytes.
const CHECK_BYTES: usize = 8;

/// Returns the text of encoded bytes, the first of which is their version. The text reuses their buffer.
pub fn encode(mut bytes: Vec<u8>) -> String {
    let check = xxh3_64(&bytes).to_be_bytes();
    bytes.extend_from_slice(&check);
    let length = bytes.len();
    bytes.resize(length + (4 * length).div_ceil(3), 0);
    let (sealed, text) = bytes.split_at_mut(length);
    URL_SAFE_NO_PAD.encode_slice(sealed, text).expect("three bytes take four characters");
    bytes.drain(..length);
    String::from_utf8(bytes).expect("base64 is ASCII")
}

/// Returns the version and the content of a text of at most `text_bytes_max` bytes.
///
/// # Errors
///
/// What is wrong with the text, as a clause that begins with "it".
pub fn decode(text: &str, text_bytes_max: usize) -> Result<(u8, Vec<u8>), &'static str> {
    if text.len() > text_bytes_max {
        return Err("it is too long");
    }
    let mut bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_error| "it is not base64url")?;
    let (sealed, check) = bytes.split_last_chunk::<CHECK_BYTES>().ok_or("it is too short")?;
    if xxh3_64(sealed).to_be_bytes() != *check {
        return Err("it is damaged: its checksum is wrong");
    }
    let version = *sealed.first().ok_or("it is too short")?;
    bytes.truncate(bytes.len() - CHECK_BYTES);
    bytes.remove(0);
    Ok((version, bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sealed_text_decodes_only_if_intact(
            bytes in proptest::collection::vec(any::<u8>(), 1..100),
            cut in 1usize..20,
        ) {
            let text = encode(bytes.clone());
            prop_assert_eq!(decode(&text, text.len()), Ok((bytes[0], bytes[1..].to_vec())));
            prop_assert_eq!(decode(&text, text.len() - 1), Err("it is too long"));
            let shorter = text.len().saturating_sub(cut);
            prop_assert!(decode(&text[..shorter], text.len()).is_err());
        }

        #[test]
        fn arbitrary_text_never_panics(text in ".{0,60}") {
            let _opened = decode(&text, 100);
        }
    }
}
