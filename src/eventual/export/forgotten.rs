//! Finds the additions of an import that would bring back what was deleted from a counter.
//!
//! An addition carries the whole subtotal of its node, and the record of a delete lets reads subtract the deleted part.
//! That record is removed once the node has acknowledged the delete. But a node whose data directory has gone back to a
//! copy acknowledges it without the additions that it has forgotten, and an export file may still have these.
//!
//! Promises: it reads no row unless a directory has forgotten an addition of the section.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::format::ExportSection;
use crate::shard::Shard;
use crate::shard::types::ReadError;
use tetrarch_model::eventual::{
    Cell, Content, Dot, Field, ForgottenAddition, Member, OpKind, StabilityAck, rows,
};

/// Returns the keys whose deleted additions a section would count again. The acks are those from before the import.
pub(super) async fn revived_counters(
    shard: &Shard,
    section: &ExportSection,
    stability_acks: &BTreeMap<Member, StabilityAck>,
) -> Result<Vec<Bytes>, ReadError> {
    let vector = shard.vector();
    let mut forgotten = Vec::new();
    let mut note = |key: &Bytes, field: &Field, dot: Dot, content: &Content, ancestor_writes| {
        let addition = ForgottenAddition::detect(dot, content, ancestor_writes, stability_acks);
        if let Some(addition) = addition.filter(|_| !vector.covers(dot)) {
            forgotten.push((key.clone(), rows::cell_key(key, field), addition));
        }
    };
    match section {
        ExportSection::Ops(ops) => {
            for op in ops {
                let OpKind::Write { key, changes, .. } = &op.kind else { continue };
                for change in changes {
                    let Some(put) = &change.put else { continue };
                    note(key, &change.field, op.dot, &put.content, put.lineage);
                }
            }
        }
        ExportSection::Page(page) => {
            for (key, field, cell) in &page.entries {
                for (dot, version) in &cell.live {
                    note(key, field, *dot, &version.content, version.ancestor_writes);
                }
            }
        }
        ExportSection::Head(_) | ExportSection::Requests(_) | ExportSection::End => {}
    }
    if forgotten.is_empty() {
        return Ok(Vec::new());
    }
    let shard_rows = shard.inner.shard_rows.clone();
    let find_revived = move || {
        let mut keys = Vec::new();
        for (key, row, addition) in forgotten {
            let cell = shard_rows.get(&row)?.as_ref().map(Cell::decode).transpose()?;
            if addition.includes_deleted(&cell.unwrap_or_default()) {
                keys.push(key);
            }
        }
        keys.sort();
        keys.dedup();
        Ok(keys)
    };
    shard.tasks().blocking(find_revived).await
}
