//! Executes a query of a partition on some replica of its group.
//!
//! Promises: the answer is of a group that still owned the partition after the read, and knew no newer catalog than
//! the one that routed it.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use tetrarch_model::etcd::{Answer, Query, Refusal, Wanted};
use tetrarch_model::{GroupId, Slot, View, ViewError};
use tetrarch_storage::state::Page;

use super::{EtcdError, EtcdNamespace};
use crate::limits::SESSION_WAIT_MAX;
use crate::routing::forward::{ForwardError, GroupRequest, GroupResponse};
use crate::routing::local::LocalExecution;
use crate::routing::read_index::catch_up_as_follower;
use crate::routing::retry::{RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::{Context, LocalGroups, ServiceError, internal};

/// A query, with the state that it needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EtcdRead {
    pub(crate) query: Query,
    /// Whether it must reflect all acknowledged writes.
    pub(crate) is_linearizable: bool,
    /// The lowest index that it may reflect.
    min_index: u64,
}

/// The response to an [`EtcdRead`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EtcdAnswer {
    /// An index that covers everything that was read.
    index: u64,
    answer: Result<Answer, Refusal>,
}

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

/// The rows of a local replica.
pub(crate) struct ReplicaRows<'a> {
    pub(crate) groups: &'a dyn LocalGroups,
    pub(crate) group: GroupId,
}

impl View for ReplicaRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let row = self.groups.get(self.group, key);
        row.map(|row| row.value).map_err(|error| ViewError(error.to_string()))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        let mut rows: Vec<(Bytes, Bytes)> = Vec::new();
        loop {
            let next = rows.last().map(|(last, _)| crate::scan::range::after(last));
            let page = Page {
                from: next.unwrap_or_else(|| Bytes::copy_from_slice(from)),
                to: Some(Bytes::copy_from_slice(to)),
                reverse: false,
                at: None,
                limit: limit - rows.len(),
                bytes_max: usize::MAX,
                keys_only: false,
            };
            let page =
                self.groups.page(self.group, page).map_err(|error| ViewError(error.to_string()))?;
            let page = page.map_err(|error| ViewError(error.to_string()))?;
            rows.extend(page.rows);
            if !page.more || rows.len() >= limit {
                return Ok(rows);
            }
        }
    }
}

impl LocalExecution<'_> {
    /// Executes a query on the local replica.
    pub(crate) async fn etcd_read(&self, read: &EtcdRead) -> Result<GroupResponse, ForwardError> {
        if read.min_index > 0 {
            self.wait_applied(read.min_index, SESSION_WAIT_MAX).await?;
        }
        if read.is_linearizable {
            self.barrier().await?;
        }
        self.etcd_answer(&read.query).await.map(|answer| GroupResponse::Etcd(Box::new(answer)))
    }

    async fn etcd_answer(&self, query: &Query) -> Result<EtcdAnswer, ForwardError> {
        let (groups, group) = (&self.coordinator.groups, self.group);
        // A child of a resharding lacks rows until it owns its slots.
        self.check_ownership(query.partition.slot)?;
        let answer = if query.is_short() {
            query.run(&ReplicaRows { groups: &**groups, group })
        } else {
            let (groups, query) = (Arc::clone(groups), query.clone());
            let read = move || query.run(&ReplicaRows { groups: &*groups, group });
            self.coordinator.env.tasks.blocking(read).await
        };
        let index = self.check_ownership(query.partition.slot)?;
        let answer = answer.map_err(|error| ForwardError::Stopped { reason: error.to_string() })?;
        Ok(EtcdAnswer { index, answer })
    }
}

impl EtcdNamespace {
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
            let group = routes.group(slot).ok_or_else(crate::no_catalog)?;
            let seen = match freshness {
                Freshness::AtLeast(known, index) if known == group => index,
                _ => 0,
            };
            let min_index = seen.max(routes.catalog.restores.min_index(self.id, group));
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
        Ok((found.answer?, Freshness::AtLeast(group, found.index)))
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
        let execution = LocalExecution { coordinator, group, epoch, deadline };
        Some((group, execution.etcd_answer(&query).await.ok()?))
    }

    /// Returns the revision of the partition that has the leases, by a linearizable read.
    ///
    /// # Errors
    ///
    /// When its group does not respond in time.
    pub async fn revision(&self, context: &Context) -> Result<u64, EtcdError> {
        let read = self.read(self.home(), &Wanted::State, Freshness::Linearizable, context);
        Ok(read.await?.0.state.revision)
    }
}
