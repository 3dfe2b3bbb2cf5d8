//! The control record in the change history that says when a replaced or deleted value would have expired.
//!
//! Histories and rollbacks need the deadline of an old version of a key. But the row of a version has no deadline: it
//! only names the key's own lease (a *single-key lease*), which ends when the key gets another TTL or none. The log
//! entry that ends the lease therefore records its deadline, with all renewals:
//!
//! ```text
//! 12:00   put k=1 with a TTL of 10 minutes   creates lease 7
//! 12:02   put k=2 without a TTL              ends lease 7, and records (lease 7, deadline 12:10)
//! ```
//!
//! So each version with a TTL has a deadline: that of its lease while this lives, and afterwards the one in the control
//! record, or the time of its `expire` change. Leases count by the group's *lease clock*, which the leader stores from
//! time to time, so the deadline by the cluster time is an estimate.
//!
//! Invariant: a deadline is never early by the cluster time. That of a renewed lease is late by at most the age of the
//! lease clock's newest stored reading.
//!
//! No such record is written before catalog format 4, and release 0.4.0 wrote none for a write that replaced one TTL by
//! another. From format 6 on it also has the full TTLs, and says if the writing node did not know the cluster time.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::apply::{ApplyError, CHANGE_EXPIRE, View};
use crate::change_time::time_of;
use crate::codec::{self, CodecError};
use crate::command::RequestRules;
use crate::control_record::control_key;
use crate::lease::{LeaseId, LeaseRow};
use crate::limits::TTL_ESTIMATE_ERROR_MS;
use crate::row::Row;
use crate::rows::split_data_key;
use crate::ttl_index::{TtlEntry, TtlSummary};
use tetrarch_runtime::{Effect, Recorded};

/// Kind of a change in the change history: a [`TtlControlRecord`].
pub const CHANGE_TTL_CONTROL: u8 = 0x82;

/// The single-key leases that an entry has ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TtlControlRecord {
    /// Each lease with its deadline in milliseconds since 1970.
    pub deadlines: Vec<(LeaseId, u64)>,
    /// What follows them from catalog format 6 on.
    details: Option<Details>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Details {
    /// The full TTL of each lease, in milliseconds.
    ttls_ms: Vec<u64>,
    is_time_unknown: bool,
}

/// What the history knows of a TTL that has ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedTtl {
    /// When it would have run out, in milliseconds since 1970; `None` if the cluster time was not known.
    pub deadline_ms: Option<u64>,
    /// Its full length in milliseconds; `None` before catalog format 6.
    pub ttl_ms: Option<u64>,
}

const WHAT: &str = "mark of TTLs";

impl TtlControlRecord {
    /// Decodes the payload of the control record.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let (deadlines, tail) = codec::decode(WHAT, bytes)?;
        let details = if tail.is_empty() { None } else { Some(codec::decode_whole(WHAT, &tail)?) };
        Ok(Self { deadlines, details })
    }

    fn encode(&self) -> Bytes {
        match &self.details {
            Some(details) => codec::encode(&self.deadlines, &[&codec::encode(details, &[])]),
            None => codec::encode(&self.deadlines, &[]),
        }
    }

    /// Returns what the record says of each lease.
    pub fn ended(&self) -> Vec<(LeaseId, EndedTtl)> {
        let details = self.details.as_ref();
        let is_time_known = details.is_none_or(|details| !details.is_time_unknown);
        let mut ended = Vec::with_capacity(self.deadlines.len());
        for (position, (id, deadline_ms)) in self.deadlines.iter().enumerate() {
            let deadline_ms = is_time_known.then_some(*deadline_ms);
            let ttl_ms = details.and_then(|details| details.ttls_ms.get(position).copied());
            ended.push((*id, EndedTtl { deadline_ms, ttl_ms }));
        }
        ended
    }
}

/// Returns the single-key lease of an encoded row.
pub fn ttl_lease_of(row: &Bytes) -> Option<LeaseId> {
    Row::lease_of(row).filter(|id| id.is_own())
}

