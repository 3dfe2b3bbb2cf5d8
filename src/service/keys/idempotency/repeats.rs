//! Decides what this node does when the response to a proposal with an idempotency key is lost.
//!
//! Promises: the proposal is repeated. All its attempts name one index that the group had reached
//! before the first, and the group refuses them once a later record has expired: so no delay leads
//! to a second effect.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

use super::slot_of_target;
use crate::error::{ErrorKind, ServiceError};
use crate::limits::KNOWN_INDEX_AGE_MAX;
use crate::routing::forward::{GroupRequest, GroupResponse, RowRead, StalenessBound};
use crate::routing::retry::{GroupResult, RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::{Context, Coordinator};
use tetrarch_model::{Command, GroupId, OWNED_KEY, Reply};
use tetrarch_runtime::Instant;

/// For each group an index that it has committed, and when this node learned that. Each new group displaces the
/// dropped ones.
#[derive(Debug, Default)]
pub(crate) struct KnownIndexes(Mutex<BTreeMap<GroupId, (u64, Instant)>>);

impl RoutedRequest {
    /// Returns the known index of a proposal.
    pub(crate) fn known_index(&self) -> Option<u64> {
        let GroupRequest::Propose(bytes) = &self.request else { return None };
        let Ok(Command::RequestV2(asked)) = Command::decode(bytes) else { return None };
        Some(asked.known_index)
    }

    /// Sets the known index of a proposal.
    pub(crate) fn set_known_index(&mut self, index: u64) {
        if let GroupRequest::Propose(bytes) = &mut self.request
            && let Ok(Command::RequestV2(mut asked)) = Command::decode(bytes)
        {
            asked.known_index = index;
            *bytes = Command::RequestV2(asked).encode();
        }
    }
}

impl Coordinator {
    /// Returns an index that a group has committed. If it is too old, the group refuses the proposal,
    /// and its response has a new one.
    pub(crate) fn known_index(&self, group: GroupId) -> u64 {
        let known = self.known_indexes.0.lock().get(&group).copied();
        match known {
            Some((index, at)) if self.env.clock.now().since(at) < KNOWN_INDEX_AGE_MAX => index,
            _ => {
                let local = self.groups.get(group, OWNED_KEY).map_or(0, |row| row.index);
                self.learn_index(group, local)
            }
        }
    }

    fn learn_index(&self, group: GroupId, index: u64) -> u64 {
        let now = self.env.clock.now();
        if let Some(known) = self.known_indexes.0.lock().get_mut(&group) {
            *known = (known.0.max(index), now);
            return known.0;
        }
        let routes = self.routing_table();
        let mut indexes = self.known_indexes.0.lock();
        if let Some(routes) = routes {
            indexes.retain(|known, _| !routes.catalog.is_dropped(*known));
        }
        let known = indexes.entry(group).or_insert((index, now));
        known.0 = known.0.max(index);
        known.0
    }

    /// Returns the response to a repeatable proposal; `None` if the request must be routed again.
    /// `is_uncertain` tells whether an earlier attempt may have been applied, or may still be.
    ///
    /// # Errors
    ///
    /// When the group refused this attempt without a record that is surely its own. That says nothing of
    /// earlier attempts.
    pub(crate) fn settle(
        &self,
        result: GroupResult,
        is_uncertain: bool,
    ) -> Result<Option<GroupResult>, ServiceError> {
        let (GroupResponse::Applied { index, .. }, Some(reply)) = (&result.response, &result.reply)
        else {
            return Ok(Some(result));
        };
        self.learn_index(result.group, *index);
        if *reply == Reply::RecordsExpired && !is_uncertain {
            return Ok(None);
        }
        let Some(kind) = refusal(reply, is_uncertain) else { return Ok(Some(result)) };
        Err(ServiceError::from(kind).with_group(result.group, Some(result.node)))
    }

    /// Reads the row of a record at the leader.
    pub(crate) async fn read_record(
        &self,
        target: Target,
        key: &Bytes,
        context: &Context,
    ) -> Result<(GroupResult, Option<Bytes>), ServiceError> {
        let router = |_: &RoutingTable| {
            let row_read = RowRead {
                slot: slot_of_target(target),
                key: key.clone(),
                staleness: StalenessBound::Linearizable,
                min_index: 0,
            };
            Ok(RoutedRequest::read(target, GroupRequest::Read(row_read)))
        };
        let result = execute_with_retry(self, context, &router).await?;
        let row = match &result.response {
            GroupResponse::Read { row, .. } => row.clone(),
            _ => None,
        };
        Ok((result, row))
    }
}

/// Returns the error for a reply that neither comes from the record of a write nor has left one.
pub(crate) fn refusal(reply: &Reply, is_uncertain: bool) -> Option<ErrorKind> {
    Some(match reply {
        Reply::RecordsFull { limit } => {
            let reason = format!(
                "the namespace has {limit} idempotency records in this group, and each is kept for 15 minutes: \
                 retry the request later"
            );
            ErrorKind::Overloaded { reason }
        }
        Reply::SeveralRecords => {
            let reason = "several users have made this request with this Idempotency-Key, and it \
                          was not executed again: repeat it with the token of its first attempt";
            ErrorKind::OutcomeUnknown { reason: reason.to_owned() }
        }
        _ if is_uncertain && (*reply == Reply::RecordsExpired || reply.is_over_quota()) => {
            ErrorKind::OutcomeUnknown { reason: "the group has no record of the request".into() }
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[tokio::test(start_paused = true)]
    async fn index_of_a_new_group_displaces_those_of_dropped_groups() {
        let world = World::new();
        let coordinator = world.service(1, false).coordinator;
        let [live, dropped, new] = [1, 20, 21].map(GroupId);
        coordinator.learn_index(live, 7);
        coordinator.learn_index(dropped, 7);
        world.edit_catalog(|catalog| catalog.resharding.highest_group = dropped.0);
        coordinator.learn_index(new, 7);
        assert!(coordinator.known_indexes.0.lock().keys().eq(&[live, new]));
    }
}
