//! `tetrarch backup archive`: the changes of a cluster, stored at regular intervals.
//!
//! Promises: it goes on after errors of the cluster and of the store, and says so; the first step must work, or
//! wait for another process. It
//! holds the place only while it writes, so that backups can be removed meanwhile.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use indicatif::HumanBytes;
use serde_json::json;

use super::backup::{clean_up_after_failure, failed, open_to_change, usage_error};
use super::namespaces::ClusterArgs;
use super::{CommandError, print};
use tetrarch_backup::limits::{
    ARCHIVE_EXPECTED_EVERY_MIN, ARCHIVE_LOCKED_PAUSE_MAX, ARCHIVE_MISSING_HOME_PAUSE,
};
use tetrarch_backup::{
    Archive, Archived, BackupError, Change, CutPolicy, Location, Recorder, Repository, Source,
};
use tetrarch_client::Client;
use tetrarch_runtime::{Env, Instant, causes};

#[derive(Debug, Args)]
pub(super) struct ArchiveArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The interval between restore points. Each one pauses writes for a few milliseconds.
    #[arg(long, default_value = "1m", value_parser = super::duration)]
    every: Duration,
    /// The interval between full backups. A restore reads one backup and all changes after it.
    #[arg(long, default_value = "24h", value_parser = backup_interval)]
    backup_every: Duration,
    /// The backup location: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or
    /// az://CONTAINER/PREFIX.
    #[arg(value_name = "LOCATION")]
    place: OsString,
}

/// Parses the interval between full backups. It needs a unit, since it decides what a prune deletes.
pub(super) fn backup_interval(text: &str) -> Result<Duration, String> {
    super::duration(tetrarch_units::require_unit(text).map_err(|error| error.to_string())?)
}

/// What the next step needs.
struct Progress {
    client: Client,
    recorder: Recorder,
    /// What the last step has returned.
    last: Option<Archive>,
    /// When the next backup is due.
    backup_due: Option<Instant>,
    /// Whether the cluster did not record the last step, which the user was told.
    has_warned: bool,
}

pub(super) async fn run(args: ArchiveArgs, env: &Env) -> Result<(), CommandError> {
    // A place that hangs while it is locked or released must not keep the command from stopping.
    let stop_is_late = async {
        super::stopped().await;
        tokio::time::sleep(tetrarch_backup::limits::LOCK_RELEASE_WAIT_MAX).await;
    };
    tokio::select! {
        ended = Box::pin(run_steps(args, env)) => ended,
        () = stop_is_late => Ok(()),
    }
}

async fn run_steps(args: ArchiveArgs, env: &Env) -> Result<(), CommandError> {
    let place = Location::parse(&args.place).map_err(usage_error)?;
    let client = args.cluster.connection.client(env)?;
    let mut progress = Progress {
        client,
        recorder: Recorder::default(),
        last: None,
        backup_due: None,
        has_warned: false,
    };
    let mut has_worked = false;
    let mut stop = std::pin::pin!(super::stopped());
    loop {
        let mut next = env.clock.now() + args.every;
        let repository = open_to_change(&place, Change::Remove, env).await;
        let stored = match &repository {
            Err(_) => None,
            Ok(repository) => tokio::select! {
                stored = step(&args, repository, &mut progress, env) => Some(stored),
                () = &mut stop => None,
            },
        };
        // Also when it was stopped: a lock in a bucket would keep others waiting.
        let error = match (repository, stored) {
            (Err(error), _) => Some(error),
            (Ok(mut repository), stored) => {
                if matches!(stored, Some(Err(_))) {
                    clean_up_after_failure(&mut repository, env).await;
                }
                super::backup::close(repository).await;
                match stored {
                    None => return Ok(()),
                    Some(Ok(archived)) => {
                        print_archived(&args, &archived);
                        tokio::select! {
                            () = record(&args, &place, &mut progress, env) => {}
                            () = &mut stop => return Ok(()),
                        }
                        None
                    }
                    Some(Err(error)) => Some(error),
                }
            }
        };
        if progress.last.as_ref().is_some_and(|last| !last.missing_homes().is_empty()) {
            // Each step now waits for these homes, and others must get the lock in between.
            next = next.max(env.clock.now() + ARCHIVE_MISSING_HOME_PAUSE);
        }
        if error.as_ref().is_some_and(BackupError::is_locked) {
            // The archive of another cluster with the same interval would hold the place at each step.
            let pause = args.every.min(ARCHIVE_LOCKED_PAUSE_MAX);
            let share = u32::try_from(env.rng.next() % 75).unwrap_or(0) + 25;
            next = env.clock.now() + pause * share / 100;
        }
        match error {
            // A process that was killed keeps a bucket locked for some minutes.
            Some(error) if !(has_worked || error.is_locked()) => return Err(failed(error)),
            Some(error) => print::note(format!("error: {}", for_a_service(&causes(&error)))),
            None => has_worked = true,
        }
        tokio::select! {
            () = tokio::time::sleep(next.since(env.clock.now())) => {}
            () = &mut stop => return Ok(()),
        }
    }
}

