//! Makes a backup of a running cluster.
//!
//! Promises: the keys of a group are those of one index of its log, which reflects every write that was
//! acknowledged before the group was read; on request all groups have their keys of one moment
//! (`changes`). Writes continue meanwhile, and it may take any time (`holds`). Memory holds a few chunks. What an
//! earlier backup has stored is not stored again, and a backup that was cut off can be repeated quickly.
//! One endpoint is enough, all data is of one cluster (`nodes`), and nodes may restart meanwhile.
//! A home that cannot be read does not keep the rest from being stored (`homes`).

mod chunker;
mod download;
mod exports;
mod holds;
mod homes;
mod namespaces;
mod nodes;
mod partial;
mod reader;
mod rows;

use std::collections::BTreeMap;
use std::fmt;

use super::access::SavedAccess;
use super::error::BackupError;
use super::gaps::Gap;
use super::homes::{HomePlacement, format_with};
use super::id::new_id;
use super::limits::{FOLLOW_EVERY, RESHARDED_RESTARTS_MAX};
use super::manifest::{GroupChanges, GroupRows, Manifest};
use super::repository::Repository;
use super::retry::retry_read;
use tetrarch_client::Client;
use tetrarch_runtime::Env;

pub(crate) use homes::{Listing, has_majority, is_shared};
pub(crate) use partial::PartialBackup;
pub(crate) use reader::BackupReader;

/// The group whose rows describe the cluster itself: a restored cluster is a new one.
const SYSTEM_GROUP: u64 = 0;

/// Whether all groups have their keys of one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutPolicy {
    /// Each group has a moment of its own.
    No,
    /// They have one moment, or the backup fails.
    Required,
}

/// Where a backup comes from.
#[derive(Clone)]
pub struct Source<'a> {
    /// A client of the cluster. Unless it is pinned, the backup also uses the addresses that nodes advertise.
    pub client: Client,
    /// The most bytes that are read in a second.
    pub bytes_per_second: Option<u64>,
    /// Whether all groups have their keys of one moment.
    pub cut_policy: CutPolicy,
    /// Called with the bytes read so far, and with what is read.
    pub progress: &'a (dyn Fn(u64, &str) + Sync),
    /// Called with what the user must know: writes that the backup may lack, and reads that are repeated.
    pub warn: &'a (dyn Fn(&str) + Sync),
}

impl fmt::Debug for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source").field("client", &self.client).finish_non_exhaustive()
    }
}

/// Makes a backup, and returns its manifest. That may lack homes, which [`Manifest::check_homes`] tells.
///
/// # Errors
///
/// When the cluster does not answer, or the backup cannot be stored. Nothing that was there changes, and
/// [`Repository::clean_up_after_failure`] removes what was stored.
pub async fn create(
    repository: &Repository,
    source: Source<'_>,
    env: &Env,
) -> Result<Manifest, BackupError> {
    let ids = |reader: &BackupReader<'_>| -> Vec<u64> {
        reader.nodes.view.groups.iter().map(|it| it.id).collect()
    };
    let mut restarts = 0;
    loop {
        let began_ms = env.clock.wall_ms();
        let mut reader = BackupReader::open(repository, source.clone(), env).await?;
        let groups = ids(&reader);
        let (holds, client) = (reader.holds.clone(), reader.client().clone());
        let read = Box::pin(read_all(&mut reader, &source, began_ms));
        let read = match source.cut_policy {
            CutPolicy::No => read.await,
            CutPolicy::Required => holds.during(client, read).await,
        };
        let error = match read {
            Ok(manifest) => return repository.put_manifest(&manifest).await.map(|()| manifest),
            Err(error) => error,
        };
        reader.nodes.refresh().await;
        restarts += 1;
        if ids(&reader) == groups || restarts > RESHARDED_RESTARTS_MAX {
            reader.drain_uploads().await;
            return Err(error);
        }
        reader.finish_uploads().await?;
        (source.warn)("groups were split or merged meanwhile: the backup begins again");
    }
}

