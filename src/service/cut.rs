//! A cut over all groups: one index of each group, all of one moment.
//!
//! ```text
//!   hold the writes of all nodes -> read all indexes -> read them again -> equal? release
//!                                        ^                    | no
//!                                        '--------------------'
//! ```
//!
//! Why it exists: each group has a total order, but there is none over all groups. A backup of one moment needs
//! the index of each group at that moment.
//!
//! Promises: every write that was acknowledged before some moment during the call is within the cut, and no
//! write is that began after that moment. This follows from the two equal readings alone: all first readings end
//! before the second ones begin, and what was not changed at both was not changed in between. No participant of a
//! committed transaction still has its intent at that moment. Holding the writes only makes all that likely.
//! No large deletion of etcd's API is half done in it.
//! Relies on: linearizable read indexes (`replica_read`).

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::error::{ErrorKind, ServiceError};
use super::limits::{CUT_READINGS_MAX, CUT_READS_MAX};
use super::replica_read::{read_index, scan_error};
use super::request::Context;
use super::{Service, no_catalog};
use crate::across_resharding;
use crate::etcd::deletions::EtcdDeletions;
use tetrarch_consensus::raft::write_hold::{HoldRequest, HoldScope};
use tetrarch_model::rows::{ETCD_PARTITION, kind_rows};
use tetrarch_model::transaction::{Decisions, LockTable, Locks, TxnId};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::planted::{self, Bug};

/// One index of each group but the system group, all of one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The wall clock of this node at that moment, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The index of each group.
    pub groups: BTreeMap<GroupId, u64>,
}

/// The locks and the decisions of some groups, each with its index.
pub(crate) struct OpenTransactions(BTreeMap<GroupId, (LockTable, Decisions, u64)>);

impl OpenTransactions {
    pub(crate) fn intents(&self) -> impl Iterator<Item = &Locks> {
        self.0.values().flat_map(|(table, ..)| &table.locks)
    }

    pub(crate) fn indexes(&self) -> BTreeMap<GroupId, u64> {
        self.0.iter().map(|(group, (.., index))| (*group, *index)).collect()
    }

    /// Returns whether a committed transaction still has an intent that matters.
    pub(crate) fn has_unfinished(&self, matters: impl Fn(&Locks) -> bool) -> bool {
        let decisions = self.0.values().flat_map(|(_, decisions, _)| decisions);
        let committed: BTreeSet<TxnId> = decisions.map(|it| it.id).collect();
        self.intents().any(|locks| matters(locks) && committed.contains(&locks.id))
            && !planted::active(Bug::CutAcceptsIntents)
    }
}

/// The hold of one cut at all nodes. Nodes that get no release end it themselves.
pub(crate) struct WriteHold<'a> {
    service: &'a Service,
    request: HoldRequest,
    nodes: Vec<NodeId>,
    /// The nodes that did not confirm it. They would delay each reading while the others hold their writes.
    unheld: Vec<NodeId>,
}

impl<'a> WriteHold<'a> {
    pub(crate) async fn begin(
        service: &'a Service,
        scope: HoldScope,
    ) -> Result<Self, ServiceError> {
        let catalog = service.catalog().ok_or_else(no_catalog)?;
        let nodes = catalog.present_nodes().map(|(node, _)| node).collect();
        let request = HoldRequest { is_held: true, cut: service.env().rng.next(), scope };
        let mut hold = Self { service, request, nodes, unheld: Vec::new() };
        hold.unheld = hold.send(request, &[]).await;
        Ok(hold)
    }

    pub(crate) async fn renew(&self, scope: HoldScope) {
        self.send(HoldRequest { scope, ..self.request }, &self.unheld).await;
    }

    /// Releases the writes, and returns what the readings have found or why they found nothing.
    pub(crate) async fn end<T>(
        self,
        found: Result<Option<T>, ServiceError>,
    ) -> Result<T, ServiceError> {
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
    /// Returns a cut. All writes of the cluster wait meanwhile, for some milliseconds as a rule.
    ///
    /// # Errors
    ///
    /// `Unavailable` when a group has no majority, or leaders change all the time.
    pub async fn cut(&self, context: &Context) -> Result<Cut, ServiceError> {
        // A deletion cannot end while the writes are held.
        EtcdDeletions(self).wait_for_all_deletions(&kind_rows(ETCD_PARTITION), context).await?;
        across_resharding!(self.coordinator, context, self.cut_of_present_groups(context).await)
    }

    async fn cut_of_present_groups(&self, context: &Context) -> Result<Cut, ServiceError> {
        let catalog = self.catalog().ok_or_else(no_catalog)?;
        let ids: Vec<GroupId> =
            catalog.groups.keys().copied().filter(|group| *group != GroupId::SYSTEM).collect();
        let hold = WriteHold::begin(self, HoldScope::All).await?;
        let cut = self.stable_indexes(&hold, &ids, context).await;
        hold.end(cut).await
    }

    /// Reads all indexes until two readings are equal.
    async fn stable_indexes(
        &self,
        hold: &WriteHold<'_>,
        ids: &[GroupId],
        context: &Context,
    ) -> Result<Option<Cut>, ServiceError> {
        let mut before = self.indexes(ids, context).await?;
        for _ in 1..CUT_READINGS_MAX {
            let wall_ms = self.env().clock.wall_ms();
            let is_whole =
                !self.transactions_since(&before, context).await?.has_unfinished(|_| true);
            self.refuse_deletions(&before, context).await?;
            let groups = self.indexes(ids, context).await?;
            if groups == before && is_whole {
                return Ok(Some(Cut { wall_ms, groups }));
            }
            before = groups;
            hold.renew(HoldScope::All).await;
        }
        Ok(None)
    }

    /// Returns the open transactions at these indexes or later ones.
    pub(crate) async fn transactions_since(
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

    /// Fails if a large deletion runs, at these indexes or later ones.
    async fn refuse_deletions(
        &self,
        indexes: &BTreeMap<GroupId, u64>,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let states = kind_rows(ETCD_PARTITION);
        let deletions = EtcdDeletions(self);
        let read = |at| deletions.has_deletion(at, &states, context);
        let reads = stream::iter(indexes.clone()).map(read).buffer_unordered(CUT_READS_MAX);
        if reads.try_any(std::future::ready).await? {
            Err(EtcdDeletions::deletion_runs())
        } else {
            Ok(())
        }
    }

    /// Returns the read index of each group.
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
