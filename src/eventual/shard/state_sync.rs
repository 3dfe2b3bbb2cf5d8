//! State syncs: pages of rows for other replicas, and the merge of received pages.
//!
//! A replica that was away for longer than the log reaches back receives rows instead of
//! operations. Source and receiver go through the same order of *positions*: the position of a cell
//! is its row's key, and the losses recorded for it follow. A page holds all that its source has
//! between two positions at one moment. The receiver compares it with its own rows between them.
//!
//! Promises: a page may be newer than the first one of its sync, and a sync may end anywhere. Each
//! page is merged by what its source had applied at that moment, and the vector moves only at the
//! end, to what the source had applied at the beginning (rule R1). Dots that arrive early are above
//! the vector, where own writes do not touch them (R3), until their operations arrive and change
//! nothing. A page that changes nothing writes nothing. A cell is never merged before its losses
//! (R8). Relies on `merge_cell`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;

use super::Shard;
use super::commit_batch::CommitBatch;
use super::row_page::{PageBounds, RowSource};
use super::rows::{LossPointer, after};
use super::types::{BucketSet, ReadError, ShardStopped, SnapshotPage};
use super::worker::ShardCommand;
use super::write_batch::decode_cell;
use crate::limits::{SHARD_SCAN_ROWS, SNAPSHOT_PAGE_BYTES, SNAPSHOT_PAGE_ROWS};
use tetrarch_model::eventual::digest::bucket_of;
use tetrarch_model::eventual::{
    Cell, Field, Hlc, LostRecord, MergedCells, Record, Vector, merge_cell, rows,
};
use tetrarch_storage::budget::DiskPressure;
use tetrarch_storage::limits::LOG_SPACE_RETRY;
use tetrarch_storage::state::CheckpointRows;

/// The limits of a page. Nothing is applied while it is read.
const PAGE: PageBounds = PageBounds { rows: SNAPSHOT_PAGE_ROWS, bytes: SNAPSHOT_PAGE_BYTES };

/// The limits of one step of a merge.
const MERGE: PageBounds = PageBounds { rows: SHARD_SCAN_ROWS, bytes: SNAPSHOT_PAGE_BYTES };

/// Returns the key of the loss row at a position.
fn loss_row_of(position: &Bytes) -> Bytes {
    replace_kind_byte(rows::LOST_AT, position)
}

/// Returns the position of a loss row.
fn position_of_loss(row: &Bytes) -> Bytes {
    replace_kind_byte(rows::CELL, row)
}

fn replace_kind_byte(kind: u8, row: &Bytes) -> Bytes {
    let mut other = row.to_vec();
    if let Some(first) = other.first_mut() {
        *first = kind;
    }
    other.into()
}

/// Returns the row of the cell whose losses may continue at the end of a page.
fn cell_before(end: &Bytes) -> Option<Bytes> {
    let last = Bytes::copy_from_slice(end.strip_suffix(&[0])?);
    let of_loss =
        || rows::split_lost_at_key(&loss_row_of(&last)).map(|(key, field, _)| (key, field));
    let (key, field) = rows::split_cell_key(&last).or_else(of_loss)?;
    Some(rows::cell_key(&key, &field))
}

fn is_wanted(buckets: Option<&Arc<BucketSet>>, key: &[u8]) -> bool {
    buckets.is_none_or(|buckets| buckets.contains(bucket_of(key)))
}

/// Returns the record to which a loss row points.
pub(crate) fn lost_record(
    shard_rows: &impl RowSource,
    at: &Bytes,
) -> Result<LostRecord, ReadError> {
    let record = shard_rows.get(&LossPointer::decode(at)?.row)?;
    let record = record.ok_or_else(|| ReadError { reason: "a loss has no record".to_owned() })?;
    Ok(LostRecord::decode(&record)?)
}

