//! The mark that says when keys would have expired, had an entry not deleted them or removed their TTLs.
//!
//! Why it exists: a row names its single-key lease, and the history has no leases. A rollback needs the deadline.
//! Promises: a deadline is late by at most the age of the lease clock's newest reading. No mark is written before
//! catalog format 4, and none for a write that replaces one TTL by another.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::apply::{ApplyError, CHANGE_EXPIRE, View};
use crate::change_time::time_of;
use crate::codec::{self, CodecError};
use crate::lease::{LeaseId, LeaseRow};
use crate::mark::mark_key;
use crate::row::Row;
use crate::rows::{lease_key, split_data_key};
use crate::ttl_index::{TtlEntry, TtlSummary};
use tetrarch_runtime::{Effect, Recorded};

/// Kind of a change in the change history: a [`TtlMark`].
pub const CHANGE_TTL_MARK: u8 = 0x82;

/// Single-key leases that an entry has ended early, each with its deadline in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TtlMark(pub Vec<(LeaseId, u64)>);

impl TtlMark {
    /// Decodes the payload of the mark.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::open_whole("mark of TTLs", bytes)
    }
}

/// Returns the single-key lease of an encoded row.
pub fn ttl_lease_of(row: &Bytes) -> Option<LeaseId> {
    Row::lease_of(row).filter(|id| id.is_own())
}

/// Returns the lease of the TTL that a recorded change takes from its key.
fn removed_ttl(effect: &Effect) -> Option<LeaseId> {
    let Recorded { before, change_kind } = effect.history.as_ref()?;
    if *change_kind == CHANGE_EXPIRE || effect.is_mark() {
        return None;
    }
    split_data_key(&effect.key)?;
    let id = ttl_lease_of(before.as_ref()?)?;
    effect.value.as_ref().and_then(ttl_lease_of).is_none().then_some(id)
}

fn time_of_effect(effect: &Effect) -> Option<u64> {
    let Recorded { before, change_kind } = effect.history.as_ref()?;
    time_of(*change_kind, &effect.key, before.as_deref(), effect.value.as_deref())
}

/// Adds the mark to the effects of an entry, before its other mark. `view` has the rows from before the entry.
pub(crate) fn add(view: &dyn View, effects: &mut Vec<Effect>) -> Result<(), ApplyError> {
    // Only expiries change several namespaces in one entry.
    let first = effects.iter().find(|effect| removed_ttl(effect).is_some());
    let Some((namespace, _)) = first.and_then(|it| split_data_key(&it.key)) else { return Ok(()) };
    let Some(at_ms) = effects.iter().rev().find_map(time_of_effect) else { return Ok(()) };
    let other_mark = effects.iter().position(Effect::is_mark);
    let mut deadlines = Vec::new();
    for id in effects.iter().filter_map(removed_ttl) {
        let Some(bytes) = view.get(&lease_key(id))? else { continue };
        let lease = LeaseRow::decode(&bytes)?;
        // A plain PUT does not state the catalog format, but only format 4 has a TTL index or marks.
        let left_ms = match TtlEntry::of(id, &lease) {
            Some(entry) => entry.deadline_ms.saturating_sub(TtlSummary::read(view)?.time_ms),
            None if other_mark.is_some() => lease.ttl_ms,
            None => continue,
        };
        deadlines.push((id, at_ms.saturating_add(left_ms.min(lease.ttl_ms))));
    }
    if !deadlines.is_empty() {
        let before = Some(codec::seal(&TtlMark(deadlines), &[]));
        let history = Some(Recorded { before, change_kind: CHANGE_TTL_MARK });
        let position = other_mark.unwrap_or(effects.len());
        effects.insert(position, Effect { key: mark_key(namespace), value: None, history });
    }
    Ok(())
}
