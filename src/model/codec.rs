//! The format of all stored and sent records: version byte, header, raw tail.
//!
//! A log entry must be readable by the next release, and a 1 MiB value must not be copied in order
//! to be read. So every record consists of one version byte, a postcard-encoded header of small
//! fields, and the large byte strings as they are. [`decode`] returns the tail as a slice of the
//! input buffer, which shares its memory.
//!
//! Promises: [`decode`] never panics on any input and never allocates more than a small multiple of
//! the input's length. Relies on its callers to interpret the tail, and to reject one where none
//! belongs ([`no_tail`]).
//!
//! Header enums grow at the end only: postcard writes a variant as its number.

mod budget;

use bytes::Bytes;
use postcard::{DecodeError, DeserializerError, UnexpectedEnd};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tetrarch_runtime::{buffers, transient};

/// The version that this release writes.
pub const VERSION: u8 = 1;

pub use budget::{DecodeBudget, Shortage};

/// Why bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The input is empty: even the version byte is missing.
    #[error("{what}: the record is empty")]
    Empty {
        /// The expected record.
        what: &'static str,
    },
    /// Written by a release with a newer format, or not a record of Tetrarch.
    #[error("{what}: unknown format version {found} (this release reads version {VERSION})")]
    Version {
        /// The expected record.
        what: &'static str,
        /// The version byte found.
        found: u8,
    },
    /// Written by a newer release, in a format that this one does not know.
    #[error(
        "{what}: format {found}, and this release knows formats up to {known}; start a newer release"
    )]
    Newer {
        /// The expected record.
        what: &'static str,
        /// The format found.
        found: u64,
        /// The newest format that this release knows.
        known: u64,
    },
    /// The header does not decode.
    #[error("{what}: malformed: {reason}")]
    Malformed {
        /// The expected record.
        what: &'static str,
        /// The decoding error.
        reason: String,
    },
    /// The tail is longer or shorter than the header says.
    #[error("{what}: {found} bytes follow the header, expected {expected}")]
    Length {
        /// The expected record.
        what: &'static str,
        /// The shortest (or only) length that the header allows.
        expected: usize,
        /// The length found.
        found: usize,
    },
}

/// Writes version, header and tails into one buffer.
///
/// # Panics
/// Never for the headers of this crate: they hold numbers, booleans, strings, byte buffers and
/// vectors of these, all of which postcard can write.
pub fn encode<H: Serialize>(header: &H, tails: &[&[u8]]) -> Bytes {
    let tail_bytes: usize = tails.iter().map(|tail| tail.len()).sum();
    let mut buffer = buffers::with_capacity(HEADER_BYTES_GUESS + tail_bytes);
    buffer.push(VERSION);
    let mut buffer = postcard::serialize_with_flavor(header, buffer)
        .expect("headers hold only what postcard can write");
    for tail in tails {
        buffer.extend_from_slice(tail);
    }
    buffers::freeze(buffer)
}

/// Writes a header in a format of its own version.
///
/// A long one, such as the catalog, is not given to the pool of buffers: it did not come from there, so each of its
/// versions would add a buffer that nothing reuses.
///
/// # Panics
/// As [`encode`].
pub fn encode_as<H: Serialize>(version: u8, header: &H) -> Bytes {
    let mut buffer = Vec::with_capacity(HEADER_BYTES_GUESS);
    buffer.push(version);
    let encoded = postcard::serialize_with_flavor(header, buffer);
    encoded.expect("headers hold only what postcard can write").into()
}

/// Estimated length of version and header, so that the buffer rarely grows.
const HEADER_BYTES_GUESS: usize = 32;

/// Decodes version and header; the tail shares the memory of `bytes`.
pub fn decode<H: DeserializeOwned>(
    what: &'static str,
    bytes: &Bytes,
) -> Result<(H, Bytes), CodecError> {
    decode_as(VERSION, what, bytes)
}

/// Decodes a header that was written with this version; the tail shares the memory of `bytes`.
pub fn decode_as<H: DeserializeOwned>(
    version: u8,
    what: &'static str,
    bytes: &Bytes,
) -> Result<(H, Bytes), CodecError> {
    let (&found, rest) = bytes.split_first().ok_or(CodecError::Empty { what })?;
    if found != version {
        return Err(CodecError::Version { what, found });
    }
    let (header, tail) =
        postcard::take_from_bytes::<H>(rest).map_err(|error| malformed(what, &error))?;
    Ok((header, bytes.slice_ref(tail)))
}

/// Why postcard cannot decode a slice.
pub(crate) type PostcardError = DeserializerError<UnexpectedEnd, !>;

/// Returns the error for a record that postcard cannot decode.
fn malformed(what: &'static str, error: &PostcardError) -> CodecError {
    let reason = match error {
        DeserializerError::Decode(DecodeError::Pop(UnexpectedEnd)) => "it ends too early".into(),
        DeserializerError::Custom(_) => "a field has a value that its type does not allow".into(),
        other => format!("its encoding is invalid ({other})"),
    };
    CodecError::Malformed { what, reason }
}

