//! Tells whether clients have written to the source of a copy, or whether only leases have ended.
//!
//! The leases of stopped clients expire during every move, so a higher revision of the source proves nothing. The keys
//! of such a lease end in the copy too, since nobody renews it there.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The keys of a source with their revisions, as one sum of hashes for each lease. `None` stands for no lease.
pub(super) struct Versions<Lease>(BTreeMap<Option<Lease>, u64>);

impl<Lease: Ord> Versions<Lease> {
    pub(super) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(super) fn add(&mut self, key: &[u8], revision: u64, lease: Option<Lease>) {
        let sum = self.0.entry(lease).or_default();
        *sum = sum.wrapping_add(xxh3_64_with_seed(key, revision));
    }

    /// Returns whether a key was written or deleted between these versions and later ones. `is_alive` must be of a
    /// time after both.
    pub(super) fn differ_from(&self, later: &Self, is_alive: impl Fn(&Lease) -> bool) -> bool {
        let leases = self.0.keys().chain(later.0.keys());
        leases
            .filter(|lease| lease.as_ref().is_none_or(&is_alive))
            .any(|lease| self.0.get(lease) != later.0.get(lease))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versions(keys: &[(&str, u64, Option<u8>)]) -> Versions<u8> {
        let mut versions = Versions::new();
        for (key, revision, lease) in keys {
            versions.add(key.as_bytes(), *revision, *lease);
        }
        versions
    }

    #[test]
    fn only_the_end_of_a_lease_is_no_write() {
        let (plain, alive, ended) = (("a", 1, None), ("b", 2, Some(1)), ("c", 3, Some(2)));
        let copied = versions(&[plain, alive, ended]);
        let differs = |later: &[_]| copied.differ_from(&versions(later), |lease| *lease != 2);
        assert!(!differs(&[plain, alive, ended]) && !differs(&[plain, alive]));
        assert!(differs(&[alive]) && differs(&[plain]), "deletions");
        assert!(differs(&[("a", 4, None), alive]), "a new value");
        assert!(differs(&[("a", 4, Some(2)), alive]), "a key that ends with another lease");
        assert!(differs(&[plain, alive, ("d", 4, Some(3))]), "a key with a new lease");
    }
}
