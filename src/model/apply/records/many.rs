//! Applies many writes in one log entry, each with its own idempotency key.
//!
//! Promises: each write gets the record and the reply that it would get in an entry of its own, so a retry may be
//! divided in any other way. At least the first write gets a reply. Relies on the proposer to use one namespace.

use super::format::{ListEntry, RecordId};
use super::{add_to_list, check_key, put_record, reserve, shorten_reasons};
use crate::apply::ApplyError;
use crate::apply::key::write_one;
use crate::apply::write_batch::EntryWriteBatch;
use crate::command::{Command, WriteKey};
use crate::limits::RESULT_BYTES_MAX;
use crate::op::{KeyOp, NamespaceSpec};
use crate::reply::Reply;
use crate::transaction::Footprint;
use tetrarch_runtime::planted::{self, Bug};

/// Makes the writes that have no record yet, and whose keys are not locked.
pub(in crate::apply) fn write_many(
    batch: &mut EntryWriteBatch<'_>,
    command: &Command,
    space: &NamespaceSpec,
    ops: &[KeyOp],
    keys: &[WriteKey],
) -> Result<Reply, ApplyError> {
    let Command::RequestV2(asked) = command else { return Ok(Reply::KeyedMany(Vec::new())) };
    batch.reserve(2 * ops.len() + 2);
    let (mut replies, mut reply_bytes) = (Vec::with_capacity(ops.len()), 0);
    let (mut last, mut further_keys) = (None::<ListEntry>, Vec::with_capacity(ops.len()));
    for (op, WriteKey { scoped, quoted }) in ops.iter().zip(keys) {
        // The check does not see the records of this entry.
        let id = RecordId::of(scoped, asked.user.as_deref());
        if reply_bytes > RESULT_BYTES_MAX / 2 || id.with_row_key(|key| batch.is_changed(key)) {
            break;
        }
        let mut found = check_key(batch.metadata, batch.view, asked, scoped, quoted.as_ref())?
            .filter(|_| !(planted::active(Bug::CounterDoubled) && op.op.patch().is_some()));
        if found.is_none() && is_locked(batch, space, op)? {
            if ops.len() == 1 {
                return Ok(Reply::Locked);
            }
            found = Some(Reply::Locked);
        }
        let is_new = found.is_none();
        let mut reply = match found {
            Some(reply) => reply,
            None => Reply::Key(write_one(batch, space, op)?),
        };
        shorten_reasons(&mut reply);
        let (bytes, mut is_last) = (reply.encode(), false);
        if is_new && !reply.is_over_quota() {
            let record = put_record(batch, asked, (scoped, op.slot), &reply, &bytes)?;
            further_keys.extend(last.replace(record).map(|earlier| earlier.id.key));
            // An entry takes one record from the reserve, and has a row key for one large reply.
            is_last = reserve::count(batch, asked, scoped.space)? || record.large_bytes > 0;
        }
        reply_bytes += bytes.len();
        replies.push(bytes);
        if is_last {
            break;
        }
    }
    if let Some(last) = last {
        add_to_list(batch, last, further_keys)?;
    }
    Ok(Reply::KeyedMany(replies))
}

fn is_locked(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    op: &KeyOp,
) -> Result<bool, ApplyError> {
    let table = batch.metadata.locks.get(batch.view)?;
    if table.locks.is_empty() {
        return Ok(false);
    }
    let mut keys = Footprint::default();
    keys.add_write(space.id, op);
    Ok(table.blocks(&keys))
}
