//! Keeps a node whose settings name other nodes from serving as a cluster of its own.
//!
//! | the directory is | the node |
//! |---|---|
//! | one of several members | starts |
//! | alone and untouched | discards the directory, and joins or founds |
//! | alone and used | refuses to start |
//! | the only one left, or recovered | starts, unless the settings lead to another cluster |
//!
//! Promises: the identity is marked before a file is deleted, and every start that finds the mark completes
//! the deletion. Files of others stay. Relies on `consensus::membership::own_cluster` for the proof that
//! nothing is lost.

use std::io::{self, ErrorKind};
use std::path::Path;

use futures_util::future::join_all;

use super::error::AppError;
use super::join;
use super::security::DATA;
use crate::app::limits::JOIN_PROBE_MAX;
use tetrarch_config::{ClusterEntry, Config};
use tetrarch_consensus::membership::identity::Identity;
use tetrarch_consensus::membership::own_cluster::Standing;
use tetrarch_consensus::membership::protection::Protection;
use tetrarch_model::Incarnation;
use tetrarch_placement::Catalog;
use tetrarch_runtime::Env;
use tetrarch_storage::Disk;

/// The reason in the identity of a directory that is being discarded. It is stored and compared, so it must not change.
const DISCARDED: &str = "it is being emptied to join a cluster; start release 0.3.0 or later on it";

/// Returns the setting that names other nodes than this one, if there is one.
pub(super) fn naming_others(config: &Config, address: &str) -> Option<&'static str> {
    let is_own = |url: &String| [address, &config.listen.to_string()].contains(&address_of(url));
    match &config.entry {
        ClusterEntry::Found(settings) => (settings.members.len() > 1).then_some("founders"),
        ClusterEntry::Join(urls) => (!urls.iter().all(is_own)).then_some("join"),
        ClusterEntry::Recover => None,
    }
}