/// Returns the lease that a recorded change ends early, and the time of the row that had it.
fn ended_ttl(effect: &Effect) -> Option<(LeaseId, u64)> {
    let Recorded { before, change_kind } = effect.history.as_ref()?;
    if *change_kind == CHANGE_EXPIRE || effect.is_control_record() {
        return None;
    }
    split_data_key(&effect.key)?;
    let (id, written_ms) =
        before.as_ref().and_then(|row| ttl_lease_of(row).zip(Row::modified_ms_of(row)))?;
    (effect.value.as_ref().and_then(ttl_lease_of) != Some(id)).then_some((id, written_ms))
}

fn time_of_effect(effect: &Effect) -> Option<u64> {
    let Recorded { before, change_kind } = effect.history.as_ref()?;
    time_of(*change_kind, &effect.key, before.as_deref(), effect.value.as_deref())
}

/// Returns the deadline of a lease that has `left_ms` by the lease clock at the time `at_ms`.
fn deadline_ms(lease: &LeaseRow, written_ms: u64, at_ms: u64, left_ms: u64) -> u64 {
    let estimate = at_ms.saturating_add(left_ms.min(lease.ttl_ms));
    // The time of the write is more exact, unless its clock was wrong or the group had no leader.
    let error =
        (lease.ttl_ms / 20).clamp(*TTL_ESTIMATE_ERROR_MS.start(), *TTL_ESTIMATE_ERROR_MS.end());
    let plausible = estimate.saturating_sub(error)..estimate;
    let stated = written_ms.saturating_add(lease.ttl_ms);
    let is_unrenewed = lease.granted == lease.renewed || lease.is_resumed();
    if is_unrenewed && plausible.contains(&stated) { stated } else { estimate }
}

/// Adds the control record of TTLs to the effects of an entry, before that of a transaction. `view` has the rows from
/// before the entry, and `ended` the single-key leases that it has ended. A command of catalog format 3 does not state
/// its format.
pub(crate) fn add(
    view: &dyn View,
    effects: &mut Vec<Effect>,
    ended: &BTreeMap<LeaseId, LeaseRow>,
    rules: RequestRules,
) -> Result<(), ApplyError> {
    // Only expiries change several namespaces in one entry.
    let first =
        ended.first_key_value().and_then(|_| effects.iter().find(|it| ended_ttl(it).is_some()));
    let Some((namespace, _)) = first.and_then(|it| split_data_key(&it.key)) else { return Ok(()) };
    let Some(at_ms) = effects.iter().rev().find_map(time_of_effect) else { return Ok(()) };
    let other_control_record = effects.iter().position(Effect::is_control_record);
    let clock_ms = TtlSummary::read(view)?.time_ms;
    let mut deadlines = Vec::with_capacity(ended.len());
    let mut ttls_ms = Vec::with_capacity(ended.len());
    for (id, written_ms) in effects.iter().filter_map(ended_ttl) {
        let Some(lease) = ended.get(&id) else { continue };
        // Only format 4 has a TTL index or other control records.
        let left_ms = match TtlEntry::of(id, lease) {
            Some(entry) => entry.deadline_ms.saturating_sub(clock_ms),
            None if rules.has_lease_reserve || other_control_record.is_some() => lease.ttl_ms,
            None => continue,
        };
        deadlines.push((id, deadline_ms(lease, written_ms, at_ms, left_ms)));
        ttls_ms.push(lease.full_ttl_ms());
    }
    if !deadlines.is_empty() {
        let is_time_unknown = rules.is_time_unknown;
        let details = rules.has_lease_log.then_some(Details { ttls_ms, is_time_unknown });
        let before = Some(TtlControlRecord { deadlines, details }.encode());
        let history = Some(Recorded { before, change_kind: CHANGE_TTL_CONTROL });
        let position = other_control_record.unwrap_or(effects.len());
        effects.insert(position, Effect { key: control_key(namespace), value: None, history });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_the_write_counts_unless_it_is_implausible() {
        let lease = LeaseRow { ttl_ms: 2_000, granted: 7, renewed: 7, remote: false, keys: 1 };
        assert_eq!(deadline_ms(&lease, 50_000, 51_000, 2_000), 52_000);
        assert_eq!(deadline_ms(&lease, 9_000, 51_000, 2_000), 53_000);
        assert_eq!(deadline_ms(&LeaseRow { renewed: 8, ..lease }, 50_000, 51_000, 2_000), 53_000);
    }
}
