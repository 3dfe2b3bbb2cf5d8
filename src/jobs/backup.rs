//! The rows of a group and their changes, for a backup.
//!
//! Promises: the rows are those of one index, which reflects every write that was acknowledged before
//! the request. Writes continue meanwhile. The changes include those of leases and of the lease clock, each at its
//! index. They are refused if any is missing: after a gap in the history, a restore, or the start of the lease log.
//! A backup that takes long holds them, and then gets them also after they have expired.
//! Relies on: checkpoints (`storage`).

pub(crate) mod limits;
mod relay;
mod relay_server;
mod streams;

pub(crate) use relay::RelayRequest;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::Jobs;
use crate::limits::GROUP_CHANGES_BYTES;
use tetrarch_consensus::ReadError;
use tetrarch_model::etcd::Partition;
use tetrarch_model::lease_log::{CHANGE_LEASE_CONTROL, LEASE_LOG, LeaseChanges, LeaseLogStart};
use tetrarch_model::load::history_gap;
use tetrarch_model::rows::{
    DATA, ETCD_PARTITION, HISTORY_GAP_KEY, LEASE_LOG_KEY, TOTALS_KEY, kind_rows,
};
use tetrarch_model::{GroupId, GroupTotals, NodeId, split_data_key};
use tetrarch_placement::{Catalog, RejectionCode};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_service::access::admission::catalog_behind;
use tetrarch_service::error::{ErrorKind, ExpiredCursor, ServiceError};
use tetrarch_service::etcd::deletions::EtcdDeletions;
use tetrarch_service::limits::SCAN_LIMIT_MAX;
use tetrarch_service::local_groups::LocalGroups;
use tetrarch_service::overload::Requester;
use tetrarch_service::replica_read::{read_index, scan_error};
use tetrarch_service::request::Context;
use tetrarch_service::routing::forward::ceil_ms;
use tetrarch_service::{Coordinator, internal, no_catalog};
use tetrarch_storage::checkpoint::{ChangePage, CheckpointRows, KeyChange, RowStream};
use tetrarch_storage::state::{Change, HistoryHold, HistoryTrimmed};

/// The rows of a local replica, which no checkpoint has yet.
pub struct GroupRows {
    coordinator: Arc<Coordinator>,
    group: GroupId,
}

impl fmt::Debug for GroupRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupRows").field("group", &self.group).finish_non_exhaustive()
    }
}

impl GroupRows {
    /// Makes a checkpoint, and opens it. Blocks for as long as it takes to copy the rows once.
    ///
    /// # Errors
    ///
    /// When the replica has left this node, or its disk fails.
    pub fn open(self) -> Result<RowStream, ServiceError> {
        let opened = match self.coordinator.groups.checkpoint(self.group) {
            Ok(checkpoint) => {
                self.refuse_deletions(&checkpoint)?;
                RowStream::open(&checkpoint)
            }
            Err(ReadError::NotHere) => return Err(not_here(self.coordinator.node, self.group)),
            Err(error) => return Err(ErrorKind::Unavailable { reason: error.to_string() }.into()),
        };
        // The rows may be newer than a revocation that this node does not know.
        let known = self.coordinator.routing_table().map_or(0, |routes| routes.catalog.epoch);
        if known < self.coordinator.min_epoch(self.group) {
            return Err(catalog_behind());
        }
        opened.map_err(|error| internal(self.group, &error.to_string()))
    }

    /// Fails if the rows have half of a large deletion, which a restore would make permanent.
    fn refuse_deletions(&self, checkpoint: &CheckpointRows) -> Result<(), ServiceError> {
        let unreadable = |error: &dyn fmt::Display| internal(self.group, &error.to_string());
        let (from, to) = kind_rows(ETCD_PARTITION);
        let (mut rest, mut has_more) = (from..to, true);
        while has_more {
            let rows;
            (rows, has_more) = checkpoint
                .page(&rest, SCAN_LIMIT_MAX, GROUP_CHANGES_BYTES)
                .map_err(|it| unreadable(&it))?;
            for (key, row) in rows {
                if Partition::of_row(Some(&row), 0).map_err(|it| unreadable(&it))?.is_deleting {
                    return Err(EtcdDeletions::deletion_runs());
                }
                rest.start = tetrarch_service::scan::range::after(&key);
            }
        }
        Ok(())
    }
}

