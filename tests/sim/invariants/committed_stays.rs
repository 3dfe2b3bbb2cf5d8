//! Once any replica knows an entry to be committed, no replica ever knows another one at its index.

use std::collections::BTreeMap;

use super::{Invariant, View};
use crate::simulation::mirror::Fingerprint;

#[derive(Default)]
pub(super) struct CommittedStays {
    /// Group and index -> the entry, and the first node that reported it.
    committed: BTreeMap<(u64, u64), (Fingerprint, u64)>,
}

impl Invariant for CommittedStays {
    fn name(&self) -> &'static str {
        "committed stays"
    }

    fn check(&mut self, view: &View<'_>) -> Result<(), String> {
        for replica in &view.replicas {
            for fingerprint in &replica.commits {
                let key = (replica.group(), fingerprint.0.index);
                let (first, by) = self.committed.entry(key).or_insert((*fingerprint, replica.node));
                if first != fingerprint {
                    return Err(format!(
                        "{}: {} is committed, and at node {by} {} was",
                        replica.name(),
                        fingerprint.0,
                        first.0
                    ));
                }
            }
        }
        Ok(())
    }
}
