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
    fn is_done(&self) -> bool {
        self.read >= self.span.up_to || self.follows.iter().all(|index| *index <= self.ended)
    }
}

/// Successive control records of a group, with their indexes.
struct Page {
    group: GroupId,
    marks: Vec<(u64, TxnControlRecord)>,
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
        let (readings, needed, late) = (Vec::new(), SnapshotPosition::new(), Vec::new());
        Self { reader, catalog, namespace, from, deadline, owners, readings, needed, late }
    }

    /// Reads a page of each group in turn, since each learns from the others where it may stop.
    pub(super) async fn run(mut self, spans: Vec<Span>) -> Result<CausalCut, ServiceError> {
        for span in spans {
            let own = |group: &GroupId| if *group == span.group { span.after } else { u64::MAX };
            let follows = self.from.keys().map(own).collect();
            // A child begins without intents.
            let ended = if self.from.contains_key(&span.group) { 0 } else { span.after };
            self.readings.push(Reading { span, read: span.after, ended, follows });
        }
        loop {
            let unread = self.unread();
            if unread.is_empty() {
                self.late.sort_unstable();
                let at = raised(self.catalog, self.from, &self.needed);
                return Ok(CausalCut { at, late: self.late });
            }
            for some in unread.chunks(CONTROL_PAGES_MAX) {
                for page in self.pages(some).await.map_err(scan_error)? {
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
                    self.order((*parent, *seal), (*child, *start));
                }
            }
        }
        let open = self.readings.iter().filter(|reading| !reading.is_done());
        open.map(|reading| Span { after: reading.read, ..reading.span }).collect()
    }

    async fn pages(&self, spans: &[Span]) -> Result<Vec<Page>, ReplicaReadError> {
        let reads: Vec<_> =
            spans.iter().map(|it| self.page(it.group, it.after, it.up_to)).collect();
        try_join_all(reads).await
    }

    async fn page(&self, group: GroupId, after: u64, up_to: u64) -> Result<Page, ReplicaReadError> {
        let ((from, to), bytes_max) = (control_rows(self.namespace), CONTROL_PAGE_BYTES);
        let query = ChangesQuery { after, from, to, bytes_max, at_least: up_to, wait_ms: 0 };
        let found = read_changes(self.reader, group, query, self.deadline).await?;
        let mut marks = Vec::new();
        for change in
            found.changes.iter().filter(|it| it.index <= up_to && is_txn_control_record(it))
        {
            let mark = txn_control_record(change)
                .map_err(|error| ReplicaReadError::Broken { group, reason: error.to_string() })?;
            marks.push((change.index, mark));
        }
        Ok(Page { group, marks, up_to: found.upto.min(up_to) })
    }

    /// Notes the late finishes in a page, and the last entry of its group that the snapshot position lacks and needs.
    async fn find_links(&mut self, page: &Page) -> Result<(), ReplicaReadError> {
        // The last needed decision spares the reads for all earlier ones.
        for (index, mark) in page.marks.iter().rev() {
            match mark {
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
                    match self.from.get(&page.group) >= Some(intent) {
                        true => self.late.push((page.group, *index)),
                        false => self.need(page.group, *intent),
                    }
                }
                // The history lacks a part of this transaction, or its link.
                TxnControlRecord::Finished { .. } => self.need(page.group, *index),
                TxnControlRecord::Decided { parts, .. } => {
                    for part in parts {
                        let is_needed = self.needed.get(&page.group) >= Some(index);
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
        self.from.get(&group).filter(|at| **at >= index).map(|at| (group, *at))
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
            let ends_part = |(_, mark): &(u64, TxnControlRecord)| {
                mark.open_from() > part.intent
                    || matches!(mark, TxnControlRecord::Finished { intent, .. } if *intent == part.intent)
            };
            if page.marks.iter().any(ends_part) {
                return Ok(true);
            }
            after = page.up_to;
        }
        Ok(false)
    }

    /// Notes what a page shows of the order of the logs.
    fn note_order(&mut self, page: &Page) {
        for (index, mark) in &page.marks {
            let later = (page.group, *index);
            match mark {
                TxnControlRecord::Decided { parts, .. } => {
                    parts.iter().for_each(|part| self.order_after(part.slot, part.intent, later));
                }
                TxnControlRecord::Finished { primary, decided_at: Some(at), .. } => {
                    self.order_after(*primary, *at, later);
                }
                TxnControlRecord::Finished { .. } => {}
            }
        }
        if let Some(reading) = self.readings.iter_mut().find(|it| it.span.group == page.group) {
            let ended = page.marks.last().map_or(0, |(_, mark)| mark.open_from().saturating_sub(1));
            (reading.read, reading.ended) = (page.up_to, reading.ended.max(ended));
        }
    }

    fn order_after(&mut self, slot: Slot, index: u64, later: (GroupId, u64)) {
        let has_it = |it: &Span| it.slots.contains(slot) && (it.after..=it.up_to).contains(&index);
        let span = self.readings.iter().map(|reading| reading.span).find(has_it);
        if let Some(span) = span {
            self.order((span.group, index), later);
        }
    }

    /// Notes that `later` happened after `earlier`, an entry of another group, and so after all that precedes
    /// `earlier`.
    fn order(&mut self, earlier: (GroupId, u64), later: (GroupId, u64)) {
        let place = |group: GroupId| self.readings.iter().position(|it| it.span.group == group);
        let (Some(source), Some(target)) = (place(earlier.0), place(later.0)) else { return };
        let Ok([source, target]) = self.readings.get_disjoint_mut([source, target]) else { return };
        for (there, here) in source.follows.iter().zip(&mut target.follows) {
            if *there <= earlier.1 {
                *here = later.1.min(*here);
            }
        }
    }
}
