//! Makes backups at regular intervals, for the nodes of a cluster.
//!
//! Every node looks at the location of the backups and reports the time of the newest one. So the time is
//! right also after a restart. One node makes the backups.
//!
//! Promises: only the backups of the cluster's own history are counted and removed. A node that is no longer the one
//! to make them gives up the backup that it makes. Whatever the location does, the node goes on and reports it
//! (`thread`). Relies on: a location that all nodes share, which each of them checks (`sharing`).

mod newest;
mod sharing;
mod status;
mod thread;

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::create::{CutPolicy, Source, create, has_majority};
use super::error::{BackupError, failed};
use super::id::time_of;
use super::legacy::members::Members;
use super::limits::{SCHEDULE_CHECK_EVERY, SCHEDULE_CHOSEN_CHECK_EVERY, SCHEDULE_RETRY};
use super::location::{Change, Location};
use super::manifest::Manifest;
use super::position::Position;
use super::prune::{Planned, Pruned};
use super::record::{NotRecorded, Recorder};
use super::repository::Repository;
use super::restore::unfinished;
use super::retention::{KeptFor, Removal};
use newest::{Known, Newest};
use sharing::{Recorded, is_on_disk_of};
pub use status::ScheduleStatus;
use tetrarch_client::{Client, ClientError};
use tetrarch_model::LastBackup;
use tetrarch_runtime::{Env, boxed, causes};
use tetrarch_wire::Lineage;

/// When backups are made, and where they are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The location of the backups.
    pub place: Location,
    /// The time from one backup to the next.
    pub every: Duration,
    /// The number of intervals for which backups are kept; `None` for ever.
    pub keep: Option<usize>,
}

/// Returns a client of the node.
type NewClient = Box<dyn Fn() -> Result<Client, ClientError> + Send + Sync>;

/// What a schedule asks its node.
pub struct Host {
    /// Returns whether the node needs the rest of its disk.
    pub lacks_disk_space: Box<dyn Fn() -> bool + Send + Sync>,
    /// Returns the id of the node's cluster, once it is founded.
    pub cluster: Box<dyn Fn() -> Option<String> + Send + Sync>,
    /// Returns whether this node makes the backups.
    pub is_chosen: Box<dyn Fn() -> bool + Send + Sync>,
    /// Returns a client of the node, which is bound to the node's cluster.
    pub client: NewClient,
    /// Returns the last backup that the cluster has recorded.
    pub last_backup: Box<dyn Fn() -> Option<LastBackup> + Send + Sync>,
    /// Returns the lineage of the cluster.
    pub lineage: Box<dyn Fn() -> Option<Lineage> + Send + Sync>,
    /// Returns the addresses with which it was founded.
    pub founders: Box<dyn Fn() -> BTreeSet<String> + Send + Sync>,
    /// The id of the node's process, as the cluster's status shows it.
    pub process_id: String,
    /// The data directory of the node.
    pub data_dir: PathBuf,
}

impl Host {
    async fn position(&self) -> Result<Position, BackupError> {
        let members = match (self.lineage)() {
            Some(_) => Members::default(),
            None => self.own_client().await?.1,
        };
        // A node that was starting may have opened its lineage meanwhile.
        Ok(Position::of_cluster((self.lineage)()).with_members(members))
    }

    /// Returns a client of this node's cluster, and its members. The advertised address of a copy may lead to its
    /// original.
    async fn own_client(&self) -> Result<(Client, Members), BackupError> {
        let failed = failed("cannot read the cluster's state");
        let client = (self.client)().map_err(failed)?;
        let cluster = client.cluster_status().await.map_err(failed)?;
        if !cluster.processes.iter().any(|it| it.process_id == self.process_id) {
            return Err(BackupError::OtherProcess(client.endpoints().concat()));
        }
        Ok((client, Members::of(&cluster)))
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").finish_non_exhaustive()
    }
}