/// Stores the data of the groups that the reader knows, and returns the manifest.
async fn read_all(
    reader: &mut BackupReader<'_>,
    source: &Source<'_>,
    began_ms: u64,
) -> Result<Manifest, BackupError> {
    let (policy, env) = (source.cut_policy, reader.env);
    let cluster = reader.nodes.view.cluster.clone();
    let Listing { namespaces: first, homes } = reader.listing().await?;
    reader.follow_recorded(&first, &[]);
    // Homes come first: while the backup waits for one, the nodes would hold the changes of the groups before it.
    let mut ids: Vec<u64> = homes.iter().map(|home| home.group).collect();
    let shared = reader.nodes.view.groups.iter().filter(|group| is_shared(group));
    ids.extend(shared.map(|group| group.id));
    let (mut groups, followed) = read_rows(reader, &ids, policy).await?;
    let moment = match policy {
        CutPolicy::No => None,
        CutPolicy::Required => Some(reader.first_moment(&first, &mut groups, followed).await?),
    };
    let (mut namespaces, homes) = match &moment {
        Some(moment) => {
            let listing = &moment.listing;
            (namespaces::of_moment(&first, &listing.namespaces)?, listing.homes.clone())
        }
        None => (first.clone(), homes),
    };
    let mut eventual = Vec::new();
    reader.nodes.refresh().await;
    for namespace in namespaces.iter().filter(|namespace| namespace.mode == "eventual") {
        eventual.extend(reader.eventual(namespace).await?);
    }
    // The changes up to a moment have all leases of their keys.
    let late_leases = if moment.is_some() { Vec::new() } else { reader.late_leases().await? };
    reader.finish_uploads().await?;
    // A namespace whose rows were deleted meanwhile must not look whole.
    let now = reader.namespaces().await?;
    namespaces::check_modes(&namespaces, &now)?;
    // At its moment, a namespace was there, and all groups had been read. An eventual one is read later.
    namespaces.retain(|old| match old.mode.as_str() {
        "eventual" => eventual.iter().any(|export| export.namespace == old.name),
        _ => moment.is_some() || now.iter().any(|new| new.id == old.id),
    });
    note_gaps(reader, &namespaces::left_out(&first, &now, &namespaces)).await;
    let Listing { namespaces, homes } = reader.mark_missing(Listing { namespaces, homes });
    let moment_ms = moment.as_ref().map(|moment| moment.wall_ms);
    let mut changes = moment.map(|moment| moment.changes).unwrap_or_default();
    changes.retain(|changes| reader.is_needed(changes.group, &homes));
    groups.retain(|rows| reader.is_needed(rows.group, &homes));
    Ok(Manifest {
        changes_of_points: 0,
        format: format_with(&homes),
        id: new_id(env),
        release: env!("CARGO_PKG_VERSION").to_owned(),
        members: Some(reader.nodes.first.clone()),
        cluster,
        keys: Some(reader.keys_of(&namespaces)),
        namespaces,
        groups,
        eventual,
        late_leases,
        access: Some(SavedAccess::read_for_backup(reader.client(), env).await?),
        lineage: reader.nodes.mark(env).await?,
        gaps: std::mem::take(&mut reader.gaps),
        began_ms: Some(began_ms),
        moment_ms,
        changes,
        homes,
        earlier_home_copies: BTreeMap::new(),
        copied_ms: BTreeMap::new(),
        earlier_exports: Vec::new(),
        partial_backups: Vec::new(),
        placement: HomePlacement::AsSaved,
    })
}

/// Stores the rows of these groups, and the changes of those that were read long before the last one.
async fn read_rows(
    reader: &mut BackupReader<'_>,
    ids: &[u64],
    policy: CutPolicy,
) -> Result<(Vec<GroupRows>, Vec<GroupChanges>), BackupError> {
    let env = reader.env;
    let (mut groups, mut followed) = (Vec::new(), Vec::new());
    let mut followed_at = env.clock.now();
    for group in ids {
        groups.extend(reader.rows_of(*group).await?);
        if policy != CutPolicy::No && env.clock.now().since(followed_at) >= FOLLOW_EVERY {
            reader.follow(&groups, &mut followed).await?;
            followed_at = env.clock.now();
        }
    }
    Ok((groups, followed))
}

/// Notes the namespaces that the backup lacks because they were replaced, or a restore has closed them.
async fn note_gaps(reader: &mut BackupReader<'_>, replaced: &[&str]) {
    for name in replaced {
        let gap = Gap::of_namespace(name, "which was replaced meanwhile");
        reader.add_gap(gap, ": make another backup");
    }
    let what = "cannot list the unfinished restores";
    let restores = retry_read(what, reader.env, || reader.client().restores()).await;
    for gap in Gap::of_restores(restores) {
        reader.add_gap(gap, ": continue or abort the restore, and make another backup");
    }
}
