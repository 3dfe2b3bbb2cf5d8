//! `tetrarch backup verify`: reads back all that a restore would take.
//!
//! Promises: in a place with several clusters each one is checked, unless the user chooses one. A failure of one
//! cluster does not hide the results of the others.

use clap::Args;
use serde_json::{Value, json};

use super::{Contents, Progress, StoredArgs, existing, failed, warn_about};
use crate::{CommandError, print};
use tetrarch_backup::{BackupError, ChoiceError, Counts, Repository, Selection, Wanted};
use tetrarch_runtime::{Env, causes};

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    stored: StoredArgs,
    /// Checks only this cluster: its id, or a prefix of it [default: all clusters in the location].
    #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    cluster: Option<String>,
    /// The id of the backup [default: those that a restore would use].
    id: Option<String>,
}

/// A backup that is whole.
struct Verified {
    id: String,
    cluster: Option<String>,
    read: Counts,
    contents: Contents,
    /// What it is known to lack.
    warnings: Vec<String>,
    missing_homes: Vec<String>,
}

pub(super) async fn run(args: VerifyArgs, env: &Env) -> Result<(), CommandError> {
    let VerifyArgs { stored, cluster, id } = args;
    let repository = existing(&stored.place, env).await?.1;
    let is_chosen = cluster.is_some();
    let wanted = Wanted { id, cluster, now_ms: env.clock.wall_ms(), ..Wanted::default() };
    let (mut whole, mut failures) = (Vec::new(), Vec::new());
    let is_shared = match verify(&repository, &wanted, &mut whole).await {
        Ok(()) => false,
        Err(BackupError::Choice(ChoiceError::Clusters(clusters))) if !is_chosen => {
            for cluster in clusters.iter().rev() {
                let wanted = Wanted { cluster: Some(cluster.name().to_owned()), ..wanted.clone() };
                if let Err(error) = verify(&repository, &wanted, &mut whole).await {
                    failures.push(format!("cluster {}: {}", cluster.name(), causes(&error)));
                }
            }
            true
        }
        Err(error) => return Err(failed(error)),
    };
    if !stored.json {
        for Verified { id, cluster, contents, missing_homes, .. } in &whole {
            let cluster = cluster.as_ref().filter(|_| is_shared);
            let cluster = cluster.map(|id| format!(", of the cluster {id}")).unwrap_or_default();
            let lack = match missing_homes.as_slice() {
                [] => String::new(),
                names => format!("; missing homes: {}", names.join(", ")),
            };
            print::line(format!("{id} is intact: {contents}{cluster}{lack}"));
        }
    } else if let Some(newest) = whole.first() {
        let entry = |one: &Verified| {
            json!({ "id": one.id, "cluster": one.cluster, "verified": one.read,
                "contents": one.contents, "warnings": one.warnings,
                "missing_homes": one.missing_homes })
        };
        let backups: Vec<Value> = whole.iter().map(entry).collect();
        print::json(&json!({ "id": newest.id, "verified": newest.read, "backups": backups }));
    }
    if failures.is_empty() { Ok(()) } else { Err(CommandError::failed(failures.join("\n"))) }
}

/// Checks one cluster. Of several histories, it checks the newest backup of each.
async fn verify(
    repository: &Repository,
    wanted: &Wanted,
    whole: &mut Vec<Verified>,
) -> Result<(), BackupError> {
    let branches = match verify_sources(repository, wanted, whole).await {
        Err(BackupError::Choice(ChoiceError::Forked(branches))) => branches,
        checked => return checked,
    };
    let warning = "the cluster has several histories here, so a restore may need an id: see `tetrarch backup list`";
    print::note(format!("warning: {warning}"));
    for branch in branches {
        let wanted = Wanted { id: branch.backups.first().cloned(), ..wanted.clone() };
        verify_sources(repository, &wanted, whole).await?;
        whole.iter_mut().rev().take(1).for_each(|last| last.warnings.push(warning.to_owned()));
    }
    Ok(())
}

/// Checks the sources of a restore, the newest one first, and adds them to those that are whole.
async fn verify_sources(
    repository: &Repository,
    wanted: &Wanted,
    whole: &mut Vec<Verified>,
) -> Result<(), BackupError> {
    let choice = repository.choose(wanted, &Selection::new(), &[]).await?;
    warn_about(&choice);
    for backup in choice.manifests() {
        let progress = Progress::new();
        let on_progress = |bytes, what: &str| progress.set(bytes, what);
        let read = tetrarch_backup::verify(repository, backup, &on_progress).await;
        progress.end();
        let read = read?;
        let unrecorded = tetrarch_backup::unrecorded_writes(repository, backup).await?;
        for warning in &unrecorded {
            print::note(format!("warning: {warning}"));
        }
        whole.push(Verified {
            id: backup.id.clone(),
            cluster: backup.cluster.clone(),
            read,
            contents: Contents::of_verified(backup, read.keys),
            warnings: [backup.warnings(), unrecorded].concat(),
            missing_homes: backup.missing_homes().into_iter().map(str::to_owned).collect(),
        });
    }
    // A backup that the user names may rely on an earlier one.
    if wanted.id.is_some() { Ok(()) } else { choice.check_homes() }
}
