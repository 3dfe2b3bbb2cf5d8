//! Adds leases to a page of changes by looking them up, in a cluster whose upgrade to catalog format 6 is not finalized.
//!
//! A continuous backup reads the changes of each group in pages, and a changed row only names its lease. From format 6
//! on, the *lease log* records the leases beside these changes. Without it, the backup gets the leases as they are at
//! the moment of the read. A lease that a client was granted and that has ended meanwhile is missing, and renewals of
//! the leases of unchanged keys are not seen.
//!
//! A key with a TTL has a lease of its own. If that has ended, its row is gone, so one is made up from what the change
//! history says of its deadline.

use std::collections::BTreeMap;

use bytes::Bytes;

use tetrarch_model::rows::lease_key;
use tetrarch_model::ttl_control_record::{EndedTtl, ttl_lease_of};
use tetrarch_model::{GroupId, LeaseId, LeaseRow, Row};
use tetrarch_service::error::ServiceError;
use tetrarch_service::internal;
use tetrarch_service::local_groups::LocalGroups;
use tetrarch_service::replica_read::ttl_states::{TtlReader, TtlState, TtlVersion};
use tetrarch_storage::checkpoint::{ChangePage, KeyChange};

/// Adds the leases of the changed keys, as far as this group stores them. A TTL that has ended is given with the time
/// that it would have left. `ended` has the TTLs that writes in this page have replaced.
pub(super) fn add_leases(
    groups: &dyn LocalGroups,
    page: &mut ChangePage,
    ended: &BTreeMap<LeaseId, EndedTtl>,
    now_ms: u64,
) -> Result<(), ServiceError> {
    let group = GroupId(page.group);
    // The lease of a TTL maps to the version of its key, and a lease that a client was granted to `None`.
    let mut leases = BTreeMap::new();
    for change in &page.changes {
        let Some(value) = &change.value else { continue };
        let row = Row::decode(value).map_err(|error| internal(group, &error.to_string()))?;
        leases.extend(row.lease.map(|id| (id, TtlVersion::of(|| change.key.clone(), &row))));
    }
    let mut reader = TtlReader::new(groups, group);
    for (id, ttl_version) in leases {
        let row = match ttl_version {
            None => super::row_of(groups, group, &lease_key(id))?,
            Some(version) => {
                let state = match ended.get(&id) {
                    None => reader
                        .state(&version)
                        .map_err(|error| internal(group, &error.to_string()))?,
                    recorded => TtlState::of_record(recorded),
                };
                row_of_ttl(groups, group, (id, &version), state, now_ms)?
            }
        };
        if row.is_some() {
            page.changes.push(KeyChange { index: page.last, key: lease_key(id), value: row });
        }
    }
    Ok(())
}

/// Returns the row for the lease of a key with a TTL.
fn row_of_ttl(
    groups: &dyn LocalGroups,
    group: GroupId,
    (id, version): (LeaseId, &TtlVersion),
    state: TtlState,
    now_ms: u64,
) -> Result<Option<Bytes>, ServiceError> {
    Ok(match state {
        TtlState::Running(left_ms) | TtlState::RunningOf { left_ms, .. } => {
            super::row_of(groups, group, &lease_key(id))?.or_else(|| Some(made_up_row(left_ms)))
        }
        TtlState::Replaced(deadline_ms) | TtlState::EndedEarly { deadline_ms, .. } => {
            Some(made_up_row(deadline_ms.saturating_sub(now_ms)))
        }
        TtlState::Expired(_) => Some(made_up_row(0)),
        // Before catalog format 4, a write does not record the deadline that it replaces. Use the key's present lease,
        // which usually has the same TTL.
        TtlState::Unrecorded | TtlState::NotFound(_) | TtlState::EndedAtUnknownTime => {
            let present = super::row_of(groups, group, &version.key)?;
            match present.as_ref().and_then(ttl_lease_of) {
                Some(present_lease) => super::row_of(groups, group, &lease_key(present_lease))?,
                None => None,
            }
        }
    })
}

/// Returns the row of a lease of one key that has this time left, and at least 1 ms.
fn made_up_row(left_ms: u64) -> Bytes {
    LeaseRow { ttl_ms: left_ms.max(1), granted: 0, renewed: 0, remote: false, keys: 1 }.encode()
}
