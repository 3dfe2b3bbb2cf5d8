//! Stores the keys of a restore.
//!
//! Promises: each row has the effect of a put, so a block may be applied again. A new key without a TTL needs no
//! reply and no search among the entry's changes, since a block has no key twice.

use bytes::Bytes;

use super::write_batch::{EntryWriteBatch, cost};
use super::{ApplyError, Outcome, key};
use crate::codec;
use crate::limits::CONTENT_TYPE_BYTES_MAX;
use crate::load::{BlockRow, Load};
use crate::op::NamespaceSpec;
use crate::reply::{KeyReply, Reply};
use crate::row::Row;
use crate::rows::{HISTORY_GAP_KEY, data_key};
use crate::usage::key_overhead;
use tetrarch_runtime::Effect;
use tetrarch_runtime::limits::KEY_BYTES_MAX;

/// Writes the rows. The reply has only the rejections.
pub(super) fn run(
    mut batch: EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    load: &Load,
) -> Result<Outcome, ApplyError> {
    let is_plain = !space.recorded && space.quota.is_none() && !batch.rules.is_quota_used_up;
    let (mut effects, mut rejections) = (Vec::with_capacity(load.slots.len()), Vec::new());
    for row in load.rows() {
        let (slot, row) = row?;
        let row_key = data_key(space.id, row.key);
        if is_plain && row.ttl_ms == 0 && fits(space, &row) && batch.view.get(&row_key)?.is_none() {
            effects
                .push(Effect::plain(row_key, Some(create(&mut batch, space, &row, &load.block)?)));
        } else if let reply @ KeyReply::Rejected(_) =
            key::write_one(&mut batch, space, &row.op(slot, &load.block))?
        {
            rejections.push(reply);
        }
    }
    let mut outcome = batch.finish(Reply::Many(rejections));
    effects.append(&mut outcome.effects);
    Ok(Outcome { effects, ..outcome })
}

const fn fits(space: &NamespaceSpec, row: &BlockRow<'_>) -> bool {
    row.key.len() <= KEY_BYTES_MAX
        && row.value.len() as u64 <= space.value_bytes_max
        && row.content_type.len() <= CONTENT_TYPE_BYTES_MAX
}

/// Adds a new key to the usage, and returns its stored row.
fn create(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    row: &BlockRow<'_>,
    block: &Bytes,
) -> Result<Bytes, ApplyError> {
    let (revision, mut usage) = (batch.next_revision(space)?, batch.usage(space.id)?);
    usage.bytes = usage.bytes.saturating_add(cost(row.key, row.value));
    usage.keys += 1;
    let content_type = row.media_type();
    usage.overhead =
        batch.changed_overhead(usage.overhead, 0, key_overhead(content_type.as_deref()));
    usage.counter = if space.ordered { revision } else { 0 };
    batch.set_usage(space.id, usage);
    let stored = Row {
        created: revision,
        write_index: batch.number,
        revision,
        version: 1,
        modified_ms: batch.at_ms,
        lease: None,
        etcd_lease: None,
        content_type,
        value: block.slice_ref(row.value),
    };
    Ok(stored.encode())
}

/// Stores that the history before this index lacks restored keys.
pub(super) fn note_gap(index: u64) -> Outcome {
    let row = Effect::plain(Bytes::from_static(HISTORY_GAP_KEY), Some(codec::encode(&index, &[])));
    Outcome { reply: Reply::None, effects: vec![row], leases: Vec::new() }
}
