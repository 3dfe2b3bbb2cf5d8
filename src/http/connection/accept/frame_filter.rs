//! Changes the frames of a client that the HTTP/2 library would refuse.
//!
//! Why it exists: the library closes a connection after 100 empty DATA frames in its whole life, not
//! counting one that follows data.
//! Some clients send one whenever their program writes an empty string into a body. Such frames get a type that
//! HTTP/2 does not define, which the library ignores (RFC 9113 §4.1). For gRPC see also `authority`.
//!
//! Promises: no frame changes its length. At most one incomplete frame is held back.

use super::authority;
use crate::limits::HTTP2_FRAME_BYTES_MAX;

/// The length of what a client sends before its first frame.
const PREFACE_BYTES: usize = 24;
/// The length of the head of a frame: length (3), type, flags, stream (4).
const HEAD_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const UNDEFINED_TYPE: u8 = 0xff;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The position in the frames of a client.
#[derive(Debug)]
pub(super) struct FrameFilter {
    /// Bytes before the next head.
    skip: usize,
    takes_any_authority: bool,
}

impl FrameFilter {
    pub(super) const fn new(takes_any_authority: bool) -> Self {
        Self { skip: PREFACE_BYTES, takes_any_authority }
    }

    /// Filters the next bytes of the client. Returns how many have passed; the next call must begin with the others.
    pub(super) fn pass(&mut self, bytes: &mut [u8]) -> usize {
        let mut passed = 0;
        loop {
            let skipped = self.skip.min(bytes.len() - passed);
            self.skip -= skipped;
            passed += skipped;
            let frame = bytes.split_at_mut(passed).1.split_first_chunk_mut::<HEAD_BYTES>();
            let Some(([high, middle, low, kind, flags, ..], rest)) = frame else { return passed };
            let length = u32::from_be_bytes([0, *high, *middle, *low]) as usize;
            if (*kind, *flags, length) == (DATA, 0, 0) {
                *kind = UNDEFINED_TYPE;
            } else if *kind == HEADERS
                && self.takes_any_authority
                && length <= HTTP2_FRAME_BYTES_MAX
            {
                let Some(payload) = rest.get_mut(..length) else { return passed };
                // Pseudo-headers come first, so CONTINUATION frames need no look.
                authority::repair(fields(payload, *flags).unwrap_or_default());
            }
            self.skip = HEAD_BYTES + length;
        }
    }
}

/// Returns the header fields in the payload of a HEADERS frame; `None` if it is malformed.
fn fields(mut payload: &mut [u8], flags: u8) -> Option<&mut [u8]> {
    let padding = if flags & PADDED == 0 { 0 } else { *payload.split_off_first_mut()? };
    let start = if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES };
    let end = payload.len().checked_sub(padding.into())?;
    payload.get_mut(start..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_empty_data_frames_change_however_reads_are_split() {
        let empty = [0, 0, 0, 0, 0, 0, 0, 0, 1];
        let (long, last) = ([0, 1, 2, 0, 0, 0, 0, 0, 1], [0, 0, 0, 0, 1, 0, 0, 0, 1]);
        let sent = [&[0; PREFACE_BYTES][..], &long, &[0; 258], &empty, &last].concat();
        let mut expected = sent.clone();
        expected[sent.len() - 2 * HEAD_BYTES + 3] = UNDEFINED_TYPE;
        for split in 0..sent.len() {
            let (mut filter, mut read) = (FrameFilter::new(false), sent.clone());
            let passed = filter.pass(&mut read[..split]);
            assert_eq!(passed + filter.pass(&mut read[passed..]), sent.len());
            assert_eq!(read, expected, "{split}");
        }
    }
}
