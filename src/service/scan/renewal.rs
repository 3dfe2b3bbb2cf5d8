//! Moves the view of a long scan forward in a namespace without a history, which then needs to keep few changes.
//!
//! A view (one log index for each group) is read from the recorded changes, and such a namespace keeps those for only a
//! minute. It promises no common index for all pages, only whole transactions. So a scan moves the index of each group
//! forward, up to the first entry that may be a transaction on its keys:
//!
//! ```text
//! entry                                          the view
//! changes no key of the scan, or one             moves past it
//! is a late finish of the view                   moves past it, since it has these writes already
//! changes several keys of the scan               stays before it
//! changes one, in a transaction across groups    stays before it
//! ```
//!
//! In a layout with one group, only transactions are recorded. Other writes show at once, and never hold the view back.
//!
//! Invariant: no page shows a write of a transaction that the first view lacks, unless that is its only one in the
//! range. A view that stays is held like any other (`replica_read::view_holds`).

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Scan;
use super::merge::MergeScan;
use crate::causal_cut::{CausalCut, is_txn_control_record};
use crate::cursor::SnapshotPosition;
use crate::error::ServiceError;
use crate::limits::{SCAN_PARALLEL_MAX, VIEW_RENEW_AFTER_MS, VIEW_RENEW_READ_BYTES};
use crate::replica_read::view_holds::HeldView;
use crate::replica_read::{ChangesQuery, ReplicaReadError};
use tetrarch_model::GroupId;
use tetrarch_model::control_record::control_rows;
use tetrarch_placement::Catalog;
use tetrarch_runtime::{CollectBTree, Instant, boxed};

impl Scan<'_> {
    /// Returns whether a view from this wall time is old, or has a group that a resharding has replaced.
    pub(super) fn needs_renewal(&self, view: &SnapshotPosition, view_ms: u64) -> bool {
        self.query_context.env.clock.wall_ms().abs_diff(view_ms) >= VIEW_RENEW_AFTER_MS
            || view.keys().any(|group| !self.namespace.groups.contains(group))
    }

    /// Returns a later view with the same transactions. Takes about half of the time until the deadline at most.
    #[boxed]
    pub(super) async fn renew(
        &self,
        mut cut: CausalCut,
        deadline: Instant,
    ) -> Result<CausalCut, ServiceError> {
        let catalog = self.query_context.catalog_at(self.namespace.epoch, deadline).await?;
        let now = self.query_context.env.clock.now();
        let stop_at = now + deadline.since(now) / 2;
        loop {
            let mut moves = Vec::with_capacity(cut.at.len());
            for (group, index) in &cut.at {
                moves.push(self.move_on((*group, *index), cut.late_of(*group), stop_at, deadline));
            }
            let moved = stream::iter(moves).buffer_unordered(SCAN_PARALLEL_MAX).try_collect();
            cut.at = moved.await.map_err(|error| self.read_error(error))?;
            let has_new_groups = self.follow_resharding(&catalog, &mut cut.at);
            let CausalCut { at, late } = &mut cut;
            late.retain(|(group, index)| at.get(group).is_some_and(|at| at < index));
            if !has_new_groups {
                return Ok(cut);
            }
        }
    }

    /// Returns the group with the last index before the next entry that may be a transaction on the keys of the scan.
    async fn move_on(
        &self,
        (group, mut after): (GroupId, u64),
        late: Vec<u64>,
        stop_at: Instant,
        deadline: Instant,
    ) -> Result<(GroupId, u64), ReplicaReadError> {
        let read = |(from, to): (Bytes, Bytes), after: u64, at_least: u64| {
            let query = ChangesQuery {
                after,
                from,
                to,
                bytes_max: VIEW_RENEW_READ_BYTES,
                at_least,
                wait_ms: 0,
            };
            self.query_context.read_held_changes(group, query, deadline)
        };
        let mut end = None;
        loop {
            let range = self.request.range.row_bounds(self.namespace.id);
            let mut keys = read(range, after, end.unwrap_or(after)).await?;
            let marks = read(control_rows(self.namespace.id), after, keys.upto).await?;
            let marked = marks.changes.iter().filter(|change| is_txn_control_record(change));
            let marked: BTreeSet<u64> = marked.map(|change| change.index).collect_btree();
            after = keys.upto.min(marks.upto);
            keys.changes.retain(|change| {
                change.index <= after
                    && !change.is_control_record()
                    && !late.contains(&change.index)
            });
            for entry in keys.changes.chunk_by(|one, next| one.index == next.index) {
                if let [first, others @ ..] = entry
                    && (!others.is_empty() || marked.contains(&first.index))
                {
                    return Ok((group, first.index - 1));
                }
            }
            if after >= *end.get_or_insert(keys.applied)
                || self.query_context.env.clock.now() >= stop_at
            {
                return Ok((group, after));
            }
        }
    }

    /// Replaces the parents of a resharding by its children once a view has all their changes; returns whether it did.
    fn follow_resharding(&self, catalog: &Catalog, view: &mut SnapshotPosition) -> bool {
        // A parent refuses views from its seal on. The seal changes no key.
        let last_view =
            |group: &GroupId| catalog.retired(*group).map(|(_, seal)| seal.saturating_sub(1));
        for (group, index) in view.iter_mut() {
            *index = last_view(group).map_or(*index, |last| last.min(*index));
        }
        let of_tag =
            self.namespace.of_tag(catalog, &self.request.range).filter(|_| view.len() == 1);
        let part = of_tag.as_ref().unwrap_or(self.namespace);
        let mut lineage = catalog.resharding.lineage.iter();
        let Some(past) =
            lineage.find(|past| past.parents.keys().any(|group| view.contains_key(group)))
        else {
            return false;
        };
        let mut parents = view.iter().filter(|(group, _)| past.parents.contains_key(group));
        if parents.any(|(group, index)| last_view(group) != Some(*index)) {
            return false;
        }
        view.retain(|group, _| !past.parents.contains_key(group));
        let children = past.children.iter().filter(|(_, (slots, _))| part.has_keys_in(*slots));
        view.extend(children.map(|(child, (_, start))| (*child, *start)));
        true
    }

    /// Returns the error of the scan for that of a group.
    pub(super) fn read_error(&self, error: ReplicaReadError) -> ServiceError {
        self.query_context.view_error(error)
    }

    /// Keeps the view of a merge that a user continues, if it has one.
    pub(super) fn hold_view(&self, merge: &MergeScan, user: u64) {
        if merge.has_view() {
            self.hold_position(&merge.view(), user);
        }
    }

    /// Keeps a view that a user continues.
    pub(super) fn hold_position(&self, view: &SnapshotPosition, user: u64) {
        let (namespace, needs_lease_log) = (self.namespace, self.request.deadlines);
        self.query_context.hold_view(HeldView { namespace, view, user, needs_lease_log });
    }
}
