//! `tetrarch backup list`: the backups in a place.

use std::collections::{BTreeMap, BTreeSet};

use comfy_table::Table;
use indicatif::HumanBytes;
use serde_json::{Value, json};

use super::{Contents, StoredArgs, existing, failed, summary};
use crate::{CommandError, print};
use tetrarch_backup::{Branch, Manifest, Repository};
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
        let branches = match repository.branches(cluster, env.clock.wall_ms()).await {
            // The command fails for that manifest, after it has listed the others.
            Err(_) if damaged > 0 => continue,
            branches => branches.map_err(failed)?,
        };
        forks.extend((branches.len() > 1).then_some((cluster, branches)));
    }
    if json {
        let mut entries = Vec::new();
        for (id, backup) in &backups {
            entries.push(match backup {
                Ok(backup) => entry(&repository, backup).await?,
                Err(error) => json!({ "id": id, "error": causes(error) }),
            });
        }
        print::json(&json!({ "backups": entries, "clusters": clusters, "histories": forks }));
        return damage(damaged);
    }
    let mut warnings = Vec::new();
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_header(["BACKUP", "NAMESPACES", "CONTENTS", "SIZE", "RESTORE POINTS", "CLUSTER"]);
    for (id, backup) in &backups {
        let backup = match backup {
            Ok(backup) => backup,
            Err(error) => {
                table.add_row([id.as_str(), "damaged"]);
                warnings.push(format!("the backup {id} cannot be read: {}", causes(error)));
                continue;
            }
        };
        let size = HumanBytes(backup.bytes()).to_string();
        let namespaces = match backup.missing_homes().len() {
            0 => backup.namespaces.len().to_string(),
            missing => format!("{} ({missing} missing)", backup.namespaces.len()),
        };
        let missing = repository.missing_at_last_point(&backup.id).await.map_err(failed)?;
        warnings.extend(backup.warnings());
        if !missing.is_empty() {
            let names = missing.join(", ");
            warnings.push(format!("the last restore point of {id} lacks these homes: {names}"));
        }
        let moments = moments(&repository, backup).await?;
        let cluster = backup.cluster.clone().unwrap_or_else(|| "unknown".to_owned());
        let contents = Contents::of_backup(backup).to_string();
        table.add_row([id.clone(), namespaces, contents, size, moments, cluster]);
    }
    print::lines(table);
    for warning in warnings {
        print::note(format!("warning: {warning}"));
    }
    for (cluster, branches) in forks {
        warn_of_histories(cluster, &branches);
    }
    if clusters.len() > 1 {
        let count = clusters.len();
        print::note(format!(
            "these are backups of {count} clusters: `restore` and `verify` need --cluster ID"
        ));
    }
    damage(damaged)
}

/// Returns the JSON of a backup with its restore points.
async fn entry(repository: &Repository, backup: &Manifest) -> Result<Value, CommandError> {
    let mut entry = summary(backup, repository.last_restore_point(backup).await.map_err(failed)?);
    let missing = repository.missing_at_last_point(&backup.id).await.map_err(failed)?;
    if let Some(fields) = entry.as_object_mut() {
        fields.insert("missing_at_last_point".to_owned(), json!(missing));
    }
    Ok(entry)
}

fn warn_of_histories(cluster: &str, branches: &[Branch]) {
    print::note(format!(
        "warning: cluster {cluster} has {} histories here, since its disks were copied or rolled back:",
        branches.len()
    ));
    for branch in branches {
        print::note(format!("  {branch}"));
    }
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
