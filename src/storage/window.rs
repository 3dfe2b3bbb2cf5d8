//! The part of the key space that a pass over rows covers, and its direction.

use bytes::Bytes;

/// The keys that a pass covers, and its direction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) from: Bytes,
    /// The end, exclusive; `None` for no end.
    pub(crate) to: Option<Bytes>,
    pub(crate) reverse: bool,
}

impl Window {
    /// Creates a window of all rows in key order.
    pub(crate) const fn all() -> Self {
        Self { from: Bytes::new(), to: None, reverse: false }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        key >= &self.from[..] && self.to.as_ref().is_none_or(|to| key < &to[..])
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.to.as_ref().is_some_and(|to| *to <= self.from)
    }

    /// Returns whether `from` is the only key of the window.
    pub(crate) fn has_one_key(&self) -> bool {
        self.to.as_ref().and_then(|to| to.strip_suffix(&[0])) == Some(&self.from[..])
    }

    /// Removes the part that a pass has covered when it has reached `key`, including `key`.
    pub(crate) fn pass(&mut self, key: &[u8]) {
        if self.reverse {
            self.to = Some(Bytes::copy_from_slice(key));
        } else {
            self.from = successor(key);
        }
    }

    /// Keeps only the part that a pass has covered when it has reached `key`, including `key`.
    pub(crate) fn end_with(&mut self, key: &[u8]) {
        if self.reverse {
            self.from = Bytes::copy_from_slice(key);
        } else {
            self.to = Some(successor(key));
        }
    }

    /// Returns the rest of this window after `seen`, which must be its first part; `None` if
    /// nothing is left.
    pub(crate) fn without(&self, seen: &Self) -> Option<Self> {
        let mut rest = self.clone();
        if self.reverse {
            rest.to = Some(seen.from.clone());
        } else {
            rest.from = seen.to.clone()?;
        }
        (!rest.is_empty()).then_some(rest)
    }

    /// Keeps only the part before `key`.
    pub(crate) fn stop_before(&mut self, key: Bytes) {
        if self.reverse {
            self.from = successor(&key);
        } else {
            self.to = Some(key);
        }
    }
}

/// Returns the smallest key above `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next.into()
}

/// Returns the eight bytes of a key from `from` on as a number with the same order.
pub(crate) fn key_head(key: &[u8], from: usize) -> u64 {
    let mut bytes = [0; 8];
    for (to, byte) in bytes.iter_mut().zip(key.iter().skip(from)) {
        *to = *byte;
    }
    u64::from_be_bytes(bytes)
}

/// Returns the first 32 bytes of a key as numbers with the same order.
pub(crate) fn long_key_head(key: &[u8]) -> [u64; 4] {
    let (mut words, len) = ([[0; 8]; 4], key.len().min(32));
    words.as_flattened_mut().split_at_mut(len).0.copy_from_slice(key.split_at(len).0);
    words.map(u64::from_be_bytes)
}
