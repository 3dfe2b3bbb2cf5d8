//! Assigns keys to slots, by the layout of their namespace.
//!
//! Promises: [`slot_of`] depends on its arguments alone, in this and every later release. A change would misplace
//! every stored key, so tests pin its values.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::id::{NamespaceId, Slot};
use crate::kubernetes::{kubernetes_partition, pinned_slot};

/// How the keys of a namespace are assigned to slots. New layouts go to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Layout {
    /// By the hash of the key, or of the `{tag}` in it: the keys are spread over all groups.
    Spread,
    /// All keys in one slot: one group orders all changes.
    Ordered,
    /// All keys in one slot, with the semantics of etcd. Needs catalog format 3.
    Etcd,
    /// The keys of each resource type of Kubernetes in one slot, with the semantics of etcd. Needs catalog format 3.
    Kubernetes,
    /// As `Ordered`, in a slot and a group that no other namespace shares. Needs catalog format 6.
    Home,
    /// As `Etcd`, in a slot and a group that no other namespace shares. Needs catalog format 6.
    HomeEtcd,
}

impl Layout {
    /// All layouts.
    pub const ALL: [Self; 6] =
        [Self::Spread, Self::Ordered, Self::Etcd, Self::Kubernetes, Self::Home, Self::HomeEtcd];

    /// Returns the name of the layout, which is part of the public API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Spread => "spread",
            Self::Ordered => "ordered",
            Self::Etcd => "etcd",
            Self::Kubernetes => "kubernetes",
            Self::Home => "home",
            Self::HomeEtcd => "home-etcd",
        }
    }

    /// Returns the layout with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|layout| layout.name() == name)
    }

    /// Returns whether all keys are in one slot.
    pub const fn has_one_slot(self) -> bool {
        matches!(self, Self::Ordered | Self::Etcd | Self::Home | Self::HomeEtcd)
    }

    /// Returns whether the keys are written through etcd's API.
    pub const fn is_etcd(self) -> bool {
        matches!(self, Self::Etcd | Self::Kubernetes | Self::HomeEtcd)
    }

    /// Returns whether the keys are written through etcd's API, and have one sequence of revisions.
    pub const fn is_unpartitioned_etcd(self) -> bool {
        matches!(self, Self::Etcd | Self::HomeEtcd)
    }

    /// Returns whether the revisions of the native API order the changes of all keys.
    pub const fn is_ordered(self) -> bool {
        matches!(self, Self::Ordered | Self::Home)
    }

    /// Returns whether the namespace has a group of its own, in one zone.
    pub const fn is_home(self) -> bool {
        matches!(self, Self::Home | Self::HomeEtcd)
    }

    /// Returns the layout that behaves in the same way in a home; `None` if the keys need several groups.
    pub const fn with_home(self) -> Option<Self> {
        match self {
            Self::Ordered | Self::Home => Some(Self::Home),
            Self::Etcd | Self::HomeEtcd => Some(Self::HomeEtcd),
            Self::Spread | Self::Kubernetes => None,
        }
    }

    /// Returns the layout that behaves in the same way in the shared groups.
    #[must_use]
    pub const fn without_home(self) -> Self {
        match self {
            Self::Home => Self::Ordered,
            Self::HomeEtcd => Self::Etcd,
            Self::Spread | Self::Ordered | Self::Etcd | Self::Kubernetes => self,
        }
    }
}

/// Returns the slot of a key: xxh3-64 of the namespace id (little-endian) and the partition key,
/// modulo the number of shared slots. The slot of a home follows from the namespace id alone.
pub fn slot_of(namespace: NamespaceId, layout: Layout, key: &[u8]) -> Slot {
    let partition = match layout {
        Layout::Spread => partition_key(key),
        Layout::Ordered | Layout::Etcd => &[],
        Layout::Home | Layout::HomeEtcd => return Slot::of_home(namespace.0),
        Layout::Kubernetes => {
            let partition = kubernetes_partition(key);
            if let Some(slot) = pinned_slot(partition) {
                return slot;
            }
            partition
        }
    };
    let id = namespace.0.to_le_bytes();
    // Most keys are short: hashing them allocates nothing.
    let mut short = [0; SHORT_BYTES];
    match short.get_mut(..id.len() + partition.len()) {
        Some(hashed) => {
            let (start, rest) = hashed.split_at_mut(id.len());
            start.copy_from_slice(&id);
            rest.copy_from_slice(partition);
            Slot::of_hash(xxh3_64(hashed))
        }
        None => Slot::of_hash(xxh3_64(&[&id, partition].concat())),
    }
}

/// The most bytes that are hashed on the stack.
const SHORT_BYTES: usize = 128;

/// Returns the part between the first `{` and the next `}` if it is not empty, otherwise the whole
/// key.
fn partition_key(key: &[u8]) -> &[u8] {
    tag_bounds(key).and_then(|(first, close)| key.get(first..close)).unwrap_or(key)
}

