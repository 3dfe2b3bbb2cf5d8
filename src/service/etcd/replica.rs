//! Executes a query of a partition on some replica of its group.
//!
//! Promises: the answer is of a group that still owned the partition after the read, and knew no newer catalog than
//! the one that routed it. Serializable reads may also get the rows of a seal. At one node they never go back,
//! whichever replicas serve them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use tetrarch_model::etcd::{Answer, Query, Refusal, Wanted};
use tetrarch_model::{GroupId, Slot, View, ViewError};
use tetrarch_storage::state::Page;

use super::count_cache::{Counts, QueryCounts};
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

impl EtcdAnswer {
    /// Returns the length of the first value, which is all that a short query can return.
    pub(crate) fn first_value_bytes(&self) -> usize {
        self.answer
            .as_ref()
            .ok()
            .and_then(|answer| answer.keys.first())
            .map_or(0, |it| it.value.len())
    }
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

type Rows = Vec<(Bytes, Bytes)>;

impl ReplicaRows<'_> {
    /// Returns the first rows of a range, and whether more may follow.
    fn step(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        keys_only: bool,
    ) -> Result<(Rows, bool), ViewError> {
        let (from, to) = (Bytes::copy_from_slice(from), Some(Bytes::copy_from_slice(to)));
        let page = Page {
            from,
            to,
            reverse: false,
            at: None,
            limit,
            bytes_max: Page::ONE_STEP,
            keys_only,
        };
        let page =
            self.groups.page(self.group, page).map_err(|error| ViewError(error.to_string()))?;
        page.map(|page| (page.rows, page.more)).map_err(|error| ViewError(error.to_string()))
    }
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
            let (found, has_more) =
                self.scan_step(next.as_deref().unwrap_or(from), to, limit - rows.len())?;
            rows.extend(found);
            if !has_more || rows.len() >= limit {
                return Ok(rows);
            }
        }
    }

    fn scan_step(&self, from: &[u8], to: &[u8], limit: usize) -> Result<(Rows, bool), ViewError> {
        self.step(from, to, limit, false)
    }

    fn scan_keys(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<(Vec<Bytes>, bool), ViewError> {
        let (rows, has_more) = self.step(from, to, limit, true)?;
        Ok((rows.into_iter().map(|(key, _)| key).collect(), has_more))
    }
}

impl LocalExecution<'_> {
    /// Executes a query on the local replica.
    pub(crate) async fn etcd_read(&self, read: &EtcdRead) -> Result<GroupResponse, ForwardError> {
        // Another replica has served the earlier pages, and waiting here would delay each further one.
        if matches!(&read.query.wanted, Wanted::Keys(keys) if keys.is_continued)
            && self.check_partition(&read.query, read.is_linearizable)? < read.min_index
        {
            return Err(ForwardError::NotCaughtUp);
        }
        if read.min_index > 0 {
            self.wait_applied(read.min_index, SESSION_WAIT_MAX).await?;
        }
        if read.is_linearizable {
            self.barrier().await?;
        }
        let answer = self.etcd_answer(&read.query, read.is_linearizable).await;
        answer.map(|answer| GroupResponse::Etcd(Box::new(answer)))
    }

    fn check_partition(&self, query: &Query, is_linearizable: bool) -> Result<u64, ForwardError> {
        match is_linearizable {
            true => self.check_ownership(query.partition.slot),
            false => self.check_stale_rows(query.partition.namespace, query.partition.slot),
        }
    }

    async fn etcd_answer(
        &self,
        query: &Query,
        is_linearizable: bool,
    ) -> Result<EtcdAnswer, ForwardError> {
        let (groups, group) = (&self.coordinator.groups, self.group);
        // A child of a resharding lacks rows at first.
        self.check_partition(query, is_linearizable)?;
        let (cached, scope) = (&self.coordinator.etcd.counts, (self.epoch, query.partition));
        let run = move |query: &Query, groups: &dyn LocalGroups, cached: &Mutex<Counts>| {
            let mut counts = QueryCounts { cached, scope, offered: Vec::new() };
            (query.run(&ReplicaRows { groups, group }, &mut counts), counts.offered)
        };
        let (answer, counts) = if query.is_short() {
            run(query, &**groups, cached)
        } else {
            let (query, groups, cached) = (query.clone(), Arc::clone(groups), Arc::clone(cached));
            self.coordinator.env.tasks.blocking(move || run(&query, &*groups, &cached)).await
        };
        let index = self.check_partition(query, is_linearizable)?;
        let answer = answer.map_err(|error| ForwardError::Stopped { reason: error.to_string() })?;
        if answer.is_ok() && !counts.is_empty() {
            cached.lock().add(scope, counts);
        }
        Ok(EtcdAnswer { index, answer })
    }
}

impl EtcdNamespace {
    /// Records an index before a client learns of its state, so that later serializable reads at this node have it.
    pub(super) fn record_seen(&self, group: GroupId, index: u64) {
        let seen = &self.service.coordinator.etcd.seen;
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
            let index = coordinator.etcd.seen.read().get(&group)?.load(Ordering::Acquire);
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
            let group = routes.group(slot).ok_or_else(crate::no_catalog)?;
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

    /// Executes a serializable query on the local replica, if there is one that need not catch up first.
    pub(super) async fn read_here(
        &self,
        slot: Slot,
        wanted: &Wanted,
        context: &Context,
    ) -> Option<Answer> {
        let coordinator = &self.service.coordinator;
        let routes = coordinator.routing_table()?;
        let (group, epoch, deadline) =
            (routes.group(slot)?, routes.catalog.epoch, context.deadline);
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
        let read = self.read(self.home(), &Wanted::State, Freshness::Linearizable, context);
        Ok(read.await?.0.state.revision)
    }
}
