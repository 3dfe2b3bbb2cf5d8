//! Writes an export file from the shard of a stopped node, for writes that it has sent to no other.

use super::format::{ExportHeader, ExportWriter, NamespaceOrigin};
use crate::OfflineShard;
use crate::limits::SNAPSHOT_PAGE_BYTES;
use crate::shard::open::load_heads;
use crate::shard::types::{ReadError, SnapshotPage, SyncHeads};
use tetrarch_model::eventual::{Actor, Head, Member, Vector};

impl OfflineShard {
    /// Passes an export of all rows to `write`, piece by piece. No cell may be lost to damage: an import
    /// would take it for removed.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read. The file then has no end section.
    pub fn export(
        &self,
        name: &str,
        origin: NamespaceOrigin,
        write: &mut dyn FnMut(&[u8]),
    ) -> Result<(), ReadError> {
        let (Head { vector, stability_acks, hlc, .. }, _) = load_heads(&self.0)?;
        let Member { node, short_incarnation } = self.0.member;
        let (mut writer, begin) = ExportWriter::begin(ExportHeader {
            namespace: name.to_owned(),
            origin,
            data_type: self.0.data_type,
            source: Actor { node, short_incarnation, run: 0 },
            since: Vector::default(),
            vector: vector.clone(),
            rows: Some(Box::new(SyncHeads { stability_acks, hlc })),
        });
        write(&begin);
        let mut next = None;
        loop {
            let page =
                SnapshotPage::read(&self.0, &vector, next.take(), None, SNAPSHOT_PAGE_BYTES)?;
            next.clone_from(&page.to);
            write(&writer.page(page));
            if next.is_none() {
                write(&writer.end());
                return Ok(());
            }
        }
    }
}
