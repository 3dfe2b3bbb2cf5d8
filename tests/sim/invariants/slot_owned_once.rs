//! No slot is owned by two groups, according to the newest state of each group. The slot of a home passes to another
//! group without a change of the first one's state; `homes` checks that.

use std::collections::BTreeMap;

use tetrarch::model::{Ownership, SlotRange};

use super::{Invariant, View};

#[derive(Default)]
pub(super) struct SlotOwnedOnce {
    /// By group: the slots that it owns, and the applied index at which that was read.
    owned: BTreeMap<u64, (u64, Ownership)>,
}

impl Invariant for SlotOwnedOnce {
    fn name(&self) -> &'static str {
        "a slot is owned by one group"
    }

    fn check(&mut self, view: &View<'_>) -> Result<(), String> {
        self.owned.retain(|group, (_, owned)| {
            let is_home = owned.ranges.iter().any(|range| range.first.is_home());
            !is_home || view.replicas.iter().any(|replica| replica.group() == *group)
        });
        for replica in &view.replicas {
            let Some(digest) = &replica.digest else { continue };
            let Some(owned) = &digest.owned else { continue };
            let known = self.owned.get(&replica.group());
            if known.is_none_or(|(applied, _)| *applied < digest.applied) {
                self.owned.insert(replica.group(), (digest.applied, owned.clone()));
            }
        }
        let all = self
            .owned
            .iter()
            .flat_map(|(group, (_, owned))| owned.ranges.iter().map(move |range| (*range, *group)));
        let mut all: Vec<(SlotRange, u64)> = all.collect();
        all.sort_unstable();
        for pair in all.windows(2) {
            if pair[0].0.last >= pair[1].0.first {
                return Err(format!("{:?} and {:?} overlap", pair[0], pair[1]));
            }
        }
        Ok(())
    }
}
