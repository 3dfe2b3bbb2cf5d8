//! Sends a query of a partition to some replica of its group.
//!
//! Promises: serializable reads at one node never go back, whichever replicas serve them.

use std::sync::atomic::Ordering;

use crate::store::{EtcdError, EtcdNamespace};
use tetrarch_model::etcd::{Answer, Query, Wanted};
use tetrarch_model::{GroupId, Slot};
use tetrarch_service::etcd::replica::{EtcdAnswer, EtcdRead};
use tetrarch_service::routing::forward::{GroupRequest, GroupResponse};
use tetrarch_service::routing::local::LocalExecution;
use tetrarch_service::routing::read_index::catch_up_as_follower;
use tetrarch_service::routing::retry::{RoutedRequest, execute_with_retry};
use tetrarch_service::routing::route::{RoutingTable, Target};
use tetrarch_service::{Context, ServiceError, internal};

/// How new the state must be that a query reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Freshness {
    /// It has all acknowledged writes.
    Linearizable,
    /// That of any replica.
    Any,
    /// It has this index of this group. Every replica of a group that has replaced it qualifies.
    AtLeast(GroupId, u64),
}

impl EtcdNamespace {
    /// Records an index before a client learns of its state, so that later serializable reads at this node have it.
    pub(super) fn record_seen(&self, group: GroupId, index: u64) {
        let seen = &self.store.state.seen;
        if let Some(known) = seen.read().get(&group) {
            known.fetch_max(index, Ordering::AcqRel);
            return;
        }
        let mut seen = seen.write();
        if let Some(catalog) = self.service.catalog() {
            seen.retain(|group, _| catalog.groups.contains_key(group));
        }
        seen.entry(group).or_default().fetch_max(index, Ordering::AcqRel);
    }

    /// Returns the freshness of a serializable read: it has all that this node has shown or acknowledged.
    pub(super) fn serializable(&self, slot: Slot) -> Freshness {
        let coordinator = &self.service.coordinator;
        let seen = || {
            let group = coordinator.routing_table()?.group(slot)?;
            let index = self.store.state.seen.read().get(&group)?.load(Ordering::Acquire);
            Some(Freshness::AtLeast(group, index))
        };
        seen().unwrap_or(Freshness::Any)
    }

    fn query_by(
        &self,
        routes: &RoutingTable,
        slot: Slot,
        wanted: &Wanted,
    ) -> Result<Query, ServiceError> {
        self.entry(routes)?;
        let floor = routes.catalog.floors.get(&self.id).map_or(0, |floor| floor.number);
        Ok(Query { partition: self.partition(slot), floor, wanted: wanted.clone() })
    }

    /// Executes a query. Returns the answer, and what a later query needs to be no older.
    pub(super) async fn read(
        &self,
        slot: Slot,
        wanted: &Wanted,
        freshness: Freshness,
        context: &Context,
    ) -> Result<(Answer, Freshness), EtcdError> {
        let is_linearizable = freshness == Freshness::Linearizable;
        let local =
            if is_linearizable { self.read_as_follower(slot, wanted, context).await } else { None };
        let router = |routes: &RoutingTable| {
            let group = routes.group(slot).ok_or_else(tetrarch_service::no_catalog)?;
            let min_index = self.min_index(routes, group, freshness);
            let read = EtcdRead {
                query: self.query_by(routes, slot, wanted)?,
                is_linearizable,
                min_index,
            };
            Ok(RoutedRequest::read(Target::Slot(slot), GroupRequest::Etcd(Box::new(read))))
        };
        let (group, found) = match local {
            Some(local) => local,
            None => {
                let result =
                    execute_with_retry(&self.service.coordinator, context, &router).await?;
                let GroupResponse::Etcd(found) = result.response else {
                    return Err(
                        internal(result.group, "a query got a response of another kind").into()
                    );
                };
                (result.group, *found)
            }
        };
        self.service.check_admission(&context.admission)?;
        self.record_seen(group, found.index);
        Ok((found.answer?, Freshness::AtLeast(group, found.index)))
    }

    /// Executes a serializable query on the local replica, unless that must catch up first; without one, at the nearest.
    pub(super) async fn read_nearby(
        &self,
        slot: Slot,
        wanted: &Wanted,
        context: &Context,
    ) -> Option<Answer> {
        let coordinator = &self.service.coordinator;
        let routes = coordinator.routing_table()?;
        let (group, epoch, deadline) =
            (routes.group(slot)?, routes.catalog.epoch, context.deadline);
        if !coordinator.groups.hosts(group) {
            let read = Box::pin(self.read(slot, wanted, self.serializable(slot), context));
            return Some(read.await.ok()?.0);
        }
        let query = self.query_by(&routes, slot, wanted).ok()?;
        let execution = LocalExecution { coordinator, group, epoch, deadline, ticket: None };
        let min_index = self.min_index(&routes, group, self.serializable(slot));
        execution.check_partition(&query, false).ok().filter(|index| *index >= min_index)?;
        let found = execution.etcd_answer(&query, false).await.ok()?;
        self.record_seen(group, found.index);
        found.answer.ok()
    }

    /// Returns the lowest index of a group that a query may reflect.
    fn min_index(&self, routes: &RoutingTable, group: GroupId, freshness: Freshness) -> u64 {
        let seen = match freshness {
            Freshness::AtLeast(known, index) if known == group => index,
            _ => 0,
        };
        seen.max(routes.catalog.restores.min_index(self.id, group))
    }

    /// Executes a linearizable query on the local replica, if there is one that follows and keeps up.
    async fn read_as_follower(
        &self,
        slot: Slot,
        wanted: &Wanted,
        context: &Context,
    ) -> Option<(GroupId, EtcdAnswer)> {
        let coordinator = &self.service.coordinator;
        let routes = coordinator.routing_table()?;
        let (group, epoch) = (routes.group(slot)?, routes.catalog.epoch);
        let deadline = catch_up_as_follower(coordinator, group, 0, context.deadline).await?;
        let query = self.query_by(&routes, slot, wanted).ok()?;
        let execution = LocalExecution { coordinator, group, epoch, deadline, ticket: None };
        Some((group, execution.etcd_answer(&query, true).await.ok()?))
    }

    /// Returns the revision of the partition that has the leases, by a linearizable read.
    ///
    /// # Errors
    ///
    /// When its group does not respond in time.
    pub async fn revision(&self, context: &Context) -> Result<u64, EtcdError> {
        let read = self.read(self.main_slot(), &Wanted::State, Freshness::Linearizable, context);
        Ok(read.await?.0.state.revision)
    }
}
