//! The parts of cursors that list the late finishes of a view: the entries after its indexes that complete its
//! transactions (see [`crate::causal_cut`]).
//!
//! Promises: a cursor without such parts has the text that every release knows. Older releases refuse the others, and
//! so never continue a view without its late finishes.

use serde::{Deserialize, Serialize};

use super::{
    CursorError, CursorScope, DeltaEncodedVector, SCAN, SCAN_OF_CUT, ScanCursor, decode, encode,
};
use crate::limits::VIEW_LATE_FINISHES_MAX;
use tetrarch_model::GroupId;

const UNREADABLE: CursorError = CursorError { why: "its content cannot be read" };

/// Ascending entries, each as the difference to the group before it, and within a group to the index before it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct EncodedFinishes(Vec<(u64, u64)>);

impl EncodedFinishes {
    pub(super) fn of(late: &[(GroupId, u64)]) -> Self {
        let mut steps = Vec::with_capacity(late.len());
        let (mut last_group, mut last_index) = (0, 0);
        for &(GroupId(group), index) in late {
            let base = if group == last_group { last_index } else { 0 };
            steps.push((group - last_group, index - base));
            (last_group, last_index) = (group, index);
        }
        Self(steps)
    }

    /// Returns the entries. Each must follow the index that a view has for its group.
    pub(super) fn entries(
        &self,
        view: &DeltaEncodedVector,
    ) -> Result<Vec<(GroupId, u64)>, CursorError> {
        let view =
            view.vector().filter(|_| self.0.len() <= VIEW_LATE_FINISHES_MAX).ok_or(UNREADABLE)?;
        let mut late = Vec::with_capacity(self.0.len());
        let (mut group, mut index) = (0_u64, 0_u64);
        for &(group_step, index_step) in &self.0 {
            let base = if group_step == 0 { index } else { 0 };
            group = group.checked_add(group_step).ok_or(UNREADABLE)?;
            index = base.checked_add(index_step).ok_or(UNREADABLE)?;
            if view.get(&GroupId(group)).is_none_or(|at| *at >= index) {
                return Err(UNREADABLE);
            }
            late.push((GroupId(group), index));
        }
        Ok(late)
    }
}

/// The position of a scan, with all that defines its view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CutCursor {
    pub(crate) scan: ScanCursor,
    /// The late finishes, ascending.
    pub(crate) late: Vec<(GroupId, u64)>,
    /// For a view of a namespace without a history: the wall time at which it was chosen or renewed.
    pub(crate) renewed_ms: Option<u64>,
}

impl CutCursor {
    /// Returns the text of the cursor.
    pub(crate) fn encode(&self) -> String {
        if self.late.is_empty() && self.renewed_ms.is_none() {
            return self.scan.encode();
        }
        encode(SCAN_OF_CUT, &(&self.scan, EncodedFinishes::of(&self.late), self.renewed_ms))
    }

    /// Parses a cursor of any query.
    pub(crate) fn parse(text: &str) -> Result<Self, CursorError> {
        if let Ok(scan) = decode(SCAN, text) {
            return Ok(Self { scan, late: Vec::new(), renewed_ms: None });
        }
        let (scan, late, renewed_ms): (ScanCursor, EncodedFinishes, _) = decode(SCAN_OF_CUT, text)?;
        let late = late.entries(scan.view.as_ref().ok_or(UNREADABLE)?)?;
        Ok(Self { scan, late, renewed_ms })
    }

    /// Parses a cursor of this query.
    pub(crate) fn decode(text: &str, scope: CursorScope, query: u64) -> Result<Self, CursorError> {
        let cursor = Self::parse(text)?;
        cursor.scan.check(scope, query)?;
        Ok(cursor)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::cursor::{SnapshotPosition, WatchCursor};
    use tetrarch_model::NamespaceId;

    const SCOPE: CursorScope =
        CursorScope { cluster: 7, namespace: NamespaceId(3), recorded_since: 0 };

    fn view() -> DeltaEncodedVector {
        let indexes: SnapshotPosition = (1..4).map(|group| (GroupId(group), 10)).collect();
        (&indexes).into()
    }

    proptest! {
        #[test]
        fn late_finishes_read_back_and_older_releases_refuse_them(
            entries in proptest::collection::btree_set((1_u64..4, 11_u64..), 0..9), renewed_ms: Option<u64>,
        ) {
            let late: Vec<_> = entries.into_iter().map(|(group, index)| (GroupId(group), index)).collect();
            let scan = ScanCursor { scope: SCOPE, query: 5, edge: Bytes::new(), view: Some(view()) };
            let cursor = CutCursor { scan, late: late.clone(), renewed_ms };
            let is_plain = late.is_empty() && renewed_ms.is_none();
            prop_assert_eq!(ScanCursor::decode(&cursor.encode(), SCOPE, 5).is_ok(), is_plain);
            prop_assert_eq!(CutCursor::decode(&cursor.encode(), SCOPE, 5), Ok(cursor));
            let cursor = WatchCursor { scope: SCOPE, at: view(), parts: Vec::new(), initial: None, late };
            prop_assert_eq!(WatchCursor::decode(&cursor.encode(), SCOPE), Ok(cursor));
        }

        #[test]
        fn forged_finishes_are_refused_or_follow_the_view(
            steps in proptest::collection::vec((0_u64..3, prop_oneof![0_u64..30, any::<u64>()]), 0..4),
        ) {
            let late = EncodedFinishes(steps).entries(&view()).unwrap_or_default();
            let groups: BTreeSet<u64> = late.iter().map(|(group, _)| group.0).collect();
            prop_assert!(late.is_sorted() && groups.is_subset(&[1, 2, 3].into()));
            prop_assert!(late.iter().all(|(_, index)| *index > 10));
        }
    }
}