impl Shard {
    /// Returns a page of the shard's content from a position on. Without `from` it is the first
    /// page; the last one has no `to`.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub async fn snapshot_page(
        &self,
        from: Option<Bytes>,
        buckets: Option<Arc<BucketSet>>,
        bytes_max: usize,
    ) -> Result<SnapshotPage, ReadError> {
        let shard = self.clone();
        let page = move || shard.snapshot_page_now(from, buckets, bytes_max);
        self.inner.env.tasks.blocking(page).await
    }

    fn snapshot_page_now(
        &self,
        from: Option<Bytes>,
        buckets: Option<Arc<BucketSet>>,
        bytes_max: usize,
    ) -> Result<SnapshotPage, ReadError> {
        // Nothing is applied while this lock is held, so rows and vector are of one moment.
        let live = self.inner.live.read();
        SnapshotPage::read(&self.inner.shard_rows, &live.vector, from, buckets, bytes_max)
    }

    /// Writes a checkpoint of the shard's rows, and returns them. Blocks.
    pub(crate) fn rows_of_now(&self) -> Result<CheckpointRows, ReadError> {
        let shard_rows = &self.inner.shard_rows;
        Ok(shard_rows.state.rows_of_now(shard_rows.group)?)
    }

    /// Waits while the disk has no space for what other nodes send. They keep it meanwhile.
    pub(super) async fn wait_for_disk(&self) -> Result<(), ShardStopped> {
        let inner = &*self.inner;
        while inner.shard_rows.state.disk_pressure(&inner.log) == DiskPressure::Exhausted {
            let pause = inner.stop.run_until_cancelled(tokio::time::sleep(LOG_SPACE_RETRY));
            pause.await.ok_or_else(super::stopped)?;
        }
        Ok(())
    }

    /// Merges the next page of a state sync. All pages of one sync share `pages`.
    pub(crate) async fn merge(
        &self,
        pages: &mut LossesFirst,
        page: SnapshotPage,
    ) -> Result<(), ShardStopped> {
        for page in pages.order(page).into_iter().map(Arc::new) {
            let mut next = Some(page.start());
            while let Some(from) = next {
                self.wait_for_disk().await?;
                let page = Arc::clone(&page);
                next = self.request(|answer| ShardCommand::Merge(page, from, answer)).await?;
            }
        }
        Ok(())
    }
}

fn empty(buckets: Option<Arc<BucketSet>>) -> SnapshotPage {
    SnapshotPage {
        vector: Vector::default(),
        from: Bytes::new(),
        to: None,
        buckets,
        entries: Vec::new(),
        lost: Vec::new(),
    }
}

impl SnapshotPage {
    /// Reads a page of rows that reflect exactly `vector`.
    pub(crate) fn read(
        shard_rows: &impl RowSource,
        vector: &Vector,
        from: Option<Bytes>,
        buckets: Option<Arc<BucketSet>>,
        bytes_max: usize,
    ) -> Result<Self, ReadError> {
        let all = rows::all_cells();
        let range = from.unwrap_or_else(|| all.start.clone())..all.end;
        let cells = shard_rows.part(&range, PAGE)?;
        let lost =
            shard_rows.part(&(loss_row_of(&range.start)..rows::prefix_lost(b"").end), PAGE)?;
        let ends = cells.next.into_iter().chain(lost.next.as_ref().map(position_of_loss));
        let mut to = ends.min();
        let lost = lost.rows.iter().map(|(row, at)| (position_of_loss(row), at, false));
        let cells = cells.rows.iter().map(|(row, cell)| (row.clone(), cell, true));
        let mut found: Vec<_> = cells.chain(lost).collect();
        found.sort_by(|a, b| a.0.cmp(&b.0));
        let vector = vector.clone();
        let mut page = Self { vector, from: range.start, ..empty(buckets) };
        let mut bytes = 0;
        for (position, value, is_cell) in found {
            if to.as_ref().is_some_and(|to| position >= *to) {
                break;
            }
            let added = if is_cell {
                page.add_cell(&position, value)?
            } else {
                page.add_lost(shard_rows, &position, value)?
            };
            bytes += added;
            if bytes >= bytes_max.min(SNAPSHOT_PAGE_BYTES) {
                to = Some(after(&position));
                break;
            }
        }
        page.to = to;
        Ok(page)
    }

