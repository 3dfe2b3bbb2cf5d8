//! `tetrarch backup`: copies of the cluster's data in a directory or a bucket, and the way back.
//!
//! Promises: results go to standard output, and progress to standard error.

mod contents;
mod list;
mod prune;
mod restore;
mod verify;

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use serde_json::json;

use self::contents::Contents;
use super::archive::ArchiveArgs;
use super::connection::{print_waiting, print_warning};
use super::namespaces::ClusterArgs;
use super::{CommandError, advice, print, quote};
use crate::limits::BACKUP_LOCK_RETRY_EVERY;
use tetrarch_backup::{
    BackupError, Change, Choice, CutPolicy, Location, Manifest, Recorder, Repository, Source, Waits,
};
use tetrarch_config::units::{MIB, MS, duration_in, duration_or_zero, size_in};
use tetrarch_runtime::{Env, causes};

#[derive(Debug, Subcommand)]
pub(super) enum BackupCommand {
    /// Creates a backup of all namespaces of a running cluster.
    ///
    /// Backups are deduplicated: data that is already in the backup location is not stored again. If a home cannot be
    /// read, the other namespaces are stored, and the command then fails.
    Create {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Limits the read rate, in MiB per second [default: no limit].
        #[arg(long, value_name = "MIB", value_parser = size_in(MIB, 1..=1_000_000))]
        limit: Option<u64>,
        /// Fails unless the backup is a consistent snapshot across all groups. That is the default.
        #[arg(long)]
        one_moment: bool,
        /// Takes a separate snapshot of each group, which needs no history and pauses no writes. The
        /// backup may then contain part of a cross-group transaction.
        #[arg(long, conflicts_with = "one_moment")]
        own_moments: bool,
        /// The expected interval between backups. The cluster warns after twice this time [default:
        /// 24h].
        #[arg(long, value_name = "TIME", value_parser = duration_in(MS, 1_000..=366 * 86_400_000))]
        expect_every: Option<Duration>,
        #[command(flatten)]
        lock: LockWaitArgs,
        /// The backup location: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or
        /// az://CONTAINER/PREFIX.
        #[arg(value_name = "LOCATION")]
        place: OsString,
    },
    /// Runs a continuous backup for point-in-time recovery, until it is stopped.
    ///
    /// It saves the changes at regular intervals, and each save is a restore point for `backup restore
    /// --at`. It starts with a full backup if there is none.
    Archive(ArchiveArgs),
    /// Lists the backups and restore points in a backup location.
    List(StoredArgs),
    /// Reads a whole backup and checks its integrity. Needs no cluster.
    Verify(verify::VerifyArgs),
    /// Deletes old backups, and the data that no other backup uses.
    Prune(prune::PruneArgs),
    /// Restores a backup or a restore point into new or empty namespaces.
    Restore(restore::RestoreArgs),
}

#[derive(Debug, Args)]
pub(super) struct StoredArgs {
    /// Prints JSON.
    #[arg(long)]
    json: bool,
    /// The backup location: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or
    /// az://CONTAINER/PREFIX.
    #[arg(value_name = "LOCATION")]
    place: OsString,
}

/// The wait for the lock of a backup location.
#[derive(Debug, Args)]
pub(super) struct LockWaitArgs {
    /// How long to wait if another backup or prune has locked the location; `0s` fails at once.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = duration_or_zero)]
    lock_wait: Duration,
}

impl LockWaitArgs {
    /// Opens a place for a change as soon as its lock is free.
    async fn open(
        &self,
        place: &Location,
        change: Change,
        env: &Env,
    ) -> Result<Repository, CommandError> {
        let (began, mut is_first) = (env.clock.now(), true);
        loop {
            match open_to_change(place, change, env).await {
                Err(error)
                    if error.is_locked() && env.clock.now().since(began) < self.lock_wait =>
                {
                    if std::mem::take(&mut is_first) {
                        let limit = self.lock_wait;
                        print_waiting(&format!(
                            "another backup or prune has locked {place} (--lock-wait {limit:?})"
                        ));
                    }
                    tokio::time::sleep(BACKUP_LOCK_RETRY_EVERY).await;
                }
                opened => return opened.map_err(failed),
            }
        }
    }
}

pub(super) async fn run(command: BackupCommand, env: &Env) -> Result<(), CommandError> {
    match command {
        BackupCommand::Create {
            cluster,
            limit,
            one_moment,
            own_moments,
            expect_every,
            lock,
            place,
        } => {
            let client = cluster.connection.client(env)?;
            let place = Location::parse(&place).map_err(usage_error)?;
            let mut repository = lock.open(&place, Change::Add, env).await?;
            let progress = Progress::new();
            let source = Source {
                client: client.clone(),
                bytes_per_second: limit,
                cut_policy: if one_moment || !own_moments {
                    CutPolicy::Required
                } else {
                    CutPolicy::No
                },
                progress: &|bytes, what| progress.set(bytes, what),
                warn: &|text| progress.0.suspend(|| print_warning(text)),
            };
            let manifest = tetrarch_backup::create(&repository, source, env).await;
            progress.end();
            if manifest.is_err() {
                clean_up_after_failure(&mut repository, env).await;
            }
            close(repository).await;
            let manifest = manifest.map_err(failed)?;
            let of = (manifest.cluster.as_deref(), manifest.lineage.is_some());
            let has_homes = manifest.check_homes().map_err(failed);
            if has_homes.is_ok()
                && let Err(error) =
                    Recorder::default().record(&client, of, &place, expect_every, env).await
            {
                print::note(format!("warning: {}", causes(&error)));
            }
            if cluster.json {
                print::json(&summary(&manifest, manifest.moment_ms));
            } else {
                print::line(&manifest.id);
                print::note(format!(
                    "{}, {} in all; to check it: tetrarch backup verify {}",
                    Contents::of_backup(&manifest),
                    HumanBytes(manifest.bytes()),
                    quote::argument(&place)
                ));
            }
            has_homes?;
        }
        BackupCommand::Archive(args) => super::archive::run(args, env).await?,
        BackupCommand::List(args) => list::run(args, env).await?,
        BackupCommand::Verify(args) => verify::run(args, env).await?,
        BackupCommand::Prune(args) => prune::run(args, env).await?,
        BackupCommand::Restore(args) => restore::run(args, env).await?,
    }
    Ok(())
}

