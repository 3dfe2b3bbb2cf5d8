//! What the schedule of backups has found and done on this node, for its metrics and its health.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Unit;

use super::Schedule;
use crate::error::BackupError;
use crate::homes::{SavedHome, check_none_missing};
use crate::location::Location;
use tetrarch_runtime::Instant;
use tetrarch_runtime::metrics::{AddMetric, Metrics};

/// What a schedule has found and done, for metrics and reports. Clones share it.
#[derive(Clone, Debug)]
pub struct ScheduleStatus {
    last_success: Gauge,
    pub(super) lacks_backup: Gauge,
    every: Duration,
    place: Location,
    pub(super) last_check: Arc<Mutex<LastCheck>>,
}

/// The result of the last check of the schedule.
#[derive(Debug, Default)]
pub(super) struct LastCheck {
    /// Whether the backups were listed at least once.
    has_checked: bool,
    /// Why the last attempt failed.
    pub(super) failure: Option<String>,
    /// Why the last clean-up failed, unless another node has made a backup since.
    pub(super) prune_failure: Option<String>,
    /// Which homes the newest backup lacks.
    missing_homes: Option<String>,
    /// When this node last made a backup early, because a missing home was back.
    pub(super) repeated_at: Option<Instant>,
    /// When this node last ran a clean-up, or else when it was first its turn.
    pub(super) pruned_at: Option<Instant>,
    pub(super) has_pruned: bool,
    /// Whether a call on the location has not returned for too long.
    hangs: bool,
    pub(super) is_on_data_disk: bool,
}

impl ScheduleStatus {
    /// Registers the metrics of the schedule.
    pub fn register(schedule: &Schedule, metrics: &Metrics) -> Self {
        let help = "Interval between scheduled backups";
        let interval: Gauge = metrics.register(|registry| {
            registry.add_with_unit("backup_interval", help, Unit::Seconds, Gauge::default())
        });
        interval.set(i64::try_from(schedule.every.as_secs()).unwrap_or(i64::MAX));
        let (every, place) = (schedule.every, schedule.place.clone());
        let help = "1 while this node does not find the last recorded backup in its configured backup location";
        let lacks_backup =
            metrics.register(|registry| registry.add("backup_not_found", help, Gauge::default()));
        Self {
            last_success: Gauge::default(),
            lacks_backup,
            every,
            place,
            last_check: Arc::default(),
        }
    }

    /// Returns the time from one backup to the next.
    pub fn every(&self) -> Duration {
        self.every
    }

    /// Returns the location of the backups.
    pub fn place(&self) -> &Location {
        &self.place
    }

    /// Returns the time of the newest complete backup in seconds since 1970, 0 if there is none; `None`
    /// before the node has looked.
    pub fn last_success(&self) -> Option<u64> {
        let has_checked = self.last_check.lock().has_checked;
        has_checked.then(|| u64::try_from(self.last_success.get()).unwrap_or(0))
    }

    /// Returns why the last attempt to look at the location, or to make a backup, failed.
    pub fn failure(&self) -> Option<String> {
        let last = self.last_check.lock();
        let hangs = last.hangs.then(|| BackupError::Hangs(self.place.to_string()).to_string());
        let failures = [&hangs, &last.failure, &last.missing_homes, &last.prune_failure];
        failures.into_iter().flatten().next().cloned()
    }

    /// Returns whether the node does not find the backup that the cluster has recorded for the location.
    pub fn lacks_backup(&self) -> bool {
        self.lacks_backup.get() > 0
    }

    /// Returns whether the location is on the file system of the node's data directory.
    pub fn is_on_data_disk(&self) -> bool {
        self.last_check.lock().is_on_data_disk
    }

    pub(super) fn found(&self, newest: i64) {
        let mut last = self.last_check.lock();
        last.has_checked = true;
        if self.last_success.set(newest) != newest {
            last.prune_failure = None;
        }
    }

    pub(super) fn found_homes(&self, homes: &[SavedHome]) {
        let lack = check_none_missing(homes, "the newest backup").err();
        self.last_check.lock().missing_homes = lack.map(|error| error.to_string());
    }

    pub(super) fn set_hangs(&self, hangs: bool) {
        self.last_check.lock().hangs = hangs;
        let place = self.place.to_string();
        match hangs {
            true => tracing::error!(place, "the backup location does not answer"),
            false => tracing::info!(place, "the backup location answers again"),
        }
    }
}
