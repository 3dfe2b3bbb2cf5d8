//! Checks that a section of an import does only what its client could do by single writes.
//!
//! An import reads the export of an eventual namespace. Each *section* of that has either operations, or a page of rows
//! to merge. A row holds a *cell*: the concurrent *versions* of one value, set element or map field. A *dot* is the id
//! of a write, and the replica's version vector *covers* the dots of the writes that it has.
//!
//! Promises: writes that this replica has already are never refused, so an import can be repeated. A section with only
//! deletions passes the limits and the quota. Only registers and counters need the permission to delete: the permission to write is enough to
//! empty a set or a map, and to take back a duplicate: a further *execution* of a request with an idempotency key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::reader::ImportErrorKind;
use crate::limits::SNAPSHOT_PAGE_BYTES;
use crate::shard::Shard;
use crate::shard::types::{ReadError, ShardStopped, SnapshotPage};
use tetrarch_model::eventual::{
    Cell, CellChange, Content, DataType, Dot, FieldKind, Op, OpKind, merge_cell, rows,
};

/// What the client of an import may do.
#[derive(Clone, Copy, Debug)]
pub struct ImportRules {
    /// Whether it may delete keys.
    pub may_delete: bool,
    /// The quota in bytes. Once the usage has reached it, nothing may be added.
    pub quota: Option<u64>,
}

impl ImportRules {
    /// Checks operations. Their dots must already be those under which this replica would store them.
    pub(crate) fn check_ops(self, shard: &Shard, ops: &[Op]) -> Result<(), ImportErrorKind> {
        let vector = shard.vector();
        let mut executions = BTreeSet::new();
        for op in ops.iter().filter(|op| !vector.covers(op.dot)) {
            let OpKind::Write { key, changes, idempotency_key } = &op.kind else { continue };
            let hash = idempotency_key.map(|(hash, _)| hash);
            let taken_back = hash.filter(|_| changes.first().is_some_and(CellChange::only_waits));
            let is_execution = |dot: Dot| -> Result<bool, ShardStopped> {
                let Some(hash) = taken_back else { return Ok(false) };
                let stopped = |error: ReadError| ShardStopped { reason: error.reason };
                Ok(executions.contains(&(hash, dot))
                    || shard.executions(hash).map_err(stopped)?.contains(&dot))
            };
            for change in changes.iter().filter(|change| !change.only_waits()) {
                if let Some(put) = change.put.as_ref().filter(|_| change.adds_version()) {
                    self.check_version(shard, key, &put.content)?;
                } else if !self.allows_removals(shard) {
                    for removed in &change.removes {
                        if change.field.kind == FieldKind::Counter || !is_execution(removed.dot)? {
                            return Err(ImportErrorKind::Deletes);
                        }
                    }
                }
            }
            executions.extend(hash.map(|hash| (hash, op.dot)));
        }
        Ok(())
    }

    /// Checks a page of rows. Their dots must already be those under which this replica would store them.
    pub(super) async fn check_page(
        self,
        shard: &Shard,
        page: &SnapshotPage,
    ) -> Result<(), ImportErrorKind> {
        let vector = shard.vector();
        for (key, _, cell) in &page.entries {
            let removed = cell.removed_unseen.iter().map(|(dot, mark)| (dot, &mark.version));
            for (_, version) in
                cell.live.iter().chain(removed).filter(|(dot, _)| !vector.covers(**dot))
            {
                self.check_version(shard, key, &version.content)?;
            }
        }
        if page.lost.iter().any(|lost| !vector.covers(lost.dot)) {
            self.check_quota(shard)?;
        }
        if !self.allows_removals(shard) && deletes_a_key(shard, page).await? {
            return Err(ImportErrorKind::Deletes);
        }
        Ok(())
    }

    fn allows_removals(self, shard: &Shard) -> bool {
        self.may_delete || matches!(shard.data_type(), DataType::Set | DataType::Map)
    }

    fn check_version(
        self,
        shard: &Shard,
        key: &[u8],
        content: &Content,
    ) -> Result<(), ImportErrorKind> {
        let limits = shard.limits();
        let lengths = [
            ("key", key.len() as u64, limits.key_bytes_max),
            ("value", content.value_bytes() as u64, limits.value_bytes_max),
        ];
        match lengths.into_iter().find(|(_, bytes, max)| bytes > max) {
            Some((what, bytes, max)) => Err(ImportErrorKind::TooLarge { what, bytes, max }),
            None => self.check_quota(shard),
        }
    }

    fn check_quota(self, shard: &Shard) -> Result<(), ImportErrorKind> {
        if self.quota.is_some_and(|quota| shard.usage().reaches(quota)) {
            return Err(ImportErrorKind::Quota);
        }
        Ok(())
    }
}

/// Returns whether the merge of a page would remove all versions of a cell that has some here.
async fn deletes_a_key(shard: &Shard, page: &SnapshotPage) -> Result<bool, ShardStopped> {
    let theirs: BTreeMap<Bytes, &Cell> =
        page.entries.iter().map(|(key, field, cell)| (rows::cell_key(key, field), cell)).collect();
    let is_in_page = |row: &Bytes| page.to.as_ref().is_none_or(|to| row < to);
    let mut next = Some(page.from.clone().max(rows::all_cells().start));
    while let Some(from) = next.filter(is_in_page) {
        let mine = shard.snapshot_page(Some(from), None, SNAPSHOT_PAGE_BYTES).await;
        let mine = mine.map_err(|error| ShardStopped { reason: error.reason })?;
        for (key, field, cell) in mine.entries {
            let row = rows::cell_key(&key, &field);
            if cell.live.is_empty() || !is_in_page(&row) {
                continue;
            }
            let their_cell = theirs.get(&row).map(|cell| (*cell).clone());
            let merged = merge_cell(Some(cell), &mine.vector, their_cell, &page.vector);
            if merged.is_none_or(|merged| merged.live.is_empty()) {
                return Ok(true);
            }
        }
        next = mine.to;
    }
    Ok(false)
}
