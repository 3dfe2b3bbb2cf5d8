//! Detects that a key which a rollback would create was written and deleted again since the rollback was planned.
//!
//! A rollback writes a key only if nobody has changed it since the plan, and checks that with the key's ETag. A missing
//! key has no ETag, so the condition "still missing" cannot see such a change (the ABA problem):
//!
//! ```text
//! plan            k is missing, and had the value 1 in the earlier state
//! another client  puts k=2, then deletes k
//! rollback        "put k=1 if it is missing" would succeed, and undo a deletion that the plan has not seen
//! ```
//!
//! Only the change history shows the deletion. The rollback searches it before its writes, to leave such keys out, and
//! again afterwards, to report those deleted in between.
//!
//! Invariant: each search continues where the last one ended, also through reshardings, so together they cover all
//! entries from the plan's snapshot to the present.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};

use super::RollbackStep;
use super::cursor::gone;
use super::limits::{ROLLBACK_HISTORY_READS_MAX, ROLLBACK_READ_BYTES};
use tetrarch_model::{GroupId, NamespaceId, Slot, split_data_key};
use tetrarch_placement::Catalog;
use tetrarch_runtime::CollectBTree;
use tetrarch_service::cursor::SnapshotPosition;
use tetrarch_service::replica_read::ChangesQuery;
use tetrarch_service::replica_read::namespace_groups::NamespaceGroups;
use tetrarch_service::replica_read::view_holds::with_children;
use tetrarch_service::{Context, KeyRange, Service, ServiceError, across_resharding};

/// A search for deletions of the keys that one step creates.
pub(super) struct Deletions<'a> {
    service: &'a Service,
    name: &'a str,
    context: &'a Context,
    namespace: NamespaceId,
    created: BTreeSet<Bytes>,
    /// The indexes up to which the history is searched.
    searched: SnapshotPosition,
    pub(super) found: BTreeSet<Bytes>,
}

impl<'a> Deletions<'a> {
    pub(super) fn new(
        service: &'a Service,
        name: &'a str,
        step: &RollbackStep,
        context: &'a Context,
    ) -> Self {
        let creations = step.changes.iter().filter(|it| it.is_planned() && it.tag.is_none());
        let created = creations.map(|it| it.key.clone()).collect_btree();
        let (namespace, searched) = (step.plan.scope.namespace, step.plan.now.clone());
        Self { service, name, context, namespace, created, searched, found: BTreeSet::new() }
    }

    /// Continues the search up to the present.
    pub(super) async fn search(&mut self) -> Result<(), ServiceError> {
        if self.created.is_empty() {
            return Ok(());
        }
        let (service, context) = (self.service, self.context);
        across_resharding!(service.coordinator, context, self.search_once().boxed().await)
    }

    async fn search_once(&mut self) -> Result<(), ServiceError> {
        let (service, context) = (self.service, self.context);
        let routes = service.coordinator.linearizable_routing_table(self.name, context).await?;
        let namespace = NamespaceGroups::of(&routes.catalog, self.name)?;
        if namespace.id != self.namespace || !namespace.recorded {
            return Err(gone("the history of the namespace has ended"));
        }
        let slots = self.created.iter().map(|key| namespace.tags.slot(key)).collect_btree();
        let starts = starts(&routes.catalog, &self.searched, &slots)?;
        let present: Vec<GroupId> =
            starts.keys().copied().filter(|it| routes.catalog.retired(*it).is_none()).collect();
        let mut ends = service.indexes(&present, context).await?;
        let (this, has_intents, mut reads) = (&*self, namespace.has_intents, Vec::new());
        for (group, after) in starts {
            let seal = routes.catalog.retired(group).map(|(_, seal)| *seal);
            let mut end = seal.or(ends.get(&group).copied()).expect("each present group was asked");
            reads.push(async move {
                if has_intents && seal.is_none() {
                    let reader = &service.query_context;
                    end = reader.index_after_intents((group, end), this.namespace, context).await?;
                }
                Ok::<_, ServiceError>((group, end, this.between(group, after, end).await?))
            });
        }
        let reads = stream::iter(reads).buffer_unordered(ROLLBACK_HISTORY_READS_MAX);
        let results: Vec<_> = reads.try_collect().await?;
        for (group, end, keys) in results {
            ends.entry(group).and_modify(|index| *index = end);
            self.found.extend(keys);
        }
        self.searched = ends;
        Ok(())
    }

    /// Returns the keys that a group has deleted after one index, and at least up to another.
    async fn between(
        &self,
        group: GroupId,
        mut after: u64,
        end: u64,
    ) -> Result<BTreeSet<Bytes>, ServiceError> {
        let mut keys = BTreeSet::new();
        let Some((first, last)) = self.created.first().zip(self.created.last()) else {
            return Ok(keys);
        };
        while after < end {
            let query = ChangesQuery {
                after,
                from: KeyRange::of_key(first).row_bounds(self.namespace).0,
                to: KeyRange::of_key(last).row_bounds(self.namespace).1,
                bytes_max: ROLLBACK_READ_BYTES,
                at_least: end,
                wait_ms: 0,
            };
            let reader = &self.service.query_context;
            let page = reader.read_held_changes(group, query, self.context.deadline).await;
            let page = page.map_err(|error| reader.view_error(error))?;
            for change in page.changes.iter().filter(|it| it.after.is_none()) {
                let key = split_data_key(&change.key).and_then(|(_, key)| self.created.get(key));
                keys.extend(key.cloned());
            }
            after = page.upto;
            tokio::task::coop::consume_budget().await;
        }
        Ok(keys)
    }
}

/// Returns the index after which to search in each group that has one of these slots: that of `view`, or the start of a
/// group that a resharding has created since.
fn starts(
    catalog: &Catalog,
    view: &SnapshotPosition,
    slots: &BTreeSet<Slot>,
) -> Result<SnapshotPosition, ServiceError> {
    if view.keys().any(|group| catalog.placed_group(*group).is_none()) {
        return Err(gone("the groups of the namespace have changed"));
    }
    let mut starts = with_children(catalog, view);
    starts.retain(|group, _| {
        let range = catalog.placed_group(*group).and_then(|entry| entry.range());
        range.is_some_and(|range| slots.range(range.first..=range.last).next().is_some())
    });
    Ok(starts)
}
