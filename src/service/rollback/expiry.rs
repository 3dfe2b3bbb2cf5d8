//! Finds the TTL or the lease with which a key comes back.
//!
//! Promises: a key gets the rest of the last TTL that it had, so a rollback undoes no refresh. Relies on the
//! [`TtlMark`] of the entry that has removed this TTL, and on wall clocks for the time since.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::try_join_all;

use tetrarch_model::ttl_mark::{CHANGE_TTL_MARK, TtlMark, ttl_lease_of};
use tetrarch_model::{CHANGE_EXPIRE, GroupId, KeyExpiry, LeaseId, Slot, data_key};
use tetrarch_runtime::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};
use tetrarch_storage::state::{KeyChanges, KeyChangesQuery};

use super::Rollback;
use super::cursor::Plan;
use super::limits::{ROLLBACK_READ_BYTES, ROLLBACK_VERSIONS_PAGE};
use crate::causal_cut::lineage::origin;
use crate::locks::lease_access::LeaseUse;
use crate::replica_read::{
    DROPPED_FLOOR, ReplicaQuery, ReplicaReadError, ReplicaResponse, scan_error, unexpected_response,
};
use crate::{ErrorCode, KeyRange, ServiceError, VersionAt, ceil_ms, internal};

/// What one step has learned of leases.
#[derive(Default)]
pub(super) struct Expiries {
    is_usable: BTreeMap<LeaseId, bool>,
    /// The marks that were read last in each group: neighbouring keys are usually deleted together.
    marks: BTreeMap<(GroupId, u64), TtlMark>,
}

/// The change that has taken a TTL from a key before it expired.
struct Removal {
    group: GroupId,
    index: u64,
    lease: LeaseId,
}

impl Expiries {
    /// Returns a granted lease, if it lives and the client may attach keys to it.
    pub(super) async fn lease(
        &mut self,
        rollback: &Rollback<'_>,
        id: LeaseId,
    ) -> Result<Option<KeyExpiry>, ServiceError> {
        let is_usable = match self.is_usable.get(&id) {
            Some(known) => *known,
            None => match rollback.check_lease(id).await {
                Ok(()) => true,
                Err(error) => match error.error_code() {
                    ErrorCode::LeaseNotFound | ErrorCode::Forbidden => false,
                    _ => return Err(error),
                },
            },
        };
        self.is_usable.insert(id, is_usable);
        Ok(is_usable.then_some(KeyExpiry::Lease(id)))
    }

    /// Returns the rest of the TTL of each of some keys that have none now; `None` if it has run out, or is not
    /// recorded. Reads all of them concurrently.
    pub(super) async fn ttls(
        &mut self,
        rollback: &Rollback<'_>,
        plan: &Plan,
        keys: &[Bytes],
    ) -> Result<Vec<Option<KeyExpiry>>, ServiceError> {
        let reads: Vec<_> =
            keys.iter().map(|key| rollback.ttl_removal(plan, key).boxed()).collect();
        let removals = try_join_all(reads).await?;
        let mut entries: BTreeSet<_> =
            removals.iter().flatten().map(|it| (it.group, it.index)).collect();
        self.marks
            .retain(|known, _| entries.contains(known) || entries.iter().all(|it| it.0 != known.0));
        entries.retain(|entry| !self.marks.contains_key(entry));
        let reads: Vec<_> =
            entries.iter().map(|it| rollback.ttl_mark(it.0, it.1).boxed()).collect();
        let marks = try_join_all(reads).await?;
        self.marks.extend(entries.into_iter().zip(marks));
        let now_ms = rollback.service.env().clock.wall_ms();
        let rest = |removal: Option<Removal>| {
            let Removal { group, index, lease } = removal?;
            let (_, deadline_ms) =
                self.marks.get(&(group, index))?.0.iter().find(|it| it.0 == lease)?;
            let left_ms = deadline_ms.saturating_sub(now_ms);
            let ttl_ms = left_ms.clamp(ceil_ms(LEASE_TTL_MIN), ceil_ms(LEASE_TTL_MAX));
            (left_ms > 0).then_some(KeyExpiry::Ttl(ttl_ms))
        };
        Ok(removals.into_iter().map(rest).collect())
    }
}

