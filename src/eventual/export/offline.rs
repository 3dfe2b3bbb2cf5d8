//! Writes an export file from the shard of a stopped node, for writes that it has sent to no other.

use super::format::{ExportHeader, ExportWriter, NamespaceOrigin};
use crate::OfflineShard;
use crate::limits::SNAPSHOT_PAGE_BYTES;
use crate::shard::open::{RecordAssembler, load_heads};
use crate::shard::request_sync::RequestPage;
use crate::shard::types::{LogStart, ReadError, SnapshotPage, SyncHeads};
use tetrarch_model::eventual::{Actor, DataType, Head, Member, Op, Record, Vector, encode_op};
use tetrarch_storage::log::OfflineLog;

impl OfflineShard {
    /// Passes an export of all rows to `write`, piece by piece. No cell may be lost to damage: an import
    /// would take it for removed. With `has_requests`, which release 0.6.0 cannot read, the importer takes back the
    /// writes that clients have repeated at other nodes.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read. The file then has no end section.
    pub fn export(
        &self,
        name: &str,
        origin: NamespaceOrigin,
        has_requests: bool,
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
                break;
            }
        }
        let mut has_more = has_requests;
        while has_more {
            let page = RequestPage::read(&self.0, next.take(), &Vector::default())?;
            write(&writer.requests(page.requests));
            has_more = page.next.is_some();
            next = page.next;
        }
        write(&writer.end());
        Ok(())
    }

    /// Passes an export of the operations in the log to `write`, for a shard whose checkpoint is damaged. Only a
    /// replica that has all earlier operations can import it.
    ///
    /// # Errors
    ///
    /// When the log cannot be read.
    pub fn export_log(
        log: &OfflineLog,
        name: &str,
        origin: NamespaceOrigin,
        data_type: DataType,
        member: Member,
        write: &mut dyn FnMut(&[u8]),
    ) -> Result<(), ReadError> {
        let group = crate::storage_group_id(origin.namespace);
        let start = log.state(group).purged.as_ref().map(LogStart::of_mark).transpose()?;
        let LogStart { index, vector: mut since } = start.unwrap_or_default();
        let mut vector = since.clone();
        for_each_record(log, group, index + 1, &mut |record| match record {
            Record::Op(Op { dot, .. }) => vector.join(&Vector([(dot.actor, dot.counter)].into())),
            Record::Reached(done) => {
                // The log lacks the operations that a state sync has brought.
                let mut brought = done.vector;
                brought.0.retain(|actor, counter| *counter > vector.of(*actor));
                since.join(&brought);
                vector.join(&brought);
            }
            _ => {}
        })?;
        let Member { node, short_incarnation } = member;
        let (namespace, source) = (name.to_owned(), Actor { node, short_incarnation, run: 0 });
        let header =
            ExportHeader { namespace, origin, data_type, source, since, vector, rows: None };
        let (mut writer, begin) = ExportWriter::begin(header);
        write(&begin);
        let (mut ops, mut bytes) = (Vec::new(), 0);
        for_each_record(log, group, index + 1, &mut |record| {
            let Record::Op(op) = record else { return };
            let encoded = encode_op(&op);
            if bytes + encoded.len() > SNAPSHOT_PAGE_BYTES && std::mem::take(&mut bytes) > 0 {
                write(&writer.ops(&std::mem::take(&mut ops)));
            }
            bytes += encoded.len();
            ops.push(encoded);
        })?;
        if !ops.is_empty() {
            write(&writer.ops(&ops));
        }
        write(&writer.end());
        Ok(())
    }
}

/// Passes the records from an index on to `f`, up to the first entry that is missing.
fn for_each_record(
    log: &OfflineLog,
    group: u64,
    mut next: u64,
    f: &mut dyn FnMut(Record),
) -> Result<(), ReadError> {
    let end = log.last_readable(group).map_or(0, |last| last + 1);
    let mut pieces = RecordAssembler::default();
    while next < end {
        let entries = log.read(group, next..end, SNAPSHOT_PAGE_BYTES)?;
        let Some(last) = entries.last() else { break };
        next = last.index + 1;
        for entry in &entries {
            pieces.take(Record::decode(&entry.bytes)?)?.into_iter().for_each(&mut *f);
        }
    }
    Ok(())
}
