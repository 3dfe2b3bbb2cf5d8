//! Reads one key at the consistency that the client requests.
//!
//! Promises: a linearizable read reflects everything that was acknowledged before it began, also
//! when a follower serves it. A read with a staleness bound is never older than the bound, or
//! fails. No read is older than the session of its context. Reads have no effect, so they are
//! repeated until the deadline.

use bytes::Bytes;

use tetrarch_model::{Row, data_key};
use tetrarch_placement::slot_of;
use tetrarch_runtime::planted::{self, Bug};

use crate::error::ServiceError;
use crate::overload::ReadKind;
use crate::request::{Context, ReadMode};
use crate::response::ReadResult;
use crate::routing::forward::{GroupRequest, GroupResponse, RowRead, StalenessBound};
use crate::routing::read_index::read_as_follower;
use crate::routing::retry::{GroupResult, RoutedRequest, execute_routed};
use crate::routing::route::{RoutingTable, Target};
use crate::{Service, check_key, internal};

impl Service {
    /// Reads a key. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Reads have no effect, so every error but `Internal` may be retried.
    pub async fn get(
        &self,
        namespace: &str,
        key: Bytes,
        read: ReadMode,
        context: Context,
    ) -> Result<ReadResult, ServiceError> {
        let row_read_for = |routes: &RoutingTable| {
            let entry = routes.namespace(namespace)?;
            check_key(&key, entry.limits)?;
            let slot = slot_of(entry.id, entry.layout, &key);
            let group = routes.group(slot);
            let restored = |group| routes.catalog.restores.min_index(entry.id, group);
            Ok(RowRead {
                slot,
                key: data_key(entry.id, &key),
                staleness: staleness_bound(read),
                min_index: group
                    .filter(|_| !planted::active(Bug::SessionIgnored))
                    .map_or(0, |group| context.session.of(group).max(restored(group))),
            })
        };
        let bytes_of = |result: &GroupResult| match &result.response {
            GroupResponse::Read { row: Some(row), .. } => row.len(),
            _ => 0,
        };
        let path = || {
            let routes = self.coordinator.routing_table();
            let needed = routes.and_then(|routes| {
                let row_read = row_read_for(&routes).ok()?;
                Some((routes.group(row_read.slot)?, row_read.min_index))
            });
            self.coordinator.read_path(needed, read)
        };
        let permit = self
            .admission_control()
            .admit_read(ReadKind::Key, || self.namespace_id(namespace), path, &context)
            .await?;
        let result = self.read_row(&row_read_for, &context).await;
        let result = permit.finish(result, bytes_of)?;
        let GroupResult { group, node: by, response, .. } = result;
        let leader = self.coordinator.groups.leader(group);
        let GroupResponse::Read { index, row, age, expires_in_ms } = response else {
            return Err(internal(group, "a read got a response of another kind"));
        };
        let row = row
            .map(|bytes| Row::decode(&bytes))
            .transpose()
            .map_err(|error| internal(group, &error.to_string()))?;
        let tag_group = self.coordinator.tag_group(namespace, &key, group);
        Ok(ReadResult {
            row,
            expires_in_ms,
            group,
            tag_group,
            index,
            read,
            staleness: age,
            served_by: by,
            leader,
        })
    }

    /// Reads a row, from the local replica if its state meets the requested consistency.
    pub(crate) async fn read_row(
        &self,
        row_read_for: &(dyn Fn(&RoutingTable) -> Result<RowRead, ServiceError> + Send + Sync),
        context: &Context,
    ) -> Result<GroupResult, ServiceError> {
        let coordinator = &self.coordinator;
        let reads_home =
            |routes: &RoutingTable| row_read_for(routes).is_ok_and(|read| read.slot.is_home());
        coordinator.catch_up_with_session(reads_home, context).await?;
        let routes = coordinator.wait_for_catalog(context).await?;
        // A newer catalog may contain a namespace that this one does not: the retry loop handles
        // that.
        let row_read = row_read_for(&routes).ok();
        if let Some(row_read) = &row_read
            && row_read.staleness == StalenessBound::Linearizable
            && let Some(group) = routes.group(row_read.slot)
            && let Some(response) =
                read_as_follower(coordinator, group, routes.catalog.epoch, row_read, context).await
        {
            return Ok(GroupResult { group, node: coordinator.node, response, reply: None });
        }
        let routed = |row_read: RowRead| {
            RoutedRequest::read(Target::Slot(row_read.slot), GroupRequest::Read(row_read))
        };
        let router = |routes: &RoutingTable| row_read_for(routes).map(routed);
        let first = row_read.map(|row_read| (routes, routed(row_read)));
        execute_routed(coordinator, context, &router, first).await
    }
}

fn staleness_bound(read: ReadMode) -> StalenessBound {
    match read {
        ReadMode::Linearizable => StalenessBound::Linearizable,
        ReadMode::Stale | ReadMode::Session => StalenessBound::Stale,
        // Rounded down: the bound must not grow on the wire.
        ReadMode::Bounded(bound) => {
            StalenessBound::BoundedStaleness(u64::try_from(bound.as_millis()).unwrap_or(u64::MAX))
        }
    }
}
