//! Records in the catalog when histories begin, repairs such times, and drops the retired parents of long histories.
//!
//! The task acts at the leader of the system group, and keeps no state. Promises: the time of a gap is read after the
//! groups have executed the last request that was routed before its end. Times are cluster times, so one wrong clock
//! among three neither hides a history nor deletes one. A time that was stored while no majority of the clocks agreed
//! is repaired as soon as a majority shows it to lie in the future. A group without a quorum leaves only its own namespaces
//! without a time.

mod limits;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{FutureExt, StreamExt, stream};

use self::limits::{HISTORY_STARTS_ATTEMPT_MAX, HISTORY_STARTS_TICK};
use crate::Jobs;
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_placement::{Catalog, CatalogCommand, ReshardCommand};
use tetrarch_runtime::limits::AGREED_CLOCKS_SPREAD_MS;
use tetrarch_runtime::{ClusterTime, CollectBTree, boxed};
use tetrarch_service::limits::EPOCH_FENCE_PARALLEL_MAX;
use tetrarch_service::{Context, ServiceError};

impl Jobs {
    /// Maintains the starts of the histories while this node leads the system group, for ever.
    #[boxed]
    pub async fn maintain_history_starts(self) {
        let mut catalogs = self.coordinator.groups.catalog();
        loop {
            let catalog = catalogs.borrow_and_update().clone();
            if let Some(catalog) = catalog
                && self.coordinator.groups.leader(GroupId::SYSTEM) == Some(self.service.node())
                && let Err(error) = self.update_history_starts(&catalog).await
            {
                tracing::debug!(%error, "cannot record the start of a history, retrying");
            }
            tokio::select! {
                biased;
                Ok(()) = catalogs.changed() => {}
                () = tokio::time::sleep(HISTORY_STARTS_TICK) => {}
            }
        }
    }

    async fn update_history_starts(&self, catalog: &Catalog) -> Result<(), ServiceError> {
        let except = self.fence_undated(catalog).boxed().await;
        let command = if catalog.has_undated_except(&except) {
            // A fence of all shared groups has ended the transactions without control records.
            let fenced = groups_to_fence(catalog);
            let has_all = catalog.shared_groups().iter().all(|group| fenced.contains_key(group));
            let are_ended = except.is_empty() && has_all;
            let asked = match catalog.lacks_last_unmarked() {
                true if are_ended => fenced.into_keys().collect(),
                true => Vec::new(),
                false => groups_to_erase(catalog, &except),
            };
            let indexes = self.service.indexes(&asked, &self.history_starts_context()).await?;
            // Of clocks that disagree, the latest one is the safe choice.
            let at_ms = self.service.env().cluster_time().latest_ms;
            Some(CatalogCommand::NoteTime { epoch: catalog.epoch, at_ms, except, indexes })
        } else {
            command_due(catalog, self.service.env().cluster_time())
        };
        if let Some(command) = command {
            self.service.change(&command, &self.history_starts_context()).await?;
        }
        Ok(())
    }

    fn history_starts_context(&self) -> Context {
        Context::new(self.service.env().clock.now() + HISTORY_STARTS_ATTEMPT_MAX, "history")
    }

    /// Fences the groups of the namespaces whose gaps have no time. Returns the namespaces for which that has failed.
    async fn fence_undated(&self, catalog: &Catalog) -> BTreeSet<NamespaceId> {
        let groups = groups_to_fence(catalog).into_iter();
        let fences: Vec<_> =
            groups.map(|(group, epoch)| self.unfenced_group(group, epoch)).collect();
        let results: Vec<_> =
            stream::iter(fences).buffer_unordered(EPOCH_FENCE_PARALLEL_MAX).collect().await;
        let failed: BTreeSet<GroupId> = results.into_iter().flatten().collect_btree();
        catalog
            .undated_namespaces()
            .filter(|(entry, _)| catalog.groups_of(entry).iter().any(|it| failed.contains(it)))
            .map(|(entry, _)| entry.id)
            .collect_btree()
    }

