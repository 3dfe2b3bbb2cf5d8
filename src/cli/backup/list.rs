//! `tetrarch backup list`: the backups in a place.

use std::collections::{BTreeMap, BTreeSet};

use comfy_table::Table;
use indicatif::HumanBytes;
use serde_json::json;

use super::{Contents, StoredArgs, existing, failed, summary};
use crate::{CommandError, print};
use tetrarch_backup::{Manifest, Repository};
use tetrarch_runtime::{CollectBTree, Env, causes};

pub(super) async fn run(
    StoredArgs { json, place }: StoredArgs,
    env: &Env,
) -> Result<(), CommandError> {
    let repository = existing(&place, env).await?.1;
    let backups = repository.backups().await.map_err(failed)?;
    let damaged = backups.iter().filter(|(_, backup)| backup.is_err()).count();
    let readable = backups.iter().filter_map(|(_, backup)| backup.as_ref().ok());
    let clusters: BTreeSet<_> =
        readable.filter_map(|backup| backup.cluster.as_ref()).collect_btree();
    let mut forks = BTreeMap::new();
    for cluster in &clusters {
        // A manifest that cannot be read is reported below.
        let branches = repository.branches(cluster, env.clock.wall_ms()).await.unwrap_or_default();
        forks.extend((branches.len() > 1).then_some((cluster, branches)));
    }
    if json {
        let mut entries = Vec::new();
        for (id, backup) in &backups {
            entries.push(match backup {
                Ok(backup) => {
                    summary(backup, repository.last_restore_point(backup).await.map_err(failed)?)
                }
                Err(error) => json!({ "id": id, "error": causes(error) }),
            });
        }
        print::json(&json!({ "backups": entries, "clusters": clusters, "histories": forks }));
        return damage(damaged);
    }
    let mut table = Table::new();
    table.load_preset(comfy_table::presets::NOTHING);
    table.set_header(["BACKUP", "NAMESPACES", "CONTENTS", "SIZE", "RESTORE POINTS", "CLUSTER"]);
    for (id, backup) in &backups {
        let Ok(backup) = backup else {
            table.add_row([id.as_str(), "damaged"]);
            continue;
        };
        let size = HumanBytes(backup.bytes()).to_string();
        let namespaces = backup.namespaces.len().to_string();
        let moments = moments(&repository, backup).await?;
        let cluster = backup.cluster.clone().unwrap_or_else(|| "unknown".to_owned());
        let contents = Contents::of_backup(backup).to_string();
        table.add_row([id.clone(), namespaces, contents, size, moments, cluster]);
    }
    print::lines(table);
    for warning in backups.iter().flat_map(|(_, backup)| backup).flat_map(Manifest::warnings) {
        print::note(format!("warning: {warning}"));
    }
    for (cluster, branches) in forks {
        print::note(format!(
            "warning: cluster {cluster} has {} histories here, since its disks were copied or rolled back:",
            branches.len()
        ));
        branches.iter().for_each(|branch| print::note(format!("  {branch}")));
    }
    if clusters.len() > 1 {
        let count = clusters.len();
        print::note(format!(
            "these are backups of {count} clusters: `restore` and `verify` need --cluster ID"
        ));
    }
    damage(damaged)
}

/// Returns the moments that can be restored from a backup.
async fn moments(repository: &Repository, backup: &Manifest) -> Result<String, CommandError> {
    let Some(first) = backup.moment_ms else { return Ok("one per group".to_owned()) };
    let last = repository.last_restore_point(backup).await.map_err(failed)?;
    let first = tetrarch_backup::time_text(first);
    Ok(match last.map(tetrarch_backup::time_text).filter(|last| *last != first) {
        Some(last) => format!("{first} to {last}"),
        None => first,
    })
}

/// Fails if manifests are damaged.
fn damage(manifests: usize) -> Result<(), CommandError> {
    match manifests {
        0 => Ok(()),
        _ => Err(CommandError::failed(format!("{manifests} backups have a damaged manifest"))),
    }
}
