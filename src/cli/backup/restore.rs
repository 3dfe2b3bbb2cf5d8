//! `tetrarch backup restore`: writes a backup into a cluster.

mod access;
mod homes;
mod report;

use std::ffi::OsString;

use clap::Args;

use self::access::{AccessArgs, AccessRestore};
use self::homes::HomeArgs;
use super::{Progress, existing, failed, warn_about};
use crate::connection::ConnectionArgs;
use crate::namespaces::ClusterArgs;
use crate::{CommandError, print};
use tetrarch_backup::{Selection, Wanted, check_capacity, restore, restore_ceilings, unfinished};
use tetrarch_runtime::{Env, causes};

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Restores only this namespace, under another name if one is given. May be given several times
    /// [default: all].
    #[arg(long = "ns", value_name = "NAME[=NEW]", value_delimiter = ',')]
    namespaces: Vec<String>,
    /// Point-in-time recovery: restores the last restore point at or before this time, such as
    /// 2026-12-24T06:15:00Z [default: the latest data].
    #[arg(long, value_name = "TIME", value_parser = tetrarch_units::parse_time)]
    at: Option<u64>,
    /// Restores the linearizable namespaces from one consistent snapshot, even if another backup is
    /// newer. Each home is a snapshot of its own.
    #[arg(long)]
    one_moment: bool,
    /// The source cluster, if the location has backups of several: its id, or a prefix of it.
    #[arg(long = "cluster", value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    source_cluster: Option<String>,
    /// Restores even if a node seems to lack disk space, or capacity for the keys with a TTL.
    #[arg(long)]
    skip_disk_check: bool,
    /// Continues namespaces with the layout etcd above this revision. Only needed if a clock was wrong, or to get
    /// revisions of 14 digits from a backup of an older release.
    #[arg(long, value_name = "REVISION")]
    etcd_revisions_above: Option<u64>,
    #[command(flatten)]
    homes: HomeArgs,
    #[command(flatten)]
    access: AccessArgs,
    /// The backup location: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or
    /// az://CONTAINER/PREFIX.
    #[arg(value_name = "LOCATION")]
    place: OsString,
    /// Uses only the backup with this id [default: the latest one of each namespace].
    id: Option<String>,
}

impl RestoreArgs {
    /// Returns the connection, whose requests have megabytes.
    fn connection(&self) -> ConnectionArgs {
        let mut connection = self.cluster.connection.clone();
        connection.is_bulk = true;
        connection
    }
}

pub(super) async fn run(args: RestoreArgs, env: &Env) -> Result<(), CommandError> {
    let connection = args.connection();
    let RestoreArgs {
        cluster,
        namespaces,
        at,
        one_moment,
        source_cluster,
        skip_disk_check,
        etcd_revisions_above,
        homes,
        access,
        place,
        id,
    } = args;
    let selection = selection(&namespaces)?;
    let (_, repository) = existing(&place, env).await?;
    let client = connection.client(env)?;
    let now_ms = env.clock.wall_ms();
    let begun = unfinished(&client).await.map_err(failed)?;
    let target = Some(client.mark_lineage().await.map_err(|error| CommandError::read(&error))?);
    let wanted = Wanted { id, cluster: source_cluster, until_ms: at, one_moment, now_ms, target };
    let mut choice = repository.choose(&wanted, &selection, &begun).await.map_err(failed)?;
    choice.raise_etcd_revisions(etcd_revisions_above);
    warn_about(&choice);
    let saved: Vec<_> = choice.manifests().iter().map(|source| source.access.as_ref()).collect();
    let mut users = AccessRestore::prepare(access, &saved, &selection, &client).await?;
    if access.users_only {
        return users.finish_alone(&client, &choice.lead().id, cluster.json).await;
    }
    homes.apply(&mut choice, &selection)?;
    if !skip_disk_check {
        check_capacity(&repository, &choice.parts(), &client).await.map_err(failed)?;
    }
    let progress = Progress::new();
    let on_progress = |bytes, what: &str| progress.set(bytes, what);
    let restored = restore(&repository, &choice.parts(), &client, &on_progress, env).await;
    progress.end();
    let restored = restored.map_err(failed)?;
    for warning in &restored.warnings {
        print::note(format!("warning: {warning}"));
    }
    // The users are created also if this fails.
    let ceilings = restore_ceilings(choice.lead(), &selection, &client).await;
    match &ceilings {
        Ok(warnings) => warnings.iter().for_each(|text| print::note(format!("warning: {text}"))),
        Err(error) => print::note(format!("error: {}", causes(error))),
    }
    users.finish(&client).await?;
    if ceilings.is_err() {
        return Err(CommandError::failed("everything but the ceilings is restored"));
    }
    if cluster.json {
        print::json(&users.added_to(report::json(&choice, &restored)));
    } else {
        print::lines(report::text(&choice, &restored));
        users.print();
    }
    Ok(())
}

/// Reads the values of `--ns`.
fn selection(namespaces: &[String]) -> Result<Selection, CommandError> {
    let mut selection = Selection::new();
    for text in namespaces {
        let (name, new) = text.split_once('=').unwrap_or((text, text));
        if new.is_empty() || name.is_empty() {
            return Err(CommandError::usage(format!("--ns {text}: give NAME or NAME=OTHER")));
        }
        if selection.insert(name.to_owned(), new.to_owned()).is_some() {
            return Err(CommandError::usage(format!("--ns {name} is given twice")));
        }
    }
    Ok(selection)
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    fn parse(line: &str) -> RestoreArgs {
        let command = RestoreArgs::augment_args(Command::new("restore"));
        RestoreArgs::from_arg_matches(&command.try_get_matches_from(line.split(' ')).unwrap())
            .unwrap()
    }

    #[test]
    fn a_restore_waits_a_minute_unless_the_user_gives_a_timeout() {
        let plain = parse("restore place");
        assert_eq!(plain.connection().timeout().as_secs(), 60);
        assert_eq!(plain.cluster.connection.timeout().as_secs(), 5, "as for other commands");
        assert_eq!(parse("restore --timeout 2s place").connection().timeout().as_secs(), 2);
    }
}
