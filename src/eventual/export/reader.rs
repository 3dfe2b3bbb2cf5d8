//! Imports an export file.
//!
//! Promises: a file that does not fit the namespace is refused before any of it is applied. If a
//! file turns out to be damaged or cut off, what was applied before stays, and is correct:
//! operations count, and rows are older content that the vector does not claim (rule R1). No other
//! state sync runs during an import of rows (R7). Relies on the format to detect sections that do
//! not belong together.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};

use super::checks::ImportRules;
use super::forgotten::revived_counters;
use super::format::{
    ExportFormatError, ExportHeader, ExportReader, ExportSection, Frame, NamespaceOrigin,
};
use crate::legacy::export_naming::{self, ImportOptions, NameConflict};
use crate::limits::{
    EXPORT_RATE_MIN, EXPORT_STALL_MAX, EXPORT_TURN_MAX, SECTION_DECODED_BYTES_FIRST,
    SECTION_DECODED_BYTES_MAX,
};
use crate::shard::state_sync::LossesFirst;
use crate::shard::types::{ShardStopped, SnapshotPage};
use crate::stream::namespace_sync::{NamespaceSync, StateSyncGuard};
use crate::stream::rate_limit::time_of;
use tetrarch_model::eventual::{DataType, Member, Renaming, StabilityAck, Vector};
use tetrarch_runtime::Instant;

/// The result of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportSummary {
    /// Operations that were new here.
    pub applied: u64,
    /// Operations that were already known.
    pub known: u64,
    /// Operations that wait for others, or for the time of their timestamps.
    pub waiting: u64,
    /// Pages of rows.
    pub pages: u64,
    /// What this replica has now.
    pub vector: Arc<Vector>,
}

/// Why an import was refused or aborted.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub struct ImportError {
    /// The reason.
    pub why: ImportErrorKind,
    /// Whether a part of the file was applied before.
    pub partially_applied: bool,
}

/// The reasons for which an import fails.
#[derive(Debug, thiserror::Error)]
pub enum ImportErrorKind {
    /// The file cannot be read.
    #[error(transparent)]
    Damaged(#[from] ExportFormatError),
    /// The file is of another data type.
    #[error("it is an export of a namespace of type {theirs:?}, and this one is of type {ours:?}")]
    Type {
        /// The type of the file.
        theirs: DataType,
        /// The type of the namespace.
        ours: DataType,
    },
    /// A merge would drop or double writes.
    #[error(transparent)]
    Names(#[from] NameConflict),
    /// An addition to this key includes others that were deleted here.
    #[error(
        "it has an addition to {0:?} that its node lost by going back to a copy of its data directory. That counter \
         was deleted since, and the node's deleted additions would count again. To accept that, import it with same=1 \
         (`tetrarch ns import --same-source`), and then correct the counters that the importing node logs"
    )]
    Revives(String),
    /// Writes before the file's first one are missing here.
    #[error(
        "it begins after {missing} writes that this node lacks: import an earlier file first, \
             or write one that begins earlier"
    )]
    Gap {
        /// The number of missing writes.
        missing: u64,
    },
    /// This node accepts operations of the namespace only over its link.
    #[error("this node is a read replica of the namespace")]
    Reader,
    /// Too many operations would have to wait.
    #[error("too many of its writes would have to wait for others or for their time")]
    Full,
    /// Another state sync is running.
    #[error("another state sync of the namespace is under way")]
    Busy,
    /// The file did not arrive completely.
    #[error("it did not arrive completely: {0}")]
    Body(String),
    /// The shard has stopped.
    #[error(transparent)]
    Stop(#[from] ShardStopped),
    /// The file deletes keys, which its client may not do.
    #[error(
        "it deletes keys, or removes expired ones, which needs the permission `delete` for the namespace: an \
         administrator can grant it with a role"
    )]
    Deletes,
    /// A key or a value is longer than the namespace permits.
    #[error(
        "it has a {what} of {bytes} bytes, and the limit of the namespace is {max}: raise it with \
         `tetrarch ns set --{what}-bytes`"
    )]
    TooLarge {
        /// Which of them.
        what: &'static str,
        /// Its length in bytes.
        bytes: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// The namespace has reached its quota or a ceiling.
    #[error(
        "the namespace has reached its quota or a ceiling, as `tetrarch cluster health` shows: delete keys, or \
         raise that limit"
    )]
    Quota,
    /// The node has no memory for a section.
    #[error("{0}")]
    NoMemory(String),
}

