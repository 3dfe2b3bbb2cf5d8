//! Watches in units: after each unit the client holds no part of a transaction.
//!
//! A unit is one log entry, or the deciding entry of a transaction or batch with all its finishes.
//!
//! Promises: every change is delivered once, those of each key in order, also if the watch is resumed within a unit.
//! The memory of a watch does not grow with its units. Relies on [`crate::causal_cut`] for the first position.

mod sequencer;
pub(super) mod stale;
mod start;
#[cfg(test)]
mod tests;
mod windows;

use std::sync::Arc;

use tokio::time::Instant;

use super::change_notifier::ChangeNotifier;
use super::event::{EndReason, WatchEvent, Watched};
use super::limits::{UNIT_READ_BYTES_MIN, UNIT_WINDOWS_BYTES, WATCH_SEEK_BYTES};
use super::memory::WatchShare;
use super::position::Position;
use super::watcher::{Queued, QueuedKind, Watch};
use crate::cursor::{OpenUnit, SnapshotPosition, UnitCursor, WatchCursor};
use crate::limits::{REPLICA_READ_RETRY, WATCH_READ_BYTES};
use crate::replica_read::ChangesQuery;
use sequencer::{Sequencer, Step};
use tetrarch_model::GroupId;
use tetrarch_model::control_record::control_rows;
use tetrarch_placement::Catalog;
use windows::{Read, Stream, Windows};

/// What a watch in units has beside its position.
#[derive(Debug)]
pub(super) struct Units {
    sequencer: Sequencer,
    windows: Windows,
}

impl Units {
    /// Returns the cursor for that of the position. It names a unit once the client may have a part of it.
    pub(super) fn cursor(&self, watch: WatchCursor) -> UnitCursor {
        let open = self.sequencer.open_unit().filter(|it| it.head.is_none() || it.done.is_some());
        UnitCursor { watch, open }
    }

    /// Returns whether the watch must stay in its groups for a unit.
    pub(super) fn is_open(&self) -> bool {
        self.sequencer.open_unit().is_some()
    }

    pub(super) fn set_groups(&mut self, catalog: &Catalog, groups: &[GroupId]) {
        self.sequencer.set_groups(catalog, groups);
    }

    pub(super) fn delivered(&mut self, change: &Watched) {
        self.sequencer.delivered(change.group, change.index, change.seq);
    }

    /// Moves the idle groups to the vector of a bookmark. The hub has sent all notifications up to it before.
    pub(super) fn skip_idle(
        &mut self,
        notifier: &ChangeNotifier,
        at: &mut Position,
        to: &SnapshotPosition,
    ) {
        self.take_notifications(notifier);
        self.sequencer.skip_idle(at, to);
    }

    /// Drops what was read. The caller drops the queued changes.
    pub(super) fn release(&mut self) {
        self.windows = Windows::default();
        self.sequencer.rewind();
    }

    fn take_notifications(&mut self, notifier: &ChangeNotifier) {
        for (group, entries) in notifier.take_all() {
            self.sequencer.note(group, entries.last);
        }
    }
}

impl Watch {
    /// Returns whether changes were returned whose [`WatchEvent::Commit`] is still to come.
    pub fn is_in_unit(&self) -> bool {
        let open = self.units.as_ref().and_then(|units| units.sequencer.open_unit());
        open.is_some_and(|open| open.head.is_some() && open.done.is_some())
    }

    /// Makes this a watch in units from its position, which is a causal cut with these late finishes.
    fn begin_units(
        &mut self,
        catalog: &Catalog,
        open: Option<OpenUnit>,
        late: Vec<(GroupId, u64)>,
    ) {
        let mut sequencer = Sequencer::new(open, late, &self.position);
        sequencer.set_groups(catalog, &self.namespace.groups);
        self.units = Some(Box::new(Units { sequencer, windows: Windows::default() }));
        let (hub, notifier) = (&self.registration.hub, Arc::clone(&self.notifier));
        hub.index.write().add_for_marks(self.namespace.id, self.registration.id, notifier);
        self.mark_all_groups();
    }

    /// Makes one step of a watch in units whose queue is empty.
    pub(super) async fn step_in_units(&mut self) -> Option<WatchEvent> {
        tokio::task::coop::consume_budget().await;
        let units = self.units.as_deref_mut()?;
        units.take_notifications(&self.notifier);
        match units.sequencer.step(&mut self.position, &units.windows) {
            Step::Close(OpenUnit { head: None, .. }) => {
                return Some(WatchEvent::Synced { cursor: self.cursor() });
            }
            Step::Close(OpenUnit { done: Some(_), .. }) => {
                return Some(WatchEvent::Commit { cursor: self.cursor() });
            }
            Step::Close(_) | Step::Advanced => {}
            Step::Deliver(group, changes) => {
                for change in &changes {
                    let Some(event) = self.event(group, change) else {
                        return Some(self.end(EndReason::Broken));
                    };
                    self.queue
                        .extend(event.map(|event| Queued { event, kind: QueuedKind::InUnit }));
                }
            }
            Step::Read(read) => {
                let reason = Box::pin(self.read_window(read)).await?;
                return Some(self.end(reason));
            }
            Step::Wait => {
                self.drop_windows();
                self.wait_for_news().await;
            }
            Step::End(reason) => return Some(self.end(reason)),
        }
        None
    }

    fn drop_windows(&mut self) {
        self.reserved = None;
        if let Some(units) = &mut self.units {
            units.windows = Windows::default();
        }
    }

    /// Adds a window, unless no replica answers now. Returns the reason if the watch must end.
    async fn read_window(&mut self, read: Read) -> Option<EndReason> {
        let (Read { group, stream, after }, hub) = (read, Arc::clone(&self.registration.hub));
        let (from, to) = match stream {
            Stream::Marks => control_rows(self.namespace.id),
            Stream::Keys => self.bounds.clone(),
        };
        // Each group needs up to two windows of each stream, which are larger than their rows.
        let share = UNIT_WINDOWS_BYTES / (16 * self.namespace.groups.len().max(1));
        let bytes_max = share.clamp(UNIT_READ_BYTES_MIN, WATCH_READ_BYTES);
        let local = hub.read(group, after, &from, &to, bytes_max).ok().filter(|it| it.upto > after);
        let (changes, up_to) = if let Some(found) = local {
            (found.changes, found.upto)
        } else {
            // A holder of memory must not wait for more.
            match hub.memory.try_reserve(WatchShare::Reads, WATCH_SEEK_BYTES + UNIT_WINDOWS_BYTES) {
                Some(reserved) => self.reserved = Some(reserved),
                None => self.drop_windows(),
            }
            let at_least = after.saturating_add(1);
            let query = ChangesQuery { after, from, to, bytes_max, at_least, wait_ms: 0 };
            match self.seek(&hub, group, query).await {
                Ok(found) if found.upto > after => (found.changes, found.upto),
                Ok(_) | Err(None) => {
                    self.drop_windows();
                    tokio::time::sleep(REPLICA_READ_RETRY).await;
                    return None;
                }
                Err(reason) => return reason,
            }
        };
        (self.seeking_since, self.read_at) = (None, Instant::now());
        let (windows, position) = (&mut self.units.as_deref_mut()?.windows, &self.position);
        windows.insert(read, up_to, changes);
        windows.trim(|group| position.of_group(group), UNIT_WINDOWS_BYTES);
        if let Some(reserved) = &mut self.reserved {
            reserved.resize(windows.bytes());
        }
        None
    }
}
