//! The position of a watch, which its cursor encodes.
//!
//! Promises: a watch that continues from the cursor of an event gets exactly the changes after that
//! event, for each group. Idle watches share one vector; a watch has entries of its own only for
//! groups that it has read recently.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::causal_cut::CausalCut;
use crate::cursor::{DeltaEncodedVector, SnapshotPosition, WatchCursor};
use crate::replica_read::namespace_groups::NamespaceGroups;
use tetrarch_model::GroupId;
use tetrarch_runtime::CollectBTree;

/// The position of one watch in each group.
#[derive(Clone, Debug)]
pub(super) struct Position {
    /// The entries up to which all changes for the watch are delivered, in every group.
    base: Arc<SnapshotPosition>,
    /// Whether `base` is a shared vector: later shared vectors are not behind it.
    shared: bool,
    /// The groups in which the watch is further than `base`.
    own: SnapshotPosition,
    /// The entries that are delivered in part.
    parts: BTreeMap<GroupId, (u64, u32)>,
    /// The entries after the position whose writes the initial state has, ascending: the late finishes of its view.
    late: Vec<(GroupId, u64)>,
    /// The hash of the query and the next row key, while the initial state is not complete.
    pub(super) initial: Option<(u64, Bytes)>,
}

impl Position {
    pub(super) fn at(vector: SnapshotPosition) -> Self {
        Self {
            base: Arc::new(vector),
            shared: false,
            own: SnapshotPosition::new(),
            parts: BTreeMap::new(),
            late: Vec::new(),
            initial: None,
        }
    }

    /// Returns the position after a state.
    pub(super) fn after(cut: CausalCut) -> Self {
        Self { late: cut.late, ..Self::at(cut.at) }
    }

    /// Returns the state that the position follows in these groups.
    pub(super) fn cut(&self, groups: &[GroupId]) -> CausalCut {
        let at = groups.iter().map(|group| (*group, self.of_group(*group))).collect_btree();
        CausalCut { at, late: self.late.clone() }
    }

    /// Takes over those late finishes that are after this position in one of its groups.
    fn keep_late(&mut self, late: &[(GroupId, u64)]) {
        let is_ahead = |(group, index): &(GroupId, u64)| {
            self.base.contains_key(group) && self.of_group(*group) < *index
        };
        self.late = late.iter().copied().filter(is_ahead).collect();
    }

    /// Returns this position with other groups. Entries that are delivered in part or early stay so.
    pub(super) fn moved_to(&self, vector: &SnapshotPosition) -> Self {
        let mut moved = Self::at(vector.clone());
        for (group, (index, seq)) in &self.parts {
            if vector.contains_key(group) {
                moved.reach_part(*group, *index, *seq);
            }
        }
        moved.keep_late(&self.late);
        moved
    }

    /// Returns the position of a cursor; `None` when it is damaged or has other groups.
    pub(super) fn of(cursor: &WatchCursor, namespace: &NamespaceGroups) -> Option<Self> {
        let vector = cursor.at.vector().filter(|vector| namespace.covers(vector))?;
        let mut position = Self::at(vector);
        for (group, index, seq) in &cursor.parts {
            if position.of_group(*group) >= *index {
                return None;
            }
            position.parts.insert(*group, (*index, *seq));
        }
        position.keep_late(&cursor.late);
        position.initial.clone_from(&cursor.initial);
        Some(position)
    }

    /// Returns the position of a vector, or of a cursor in those of its groups in which the cursor is further.
    pub(super) fn at_or_after(vector: SnapshotPosition, cursor: &WatchCursor) -> Self {
        let mut position = Self::at(vector);
        for (group, index) in cursor.at.vector().unwrap_or_default() {
            if position.base.contains_key(&group) {
                position.reach(group, index);
            }
        }
        for (group, index, seq) in &cursor.parts {
            if position.base.contains_key(group) && position.of_group(*group) < *index {
                position.reach_part(*group, *index, *seq);
            }
        }
        position.keep_late(&cursor.late);
        position
    }

    /// Returns the last entry of a group that is delivered completely.
    pub(super) fn of_group(&self, group: GroupId) -> u64 {
        let of = |vector: &SnapshotPosition| vector.get(&group).copied().unwrap_or(0);
        of(&self.base).max(of(&self.own))
    }

    /// Returns whether a change is already delivered.
    pub(super) fn is_past(&self, group: GroupId, index: u64, seq: u32) -> bool {
        let part = self.parts.get(&group);
        index <= self.of_group(group)
            || part.is_some_and(|part| (index, seq) <= *part)
            || self.late.contains(&(group, index))
    }

    /// Records that all entries of a group up to this one are delivered.
    pub(super) fn reach(&mut self, group: GroupId, index: u64) {
        if self.of_group(group) < index {
            self.own.insert(group, index);
        }
        if self.parts.get(&group).is_some_and(|(part, _)| *part <= index) {
            self.parts.remove(&group);
        }
        self.late.retain(|(owner, finish)| *owner != group || *finish > index);
    }

    /// Records that a change of an entry is delivered, and later ones of the entry are not.
    pub(super) fn reach_part(&mut self, group: GroupId, index: u64, seq: u32) {
        self.reach(group, index.saturating_sub(1));
        self.parts.insert(group, (index, seq));
    }

    /// Replaces the position by the shared vector, if that is not behind in any group: all changes
    /// up to it are delivered. Returns whether it did.
    pub(super) fn adopt(&mut self, shared: &Arc<SnapshotPosition>) -> bool {
        let of = |group: &GroupId| shared.get(group).copied().unwrap_or(0);
        let behind = |(group, index): (&GroupId, &u64)| of(group) < *index;
        if self.initial.is_some()
            || !self.parts.is_empty()
            || self.own.iter().any(behind)
            || self.late.iter().any(|(group, index)| behind((group, index)))
            || (!self.shared && self.base.iter().any(behind))
        {
            return false;
        }
        self.base = Arc::clone(shared);
        self.shared = true;
        self.own.clear();
        self.late.clear();
        true
    }

    /// Returns the cursor of this position.
    pub(super) fn cursor(&self, namespace: &NamespaceGroups) -> WatchCursor {
        let indexes = namespace.groups.iter().map(|group| (*group, self.of_group(*group)));
        let parts = self.parts.iter().map(|(group, (index, seq))| (*group, *index, *seq));
        WatchCursor {
            scope: namespace.scope(),
            at: DeltaEncodedVector::of_sorted(indexes),
            parts: parts.collect(),
            initial: self.initial.clone(),
            late: self.late.clone(),
        }
    }
}
