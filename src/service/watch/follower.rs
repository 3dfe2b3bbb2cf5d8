//! Follows one group for all watches of the node.
//!
//! Promises: from the first watch on, every entry is processed once and in order, from a local replica or from another
//! node's; a change between the two neither skips nor repeats entries. When the history is trimmed
//! before the follower has read it, every watch is notified, and checks its own position. A replica
//! that lags behind the reports of the leader is bypassed. Ends when no watch needs the group any
//! more.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::limits::{
    CHANGE_BUFFER_LINGER, CHANGE_BUFFER_RESPONSE_BYTES, CHANGE_BUFFER_WAIT, REPLICA_READ_RETRY,
    WATCH_DISPATCH_BYTES, WATCH_SEEK_MAX,
};
use crate::replica_read::{ChangesQuery, ChangesResponse, ReplicaReadError, read_changes};
use crate::scan::KeyRange;
use tetrarch_model::NamespaceId;
use tetrarch_runtime::Instant;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_storage::state::Change;

use super::change_notifier::EntryRange;
use super::hub::{FollowedGroup, WatchHub};

/// Follows a group until no watch needs it.
pub(super) async fn follow(hub: Arc<WatchHub>, followed: Arc<FollowedGroup>) {
    let mut idle_since: Option<Instant> = None;
    loop {
        step(&hub, &followed).await;
        let now = hub.env.clock.now();
        if followed.users.load(Ordering::SeqCst) > 0 {
            idle_since = None;
        } else if now.since(*idle_since.get_or_insert(now)) >= CHANGE_BUFFER_LINGER
            && hub.forget(&followed)
        {
            return;
        }
    }
}

/// Processes the next entries, or waits for a while.
async fn step(hub: &WatchHub, followed: &FollowedGroup) {
    let mut is_lagging = followed.is_lagging.subscribe();
    if *is_lagging.borrow() {
        skip_to_first_commit(hub, followed);
        // The previous step may have caught up.
        hub.confirmed_at(followed);
    }
    let is_local = hub.local_groups.hosts(followed.group);
    let has_entries = || {
        let applied = *hub.local_groups.applied_watch(followed.group).borrow();
        followed.reached().is_none_or(|position| position < applied)
    };
    let was_lagging = *is_lagging.borrow();
    if is_local && was_lagging && !has_entries() {
        return follow_remote(hub, followed, Source::Ahead).await;
    }
    let usual = async {
        if is_local {
            follow_local(hub, followed).await;
        } else {
            follow_remote(hub, followed, Source::Any).await;
        }
    };
    // The usual request goes on meanwhile: its link may just be slow.
    let bypass = async {
        drop(is_lagging.wait_for(|is_lagging| *is_lagging).await);
        follow_remote(hub, followed, Source::Ahead).await;
    };
    tokio::select! {
        biased;
        () = usual => {}
        () = bypass => {}
    }
}

/// Leaves out the entries by which a lagging replica was behind before the first watch, as a new replica is
/// by its whole log. Each watch reads the changes before its start for itself.
fn skip_to_first_commit(hub: &WatchHub, followed: &FollowedGroup) {
    if let Some((position, commit)) = followed.reached().zip(followed.first_awaited())
        && position < commit
    {
        followed.restart_buffer(commit);
        notify_all_watches(hub, followed, position, commit);
    }
}

/// The replicas that may answer a request for changes.
#[derive(Clone, Copy)]
enum Source {
    /// Any replica; it waits for new entries.
    Any,
    /// A replica that has entries after the position.
    Ahead,
}

/// Returns the bounds of all data rows of all namespaces.
fn all_rows() -> (Bytes, Bytes) {
    let all = KeyRange::default();
    (all.row_bounds(NamespaceId(0)).0, all.row_bounds(NamespaceId(u64::MAX)).1)
}

/// Processes the entries that the local replica has applied since the last step, or waits for more.
async fn follow_local(hub: &WatchHub, followed: &FollowedGroup) {
    let mut applied = hub.local_groups.applied_watch(followed.group);
    let now = *applied.borrow_and_update();
    let position = followed.reached().unwrap_or(now);
    followed.publish(position);
    if position < now {
        if !process_entries(hub, followed, position, now) {
            tokio::time::sleep(REPLICA_READ_RETRY).await;
        }
        return;
    }
    let changed = tokio::time::timeout(CHANGE_BUFFER_LINGER, applied.changed());
    if matches!(changed.await, Ok(Err(_))) {
        // Nothing is applied yet, or the replica is being removed.
        tokio::time::sleep(REPLICA_READ_RETRY).await;
    }
}

