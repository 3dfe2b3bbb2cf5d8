//! The keys of a scan or a watch: a prefix, a range, or both.
//!
//! Promises: [`KeyRange::row_bounds`] contains exactly the row keys of the keys for which
//! [`KeyRange::contains`] is true. Pure.

use bytes::Bytes;

use tetrarch_model::{NamespaceId, data_key, end_of_prefix};
use tetrarch_placement::tagged_prefix;

/// The keys from one on and below another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    from: Bytes,
    to: Option<Bytes>,
}

impl KeyRange {
    /// Returns the keys that begin with `prefix`, are not below `start`, and are below `end`.
    pub fn new(prefix: &[u8], start: &[u8], end: Option<&[u8]>) -> Self {
        let from = Bytes::copy_from_slice(prefix.max(start));
        let to = match (end_of_prefix(prefix), end) {
            (Some(a), Some(b)) => Some(a.min(Bytes::copy_from_slice(b))),
            (Some(a), None) => Some(a),
            (None, b) => b.map(Bytes::copy_from_slice),
        };
        Self { from, to }
    }

    /// Returns the range of one key.
    pub fn of_key(key: &[u8]) -> Self {
        Self { from: Bytes::copy_from_slice(key), to: Some(after(key)) }
    }

    /// Removes the keys below this one.
    pub(crate) fn advance_to(&mut self, key: Bytes) {
        self.from = key.max(self.from.clone());
    }

    /// Returns whether the range contains the key.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.from <= key && self.to.as_ref().is_none_or(|to| key < to)
    }

    /// Returns whether no key can be in the range.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.to.as_ref().is_some_and(|to| *to <= self.from)
    }

    /// Returns the longest common prefix of the keys.
    pub fn shared_prefix(&self) -> Bytes {
        let Some(to) = &self.to else { return Bytes::new() };
        let shared = self.from.iter().zip(to.iter()).take_while(|(a, b)| a == b).count();
        if end_of_prefix(&self.from).as_ref() == Some(to) {
            return self.from.clone();
        }
        self.from.slice(..shared)
    }

    /// Returns a prefix of all keys that ends with their tag, if there is one.
    pub(crate) fn tagged_prefix(&self) -> Option<&[u8]> {
        let prefix = tagged_prefix(&self.from)?;
        (*self.to.as_ref()? <= end_of_prefix(prefix)?).then_some(prefix)
    }

    /// Returns the lowest possible key, and the first key above the range.
    pub(crate) fn bounds(&self) -> (&Bytes, Option<&Bytes>) {
        (&self.from, self.to.as_ref())
    }

    /// Returns the row keys of the range: from the first on and below the second.
    pub fn row_bounds(&self, namespace: NamespaceId) -> (Bytes, Bytes) {
        let from = data_key(namespace, &self.from);
        let to = match &self.to {
            Some(to) => data_key(namespace, to),
            None => end_of_prefix(&data_key(namespace, b"")).expect("a row's kind is not 0xff"),
        };
        (from, to)
    }
}

/// Returns the smallest key above `key`.
pub fn after(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next.into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn short() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop_oneof![Just(0u8), Just(97), Just(255)], 0..4)
    }

    proptest! {
        #[test]
        fn range_is_the_intersection_of_prefix_and_bounds(
            prefix in short(), start in short(), end in proptest::option::of(short()),
            key in short(), namespace: u64,
        ) {
            let range = KeyRange::new(&prefix, &start, end.as_deref());
            let wanted = key.starts_with(&prefix)
                && key >= start
                && end.as_ref().is_none_or(|end| key < *end);
            prop_assert_eq!(range.contains(&key), wanted);
            prop_assert!(!wanted || key.starts_with(&range.shared_prefix()));
            let (from, to) = range.row_bounds(NamespaceId(namespace));
            let row = data_key(NamespaceId(namespace), &key);
            prop_assert_eq!(from <= row && row < to, wanted);
        }

        #[test]
        fn a_range_of_one_key_holds_no_other(key in short(), other in short()) {
            let range = KeyRange::of_key(&key);
            prop_assert_eq!(range.contains(&other), key == other);
            prop_assert_eq!(range.shared_prefix(), key);
        }

        #[test]
        fn no_key_lies_between_one_and_the_next(key in short(), other in short()) {
            prop_assert_eq!(other > key, other[..] >= after(&key)[..]);
        }
    }

    #[test]
    fn only_a_complete_tag_of_all_keys_counts() {
        for (prefix, start, end, tagged) in [
            ("{a}", "", None, Some("{a}")),
            ("x}{a}{b}", "", None, Some("x}{a}")),
            ("{a}", "{a}5", None, Some("{a}")),
            ("", "{a}1", Some("{a}2"), Some("{a}")),
            ("", "{a}1", Some("{a~0"), None),
            ("", "{a}", None, None),
            ("{a", "{a}", None, None),
            ("{}{a}", "", None, None),
        ] {
            let range = KeyRange::new(prefix.as_bytes(), start.as_bytes(), end.map(str::as_bytes));
            assert_eq!(range.tagged_prefix(), tagged.map(str::as_bytes), "{range:?}");
        }
    }

    #[test]
    fn shared_prefix_follows_from_the_bounds() {
        assert_eq!(KeyRange::new(b"a/", b"", None).shared_prefix(), "a/");
        assert_eq!(KeyRange::new(b"", b"abc", Some(b"abx")).shared_prefix(), "ab");
        assert!(KeyRange::new(b"b", b"", Some(b"a")).is_empty());
    }
}
