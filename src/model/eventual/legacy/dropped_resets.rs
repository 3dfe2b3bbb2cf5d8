//! Repairs counters after the import of a file that lacks the records of resets.
//!
//! A *record* says how much of a counter a reset has removed. Release 0.6.0 leaves the records out of an export that is
//! not *extended*, and the importer never asks for those operations again. A record is *used* once an addition has
//! arrived that was concurrent with the reset, and so includes the removed ones. A used record is therefore *reissued*:
//! a new operation replaces it by an equal one. No export ever left out a reissued record, or one with a base, the
//! integer that has replaced a counter.
//!
//! Promises: a cluster that has imported a reset without its record gets the exact value with the reissued record. An
//! import of rows removes no record that it has not taken over.

use crate::eventual::cell::{Cell, Content};
use crate::eventual::counter::CounterReset;
use crate::eventual::dot::Dot;
use crate::eventual::op::Put;

impl CounterReset {
    /// Returns the put that reissues this record.
    pub(in crate::eventual) fn reissued(&self) -> Put {
        let content = Content::Reset(Self { is_reissued: true, ..self.clone() });
        Put { content, lineage: 0, write_count: 0 }
    }
}

impl Cell {
    /// Returns the used records that another cluster may lack.
    pub fn resets_to_reissue(&self) -> impl Iterator<Item = (Dot, &CounterReset)> {
        self.used_resets().filter(|(_, reset)| reset.base.is_none() && !reset.is_reissued)
    }

    /// Copies into an imported cell those of this cell's records that it has not taken over, and returns that cell. Its
    /// cluster may never have got them, and a merge would take their absence for a removal.
    pub fn lend_resets(&self, imported: Option<Self>) -> Option<Self> {
        let mut imported = imported.unwrap_or_default();
        let imported_seen: Vec<Dot> =
            imported.resets().flat_map(|(_, reset)| reset.seen()).collect();
        let is_taken_over = |seen: Dot| {
            imported_seen.iter().any(|later| later.actor == seen.actor && *later >= seen)
        };
        for (dot, mark) in &self.removed_unseen {
            let Some(reset) = mark.version.content.reset() else { continue };
            if reset.base.is_none() && !reset.seen().all(is_taken_over) {
                imported.removed_unseen.insert(*dot, mark.clone());
            }
        }
        imported.present()
    }
}