pub(super) fn address_of(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

/// Returns the identity of the directory, after completing an interrupted [`discard`]. With `names_others`,
/// that of a directory which was founded alone may have another node id than the settings.
pub(super) fn open_identity(
    config: &Config,
    disk: &dyn Disk,
    names_others: bool,
    env: &Env,
) -> Result<Identity, AppError> {
    match Identity::read(disk)? {
        Some(found) if found.rejection.as_deref() == Some(DISCARDED) => {
            start_anew(config, disk, env)
        }
        Some(found) if found.rejection.is_none() && names_others && found.has_founded_alone() => {
            Ok(found)
        }
        Some(found) if found.is_unused() => reuse(config, disk, found, env),
        _ => Ok(Identity::open(disk, config.node, &env.rng)?),
    }
}

/// Gives a directory that has never been in a cluster the id of the settings. If it has met a member of a cluster, it
/// may only join, under any id.
fn reuse(
    config: &Config,
    disk: &dyn Disk,
    mut identity: Identity,
    env: &Env,
) -> Result<Identity, AppError> {
    if !matches!(config.entry, ClusterEntry::Join(_)) {
        identity.check_not_refused()?;
    }
    if identity.node != config.node {
        identity.node = config.node;
        identity.incarnation = Incarnation(env.rng.next());
        identity.save(disk)?;
    }
    Ok(identity)
}

/// Deletes the closed files of an untouched node; returns the new identity of the directory.
pub(super) fn discard(
    config: &Config,
    disk: &dyn Disk,
    identity: Identity,
    env: &Env,
) -> Result<Identity, AppError> {
    tracing::warn!(
        node = %identity.node,
        "the settings name other nodes, and nothing was stored in this one: it gives up its own cluster"
    );
    Identity { rejection: Some(DISCARDED.to_owned()), ..identity }.save(disk)?;
    start_anew(config, disk, env)
}

fn start_anew(config: &Config, disk: &dyn Disk, env: &Env) -> Result<Identity, AppError> {
    let root = &config.data_dir;
    let failed = |source| AppError::Directory { path: root.display().to_string(), source };
    // Without the record of its protection, the directory would look like one of an older release after a crash.
    let kept = ["LOCK", "identity", Protection::Plain.file(), Protection::Tls.file()];
    for name in DATA.into_iter().filter(|name| !kept.contains(name)) {
        // A directory stays: it may be a link to another disk, or a mount point.
        if root.join(name).is_dir() {
            empty(root, disk, Path::new(name)).map_err(failed)?;
        } else if let Err(error) = disk.remove(Path::new(name))
            && error.kind() != ErrorKind::NotFound
        {
            return Err(failed(error));
        }
    }
    disk.sync_dir(Path::new("")).map_err(failed)?;
    Ok(Identity::create(disk, config.node, &env.rng)?)
}

fn empty(root: &Path, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(root.join(directory))? {
        let entry = entry?;
        if !is_own_file(directory, &entry.file_name().to_string_lossy()) {
            continue;
        }
        match entry.file_type()?.is_dir() {
            true => std::fs::remove_dir_all(entry.path())?,
            false => disk.remove(&directory.join(entry.file_name()))?,
        }
    }
    disk.sync_dir(directory)
}

/// Returns whether the storage has created an entry of one of its directories. It ignores other entries,
/// such as an audit log in `log/`.
fn is_own_file(directory: &Path, name: &str) -> bool {
    let is_numbered = |prefix: &str, suffix: &str| {
        let number = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
        number.is_some_and(|number| number.parse::<u64>().is_ok())
    };
    match directory.to_str() {
        Some("log") => is_numbered("segment-", ".log") || is_numbered("spare-", ".log"),
        Some("checkpoints") => is_numbered("g", ""),
        _ => name != "lost+found",
    }
}

/// Refuses a directory that would serve alone although `setting` names another cluster.
pub(super) async fn check(
    config: &Config,
    setting: &'static str,
    standing: &Standing,
    env: &Env,
) -> Result<(), AppError> {
    let reason = match standing {
        Standing::Member | Standing::Untouched => return Ok(()),
        Standing::Used { evidence } => (*evidence).to_owned(),
        Standing::OnlyOneLeft(catalog) => match other_cluster(config, catalog, env).await? {
            Some(reason) => reason,
            None => return Ok(()),
        },
    };
    Err(AppError::OwnCluster { setting, path: config.data_dir.display().to_string(), reason })
}

/// Returns what shows that the settings are not the ones with which the node entered its cluster.
async fn other_cluster(
    config: &Config,
    catalog: &Catalog,
    env: &Env,
) -> Result<Option<String>, AppError> {
    let urls = match &config.entry {
        ClusterEntry::Join(urls) => urls,
        ClusterEntry::Found(settings) => {
            let stranger = settings.members.iter().find(|(id, _)| !catalog.nodes.contains_key(id));
            return Ok(stranger.map(|(id, _)| format!("node {id} has never belonged to it")));
        }
        ClusterEntry::Recover => return Ok(None),
    };
    // The machine of a removed node may run another cluster by now.
    let mut former = catalog.nodes.iter().filter(|(node, _)| **node != config.node);
    if former.any(|(_, entry)| urls.iter().any(|url| address_of(url) == entry.address)) {
        return Ok(None);
    }
    let client = join::client(config, urls, env)?;
    let found = join_all(urls.iter().map(|url| client.read_cluster_at(url, JOIN_PROBE_MAX))).await;
    let found = urls.iter().zip(found).find_map(|(url, found)| Some((url, found.ok()??)));
    match found {
        Some((_, cluster)) if cluster == catalog.cluster.to_string() => Ok(None),
        Some((url, _)) => Ok(Some(format!("{url} belongs to another cluster"))),
        None => {
            tracing::warn!(
                join = urls.join(","),
                "no node answers at `join`: this node continues as the only one of its cluster"
            );
            Ok(None)
        }
    }
}
