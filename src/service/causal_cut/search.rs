//! One round of the search for a causal cut: finds the entries that a snapshot position lacks for whole transactions.
//!
//! A snapshot position (one log index for each group) can fall between the steps of a two-phase commit: the intents of
//! the participants, the decision of the primary group, and the finishes of the participants. Decisions and finishes
//! leave control records in the change history. The search reads the records after the position, and looks for links
//! back into it:
//!
//! ```text
//! record after the position   within the position           result
//! decision                    one of its finishes           the decision is needed
//! finish                      its decision, not its intent  the intent is needed
//! finish                      its decision and its intent   a late finish: its writes belong to the cut
//! ```
//!
//! Where the history cannot tell, the entry counts as needed. The caller repeats the round with the needed entries
//! added, until there are none.
//!
//! Reading each group up to the present would cost more the older the position is. But the records also order entries
//! across logs (happens-before): a decision follows its intents, and a finish follows its decision. After a resharding,
//! a child group follows its parents.
//!
//! Invariant: once an entry of a group is known to follow the whole position, and all intents up to that entry have
//! ended, no later record of the group links into the position. Reading of that group stops there. Without such an
//! entry it goes on to the present.

use futures_util::future::try_join_all;

use super::limits::{CONTROL_PAGE_BYTES, CONTROL_PAGES_MAX};
use super::lineage::{SlotOwners, Span, origin, raised};
use super::{CausalCut, is_txn_control_record, txn_control_record};
use crate::ServiceError;
use crate::cursor::SnapshotPosition;
use crate::replica_read::{
    ChangesQuery, ReplicaReadError, ReplicaReader, read_changes, scan_error,
};
use tetrarch_model::control_record::{DecidedPart, TxnControlRecord, control_rows};
use tetrarch_model::{GroupId, NamespaceId, Slot};
use tetrarch_placement::Catalog;
use tetrarch_runtime::Instant;

/// One pass over the control records after the snapshot position `from`.
pub(super) struct Search<'a> {
    reader: &'a dyn ReplicaReader,
    catalog: &'a Catalog,
    namespace: NamespaceId,
    from: &'a SnapshotPosition,
    deadline: Instant,
    owners: SlotOwners,
    readings: Vec<Reading>,
    /// The last entry of each group that `from` lacks and depends on.
    needed: SnapshotPosition,
    late: Vec<(GroupId, u64)>,
}

/// The progress of the search in one group.
struct Reading {
    span: Span,
    /// The index up to which the control records were read.
    read: u64,
    /// All intents of this group up to this index were finished or aborted by the entries up to `read`.
    ended: u64,
    /// For each group of the snapshot position, in order: the lowest index in this group that is known to be at or
    /// after (happens-before) the entry that the position names for that group; `u64::MAX` while none is known.
    follows: Vec<u64>,
}

impl Reading {
    /// Begins to read the entries of a group that follow the snapshot position `from`.
    fn begin(span: Span, from: &SnapshotPosition) -> Self {
        // At first, a group is known to follow only its own entry of the position.
        let follows = from
            .keys()
            .map(|group| if *group == span.group { span.after } else { u64::MAX })
            .collect();
        // A child begins without intents.
        let ended = if from.contains_key(&span.group) { 0 } else { span.after };
        Self { span, read: span.after, ended, follows }
    }

    fn is_done(&self) -> bool {
        self.read >= self.span.up_to || self.follows.iter().all(|index| *index <= self.ended)
    }
}

/// An entry in the log of a group.
#[derive(Clone, Copy)]
struct LogEntry {
    group: GroupId,
    index: u64,
}

/// Successive control records of a group, with their indexes.
struct Page {
    group: GroupId,
    records: Vec<(u64, TxnControlRecord)>,
    up_to: u64,
}

