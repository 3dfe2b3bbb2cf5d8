//! Executes a query of etcd's API on the local replica of its partition.
//!
//! Promises: the answer is of a group that still owned the partition after the read, and knew no newer catalog than
//! the one that routed it. Serializable reads may also get the rows of a seal.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::count_cache::{Counts, QueryCounts};
use crate::LocalGroups;
use crate::limits::SESSION_WAIT_MAX;
use crate::routing::forward::{ForwardError, GroupResponse};
use crate::routing::local::LocalExecution;
use tetrarch_model::etcd::{Answer, Query, Refusal, Wanted};
use tetrarch_model::{GroupId, View, ViewError};
use tetrarch_storage::state::Page;

/// A query, with the state that it needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdRead {
    /// The query.
    pub query: Query,
    /// Whether it must reflect all acknowledged writes.
    pub is_linearizable: bool,
    /// The lowest index that it may reflect.
    pub min_index: u64,
}

/// The response to an [`EtcdRead`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdAnswer {
    /// An index that covers everything that was read.
    pub index: u64,
    /// The result of the query.
    pub answer: Result<Answer, Refusal>,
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

/// The rows of a local replica.
#[derive(Debug)]
pub struct ReplicaRows<'a> {
    /// The groups of this node.
    pub groups: &'a dyn LocalGroups,
    /// The group.
    pub group: GroupId,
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

    /// Checks that the replica may serve the partition, and returns its applied index.
    pub fn check_partition(
        &self,
        query: &Query,
        is_linearizable: bool,
    ) -> Result<u64, ForwardError> {
        match is_linearizable {
            true => self.check_ownership(query.partition.slot),
            false => self.check_stale_rows(query.partition.namespace, query.partition.slot),
        }
    }

    /// Runs a query on the replica as it is now.
    pub async fn etcd_answer(
        &self,
        query: &Query,
        is_linearizable: bool,
    ) -> Result<EtcdAnswer, ForwardError> {
        let (groups, group) = (&self.coordinator.groups, self.group);
        // A child of a resharding lacks rows at first.
        self.check_partition(query, is_linearizable)?;
        let (cached, scope) = (&self.coordinator.etcd_counts, (self.epoch, query.partition));
        let run = move |query: &Query, groups: &dyn LocalGroups, cached: &Mutex<Counts>| {
            let mut counts = QueryCounts { cached, scope, offer: None };
            (query.run(&ReplicaRows { groups, group }, &mut counts), counts.offer)
        };
        let (answer, offer) = if query.is_short() {
            run(query, &**groups, cached)
        } else {
            let (query, groups, cached) = (query.clone(), Arc::clone(groups), Arc::clone(cached));
            self.coordinator.env.tasks.blocking(move || run(&query, &*groups, &cached)).await
        };
        let index = self.check_partition(query, is_linearizable)?;
        let answer = answer.map_err(|error| ForwardError::Stopped { reason: error.to_string() })?;
        if let Some(offer) = offer.filter(|_| answer.is_ok()) {
            cached.lock().accept(scope, offer);
        }
        Ok(EtcdAnswer { index, answer })
    }
}
