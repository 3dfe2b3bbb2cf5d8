//! Divides the keys among the sites, and decides whose keys a request uses.
//!
//! Each key has an *owner*: the sites own the keys in turn. The *home share* is the share of a site's requests that
//! use its own keys. The mode `linearizable-home` stores a key at its owner, so these requests stay in their region.
//!
//! Promises: the choice does not depend on the mode, so all modes get the same load. The remaining requests go to the
//! other sites in equal parts.

use crate::distributions::unit;
use tetrarch_runtime::Rng;

/// How much the sites prefer their own keys.
#[derive(Clone, Copy, Debug)]
pub struct Locality {
    /// The number of sites.
    pub sites: u64,
    /// The share of a site's requests that use its own keys.
    pub home_share: f64,
}

impl Locality {
    /// Returns the site whose keys the next request of a site uses.
    pub(crate) fn draw_owner(self, site: u64, rng: &Rng) -> u64 {
        if self.sites < 2 || unit(rng) < self.home_share {
            return site;
        }
        let other = 1 + rng.below(self.sites - 1);
        if other < site { other } else { other + 1 }
    }

    /// Returns the key that has this rank, from 0, among the keys of a site.
    pub(crate) const fn key(self, owner: u64, rank: u64) -> u64 {
        rank * self.sites + owner - 1
    }
}

/// Returns the owner of a key, from 1.
pub(crate) const fn owner_of(key: u64, sites: u64) -> u64 {
    key % sites + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the percentages of the requests of site 2 that use the keys of sites 1, 2 and 3.
    fn percentages(home_share: f64) -> [usize; 3] {
        let (locality, rng) = (Locality { sites: 3, home_share }, Rng::seeded(5));
        let keys = (0..100_000).map(|rank| locality.key(locality.draw_owner(2, &rng), rank));
        let owners: Vec<_> = keys.map(|key| owner_of(key, 3)).collect();
        [1, 2, 3].map(|site| (owners.iter().filter(|owner| **owner == site).count() + 500) / 1_000)
    }

    #[test]
    fn home_share_stays_and_the_rest_is_divided_equally() {
        assert_eq!(percentages(1.0), [0, 100, 0]);
        assert_eq!(percentages(0.9), [5, 90, 5]);
        assert_eq!(percentages(0.0), [50, 0, 50]);
    }
}
