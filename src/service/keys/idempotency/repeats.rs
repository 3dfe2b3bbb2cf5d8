//! Decides what this node does when the response to a proposal with an idempotency key is lost.
//!
//! Promises: a proposal of version 2 is repeated. All its attempts name one index that the group had
//! reached before the first, and the group refuses them once a later record has expired: so no delay
//! leads to a second effect. A proposal of version 1 is never repeated, since other writes can
//! displace its record at any time; the node only looks for that record.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::slot_of_target;
use crate::error::{ErrorKind, ServiceError};
use crate::limits::KNOWN_INDEX_AGE_MAX;
use crate::request::IdempotencyKey;
use crate::routing::forward::{GroupRequest, GroupResponse, RowRead, StalenessBound};
use crate::routing::retry::{GroupResult, RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::{Context, Coordinator};
use tetrarch_model::compat::idempotency_v1;
use tetrarch_model::{
    Command, GroupId, NamespaceId, OWNED_KEY, Reply, Request, idempotency_row_key,
};
use tetrarch_runtime::Instant;

/// For each group an index that it has committed, and when this node learned that. Each new group displaces the
/// dropped ones.
#[derive(Debug, Default)]
pub(crate) struct KnownIndexes(Mutex<BTreeMap<GroupId, (u64, Instant)>>);

/// A proposal of version 1 with an idempotency key.
#[derive(Debug)]
pub struct Version1Write {
    /// The row key of its record.
    row: Bytes,
    fingerprint: [u8; 16],
    /// The row key and the proposal with the key in quotes, as release 0.1.0 has them.
    quoted: Option<(Bytes, GroupRequest)>,
}

impl Version1Write {
    pub(super) fn new(scope: NamespaceId, key: &IdempotencyKey, request: &Request) -> Box<Self> {
        let quoted = key.quoted.as_ref().map(|quoted| {
            let mut request = request.clone();
            request.idempotency_key.iter_mut().for_each(|scoped| scoped.key = quoted.clone());
            let request = GroupRequest::Propose(Command::Request(request).encode());
            (idempotency_row_key(scope, quoted), request)
        });
        let row = idempotency_row_key(scope, &key.key);
        Box::new(Self { row, fingerprint: key.fingerprint, quoted })
    }
}

impl RoutedRequest {
    /// Returns whether [`Coordinator::choose_key_form`] has to ask the group.
    pub(crate) fn has_quoted_key(&self) -> bool {
        self.earlier.as_ref().is_some_and(|write| write.quoted.is_some())
    }

    /// Returns the known index of a proposal of version 2.
    pub(crate) fn known_index(&self) -> Option<u64> {
        let GroupRequest::Propose(bytes) = &self.request else { return None };
        let Ok(Command::RequestV2(asked)) = Command::decode(bytes) else { return None };
        Some(asked.known_index)
    }

    /// Sets the known index of a proposal of version 2.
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

    /// Returns a proposal of version 1 under the idempotency key by which its first execution is
    /// remembered.
    pub(crate) async fn choose_key_form(
        &self,
        mut routed: RoutedRequest,
        context: &Context,
    ) -> Result<RoutedRequest, ServiceError> {
        if let Some(write) = &mut routed.earlier
            && let Some((row, request)) = write.quoted.take()
            && self.read_record(routed.target, &row, context).await?.1.is_some()
        {
            (write.row, routed.request) = (row, request);
        }
        Ok(routed)
    }

    /// Returns the stored result of a proposal of version 1 whose response was lost, if there is one.
    pub(crate) fn find_result<'a>(
        &'a self,
        routed: &'a RoutedRequest,
        context: &'a Context,
    ) -> BoxFuture<'a, Option<GroupResult>> {
        Box::pin(async move {
            let write = routed.earlier.as_ref()?;
            let (read, row) = self.read_record(routed.target, &write.row, context).await.ok()?;
            let GroupResponse::Read { index, .. } = read.response else { return None };
            let reply = idempotency_v1::stored_reply(&row?, &write.fingerprint).ok()?;
            let response = GroupResponse::Applied { index, reply: reply.encode() };
            Some(GroupResult { response, reply: Some(reply), ..read })
        })
    }

    /// Reads the row of a record at the leader. Boxed, because the future is recursive.
    pub(crate) fn read_record<'a>(
        &'a self,
        target: Target,
        key: &'a Bytes,
        context: &'a Context,
    ) -> BoxFuture<'a, Result<(GroupResult, Option<Bytes>), ServiceError>> {
        async move {
            let (slot, staleness) = (slot_of_target(target), StalenessBound::Linearizable);
            let router = |_: &RoutingTable| {
                let row_read = RowRead { slot, key: key.clone(), staleness, min_index: 0 };
                Ok(RoutedRequest::read(target, GroupRequest::Read(row_read)))
            };
            let result = execute_with_retry(self, context, &router).await?;
            let row = match &result.response {
                GroupResponse::Read { row, .. } => row.clone(),
                _ => None,
            };
            Ok((result, row))
        }
        .boxed()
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
