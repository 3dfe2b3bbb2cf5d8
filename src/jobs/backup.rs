//! The rows of a group and their changes, for a backup.
//!
//! Promises: the rows are those of one index, which reflects every write that was acknowledged before
//! the request. Writes continue meanwhile. Relies on: checkpoints (`storage`).

pub(crate) mod limits;
mod relay;
mod relay_server;
mod streams;

pub(crate) use relay::RelayRequest;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::Jobs;
use crate::limits::GROUP_CHANGES_BYTES;
use tetrarch_consensus::ReadError;
use tetrarch_model::etcd::Partition;
use tetrarch_model::load::history_gap;
use tetrarch_model::rows::{DATA, ETCD_PARTITION, HISTORY_GAP_KEY, kind_rows, lease_key};
use tetrarch_model::ttl_control_record::ttl_lease_of;
use tetrarch_model::{GroupId, LeaseId, LeaseRow, NodeId, Row, split_data_key};
use tetrarch_placement::RejectionCode;
use tetrarch_service::access::admission::catalog_behind;
use tetrarch_service::error::{ErrorKind, ExpiredCursor, ServiceError};
use tetrarch_service::etcd::deletions::EtcdDeletions;
use tetrarch_service::limits::SCAN_LIMIT_MAX;
use tetrarch_service::local_groups::LocalGroups;
use tetrarch_service::replica_read::ttl_states::{
    TtlReader, TtlState, TtlVersion, recorded_deadlines,
};
use tetrarch_service::replica_read::{read_index, scan_error};
use tetrarch_service::request::Context;
use tetrarch_service::{Coordinator, internal};
use tetrarch_storage::checkpoint::{ChangePage, CheckpointRows, KeyChange, RowStream};
use tetrarch_storage::state::HistoryTrimmed;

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
    /// Returns the changes of keys in the local replica of a group after an index: all up to the last index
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
        let (deadlines, now_ms) =
            (recorded_deadlines(&found.changes), self.service.env().clock.wall_ms());
        let changes = found
            .changes
            .into_iter()
            .filter(|it| !it.is_control_record())
            .map(KeyChange::from)
            .collect();
        let mut page = ChangePage { group: group.0, last: found.upto, changes };
        let groups = Arc::clone(&self.coordinator.groups);
        // There may be a lease for each change, and rows that are not in memory.
        let complete = move || {
            check_no_gap(&*groups, group, after)?;
            check_served(&*groups, &page)?;
            add_leases(&*groups, &mut page, &deadlines, now_ms).map(|()| page)
        };
        self.service.env().tasks.blocking(complete).await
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
            let reason = format!("a resharding has replaced group {group}: run the command again");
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

/// Fails if the changes after an index lack the keys of a finished restore. The caller has read the changes before,
/// so that they cannot reach beyond a gap that this check misses.
fn check_no_gap(groups: &dyn LocalGroups, group: GroupId, after: u64) -> Result<(), ServiceError> {
    let unreadable = |error: &dyn fmt::Display| internal(group, &error.to_string());
    let row = groups.get(group, HISTORY_GAP_KEY).map_err(|error| unreadable(&error))?.value;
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

/// Adds the leases of changed keys that the group owns. Without them it is not known how long the keys live. A TTL that
/// has ended is given with the time that it would have left; `deadlines` has those that the page has replaced.
fn add_leases(
    groups: &dyn LocalGroups,
    page: &mut ChangePage,
    deadlines: &BTreeMap<LeaseId, u64>,
    now_ms: u64,
) -> Result<(), ServiceError> {
    let group = GroupId(page.group);
    let unreadable = |error: &dyn fmt::Display| internal(group, &error.to_string());
    let get =
        |key: &[u8]| groups.get(group, key).map(|row| row.value).map_err(|it| unreadable(&it));
    let mut leases = BTreeMap::new();
    for change in &page.changes {
        let Some(value) = &change.value else { continue };
        let row = Row::decode(value).map_err(|error| unreadable(&error))?;
        leases.extend(row.lease.map(|id| (id, TtlVersion::of(|| change.key.clone(), &row))));
    }
    let mut reader = TtlReader::new(groups, group);
    let with_time = |ms: u64| {
        Some(
            LeaseRow { ttl_ms: ms.max(1), granted: 0, renewed: 0, remote: false, keys: 1 }.encode(),
        )
    };
    for (lease, version) in leases {
        let row = match (deadlines.get(&lease), version) {
            (Some(deadline_ms), _) => with_time(deadline_ms.saturating_sub(now_ms)),
            (None, None) => get(&lease_key(lease))?,
            (None, Some(version)) => match reader.state(&version).map_err(|it| unreadable(&it))? {
                TtlState::Running(left_ms) => {
                    get(&lease_key(lease))?.or_else(|| with_time(left_ms))
                }
                TtlState::Replaced(deadline_ms) => with_time(deadline_ms.saturating_sub(now_ms)),
                TtlState::Expired(_) => with_time(0),
                // Before catalog format 4 there are no control records. The next lease has the same TTL as a rule.
                TtlState::Unrecorded | TtlState::NotFound(_) => {
                    let next = get(&version.key)?.as_ref().and_then(ttl_lease_of);
                    next.map(|next| get(&lease_key(next))).transpose()?.flatten()
                }
            },
        };
        if row.is_some() {
            page.changes.push(KeyChange { index: page.last, key: lease_key(lease), value: row });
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