    /// Fences a group, and returns it if that fails.
    async fn unfenced_group(&self, group: GroupId, epoch: u64) -> Option<GroupId> {
        // A home can be down for as long as its region, and a wait for it would delay all other histories.
        let is_home = self.service.catalog().is_some_and(|now| now.home_of_group(group).is_some());
        if is_home && self.coordinator.lacks_majority(group) {
            return Some(group);
        }
        let context = self.history_starts_context();
        let error = self.coordinator.raise_epoch(vec![group], epoch, &context).await.err()?;
        tracing::debug!(%group, %error, "cannot start the histories of a group, retrying");
        Some(group)
    }
}

/// Returns the command that is due at a cluster time, which was read after the catalog.
fn command_due(catalog: &Catalog, time: ClusterTime) -> Option<CatalogCommand> {
    if let Some(now_ms) = time.majority_ms()
        && catalog.has_time_after(now_ms.saturating_add(AGREED_CLOCKS_SPREAD_MS))
    {
        return Some(CatalogCommand::RepairTimes { epoch: catalog.epoch, now_ms });
    }
    let expired = catalog.expired_lineage(time.known_ms()?)?;
    Some(CatalogCommand::Reshard(ReshardCommand::DropParents(expired)))
}

/// Returns the groups of the namespaces whose gaps have no time, each with the epoch at which its last gap ended.
fn groups_to_fence(catalog: &Catalog) -> BTreeMap<GroupId, u64> {
    let mut groups: BTreeMap<GroupId, u64> = BTreeMap::new();
    for (entry, epoch) in catalog.undated_namespaces() {
        for group in catalog.groups_of(entry) {
            let newest = groups.entry(group).or_default();
            *newest = epoch.max(*newest);
        }
    }
    groups
}

/// Returns the groups of the fenced namespaces whose history was off, or whose mode was switched.
fn groups_to_erase(catalog: &Catalog, except: &BTreeSet<NamespaceId>) -> Vec<GroupId> {
    let erased = catalog.undated_namespaces().filter(|(it, _)| {
        (it.recorded_since > 0 || it.switch.is_some()) && !except.contains(&it.id)
    });
    Vec::from_iter(
        erased.flat_map(|(entry, _)| catalog.groups_of(entry)).collect_btree::<BTreeSet<_>>(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_placement::{Layout, NamespaceEntry, SERVING_FORMAT_MIN};
    use tetrarch_service::testing::World;

    #[tokio::test(start_paused = true)]
    async fn group_without_a_quorum_delays_only_its_own_namespaces() {
        let world = World::inline();
        world.edit_catalog(|catalog| {
            let (id, like) = (catalog.next_namespace, catalog.namespaces["default"].clone());
            let entry = NamespaceEntry { id, layout: Layout::Ordered, ..like };
            catalog.namespaces.insert("ordered".to_owned(), entry);
            catalog.next_namespace = NamespaceId(id.0 + 1);
            catalog.finalized_format = 3;
            catalog
                .apply(&CatalogCommand::Finalize { format: SERVING_FORMAT_MIN })
                .epoch()
                .unwrap();
        });
        let service = Jobs::new(world.service(1, true));
        let catalog = || world.catalog.borrow().clone().unwrap();
        let own = catalog().groups_of(&catalog().namespaces["ordered"]);
        let other = [GroupId(1), GroupId(2)].into_iter().find(|group| !own.contains(group));
        let is_dated =
            |name: &str| catalog().history_start_ms(catalog().namespaces[name].id).is_some();
        for (silent, dated) in [(other, [true, false]), (None, [true, true])] {
            world.silence(silent);
            service.update_history_starts(&catalog()).await.unwrap();
            assert_eq!(["ordered", "default"].map(is_dated), dated);
            assert_eq!(catalog().lacks_last_unmarked(), silent.is_some());
        }
    }
}
