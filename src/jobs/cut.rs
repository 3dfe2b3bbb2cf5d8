//! Finds a *cut*: a log index for each Raft group, which together are a consistent snapshot of the cluster.
//!
//! A *home* is a namespace with a group of its own, and the *shared* groups hold all other linearizable keys. The
//! indexes of the shared groups are all of one moment, and those of the homes from just before. To *hold* a group is to
//! pause its writes.
//!
//! ```text
//!   read the homes -> hold the shared groups -> read their indexes -> read them again -> equal? release
//!                                                      ^                    | no
//!                                                      '--------------------'
//! ```
//!
//! Why it exists: each group has a total order, but there is none over all groups. A backup of one moment needs
//! the index of each group at that moment.
//!
//! Promises: every write that was acknowledged before some moment during the call is within the cut, and no write that
//! began after that moment is. This follows from the two equal readings alone: all first readings end before the second
//! ones begin, and what was not changed at both was not changed in between. No participant of a committed transaction
//! still has its *intent*, its prepared changes, at that moment. No large range deletion of etcd's API is half done in
//! the cut. Holding the writes is not needed for correctness: it only makes an attempt likely to succeed.
//!
//! No transaction spans a home and another group, so any index of a home is consistent, and its writes are not held.
//! That index has every write that was acknowledged before the call, and none that began after the moment.
//!
//! Relies on: linearizable read indexes (`replica_read`).

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::Jobs;
use crate::limits::CUT_HOME_WAIT_MAX;
use tetrarch_consensus::raft::write_hold::HoldScope;
use tetrarch_model::GroupId;
use tetrarch_model::rows::{ETCD_PARTITION, kind_rows};
use tetrarch_placement::limits::CUT_HOME_AGE_MAX_MS;
use tetrarch_placement::{Catalog, Home};
use tetrarch_runtime::boxed;
use tetrarch_service::cut::WriteHold;
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::etcd::deletions::EtcdDeletions;
use tetrarch_service::limits::{CUT_READINGS_MAX, CUT_READS_MAX};
use tetrarch_service::request::Context;
use tetrarch_service::{across_resharding, no_catalog};

/// One index of each shared group, all of one moment, and one of each home that clients can use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The cluster time at that moment, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The index of each group.
    pub groups: BTreeMap<GroupId, u64>,
    /// The names of the homes that have no index in it, each with the reason.
    pub missing_homes: BTreeMap<String, String>,
}

/// What a cut does about a home that does not respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnMissingHome {
    Fail,
    Report,
}

impl Jobs {
    /// Returns a cut. The writes outside of homes wait meanwhile, for some milliseconds as a rule.
    ///
    /// # Errors
    ///
    /// `Unavailable` when a group has no majority, or leaders change all the time.
    #[boxed]
    pub async fn cut(&self, context: &Context) -> Result<Cut, ServiceError> {
        self.cut_with_homes(OnMissingHome::Fail, context).await
    }

    /// Returns a cut that names the homes which do not respond.
    ///
    /// # Errors
    ///
    /// As [`Jobs::cut`], for the shared groups.
    #[boxed]
    pub async fn partial_cut(&self, context: &Context) -> Result<Cut, ServiceError> {
        self.cut_with_homes(OnMissingHome::Report, context).await
    }

    async fn cut_with_homes(
        &self,
        on_missing: OnMissingHome,
        context: &Context,
    ) -> Result<Cut, ServiceError> {
        // A deletion cannot end while the writes are held.
        EtcdDeletions(&self.service)
            .wait_for_all_deletions(&kind_rows(ETCD_PARTITION), context)
            .await?;
        // An older catalog may lack a home that the caller has listed.
        let routes = self.service.newest_routes(context).await?;
        let began = self.service.env().clock.now();
        let (mut home_indexes, missing_homes) = self.home_indexes(&routes.catalog, context).await;
        if let Some((name, reason)) = missing_homes.first_key_value()
            && on_missing == OnMissingHome::Fail
        {
            let reason = format!(
                "the home of namespace {name} cannot be read ({reason}): try again, or add missing_homes=1 for \
                 the indexes of the other groups"
            );
            return Err(ErrorKind::Unavailable { reason }.into());
        }
        let mut cut =
            across_resharding!(self.coordinator, context, self.shared_cut(context).await)?;
        let age = self.service.env().clock.now().since(began);
        if !home_indexes.is_empty() && age > Duration::from_millis(CUT_HOME_AGE_MAX_MS) {
            let reason =
                "the shared groups took too long to reach a common point in time: try again";
            return Err(ErrorKind::Unavailable { reason: reason.to_owned() }.into());
        }
        cut.groups.append(&mut home_indexes);
        Ok(Cut { missing_homes, ..cut })
    }

    /// Returns the indexes of the homes that respond in time, and the names of the others with the reasons.
    async fn home_indexes(
        &self,
        catalog: &Catalog,
        context: &Context,
    ) -> (BTreeMap<GroupId, u64>, BTreeMap<String, String>) {
        let now = self.service.env().clock.now();
        let deadline = now + CUT_HOME_WAIT_MAX.min(context.deadline.since(now) / 2);
        let context = Context { deadline, ..context.clone() };
        // No backup has a namespace that is being restored.
        let homes: Vec<&Home> =
            catalog.live_homes().filter(|home| catalog.namespace(&home.name).is_some()).collect();
        // All at once, so that those which are down do not use up the time of the others.
        let reads: Vec<_> = homes.iter().map(|home| self.home_index(home, &context)).collect();
        let mut indexes = BTreeMap::new();
        let mut missing = BTreeMap::new();
        for (home, read) in homes.iter().zip(join_all(reads).await) {
            match read {
                Ok(index) => indexes.extend(index),
                Err(error) => {
                    missing.insert(home.name.clone(), format!("zone {}: {error}", home.zone));
                }
            }
        }
        (indexes, missing)
    }

    /// Returns the group of a home with an index that is not inside a large deletion.
    async fn home_index(
        &self,
        home: &Home,
        context: &Context,
    ) -> Result<BTreeMap<GroupId, u64>, ServiceError> {
        let groups = [home.group];
        let index = self.service.indexes(&groups, context);
        let deletions = EtcdDeletions(&self.service);
        deletions.between_deletions((home.namespace, &groups), index, context).await
    }

    async fn shared_cut(&self, context: &Context) -> Result<Cut, ServiceError> {
        let ids = self.service.catalog().ok_or_else(no_catalog)?.shared_groups();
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
                return Ok(Some(Cut { wall_ms, groups, missing_homes: BTreeMap::new() }));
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
