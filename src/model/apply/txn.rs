//! Transactions: tests of several keys, then one of two lists of steps, applied atomically.
//!
//! Promises: all steps are done or none; each step sees the changes of the steps before it; the
//! transaction has one revision. The quota is checked once, at the end, since a later step may free
//! the bytes that an earlier one added.

use std::cmp::Ordering;

use super::quota::check_growth;
use super::write_batch::EntryWriteBatch;
use super::{ApplyError, key, lock};
use crate::number::Decimal;
use crate::op::{Compare, NamespaceSpec, RowTest, Txn, TxnOp, WriteIndex};
use crate::rejection::WriteRejection;
use crate::reply::{KeyReply, TxnReply};
use crate::row::Row;
use crate::rows::data_key;

/// Applies a transaction, unless the values in its result would exceed `result_bytes_max`.
pub(super) fn run(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    txn: &Txn,
    result_bytes_max: usize,
) -> Result<TxnReply, ApplyError> {
    let succeeded = all_hold(batch, space, txn)?;
    let revision = batch.next_revision(space)?;
    let Branch { results, failed } =
        run_branch(batch, space, txn.steps(succeeded), result_bytes_max)?;
    let at = batch.index;
    let changed = failed.is_none() && results.iter().any(KeyReply::is_change);
    if failed.is_some() {
        batch.clear();
    }
    let revision = if changed { revision } else { batch.newest_revision(space)? };
    let results = if failed.is_some() { Vec::new() } else { results };
    Ok(TxnReply { succeeded, results, at, revision, failed })
}

/// Returns whether all tests of a transaction pass.
pub(super) fn all_hold(
    batch: &EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    txn: &Txn,
) -> Result<bool, ApplyError> {
    txn.compare.iter().try_fold(true, |all, compare| Ok(all && holds(batch, space, compare)?))
}

/// The results of the steps of a branch, up to the one that was rejected.
pub(super) struct Branch {
    pub(super) results: Vec<KeyReply>,
    pub(super) failed: Option<(usize, WriteRejection)>,
}

/// Does the steps of a branch and checks the quota. The caller undoes them if one has failed.
pub(super) fn run_branch(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    steps: &[TxnOp],
    result_bytes_max: usize,
) -> Result<Branch, ApplyError> {
    let revision = batch.next_revision(space)?;
    let before = batch.usage(space.id)?;
    let Branch { results, failed } = run_steps(batch, space, steps, revision, result_bytes_max)?;
    let usage = batch.usage(space.id)?;
    let failed = failed.or_else(|| {
        let rejection = check_growth(space.quota, before, usage).err()?;
        let writes = |step: &TxnOp| matches!(step, TxnOp::Write(_));
        Some((steps.iter().rposition(writes).unwrap_or_default(), rejection))
    });
    Ok(Branch { results, failed })
}

fn run_steps(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    steps: &[TxnOp],
    revision: u64,
    result_bytes_max: usize,
) -> Result<Branch, ApplyError> {
    let unlimited = NamespaceSpec { quota: None, ..*space };
    let mut results = Vec::with_capacity(steps.len());
    let mut result_bytes = 0;
    for (position, step) in steps.iter().enumerate() {
        let reply = match step {
            TxnOp::Write(op) => key::write(batch, &unlimited, op, revision)?,
            TxnOp::Get { key, .. } => {
                let row = key::read(batch, &data_key(space.id, key))?;
                KeyReply::Found(row.map(|(_, row)| row))
            }
        };
        result_bytes += reply.value_bytes();
        let rejection = match reply {
            _ if result_bytes > result_bytes_max => {
                WriteRejection::ResultTooLarge { limit: result_bytes_max as u64 }
            }
            KeyReply::Rejected(rejection) => rejection,
            KeyReply::PreconditionFailed { row_at, revision } => {
                WriteRejection::Unmet { row_at, revision }
            }
            done => {
                results.push(done);
                continue;
            }
        };
        return Ok(Branch { results, failed: Some((position, rejection)) });
    }
    Ok(Branch { results, failed: None })
}

fn holds(
    batch: &EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    compare: &Compare,
) -> Result<bool, ApplyError> {
    let row = match compare.test {
        RowTest::LockHeld(..) => None,
        _ => key::read(batch, &data_key(space.id, &compare.key))?.map(|(_, row)| row),
    };
    let number = |of: fn(&Row) -> u64| row.as_ref().map_or(0, of);
    Ok(match &compare.test {
        RowTest::Exists(exists) => row.is_some() == *exists,
        RowTest::Tag(tag) => row.as_ref().is_some_and(|row| WriteIndex(row.write_index) == *tag),
        RowTest::Value(cmp, value) => {
            row.as_ref().is_some_and(|row| cmp.holds(row.value.as_ref(), value.as_ref()))
        }
        RowTest::Revision(cmp, given) => cmp.holds(&number(|row| row.revision), given),
        RowTest::Created(cmp, given) => cmp.holds(&number(|row| row.created), given),
        RowTest::Version(cmp, given) => cmp.holds(&number(|row| row.version), given),
        RowTest::Number(cmp, given) => {
            let stored = row.and_then(|row| Decimal::parse(&row.value).ok());
            stored.is_some_and(|stored| cmp.holds(&stored.compare(*given), &Ordering::Equal))
        }
        RowTest::LockHeld(lease, token) => lock::holder(batch, space.id, &compare.key)?
            .is_some_and(|it| it.lease == *lease && it.token == *token),
    })
}
