//! `tetrarch backup prune`: removes old backups.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{ArgGroup, Args};
use serde_json::json;

use super::{LockWaitArgs, StoredArgs, existing, failed};
use crate::archive::backup_interval;
use crate::{CommandError, confirm, print};
use tetrarch_backup::{Change, KeptFor, PrunePlan, Pruned, Removal, Repository};
use tetrarch_runtime::Env;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("removal").required(true)))]
pub(crate) struct PruneArgs {
    #[command(flatten)]
    stored: StoredArgs,
    /// How many of each cluster's latest backups to keep.
    #[arg(long, group = "removal", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// With --keep: also keeps every backup of the last KEEP intervals of this length, as a schedule does.
    #[arg(long, value_name = "TIME", value_parser = backup_interval,
        conflicts_with_all = ["remove", "remove_cluster"])]
    every: Option<Duration>,
    /// With --keep: removes only backups of this cluster.
    #[arg(long, value_name = "ID", conflicts_with_all = ["remove", "remove_cluster"])]
    cluster: Option<String>,
    /// Removes this backup, such as a damaged one. Can be repeated.
    #[arg(long, value_name = "ID", group = "removal")]
    remove: Vec<String>,
    /// Removes all backups of this cluster.
    #[arg(long, value_name = "ID", group = "removal")]
    remove_cluster: Option<String>,
    /// Lists what would be removed, and changes nothing.
    #[arg(long)]
    dry_run: bool,
    /// Begins without the lock if a bucket is too full to take it. Start no backup meanwhile.
    #[arg(long, conflicts_with = "dry_run")]
    no_lock: bool,
    #[command(flatten)]
    lock: LockWaitArgs,
}

pub(super) async fn run(args: PruneArgs, env: &Env) -> Result<(), CommandError> {
    let PruneArgs { stored, keep, every, cluster, remove, remove_cluster, dry_run, no_lock, lock } =
        args;
    let removal = match (keep, remove_cluster) {
        (Some(keep), _) => Removal::Superseded {
            keep: usize::try_from(keep).unwrap_or(usize::MAX),
            every,
            cluster,
        },
        (None, Some(cluster)) => Removal::Cluster(cluster),
        (None, None) => Removal::Backups(remove),
    };
    let (place, reader) = existing(&stored.place, env).await?;
    let (pruned, plan) = if dry_run {
        let plan = reader.plan_prune(&removal, env.clock.wall_ms()).await.map_err(failed)?;
        (plan.totals(), plan)
    } else {
        // The user is asked without the lock, which would keep scheduled backups waiting.
        let confirmed = confirm_removal(&reader, &removal, env).await?;
        let change = if no_lock { Change::RemoveWithoutLock } else { Change::Remove };
        let repository = lock.open(&place, change, env).await?;
        let done = prune(&repository, &removal, confirmed.as_ref(), env).await;
        super::close(repository).await;
        done?
    };
    if stored.json {
        let (removed, kept): (Vec<_>, Vec<_>) =
            plan.backups().iter().partition(|backup| backup.reason.is_none());
        print::json(&json!({
            "backups": pruned.backups, "chunks": pruned.chunks, "dry_run": dry_run,
            "removed": removed, "kept": kept, "linked_chunks": plan.linked_chunks(),
        }));
    } else {
        print_text(&plan, pruned, dry_run);
    }
    Ok(())
}

/// Asks the user, if there is one; returns the ids of the backups that the user has agreed to remove.
async fn confirm_removal(
    reader: &Repository,
    removal: &Removal,
    env: &Env,
) -> Result<Option<BTreeSet<String>>, CommandError> {
    if !confirm::has_terminal() {
        return Ok(None);
    }
    let plan = reader.plan_prune(removal, env.clock.wall_ms()).await.map_err(failed)?;
    let ids = removed_ids(&plan);
    if let (Some(oldest), Some(newest)) = (ids.first(), ids.last()) {
        confirm::ask(&format!(
            "this deletes {} of {} backups with their restore points, from {oldest} to {newest}",
            ids.len(),
            plan.backups().len()
        ))?;
    }
    Ok(Some(ids))
}

fn removed_ids(plan: &PrunePlan) -> BTreeSet<String> {
    let removed = plan.backups().iter().filter(|backup| backup.reason.is_none());
    removed.map(|backup| backup.id.clone()).collect()
}

/// Removes backups from a locked location, unless they are more than the user has agreed to.
async fn prune(
    repository: &Repository,
    removal: &Removal,
    confirmed: Option<&BTreeSet<String>>,
    env: &Env,
) -> Result<(Pruned, PrunePlan), CommandError> {
    let plan = repository.plan_prune(removal, env.clock.wall_ms()).await.map_err(failed)?;
    if confirmed.is_some_and(|confirmed| !removed_ids(&plan).is_subset(confirmed)) {
        return Err(CommandError::failed(
            "the backups have changed meanwhile, so nothing was deleted: run the command again",
        ));
    }
    Ok((repository.carry_out(&plan).await.map_err(failed)?, plan))
}

fn print_text(plan: &PrunePlan, Pruned { backups, chunks }: Pruned, dry_run: bool) {
    let mut clusters = BTreeSet::new();
    for backup in plan.backups() {
        let (id, cluster) = (&backup.id, backup.cluster.as_deref().unwrap_or("unknown"));
        match backup.reason {
            None if dry_run => print::line(format!("remove {id} of cluster {cluster}")),
            Some(why) if dry_run => print::line(format!("keep   {id} of cluster {cluster}: {why}")),
            None
            | Some(KeptFor::Newest | KeptFor::Recent | KeptFor::Archive | KeptFor::NotSelected) => {
            }
            Some(why) => print::note(format!("backup {id} stays: {why}")),
        }
        clusters.extend((backup.reason == Some(KeptFor::Newest)).then_some(cluster));
    }
    if dry_run {
        print::line(format!("{backups} backups and {chunks} chunks would be removed"));
    } else {
        print::line(format!("{backups} backups removed"));
    }
    if let linked @ 1.. = plan.linked_chunks() {
        print::note(format!("{linked} unused chunks stay, since they are behind a symbolic link"));
    }
    if let count @ 2.. = clusters.len() {
        print::note(format!(
            "each of {count} clusters keeps its backups: --remove-cluster ID removes those of a cluster that is gone"
        ));
    }
}
