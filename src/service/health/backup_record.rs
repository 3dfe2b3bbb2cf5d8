//! Records the last backup of the cluster, and says what a node knows of it.
//!
//! Promises: a report changes neither the catalog nor a group with keys. Its time is that of the node. A
//! recovered cluster ignores the record of its predecessor. Relies on every node having a replica of the system
//! group.

use std::time::Duration;

use tetrarch_model::rows::LAST_BACKUP_KEY;
use tetrarch_model::{Command, GroupId, LastBackup};
use tetrarch_placement::Feature;

use crate::Service;
use crate::error::{ErrorCode, ErrorKind, ServiceError};
use crate::health::BackupReport;
use crate::limits::{BACKUP_EVERY_ASSUMED, BACKUP_FUTURE_MAX_MS, CATALOG_APPLY_WAIT_MAX};
use crate::request::Context;
use crate::routing::forward::GroupRequest;
use crate::routing::retry::{RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};

/// The age of the backups, for alerts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupTimes {
    /// The time of the newest backup in milliseconds since 1970; 0 without one.
    pub last_success_ms: u64,
    /// The time after which the next backup is expected.
    pub every: Duration,
}

impl Service {
    /// Records that a backup of the cluster with this id is complete; returns the recorded time. Repeating it is
    /// harmless.
    ///
    /// # Errors
    ///
    /// When this is another cluster, or its upgrade from release 0.2.0 is not finalized.
    pub async fn record_backup(
        &self,
        cluster: &str,
        place: String,
        every_s: Option<u64>,
        context: &Context,
    ) -> Result<u64, ServiceError> {
        self.require_format(Feature::BackupRecord.min_format(), context).await?;
        let routes = self.coordinator.wait_for_catalog(context).await?;
        let own = routes.catalog.cluster;
        if own.to_string() != cluster {
            let reason = format!(
                "this is cluster {own}, and the backup is of another one: check the endpoint"
            );
            return Err(ErrorKind::Rejected { code: ErrorCode::Refused, reason }.into());
        }
        let at_ms = self.env().clock.wall_ms();
        let command = Command::LastBackup(LastBackup { cluster: own, at_ms, place, every_s });
        let router = |_: &RoutingTable| {
            let request = GroupRequest::Propose(command.encode());
            Ok(RoutedRequest::idempotent(Target::System, request))
        };
        let stored =
            execute_with_retry(&self.coordinator, context, &router).await?.proposal_result()?;
        let deadline = context.deadline.min(self.env().clock.now() + CATALOG_APPLY_WAIT_MAX);
        // The backup is recorded even if this node does not learn of it in time.
        drop(self.coordinator.groups.wait_applied(GroupId::SYSTEM, stored.index, deadline).await);
        Ok(at_ms)
    }

    /// Returns the last recorded backup of this cluster, as far as the local replica knows it. A record
    /// from the future counts as none: it would hide that backups are late until its date has passed.
    pub fn last_backup(&self) -> Option<LastBackup> {
        let cluster = self.catalog()?.cluster;
        let row = self.coordinator.groups.get(GroupId::SYSTEM, LAST_BACKUP_KEY).ok()?.value?;
        let latest_ms = self.env().clock.wall_ms().saturating_add(BACKUP_FUTURE_MAX_MS);
        LastBackup::decode(&row).ok().filter(|it| it.cluster == cluster && it.at_ms <= latest_ms)
    }

    /// Returns the age of the backups by the record and by this node's schedule; `None` if the node can know of
    /// no backup.
    pub fn backup_times(&self, schedule: Option<&BackupReport>) -> Option<BackupTimes> {
        let last = self.last_backup();
        let found = schedule.and_then(|schedule| schedule.last_success_ms);
        let is_recording =
            self.catalog().is_some_and(|catalog| catalog.allows(Feature::BackupRecord));
        if schedule.is_none() && !is_recording {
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
