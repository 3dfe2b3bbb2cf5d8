//! Checks before a restore that the nodes have the disk space for it, and the capacity for its keys with a TTL.
//!
//! Why it exists: a node whose disk fills up refuses the writes of all namespaces. Promises: it changes nothing, and
//! reads no chunk if the cluster has a TTL index and each node has ample space for the whole backup. The need is an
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
use tetrarch_model::limits::{LEASES_MAX, LEASES_MAX_SLOTS};
use tetrarch_model::zone::is_in_zone;
use tetrarch_model::{Row, Slot, rows};
use tetrarch_placement::Feature;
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
    /// The keys with a TTL, and the most of one ordered namespace.
    ttl_keys: u64,
    ordered_ttl_keys: u64,
}

/// A key that a step creates or deletes.
#[derive(Clone, Copy, Debug)]
struct NewRow {
    namespace: u64,
    /// `None` for a deletion.
    bytes: Option<u64>,
    has_ttl: bool,
}

/// The keys that a restore writes into one namespace.
#[derive(Debug, Default)]
struct Growth {
    /// The bytes of the keys before the recorded changes.
    base_bytes: u64,
    created_bytes: u64,
    created: u64,
    deleted: u64,
    ttl_keys: u64,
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

    /// Checks that groups with these limits of leases take the keys with a TTL.
    fn check_ttl_keys(&self, limits: &[u64]) -> Result<(), BackupError> {
        let Some(&largest) = limits.iter().max() else { return Ok(()) };
        [(self.ttl_keys, limits.iter().sum()), (self.ordered_ttl_keys, largest)]
            .into_iter()
            .find(|(keys, limit)| keys > limit)
            .map_or(Ok(()), |(keys, limit)| Err(BackupError::TooManyTtlKeys { keys, limit }))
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
            for NewRow { namespace, bytes, has_ttl } in rows {
                if let Some((target, sum)) = missing.get_mut(&namespace)
                    && target.progress.steps <= step.number
                {
                    sum.add(step.has_changes, bytes);
                    sum.ttl_keys += u64::from(has_ttl);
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
            let ttl_keys = growth.ttl_keys.saturating_sub(growth.deleted);
            self.ttl_keys += ttl_keys;
            if target.layout() == "ordered" {
                self.ordered_ttl_keys = self.ordered_ttl_keys.max(ttl_keys);
            }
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
            return Some(NewRow { namespace, bytes: None, has_ttl: false });
        };
        let row = Row::decode(bytes).ok().filter(|row| !step.has_changes || row.version == 1)?;
        let of_ttl = row.lease.map_or(0, |_| key.len() + RESTORE_TTL_BYTES);
        let bytes = Some((key.len() + bytes.len() + of_ttl) as u64);
        Some(NewRow { namespace, bytes, has_ttl: row.lease.is_some() && row.etcd_lease.is_none() })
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

/// Returns the most leases that each group may take before catalog format 4. After a resharding, which leaves a gap
/// in the ids, that grows with its slots.
pub(crate) fn lease_limits(groups: &[GroupView]) -> Vec<u64> {
    let groups: Vec<_> = groups.iter().filter(|it| !it.slots.is_empty()).collect();
    let is_resharded = groups.iter().any(|it| it.id > groups.len() as u64);
    let shares = |group| if is_resharded { slots(group).div_ceil(LEASES_MAX_SLOTS) } else { 1 };
    groups.into_iter().map(|group| shares(group) * LEASES_MAX).collect()
}

/// Returns the nodes that report their free disk space, with its bytes.
fn free_bytes(document: &OverviewDocument) -> impl Iterator<Item = (u64, u64)> {
    document.overview.load.iter().filter_map(|load| {
        // A released node reports no reserve.
        let disk = document.disks.iter().find(|it| it.node == load.node);
        Some((load.node, disk.map(|it| it.available_bytes).or(load.disk_free_bytes)?))
    })
}

/// Returns whether a cluster may lack a feature that is newer than release 0.3.0, which reports no disks.
pub(crate) fn may_lack(document: &OverviewDocument, feature: Feature) -> bool {
    let upgrade = document.overview.status.upgrade.as_ref();
    document.disks.is_empty() || upgrade.is_some_and(|it| it.format < feature.min_format())
}

/// Returns a node that lacks the disk space for rows that may all be in one group, with the needed and the free MiB.
pub(crate) fn lacks_disk_for(document: &OverviewDocument, bytes: u64) -> Option<(u64, u64, u64)> {
    Sizes { linearizable: bytes, undivided: bytes, ..Sizes::default() }.lacking_node(document)
}

/// Checks that each node that reports its free disk space has enough for its part of a restore, and that the
/// keys with a TTL fit.
///
/// # Errors
///
/// `NoDiskSpace`, `TooManyTtlKeys`, or why the restore would be refused anyway.
#[boxed(?Send)]
pub async fn check_capacity(
    repository: &Repository,
    parts: &[Part<'_>],
    client: &Client,
) -> Result<(), BackupError> {
    let overview = client.overview_document().await;
    let overview = overview.map_err(failed("cannot read the free disk space"))?;
    let document = overview.unwrap_or_default();
    let whole: u64 = parts.iter().map(|part| part.manifest.bytes()).sum();
    let limits_ttls = may_lack(&document, Feature::TtlIndex);
    if !limits_ttls
        && free_bytes(&document)
            .all(|(_, free)| free / RESTORE_DISK_FACTOR >= whole * RESTORE_TTL_FACTOR_MAX)
    {
        return Ok(());
    }
    let targets = targets::find(parts, client, &restores(client).await?).await?;
    let mut sizes = Sizes::default();
    for (part, targets) in parts.iter().zip(&targets) {
        sizes.add(repository, part.manifest, targets).await?;
    }
    if limits_ttls {
        sizes.check_ttl_keys(&lease_limits(&document.overview.status.view.groups))?;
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
    fn ttl_keys_must_fit_the_groups_that_can_have_them() {
        let fits = |(ttl_keys, ordered_ttl_keys)| {
            Sizes { ttl_keys, ordered_ttl_keys, ..Sizes::default() }
                .check_ttl_keys(&[LEASES_MAX; 3])
                .is_ok()
        };
        let cases = [(786_432, 262_144), (786_433, 0), (262_145, 262_145)];
        assert_eq!(cases.map(fits), [true, false, false]);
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
