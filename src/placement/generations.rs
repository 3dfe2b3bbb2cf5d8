//! Keeps the ids of a key's versions apart between the generations of a namespace's history.
//!
//! The id of a version is the log index of its change, plus a base. A switch between the linearizable and the eventual
//! mode, a restore, a recovery and the creation under the name of a deleted namespace each begin a new *generation*:
//! the keys get other groups, with unrelated indexes. So such a namespace gets a range of ids of its own, and an id
//! from before is outside that range:
//!
//! ```text
//! first generation       63                 the log index alone
//! after a mode switch    4217000000000063   the range 4217, and the log index
//! ```
//!
//! Promises: ids stay below 2^53. Two generations of one cluster have the same range only if their namespace ids differ
//! by a multiple of [`RANGES`]; those of two clusters do by a chance of one in that number. Relies on log indexes below
//! [`RANGE_IDS`]. A history that is turned off and on keeps its groups, so its indexes suffice.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::catalog::Catalog;
use super::legacy::LegacyFeature;
use tetrarch_model::NamespaceId;
use tetrarch_runtime::planted::{self, Bug};

/// The number of ids in the range of one generation.
pub const RANGE_IDS: u64 = 1_000_000_000_000;

/// The number of ranges.
const RANGES: u64 = 9_000;

/// The number of different hashes of deleted names, which bounds their memory.
const NAME_HASHES: u64 = 1_024;

/// The namespaces whose versions have a range of their own. Empty before format 6.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generations {
    later: BTreeSet<NamespaceId>,
    /// The hashes of the names of deleted namespaces. A collision only gives a namespace longer ids.
    deleted_names: BTreeSet<u64>,
}

impl Generations {
    /// Forgets a namespace that is purged.
    pub(super) fn forget(&mut self, namespace: NamespaceId) {
        self.later.remove(&namespace);
    }
}

fn hash_of(name: &str) -> u64 {
    xxh3_64(name.as_bytes()) % NAME_HASHES
}

impl Catalog {
    /// Returns the base that is added to a log index to get the id of a version in this namespace.
    pub fn version_id_base(&self, namespace: NamespaceId) -> u64 {
        if planted::active(Bug::VersionIdsRepeat) {
            return 0;
        }
        if self.is_successor(namespace) {
            let range = (self.cluster.0 % RANGES + namespace.0 % RANGES) % RANGES;
            return (range + 1) * RANGE_IDS;
        }
        self.floor_of(namespace)
    }

    /// Returns whether a namespace may have had a predecessor under its name.
    pub(super) fn is_successor(&self, namespace: NamespaceId) -> bool {
        self.generations.later.contains(&namespace)
    }

    /// Notes that a new namespace succeeds an earlier one.
    pub(super) fn begin_generation(&mut self, namespace: NamespaceId) {
        if self.had(LegacyFeature::HistoryGenerations) {
            self.generations.later.insert(namespace);
        }
    }

    /// Notes the creation of a namespace, whose name may have been in use.
    pub(super) fn note_created(&mut self, name: &str, namespace: NamespaceId) {
        if self.generations.deleted_names.contains(&hash_of(name)) {
            self.begin_generation(namespace);
        }
    }

    /// Notes the deletion of a namespace.
    pub(super) fn note_deleted(&mut self, name: &str) {
        if self.had(LegacyFeature::HistoryGenerations) {
            self.generations.deleted_names.insert(hash_of(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CATALOG_FORMAT, CatalogCommand};
    use tetrarch_model::{ClusterId, Incarnation, NodeId};

    fn founded(format: u64) -> Catalog {
        let mut catalog = Catalog::default();
        let nodes = vec![(NodeId(1), "node-1:7001".to_owned(), Incarnation(1))];
        let cluster = ClusterId(u64::MAX);
        catalog.apply(&CatalogCommand::FoundInFormat {
            format,
            cluster,
            nodes,
            groups: 1,
            replicas: 1,
        });
        catalog
    }

    /// Creates and deletes a namespace, and returns the base of its ids.
    fn base_of_next(catalog: &mut Catalog, id: u64) -> u64 {
        catalog.note_created("app", NamespaceId(id));
        catalog.note_deleted("app");
        catalog.version_id_base(NamespaceId(id))
    }

    #[test]
    fn each_generation_of_a_name_has_its_own_range() {
        let mut catalog = founded(CATALOG_FORMAT);
        let bases: Vec<u64> = (2..2 + RANGES).map(|id| base_of_next(&mut catalog, id)).collect();
        assert_eq!(bases.first(), Some(&0));
        assert_eq!(BTreeSet::from_iter(&bases).len(), bases.len());
        assert!(bases.iter().all(|base| base + RANGE_IDS < 1 << 53));
        assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), catalog);
    }

    #[test]
    fn older_format_keeps_its_ids() {
        let mut catalog = founded(5);
        assert_eq!([2, 3].map(|id| base_of_next(&mut catalog, id)), [0, 0]);
        assert_eq!(catalog.generations, Generations::default());
    }
}