impl Jobs {
    /// Returns the changes of keys and leases in the local replica of a group after an index: all up to the last index
    /// of the page, which may be lower than that of the replica.
    ///
    /// # Errors
    ///
    /// As [`Jobs::group_rows`]; `CursorGone` when the replica no longer has all of them.
    pub async fn group_changes(
        &self,
        group: GroupId,
        after: u64,
        context: &Context,
    ) -> Result<ChangePage, ServiceError> {
        self.wait_for_newest(group, context).await?;
        let within = (&[DATA][..], Some(&[DATA + 1][..]));
        let read = self.coordinator.groups.changes(group, after, within, GROUP_CHANGES_BYTES);
        let read = read.map_err(|error| match error {
            ReadError::NotHere => not_here(self.service.node(), group),
            other => internal(group, &other.to_string()),
        })?;
        let found = read.map_err(|HistoryTrimmed { floor }| {
            changes_gone(format!(
                "the replica of group {group} has its changes only after index {floor}: read all rows again"
            ))
        })?;
        self.coordinator.wait_for_min_epoch(self.coordinator.min_epoch(group)).await?;
        // After the changes, so that it knows every gap among them.
        let catalog = Arc::clone(&self.service.newest_routes(context).await?.catalog);
        check_generations(&catalog, group, after)?;
        let changes = changed_rows(group, found.changes)?;
        let page = ChangePage { group: group.0, last: found.upto, changes };
        let groups = Arc::clone(&self.coordinator.groups);
        // These read rows that are not in memory.
        let complete = move || {
            check_no_gap(&*groups, group, after)?;
            if !groups.is_held_for_backup(group, after) {
                check_served(&*groups, &page)?;
            }
            check_lease_log(&*groups, group, after)?;
            Ok(page)
        };
        self.service.env().tasks.blocking(complete).await
    }

    /// Lets the replicas keep the changes after these indexes for a backup, for the next minutes. Returns the indexes
    /// whose changes they have given up for disk space.
    ///
    /// # Errors
    ///
    /// When this node knows no catalog yet.
    pub async fn hold_for_backup(
        &self,
        indexes: Vec<(GroupId, u64)>,
        context: &Context,
    ) -> Result<Vec<(GroupId, u64)>, ServiceError> {
        let history_ms = ceil_ms(self.service.catalog().ok_or_else(no_catalog)?.longest_history());
        let user = Requester::from(context).user;
        let hold =
            |(group, after)| (group, HistoryHold { partition: None, after, user, history_ms });
        let holds = indexes.into_iter().map(hold).collect();
        let given_up = self.coordinator.groups.hold_history(holds).await;
        Ok(given_up.into_iter().map(|(group, hold)| (group, hold.after)).collect())
    }

    /// Returns the rows of the local replica of a group.
    ///
    /// # Errors
    ///
    /// `Refused` if the replica is elsewhere, `Unavailable` if the group has no majority in time.
    pub async fn group_rows(
        &self,
        group: GroupId,
        context: &Context,
    ) -> Result<GroupRows, ServiceError> {
        self.wait_for_newest(group, context).await?;
        EtcdDeletions(&self.service)
            .wait_for_deletions(group, &kind_rows(ETCD_PARTITION), context)
            .await?;
        Ok(GroupRows { coordinator: Arc::clone(&self.coordinator), group })
    }

    /// Waits until the local replica of a group has every write that was acknowledged before.
    async fn wait_for_newest(&self, group: GroupId, context: &Context) -> Result<(), ServiceError> {
        let coordinator = &self.coordinator;
        if self
            .service
            .catalog()
            .is_some_and(|it| it.retired(group).is_some() || it.is_dropped(group))
        {
            let reason = format!(
                "group {group} was resharded, or its home was deleted: run the command again"
            );
            return Err(ErrorKind::Refused { code: RejectionCode::UnknownGroup, reason }.into());
        }
        if coordinator.groups.watch_leader(group).is_none() {
            return Err(not_here(self.service.node(), group));
        }
        let reader = self.service.query_context.reader.as_ref();
        let index = read_index(reader, group, context.deadline).await.map_err(scan_error)?;
        let failed = |error: ReadError| match error {
            ReadError::NotHere => not_here(self.service.node(), group),
            ReadError::TimedOut => {
                let reason = format!("the replica of group {group} is behind: ask another node");
                ErrorKind::Unavailable { reason }.into()
            }
            other => internal(group, &other.to_string()),
        };
        coordinator.groups.wait_applied(group, index, context.deadline).await.map_err(failed)
    }
}

/// Returns the changed keys, and the rows that the records of the lease log stand for.
fn changed_rows(group: GroupId, changes: Vec<Change>) -> Result<Vec<KeyChange>, ServiceError> {
    let mut rows = Vec::with_capacity(changes.len());
    for change in changes {
        let is_of_leases = split_data_key(&change.key).is_some_and(|(id, _)| id == LEASE_LOG);
        if change.change_kind == CHANGE_LEASE_CONTROL {
            let record = LeaseChanges::decode(&change.before.unwrap_or_default());
            for (key, value) in record.map_err(|error| internal(group, &error.to_string()))?.rows()
            {
                rows.push(KeyChange { index: change.index, key, value });
            }
        } else if !change.is_control_record() && !is_of_leases {
            rows.push(KeyChange::from(change));
        }
    }
    Ok(rows)
}

