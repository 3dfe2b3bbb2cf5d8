//! Reads a backup back: to check it, and into a cluster.
//!
//! ```text
//!   check targets and backup --> close the namespaces --> write in steps --> open all of them
//! ```
//!
//! Promises: everything that a restore needs is read and checked before it writes anything. It writes only
//! into namespaces without keys. Clients cannot use them until all are complete. The cluster stores the
//! source and the progress of each, so that any process with the same source continues from there. A key
//! with a lease gets the TTL and the time left that this had at the restore point (`leases`).

mod blocks;
pub(super) mod capacity;
pub(super) mod etcd;
mod lease_table;
pub(super) mod leases;
pub(super) mod requests;
mod steps;
mod targets;
mod topology;
mod writer;

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::apply::verify_changes;
use super::error::{BackupError, failed};
use super::legacy::unrecorded::unrecorded_writes;
use super::limits::READ_PARALLEL_MAX;
use super::manifest::Manifest;
use super::repository::Repository;
use super::sources::{Part, Unfinished};
use requests::Requests;
use targets::{Target, restores};
use tetrarch_client::Client;
use tetrarch_model::rows;
use tetrarch_runtime::{CollectBTree, Env, boxed};
use tetrarch_storage::checkpoint::RowTotals;
use tetrarch_wire::{RestoreBegin, RestoreFinish};
use writer::{Stop, Writer};

/// What was read or written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Counts {
    /// Keys of linearizable namespaces.
    pub keys: u64,
    /// Later changes of keys, up to the moment of the backup.
    pub changes: u64,
    /// Namespaces.
    pub namespaces: u64,
    /// Bytes, before compression.
    pub bytes: u64,
}

/// Reads a whole backup, and checks every hash and the number of rows.
///
/// # Errors
///
/// When something is missing or damaged.
#[boxed(?Send)]
pub async fn verify(
    repository: &Repository,
    manifest: &Manifest,
    progress: &dyn Fn(u64, &str),
) -> Result<Counts, BackupError> {
    let mut counts = Counts {
        namespaces: u64::try_from(manifest.namespaces.len()).unwrap_or(u64::MAX),
        ..Counts::default()
    };
    let partial_groups = manifest.partial_backups.iter().flat_map(|partial| &partial.groups);
    for group in manifest.groups.iter().chain(partial_groups) {
        let mut totals = RowTotals::default();
        let chunks = stream::iter(group.keys.iter().chain(&group.leases));
        let mut read = chunks
            .map(async |chunk| Ok::<_, BackupError>((repository.rows(chunk).await?, chunk)))
            .buffer_unordered(READ_PARALLEL_MAX);
        while let Some((rows, chunk)) = read.try_next().await? {
            for (key, value) in rows {
                totals.add(&key, &value);
                counts.keys += u64::from(key.first() == Some(&rows::DATA));
            }
            counts.bytes += chunk.bytes;
            progress(counts.bytes, "rows");
        }
        if (totals.rows, totals.digest) != (group.rows, group.digest) {
            return Err(BackupError::Damaged {
                object: format!("the rows of group {}", group.group),
                reason: "their number or their hash does not match".to_owned(),
            });
        }
    }
    counts.changes = verify_changes(repository, &manifest.changes).await?;
    for partial in &manifest.partial_backups {
        counts.changes += verify_changes(repository, &partial.changes).await?;
    }
    for chunk in manifest.export_parts() {
        repository.chunk(chunk).await?;
        counts.bytes += chunk.bytes;
        progress(counts.bytes, "exports");
    }
    Ok(counts)
}

/// The result of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// What was written, also by the interrupted runs that this one has continued.
    pub counts: Counts,
    /// The namespaces whose restore was continued.
    pub continued: Vec<String>,
    /// What the operator must know about revisions, fencing tokens and topologies.
    pub warnings: Vec<String>,
}

/// Returns the restores that only their own source can continue.
///
/// # Errors
///
/// When the cluster does not answer.
#[boxed]
pub async fn unfinished(client: &Client) -> Result<Vec<Unfinished>, BackupError> {
    let filling = restores(client).await?.unfinished.into_iter().filter(|one| one.filling);
    let all = filling.map(|one| Unfinished {
        target: one.progress.name,
        namespace: one.source.namespace,
        cluster: one.source.cluster,
        backup: one.source.backup,
        moment_ms: one.source.moment_ms,
    });
    Ok(all.collect())
}

