//! Tells whether the linearizable namespaces of a restore are a consistent snapshot, and which are not part of it.

use super::{Choice, NamespaceSource};
use crate::manifest::is_recorded;

impl Choice {
    /// Returns whether all linearizable namespaces have their keys of the same moment.
    pub fn is_one_moment(&self) -> bool {
        !self.namespaces.iter().any(|source| source.is_home) && self.outside_snapshot().is_empty()
    }

    /// Returns the linearizable namespaces without a home that are not of the common moment, each with the reason.
    pub fn outside_snapshot(&self) -> Vec<(&NamespaceSource, &'static str)> {
        let shared = self.namespaces.iter().filter(|source| !source.is_eventual && !source.is_home);
        let of_one_moment = shared.clone().filter(|source| source.is_one_moment);
        let common = of_one_moment.map(|source| source.manifest).min();
        let mut outside = Vec::new();
        for source in shared {
            let manifest = self.manifests.get(source.manifest);
            let mut saved = manifest.into_iter().flat_map(|manifest| &manifest.namespaces);
            let reason = if saved.any(|saved| saved.name == source.name && !is_recorded(saved)) {
                "has no history, so it is as it was read"
            } else if !source.is_one_moment {
                "is from a backup that has read each group at a time of its own"
            } else if Some(source.manifest) != common {
                "keeps the source of its interrupted restore"
            } else {
                continue;
            };
            outside.push((source, reason));
        }
        outside
    }
}
