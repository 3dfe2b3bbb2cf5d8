//! Reads the changes of a watch from the local history or any replica, and turns them into events.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use tetrarch_model::{GroupId, Row, split_data_key};
use tetrarch_storage::state::{Change, HistoryTrimmed};

use super::accepts_stale;
use super::change_buffer::cost;
use super::change_notifier::EntryRange;
use super::event::{EndReason, Kind, Watched};
use super::hub::WatchHub;
use super::limits::{WATCH_SEEK_ATTEMPT_MAX, WATCH_SEEK_BYTES};
use super::watcher::{Queued, QueuedKind, Watch};
use crate::limits::{REPLICA_READ_RETRY, WATCH_READ_BYTES, WATCH_SEEK_MAX};
use crate::replica_read::{ChangesQuery, ChangesResponse, ReplicaReadError, read_changes};

impl Watch {
    /// Reads the next changes of a group; returns the reason if the watch must end.
    pub(super) async fn read_changes(
        &mut self,
        hub: &WatchHub,
        group: GroupId,
        entries: EntryRange,
    ) -> Option<EndReason> {
        let after = self.position.of_group(group).max(entries.first.saturating_sub(1));
        let local = hub.read(group, after, &self.bounds.0, &self.bounds.1, WATCH_READ_BYTES);
        let (changes, up_to, applied) = match local {
            Ok(found) if found.applied >= entries.last || found.upto > after => {
                (found.changes, found.upto, found.applied)
            }
            // The local history is trimmed, or the local replica lags behind the notification.
            Ok(_) | Err(HistoryTrimmed { .. }) => {
                let query = ChangesQuery {
                    after,
                    from: self.bounds.0.clone(),
                    to: self.bounds.1.clone(),
                    bytes_max: WATCH_READ_BYTES,
                    at_least: entries.last,
                    wait_ms: 0,
                };
                match Box::pin(self.seek(hub, group, query)).await {
                    Ok(found) => (found.changes, found.upto, found.applied),
                    Err(None) => {
                        self.reserved = None;
                        self.notifier.notify(group, entries);
                        tokio::time::sleep(REPLICA_READ_RETRY).await;
                        return None;
                    }
                    Err(reason) => return reason,
                }
            }
        };
        self.seeking_since = None;
        self.read_at = Instant::now();
        if let Some(reserved) = &mut self.reserved {
            reserved.resize(changes.iter().map(cost).sum());
        }
        if changes.is_empty() && up_to <= after && after < applied.max(entries.last) {
            // The local replica does not advance now: other groups get their turn before it is read
            // again.
            tokio::time::sleep(REPLICA_READ_RETRY).await;
        }
        // The read covers the entries of the notification; the remaining ones are recorded again.
        if up_to < applied.max(entries.last) {
            let rest = EntryRange { first: up_to.saturating_add(1), last: entries.last };
            self.notifier.notify(group, rest);
        }
        if !self.queue_changes(group, changes) {
            return Some(EndReason::Broken);
        }
        self.read = Some((group, up_to));
        None
    }

    /// Reads changes that are not available locally from any replica. `Err(None)`: not available
    /// now, but perhaps soon.
    pub(super) async fn seek(
        &mut self,
        hub: &WatchHub,
        group: GroupId,
        mut query: ChangesQuery,
    ) -> Result<ChangesResponse, Option<EndReason>> {
        if !self.reserve(WATCH_SEEK_BYTES).await {
            return Err(None);
        }
        // The hub may know of entries that no replica within reach has.
        if accepts_stale(self.registration.read) && !hub.has_leaders(&[group]) {
            query.at_least = 0;
        }
        let now = hub.env.clock.now();
        let since = *self.seeking_since.get_or_insert(now);
        let deadline = now + WATCH_SEEK_ATTEMPT_MAX;
        let found = if let Some(hold) = &mut self.hold {
            hold.extend(now);
            self.query_context.read_held_changes(group, query, deadline).await
        } else {
            read_changes(hub.reader.as_ref(), group, query, deadline).await
        };
        found.map_err(|error| match error {
            ReplicaReadError::Gone { all: false, .. } | ReplicaReadError::Unavailable { .. }
                if hub.env.clock.now().since(since) < WATCH_SEEK_MAX =>
            {
                None
            }
            error => Some(reason_of(&error)),
        })
    }

    /// Queues the changes for the client; returns false when a row cannot be decoded.
    fn queue_changes(&mut self, group: GroupId, changes: Vec<Change>) -> bool {
        for change in changes {
            if self.position.is_past(group, change.index, change.seq) {
                continue;
            }
            let Some(event) = self.event(group, &change) else { return false };
            let Some(event) = event else { continue };
            if let Some(last) = self.queue.back_mut()
                && last.event.index == change.index
            {
                last.kind = QueuedKind::Change { last_of_entry: false };
            }
            self.queue
                .push_back(Queued { event, kind: QueuedKind::Change { last_of_entry: true } });
        }
        true
    }

    /// Returns the event of a change, `Some(None)` if the filter excludes it; `None` when it cannot
    /// be decoded.
    pub(super) fn event(&self, group: GroupId, change: &Change) -> Option<Option<Watched>> {
        let Some((namespace, key)) = split_data_key(&change.key) else { return Some(None) };
        let Some(kind) = Kind::of(change.change_kind) else { return Some(None) };
        if namespace != self.namespace.id
            || !self.filter.range.contains(key)
            || !self.filter.kinds.contains(kind)
        {
            return Some(None);
        }
        let row = |bytes: &Option<Bytes>| bytes.as_ref().map(Row::decode).transpose().ok();
        Some(Some(Watched {
            kind,
            key: change.key.slice_ref(key),
            group,
            tag_group: self.namespace.tags.of_key(key, group),
            index: change.index,
            seq: change.seq,
            row: row(&change.after)?,
            previous: if self.filter.previous { row(&change.before)? } else { None },
            initial: false,
            cursor: Arc::default(),
        }))
    }
}

pub(super) fn reason_of(error: &ReplicaReadError) -> EndReason {
    match error {
        ReplicaReadError::Gone { .. } => EndReason::HistoryTrimmed,
        ReplicaReadError::Unavailable { .. } | ReplicaReadError::NotOwner { .. } => {
            EndReason::Unavailable
        }
        ReplicaReadError::Broken { .. } => EndReason::Broken,
    }
}
