//! The values that a load has written, and hence may read: one version number for each key.
//!
//! Why it exists besides the oracle of `bench compare`: that one records every write, which costs
//! as much as a write. Here each key has one writer at a time, so that the newest acknowledged
//! version is sufficient.
//!
//! Promises: a read is right if its version is not older than the one that was acknowledged when it
//! began, and not newer than the one that was started when it ended; a key with a write of unknown
//! outcome is not checked any more. Values contain key and version, and nothing is copied to
//! compare them.

use std::fmt::Write as _;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The length of the stamp at the beginning of a value: key and version as eight hex digits each.
pub const STAMP_BYTES: usize = 16;

/// The keys and their expected versions.
#[derive(Debug)]
pub struct ExpectedValues {
    prefix: String,
    /// The rest of each value, after the stamp.
    filler: Vec<u8>,
    /// The newest acknowledged version of each key; 0 for none.
    versions: Vec<AtomicU64>,
    /// Whether a caller is writing the key.
    busy: Vec<AtomicBool>,
    /// Whether the version is unknown.
    unknown_outcome: Vec<AtomicBool>,
    /// The position in the sequence of keys at which a phase begins.
    first_turn: AtomicU64,
}

/// The newest acknowledged version of a key when a read begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadBaseline(u64);

impl ReadBaseline {
    /// Returns whether a write of the key was acknowledged.
    pub const fn is_written(self) -> bool {
        self.0 > 0
    }
}

impl ExpectedValues {
    /// Creates the expected values of so many unwritten keys with this prefix.
    pub fn new(prefix: &str, keys: u64, value_bytes: usize) -> Arc<Self> {
        let flags = || (0..keys).map(|_| AtomicBool::new(false)).collect();
        Arc::new(Self {
            prefix: prefix.to_owned(),
            filler: vec![b'.'; value_bytes.saturating_sub(STAMP_BYTES)],
            versions: (0..keys).map(|_| AtomicU64::new(0)).collect(),
            busy: flags(),
            unknown_outcome: flags(),
            first_turn: AtomicU64::new(0),
        })
    }

    /// Lets later phases begin so many keys further on. All keys must have been written.
    pub(crate) fn skip_turns(&self, turns: u64) {
        self.first_turn.fetch_add(turns, Ordering::Relaxed);
    }

