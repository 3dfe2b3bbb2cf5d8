//! Writes an export file.
//!
//! Promises: the file contains only what is flushed and applied (rule R4). It contains operations
//! if the receiver has some of the writes and the log reaches back to them (R2). Otherwise it contains rows, which
//! unlike the log have no deleted or overwritten values. All rows are of one
//! moment, that of a checkpoint: no operations follow them that could cover versions of a later one,
//! and versions that no vector covers can never be removed. The writer holds one batch or page in
//! memory, and keeps no part of the log from being trimmed. If that happens, the file ends without its
//! end section, and the next one contains rows.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::format::{ExportHeader, ExportWriter, NamespaceOrigin, PADDING, START};
use crate::legacy::export_naming::proven_since;
use crate::limits::SNAPSHOT_PAGE_BYTES;
use crate::shard::Shard;
use crate::shard::request_sync::RequestPage;
use crate::shard::types::{LogUnavailable, ReadError, SnapshotPage, SyncHeads};
use crate::stream::limits::STREAM_BATCH_BYTES;
use tetrarch_model::eventual::{Head, Vector, rows};
use tetrarch_storage::state::CheckpointRows;

/// What an export file is to contain.
#[derive(Clone, Debug, Default)]
pub struct ExportRequest {
    /// What the receiver has already.
    pub since: Vector,
    /// Whether a file of rows has the idempotency records of its writes. Release 0.6.0 cannot read these.
    pub has_requests: bool,
}

/// An export file that is being written.
pub struct NamespaceExport {
    shard: Shard,
    since: Vector,
    has_requests: bool,
    vector: Vector,
    /// Bytes that are encoded and not yet returned.
    ready: VecDeque<Bytes>,
    /// What is left to write; `None` after the end.
    remaining: Option<RemainingExport>,
}

enum RemainingExport {
    /// The operations in this range of the log.
    Ops { writer: ExportWriter, from: u64, to: u64 },
    /// All rows, with this header.
    AllRows { head: Box<ExportHeader> },
    /// The rows from here on.
    Rows { writer: ExportWriter, rows: Arc<FrozenRows>, from: Bytes },
    /// The idempotency records from here on.
    Requests { writer: ExportWriter, rows: Arc<FrozenRows>, from: Option<Bytes> },
    /// The end section.
    End { writer: ExportWriter },
}

/// The rows of a shard at one moment.
struct FrozenRows {
    rows: CheckpointRows,
    head: Head,
}

impl FrozenRows {
    fn of(shard: &Shard) -> Result<Self, ReadError> {
        let rows = shard.rows_of_now()?;
        let head = rows.get(rows::HEAD_KEY)?;
        let head =
            head.ok_or_else(|| ReadError { reason: "its head row is missing".to_owned() })?;
        Ok(Self { head: Head::decode(&head)?, rows })
    }

    fn page(&self, from: Option<Bytes>) -> Result<SnapshotPage, ReadError> {
        SnapshotPage::read(&self.rows, &self.head.vector, from, None, SNAPSHOT_PAGE_BYTES)
    }
}

impl fmt::Debug for NamespaceExport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NamespaceExport").field("shard", &self.shard).finish_non_exhaustive()
    }
}

impl NamespaceExport {
    /// The first bytes of every file. While the rows are copied, a response may send them one by one.
    pub const START: [u8; 8] = START;

    /// A byte that may follow them any number of times, once the upgrade from release 0.6.0 is finalized.
    pub const PADDING: u8 = PADDING;

    /// Begins an export of what the shard has and the receiver lacks. Blocks.
    pub fn begin(shard: Shard, name: &str, cluster: u64, request: ExportRequest) -> Self {
        let vector = shard.vector();
        let writes = Vector::default().missing(&vector);
        // A shard without writes has no head row to export.
        let is_full =
            writes > 0 && proven_since(&shard, request.since.clone()).missing(&vector) == writes;
        Self::begin_as(shard, name, cluster, request, !is_full)
    }

    /// Begins an export, which has rows unless `may_use_log`.
    pub(crate) fn begin_as(
        shard: Shard,
        name: &str,
        cluster: u64,
        request: ExportRequest,
        may_use_log: bool,
    ) -> Self {
        let ExportRequest { since, has_requests } = request;
        let since = proven_since(&shard, since);
        let vector = (*shard.vector()).clone();
        let head = ExportHeader {
            namespace: name.to_owned(),
            origin: NamespaceOrigin { cluster, namespace: shard.namespace() },
            data_type: shard.data_type(),
            source: shard.actor(),
            since: Vector::default(),
            vector: vector.clone(),
            rows: None,
        };
        let mut ready = VecDeque::new();
        let from = shard.first_missing_entry(&since).filter(|_| may_use_log);
        let remaining = match from {
            Some(from) => {
                // All that the vector covers is in the log by now.
                let to = shard.log_tail();
                let (writer, begin) =
                    ExportWriter::begin(ExportHeader { since: since.clone(), ..head });
                ready.push_back(begin);
                RemainingExport::Ops { writer, from, to }
            }
            None => RemainingExport::AllRows { head: Box::new(head) },
        };
        Self { shard, since, has_requests, vector, ready, remaining: Some(remaining) }
    }