/// Notifies the watches of new entries; returns false when no entry could be processed.
fn process_entries(hub: &WatchHub, followed: &FollowedGroup, position: u64, applied: u64) -> bool {
    let index = hub.index.read();
    if index.is_empty() {
        // A watch that starts now begins by reading for itself.
        followed.publish(applied);
        return true;
    }
    drop(index);
    let (from, to) = all_rows();
    let within = (from.as_ref(), Some(to.as_ref()));
    match hub.local_groups.changes(followed.group, position, within, WATCH_DISPATCH_BYTES) {
        Ok(Ok(found)) if found.upto > position => {
            let leader = || hub.local_groups.leader(followed.group).map_or(0, |node| node.0);
            // The first entry of a leader has no changes that the bug could drop.
            let drops = planted::active(Bug::WatchDropsAtFailover)
                && !found.changes.is_empty()
                && planted::changed(1 << 40 | followed.group.0, leader());
            notify_watches(hub, followed, if drops { &[] } else { &found.changes }, found.upto);
            true
        }
        Ok(Ok(_)) | Err(_) => false,
        Ok(Err(gone)) => {
            notify_all_watches(hub, followed, position, gone.floor);
            true
        }
    }
}

/// Publishes under the lock of the index, so that a new watch is either notified or sees the new position.
fn notify_watches(hub: &WatchHub, followed: &FollowedGroup, changes: &[Change], up_to: u64) {
    let index = hub.index.read();
    index.notify(followed.group, changes);
    followed.publish(up_to);
}

fn notify_all_watches(hub: &WatchHub, followed: &FollowedGroup, position: u64, floor: u64) {
    let entries = EntryRange { first: position.saturating_add(1), last: floor };
    let index = hub.index.read();
    index.notify_all(followed.group, entries);
    followed.publish(floor);
}

/// Requests the next changes from another node's replica, a step at a time.
async fn follow_remote(hub: &WatchHub, followed: &FollowedGroup, source: Source) {
    let found = match (followed.reached(), source) {
        (Some(position), Source::Any) => {
            fetch_changes(hub, followed, position, 0, CHANGE_BUFFER_WAIT).await
        }
        (Some(position), Source::Ahead) => {
            fetch_changes(hub, followed, position, position + 1, Duration::ZERO).await
        }
        // Nothing follows the greatest index, so the response only has the applied index.
        (None, _) => fetch_changes(hub, followed, u64::MAX - 1, 0, Duration::ZERO).await,
    };
    match (found, followed.reached()) {
        (Ok(found), None) => {
            followed.restart_buffer(found.applied);
            followed.publish(found.applied);
        }
        (Ok(found), Some(position)) => {
            hub.buffer(followed, &found, position);
            if found.upto > position {
                notify_watches(hub, followed, &found.changes, found.upto);
            } else {
                // There is nothing new, or the replica has stopped applying.
                tokio::time::sleep(REPLICA_READ_RETRY).await;
            }
        }
        // A dropped group is gone at once and for ever, which the watches are told once.
        (Err(ReplicaReadError::Gone { floor, .. }), Some(position)) if floor > position => {
            followed.restart_buffer(floor);
            notify_all_watches(hub, followed, position, floor);
        }
        (Err(error), _) => {
            tracing::debug!(
                group = %followed.group,
                %error,
                "cannot read changes of a remote group"
            );
            tokio::time::sleep(REPLICA_READ_RETRY).await;
        }
    }
}

async fn fetch_changes(
    hub: &WatchHub,
    followed: &FollowedGroup,
    after: u64,
    at_least: u64,
    wait: Duration,
) -> Result<ChangesResponse, ReplicaReadError> {
    let (from, to) = all_rows();
    let query = ChangesQuery {
        after,
        from,
        to,
        bytes_max: CHANGE_BUFFER_RESPONSE_BYTES,
        at_least,
        wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
    };
    let deadline = hub.env.clock.now() + wait + WATCH_SEEK_MAX;
    read_changes(hub.reader.as_ref(), followed.group, query, deadline).await
}