    /// Returns whether this is the first page.
    pub fn is_first(&self) -> bool {
        self.from == rows::all_cells().start
    }

    fn add_cell(&mut self, row: &Bytes, value: &Bytes) -> Result<usize, ReadError> {
        let (key, field, cell) = decode_cell(row, value)?;
        if !is_wanted(self.buckets.as_ref(), &key) {
            return Ok(0);
        }
        self.entries.push((key, field, cell));
        Ok(row.len() + value.len())
    }

    fn add_lost(
        &mut self,
        shard_rows: &impl RowSource,
        position: &Bytes,
        at: &Bytes,
    ) -> Result<usize, ReadError> {
        // The key suffices; the record may contain a long value.
        let of = rows::split_lost_at_key(&loss_row_of(position));
        if of.is_some_and(|(key, ..)| !is_wanted(self.buckets.as_ref(), &key)) {
            return Ok(0);
        }
        let lost = lost_record(shard_rows, at)?;
        let bytes = lost.encode().len();
        self.lost.push(lost);
        Ok(bytes)
    }
}

/// Holds back the last cell of each page until all of its losses have arrived.
#[derive(Debug, Default)]
pub(crate) struct LossesFirst {
    /// A page with only that cell, as the source had it before it read these losses.
    held: Option<SnapshotPage>,
    is_import: bool,
}

impl LossesFirst {
    /// Begins with the pages of a file.
    pub(crate) const fn of_import() -> Self {
        Self { held: None, is_import: true }
    }

    /// Takes the next page of a sync; returns the pages to merge now, in order.
    pub(super) fn order(&mut self, mut page: SnapshotPage) -> Vec<ReceivedPage> {
        let is_last = page.to.is_none();
        let open = page.to.as_ref().and_then(cell_before);
        let complete = self.held.take_if(|held| open.as_ref() != Some(&held.from));
        if let Some(row) = open.filter(|row| *row >= page.from) {
            let cell = page.entries.pop_if(|(key, field, _)| rows::cell_key(key, field) == row);
            page.to = Some(row.clone());
            self.held = Some(SnapshotPage {
                vector: page.vector.clone(),
                to: Some(after(&row)),
                from: row,
                entries: cell.into_iter().collect(),
                ..empty(page.buckets.clone())
            });
        }
        assert!(
            !is_last || self.held.is_none(),
            "a state sync ends with a cell that is not merged"
        );
        std::iter::once(page)
            .chain(complete)
            .map(|page| ReceivedPage::of(page, self.is_import))
            .collect()
    }
}

/// A received page, by position.
#[derive(Debug)]
pub(crate) struct ReceivedPage {
    vector: Vector,
    range: Range<Bytes>,
    buckets: Option<Arc<BucketSet>>,
    cells: BTreeMap<Bytes, (Bytes, Field, Cell)>,
    lost: Vec<LostRecord>,
    /// The highest timestamp of a version in the page.
    pub(super) hlc: Hlc,
    /// Whether it is from a file, which may lack the records of resets.
    is_import: bool,
}

impl ReceivedPage {
    fn of(page: SnapshotPage, is_import: bool) -> Self {
        let SnapshotPage { vector, from, to, buckets, entries, lost } = page;
        let all = rows::all_cells();
        let range = from.max(all.start)..to.unwrap_or_else(|| all.end.clone()).min(all.end);
        let versions = entries.iter().flat_map(|(_, _, cell)| cell.live.values());
        let hlc = versions.map(|version| version.hlc).max().unwrap_or_default();
        let cells = entries.into_iter();
        let cells = cells.map(|entry| (rows::cell_key(&entry.0, &entry.1), entry)).collect();
        Self { vector, range, buckets, cells, lost, hlc, is_import }
    }