/// Writes namespaces of backups into a cluster, or continues to.
///
/// # Errors
///
/// When a backup is damaged, or a target has keys or an unfinished restore of other data: then nothing
/// was written. `Interrupted` when the namespaces stay closed.
#[boxed(?Send)]
pub async fn restore(
    repository: &Repository,
    parts: &[Part<'_>],
    client: &Client,
    progress: &dyn Fn(u64, &str),
    env: &Env,
) -> Result<Restored, BackupError> {
    let client = &client.clone().with_throttle();
    let known = restores(client).await?;
    let mut targets = targets::find(parts, client, &known).await?;
    for (part, targets) in parts.iter().zip(&targets) {
        // The first run has checked it, and each chunk is checked again when it is read.
        if !targets.iter().all(|target| target.is_continued) {
            verify(repository, part.manifest, progress).await?;
        }
    }
    let namespaces = u64::try_from(targets.iter().flatten().count()).unwrap_or(u64::MAX);
    let mut restored = Restored::default();
    if namespaces == 0 {
        return Ok(restored);
    }
    for part in parts {
        restored.warnings.extend(unrecorded_writes(repository, part.manifest).await?);
        restored.warnings.extend(part.missing_homes_warning());
    }
    let (mut run, floor) = begin(parts, &mut targets, client).await?;
    let warning = |part: &Part<'_>| part.manifest.floor_warning(floor, env.clock.wall_ms());
    restored.warnings.extend(parts.iter().find_map(warning));
    let mut writer = Writer::new(Requests { repository, client, run, env }, progress);
    let written = async {
        // Each run completes at least one round.
        while writer.write_parts(parts, &mut targets).await? == Stop::NewRunNeeded {
            check_not_aborted(&targets, client).await?;
            run = begin(parts, &mut targets, client).await?.0;
            writer.continue_in(run);
        }
        let finished = client.finish_restore(run, RestoreFinish { namespaces }).await;
        finished.map_err(failed("cannot open the restored namespaces"))
    };
    written.await.map_err(interrupted)?;
    restored.warnings.extend(writer.warnings.iter().map(ToString::to_string));
    restored.counts = Counts { namespaces, bytes: writer.bytes, ..Counts::default() };
    for target in targets.into_iter().flatten() {
        restored.warnings.extend(topology::restore(&target, client).await);
        restored.warnings.extend(etcd::revision_warning(&target, client).await);
        restored.counts.keys += target.progress.keys;
        restored.counts.changes += target.progress.changes;
        restored.continued.extend(target.is_continued.then_some(target.progress.name));
    }
    Ok(restored)
}

/// Fails if an operator has given up the restore of a target: another run would begin it again.
async fn check_not_aborted(
    targets: &[Vec<Target<'_>>],
    client: &Client,
) -> Result<(), BackupError> {
    let unfinished = restores(client).await?.unfinished;
    let is_unfinished = |target: &Target<'_>| {
        unfinished.iter().any(|one| one.progress.name == target.progress.name)
    };
    if targets.iter().flatten().all(is_unfinished) { Ok(()) } else { Err(BackupError::Superseded) }
}

/// Closes the namespaces for clients, and notes in each target what earlier runs have written. Returns
/// the number of the run, and the floor of its revisions.
async fn begin(
    parts: &[Part<'_>],
    targets: &mut [Vec<Target<'_>>],
    client: &Client,
) -> Result<(u64, u64), BackupError> {
    let revisions = parts.iter().map(|part| part.manifest.highest_revision());
    let own = targets
        .iter()
        .flatten()
        .filter_map(|it| Some((it.progress.name.clone(), it.namespace.revision_floor?)));
    let namespaces = targets.iter().flatten().map(Target::request).collect();
    let mut begin = RestoreBegin::new(namespaces, revisions.max().unwrap_or(0));
    begin.etcd_revisions_above = own.collect_btree();
    let what = if targets.iter().flatten().any(|target| target.home.is_some()) {
        "cannot begin the restore (if the cluster cannot take its homes, choose another zone with --home, or give \
         --no-home)"
    } else {
        "cannot begin the restore"
    };
    let begun = client.begin_restore(&begin).await.map_err(failed(what))?;
    let mut known: BTreeMap<_, _> =
        begun.namespaces.into_iter().map(|one| (one.name.clone(), one)).collect_btree();
    for target in targets.iter_mut().flatten() {
        target.progress = known.remove(&target.progress.name).ok_or(BackupError::Superseded)?;
        target.alias = format!("{}{}", begun.prefix, target.progress.name);
    }
    Ok((begun.run, begun.floor))
}

/// Returns the error of a run that has closed its namespaces.
fn interrupted(error: BackupError) -> BackupError {
    match &error {
        BackupError::Superseded => error,
        BackupError::Cluster { source, .. }
            if matches!(source.code(), Some("namespace_not_found" | "restore_superseded")) =>
        {
            BackupError::Superseded
        }
        _ => BackupError::Interrupted(Box::new(error)),
    }
}