impl<'a> Search<'a> {
    pub(super) fn new(
        reader: &'a dyn ReplicaReader,
        catalog: &'a Catalog,
        namespace: NamespaceId,
        from: &'a SnapshotPosition,
        deadline: Instant,
    ) -> Self {
        let groups: Vec<GroupId> = from.keys().copied().collect();
        let owners = SlotOwners::of(catalog, &groups);
        Self {
            reader,
            catalog,
            namespace,
            from,
            deadline,
            owners,
            readings: Vec::new(),
            needed: SnapshotPosition::new(),
            late: Vec::new(),
        }
    }

    /// Reads a page of each group in turn, since each learns from the others where it may stop.
    pub(super) async fn run(mut self, spans: Vec<Span>) -> Result<CausalCut, ServiceError> {
        for span in spans {
            self.readings.push(Reading::begin(span, self.from));
        }
        loop {
            let unread = self.unread();
            if unread.is_empty() {
                self.late.sort_unstable();
                let at = raised(self.catalog, self.from, &self.needed);
                return Ok(CausalCut { at, late: self.late });
            }
            for spans in unread.chunks(CONTROL_PAGES_MAX) {
                for page in self.pages(spans).await.map_err(scan_error)? {
                    self.find_links(&page).await.map_err(scan_error)?;
                    self.note_order(&page);
                }
                // A local replica answers without waiting.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Notes that child groups follow their parents, and returns the unread entries that may still matter.
    fn unread(&mut self) -> Vec<Span> {
        let catalog = self.catalog;
        for past in &catalog.resharding.lineage {
            for (child, (_, start)) in &past.children {
                for (parent, (_, seal)) in &past.parents {
                    let last_of_parent = LogEntry { group: *parent, index: *seal };
                    let first_of_child = LogEntry { group: *child, index: *start };
                    self.order(last_of_parent, first_of_child);
                }
            }
        }
        let open = self.readings.iter().filter(|reading| !reading.is_done());
        open.map(|reading| Span { after: reading.read, ..reading.span }).collect()
    }

    async fn pages(&self, spans: &[Span]) -> Result<Vec<Page>, ReplicaReadError> {
        let reads: Vec<_> =
            spans.iter().map(|span| self.page(span.group, span.after, span.up_to)).collect();
        try_join_all(reads).await
    }

    async fn page(&self, group: GroupId, after: u64, up_to: u64) -> Result<Page, ReplicaReadError> {
        let (from, to) = control_rows(self.namespace);
        let bytes_max = CONTROL_PAGE_BYTES;
        let query = ChangesQuery { after, from, to, bytes_max, at_least: up_to, wait_ms: 0 };
        let found = read_changes(self.reader, group, query, self.deadline).await?;
        let mut records = Vec::new();
        for change in &found.changes {
            if change.index > up_to || !is_txn_control_record(change) {
                continue;
            }
            let record = txn_control_record(change)
                .map_err(|error| ReplicaReadError::Broken { group, reason: error.to_string() })?;
            records.push((change.index, record));
        }
        Ok(Page { group, records, up_to: found.upto.min(up_to) })
    }

    /// Notes the late finishes in a page, and the last entry of its group that the snapshot position lacks and needs.
    async fn find_links(&mut self, page: &Page) -> Result<(), ReplicaReadError> {
        // The last needed decision spares the reads for all earlier ones.
        for (index, record) in page.records.iter().rev() {
            match record {
                TxnControlRecord::Finished {
                    primary,
                    intent,
                    decided_at: Some(at),
                    is_recorded: true,
                    ..
                } => {
                    if self.within(*primary, *at).is_none() {
                        continue;
                    }
                    let has_intent = self.from.get(&page.group).is_some_and(|at| at >= intent);
                    if has_intent {
                        self.late.push((page.group, *index));
                    } else {
                        self.need(page.group, *intent);
                    }
                }
                // The history lacks a part of this transaction, or its link.
                TxnControlRecord::Finished { .. } => self.need(page.group, *index),
                TxnControlRecord::Decided { parts, .. } => {
                    for part in parts {
                        let is_needed =
                            self.needed.get(&page.group).is_some_and(|last| last >= index);
                        if !is_needed && self.may_have_finish(*part).await? {
                            self.need(page.group, *index);
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn need(&mut self, group: GroupId, index: u64) {
        let needed = self.needed.entry(group).or_default();
        *needed = index.max(*needed);
    }

    /// Returns the group of a slot and its index in the snapshot position, if the position includes entry `index` of
    /// the slot.
    fn within(&self, slot: Slot, index: u64) -> Option<(GroupId, u64)> {
        let group = self.owners.group(slot)?;
        let at = *self.from.get(&group)?;
        (at >= index).then_some((group, at))
    }

    /// Returns whether the snapshot position includes a finish of these intents, or the history no longer tells.
    async fn may_have_finish(&self, part: DecidedPart) -> Result<bool, ReplicaReadError> {
        let Some((group, up_to)) = self.within(part.slot, part.intent) else { return Ok(false) };
        let child = origin(self.catalog, group).and_then(|past| past.children.get(&group));
        if child.is_some_and(|(_, start)| part.intent <= *start) {
            // A parent is sealed without intents.
            return Ok(true);
        }
        let mut after = part.intent;
        while after < up_to {
            let page = match self.page(group, after, up_to).await {
                Err(ReplicaReadError::Gone { .. }) => return Ok(true),
                page => page?,
            };
            if page.records.iter().any(|(_, record)| shows_end_of(record, part.intent)) {
                return Ok(true);
            }
            after = page.up_to;
        }
        Ok(false)
    }

    /// Notes what a page shows of the order of the logs.
    fn note_order(&mut self, page: &Page) {
        for (index, record) in &page.records {
            let later = LogEntry { group: page.group, index: *index };
            match record {
                TxnControlRecord::Decided { parts, .. } => {
                    for part in parts {
                        self.order_after(part.slot, part.intent, later);
                    }
                }
                TxnControlRecord::Finished { primary, decided_at: Some(at), .. } => {
                    self.order_after(*primary, *at, later);
                }
                TxnControlRecord::Finished { .. } => {}
            }
        }
        let reading = self.readings.iter_mut().find(|reading| reading.span.group == page.group);
        if let Some(reading) = reading {
            let ended =
                page.records.last().map_or(0, |(_, record)| record.open_from().saturating_sub(1));
            reading.read = page.up_to;
            reading.ended = reading.ended.max(ended);
        }
    }

    /// Notes that `later` happened after entry `index` of the group that then had a slot.
    fn order_after(&mut self, slot: Slot, index: u64, later: LogEntry) {
        let span =
            self.readings.iter().map(|reading| reading.span).find(|span| {
                span.slots.contains(slot) && (span.after..=span.up_to).contains(&index)
            });
        if let Some(span) = span {
            self.order(LogEntry { group: span.group, index }, later);
        }
    }

    /// Notes that `later` happened after `earlier`, an entry of another group, and so after all that precedes
    /// `earlier`.
    fn order(&mut self, earlier: LogEntry, later: LogEntry) {
        let Some(source) = self.position_of_reading(earlier.group) else { return };
        let Some(target) = self.position_of_reading(later.group) else { return };
        let Ok([source, target]) = self.readings.get_disjoint_mut([source, target]) else { return };
        for (in_source, in_target) in source.follows.iter().zip(&mut target.follows) {
            if *in_source <= earlier.index {
                *in_target = later.index.min(*in_target);
            }
        }
    }

    fn position_of_reading(&self, group: GroupId) -> Option<usize> {
        self.readings.iter().position(|reading| reading.span.group == group)
    }
}

/// Returns whether a control record finishes the intent with this index, or shows that it is no longer open.
fn shows_end_of(record: &TxnControlRecord, index: u64) -> bool {
    record.open_from() > index
        || matches!(record, TxnControlRecord::Finished { intent, .. } if *intent == index)
}