/// Rewords the advice in a message of the backup or of a node, which is written for a command that ends.
fn for_a_service(message: &str) -> String {
    message
        .replace("run the command again", "`archive` tries again")
        .replace("make another backup", "`archive` catches up")
}

/// Stores the present moment.
async fn step(
    args: &ArchiveArgs,
    repository: &Repository,
    progress: &mut Progress,
    env: &Env,
) -> Result<Archived, BackupError> {
    let source = Source {
        client: progress.client.clone(),
        bytes_per_second: None,
        cut_policy: CutPolicy::Required,
        progress: &|_bytes, _what| {},
        warn: &|text| super::connection::print_warning(&for_a_service(text)),
    };
    let now = env.clock.now();
    let is_old = progress.backup_due.is_some_and(|due| now >= due);
    let result = match is_old {
        true => Archive::begin(repository, source, env).await,
        false => Archive::step(progress.last.take(), repository, source, env).await,
    };
    let (archive, archived) = result?;
    if matches!(archived, Archived::Backup(_)) {
        let reason = archive.full_backup_reason().unwrap_or("one was due (--backup-every)");
        print::note(format!("made a full backup, since {reason}"));
        progress.backup_due = Some(now + args.backup_every);
    } else if progress.backup_due.is_none() {
        // A restart must not put off the next backup: eventual namespaces are as old as the last one.
        let age = archive.backup_age(env.clock.wall_ms());
        progress.backup_due = Some(now + args.backup_every.saturating_sub(age));
    }
    progress.last = Some(archive);
    Ok(archived)
}

/// Tells the cluster that the archive is up to date, also if nothing has changed. A point that lacks a home does not
/// count, so that the cluster warns if that lasts.
async fn record(args: &ArchiveArgs, place: &Location, progress: &mut Progress, env: &Env) {
    if let Some(Err(error)) = progress.last.as_ref().map(Archive::check_homes) {
        print::note(format!("error: {}", causes(&error)));
        return;
    }
    let of = progress.last.as_ref().map(|it| (it.cluster(), it.has_lineage())).unwrap_or_default();
    let every = args.every.max(ARCHIVE_EXPECTED_EVERY_MIN);
    let recorded = progress.recorder.record(&progress.client, of, place, Some(every), env).await;
    if let Some(error) = recorded.as_ref().err().filter(|_| !progress.has_warned) {
        print::note(format!("warning: {}", causes(error)));
    }
    progress.has_warned = recorded.is_err();
}

fn print_archived(args: &ArchiveArgs, archived: &Archived) {
    match archived {
        Archived::Backup(id) if args.cluster.json => print::json(&json!({ "backup": id })),
        Archived::Backup(id) => print::line(format!("backup {id}")),
        Archived::Changes(bytes) if args.cluster.json => print::json(&json!({ "changes": bytes })),
        Archived::Changes(bytes) => print::note(format!("changes: {}", HumanBytes(*bytes))),
        Archived::Nothing => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_not_told_to_run_again() {
        for error in [BackupError::Changing, BackupError::Switched("carts".to_owned())] {
            let message = for_a_service(&causes(&error));
            assert!(message.ends_with("meanwhile: `archive` tries again"), "{message}");
        }
    }
}
