//! Parses the receipts and version vectors in responses (`KV-Receipt` and `KV-Vector`).
//!
//! Why it exists: a write replaces what its node has when the write is executed. The node's vectors
//! at the writer's read and after the write leave only the writes between the two uncertain, which
//! is far more exact than clocks and the order of responses.
//!
//! Promises: what cannot be parsed is ignored, which makes less certain, but never anything wrong.
//! Relies on `docs/reference/api-eventual.md`: a receipt is `node-home-run.counter`; a vector is the
//! base64url form of a version, the number of writers, for each writer node, home, run and the
//! highest counter as variable-length numbers, and a check value; it has no gaps.

use std::collections::BTreeMap;

/// The supported version of vectors.
const VERSION: u8 = 1;
/// The length of the check value in bytes.
const CHECK_BYTES: usize = 8;
/// The number of bits of a variable-length number in each byte.
const BITS: u32 = 7;

/// A writer: node, home, run.
type Writer = (u64, u64, u64);

/// The id of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Dot {
    pub(super) writer: Writer,
    pub(super) counter: u64,
}

/// The highest known counter of each writer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct VersionVector(BTreeMap<Writer, u64>);

impl Dot {
    /// Parses a receipt.
    pub(super) fn read(receipt: &str) -> Option<Self> {
        let (writer, counter) = receipt.split_once('.')?;
        let mut parts = writer.split('-');
        let (node, home, run) = (parts.next()?, parts.next()?, parts.next()?);
        let home = u64::from_str_radix(home, 16).ok()?;
        let writer = (node.parse().ok()?, home, run.parse().ok()?);
        Some(Self { writer, counter: counter.parse().ok()? })
    }
}

impl VersionVector {
    /// Parses a vector.
    pub(super) fn read(text: &str) -> Option<Self> {
        let bytes = decoded(text)?;
        let (sealed, _check) = bytes.split_at_checked(bytes.len().checked_sub(CHECK_BYTES)?)?;
        let (version, body) = sealed.split_first()?;
        if *version != VERSION {
            return None;
        }
        let mut rest = body.iter();
        let mut number = || {
            let mut number = 0_u64;
            for shift in (0..u64::BITS).step_by(usize::try_from(BITS).ok()?) {
                let byte = *rest.next()?;
                number |= u64::from(byte & 0x7f) << shift;
                if byte & 0x80 == 0 {
                    return Some(number);
                }
            }
            None
        };
        let mut vector = BTreeMap::new();
        for _ in 0..number()? {
            let writer = (number()?, number()?, number()?);
            vector.insert(writer, number()?);
        }
        Some(Self(vector))
    }

    /// Returns whether the vector contains a write.
    pub(super) fn has(&self, dot: Dot) -> bool {
        self.0.get(&dot.writer).is_some_and(|counter| *counter >= dot.counter)
    }
}

/// Decodes a base64url text without padding.
fn decoded(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let (mut held, mut bits) = (0_u32, 0);
    for letter in text.bytes() {
        let six = match letter {
            b'A'..=b'Z' => letter - b'A',
            b'a'..=b'z' => letter - b'a' + 26,
            b'0'..=b'9' => letter - b'0' + 52,
            b'-' => 62,
            b'_' => 63,
            _ => return None,
        };
        held = (held << 6 | u32::from(six)) & 0xffff;
        bits += 6;
        if bits >= 8 {
            bits -= 8;
            bytes.push(u8::try_from(held >> bits & 0xff).ok()?);
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vectors_and_receipts_of_answers_are_read() {
        // From docs/reference/api-eventual.md.
        let vector = VersionVector::read("AQEB_KnbtgaX-ofYBgGKfnsjo-fHfg").unwrap();
        let first = Dot::read("1-66d6d4fc-1795292439.1").unwrap();
        assert!(vector.has(first), "{vector:?}");
        assert!(!vector.has(Dot { counter: 2, ..first }));
        assert!(!vector.has(Dot { writer: (2, 0, 0), counter: 1 }));
        let three = "AQMB_KnbtgaW-ofYBgMC17ec_Q2W-ofYBgEDl5bRnweW-ofYBgHYROmUgewPFw";
        assert!(
            VersionVector::read(three).unwrap().has(Dot::read("1-66d6d4fc-1795292438.3").unwrap())
        );
    }

    #[test]
    fn malformed_vectors_are_rejected() {
        for text in
            ["", "AQ", "not/base64", "AgEB_KnbtgaX-ofYBgGKfnsjo-fHfg", "AQ8B_KnbtgaX-ofYBgGKfns"]
        {
            assert_eq!(VersionVector::read(text), None, "{text}");
        }
        assert_eq!(Dot::read("1-66d6d4fc.1"), None);
    }
}