/// Does what [`decode`] does for a record from a client, and fails before its lists and maps exceed a budget.
pub fn decode_within<H: DeserializeOwned>(
    what: &'static str,
    bytes: &Bytes,
    budget: &DecodeBudget,
) -> Result<(H, Bytes), CodecError> {
    let ((), body) = decode(what, bytes)?;
    let refuse = |error| malformed(what, &error);
    let mut input = postcard::Deserializer::from_bytes(&body);
    let header = H::deserialize(budget::Charged::new(&mut input, budget)).map_err(refuse)?;
    let tail = input.finalize().map_err(refuse)?;
    Ok((header, body.slice_ref(tail)))
}

/// Writes the version and a record that contains its large byte strings. `bytes` is their total
/// length.
///
/// # Panics
/// As [`encode`].
pub fn encode_whole<T: Serialize>(record: &T, bytes: usize) -> Bytes {
    append_whole(Vec::with_capacity(HEADER_BYTES_GUESS + bytes), record).into()
}

/// Does the same for a record that is copied before it is stored. A short one shares its memory with others.
///
/// # Panics
/// As [`encode`].
pub fn encode_transient<T: Serialize>(record: &T, bytes: usize) -> Bytes {
    transient::written(HEADER_BYTES_GUESS + bytes, |buffer| append_whole(buffer, record))
}

fn append_whole<T: Serialize>(mut buffer: Vec<u8>, record: &T) -> Vec<u8> {
    buffer.push(VERSION);
    postcard::serialize_with_flavor(record, buffer)
        .expect("records hold only what postcard can write")
}

/// Decodes a record and rejects any bytes after it. The record's byte strings are borrowed:
/// [`IntoShared`] turns them into slices that share the memory of `bytes`.
pub fn decode_whole<'a, T: Deserialize<'a>>(
    what: &'static str,
    bytes: &'a Bytes,
) -> Result<T, CodecError> {
    let (&version, rest) = bytes.split_first().ok_or(CodecError::Empty { what })?;
    if version != VERSION {
        return Err(CodecError::Version { what, found: version });
    }
    let (record, rest) =
        postcard::take_from_bytes::<T>(rest).map_err(|error| malformed(what, &error))?;
    if rest.is_empty() {
        Ok(record)
    } else {
        Err(CodecError::Length { what, expected: 0, found: rest.len() })
    }
}

/// A record with borrowed byte strings that can be converted to one with [`Bytes`].
pub trait IntoShared {
    /// The record type with [`Bytes`] in place of borrowed byte strings.
    type Shared;

    /// Turns every borrowed byte string into a slice of `whole`, which must contain it.
    fn share(self, whole: &Bytes) -> Self::Shared;
}

impl IntoShared for &[u8] {
    type Shared = Bytes;

    fn share(self, whole: &Bytes) -> Bytes {
        whole.slice_ref(self)
    }
}

impl<T: IntoShared> IntoShared for Vec<T> {
    type Shared = Vec<T::Shared>;

    fn share(self, whole: &Bytes) -> Self::Shared {
        self.into_iter().map(|part| part.share(whole)).collect()
    }
}

impl<T: IntoShared> IntoShared for Option<T> {
    type Shared = Option<T::Shared>;

    fn share(self, whole: &Bytes) -> Self::Shared {
        self.map(|part| part.share(whole))
    }
}

/// Returns an error if there is a tail where the header is the whole record.
pub fn no_tail(what: &'static str, tail: &Bytes) -> Result<(), CodecError> {
    if tail.is_empty() {
        Ok(())
    } else {
        Err(CodecError::Length { what, expected: 0, found: tail.len() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_is_a_slice_of_the_input() {
        let sealed = encode(&7u64, &[b"ab", b"cd"]);
        let (header, tail) = decode::<u64>("number", &sealed).unwrap();
        assert_eq!((header, tail.as_ref()), (7, b"abcd".as_slice()));
        let start = sealed.as_ptr() as usize;
        assert_eq!(tail.as_ptr() as usize, start + sealed.len() - tail.len(), "shared memory");
    }

    #[test]
    fn an_unknown_version_is_named() {
        let error = decode::<u64>("number", &Bytes::from_static(&[9, 7])).unwrap_err();
        assert_eq!(error, CodecError::Version { what: "number", found: 9 });
        assert!(error.to_string().contains("version 9"), "{error}");
    }

    #[test]
    fn empty_input_and_partial_header_are_errors() {
        assert_eq!(
            decode::<u64>("number", &Bytes::new()).unwrap_err(),
            CodecError::Empty { what: "number" }
        );
        let error = decode::<u64>("number", &Bytes::from_static(&[VERSION, 0x80])).unwrap_err();
        assert!(matches!(error, CodecError::Malformed { .. }), "{error}");
    }

    #[test]
    fn trailing_bytes_are_refused() {
        assert!(no_tail("number", &Bytes::new()).is_ok());
        assert_eq!(
            no_tail("number", &Bytes::from_static(b"x")).unwrap_err(),
            CodecError::Length { what: "number", expected: 0, found: 1 }
        );
    }
}