    /// Returns the position in the sequence of keys at which a phase begins.
    pub(super) fn first_turn(&self) -> u64 {
        self.first_turn.load(Ordering::Relaxed)
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> u64 {
        u64::try_from(self.versions.len()).unwrap_or(u64::MAX)
    }

    fn of<T>(all: &[T], key: u64) -> &T {
        let at = usize::try_from(key).unwrap_or(usize::MAX);
        all.get(at).expect("a key's number is below the number of keys")
    }

    /// Writes the name of a key into a reused string.
    pub fn name_into(&self, name: &mut String, key: u64) {
        name.clear();
        name.push_str(&self.prefix);
        write!(name, "{key:08}").expect("memory takes all that is written");
    }

    /// Returns the name of a key.
    pub fn name(&self, key: u64) -> String {
        let mut name = String::new();
        self.name_into(&mut name, key);
        name
    }

    /// Writes the value of a version into a reused buffer, in which only the stamp changes.
    fn value_into(&self, value: &mut Vec<u8>, key: u64, version: u64) {
        if value.len() != STAMP_BYTES + self.filler.len() {
            value.clear();
            value.resize(STAMP_BYTES, b'0');
            value.extend_from_slice(&self.filler);
        }
        let (key, version) = (key & 0xffff_ffff, version & 0xffff_ffff);
        let mut stamp = value.get_mut(..STAMP_BYTES).expect("it was made that long");
        write!(stamp, "{key:08x}{version:08x}").expect("a stamp is so long");
    }

    /// Begins a write: returns the next version and writes its value, unless another caller is
    /// writing the key.
    pub fn begin(&self, key: u64, value: &mut Vec<u8>) -> Option<u64> {
        if Self::of(&self.busy, key).swap(true, Ordering::AcqRel) {
            return None;
        }
        let version = Self::of(&self.versions, key).load(Ordering::Acquire) + 1;
        self.value_into(value, key, version);
        Some(version)
    }

    /// Ends a write: it was acknowledged, had no effect, or has an unknown outcome.
    pub fn end(&self, key: u64, version: u64, applied: Option<bool>) {
        match applied {
            Some(true) => Self::of(&self.versions, key).store(version, Ordering::Release),
            Some(false) => {}
            None => Self::of(&self.unknown_outcome, key).store(true, Ordering::Release),
        }
        Self::of(&self.busy, key).store(false, Ordering::Release);
    }

    /// Returns the state of a key before a read.
    pub fn baseline(&self, key: u64) -> ReadBaseline {
        ReadBaseline(Self::of(&self.versions, key).load(Ordering::Acquire))
    }

    /// Returns whether a completed read may have this result.
    pub fn is_right(&self, key: u64, baseline: ReadBaseline, read: Option<&[u8]>) -> bool {
        // This comes first: the version includes any write that ends after it.
        let busy = u64::from(Self::of(&self.busy, key).load(Ordering::Acquire));
        let newest = Self::of(&self.versions, key).load(Ordering::Acquire) + busy;
        if Self::of(&self.unknown_outcome, key).load(Ordering::Acquire) {
            return true;
        }
        let Some(value) = read else { return baseline.0 == 0 };
        let Some((stamp, rest)) = value.split_at_checked(STAMP_BYTES) else { return false };
        let number =
            |digits: &[u8]| u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok();
        let (of, version) = stamp.split_at(STAMP_BYTES / 2);
        let version = number(version);
        number(of) == Some(key & 0xffff_ffff)
            && version.is_some_and(|version| (baseline.0..=newest).contains(&version))
            && rest == self.filler
    }

    /// Returns the keys without an acknowledged write.
    pub fn missing(&self) -> Vec<u64> {
        let written = |key: &u64| Self::of(&self.versions, *key).load(Ordering::Acquire) > 0;
        (0..self.keys()).filter(|key| !written(key)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(expected: &ExpectedValues, key: u64, applied: Option<bool>) -> String {
        let mut value = Vec::new();
        let version = expected.begin(key, &mut value).unwrap();
        expected.end(key, version, applied);
        String::from_utf8(value).unwrap()
    }

    #[test]
    fn read_must_return_the_acknowledged_value() {
        let expected = ExpectedValues::new("b/", 3, 20);
        assert_eq!(
            (expected.name(2), expected.missing()),
            ("b/00000002".to_owned(), vec![0, 1, 2])
        );
        let old = write(&expected, 1, Some(true));
        let new = write(&expected, 1, Some(true));
        assert_eq!(new, "0000000100000002....");
        let right = |read: Option<&str>| {
            expected.is_right(1, expected.baseline(1), read.map(str::as_bytes))
        };
        assert!(right(Some(&new)) && !right(Some(&old)) && !right(None));
        assert!(!right(Some("0000000100000002...")) && !right(Some("0000000100000002...x")));
        assert!(!right(Some("0000000200000002....")) && !right(Some("")));
        // A key that was never written is not there.
        assert!(expected.is_right(0, expected.baseline(0), None));
        assert!(!expected.is_right(0, expected.baseline(0), Some(new.as_bytes())));
        assert_eq!(expected.missing(), [0, 2]);
    }

    #[test]
    fn read_during_a_write_may_return_either_value() {
        let expected = ExpectedValues::new("b/", 1, 16);
        let old = write(&expected, 0, Some(true));
        let baseline = expected.baseline(0);
        let mut new = Vec::new();
        let version = expected.begin(0, &mut new).unwrap();
        assert_eq!(expected.begin(0, &mut Vec::new()), None);
        let new = String::from_utf8(new).unwrap();
        let right = |baseline, value: &str| expected.is_right(0, baseline, Some(value.as_bytes()));
        assert!(right(baseline, &old) && right(baseline, &new));
        expected.end(0, version, Some(true));
        assert!(right(baseline, &old) && right(baseline, &new));
        // But not when the read began after the answer.
        assert!(!right(expected.baseline(0), &old));
    }

    #[test]
    fn unknown_write_may_appear_and_refused_may_not() {
        let expected = ExpectedValues::new("b/", 2, 16);
        let refused = write(&expected, 0, Some(false));
        assert!(!expected.is_right(0, expected.baseline(0), Some(refused.as_bytes())));
        assert!(expected.is_right(0, expected.baseline(0), None));
        let unknown = write(&expected, 1, None);
        assert!(expected.is_right(1, expected.baseline(1), None));
        assert!(expected.is_right(1, expected.baseline(1), Some(unknown.as_bytes())));
    }
}