/// Imports an export file, piece by piece as it arrives.
///
/// # Errors
///
/// See [`ImportErrorKind`]; what was applied before an error stays.
pub async fn import(
    sync: &NamespaceSync,
    cluster: u64,
    options: ImportOptions,
    pieces: impl Stream<Item = Result<Bytes, String>> + Unpin,
) -> Result<ImportSummary, ImportError> {
    import_within(sync, cluster, options, pieces, Unlimited).await
}

/// The client of an import: what it may do, and its memory.
pub trait ImportClient {
    /// Returns what it may do now.
    fn rules(&self) -> ImportRules;

    /// Waits for so much memory, in place of what it has. The error is the reason why there is none.
    fn reserve(&mut self, bytes: usize) -> impl Future<Output = Result<(), String>> + Send;
}

struct Unlimited;

impl ImportClient for Unlimited {
    fn rules(&self) -> ImportRules {
        ImportRules { may_delete: true, quota: None }
    }

    async fn reserve(&mut self, _bytes: usize) -> Result<(), String> {
        Ok(())
    }
}

/// Imports an export file as [`import`] does, within the rules and the memory of a client.
///
/// # Errors
///
/// See [`ImportErrorKind`]; what was applied before an error stays.
pub async fn import_within(
    sync: &NamespaceSync,
    cluster: u64,
    options: ImportOptions,
    mut pieces: impl Stream<Item = Result<Bytes, String>> + Unpin,
    mut client: impl ImportClient,
) -> Result<ImportSummary, ImportError> {
    let mut importer = Importer {
        sync,
        cluster,
        options,
        stability_acks: sync.shard.heads().stability_acks,
        has_head: false,
        undecided: None,
        renaming: None,
        source: None,
        summary: ImportSummary::default(),
        partly: false,
        rows: None,
        decoded_bytes_max: SECTION_DECODED_BYTES_FIRST,
    };
    match importer.all(&mut pieces, &mut client).await {
        Ok(()) => Ok(ImportSummary { vector: sync.shard.vector(), ..importer.summary }),
        Err(why) => Err(ImportError { why, partially_applied: importer.partly }),
    }
}

struct Importer<'a> {
    sync: &'a NamespaceSync,
    cluster: u64,
    options: ImportOptions,
    /// The newest acks before the import, which may bring others.
    stability_acks: BTreeMap<Member, StabilityAck>,
    has_head: bool,
    /// The header, while the dots of the writes depend on the next section.
    undecided: Option<Box<ExportHeader>>,
    /// The new dots of the writes, if they need any.
    renaming: Option<Renaming>,
    /// The origin and the vector of writes that keep their dots.
    source: Option<(NamespaceOrigin, Vector)>,
    summary: ImportSummary,
    partly: bool,
    rows: Option<RowImport<'a>>,
    /// The memory for the lists and maps of a section.
    decoded_bytes_max: usize,
}

/// An import of rows that is running.
struct RowImport<'a> {
    head: Box<ExportHeader>,
    /// Where the next page begins; `None` before the first.
    next: Option<Bytes>,
    pages: LossesFirst,
    under_way: StateSyncGuard<'a>,
    turn: tokio::sync::SemaphorePermit<'a>,
    whole: bool,
}