/// Makes the backups of a schedule until the node stops.
#[boxed]
pub async fn run_schedule(schedule: Schedule, host: Host, status: ScheduleStatus, env: Env) {
    let (schedule, host) = (Arc::new(schedule), Arc::new(host));
    while !env.tasks.are_waits_ended() {
        let started = thread::start({
            let (schedule, host) = (Arc::clone(&schedule), Arc::clone(&host));
            let (status, env) = (status.clone(), env.clone());
            async move || {
                tokio::select! {
                    () = run_checks(&schedule, &host, &status, &env) => {}
                    () = env.tasks.stopping() => {}
                }
            }
        });
        match started {
            Ok(heartbeat) => {
                thread::watch(heartbeat, schedule.every, |hangs| status.set_hangs(hangs)).await;
            }
            Err(error) => {
                let failure = format!("cannot start the thread for backups: {error}");
                tracing::error!(error = failure, "a scheduled backup failed, and will be retried");
                status.last_check.lock().failure = Some(failure);
            }
        }
        tokio::time::sleep(SCHEDULE_CHECK_EVERY).await;
    }
}

/// Looks at the location again and again, on the threads of the schedule.
async fn run_checks(schedule: &Schedule, host: &Host, status: &ScheduleStatus, env: &Env) {
    let (mut known, mut recorded) = (Known::default(), Recorded::default());
    while !env.tasks.are_waits_ended() {
        let Some(cluster) = (host.cluster)() else {
            tokio::time::sleep(SCHEDULE_CHOSEN_CHECK_EVERY).await;
            continue;
        };
        recorded.update((host.last_backup)(), &schedule.place);
        let check = Box::pin(schedule.check(&cluster, (&mut known, recorded), host, status, env));
        let checked = thread::contain(check).await;
        let failure = checked.as_ref().err().filter(|error| !error.is_locked());
        status.last_check.lock().failure = failure.map(|error| causes(error));
        let pause = match &checked {
            Ok(()) => SCHEDULE_CHECK_EVERY,
            Err(error) if error.is_locked() => {
                tracing::info!(reason = causes(error), "a scheduled backup waits");
                SCHEDULE_CHECK_EVERY
            }
            Err(error) => {
                let (place, error) = (schedule.place.to_string(), causes(error));
                tracing::error!(place, error, "a scheduled backup failed, and will be retried");
                SCHEDULE_RETRY
            }
        };
        let new_record = async {
            while !recorded.update((host.last_backup)(), &schedule.place) {
                tokio::time::sleep(SCHEDULE_CHOSEN_CHECK_EVERY).await;
            }
        };
        tokio::select! {
            () = tokio::time::sleep(pause.min(schedule.every)) => {}
            () = new_record, if checked.is_ok() => {}
        }
    }
}

/// Ends a change of the location.
async fn close(repository: Repository) {
    if let Some(warning) = repository.close().await {
        tracing::warn!(reason = causes(&warning), "a scheduled backup has left its lock");
    }
}

impl Schedule {
    /// Returns whether the calling thread runs a schedule. A panic there fails a backup, and not the node.
    pub fn owns_this_thread() -> bool {
        thread::is_current()
    }

