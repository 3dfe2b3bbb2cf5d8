//! Converts operations and cells to what release 0.5.0 can decode: without the lengths of TTLs, and without the
//! records of counter resets.
//!
//! A *record* says how much of a counter a reset has removed. It is *used* once an addition has arrived that was
//! concurrent with the reset, and so includes the removed ones. By then another cluster may have got the reset without
//! its record, and would never ask for that operation again. So a used record is *reissued*: a new operation replaces
//! it by an equal one, and exports refuse to convert that. A record with a base, the integer that has replaced a
//! counter, cannot be reissued, since that might undo a concurrent delete. So exports refuse to convert it too.
//!
//! Promises: no version changes its value, so replicas that import it by different ways agree. A cluster that has
//! imported a converted reset gets the exact value with the reissued record.

use super::cell::{Cell, Content};
use super::counter::CounterReset;
use super::dot::Dot;
use super::op::{Op, OpKind, Put};

impl CounterReset {
    /// Returns the put that reissues this record.
    pub(super) fn reissued(&self) -> Put {
        let content = Content::Reset(Self { is_reissued: true, ..self.clone() });
        Put { content, lineage: 0, write_count: 0 }
    }

    const fn is_convertible(&self) -> bool {
        self.base.is_none() && !self.is_reissued
    }
}

impl Cell {
    /// Returns whether the cell has no record that a conversion must not drop.
    pub fn can_downgrade(&self) -> bool {
        self.used_resets().next().is_none()
            && self.resets().all(|(_, reset)| reset.is_convertible())
    }

    /// Returns the used records that another cluster may lack.
    pub fn resets_to_reissue(&self) -> impl Iterator<Item = (Dot, &CounterReset)> {
        self.used_resets().filter(|(_, reset)| reset.is_convertible())
    }

    /// Converts the cell. It may be empty afterwards.
    pub fn downgrade(&mut self) {
        self.removed_unseen.retain(|_, mark| mark.version.content.reset().is_none());
        let removed = self.removed_unseen.values_mut().map(|removed| &mut removed.version);
        for version in self.live.values_mut().chain(removed) {
            version.content.omit_ttl_length();
        }
    }
}

impl Op {
    /// Returns whether it puts the record of a reset.
    pub fn has_reset(&self) -> bool {
        self.resets().next().is_some()
    }

    /// Returns whether it puts no record that a conversion must not drop.
    pub fn can_downgrade(&self) -> bool {
        self.resets().all(CounterReset::is_convertible)
    }

    fn resets(&self) -> impl Iterator<Item = &CounterReset> {
        let changes = match &self.kind {
            OpKind::Write { changes, .. } => changes.as_slice(),
            _ => &[],
        };
        changes.iter().filter_map(|change| change.put.as_ref()?.content.reset())
    }

    /// Converts the operation.
    pub fn downgrade(&mut self) {
        let OpKind::Write { changes, .. } = &mut self.kind else { return };
        for change in changes {
            change.put.take_if(|put| put.content.reset().is_some());
            if let Some(put) = &mut change.put {
                put.content.omit_ttl_length();
            }
        }
    }
}