impl Importer<'_> {
    async fn all(
        &mut self,
        pieces: &mut (impl Stream<Item = Result<Bytes, String>> + Unpin),
        client: &mut impl ImportClient,
    ) -> Result<(), ImportErrorKind> {
        if self.sync.shard.settings().is_reader {
            return Err(ImportErrorKind::Reader);
        }
        let mut reader = ExportReader::new();
        let mut since = self.sync.env.clock.now();
        while let Some(piece) = self.piece(pieces, reader.held(), since).await? {
            reader.push(&piece);
            while let Some(frame) = reader.next_frame()? {
                let section = self.decode(&mut reader, frame, client).await?;
                self.part(section, client.rules()).await?;
                since = self.sync.env.clock.now();
            }
            self.reserve(reader.announced(), client).await?;
        }
        reader.finish()?;
        if let Some((origin, vector)) = self.source.take() {
            self.sync.merged_sources.insert(origin, vector);
        }
        Ok(())
    }

    /// Reserves the memory of a section: its bytes, as much for the values in its decoded form, and its lists and maps.
    async fn reserve(
        &self,
        section_bytes: usize,
        client: &mut impl ImportClient,
    ) -> Result<(), ImportErrorKind> {
        let decoded_bytes = if section_bytes == 0 { 0 } else { self.decoded_bytes_max };
        client.reserve(2 * section_bytes + decoded_bytes).await.map_err(ImportErrorKind::NoMemory)
    }

    /// Decodes a section, and reserves more memory until that is enough.
    async fn decode(
        &mut self,
        reader: &mut ExportReader,
        frame: Frame,
        client: &mut impl ImportClient,
    ) -> Result<ExportSection, ImportErrorKind> {
        loop {
            match reader.decode(&frame, self.decoded_bytes_max) {
                Err(ExportFormatError::NeedsMemory)
                    if self.decoded_bytes_max < SECTION_DECODED_BYTES_MAX =>
                {
                    self.decoded_bytes_max *= 2;
                    self.reserve(frame.body.len(), client).await?;
                }
                decoded => return Ok(decoded?),
            }
        }
    }

    /// Returns the next piece. An import of rows keeps all others waiting, so each of its sections
    /// must arrive in a time that depends on the bytes received.
    async fn piece(
        &self,
        pieces: &mut (impl Stream<Item = Result<Bytes, String>> + Unpin),
        held: usize,
        since: Instant,
    ) -> Result<Option<Bytes>, ImportErrorKind> {
        let next = pieces.next();
        let piece = if self.rows.is_some() {
            let end = since + EXPORT_STALL_MAX + time_of(held, EXPORT_RATE_MIN);
            let remaining = end.since(self.sync.env.clock.now());
            let slow = || format!("rows arrived at less than {EXPORT_RATE_MIN} bytes per second");
            let piece = tokio::time::timeout(remaining, next).await;
            piece.map_err(|_late| ImportErrorKind::Body(slow()))?
        } else {
            next.await
        };
        piece.transpose().map_err(ImportErrorKind::Body)
    }

    async fn part(
        &mut self,
        section: ExportSection,
        rules: ImportRules,
    ) -> Result<(), ImportErrorKind> {
        const ORDER: ImportErrorKind =
            ImportErrorKind::Damaged(ExportFormatError::Broken("its sections are out of order"));
        let shard = &self.sync.shard;
        if let Some(head) = self.undecided.take() {
            let sources = &self.sync.merged_sources;
            let naming =
                export_naming::by_content(shard, &head, &section, sources, self.options).await;
            self.renaming =
                naming.map_err(|error| ShardStopped { reason: error.to_string() })??;
            self.begin(head).await?;
        }
        self.check_counters(&section).await?;
        match (section, self.has_head) {
            (ExportSection::Head(head), false) => {
                self.has_head = true;
                let Some(naming) =
                    export_naming::by_header(shard, self.cluster, &head, self.options)
                else {
                    self.undecided = Some(head);
                    return Ok(());
                };
                self.renaming = naming?;
                self.begin(head).await
            }
            (ExportSection::Ops(mut ops), true) if self.rows.is_none() => {
                if let Some(renaming) = self.renaming {
                    ops.iter_mut().for_each(|op| renaming.op(op));
                }
                rules.check_ops(shard, &ops)?;
                // Set before the call, since it may fail midway.
                let before = std::mem::replace(&mut self.partly, true);
                let imported = self.sync.take_copied(ops).await?.ok_or(ImportErrorKind::Full)?;
                self.partly = before || imported.applied + imported.waiting > 0;
                self.summary.applied += imported.applied;
                self.summary.known += imported.known;
                self.summary.waiting = imported.waiting;
                Ok(())
            }
            (ExportSection::Page(mut page), true) => {
                if let Some(renaming) = self.renaming {
                    page.vector = renaming.vector(std::mem::take(&mut page.vector));
                    page.entries.iter_mut().for_each(|(_, _, cell)| renaming.cell(cell));
                    page.lost.iter_mut().for_each(|lost| renaming.lost(lost));
                }
                rules.check_page(shard, &page).await?;
                self.page(page).await
            }
            (ExportSection::Requests(requests), true) if self.rows.is_some() => {
                // Writes under new dots are not those that a retry could repeat.
                if self.renaming.is_none() && shard.settings().syncs_requests {
                    shard.merge_requests(requests).await?;
                }
                Ok(())
            }
            (ExportSection::End, true) => self.end().await,
            _ => Err(ORDER),
        }
    }

    /// Refuses a section that would count deleted additions again, unless the client accepts that.
    async fn check_counters(&self, section: &ExportSection) -> Result<(), ImportErrorKind> {
        // No ack under new dots confirms a delete of this namespace, so its record is still there.
        if self.renaming.is_some() {
            return Ok(());
        }
        let shard = &self.sync.shard;
        let revived = revived_counters(shard, section, &self.stability_acks).await;
        for key in revived.map_err(|error| ShardStopped { reason: error.reason })? {
            let key = String::from_utf8_lossy_owned(key.into());
            if !self.options.is_same {
                return Err(ImportErrorKind::Revives(key));
            }
            tracing::warn!(
                namespace = %shard.namespace(), ?key,
                "an import may count deleted additions again: check this counter, and correct it by an addition"
            );
        }
        Ok(())
    }

    fn rename(&self, head: &mut ExportHeader) {
        let Some(renaming) = self.renaming else { return };
        head.source = renaming.actor(head.source);
        head.since = renaming.vector(std::mem::take(&mut head.since));
        head.vector = renaming.vector(std::mem::take(&mut head.vector));
        if let Some(rows) = &mut head.rows {
            rows.stability_acks = renaming.acks(std::mem::take(&mut rows.stability_acks));
        }
    }

    async fn begin(&mut self, mut head: Box<ExportHeader>) -> Result<(), ImportErrorKind> {
        self.source = self.renaming.is_none().then(|| (head.origin, head.vector.clone()));
        self.rename(&mut head);
        let shard = &self.sync.shard;
        let (theirs, ours) = (head.data_type, shard.data_type());
        if theirs != ours {
            return Err(ImportErrorKind::Type { theirs, ours });
        }
        if head.rows.is_none() {
            let missing = shard.vector().missing(&head.since);
            return if missing == 0 { Ok(()) } else { Err(ImportErrorKind::Gap { missing }) };
        }
        let turn = tokio::time::timeout(EXPORT_TURN_MAX, self.sync.wait_for_sync_slot()).await;
        let turn = turn.map_err(|_late| ImportErrorKind::Busy)?.ok_or(ImportErrorKind::Busy)?;
        let under_way = self.sync.sync_to(&head.vector).await;
        let pages = LossesFirst::of_import();
        self.rows = Some(RowImport { head, next: None, pages, under_way, turn, whole: false });
        Ok(())
    }

    async fn page(&mut self, page: Box<SnapshotPage>) -> Result<(), ImportErrorKind> {
        let wrong = |what| Err(ImportErrorKind::Damaged(ExportFormatError::Broken(what)));
        let Some(rows) = self.rows.as_mut() else { return wrong("its header names no rows") };
        let is_first = self.summary.pages == 0;
        let fits = match &rows.next {
            _ if rows.whole || page.buckets.is_some() => false,
            None => is_first && page.is_first() && page.vector == rows.head.vector,
            Some(next) => *next == page.from,
        };
        if !fits {
            return wrong("its pages do not follow one another");
        }
        rows.next = page.to.clone();
        rows.whole = page.to.is_none();
        self.partly |= !page.entries.is_empty() || !page.lost.is_empty();
        self.summary.pages += 1;
        Ok(self.sync.shard.merge(&mut rows.pages, *page).await?)
    }

    async fn end(&mut self) -> Result<(), ImportErrorKind> {
        let Some(rows) = self.rows.take() else { return Ok(()) };
        let ExportHeader { vector, rows: Some(heads), .. } = *rows.head else { return Ok(()) };
        if !rows.whole {
            return Err(ImportErrorKind::Damaged(ExportFormatError::Broken(
                "some of its pages are missing",
            )));
        }
        let before = self.sync.shard.vector();
        self.sync.mark_foreign_actors(vector.0.keys().copied());
        let all = Vector::default().missing(&vector);
        self.summary.applied = before.missing(&vector);
        self.summary.known = all.saturating_sub(self.summary.applied);
        self.partly = true;
        self.sync.shard.finish_state_sync(vector, *heads).await?;
        drop(rows.under_way);
        drop(rows.turn);
        self.sync.apply_ready().await?;
        Ok(())
    }
}
