//! Checks before a restore that the nodes have the disk space for it.
//!
//! Why it exists: a node whose disk fills up refuses the writes of all namespaces. Promises: it changes nothing, and
//! reads no chunk if each node has ample space for the whole backup. The need is an
//! estimate, so the caller may skip it.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::steps::{self, Step};
use super::targets::{self, Target, restores};
use crate::create::is_shared;
use crate::error::{BackupError, failed};
use crate::homes::NewHome;
use crate::limits::{
    READ_PARALLEL_MAX, RESTORE_DISK_FACTOR, RESTORE_TTL_BYTES, RESTORE_TTL_FACTOR_MAX,
};
use crate::manifest::Manifest;
use crate::repository::Repository;
use crate::sources::Part;
use tetrarch_client::Client;
use tetrarch_model::zone::is_in_zone;
use tetrarch_model::{Row, Slot, rows};
use tetrarch_runtime::{CollectBTree, boxed};
use tetrarch_wire::{GroupView, NodePlacement, OverviewDocument};

const MIB: u64 = 1024 * 1024;

/// What a restore has yet to write, in bytes.
#[derive(Debug, Default)]
struct Sizes {
    /// The size of the linearizable namespaces without a home.
    linearizable: u64,
    homes: Vec<(NewHome, u64)>,
    /// The size of the largest namespace that is not spread: a single group may have to hold all of it.
    undivided: u64,
    eventual: u64,
}

/// A key that a step creates or deletes.
#[derive(Clone, Copy, Debug)]
struct NewRow {
    namespace: u64,
    /// `None` for a deletion.
    bytes: Option<u64>,
}

/// The keys that a restore writes into one namespace.
#[derive(Debug, Default)]
struct Growth {
    /// The bytes of the keys before the recorded changes.
    base_bytes: u64,
    created_bytes: u64,
    created: u64,
    deleted: u64,
}

impl Growth {
    fn add(&mut self, is_change: bool, bytes: Option<u64>) {
        match bytes {
            None => self.deleted += 1,
            Some(bytes) if is_change => {
                self.created += 1;
                self.created_bytes += bytes;
            }
            Some(bytes) => self.base_bytes += bytes,
        }
    }

    /// A deletion does not tell the size of its key, so it counts as an average one.
    fn bytes(&self) -> u64 {
        self.base_bytes
            + self.created_bytes / self.created.max(1) * self.created.saturating_sub(self.deleted)
    }
}

impl Sizes {
    /// Returns the free space that a node needs if it has replicas of so many slots.
    fn needed(&self, slots: u64) -> u64 {
        let share = self.linearizable.saturating_mul(slots) / u64::from(Slot::COUNT);
        let linearizable = if slots == 0 { 0 } else { share.max(self.undivided) };
        (linearizable + self.eventual) * RESTORE_DISK_FACTOR
    }

    /// Returns the free space that a node needs for homes. Each has `copies` voters among the nodes of its zone.
    fn needed_for_homes(&self, node: u64, nodes: &[NodePlacement], copies: usize) -> u64 {
        let Some(own) = nodes.iter().find(|known| known.id == node) else { return 0 };
        let mut share = 0;
        let mut largest = 0;
        for (home, bytes) in &self.homes {
            let is_at_home = is_in_zone(&own.zone, &home.zone);
            if own.reader {
                let is_read = home.read_zones.iter().any(|zone| is_in_zone(&own.zone, zone));
                share += if is_at_home || is_read { *bytes } else { 0 };
            } else if is_at_home {
                let in_zone = nodes.iter().filter(|other| is_in_zone(&other.zone, &home.zone));
                let voters = in_zone.filter(|other| !other.reader).count();
                share += bytes.saturating_mul(copies.min(voters) as u64) / voters as u64;
                largest = largest.max(*bytes);
            }
        }
        share.max(largest) * RESTORE_DISK_FACTOR
    }

    /// Returns a node that lacks disk space, with the needed and the free MiB.
    fn lacking_node(&self, document: &OverviewDocument) -> Option<(u64, u64, u64)> {
        let status = &document.overview.status;
        let nodes = status.placement.as_ref().map_or(&[][..], |placement| &placement.nodes);
        let shared = status.view.groups.iter().filter(|group| is_shared(group));
        let copies = shared.map(|group| group.voters.len()).max().unwrap_or(1);
        free_bytes(document).find_map(|(node, free)| {
            let needed = self.needed(slots_of(node, &status.view.groups))
                + self.needed_for_homes(node, nodes, copies);
            (needed > free).then_some((node, needed.div_ceil(MIB), free / MIB))
        })
    }