/// Returns a key up to the `}` of its tag, if it has one. In a spread namespace all keys with that
/// prefix have one slot.
pub fn tagged_prefix(key: &[u8]) -> Option<&[u8]> {
    key.get(..=tag_bounds(key)?.1)
}

/// Returns the positions of the first byte of a tag and of its `}`.
fn tag_bounds(key: &[u8]) -> Option<(usize, usize)> {
    let first = key.iter().position(|&byte| byte == b'{')? + 1;
    let length = key.get(first..)?.iter().position(|&byte| byte == b'}')?;
    (length > 0).then_some((first, first + length))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NS: NamespaceId = NamespaceId(1);

    const PINNED: [u16; 6] = [14_638, 1233, 5677, 15_416, 10_412, 7990];

    const PINNED_OTHER_NAMESPACE: u16 = 6518;

    fn spread(key: &str) -> u16 {
        slot_of(NS, Layout::Spread, key.as_bytes()).get()
    }

    #[test]
    fn slots_match_earlier_releases() {
        // The reference value of XXH3-64 for an empty input: it identifies the hash function.
        assert_eq!(xxh3_64(b""), 0x2d06_8005_38d3_94c2);
        // A failure here means that every stored key would be misplaced.
        let found: Vec<u16> =
            ["", "a", "user/1", "user/2", "{tag}x", "\u{fffd}"].map(spread).to_vec();
        assert_eq!(found, PINNED);
        assert_eq!(slot_of(NamespaceId(2), Layout::Spread, b"a").get(), PINNED_OTHER_NAMESPACE);
    }

    #[test]
    fn long_keys_are_hashed_as_short_ones() {
        for length in 0..2 * SHORT_BYTES {
            let key = vec![b'k'; length];
            let hashed = [&NS.0.to_le_bytes(), &key[..]].concat();
            assert_eq!(
                slot_of(NS, Layout::Spread, &key),
                Slot::of_hash(xxh3_64(&hashed)),
                "{length}"
            );
        }
    }

    #[test]
    fn keys_with_the_same_tag_live_together() {
        for (key, partition) in [
            ("plain", "plain"),
            ("{tag}", "tag"),
            ("a{tag}b", "tag"),
            ("a{tag}b{other}", "tag"),
            ("a}b{tag}", "tag"),
            ("{{tag}}", "{tag"),
            // There is no tag if the braces are empty or not closed.
            ("{}tag", "{}tag"),
            ("{}{tag}", "{}{tag}"),
            ("a{tag", "a{tag"),
            ("a}tag{", "a}tag{"),
        ] {
            assert_eq!(partition_key(key.as_bytes()), partition.as_bytes(), "key {key}");
        }
        assert_eq!(spread("cart/{42}/items"), spread("cart/{42}/total"));
        assert_eq!(spread("cart/{42}/items"), spread("42"));
    }

    #[test]
    fn an_ordered_namespace_is_one_slot() {
        let one = slot_of(NS, Layout::Ordered, b"a");
        for key in ["", "b", "{tag}", "zzz"] {
            assert_eq!(slot_of(NS, Layout::Ordered, key.as_bytes()), one, "key {key}");
        }
        assert_ne!(slot_of(NamespaceId(2), Layout::Ordered, b"a"), one, "namespaces differ");
    }

    #[test]
    fn the_slot_of_a_home_follows_from_its_id() {
        for (id, slot) in [(2, 16_386), (255, 16_639), (256, 16_384), (258, 16_386)] {
            for layout in [Layout::Home, Layout::HomeEtcd] {
                assert_eq!(slot_of(NamespaceId(id), layout, b"{tag}key").get(), slot);
            }
        }
    }

    /// Checks 64 buckets of slots with a chi-squared test. With 63 degrees of freedom random keys
    /// exceed 120 once in a hundred thousand times, and these keys are always the same.
    #[test]
    fn similar_keys_spread_evenly() {
        const BUCKETS: usize = 64;
        const KEYS: usize = 64_000;
        let expected = 1000.0;
        for pattern in ["user/", "2026-11-21T00:00:", ""] {
            let mut counts = [0_u32; BUCKETS];
            for n in 0..KEYS {
                counts[usize::from(spread(&format!("{pattern}{n}"))) * BUCKETS / 16_384] += 1;
            }
            let chi: f64 =
                counts.iter().map(|&n| (f64::from(n) - expected).powi(2) / expected).sum();
            assert!(chi < 120.0, "keys {pattern}N: chi-squared is {chi}");
        }
    }

    #[test]
    fn every_slot_is_reached() {
        let mut reached = vec![false; usize::from(Slot::COUNT)];
        for n in 0..400_000 {
            reached[usize::from(spread(&n.to_string()))] = true;
        }
        assert_eq!(reached.iter().filter(|&&r| !r).count(), 0);
    }
}
