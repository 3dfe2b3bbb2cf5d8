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
//! No large deletion of etcd's API is half done in the cut for a backup.
//! Relies on: linearizable read indexes (`replica_read`).

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};

use tetrarch_model::rows::{ETCD_PARTITION, kind_rows};
use tetrarch_model::transaction::TxnId;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::planted::{self, Bug};

use super::error::{ErrorKind, ServiceError};
use super::limits::{CUT_READINGS_MAX, CUT_READS_MAX};
use super::replica_read::{read_index, scan_error};
use super::request::Context;
use super::{Service, no_catalog};
use crate::resharding::across_resharding;

/// One index of each group but the system group, all of one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The wall clock of this node at that moment, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The index of each group.
    pub groups: BTreeMap<GroupId, u64>,
}

/// What a cut is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CutUse {
    Backup,
    /// Each scan waits only for the large deletions of its own namespace.
    Scans,
}

impl Service {
    /// Returns a cut. All writes of the cluster wait meanwhile, for some milliseconds as a rule.
    ///
    /// # Errors
    ///
    /// `Unavailable` when a group has no majority, or leaders change all the time.
    pub async fn cut(&self, context: &Context) -> Result<Cut, ServiceError> {
        // A deletion cannot end while the writes are held.
        self.wait_for_all_deletions(&kind_rows(ETCD_PARTITION), context).await?;
        self.cut_for(CutUse::Backup, context).await
    }

    pub(crate) async fn cut_for(
        &self,
        usage: CutUse,
        context: &Context,
    ) -> Result<Cut, ServiceError> {
        across_resharding!(
            self.coordinator,
            context,
            self.cut_of_present_groups(usage, context).await
        )
    }

    async fn cut_of_present_groups(
        &self,
        usage: CutUse,
        context: &Context,
    ) -> Result<Cut, ServiceError> {
        let catalog = self.catalog().ok_or_else(no_catalog)?;
        let nodes: Vec<NodeId> = catalog.present_nodes().map(|(node, _)| node).collect();
        let ids: Vec<GroupId> =
            catalog.groups.keys().copied().filter(|group| *group != GroupId::SYSTEM).collect();
        let cut = self.stable_indexes(usage, &nodes, &ids, context).await;
        // Nodes that do not get this release their writes themselves.
        self.hold(&nodes, false).await;
        cut
    }

    /// Reads all indexes until two readings are equal.
    async fn stable_indexes(
        &self,
        usage: CutUse,
        nodes: &[NodeId],
        ids: &[GroupId],
        context: &Context,
    ) -> Result<Cut, ServiceError> {
        let unheld = self.hold(nodes, true).await;
        // A node that is down would delay each reading while the others hold their writes.
        let held: Vec<NodeId> =
            nodes.iter().copied().filter(|node| !unheld.contains(node)).collect();
        let mut before = self.indexes(ids, context).await?;
        for _ in 1..CUT_READINGS_MAX {
            let wall_ms = self.env().clock.wall_ms();
            let is_whole = self.has_only_whole_transactions(&before, context).await?;
            if usage == CutUse::Backup {
                self.refuse_deletions(&before, context).await?;
            }
            let groups = self.indexes(ids, context).await?;
            if groups == before && is_whole {
                return Ok(Cut { wall_ms, groups });
            }
            before = groups;
            self.hold(&held, true).await;
        }
        Err(unstable(&unheld))
    }

    /// Returns whether no committed transaction has an intent, at these indexes or later ones.
    async fn has_only_whole_transactions(
        &self,
        indexes: &BTreeMap<GroupId, u64>,
        context: &Context,
    ) -> Result<bool, ServiceError> {
        let read = |(group, index)| self.query_context.open_transactions_of(group, index, context);
        let reads = stream::iter(indexes.clone()).map(read).buffer_unordered(CUT_READS_MAX);
        let tables: Vec<_> = reads.try_collect().await?;
        let committed: BTreeSet<TxnId> =
            tables.iter().flat_map(|(_, decisions, _)| decisions).map(|it| it.id).collect();
        let mut intents = tables.iter().flat_map(|(table, ..)| &table.locks);
        Ok(intents.all(|locks| !committed.contains(&locks.id))
            || planted::active(Bug::CutAcceptsIntents))
    }

    /// Fails if a large deletion runs, at these indexes or later ones.
    async fn refuse_deletions(
        &self,
        indexes: &BTreeMap<GroupId, u64>,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let states = kind_rows(ETCD_PARTITION);
        let read = |at| self.has_deletion(at, &states, context);
        let reads = stream::iter(indexes.clone()).map(read).buffer_unordered(CUT_READS_MAX);
        if reads.try_any(std::future::ready).await? { Err(Self::deletion_runs()) } else { Ok(()) }
    }

    /// Holds the writes of all nodes, or releases them; returns the nodes that did not confirm it.
    async fn hold(&self, nodes: &[NodeId], is_held: bool) -> Vec<NodeId> {
        let groups = &self.coordinator.groups;
        let calls =
            nodes.iter().map(async |node| (*node, groups.hold_writes(*node, is_held).await));
        let responses = join_all(calls).await;
        responses.into_iter().filter(|(_, is_done)| !is_done).map(|(node, _)| node).collect()
    }

    /// Returns the read index of each group.
    pub(crate) async fn indexes(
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
