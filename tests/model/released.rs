//! The operations and exports of released versions that this one no longer makes, and still applies.

use std::collections::BTreeMap;

use tetrarch::model::eventual::{Cell, DataType, KeyWrite, LocalError, OpKind, OpOrigin, local};

use super::replica::{Replica, State};

impl Replica {
    /// Returns the operation of a node of release 0.1.0, which does not refuse such a write, but removes
    /// only the versions that its vector covers.
    pub(super) fn partial_removal(
        &self,
        ty: DataType,
        write: &KeyWrite,
        origin: OpOrigin<'_>,
    ) -> Result<OpKind, LocalError<std::convert::Infallible>> {
        let mut all = origin.vector.clone();
        for cell in self.state.cells.values().flat_map(BTreeMap::values) {
            for dot in cell.live.keys() {
                let known = all.0.entry(dot.actor).or_default();
                *known = (*known).max(dot.counter);
            }
        }
        let mut kind = local(
            ty,
            &self.state,
            OpOrigin { vector: &all, records_resets: false, ..origin },
            write,
        )?;
        if let OpKind::Write { changes, .. } = &mut kind {
            for change in &mut *changes {
                change.removes.retain(|removed| origin.vector.covers(removed.dot));
            }
            changes.retain(|change| change.put.is_some() || !change.removes.is_empty());
        }
        Ok(kind)
    }
}

impl State {
    /// Drops the records of resets, as release 0.6.0 does in an export that is not extended. Returns `false` if it
    /// refuses that export.
    pub(super) fn drop_reset_records(&mut self) -> bool {
        if self.cells.values().flat_map(BTreeMap::values).any(needs_reset_record) {
            return false;
        }
        for op in &mut self.ops {
            let OpKind::Write { changes, .. } = &mut op.kind else { continue };
            for change in changes {
                change.put.take_if(|put| put.content.reset().is_some());
            }
        }
        for fields in self.cells.values_mut() {
            for cell in fields.values_mut() {
                cell.removed_unseen.retain(|_, mark| mark.version.content.reset().is_none());
            }
            fields.retain(|_, cell| *cell != Cell::default());
        }
        true
    }
}

fn needs_reset_record(cell: &Cell) -> bool {
    cell.used_resets().next().is_some()
        || cell.resets().any(|(_, reset)| reset.base.is_some() || reset.is_reissued)
}
