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

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::Jobs;
use tetrarch_consensus::raft::write_hold::HoldScope;
use tetrarch_model::GroupId;
use tetrarch_model::rows::{ETCD_PARTITION, kind_rows};
use tetrarch_runtime::boxed;
use tetrarch_service::cut::WriteHold;
use tetrarch_service::error::ServiceError;
use tetrarch_service::etcd::deletions::EtcdDeletions;
use tetrarch_service::limits::{CUT_READINGS_MAX, CUT_READS_MAX};
use tetrarch_service::request::Context;
use tetrarch_service::{across_resharding, no_catalog};

/// One index of each group but the system group, all of one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The cluster time at that moment, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The index of each group.
    pub groups: BTreeMap<GroupId, u64>,
}

impl Jobs {
    /// Returns a cut. All writes of the cluster wait meanwhile, for some milliseconds as a rule.
    ///
    /// # Errors
    ///
    /// `Unavailable` when a group has no majority, or leaders change all the time.
    #[boxed]
    pub async fn cut(&self, context: &Context) -> Result<Cut, ServiceError> {
        // A deletion cannot end while the writes are held.
        EtcdDeletions(&self.service)
            .wait_for_all_deletions(&kind_rows(ETCD_PARTITION), context)
            .await?;
        across_resharding!(self.coordinator, context, self.cut_of_present_groups(context).await)
    }

    async fn cut_of_present_groups(&self, context: &Context) -> Result<Cut, ServiceError> {
        let catalog = self.service.catalog().ok_or_else(no_catalog)?;
        let ids: Vec<GroupId> =
            catalog.groups.keys().copied().filter(|group| *group != GroupId::SYSTEM).collect();
        let hold = WriteHold::begin(&self.service, HoldScope::All).await?;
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
        let mut before = self.service.indexes(ids, context).await?;
        for _ in 1..CUT_READINGS_MAX {
            let wall_ms = self.service.env().cluster_time().ms;
            let is_whole =
                !self.service.transactions_since(&before, context).await?.has_unfinished(|_| true);
            self.refuse_deletions(&before, context).await?;
            let groups = self.service.indexes(ids, context).await?;
            if groups == before && is_whole {
                return Ok(Some(Cut { wall_ms, groups }));
            }
            before = groups;
            hold.renew(HoldScope::All).await;
        }
        Ok(None)
    }

    /// Fails if a large deletion runs, at these indexes or later ones.
    async fn refuse_deletions(
        &self,
        indexes: &BTreeMap<GroupId, u64>,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let states = kind_rows(ETCD_PARTITION);
        let deletions = EtcdDeletions(&self.service);
        let read = |at| deletions.has_deletion(at, &states, context);
        let reads = stream::iter(indexes.clone()).map(read).buffer_unordered(CUT_READS_MAX);
        if reads.try_any(std::future::ready).await? {
            Err(EtcdDeletions::deletion_runs())
        } else {
            Ok(())
        }
    }
}
