//! Reads the shards of stopped nodes, and makes one of them the only one of a new cluster.
//!
//! Promises: the rows are those that the node would have after a start, since they are computed by the
//! same code. Merging two shards gives what both nodes would have after they had exchanged everything.
//! Relies on: an [`OfflineLog`], and a state that has the checkpoint of the same directory.

mod salvage;

use bytes::Bytes;

use super::commit_batch::CommitBatch;
use super::open::{load_heads, replay};
use super::request_sync::RequestPage;
use super::row_page::{PageBounds, RowSource};
use super::state_sync::LossesFirst;
use super::types::{LogStart, ReadError, SnapshotPage};
use super::write_batch::{ShardRows, WriteBatch, decode_cell};
use crate::limits::{SHARD_SCAN_ROWS, SNAPSHOT_PAGE_BYTES};
use tetrarch_model::NamespaceId;
use tetrarch_model::eventual::{
    Cell, DataType, Field, KeyContent, KeyView, Member, Record, StateSyncDone, Vector, read, rows,
};
use tetrarch_storage::State;
use tetrarch_storage::checkpoint::Applied;
use tetrarch_storage::log::{Log, OfflineLog};

/// The shard of a namespace as a stopped node has it.
#[derive(Debug)]
pub struct OfflineShard(pub(crate) ShardRows);

impl OfflineShard {
    /// Applies the log to the rows in `state`. `member` is the node with its data directory.
    ///
    /// # Errors
    ///
    /// When the rows are incomplete or cannot be read.
    pub fn open(
        state: &State,
        log: &OfflineLog,
        namespace: NamespaceId,
        data_type: DataType,
        member: Member,
    ) -> Result<Self, ReadError> {
        let group = crate::storage_group_id(namespace);
        let shard_rows = ShardRows { state: state.clone(), group, data_type, member };
        replay(&shard_rows, log)?;
        Ok(Self(shard_rows))
    }

    /// Returns the writes that the node had applied.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub fn vector(&self) -> Result<Vector, ReadError> {
        Ok(load_heads(&self.0)?.0.vector)
    }

    /// Passes the keys with a prefix to `f`, in their order.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    pub fn for_each_key(
        &self,
        prefix: &[u8],
        f: &mut dyn FnMut(&Bytes, &KeyView),
    ) -> Result<(), ReadError> {
        let mut range = rows::prefix_cells(prefix);
        let mut current: Option<(Bytes, Vec<(Field, Cell)>)> = None;
        let mut show = |(key, cells): (Bytes, Vec<(Field, Cell)>)| {
            let view = read(self.0.data_type, &cells);
            if view.content != KeyContent::Missing {
                f(&key, &view);
            }
        };
        let bounds = PageBounds { rows: SHARD_SCAN_ROWS, bytes: SNAPSHOT_PAGE_BYTES };
        loop {
            let page = self.0.part(&range, bounds)?;
            for (row, value) in &page.rows {
                let (key, field, cell) = decode_cell(row, value)?;
                match &mut current {
                    Some((known, cells)) if *known == key => cells.push((field, cell)),
                    _ => {
                        current.replace((key, vec![(field, cell)])).into_iter().for_each(&mut show);
                    }
                }
            }
            let Some(next) = page.next else { break };
            range.start = next;
        }
        current.into_iter().for_each(show);
        Ok(())
    }

    /// Adds everything that another node had.
    ///
    /// # Errors
    ///
    /// When rows cannot be read or written.
    pub fn merge(&self, other: &Self) -> Result<(), ReadError> {
        let (head, local_head) = load_heads(&other.0)?;
        let (mut next, mut pages) = (None, LossesFirst::default());
        loop {
            let page =
                SnapshotPage::read(&other.0, &head.vector, next.take(), None, SNAPSHOT_PAGE_BYTES)?;
            next.clone_from(&page.to);
            for received in pages.order(page) {
                let mut from = Some(received.start());
                while let Some(position) = from {
                    let mut batch = CommitBatch::new(self.new_batch()?, 0, usize::MAX);
                    from = received.merge_into(&mut batch, &position)?;
                    self.commit(batch.writes)?;
                }
            }
            if next.is_none() {
                break;
            }
        }
        self.merge_requests(other)?;
        let mut batch = self.new_batch()?;
        let reached = StateSyncDone {
            vector: head.vector,
            stability_acks: head.stability_acks,
            hlc: head.hlc,
        };
        batch.apply(&Record::Reached(reached))?;
        batch.local_head.partial_sync.join(&local_head.partial_sync);
        self.commit(batch)
    }

    fn merge_requests(&self, other: &Self) -> Result<(), ReadError> {
        let (has, mut from) = (self.vector()?, None);
        loop {
            let RequestPage { requests, next } = RequestPage::read(&other.0, from, &has)?;
            let mut batch = self.new_batch()?;
            batch.apply(&Record::Requests(requests))?;
            self.commit(batch)?;
            from = next;
            if from.is_none() {
                return Ok(());
            }
        }
    }

    /// Makes the shard the only one of a new cluster, with `index` as its last log entry. What state
    /// syncs have brought in part counts as complete, since nobody can send the rest. Returns where the
    /// new log begins.
    ///
    /// # Errors
    ///
    /// When rows cannot be read or written.
    pub fn start_over(&self, index: u64) -> Result<LogStart, ReadError> {
        let mut batch = self.new_batch()?;
        let partial = std::mem::take(&mut batch.local_head.partial_sync);
        batch.head.vector.join(&partial);
        let vector = batch.head.vector.clone();
        self.commit_at(index, batch)?;
        Ok(LogStart { index, vector })
    }

    fn new_batch(&self) -> Result<WriteBatch, ReadError> {
        let (head, local_head) = load_heads(&self.0)?;
        Ok(WriteBatch::new(self.0.clone(), head, local_head))
    }

    fn commit(&self, batch: WriteBatch) -> Result<(), ReadError> {
        self.commit_at(self.0.state.applied_index(self.0.group) + 1, batch)
    }

    fn commit_at(&self, index: u64, batch: WriteBatch) -> Result<(), ReadError> {
        self.0.state.apply(self.0.group, |applying| {
            applying.put_effects(index, batch.seal().effects);
            applying.set_applied(Applied { index, metadata: Bytes::new() });
            Ok(())
        })?;
        Ok(())
    }
}

/// Begins the log of a shard whose rows have everything up to `start`. Durable once the log is closed.
pub fn begin_log(log: &Log, namespace: NamespaceId, start: &LogStart) {
    log.purge(crate::storage_group_id(namespace), start.mark(), Box::new(|_result| {}));
}
