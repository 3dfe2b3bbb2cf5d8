//! What a consistent read of several groups is made of: a short hold of all writes, the read index of each group,
//! and the transactions that are open at those indexes.
//!
//! The hold only makes it likely that two readings of the indexes are equal. No promise relies on it.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::error::{ErrorKind, ServiceError};
use super::limits::CUT_READS_MAX;
use super::replica_read::{read_index, scan_error};
use super::request::Context;
use super::{Service, no_catalog};
use tetrarch_consensus::raft::write_hold::{HoldRequest, HoldScope};
use tetrarch_model::transaction::{Decisions, LockTable, Locks, TxnId};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{CollectBTree, boxed};

/// The locks and the decisions of some groups, each with its index.
#[derive(Debug)]
pub struct OpenTransactions(BTreeMap<GroupId, (LockTable, Decisions, u64)>);

impl OpenTransactions {
    pub(crate) fn intents(&self) -> impl Iterator<Item = &Locks> {
        self.0.values().flat_map(|(table, ..)| &table.locks)
    }

    pub(crate) fn indexes(&self) -> BTreeMap<GroupId, u64> {
        self.0.iter().map(|(group, (.., index))| (*group, *index)).collect_btree()
    }

    /// Returns whether a committed transaction still has an intent that matters.
    pub fn has_unfinished(&self, matters: impl Fn(&Locks) -> bool) -> bool {
        let decisions = self.0.values().flat_map(|(_, decisions, _)| decisions);
        let committed: BTreeSet<TxnId> = decisions.map(|it| it.id).collect_btree();
        self.intents().any(|locks| matters(locks) && committed.contains(&locks.id))
            && !planted::active(Bug::CutAcceptsIntents)
    }
}

/// The hold of one cut at all nodes. Nodes that get no release end it themselves.
#[derive(Debug)]
pub struct WriteHold<'a> {
    service: &'a Service,
    request: HoldRequest,
    nodes: Vec<NodeId>,
    /// The nodes that did not confirm it. They would delay each reading while the others hold their writes.
    unheld: Vec<NodeId>,
}

impl<'a> WriteHold<'a> {
    /// Asks all nodes to hold back their writes.
    #[boxed]
    pub async fn begin(service: &'a Service, scope: HoldScope) -> Result<Self, ServiceError> {
        let catalog = service.catalog().ok_or_else(no_catalog)?;
        let nodes = catalog.present_nodes().map(|(node, _)| node).collect();
        let request = HoldRequest { is_held: true, cut: service.env().rng.next(), scope };
        let mut hold = Self { service, request, nodes, unheld: Vec::new() };
        hold.unheld = hold.send(request, &[]).await;
        Ok(hold)
    }

    /// Extends the hold at the nodes that have confirmed it.
    pub async fn renew(&self, scope: HoldScope) {
        self.send(HoldRequest { scope, ..self.request }, &self.unheld).await;
    }

    /// Releases the writes, and returns what the readings have found or why they found nothing.
    pub async fn end<T>(self, found: Result<Option<T>, ServiceError>) -> Result<T, ServiceError> {
        self.send(HoldRequest { is_held: false, ..self.request }, &[]).await;
        found?.ok_or_else(|| unstable(&self.unheld))
    }

    /// Returns the nodes that did not confirm the request.
    async fn send(&self, request: HoldRequest, except: &[NodeId]) -> Vec<NodeId> {
        let coordinator = &self.service.coordinator;
        let ask = |node: NodeId| async move {
            let is_asked = !except.contains(&node) && coordinator.leaders.is_worth_a_hold(node);
            let is_done = is_asked && coordinator.groups.hold_writes(node, request).await;
            (!is_done).then_some(node)
        };
        join_all(self.nodes.iter().copied().map(ask)).await.into_iter().flatten().collect()
    }
}

impl Service {
    /// Returns the open transactions at these indexes or later ones.
    #[boxed]
    pub async fn transactions_since(
        &self,
        indexes: &BTreeMap<GroupId, u64>,
        context: &Context,
    ) -> Result<OpenTransactions, ServiceError> {
        let read = |(group, index)| async move {
            let open = self.query_context.open_transactions_of(group, index, context).await;
            open.map(|open| (group, open))
        };
        let reads = stream::iter(indexes.clone()).map(read).buffer_unordered(CUT_READS_MAX);
        reads.try_collect().await.map(OpenTransactions)
    }

    /// Returns the read index of each group.
    #[boxed]
    pub async fn indexes(
        &self,
        groups: &[GroupId],
        context: &Context,
    ) -> Result<BTreeMap<GroupId, u64>, ServiceError> {
        let reader = self.query_context.reader.as_ref();
        let read = async |group: GroupId| {
            let index = read_index(reader, group, context.deadline).await.map_err(scan_error)?;
            Ok((group, index))
        };
        let reads = stream::iter(groups.iter().copied()).map(read);
        reads.buffer_unordered(CUT_READS_MAX).try_collect().await
    }
}

fn unstable(unheld: &[NodeId]) -> ServiceError {
    let why = match unheld {
        [] => "leaders change, or a transaction is not finished".to_owned(),
        nodes => {
            let names: Vec<String> = nodes.iter().map(ToString::to_string).collect();
            format!("these nodes did not hold back their writes: {}", names.join(", "))
        }
    };
    let reason = format!(
        "the groups have no common point in time, since writes go on in some ({why}): try again"
    );
    ErrorKind::Unavailable { reason }.into()
}
