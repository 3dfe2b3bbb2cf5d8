//! `tetrarch backup restore`: writes a backup into a cluster.

use std::ffi::OsString;

use clap::Args;
use serde_json::json;

use super::{Progress, existing, failed};
use crate::namespaces::ClusterArgs;
use crate::{CommandError, print};
use tetrarch_backup::{Counts, Selection};
use tetrarch_runtime::Env;

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Restores only this namespace, under another name if one is given. May be given several times
    /// [default: all].
    #[arg(long = "ns", value_name = "NAME[=NEW]", value_delimiter = ',')]
    namespaces: Vec<String>,
    /// The last moment that the archive has up to this time, such as 2026-12-24T06:15:00Z [default: the last
    /// one of the backup].
    #[arg(long, value_name = "TIME", value_parser = tetrarch_backup::parse_time)]
    at: Option<u64>,
    /// The place of the backups: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or
    /// az://CONTAINER/PREFIX.
    place: OsString,
    /// The id of the backup [default: the newest].
    id: Option<String>,
}

pub(super) async fn run(args: RestoreArgs, env: &Env) -> Result<(), CommandError> {
    let RestoreArgs { cluster, namespaces, at, place, id } = args;
    let (_, repository) = existing(&place).await?;
    let backup = match at {
        Some(at) => repository.at(id.as_deref(), at).await,
        None => repository.latest(id.as_deref()).await,
    };
    let backup = backup.map_err(failed)?;
    let mut selection = Selection::new();
    for text in &namespaces {
        let (name, new) = text.split_once('=').unwrap_or((text, text));
        if new.is_empty() || name.is_empty() {
            return Err(CommandError::usage(format!("--ns {text}: give NAME or NAME=OTHER")));
        }
        if selection.insert(name.to_owned(), new.to_owned()).is_some() {
            return Err(CommandError::usage(format!("--ns {name} is given twice")));
        }
    }
    let client = cluster.connection.client(env)?;
    let progress = Progress::new();
    let on_progress = |bytes, what: &str| progress.set(bytes, what);
    let restored =
        tetrarch_backup::restore(&repository, &backup, &client, &selection, &on_progress, env)
            .await;
    progress.end();
    let restored = restored.map_err(failed)?;
    if cluster.json {
        let moment = backup.moment_ms.map(tetrarch_backup::time_text);
        print::json(&json!({ "id": backup.id, "moment": moment, "restored": restored }));
    } else {
        let state = match backup.moment_ms {
            Some(moment) => format!("as of {}", tetrarch_backup::time_text(moment)),
            None => format!("from the backup {}", backup.id),
        };
        let Counts { namespaces, keys, changes, .. } = restored;
        print::line(format!(
            "{namespaces} namespaces restored {state}: {keys} keys, {changes} changes"
        ));
    }
    Ok(())
}