    /// Returns the position at which its merge begins.
    pub(super) fn start(&self) -> Bytes {
        self.range.start.clone()
    }

    /// Merges the page from a position on into a batch; returns the position at which to continue.
    pub(crate) fn merge_into(
        &self,
        batch: &mut CommitBatch,
        from: &Bytes,
    ) -> Result<Option<Bytes>, ReadError> {
        let writes = &batch.writes;
        let mine = writes.part(&(from.clone()..self.range.end.clone()), MERGE)?;
        let mut up_to = mine.next.unwrap_or_else(|| self.range.end.clone());
        let mine: BTreeMap<Bytes, Bytes> = mine.rows.into_iter().collect();
        let here = || (Bound::Included(from.clone()), Bound::Excluded(up_to.clone()));
        let theirs = if *from < up_to { Some(self.cells.range(here())) } else { None };
        let theirs = theirs.into_iter().flatten().map(|(row, _)| row);
        let positions: BTreeSet<Bytes> = mine.keys().chain(theirs).cloned().collect();
        let mut merge = MergedCells { vector: self.vector.clone(), ..MergedCells::default() };
        let mut bytes = 0;
        for row in positions {
            let before = mine.get(&row);
            let Some((key, field, cell)) = self.merged(&batch.writes.head.vector, &row, before)?
            else {
                continue;
            };
            bytes += row.len() + before.map_or(64, Bytes::len);
            bytes += cell.as_ref().map_or(0, |cell| cell.encode().len());
            merge.cells.push((key, field, cell));
            if bytes >= SNAPSHOT_PAGE_BYTES {
                up_to = after(&row);
                break;
            }
        }
        // All losses go into the first step, so that none follows its cell.
        if *from <= self.range.start {
            for lost in &self.lost {
                let known = batch.writes.find_loss(&lost.key, &lost.field, lost.dot)?;
                if known.is_none_or(|known| lost.swept && known.swept_by.is_none()) {
                    merge.lost.push(lost.clone());
                }
            }
        }
        if !merge.cells.is_empty() || !merge.lost.is_empty() {
            let before = batch.writes.head.vector.clone();
            batch.record(&Record::Merge(merge))?;
            let vector = &batch.writes.head.vector;
            assert!(*vector == before, "a page of rows moves the vector from {before} to {vector}");
            assert!(
                vector.includes(&self.vector) || batch.writes.is_syncing(),
                "rows of {} are taken for complete at {vector}",
                self.vector
            );
        }
        Ok((up_to < self.range.end).then_some(up_to))
    }

    /// Returns the cell of a row after the merge; `None` if nothing changes.
    #[allow(clippy::type_complexity, reason = "the parts of a merge, as its record lists them")]
    fn merged(
        &self,
        vector: &Vector,
        row: &Bytes,
        before: Option<&Bytes>,
    ) -> Result<Option<(Bytes, Field, Option<Cell>)>, ReadError> {
        let theirs = self.cells.get(row);
        let (key, field, mine) = match (before, theirs) {
            (Some(before), _) => {
                let (key, field, cell) = decode_cell(row, before)?;
                (key, field, Some(cell))
            }
            (None, Some((key, field, _))) => (key.clone(), field.clone(), None),
            (None, None) => return Ok(None),
        };
        if !is_wanted(self.buckets.as_ref(), &key) {
            return Ok(None);
        }
        let mut theirs = theirs.map(|(_, _, cell)| cell.clone());
        if let Some(mine) = mine.as_ref().filter(|_| self.is_import) {
            theirs = mine.lend_resets(theirs);
        }
        let merged = merge_cell(mine.clone(), vector, theirs, &self.vector);
        Ok((merged != mine).then_some((key, field, merged)))
    }
}