impl Rollback<'_> {
    /// Returns the mark of an entry, or an empty one.
    async fn ttl_mark(&self, group: GroupId, index: u64) -> Result<TtlMark, ServiceError> {
        // Marks have the empty key.
        let marks = self.entry(group, index, &KeyRange::of_key(b"")).await?;
        let mark = marks.into_iter().find(|mark| mark.change_kind == CHANGE_TTL_MARK);
        let Some(bytes) = mark.and_then(|mark| mark.before) else { return Ok(TtlMark(Vec::new())) };
        TtlMark::decode(&bytes).map_err(|error| internal(group, &error.to_string()))
    }

    async fn check_lease(&self, id: LeaseId) -> Result<(), ServiceError> {
        self.service.lease_get(id, self.context.clone()).boxed().await?;
        self.service.check_lease_use(id, LeaseUse::Attach, self.context).boxed().await?;
        Ok(())
    }

    /// Returns the newest change before the plan that has replaced a row with a TTL, unless it is an expiry.
    async fn ttl_removal(&self, plan: &Plan, key: &Bytes) -> Result<Option<Removal>, ServiceError> {
        let mut owner = Some(self.owner(&plan.now, key)?);
        // Usually it is the newest change, and older ones are in other files.
        let mut limit = 1;
        while let Some((group, end)) = owner {
            let mut next = Some(end.saturating_add(1));
            while let Some(below) = next {
                let query = KeyChangesQuery {
                    key: data_key(self.namespace.id, key),
                    below,
                    limit,
                    bytes_max: ROLLBACK_READ_BYTES,
                    until_ms: None,
                };
                let page = self.key_changes(plan, group, end, &query).await?;
                if let Some((index, kind, lease)) = first_ttl_end(&page) {
                    return Ok((kind != CHANGE_EXPIRE).then_some(Removal { group, index, lease }));
                }
                next = page.next;
                limit = ROLLBACK_VERSIONS_PAGE.min(limit + page.versions.len());
            }
            owner = self.parent(group, self.namespace.tags.slot(key));
        }
        Ok(None)
    }

    /// Reads changes at a replica that reaches back to the earlier state, or else at the one that comes closest.
    async fn key_changes(
        &self,
        plan: &Plan,
        group: GroupId,
        at_least: u64,
        query: &KeyChangesQuery,
    ) -> Result<KeyChanges, ServiceError> {
        let mut complete_from_ms = match plan.target.at() {
            VersionAt::Id(_) => 0,
            VersionAt::Time(at_ms) => at_ms,
        };
        let reader = &self.service.query_context.reader;
        loop {
            let asked =
                ReplicaQuery::KeyChanges { query: query.clone(), at_least, complete_from_ms };
            match reader.query(group, asked, self.context.deadline).await {
                Ok(ReplicaResponse::KeyChanges(found)) => return Ok(found),
                Ok(other) => return Err(scan_error(unexpected_response(group, &other))),
                Err(ReplicaReadError::Gone { floor, .. }) if floor != DROPPED_FLOOR => {
                    complete_from_ms = floor;
                }
                Err(error) => return Err(scan_error(error)),
            }
        }
    }

    /// Returns the group that had a slot before this one, with the index of its seal.
    fn parent(&self, child: GroupId, slot: Slot) -> Option<(GroupId, u64)> {
        origin(self.catalog, child)?.parents.iter().find_map(|(group, (entry, seal))| {
            entry.range()?.contains(slot).then_some((*group, *seal))
        })
    }
}

/// Returns the index and the kind of the first change of a page that has replaced a row with a TTL, and its lease.
fn first_ttl_end(page: &KeyChanges) -> Option<(u64, u8, LeaseId)> {
    let older = page.versions.iter().skip(1).map(|version| &version.row);
    let replaced = older.chain(page.replaced.iter().map(|(_, row)| row));
    page.versions.iter().zip(replaced).find_map(|(version, before)| {
        Some((version.index, version.kind, ttl_lease_of(before.as_ref()?)?))
    })
}
