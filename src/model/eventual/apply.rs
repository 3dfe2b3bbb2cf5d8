//! Applies an operation to one cell.
//!
//! Local writes, streams and replay share this step. Promises: if the origin's vector covers the
//! dots that an operation removes, the order of concurrent operations makes no difference. Applying
//! an operation whose effect a state sync has already brought has no lasting effect.
//!
//! Relies on its caller to apply every operation once, in an order that keeps vectors free of gaps
//! and puts what an operation removes before it.

use super::cell::{Cell, RemovedUnseen, Version};
use super::dot::{Dot, Hlc};
use super::merge::{first_remover, keep_removed, newest_totals};
use super::op::CellChange;
use tetrarch_runtime::planted::{self, Bug};

/// Returns the cell after an operation's change; `None` stands for an empty cell.
pub fn apply(cell: Option<Cell>, dot: Dot, hlc: Hlc, change: &CellChange) -> Option<Cell> {
    let mut cell = cell.unwrap_or_default();
    for removed in &change.removes {
        let version = cell.live.remove(&removed.dot);
        let version = version.filter(|_| !planted::active(Bug::EventualLossUnsaid));
        if removed.seen {
            // A client had seen the version, so it is not lost, even if another operation removed
            // it unseen before.
            cell.removed_unseen.remove(&removed.dot);
        } else if let Some(version) = version {
            keep_removed(&mut cell, removed.dot, RemovedUnseen { by: dot, version });
        } else if let Some(mark) = cell.removed_unseen.get_mut(&removed.dot)
            && mark.version.content.reset().is_none()
        {
            mark.by = first_remover(removed.dot, mark.by, dot);
        }
    }
    if change.is_tracked() {
        keep_removed(&mut cell, dot, RemovedUnseen::marker(dot, hlc));
    }
    if !change.adds_version() && planted::active(Bug::EventualRemoveUnseen) {
        cell.live.clear();
    }
    if let Some(put) = &change.put {
        let version = Version { hlc, ancestor_writes: put.lineage, content: put.content.clone() };
        if put.content.reset().is_some() {
            keep_removed(&mut cell, dot, RemovedUnseen { by: dot, version });
            return cell.present();
        }
        if put.content.is_value() {
            let count = cell.writes.entry(dot.actor).or_default();
            *count = (*count).max(put.write_count);
        }
        cell.live.insert(dot, version);
        newest_totals(&mut cell);
    }
    cell.present()
}
