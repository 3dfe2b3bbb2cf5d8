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
use super::connection::print_warning;
use super::namespaces::ClusterArgs;
use super::{CommandError, advice, print};
use crate::units::{MIB, MS, duration_in, size_in};
use tetrarch_backup::{
    BackupError, Change, Choice, CutPolicy, Manifest, Place, Repository, Source, Waits,
    record_backup,
};
use tetrarch_runtime::{Env, causes};

#[derive(Debug, Subcommand)]
pub(super) enum BackupCommand {
    /// Makes a backup of all namespaces of a running cluster.
    ///
    /// What an earlier backup in the same place has is not stored again.
    Create {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// The most MiB that are read in a second [default: no limit].
        #[arg(long, value_name = "MIB", value_parser = size_in(MIB, 1..=1_000_000))]
        limit: Option<u64>,
        /// Fails unless all groups have their keys of one moment. This is the default once an upgrade from
        /// 0.2.0 is finalized.
        #[arg(long)]
        one_moment: bool,
        /// Reads each group at a moment of its own, which needs no history and pauses no writes. The backup
        /// may then have a part of a transaction across groups.
        #[arg(long, conflicts_with = "one_moment")]
        own_moments: bool,
        /// The time from one backup to the next. The cluster warns after twice this time [default: 24h].
        #[arg(long, value_name = "TIME", value_parser = duration_in(MS, 1_000..=366 * 86_400_000))]
        expect_every: Option<Duration>,
        /// The place of the backups: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or
        /// az://CONTAINER/PREFIX.
        place: OsString,
    },
    /// Stores the changes of a running cluster at regular intervals, until it is stopped.
    ///
    /// `backup restore --at` then brings back any of these moments. It begins with a backup, if there is none.
    Archive(ArchiveArgs),
    /// Lists the backups in a place.
    List(StoredArgs),
    /// Reads a backup back, and checks every part of it. Needs no cluster.
    Verify(verify::VerifyArgs),
    /// Removes old backups, and what only they have.
    Prune(prune::PruneArgs),
    /// Writes a backup into a cluster, into namespaces without keys.
    Restore(restore::RestoreArgs),
}

#[derive(Debug, Args)]
pub(super) struct StoredArgs {
    /// Prints JSON.
    #[arg(long)]
    json: bool,
    /// The place of the backups: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or
    /// az://CONTAINER/PREFIX.
    place: OsString,
}

pub(super) async fn run(command: BackupCommand, env: &Env) -> Result<(), CommandError> {
    // Ctrl-C and SIGTERM end a process by default, but not the first process of a container.
    let needs_handler = std::process::id() == 1 && !matches!(command, BackupCommand::Archive(_));
    tokio::select! {
        biased;
        () = super::stopped(), if needs_handler => {
            let text = "the command was stopped before its end: run it again".to_owned();
            Err(CommandError { code: CommandError::UNKNOWN, text })
        }
        ended = Box::pin(run_to_end(command, env)) => ended,
    }
}

async fn run_to_end(command: BackupCommand, env: &Env) -> Result<(), CommandError> {
    match command {
        BackupCommand::Create { cluster, limit, one_moment, own_moments, expect_every, place } => {
            let client = cluster.connection.client(env)?;
            let place = Place::parse(&place).map_err(usage_error)?;
            let repository = open_to_change(&place, Change::Add, env).await.map_err(failed)?;
            let progress = Progress::new();
            let source = Source {
                client: client.clone(),
                bytes_per_second: limit,
                cut_policy: match (one_moment, own_moments) {
                    (true, _) => CutPolicy::Required,
                    (_, true) => CutPolicy::No,
                    _ => CutPolicy::IfPossible,
                },
                progress: &|bytes, what| progress.set(bytes, what),
                warn: &|text| progress.0.suspend(|| print_warning(text)),
            };
            let manifest = tetrarch_backup::create(&repository, source, env).await;
            close(repository).await;
            progress.end();
            let manifest = manifest.map_err(failed)?;
            let id = manifest.cluster.as_deref();
            if let Err(error) = record_backup(&client, id, &place, expect_every).await {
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
                    place
                ));
            }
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
async fn existing(place: &OsString, env: &Env) -> Result<(Place, Repository), CommandError> {
    let place = Place::parse(place).map_err(usage_error)?;
    let missing = || {
        let text = format!("{place} has no backups: name the place of `backup create`");
        CommandError::usage(text)
    };
    let (waits, own) = (Waits::new(&place, print_warning), place.clone());
    let opened = env.tasks.blocking(move || match &own {
        Place::Directory(directory) if !directory.join("backups").is_dir() => None,
        _ => Some(Repository::open(&own)),
    });
    let opened = waits.during("open", &"it", opened).await.ok_or_else(missing)?;
    let repository = opened.map_err(failed)?.reporting(waits);
    if matches!(place, Place::Bucket(_)) && repository.is_empty().await.map_err(failed)? {
        return Err(missing());
    }
    Ok((place, repository))
}

/// Ends a change, and warns if its lock stays.
pub(super) async fn close(repository: Repository) {
    if let Some(warning) = repository.close().await {
        print::note(format!("warning: {}", causes(&warning)));
    }
}

/// Opens a place for a change, and warns of each call on it that takes long.
pub(super) async fn open_to_change(
    place: &Place,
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
        "warnings": backup.warnings(),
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
