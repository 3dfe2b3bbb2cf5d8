//! Records the control records of transactions across groups; [`crate::control_record`] describes them.
//!
//! Relies on the caller to record a control record after all changes of keys in its entry.

use std::collections::BTreeMap;

use crate::apply::ApplyError;
use crate::apply::write_batch::EntryWriteBatch;
use crate::command::{Command, RequestRules};
use crate::control_record::{CHANGE_TXN_CONTROL, DecidedPart, TxnControlRecord, control_key};
use crate::id::Slot;
use crate::limits::TXN_BATCH_MEMBERS_MAX;
use crate::op::NamespaceSpec;
use crate::transaction::Intent;

const _: () = assert!(TXN_BATCH_MEMBERS_MAX <= u8::MAX as usize, "a mark counts members in a byte");

/// Returns whether a request leaves a control record. The rule is set in all requests from catalog format 4 on.
const fn is_marked(rules: RequestRules, space: &NamespaceSpec) -> bool {
    rules.has_lease_reserve && space.recorded
}

/// Returns the index that the decisions of an entry name.
pub(super) fn decided_at(batch: &EntryWriteBatch<'_>, space: &NamespaceSpec) -> Option<u64> {
    is_marked(batch.rules, space).then_some(batch.index)
}

/// Marks an entry that has committed these intents.
pub(super) fn decided(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    intents: &[(Slot, u64)],
) -> Result<(), ApplyError> {
    if intents.is_empty() || !is_marked(batch.rules, space) {
        return Ok(());
    }
    let mut parts = BTreeMap::new();
    for &(slot, intent) in intents {
        parts
            .entry((slot, intent))
            .or_insert(DecidedPart { slot, intent, finishes: 0 })
            .finishes += 1;
    }
    let open_from = open_from(batch, space)?;
    let mark = TxnControlRecord::Decided {
        at_ms: batch.at_ms,
        parts: parts.into_values().collect(),
        open_from,
    };
    record(batch, space, &mark);
    Ok(())
}

/// Marks an entry that has finished an intent.
pub(super) fn finished(
    batch: &mut EntryWriteBatch<'_>,
    intent: &Intent,
    decided_at: Option<u64>,
) -> Result<(), ApplyError> {
    if let (Command::RequestV2(stored), Some((space, asked))) = (&intent.command, intent.prepared())
        && (decided_at.is_some() || is_marked(stored.rules, space))
    {
        let (at_ms, primary, is_recorded) = (stored.request.at_ms, asked.primary, space.recorded);
        let (intent, open_from) = (intent.index, open_from(batch, space)?);
        let mark = TxnControlRecord::Finished {
            at_ms,
            primary,
            intent,
            decided_at,
            is_recorded,
            open_from,
        };
        record(batch, space, &mark);
    }
    Ok(())
}

fn open_from(batch: &mut EntryWriteBatch<'_>, space: &NamespaceSpec) -> Result<u64, ApplyError> {
    let (index, table) = (batch.index, batch.metadata.locks.get(batch.view)?);
    let open = table.locks.iter().filter(|locks| locks.namespace == space.id);
    Ok(open.map(|locks| locks.intent).fold(index, u64::min))
}

fn record(batch: &mut EntryWriteBatch<'_>, space: &NamespaceSpec, mark: &TxnControlRecord) {
    batch.put_recorded(control_key(space.id), Some(mark.encode()), None, CHANGE_TXN_CONTROL);
}
