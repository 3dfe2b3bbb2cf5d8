//! Carries a snapshot position (one log index for each group) through reshardings.
//!
//! A resharding seals some groups, the *parents*, and continues their slots in new groups, the *children*. So an old
//! position may name groups that take no writes any more, and the entries after it are in several logs:
//!
//! ```text
//! group 1 is sealed at index 50 and split into groups 2 and 3, which start at index 60
//!
//! entries from {1: 40} to {2: 70, 3: 65}:       41..=50 of group 1, 61..=70 of group 2, 61..=65 of group 3
//! {1: 40} moved on to entry 63 of group 2:      {2: 63, 3: 60}
//! ```
//!
//! Invariant: a position has either the parents of a resharding or its children, never both. Relies on the indexes of a
//! child being above those of its parents. The functions are for namespaces with keys in all groups, and do no I/O.

use tetrarch_model::{GroupId, Slot, SlotRange};
use tetrarch_placement::{Catalog, Lineage};

use crate::cursor::SnapshotPosition;
use crate::{ErrorKind, ExpiredCursor, ServiceError};

/// The slots of some groups, which may be retired.
#[derive(Debug, Default)]
pub struct SlotOwners(Vec<(SlotRange, GroupId)>);

impl SlotOwners {
    /// Collects the slots of these groups from a catalog.
    pub fn of(catalog: &Catalog, groups: &[GroupId]) -> Self {
        let owned = |group: &GroupId| Some((catalog.placed_group(*group)?.range()?, *group));
        let mut ranges: Vec<_> = groups.iter().filter_map(owned).collect();
        ranges.sort_unstable();
        Self(ranges)
    }

    /// Returns the group of a slot; `None` if it was dropped.
    pub fn group(&self, slot: Slot) -> Option<GroupId> {
        let (range, group) = self.0.get(self.0.partition_point(|(range, _)| range.last < slot))?;
        range.contains(slot).then_some(*group)
    }
}

/// The entries of a group after one index and up to another.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) group: GroupId,
    pub(crate) slots: SlotRange,
    pub(crate) after: u64,
    pub(crate) up_to: u64,
}

/// Returns the entries between two snapshot positions, with parents before their children. `end` has the present
/// groups.
pub(crate) fn spans(
    catalog: &Catalog,
    from: &SnapshotPosition,
    end: &SnapshotPosition,
) -> Result<Vec<Span>, ServiceError> {
    let span = |at: &SnapshotPosition, group: GroupId, up_to: u64| {
        let slots = catalog.placed_group(group)?.range()?;
        Some(Span { group, slots, after: up_to.min(*at.get(&group)?), up_to })
    };
    let (mut at, mut spans) = (from.clone(), Vec::new());
    for past in &catalog.resharding.lineage {
        spans.extend(past.parents.iter().filter_map(|(group, (_, seal))| span(&at, *group, *seal)));
        enter_children(&mut at, past);
    }
    if !at.keys().eq(end.keys()) {
        let reason = "a resharding has replaced groups, and their history has expired".to_owned();
        let expired = ExpiredCursor::History;
        return Err(ErrorKind::CursorGone { expired, reason, restart: None }.into());
    }
    spans.extend(end.iter().filter_map(|(group, up_to)| span(&at, *group, *up_to)));
    Ok(spans)
}

/// Returns the least snapshot position that includes `from` and these entries, which may be in later groups.
pub(crate) fn raised(
    catalog: &Catalog,
    from: &SnapshotPosition,
    entries: &SnapshotPosition,
) -> SnapshotPosition {
    let (mut at, lineage) = (from.clone(), &catalog.resharding.lineage);
    let is_needed = |past: &Lineage| past.children.keys().any(|child| entries.contains_key(child));
    for past in lineage.iter().take(lineage.iter().rposition(is_needed).map_or(0, |last| last + 1))
    {
        enter_children(&mut at, past);
    }
    for (group, index) in &mut at {
        *index = entries.get(group).copied().unwrap_or(0).max(*index);
    }
    at
}

/// Returns the resharding that has created a group, as long as its parents exist.
pub(crate) fn origin(catalog: &Catalog, group: GroupId) -> Option<&Lineage> {
    catalog.resharding.lineage.iter().find(|past| past.children.contains_key(&group))
}

/// Replaces the parents of a resharding by the starts of its children, if the snapshot position has the parents.
fn enter_children(at: &mut SnapshotPosition, past: &Lineage) {
    if past.parents.keys().all(|parent| at.contains_key(parent)) {
        at.retain(|group, _| !past.parents.contains_key(group));
        at.extend(past.children.iter().map(|(child, (_, start))| (*child, *start)));
    }
}