/// Opens a place that must have backups: a misspelt name must not create a directory.
async fn existing(place: &OsString, env: &Env) -> Result<(Location, Repository), CommandError> {
    let place = Location::parse(place).map_err(usage_error)?;
    let missing = || {
        let text =
            format!("{place} has no backups: give the location that you gave to `backup create`");
        CommandError::usage(text)
    };
    let (waits, own) = (Waits::new(&place, print_warning), place.clone());
    let opened = env.tasks.blocking(move || match &own {
        Location::Directory(directory) if !directory.join("backups").is_dir() => None,
        _ => Some(Repository::open(&own)),
    });
    let opened = waits.during("open", &"it", opened).await.ok_or_else(missing)?;
    let repository = opened.map_err(failed)?.reporting(waits);
    if matches!(place, Location::Bucket(_)) && repository.is_empty().await.map_err(failed)? {
        return Err(missing());
    }
    Ok((place, repository))
}

/// Removes the chunks of a failed backup or restore point, and says what became of them.
pub(super) async fn clean_up_after_failure(repository: &mut Repository, env: &Env) {
    match repository.clean_up_after_failure(env).await {
        Ok(0) => {}
        Ok(chunks) => {
            print::note(format!("the backup has failed, so {chunks} unused chunks were removed"));
        }
        Err(warning) => print_warning(&causes(&warning)),
    }
}

/// Ends a change, and warns if its lock stays.
pub(super) async fn close(repository: Repository) {
    if let Some(warning) = repository.close().await {
        print::note(format!("warning: {}", causes(&warning)));
    }
}

/// Opens a place for a change, and warns of each call on it that takes long.
pub(super) async fn open_to_change(
    place: &Location,
    change: Change,
    env: &Env,
) -> Result<Repository, BackupError> {
    let waits = Waits::new(place, print_warning);
    let opened = waits.during("lock", &"it", Repository::open_to_change(place, change, env)).await;
    Ok(opened?.reporting(waits))
}

#[allow(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
pub(super) fn usage_error(error: BackupError) -> CommandError {
    CommandError::usage(causes(&error))
}

#[allow(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
pub(super) fn failed(error: BackupError) -> CommandError {
    let advice = match &error {
        BackupError::Cluster { source, .. } | BackupError::Group { source, .. } => advice(source),
        _ => "",
    };
    CommandError::failed(format!("{}{advice}", causes(&error)))
}

fn rows(backup: &Manifest) -> u64 {
    backup.groups.iter().map(|group| group.rows).sum()
}

/// Returns the JSON of a backup, with its last moment.
fn summary(backup: &Manifest, last: Option<u64>) -> serde_json::Value {
    let names: Vec<_> = backup.namespaces.iter().map(|namespace| &namespace.name).collect();
    json!({
        "id": backup.id, "cluster": backup.cluster, "release": backup.release,
        "namespaces": names, "rows": rows(backup), "bytes": backup.bytes(),
        "contents": Contents::of_backup(backup),
        "moment": backup.moment_ms.map(tetrarch_backup::time_text),
        "last_moment": last.map(tetrarch_backup::time_text),
        "warnings": backup.warnings(), "missing_homes": backup.missing_homes(),
    })
}

/// Prints what the user must know about the sources of a restore.
fn warn_about(choice: &Choice) {
    for warning in &choice.warnings {
        print::note(format!("warning: {warning}"));
    }
}

/// A line on the terminal with the bytes so far.
pub(super) struct Progress(ProgressBar);

impl Progress {
    pub(super) fn new() -> Self {
        let bar = ProgressBar::new_spinner();
        let style = ProgressStyle::with_template("{spinner} {elapsed_precise} {msg}");
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
        bar.enable_steady_tick(Duration::from_millis(200));
        Self(bar)
    }

    pub(super) fn set(&self, bytes: u64, what: &str) {
        self.0.set_message(format!("{}, {what}", HumanBytes(bytes)));
    }

    pub(super) fn end(&self) {
        self.0.finish_and_clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_change_waits_for_the_lock_up_to_its_limit() {
        let (dir, env) = (tempfile::tempdir().unwrap(), Env::system());
        let place = Location::Directory(dir.path().to_owned());
        let open =
            async |lock_wait| LockWaitArgs { lock_wait }.open(&place, Change::Add, &env).await;
        let holder = open(Duration::ZERO).await.unwrap();
        let (waiter, ()) = tokio::join!(open(Duration::MAX), async {
            assert!(open(Duration::ZERO).await.is_err());
            assert!(open(BACKUP_LOCK_RETRY_EVERY).await.is_err());
            close(holder).await;
        });
        close(waiter.unwrap()).await;
    }
}
