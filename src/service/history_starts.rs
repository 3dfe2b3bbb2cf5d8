//! Records in the catalog when histories begin, and drops the retired parents of long histories by the wall clock.
//!
//! The task acts at the leader of the system group, and keeps no state. Promises: the time of a gap is read after the
//! groups have executed the last request that was routed before its end. Times are the median of the clocks of the
//! system group, so one wrong clock among three neither hides a history nor deletes one.

mod limits;

use std::collections::BTreeSet;

use futures_util::future::join_all;

use self::limits::{CLOCK_CALL_MAX, HISTORY_STARTS_ATTEMPT_MAX, HISTORY_STARTS_TICK};
use crate::routing::epoch_fence::holders_of;
use crate::{Context, Service, ServiceError};
use tetrarch_eventual::stream::WALL_CLOCK;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::{Catalog, CatalogCommand, ReshardCommand};

impl Service {
    /// Maintains the starts of the histories while this node leads the system group, for ever.
    pub async fn maintain_history_starts(self) {
        let mut catalogs = self.coordinator.groups.catalog();
        loop {
            let catalog = catalogs.borrow_and_update().clone();
            if let Some(catalog) = catalog
                && self.coordinator.groups.leader(GroupId::SYSTEM) == Some(self.node())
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
        let clock = &self.env().clock;
        let context = Context::new(clock.now() + HISTORY_STARTS_ATTEMPT_MAX, "history");
        let command = if catalog.has_undated() {
            let (groups, epoch) = groups_to_fence(catalog);
            self.coordinator.raise_epoch(groups, epoch, &context).await?;
            // Of two clocks in the middle, the later one is the safe choice.
            let times = self.system_clocks(catalog).await;
            let median = times.get(times.len() / 2).copied();
            median.map(|at_ms| CatalogCommand::NoteTime { epoch: catalog.epoch, at_ms })
        } else if catalog.expired_lineage(clock.wall_ms()).is_some() {
            // A silent node counts as one whose clock is behind.
            let times = self.system_clocks(catalog).await;
            let of_majority = times.iter().rev().nth(system_voters(catalog).len() / 2).copied();
            let expired = of_majority.and_then(|now_ms| catalog.expired_lineage(now_ms));
            expired.map(|id| CatalogCommand::Reshard(ReshardCommand::DropParents(id)))
        } else {
            None
        };
        if let Some(command) = command {
            self.change(&command, &context).await?;
        }
        Ok(())
    }

    /// Returns the wall clocks of the voters of the system group that answer, in ascending order.
    async fn system_clocks(&self, catalog: &Catalog) -> Vec<u64> {
        let voters = system_voters(catalog).iter();
        let calls: Vec<_> = voters.map(|node| self.wall_clock_of(*node)).collect();
        let mut times: Vec<u64> = join_all(calls).await.into_iter().flatten().collect();
        times.sort_unstable();
        times
    }

    async fn wall_clock_of(&self, node: NodeId) -> Option<u64> {
        if node == self.node() {
            return Some(self.env().clock.wall_ms());
        }
        WALL_CLOCK.call(&*self.coordinator.transport, node, &(), CLOCK_CALL_MAX).await.ok()
    }
}

fn system_voters(catalog: &Catalog) -> &[NodeId] {
    catalog.groups.get(&GroupId::SYSTEM).map(|entry| entry.replicas.as_slice()).unwrap_or_default()
}

/// Returns the groups of the namespaces whose gaps have no time, and the epoch at which the last of them ended.
fn groups_to_fence(catalog: &Catalog) -> (Vec<GroupId>, u64) {
    let (mut groups, mut newest) = (BTreeSet::new(), 0_u64);
    for (entry, epoch) in catalog.undated_namespaces() {
        groups.extend(holders_of(catalog, entry));
        newest = newest.max(epoch);
    }
    (groups.into_iter().collect(), newest)
}
