//! Makes a backup of a running cluster.
//!
//! Promises: the keys of a group are those of one index of its log, which reflects every write that was
//! acknowledged before the group was read; on request all groups have their keys of one moment
//! (`changes`). Writes continue meanwhile. Memory holds a few chunks. What an
//! earlier backup has stored is not stored again, and a backup that was cut off can be repeated quickly.

mod chunker;
mod exports;
mod reader;

use std::fmt;

use tetrarch_client::{Client, ClientError};
use tetrarch_runtime::Env;

use super::access::SavedAccess;
use super::error::BackupError;
use super::id::new_id;
use super::limits::FOLLOW_EVERY;
use super::manifest::{FORMAT, Manifest};
use super::repository::Repository;
pub(crate) use reader::{BackupReader, is_recorded};

/// The group whose rows describe the cluster itself: a restored cluster is a new one.
const SYSTEM_GROUP: u64 = 0;

/// Whether all groups have their keys of one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutPolicy {
    /// Each group has a moment of its own.
    No,
    /// They have one moment, unless the cluster loses the changes that this needs.
    IfPossible,
    /// They have one moment, or the backup fails.
    Required,
}

/// Where a backup comes from.
#[derive(Clone)]
pub struct Source<'a> {
    /// A client of the cluster.
    pub client: Client,
    /// Returns a client that asks only the node at an address, `host:port`.
    pub node: &'a (dyn Fn(&str) -> Result<Client, ClientError> + Sync),
    /// The most bytes that are read in a second.
    pub bytes_per_second: Option<u64>,
    /// Whether all groups have their keys of one moment.
    pub cut_policy: CutPolicy,
    /// Called with the bytes read so far, and with what is read.
    pub progress: &'a (dyn Fn(u64, &str) + Sync),
}

impl fmt::Debug for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source").field("client", &self.client).finish_non_exhaustive()
    }
}

/// Makes a backup, and returns its manifest.
///
/// # Errors
///
/// When the cluster does not answer, or the backup cannot be stored. Nothing that was there changes.
pub async fn create(
    repository: &Repository,
    source: Source<'_>,
    env: &Env,
) -> Result<Manifest, BackupError> {
    let failed = |what: &str| {
        let what = what.to_owned();
        move |source| BackupError::Cluster { what, source }
    };
    let began_ms = Some(env.clock.wall_ms());
    let cluster =
        source.client.cluster().await.map_err(failed("cannot read the cluster's state"))?;
    let namespaces = source.client.namespaces().await;
    let mut namespaces = namespaces.map_err(failed("cannot list the namespaces"))?;
    let policy = source.cut_policy;
    let mut reader = BackupReader::new(repository, source, env);
    reader.skip_unrecorded(&namespaces);
    let (mut groups, mut followed) = (Vec::new(), Vec::new());
    let mut followed_at = env.clock.now();
    for group in cluster.groups.iter().filter(|group| group.id != SYSTEM_GROUP) {
        groups.push(reader.group(&cluster, group).await?);
        if policy != CutPolicy::No && env.clock.now().since(followed_at) >= FOLLOW_EVERY {
            reader.follow(&groups, &mut followed).await?;
            followed_at = env.clock.now();
        }
    }
    let moment = match policy {
        CutPolicy::No => None,
        _ => match reader.first_moment(&cluster, &mut groups, followed).await {
            Err(BackupError::Gone(_) | BackupError::Changing)
                if policy == CutPolicy::IfPossible =>
            {
                None
            }
            moment => Some(moment?),
        },
    };
    if let Some(moment) = &moment {
        namespaces.clone_from(&moment.namespaces);
    }
    let mut eventual = Vec::new();
    for namespace in namespaces.iter().filter(|namespace| namespace.mode == "eventual") {
        eventual.extend(reader.eventual(&cluster, &namespace.name).await?);
    }
    let late_leases = reader.late_leases().await?;
    reader.finish_uploads().await?;
    // A namespace whose rows were deleted meanwhile must not look whole.
    let now = reader.client().namespaces().await.map_err(failed("cannot list the namespaces"))?;
    if let Some(switched) = namespaces
        .iter()
        .find(|old| now.iter().any(|new| new.name == old.name && new.mode != old.mode))
    {
        return Err(BackupError::Switched(switched.name.clone()));
    }
    // At its moment, a namespace was there, and all groups had been read. An eventual one is read later.
    namespaces.retain(|old| match old.mode.as_str() {
        "eventual" => eventual.iter().any(|export| export.namespace == old.name),
        _ => moment.is_some() || now.iter().any(|new| new.id == old.id),
    });
    let manifest = Manifest {
        format: FORMAT,
        id: new_id(env),
        release: env!("CARGO_PKG_VERSION").to_owned(),
        cluster: cluster.cluster,
        namespaces,
        groups,
        eventual,
        late_leases,
        access: SavedAccess::read(reader.client()).await?,
        began_ms,
        moment_ms: moment.as_ref().map(|moment| moment.wall_ms),
        changes: moment.map(|moment| moment.changes).unwrap_or_default(),
    };
    repository.put_manifest(&manifest).await?;
    Ok(manifest)
}
