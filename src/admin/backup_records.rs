//! Records the last backup of the cluster and the marks of its lineage, and says what a node knows of them.
//!
//! Promises: a report changes neither the catalog nor a group with keys. Its time is that of the node. A
//! recovered cluster ignores the record of its predecessor. Relies on every node having a replica of the system
//! group.

use std::time::Duration;

use crate::health::BackupReport;
use crate::limits::{BACKUP_EVERY_ASSUMED, BACKUP_FUTURE_MAX_MS};
use tetrarch_model::rows::{BACKUP_LINEAGE_KEY, LAST_BACKUP_KEY};
use tetrarch_model::{BackupLineage, Command, GroupId, LastBackup, LineageChange};
use tetrarch_runtime::boxed;
use tetrarch_service::Service;
use tetrarch_service::error::{ErrorCode, ErrorKind, ServiceError};
use tetrarch_service::limits::CATALOG_APPLY_WAIT_MAX;
use tetrarch_service::request::Context;
use tetrarch_service::routing::forward::GroupRequest;
use tetrarch_service::routing::retry::{RoutedRequest, execute_with_retry};
use tetrarch_service::routing::route::{RoutingTable, Target};

/// How long a request for the lineage waits for the system group: longer than a failover.
const LINEAGE_WAIT_MAX: Duration = Duration::from_secs(5);

/// The age of the backups, for alerts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupTimes {
    /// The time of the newest backup in milliseconds since 1970; 0 without one.
    pub last_success_ms: u64,
    /// The time after which the next backup is expected.
    pub every: Duration,
}

/// What the system group records of backups, as one node reaches it.
#[derive(Clone, Copy, Debug)]
pub struct BackupRecords<'a>(pub &'a Service);

impl BackupRecords<'_> {
    /// Records that a backup of the cluster with this id is complete; returns the recorded time. Repeating it is
    /// harmless.
    ///
    /// # Errors
    ///
    /// When this is another cluster.
    #[boxed]
    pub async fn record_backup(
        &self,
        cluster: &str,
        place: String,
        every_s: Option<u64>,
        is_forked: Option<bool>,
        context: &Context,
    ) -> Result<u64, ServiceError> {
        let routes = self.0.coordinator.wait_for_catalog(context).await?;
        let own = routes.catalog.cluster;
        if own.to_string() != cluster {
            let reason = format!(
                "this is cluster {own}, and the backup is of another one: check the endpoint"
            );
            return Err(ErrorKind::Rejected { code: ErrorCode::Refused, reason }.into());
        }
        let at_ms = self.0.env().clock.wall_ms();
        let last = LastBackup { cluster: own, at_ms, place, every_s };
        let command = Command::Lineage(LineageChange::Record(last, is_forked));
        let index = self.propose(&command, context).await?;
        let deadline = context.deadline.min(self.0.env().clock.now() + CATALOG_APPLY_WAIT_MAX);
        // The backup is recorded even if this node does not learn of it in time.
        drop(self.0.coordinator.groups.wait_applied(GroupId::SYSTEM, index, deadline).await);
        Ok(at_ms)
    }

    async fn propose(&self, command: &Command, context: &Context) -> Result<u64, ServiceError> {
        let router = |_: &RoutingTable| {
            let request = GroupRequest::Propose(command.encode());
            Ok(RoutedRequest::idempotent(Target::System, request))
        };
        Ok(execute_with_retry(&self.0.coordinator, context, &router)
            .await?
            .proposal_result()?
            .index)
    }

    /// Brings the local lineage up to date, with a new mark if one is wanted; returns whether that has worked. A backup
    /// must be possible without it, for example of a cluster whose disks are exhausted.
    ///
    /// # Errors
    ///
    /// When this node learns of no catalog in time.
    #[boxed]
    pub async fn update_lineage(
        &self,
        marks: bool,
        context: &Context,
    ) -> Result<bool, ServiceError> {
        let (node, now) = (&self.0.coordinator, self.0.env().clock.now());
        let catalog = &node.wait_for_catalog(context).await?.catalog;
        let deadline = now + (context.deadline.since(now) / 2).min(LINEAGE_WAIT_MAX);
        if !marks {
            return Ok(node.catalog_refresher.catalog(deadline).await.is_ok());
        }
        let (process, at_ms) =
            (node.process_clock.continuity_id(&node.env), node.env.clock.wall_ms());
        let mark =
            Command::Lineage(LineageChange::Mark { cluster: catalog.cluster, process, at_ms });
        let index = match self.propose(&mark, &Context { deadline, ..context.clone() }).await {
            Ok(index) => index,
            Err(error) => {
                tracing::warn!(%error, "cannot add a backup's mark to the lineage");
                return Ok(false);
            }
        };
        Ok(node.groups.wait_applied(GroupId::SYSTEM, index, deadline).await.is_ok())
    }

    /// Returns the lineage in the local replica; `None` until the replica is open.
    pub fn lineage(&self) -> Option<BackupLineage> {
        let cluster = self.0.catalog()?.cluster;
        let get = |key| self.0.coordinator.groups.get(GroupId::SYSTEM, key).ok();
        let (row, last) = (get(BACKUP_LINEAGE_KEY)?.value, get(LAST_BACKUP_KEY)?.value);
        BackupLineage::of(row.as_ref(), last.as_ref(), cluster, self.0.env().clock.wall_ms()).ok()
    }

    /// Returns the last recorded backup of this cluster, as far as the local replica knows it. A record
    /// from the future counts as none: it would hide that backups are late until its date has passed.
    pub fn last_backup(&self) -> Option<LastBackup> {
        let cluster = self.0.catalog()?.cluster;
        let row = self.0.coordinator.groups.get(GroupId::SYSTEM, LAST_BACKUP_KEY).ok()?.value?;
        let latest_ms = self.0.env().clock.wall_ms().saturating_add(BACKUP_FUTURE_MAX_MS);
        LastBackup::decode(&row).ok().filter(|it| it.cluster == cluster && it.at_ms <= latest_ms)
    }

    /// Returns the age of the backups by the record and by this node's schedule; `None` if the node can know of
    /// no backup.
    pub fn backup_times(&self, schedule: Option<&BackupReport>) -> Option<BackupTimes> {
        let last = self.last_backup();
        let found = schedule.and_then(|schedule| schedule.last_success_ms);
        if schedule.is_none() && self.0.catalog().is_none() {
            return None;
        }
        let reported = last.as_ref().and_then(|last| last.every_s);
        let every_s = schedule.map(|schedule| schedule.every_s).or(reported);
        Some(BackupTimes {
            last_success_ms: found.max(last.map(|last| last.at_ms)).unwrap_or(0),
            every: every_s.map_or(BACKUP_EVERY_ASSUMED, Duration::from_secs),
        })
    }
}