/// Reads a row of the local replica.
fn row_of(
    groups: &dyn LocalGroups,
    group: GroupId,
    key: &[u8],
) -> Result<Option<Bytes>, ServiceError> {
    groups.get(group, key).map(|row| row.value).map_err(|error| internal(group, &error.to_string()))
}

/// Fails if the history of a namespace in a group was off after an index: the changes are then of another generation
/// than the rows that the reader has.
fn check_generations(catalog: &Catalog, group: GroupId, after: u64) -> Result<(), ServiceError> {
    for (name, entry) in &catalog.namespaces {
        let was_off = entry.recorded_since > 0 && entry.history_ms > 0;
        if !was_off
            || planted::active(Bug::HistoryGapIgnored)
            || !catalog.groups_of(entry).contains(&group)
        {
            continue;
        }
        if catalog.history_start_ms(entry.id).is_none() {
            let reason = format!("the history of namespace {name:?} is still being started: retry");
            return Err(ErrorKind::Unavailable { reason }.into());
        }
        let start = catalog.history_start_index(entry.id, group);
        if after < start {
            return Err(changes_gone(format!(
                "the history of namespace {name:?} was off before index {start} of group {group}: read all rows again"
            )));
        }
    }
    Ok(())
}

/// Fails if the lease log lacks changes after an index.
fn check_lease_log(
    groups: &dyn LocalGroups,
    group: GroupId,
    after: u64,
) -> Result<(), ServiceError> {
    let unreadable = |error: &dyn fmt::Display| internal(group, &error.to_string());
    // Before the start, since a request may begin the log with the first lease in between.
    let totals = row_of(groups, group, TOTALS_KEY)?.as_ref().map(GroupTotals::decode).transpose();
    let leases = totals.map_err(|error| unreadable(&error))?.map_or(0, |totals| totals.leases);
    let start = LeaseLogStart::of_row(row_of(groups, group, LEASE_LOG_KEY)?.as_ref());
    match start.map_err(|error| unreadable(&error))?.after {
        None if leases > 0 => {
            let reason = format!("group {group} is about to begin recording its leases: retry");
            Err(ErrorKind::Unavailable { reason }.into())
        }
        Some(start) if after < start => Err(changes_gone(format!(
            "the changes of group {group} before index {start} lack its leases: read all rows again"
        ))),
        _ => Ok(()),
    }
}

/// Fails if the changes after an index lack the keys of a finished restore. The caller has read the changes before,
/// so that they cannot reach beyond a gap that this check misses.
fn check_no_gap(groups: &dyn LocalGroups, group: GroupId, after: u64) -> Result<(), ServiceError> {
    let unreadable = |error: &dyn fmt::Display| internal(group, &error.to_string());
    let row = row_of(groups, group, HISTORY_GAP_KEY)?;
    let gap = history_gap(row.as_ref()).map_err(|error| unreadable(&error))?;
    if after < gap {
        return Err(changes_gone(format!(
            "the changes of group {group} before index {gap} lack the keys of a restore: read all rows again"
        )));
    }
    Ok(())
}

/// Fails if a change has left the history of its namespace.
fn check_served(groups: &dyn LocalGroups, page: &ChangePage) -> Result<(), ServiceError> {
    let (group, mut checked) = (GroupId(page.group), std::collections::BTreeSet::new());
    for KeyChange { index, key, .. } in &page.changes {
        if split_data_key(key).is_some_and(|(namespace, _)| checked.insert(namespace)) {
            let end = [key, &[0][..]].concat();
            let read = groups.changes(group, index.saturating_sub(1), (key, Some(&end)), 1);
            if read.map_err(|error| internal(group, &error.to_string()))?.is_err() {
                let reason = format!(
                    "entry {index} of group {group} has left the history: read all rows again"
                );
                return Err(changes_gone(reason));
            }
        }
    }
    Ok(())
}

fn changes_gone(reason: String) -> ServiceError {
    ErrorKind::CursorGone { expired: ExpiredCursor::View, reason, restart: None }.into()
}

fn not_here(node: NodeId, group: GroupId) -> ServiceError {
    let reason = format!(
        "node {node} has no replica of group {group}: ask one that has, as the status of the cluster says"
    );
    ErrorKind::Refused { code: RejectionCode::UnknownGroup, reason }.into()
}
