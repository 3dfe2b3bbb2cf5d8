//! Epoch fences: a group rejects requests that were routed by a catalog older than its minimum
//! epoch.
//!
//! Why it exists: a node with an old catalog routes requests to the state that a namespace had
//! before it was deleted or changed, and admits clients that have lost their rights.
//! Promises: once [`Coordinator::raise_epoch`] has returned, none
//! of the given groups executes a write or serves a linearizable read that was routed by a catalog
//! older than the epoch: it also waits for the intents of transactions across groups. Relies on the groups to store the minimum epoch in a row of theirs, on
//! their read barrier to cover what replicas have applied, and on repeated requests being harmless.

use futures_util::StreamExt;

use super::forward::GroupRequest;
use super::retry::{RoutedRequest, execute_with_retry};
use super::route::{RoutingTable, Target};
use crate::error::{ErrorKind, ServiceError};
use crate::limits::EPOCH_FENCE_PARALLEL_MAX;
use crate::request::Context;
use crate::{Coordinator, no_catalog};
use tetrarch_model::rows::LOCKS_KEY;
use tetrarch_model::transaction::LockTable;
use tetrarch_model::{Command, GroupId, OWNED_KEY, Ownership};
use tetrarch_runtime::boxed;

/// The result of a fence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fenced {
    Yes,
    /// A resharding has replaced a group. A child that begins to serve after the fence of its parent has a later
    /// epoch anyway. Or the group was that of a deleted home, which is dropped only after its fence.
    Replaced,
}

impl Coordinator {
    /// Makes these groups reject everything that was routed by a catalog older than `epoch`.
    ///
    /// # Errors
    ///
    /// When one of them does not confirm it in time; the others may have.
    #[boxed]
    pub async fn raise_epoch(
        &self,
        groups: Vec<GroupId>,
        epoch: u64,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let mut groups = groups;
        while self.raise_epoch_of(groups.clone(), epoch, context).await? == Fenced::Replaced {
            let routes = self.routing_table().ok_or_else(no_catalog)?;
            groups.retain(|group| routes.catalog.home_of_group(*group).is_some());
            groups.extend(routes.catalog.shared_groups());
        }
        Ok(())
    }

    async fn raise_epoch_of(
        &self,
        groups: Vec<GroupId>,
        epoch: u64,
        context: &Context,
    ) -> Result<Fenced, ServiceError> {
        // The fence completes a change that is made, whatever its client may do by now.
        let context = &Context::new(context.deadline, context.request_id.clone());
        let has_older_intent = |group| {
            let locks = self.table::<LockTable>(group, LOCKS_KEY);
            locks.is_ok_and(|(locks, _)| locks.has_older_than(epoch))
        };
        let missing = groups
            .into_iter()
            .filter(|group| self.min_epoch(*group) < epoch || has_older_intent(*group));
        let mut raised = futures_util::stream::iter(missing)
            .map(|group| self.raise_group_epoch(group, epoch, context))
            .buffer_unordered(EPOCH_FENCE_PARALLEL_MAX);
        let mut last = Ok(Fenced::Yes);
        while let Some(result) = raised.next().await {
            last = last.and_then(|known| Ok(result?.max(known)));
        }
        last
    }

    /// Returns the minimum epoch, as far as the local replica knows it. The minimum of the group is
    /// no lower, even where the leader has not applied it yet: the leader rejects older writes by
    /// the order of its log, and its read barrier waits for everything that any replica has
    /// applied.
    pub fn min_epoch(&self, group: GroupId) -> u64 {
        let row = self.groups.get(group, OWNED_KEY).ok().and_then(|row| row.value);
        let owned = row.and_then(|bytes| Ownership::decode(&bytes).ok());
        owned.map_or(0, |owned| owned.epoch)
    }

    async fn raise_group_epoch(
        &self,
        group: GroupId,
        epoch: u64,
        context: &Context,
    ) -> Result<Fenced, ServiceError> {
        let router = |routes: &RoutingTable| {
            let (_, entry) =
                routes.group_entry(Target::Group(group)).ok_or(ErrorKind::Resharded)?;
            let command = Command::SetOwnership { ranges: entry.ranges.clone(), epoch };
            let request = GroupRequest::Propose(command.encode());
            Ok(RoutedRequest::idempotent(Target::Group(group), request))
        };
        match execute_with_retry(self, context, &router).await {
            Ok(_) => Ok(Fenced::Yes),
            Err(_)
                if self
                    .routing_table()
                    .is_some_and(|now| !now.catalog.groups.contains_key(&group)) =>
            {
                Ok(Fenced::Replaced)
            }
            Err(error) => {
                let reason = format!(
                    "the change is made, but group {group} may still serve what was before: {error}"
                );
                Err(ServiceError { kind: ErrorKind::OutcomeUnknown { reason }, ..error })
            }
        }
    }
}