    /// Reports the time of the newest backup, and makes another one if it is time and the node's turn.
    async fn check(
        &self,
        cluster: &str,
        (known, recorded): (&mut Known, Recorded),
        host: &Host,
        status: &ScheduleStatus,
        env: &Env,
    ) -> Result<(), BackupError> {
        let newest = self.newest(cluster, known, host, env).await?;
        status.found(newest.complete_time);
        status.found_homes(&newest.missing_homes);
        status.lacks_backup.set(recorded.is_missing(newest.time).into());
        let is_on_data_disk = is_on_disk_of(&self.place, &host.data_dir);
        status.last_check.lock().is_on_data_disk = is_on_data_disk;
        let now = i64::try_from(env.clock.wall_ms() / 1_000).unwrap_or(i64::MAX);
        let every = i64::try_from(self.every.as_secs()).unwrap_or(i64::MAX);
        if !(host.is_chosen)() {
            return Ok(());
        }
        // Until this cluster makes a backup, that of a copy looks like its continuation.
        let is_due = now.saturating_sub(newest.time) >= every || known.is_continued_by_copy;
        if !is_due && !self.is_home_back(&newest, host, status, env).await? {
            // The backups of `archive` or `create` may postpone the schedule's own for ever.
            let pruned_at = *status.last_check.lock().pruned_at.get_or_insert(env.clock.now());
            if env.clock.now().since(pruned_at) < self.every {
                return Ok(());
            }
            return self.apply_retention(cluster, host, status, env).await;
        }
        let made = self.create(host, env).await;
        if made.as_ref().is_err_and(BackupError::is_full) {
            // The chunks of a killed backup may fill the location. The caller learns of the first failure.
            self.apply_retention(cluster, host, status, env).await.ok();
        }
        let Some(made) = made? else { return Ok(()) };
        tracing::info!(id = made.id, bytes = made.bytes(), "made a scheduled backup");
        status.found_homes(&made.homes);
        if let Err(error) = made.check_homes() {
            tracing::error!(%error, "a scheduled backup is not complete");
        } else {
            status.found(time_of(&made.id).unwrap_or(now));
            self.record(&made, host, env).await;
        }
        self.apply_retention(cluster, host, status, env).await
    }

    /// Returns whether to make a backup early, for a home that the newest one lacks. That happens once an interval,
    /// since a home that comes and goes would fill the location.
    async fn is_home_back(
        &self,
        newest: &Newest,
        host: &Host,
        status: &ScheduleStatus,
        env: &Env,
    ) -> Result<bool, BackupError> {
        let repeated_at = status.last_check.lock().repeated_at;
        let has_repeated = repeated_at.is_some_and(|at| env.clock.now().since(at) < self.every);
        if newest.missing_homes.is_empty() || has_repeated {
            return Ok(false);
        }
        let (client, _) = host.own_client().await?;
        let view = client
            .cluster_status()
            .await
            .map_err(failed("cannot read the cluster's state"))?
            .status
            .view;
        let is_back = newest.missing_homes.iter().any(|home| has_majority(&view, home.group));
        status.last_check.lock().repeated_at = is_back.then(|| env.clock.now());
        Ok(is_back)
    }

    /// Removes the backups from before the time that the schedule covers, and reports a failure.
    async fn apply_retention(
        &self,
        cluster: &str,
        host: &Host,
        status: &ScheduleStatus,
        env: &Env,
    ) -> Result<(), BackupError> {
        let Some(keep) = self.keep else { return Ok(()) };
        // A clock that is ahead would end the protection of recent backups.
        let Some(now_ms) = env.cluster_time().known_ms() else {
            let failure = "old backups were not removed: the cluster time is unknown; check the clocks of the nodes";
            status.last_check.lock().prune_failure = Some(failure.to_owned());
            return Ok(());
        };
        let is_first = !status.last_check.lock().has_pruned;
        let (every, cluster) = (Some(self.every), Some(cluster.to_owned()));
        let removal = Removal::Superseded { keep, every, cluster };
        let pruned = self.prune(&removal, is_first, now_ms, host, env).await;
        let failure = pruned.as_ref().err().filter(|error| !error.is_locked());
        let mut last = status.last_check.lock();
        if !pruned.as_ref().is_err_and(BackupError::is_locked) {
            (last.pruned_at, last.has_pruned) = (Some(env.clock.now()), true);
        }
        last.prune_failure =
            failure.map(|error| format!("old backups were not removed: {}", causes(error)));
        pruned
    }

