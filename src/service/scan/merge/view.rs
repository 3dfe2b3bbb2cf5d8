//! The view of a merge: the index at which it reads each group, and the late finishes that it adds to these states.

use std::sync::Arc;

use super::{MergePlan, MergeScan, ScanStart};
use crate::causal_cut::CausalCut;
use crate::cursor::SnapshotPosition;
use crate::replica_read::ReplicaReader;
use tetrarch_runtime::CollectBTree;

impl MergeScan {
    /// Creates a merge of the state of a causal cut, without a request.
    pub(crate) fn of_cut(reader: Arc<dyn ReplicaReader>, plan: MergePlan, cut: &CausalCut) -> Self {
        let plan = MergePlan { views: true, ..plan };
        let mut merge = Self::new(reader, plan, ScanStart::View(cut.at.clone()));
        for cursor in &mut merge.cursors {
            cursor.late = cut.late_of(cursor.group);
        }
        merge
    }

    /// Returns the index of each group; known once the first items have been taken.
    pub fn view(&self) -> SnapshotPosition {
        self.cursors
            .iter()
            .map(|cursor| (cursor.group, cursor.at.unwrap_or(cursor.at_least)))
            .collect_btree()
    }

    /// Returns these indexes with the late finishes.
    pub(crate) fn cut(&self) -> CausalCut {
        let mut late = Vec::new();
        for cursor in &self.cursors {
            late.extend(cursor.late.iter().map(|index| (cursor.group, *index)));
        }
        CausalCut { at: self.view(), late }
    }

    /// Returns whether all items have been taken.
    pub(crate) fn is_finished(&self) -> bool {
        self.heads.is_empty() && self.has_all_pages()
    }

    /// Returns whether all pages of a group are of one index.
    pub(crate) const fn has_view(&self) -> bool {
        self.plan.views
    }
}
