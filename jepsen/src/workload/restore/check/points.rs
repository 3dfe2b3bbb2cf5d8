//! Determines when each restore point was taken, without the wall clocks of the nodes.
//!
//! A *restore point* is a state that the continuous backup (the *archive*) has saved. The workload lists the points
//! repeatedly, and these lists give each point a *window*: the interval in which it was taken.
//!
//! A point was taken before the first list that shows it has ended. The archive begins a point only after it has
//! stored the one before. So the point was taken after the start of the last list that lacked the point before it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::ok_results;
use super::span::{Span, acknowledged};
use crate::history::Operation;
use crate::workload::restore::archive::Point;

/// The window of each listed restore point.
#[derive(Debug, Default)]
pub(super) struct PointWindows(pub(super) BTreeMap<Point, Span>);

impl PointWindows {
    pub(super) fn of(operations: &[Operation<'_>]) -> Self {
        let mut windows = BTreeMap::new();
        // When the previous list began, and a time after which the newest point so far was stored.
        let mut previous_list = 0;
        let mut newest_stored_after = 0;
        for (list, result) in ok_results(operations, "list") {
            let listed = result.as_list().unwrap_or_default().iter().filter_map(Point::from_value);
            let window = Span { from: newest_stored_after, until: acknowledged(list) };
            for point in listed {
                if let Entry::Vacant(entry) = windows.entry(point) {
                    entry.insert(window);
                    newest_stored_after = previous_list;
                }
            }
            previous_list = list.invoke.time;
        }
        Self(windows)
    }

    /// Returns the earliest time at which a full backup can have begun.
    pub(super) fn start_of_backup(&self, backup: &str) -> u64 {
        let own = self.0.iter().filter(|(point, _)| point.backup == backup);
        own.map(|(_, window)| window.from).min().unwrap_or(0)
    }
}
