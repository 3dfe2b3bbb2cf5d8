//! Converts operations and cells to what release 0.5.0 can decode: without the lengths of TTLs, and without the records of
//! counter resets.
//!
//! Promises: no version changes its value, so replicas that import it by different ways agree. The result is what that
//! release would have stored: an addition beside a reset brings back the subtotal of its actor.

use super::cell::Cell;
use super::op::{Op, OpKind};

impl Cell {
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
