//! Adds the changes of leases that a log entry has made to the [lease log](crate::lease_log), and begins that log.
//!
//! The lease log is the part of a group's change history that records grants, renewals and ends of leases, so that a
//! backup can replay them. Entries have it from version 6 of the cluster's data format on, the *catalog format*.
//!
//! The first request of catalog format 6 that changes a lease begins the log, or else a command of the leader. That
//! stores a row with its start. From then on every entry is recorded, whatever the format of its command, since old
//! logs mix the formats.

use super::write_batch::EntryWriteBatch;
use super::{ApplyError, Outcome};
use crate::lease::{LeaseId, LeaseRow};
use crate::lease_clock::StoredClock;
use crate::lease_log::{LeaseChanges, LeaseEnd};
use crate::reply::Reply;
use crate::usage::GroupTotals;
use tetrarch_runtime::Effect;
use tetrarch_runtime::planted::{self, Bug};

/// What an entry has done to leases so far.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingRecords {
    pub(super) changes: LeaseChanges,
    ends: Vec<(LeaseId, LeaseEnd)>,
    /// The number of the group's leases before the entry changed one; `None` while it has changed none.
    leases_before: Option<u64>,
}

impl PendingRecords {
    /// Notes that the row of a lease is replaced, while the group has these totals.
    pub(super) fn note(
        &mut self,
        id: LeaseId,
        before: Option<LeaseRow>,
        after: Option<LeaseRow>,
        totals: &GroupTotals,
    ) {
        self.leases_before.get_or_insert(totals.leases);
        let before = before.filter(|row| !row.remote);
        let after = after.filter(|row| !row.remote);
        let is_recorded = match (before, after) {
            (Some(_), Some(_)) if planted::active(Bug::RenewalsNotLogged) => false,
            (Some(before), Some(after)) => before.renewed != after.renewed,
            (None, Some(_)) => true,
            (Some(_), None) => !id.is_own(),
            (None, None) => false,
        };
        if is_recorded {
            self.changes.leases.push((id, after));
        }
    }

    /// Notes that the time of a lease is over.
    pub(super) fn note_expiry(&mut self, id: LeaseId) {
        if !id.is_own() {
            self.ends.push((id, LeaseEnd::Expired));
        }
    }
}

/// Notes that a client revokes a lease.
pub(super) fn note_revocation(
    batch: &mut EntryWriteBatch<'_>,
    id: LeaseId,
    lease: &LeaseRow,
) -> Result<(), ApplyError> {
    if id.is_own() {
        return Ok(());
    }
    let end = if batch.rules.has_lease_log && !batch.rules.is_time_unknown {
        let age_ms = StoredClock::read_for(batch.view, lease.renewed)?.age_ms(lease.renewed);
        let deadline_ms = batch.at_ms.saturating_add(lease.ttl_ms.saturating_sub(age_ms));
        LeaseEnd::Revoked { deadline_ms, ttl_ms: lease.full_ttl_ms() }
    } else {
        LeaseEnd::RevokedAtUnknownTime
    };
    batch.changes.lease_log.ends.push((id, end));
    Ok(())
}

/// Applies [`Command::StartLeaseLog`](crate::Command::StartLeaseLog).
pub(super) fn start(batch: EntryWriteBatch<'_>) -> Result<Outcome, ApplyError> {
    batch.metadata.lease_log.get_mut(batch.view)?.after.get_or_insert(batch.index);
    Ok(batch.finish(Reply::None))
}

/// Returns the records of an entry: none if it has changed no lease, or if the log has not begun.
pub(super) fn take_records(batch: &mut EntryWriteBatch<'_>) -> Result<Vec<Effect>, ApplyError> {
    let PendingRecords { changes, ends, leases_before } =
        std::mem::take(&mut batch.changes.lease_log);
    if leases_before.is_none() && changes.reading.is_none() {
        return Ok(Vec::new());
    }
    if batch.metadata.lease_log.get(batch.view)?.after.is_none() {
        if !batch.rules.has_lease_log {
            return Ok(Vec::new());
        }
        let after = if leases_before == Some(0) { 0 } else { batch.index };
        batch.metadata.lease_log.get_mut(batch.view)?.after = Some(after);
    }
    let ends = ends.into_iter().map(|(id, end)| end.effect(id));
    Ok(ends.chain(changes.effect()).collect())
}

/// Puts records before the other control records of an entry, the effects that go only to the history. That of a
/// transaction must stay the last one.
pub(super) fn insert(effects: &mut Vec<Effect>, records: Vec<Effect>) {
    if !records.is_empty() {
        let position = effects.iter().position(Effect::is_control_record).unwrap_or(effects.len());
        effects.splice(position..position, records);
    }
}