    /// Records a backup in the cluster, which then knows of it also while the location does not answer.
    async fn record(&self, made: &Manifest, host: &Host, env: &Env) {
        let of = (made.cluster.as_deref(), made.lineage.is_some());
        let recorded = match (host.client)() {
            Ok(client) => Recorder::default().record(&client, of, &self.place, None, env).await,
            Err(error) => Err(NotRecorded::Failed(error)),
        };
        if let Err(error) = recorded {
            tracing::warn!(error = causes(&error), "a scheduled backup was not recorded");
        }
    }

    /// Removes old backups of the cluster, but none that an unfinished restore into the cluster reads.
    async fn prune(
        &self,
        removal: &Removal,
        is_first: bool,
        now_ms: u64,
        host: &Host,
        env: &Env,
    ) -> Result<(), BackupError> {
        let (client, _) = host.own_client().await?;
        let repository = Repository::open_to_change(&self.place, Change::Remove, env).await?;
        let pruned = async {
            let mut plan = repository.plan_prune(removal, now_ms).await?;
            // After the plan, which takes long: a restore may have begun meanwhile.
            plan.keep_sources(&unfinished(&client).await?);
            let position = host.position().await?;
            plan.keep_foreign(&position, &(host.founders)(), is_first, now_ms);
            for Planned { id, reason, .. } in plan.backups() {
                if let Some(
                    reason @ (KeptFor::FillsGap
                    | KeptFor::LastOfHome
                    | KeptFor::Restore
                    | KeptFor::PossibleOriginal),
                ) = reason
                {
                    tracing::info!(id, %reason, "an old backup stays");
                }
            }
            repository.carry_out(&plan).await
        }
        .await;
        close(repository).await;
        let Pruned { backups, chunks } = pruned?;
        tracing::info!(backups, chunks, "checked for old backups, and removed them");
        Ok(())
    }

    /// Returns the newest backups of a cluster.
    async fn newest(
        &self,
        cluster: &str,
        known: &mut Known,
        host: &Host,
        env: &Env,
    ) -> Result<Newest, BackupError> {
        let is_missing = |directory: &std::path::Path| matches!(directory.try_exists(), Ok(false));
        if matches!(&self.place, Location::Directory(directory) if is_missing(directory)) {
            return Ok(Newest::default());
        }
        known.newest(&Repository::open(&self.place)?, cluster, host, env.clock.wall_ms()).await
    }

    /// Makes a backup; returns `None` if the node stops, or another one makes them now.
    async fn create(&self, host: &Host, env: &Env) -> Result<Option<Manifest>, BackupError> {
        let source = Source {
            client: host.own_client().await?.0,
            bytes_per_second: None,
            cut_policy: CutPolicy::Required,
            progress: &|_bytes, _what| {},
            warn: &|warning| tracing::warn!(warning, "a scheduled backup has a problem"),
        };
        let mut repository = Repository::open_to_change(&self.place, Change::Add, env).await?;
        let no_longer_chosen = async {
            while (host.is_chosen)() {
                tokio::time::sleep(SCHEDULE_CHOSEN_CHECK_EVERY).await;
            }
        };
        let out_of_disk_space = async {
            let shares_disk = is_on_disk_of(&self.place, &host.data_dir);
            while !(shares_disk && (host.lacks_disk_space)()) {
                tokio::time::sleep(crate::limits::SCHEDULE_DISK_CHECK_EVERY).await;
            }
        };
        let made = tokio::select! {
            biased;
            () = out_of_disk_space => Err(BackupError::NodeNeedsDiskSpace),
            made = create(&repository, source, env) => made.map(Some),
            () = no_longer_chosen => Ok(None),
            () = env.tasks.waits_ended() => Ok(None),
        };
        if made.is_err() {
            match repository.clean_up_after_failure(env).await {
                Ok(chunks) => tracing::info!(chunks, "cleaned up after a failed backup"),
                Err(error) => {
                    tracing::warn!(error = causes(&error), "cannot clean up after a failed backup");
                }
            }
        }
        close(repository).await;
        made
    }
}
