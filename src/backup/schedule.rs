//! Makes backups at regular intervals, for the nodes of a cluster.
//!
//! Every node looks at the place of the backups and reports the time of the newest one. So the time is
//! right also after a restart. One node makes the backups.
//!
//! Promises: a node that is no longer the one to make them gives up the backup that it makes. Relies on: a
//! place that all nodes share, and that no other cluster uses.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Unit;

use super::create::{CutPolicy, Source, create};
use super::error::BackupError;
use super::id::{is_of_future, time_of};
use super::limits::{SCHEDULE_CHECK_EVERY, SCHEDULE_CHOSEN_CHECK_EVERY, SCHEDULE_RETRY};
use super::manifest::Manifest;
use super::place::Place;
use super::repository::{Change, Repository};
use tetrarch_client::{Client, ClientError};
use tetrarch_runtime::metrics::{AddMetric, Metrics};
use tetrarch_runtime::{Env, causes};

/// When backups are made, and where they are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The place, which only this cluster uses.
    pub place: Place,
    /// The time from one backup to the next.
    pub every: Duration,
    /// The number of backups that are kept; `None` for all.
    pub keep: Option<usize>,
}

/// Returns a client for an address.
type NewClient = Box<dyn Fn(Option<&str>) -> Result<Client, ClientError> + Send + Sync>;

/// What a schedule asks its node.
pub struct Host {
    /// Returns whether this node makes the backups.
    pub is_chosen: Box<dyn Fn() -> bool + Send + Sync>,
    /// Returns a client that asks only the node at an address, or with `None` one of the whole cluster.
    pub client: NewClient,
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").finish_non_exhaustive()
    }
}

/// What a schedule has found and done, for metrics and reports. Clones share it.
#[derive(Clone, Debug)]
pub struct ScheduleStatus {
    last_success: Gauge,
    every: Duration,
    place: Place,
    last_check: Arc<Mutex<LastCheck>>,
}

/// The result of the last check of the schedule.
#[derive(Debug, Default)]
struct LastCheck {
    /// Whether the backups were listed at least once.
    has_checked: bool,
    /// Why the last attempt failed.
    failure: Option<String>,
}

impl ScheduleStatus {
    /// Registers the metric of the interval.
    pub fn register(schedule: &Schedule, metrics: &Metrics) -> Self {
        let help = "Time from one scheduled backup to the next";
        let interval: Gauge = metrics.register(|registry| {
            registry.add_with_unit("backup_interval", help, Unit::Seconds, Gauge::default())
        });
        interval.set(i64::try_from(schedule.every.as_secs()).unwrap_or(i64::MAX));
        let (every, place) = (schedule.every, schedule.place.clone());
        Self { last_success: Gauge::default(), every, place, last_check: Arc::default() }
    }

    /// Returns the time from one backup to the next.
    pub fn every(&self) -> Duration {
        self.every
    }

    /// Returns the place of the backups.
    pub fn place(&self) -> &Place {
        &self.place
    }

    /// Returns the time of the newest complete backup in seconds since 1970, 0 if there is none; `None`
    /// before the node has looked.
    pub fn last_success(&self) -> Option<u64> {
        let has_checked = self.last_check.lock().has_checked;
        has_checked.then(|| u64::try_from(self.last_success.get()).unwrap_or(0))
    }

    /// Returns why the last attempt to look at the place, or to make a backup, failed.
    pub fn failure(&self) -> Option<String> {
        self.last_check.lock().failure.clone()
    }

    fn found(&self, newest: i64) {
        self.last_success.set(newest);
        self.last_check.lock().has_checked = true;
    }
}

/// Makes the backups of a schedule until the node stops.
pub async fn run_schedule(schedule: Schedule, host: Host, status: ScheduleStatus, env: Env) {
    while !env.tasks.are_waits_ended() {
        let checked = schedule.check(&host, &status, &env).await;
        let failure = checked.as_ref().err().filter(|error| !error.is_locked());
        status.last_check.lock().failure = failure.map(|error| causes(error));
        let pause = match checked {
            Ok(()) => SCHEDULE_CHECK_EVERY,
            Err(error) if error.is_locked() => {
                tracing::info!(reason = causes(&error), "a scheduled backup waits");
                SCHEDULE_CHECK_EVERY
            }
            Err(error) => {
                let (place, error) = (schedule.place.to_string(), causes(&error));
                tracing::error!(place, error, "a scheduled backup failed, and is tried again");
                SCHEDULE_RETRY
            }
        };
        tokio::time::sleep(pause.min(schedule.every)).await;
    }
}

impl Schedule {
    /// Reports the time of the newest backup, and makes another one if it is time and the node's turn.
    async fn check(
        &self,
        host: &Host,
        status: &ScheduleStatus,
        env: &Env,
    ) -> Result<(), BackupError> {
        let newest = self.newest(env).await?;
        status.found(newest);
        let now = i64::try_from(env.clock.wall_ms() / 1_000).unwrap_or(i64::MAX);
        let every = i64::try_from(self.every.as_secs()).unwrap_or(i64::MAX);
        if now.saturating_sub(newest) < every || !(host.is_chosen)() {
            return Ok(());
        }
        let Some(made) = self.create(host, env).await? else { return Ok(()) };
        tracing::info!(id = made.id, bytes = made.bytes(), "made a scheduled backup");
        status.found(time_of(&made.id).unwrap_or(now));
        if let Some(keep) = self.keep {
            let repository = Repository::open_to_change(&self.place, Change::Remove, env).await?;
            let pruned = repository.prune(keep, env.clock.wall_ms()).await;
            repository.close().await;
            pruned?;
        }
        Ok(())
    }

    /// Returns the time of the newest backup in seconds since 1970, or 0.
    async fn newest(&self, env: &Env) -> Result<i64, BackupError> {
        if matches!(&self.place, Place::Directory(directory) if !directory.exists()) {
            return Ok(0);
        }
        // A node whose clock was wrong may have made a backup of the future, which must not stop all others.
        let now = env.clock.wall_ms();
        let ids = Repository::open(&self.place)?.ids().await?;
        let past = ids.iter().filter(|id| !is_of_future(id, now));
        Ok(past.filter_map(|id| time_of(id)).max().unwrap_or(0))
    }

    /// Makes a backup; returns `None` if the node stops, or another one makes them now.
    async fn create(&self, host: &Host, env: &Env) -> Result<Option<Manifest>, BackupError> {
        let client = (host.client)(None).map_err(|source| {
            let what = "cannot create a client for the backup".to_owned();
            BackupError::Cluster { what, source }
        })?;
        let source = Source {
            client,
            node: &|address| (host.client)(Some(address)),
            bytes_per_second: None,
            cut_policy: CutPolicy::IfPossible,
            progress: &|_bytes, _what| {},
        };
        let repository = Repository::open_to_change(&self.place, Change::Add, env).await?;
        let no_longer_chosen = async {
            while (host.is_chosen)() {
                tokio::time::sleep(SCHEDULE_CHOSEN_CHECK_EVERY).await;
            }
        };
        let made = tokio::select! {
            made = create(&repository, source, env) => made.map(Some),
            () = no_longer_chosen => Ok(None),
            () = env.tasks.waits_ended() => Ok(None),
        };
        repository.close().await;
        made
    }
}
