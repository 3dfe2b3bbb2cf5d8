//! The operations of released versions that this one no longer makes, and still applies.

use std::collections::BTreeMap;

use tetrarch::model::eventual::{DataType, KeyWrite, LocalError, OpKind, OpOrigin, local};

use super::replica::Replica;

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
