//! Hides empty DATA frames from the HTTP/2 library.
//!
//! Why it exists: the library closes a connection after 100 empty DATA frames in its whole life.
//! Some clients send one whenever their program writes an empty string into a body.
//!
//! Promises: changes only frames that have no effect. They get a type that HTTP/2 does not define,
//! which the library ignores (RFC 9113 §4.1). A frame whose head is split between two reads stays.

/// The length of what a client sends before its first frame.
const PREFACE_BYTES: usize = 24;
/// The length of the head of a frame: length (3), type, flags, stream (4).
const HEAD_BYTES: usize = 9;
/// The beginning of the head of a DATA frame without bytes and without flags.
const EMPTY_DATA: [u8; 5] = [0; 5];
const TYPE_AT: usize = 3;
const UNDEFINED_TYPE: u8 = 0xff;

/// The position in the frames of a client.
#[derive(Debug)]
pub(super) struct EmptyFrames {
    /// Bytes before the next head.
    skip: usize,
    /// The bytes of a head that have arrived, and the length of the frame as far as they show it.
    head: (usize, usize),
}

impl Default for EmptyFrames {
    fn default() -> Self {
        Self { skip: PREFACE_BYTES, head: (0, 0) }
    }
}

impl EmptyFrames {
    /// Hides the empty frames in the next bytes of the client.
    pub(super) fn hide(&mut self, mut bytes: &mut [u8]) {
        loop {
            let skipped = self.skip.min(bytes.len());
            self.skip -= skipped;
            bytes = bytes.split_at_mut(skipped).1;
            if bytes.is_empty() {
                return;
            }
            let (seen, mut length) = self.head;
            let (head, rest) = bytes.split_at_mut((HEAD_BYTES - seen).min(bytes.len()));
            if seen == 0
                && head.starts_with(&EMPTY_DATA)
                && let Some(kind) = head.get_mut(TYPE_AT)
            {
                *kind = UNDEFINED_TYPE;
            }
            for byte in head.iter().take(TYPE_AT.saturating_sub(seen)) {
                length = length << 8 | usize::from(*byte);
            }
            self.head = (seen + head.len(), length);
            if self.head.0 == HEAD_BYTES {
                (self.skip, self.head) = (length, (0, 0));
            }
            bytes = rest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_empty_data_frames_change_however_reads_are_split() {
        let empty = [0, 0, 0, 0, 0, 0, 0, 0, 1];
        let (long, last) = ([0, 1, 2, 0, 0, 0, 0, 0, 1], [0, 0, 0, 0, 1, 0, 0, 0, 1]);
        let sent = [&[0; PREFACE_BYTES][..], &long, &[0; 258], &empty, &last].concat();
        let at = sent.len() - 2 * HEAD_BYTES;
        for split in 0..sent.len() {
            let (mut frames, mut read) = (EmptyFrames::default(), sent.clone());
            let (first, second) = read.split_at_mut(split);
            frames.hide(first);
            frames.hide(second);
            let mut expected = sent.clone();
            if !(at + 1..at + EMPTY_DATA.len()).contains(&split) {
                expected[at + TYPE_AT] = UNDEFINED_TYPE;
            }
            assert_eq!(read, expected, "{split}");
        }
    }
}