    async fn add(
        &mut self,
        repository: &Repository,
        manifest: &Manifest,
        targets: &[Target<'_>],
    ) -> Result<(), BackupError> {
        let mut missing: BTreeMap<u64, (&Target<'_>, Growth)> = targets
            .iter()
            .map(|target| (target.namespace.id, (target, Growth::default())))
            .collect_btree();
        let mut read = stream::iter(steps::rounds(manifest).concat())
            .map(|step| async move { new_rows(repository, step).await.map(|rows| (step, rows)) })
            .buffer_unordered(READ_PARALLEL_MAX);
        while let Some((step, rows)) = read.try_next().await? {
            for NewRow { namespace, bytes } in rows {
                if let Some((target, sum)) = missing.get_mut(&namespace)
                    && target.progress.steps <= step.number
                {
                    sum.add(step.has_changes, bytes);
                }
            }
        }
        for (target, growth) in missing.into_values() {
            let bytes = growth.bytes();
            if let Some(home) = &target.home {
                self.homes.push((home.clone(), bytes));
                continue;
            }
            self.linearizable += bytes;
            if target.layout() != "spread" {
                self.undivided = self.undivided.max(bytes);
            }
            if target.is_eventual() && target.progress.steps == 0 {
                let exports =
                    manifest.eventual.iter().filter(|it| it.namespace == target.namespace.name);
                self.eventual += exports.flat_map(|it| &it.parts).map(|it| it.bytes).sum::<u64>();
            }
        }
        Ok(())
    }
}

/// Returns the keys that a step creates or deletes.
async fn new_rows(repository: &Repository, step: Step<'_>) -> Result<Vec<NewRow>, BackupError> {
    let written: Vec<_> = if step.has_changes {
        repository.changes(step.chunk).await?.into_iter().map(|it| (it.key, it.value)).collect()
    } else {
        repository.rows(step.chunk).await?.into_iter().map(|(key, row)| (key, Some(row))).collect()
    };
    let sizes = written.iter().filter_map(|(key, bytes)| {
        let namespace = rows::split_data_key(key)?.0.0;
        let Some(bytes) = bytes else {
            return Some(NewRow { namespace, bytes: None });
        };
        let row = Row::decode(bytes).ok().filter(|row| !step.has_changes || row.version == 1)?;
        let of_ttl = row.lease.map_or(0, |_| key.len() + RESTORE_TTL_BYTES);
        let bytes = Some((key.len() + bytes.len() + of_ttl) as u64);
        Some(NewRow { namespace, bytes })
    });
    Ok(sizes.collect())
}

/// Returns the number of shared slots of which a node has a replica.
fn slots_of(node: u64, groups: &[GroupView]) -> u64 {
    let hosted =
        groups.iter().filter(|it| it.voters.contains(&node) || it.learners.contains(&node));
    hosted.filter(|group| is_shared(group)).map(slots).sum()
}

fn slots(group: &GroupView) -> u64 {
    group.slots.iter().map(|[first, last]| u64::from(last.abs_diff(*first)) + 1).sum()
}

/// Returns the nodes that report their free disk space, with its bytes.
fn free_bytes(document: &OverviewDocument) -> impl Iterator<Item = (u64, u64)> {
    document.disks.iter().map(|disk| (disk.node, disk.available_bytes))
}

/// Returns a node that lacks the disk space for rows that may all be in one group, with the needed and the free MiB.
pub(crate) fn lacks_disk_for(document: &OverviewDocument, bytes: u64) -> Option<(u64, u64, u64)> {
    Sizes { linearizable: bytes, undivided: bytes, ..Sizes::default() }.lacking_node(document)
}

/// Checks that each node that reports its free disk space has enough for its part of a restore.
///
/// # Errors
///
/// `NoDiskSpace`, or why the restore would be refused anyway.
#[boxed(?Send)]
pub async fn check_capacity(
    repository: &Repository,
    parts: &[Part<'_>],
    client: &Client,
) -> Result<(), BackupError> {
    let overview = client.cluster_overview().await;
    let document = overview.map_err(failed("cannot read the free disk space"))?;
    let whole: u64 = parts.iter().map(|part| part.manifest.bytes()).sum();
    if free_bytes(&document)
        .all(|(_, free)| free / RESTORE_DISK_FACTOR >= whole * RESTORE_TTL_FACTOR_MAX)
    {
        return Ok(());
    }
    let targets = targets::find(parts, client, &restores(client).await?).await?;
    let mut sizes = Sizes::default();
    for (part, targets) in parts.iter().zip(&targets) {
        sizes.add(repository, part.manifest, targets).await?;
    }
    sizes.lacking_node(&document).map_or(Ok(()), |(node, needed_mib, free_mib)| {
        Err(BackupError::NoDiskSpace { node, needed_mib, free_mib })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_the_changes_delete_again_need_no_space() {
        let mut growth = Growth::default();
        for (is_change, bytes) in
            [(false, Some(7)), (true, Some(50)), (true, Some(50)), (true, None)]
        {
            growth.add(is_change, bytes);
        }
        assert_eq!(growth.bytes(), 57);
    }

    #[test]
    fn homes_need_space_only_in_their_zone_and_their_read_zones() {
        let home = NewHome { zone: "eu".to_owned(), read_zones: vec!["us".to_owned()] };
        let node = |id, zone: &str, reader| NodePlacement { id, zone: zone.to_owned(), reader };
        let mut nodes: Vec<_> = (1..=6).map(|id| node(id, "eu/a", false)).collect();
        nodes.extend([node(7, "us", false), node(8, "us/b", true), node(9, "ap", true)]);
        let needed = |homes: &[u64]| {
            let homes = homes.iter().map(|bytes| (home.clone(), *bytes)).collect();
            let sizes = Sizes { homes, ..Sizes::default() };
            [1, 7, 8, 9, 10].map(|id| sizes.needed_for_homes(id, &nodes, 3) / RESTORE_DISK_FACTOR)
        };
        assert_eq!(needed(&[100]), [100, 0, 100, 0, 0]);
        assert_eq!(needed(&[100; 4]), [200, 0, 400, 0, 0]);
    }

    #[test]
    fn node_needs_its_share_and_all_eventual_data() {
        let sizes = Sizes { linearizable: 1_000, undivided: 300, eventual: 7, ..Sizes::default() };
        let rows = [0, 4_096, 8_192, 16_384].map(|slots| sizes.needed(slots) / RESTORE_DISK_FACTOR);
        assert_eq!(rows, [7, 307, 507, 1_007]);
    }
}