    /// Returns what a replica has, at least, after it has imported the whole file.
    pub const fn vector(&self) -> &Vector {
        &self.vector
    }

    /// Returns whether the file contains rows.
    #[cfg(test)]
    pub(crate) const fn is_rows(&self) -> bool {
        matches!(
            self.remaining,
            Some(RemainingExport::AllRows { .. } | RemainingExport::Rows { .. })
        )
    }

    /// Returns the next bytes; `None` after the end.
    ///
    /// # Errors
    ///
    /// When the log or the rows cannot be read. The file then has no end section.
    pub async fn next(&mut self) -> Result<Option<Bytes>, LogUnavailable> {
        if let Some(ready) = self.ready.pop_front() {
            return Ok(Some(ready));
        }
        match self.remaining.take() {
            None => Ok(None),
            Some(RemainingExport::Ops { mut writer, from, to }) if from <= to => {
                let (ops, next) = self.read(from, to).await?;
                if ops.is_empty() {
                    return Ok(Some(writer.end()));
                }
                let bytes = writer.ops(&ops);
                self.remaining = Some(RemainingExport::Ops { writer, from: next, to });
                Ok(Some(bytes))
            }
            Some(RemainingExport::AllRows { head }) => {
                let shard = self.shard.clone();
                let rows = self.shard.tasks().blocking(move || FrozenRows::of(&shard)).await?;
                let Head { vector, stability_acks, hlc, .. } = rows.head.clone();
                self.assert_is_covered_by(&vector);
                let heads = Some(Box::new(SyncHeads { stability_acks, hlc }));
                let (writer, begin) =
                    ExportWriter::begin(ExportHeader { vector, rows: heads, ..*head });
                self.ready.push_back(begin);
                self.page(writer, Arc::new(rows), None).await?;
                Ok(self.ready.pop_front())
            }
            Some(RemainingExport::Rows { writer, rows, from }) => {
                self.page(writer, rows, Some(from)).await?;
                Ok(self.ready.pop_front())
            }
            Some(RemainingExport::Requests { mut writer, rows, from }) => {
                let (read, has) = (Arc::clone(&rows), self.since.clone());
                let read_page = move || RequestPage::read(&read.rows, from, &has);
                let RequestPage { requests, next } = self.shard.tasks().blocking(read_page).await?;
                let bytes = writer.requests(requests);
                self.remaining = Some(match next {
                    Some(_) => RemainingExport::Requests { writer, rows, from: next },
                    None => RemainingExport::End { writer },
                });
                Ok(Some(bytes))
            }
            Some(RemainingExport::Ops { writer, .. } | RemainingExport::End { writer }) => {
                Ok(Some(writer.end()))
            }
        }
    }

    /// Panics if the rows lack a write that [`Self::vector`] has promised: a backup would never ask for it again.
    fn assert_is_covered_by(&self, of_rows: &Vector) {
        let promised = &self.vector;
        assert!(of_rows.includes(promised), "an export of {promised} has the rows of {of_rows}");
    }

    /// Encodes the page of rows that begins at `from`.
    async fn page(
        &mut self,
        mut writer: ExportWriter,
        rows: Arc<FrozenRows>,
        from: Option<Bytes>,
    ) -> Result<(), ReadError> {
        let read = Arc::clone(&rows);
        let page = self.shard.tasks().blocking(move || read.page(from)).await?;
        let next = page.to.clone();
        self.ready.push_back(writer.page(page));
        self.remaining = Some(match next {
            Some(from) => RemainingExport::Rows { writer, rows, from },
            None if self.has_requests => RemainingExport::Requests { writer, rows, from: None },
            None => RemainingExport::End { writer },
        });
        Ok(())
    }

    /// Returns the next operations that the receiver lacks, and the log index at which to continue.
    async fn read(&self, mut from: u64, to: u64) -> Result<(Vec<Bytes>, u64), LogUnavailable> {
        loop {
            let part = self.shard.read_ops(from, STREAM_BATCH_BYTES)?;
            if part.next <= from {
                return Err(LogUnavailable::Trimmed);
            }
            let next = part.next;
            let lacking = part.ops.into_iter().filter(|op| !self.since.covers(op.dot));
            let ops: Vec<Bytes> = lacking.map(|op| op.bytes).collect();
            // An empty result means that nothing is left.
            if !ops.is_empty() || next > to {
                return Ok((ops, next));
            }
            from = next;
            // Much of the log may be skipped; other tasks need the thread, too.
            tokio::task::yield_now().await;
        }
    }
}
