//! Executes a transaction: chooses its path, checks the steps on that path, and then does them.
//!
//! Promises: the work, the changes and the result of one entry are bounded. Relies on the caller to undo the
//! changes of a transaction that is refused.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::revision::NewRevision;
use super::{Stop, check_quota, deletion, native_lease, replace, row_of};
use crate::apply::key;
use crate::apply::write_batch::EntryWriteBatch;
use crate::etcd::{
    Compare, Delete, Deletion, Done, EtcdOp, EtcdRequest, KeyValue, Partition, PartitionReader,
    Put, Range, RangeCollector, Refusal, Span, Step, StepResult, Txn, TxnResult,
};
use crate::floor::FLOOR_MAX;
use crate::limits::{
    ETCD_CHANGED_BYTES_MAX, ETCD_CHANGES_MAX, ETCD_DELETION_SPANS_MAX, ETCD_DELETION_STEP_BYTES,
    ETCD_ITEM_BYTES, ETCD_READ_ROWS_MAX, RESULT_BYTES_MAX,
};
use crate::rows::data_key;
use tetrarch_runtime::planted::{self, Bug};

/// The steps that the comparisons have chosen.
struct Path<'a> {
    succeeded: bool,
    steps: &'a [Step],
    /// The paths of the nested transactions among the steps.
    nested: Vec<Self>,
}

impl<'a> Path<'a> {
    /// Adds the steps in the order of their execution.
    fn flatten(&self, all: &mut Vec<&'a Step>) {
        let mut nested = self.nested.iter();
        for step in self.steps {
            match step {
                Step::Txn(_) => nested.next().into_iter().for_each(|path| path.flatten(all)),
                _ => all.push(step),
            }
        }
    }
}

/// A transaction that is being executed.
struct Execution<'a, 'b> {
    batch: &'a mut EntryWriteBatch<'b>,
    request: &'a EtcdRequest,
    /// Reads the state before the transaction.
    reader: PartitionReader<'b>,
    revision: NewRevision,
    /// The keys that the steps so far have changed.
    changed: BTreeMap<Bytes, Option<KeyValue>>,
    /// What the deletions so far have left to further entries. Later steps do not see these keys.
    deletion: Deletion,
    deletion_work: usize,
    rows_read: usize,
    bytes_changed: usize,
    result_bytes: usize,
}

/// Executes a transaction.
pub(super) fn run(
    batch: &mut EntryWriteBatch<'_>,
    request: &EtcdRequest,
    state: Partition,
    txn: &Txn,
) -> Result<Done, Stop> {
    let mut execution = Execution::new(batch, request, state);
    let (path, mut steps) = (execution.choose(txn)?, Vec::new());
    path.flatten(&mut steps);
    // The order of the checks decides which error a client gets.
    for step in &steps {
        if let Step::Put(put) = step {
            execution.check_key(put)?;
            execution.check_lease(put)?;
        }
    }
    for step in &steps {
        if let Step::Range(range) = step {
            state.readable(range.revision)?;
        }
    }
    let result = execution.follow(&path)?;
    execution.finish(result)
}

/// Writes one key.
pub(super) fn put(
    batch: &mut EntryWriteBatch<'_>,
    request: &EtcdRequest,
    state: Partition,
    put: &Put,
) -> Result<Done, Stop> {
    let mut execution = Execution::new(batch, request, state);
    execution.check_lease(put)?;
    execution.check_key(put)?;
    let result = execution.put(put)?;
    let results = vec![(execution.revision.current(), result)];
    execution.finish(TxnResult { succeeded: true, results })
}

impl<'a, 'b> Execution<'a, 'b> {
    fn new(batch: &'a mut EntryWriteBatch<'b>, request: &'a EtcdRequest, state: Partition) -> Self {
        let id = request.partition;
        let clock = batch.at_ms.saturating_mul(1_000);
        let least = if request.is_timed && clock <= FLOOR_MAX { clock } else { 0 };
        Self {
            reader: PartitionReader { view: batch.view, id, floor: batch.floor() },
            batch,
            request,
            revision: NewRevision::after(id, state, least),
            changed: BTreeMap::new(),
            deletion: Deletion::default(),
            deletion_work: 0,
            rows_read: 0,
            bytes_changed: 0,
            result_bytes: 0,
        }
    }

    fn finish(mut self, result: TxnResult) -> Result<Done, Stop> {
        if self.changed.values().any(Option::is_some) {
            check_quota(self.batch, self.request)?;
        }
        if self.deletion.left.is_empty() {
            self.revision.finish(self.batch)?;
        } else if self
            .changed
            .iter()
            .any(|(key, now)| now.is_some() && self.deletion.span_of(key).is_some())
        {
            return Err(Refusal::DuplicateKey.into());
        } else {
            deletion::store(self.batch, &self.revision, &mut self.deletion)?;
        }
        Ok(Done::Txn(result))
    }

    /// Passes the keys of a span to `visit`, in their order: those at a revision, or with 0 the present ones.
    fn for_each(
        &mut self,
        span: &Span,
        revision: u64,
        mut visit: impl FnMut(KeyValue) -> Result<(), Refusal>,
    ) -> Result<(), Stop> {
        let at = self.revision.before.readable(revision)?;
        let changed = self.changed.range(span.from.clone()..);
        let mut changed =
            changed.take_while(|(key, _)| revision == 0 && span.contains(key)).peekable();
        let mut rest = Some(span.clone());
        let deleted = |key: &[u8]| self.deletion.span_of(key).filter(|_| revision == 0);
        while let Some(span) = rest {
            if let Some(skipped) = deleted(&span.from) {
                rest = skipped.to.clone().map(|from| Span { from, to: span.to });
                continue;
            }
            let chunk = self.reader.chunk(&span, at)?;
            self.rows_read += chunk.work;
            if self.rows_read > ETCD_READ_ROWS_MAX {
                return Err(Refusal::TooManyRows.into());
            }
            for stored in chunk.keys {
                let mut is_replaced = false;
                while let Some((key, now)) = changed.next_if(|(key, _)| **key <= stored.key) {
                    is_replaced = *key == stored.key;
                    now.clone().map_or(Ok(()), &mut visit)?;
                }
                if !is_replaced && deleted(&stored.key).is_none() {
                    visit(stored)?;
                }
            }
            rest = chunk.rest;
        }
        Ok(changed.filter_map(|(_, now)| now.clone()).try_for_each(visit)?)
    }

    fn choose<'t>(&mut self, txn: &'t Txn) -> Result<Path<'t>, Stop> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded =
                succeeded && (self.holds(compare)? || planted::active(Bug::EtcdCompareIgnored));
        }
        let (steps, mut nested) = (txn.steps(succeeded), Vec::new());
        for step in steps {
            if let Step::Txn(txn) = step {
                nested.push(self.choose(txn)?);
            }
        }
        Ok(Path { succeeded, steps, nested })
    }

    fn holds(&mut self, compare: &Compare) -> Result<bool, Stop> {
        let mut holds = None;
        self.for_each(&compare.span, 0, |found| {
            holds = Some(holds.unwrap_or(true) && compare.holds(Some(&found)));
            Ok(())
        })?;
        Ok(holds.unwrap_or_else(|| compare.holds(None)))
    }

    fn check_key(&mut self, put: &Put) -> Result<(), Stop> {
        let mut is_missing = put.keeps_value || put.keeps_lease;
        if is_missing {
            self.for_each(&Span::new(put.key.clone(), Bytes::new()), 0, |_| {
                is_missing = false;
                Ok(())
            })?;
        }
        if is_missing { Err(Refusal::KeyNotFound.into()) } else { Ok(()) }
    }

    fn check_lease(&mut self, put: &Put) -> Result<(), Stop> {
        match put.lease {
            0 => Ok(()),
            id => native_lease(self.batch, self.request, id).map(drop),
        }
    }

    fn follow(&mut self, path: &Path<'_>) -> Result<TxnResult, Stop> {
        let (mut results, mut nested) = (Vec::with_capacity(path.steps.len()), path.nested.iter());
        for step in path.steps {
            let result = match step {
                Step::Range(range) => self.range(range)?,
                Step::Put(put) => self.put(put)?,
                Step::Delete(delete) => self.delete(delete)?,
                Step::Txn(_) => {
                    let path = nested.next().expect("each nested transaction has its path");
                    StepResult::Txn(self.follow(path)?)
                }
            };
            self.add_to_result(ETCD_ITEM_BYTES)?;
            results.push((self.revision.current(), result));
        }
        Ok(TxnResult { succeeded: path.succeeded, results })
    }

    const fn add_to_result(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.result_bytes += bytes;
        if self.result_bytes > RESULT_BYTES_MAX { Err(Refusal::ResultTooLarge) } else { Ok(()) }
    }

    fn range(&mut self, range: &Range) -> Result<StepResult, Stop> {
        let mut collector = RangeCollector::new(range);
        self.for_each(&range.span, range.revision, |found| {
            collector.add(found);
            // It holds up to twice as many keys as the result has.
            if collector.bytes() > 4 * RESULT_BYTES_MAX {
                Err(Refusal::ResultTooLarge)
            } else {
                Ok(())
            }
        })?;
        let result = collector.finish();
        self.add_to_result(result.keys.iter().map(KeyValue::bytes).sum())?;
        Ok(StepResult::Range(result))
    }

    fn put(&mut self, put: &Put) -> Result<StepResult, Stop> {
        let (id, revision) = (self.request.partition, self.revision.next.revision);
        let before = key::read(self.batch, &data_key(id.namespace, &put.key))?;
        let old = before.as_ref().map(|(_, row)| KeyValue::of(put.key.clone(), row.clone()));
        let kept = |keeps: bool| old.as_ref().filter(|_| keeps);
        let now = KeyValue {
            key: put.key.clone(),
            value: kept(put.keeps_value).map_or(&put.value, |old| &old.value).clone(),
            created: old.as_ref().map_or(revision, |old| old.created),
            revision,
            version: old.as_ref().map_or(1, |old| old.version + 1),
            lease: kept(put.keeps_lease).map_or(put.lease, |old| old.lease),
        };
        let lease = match put.lease {
            0 => before.as_ref().and_then(|(_, row)| row.lease).filter(|_| put.keeps_lease),
            id => Some(native_lease(self.batch, self.request, id)?),
        };
        let row = row_of(self.batch, id, &now, lease);
        self.bytes_changed += old.as_ref().map_or(0, KeyValue::bytes);
        if self.changed.insert(put.key.clone(), Some(now)).is_some() {
            return Err(Refusal::DuplicateKey.into());
        }
        if self.bytes_changed > ETCD_CHANGED_BYTES_MAX {
            return Err(Refusal::TooManyChanges.into());
        }
        let stored = before.as_ref().map(|(bytes, _)| bytes.clone());
        self.revision.record(self.batch, &put.key, stored, false)?;
        replace(self.batch, id, &put.key, before, Some(&row))?;
        let previous = old.filter(|_| put.has_previous);
        self.add_to_result(previous.as_ref().map_or(0, KeyValue::bytes))?;
        Ok(StepResult::Put(previous))
    }

    fn delete(&mut self, delete: &Delete) -> Result<StepResult, Stop> {
        let may_leave = matches!(self.request.op, EtcdOp::LargeTxn(_))
            && !delete.has_previous
            && !delete.span.is_single()
            && self.deletion.left.len() < ETCD_DELETION_SPANS_MAX;
        let (mut found, mut work, mut first_left) = (Vec::new(), self.deletion_work, None);
        let (mut keys, mut bytes) = (self.changed.len() as u64, self.bytes_changed);
        let visited = self.for_each(&delete.span, 0, |old| {
            if may_leave && work >= ETCD_DELETION_STEP_BYTES {
                first_left = Some(old.key);
                return Err(Refusal::TooManyChanges);
            }
            (keys, bytes, work) = (keys + 1, bytes + old.bytes(), work + deletion::work_of(&old));
            found.push(old);
            let is_bounded = keys <= ETCD_CHANGES_MAX && bytes <= ETCD_CHANGED_BYTES_MAX;
            if is_bounded { Ok(()) } else { Err(Refusal::TooManyChanges) }
        });
        match first_left.map(|from| Span { from, to: delete.span.to.clone() }) {
            Some(left) => self.deletion.left.push((self.deletion.counts.len(), left)),
            None => visited?,
        }
        if delete.has_previous {
            self.add_to_result(bytes - self.bytes_changed)?;
        }
        (self.bytes_changed, self.deletion_work) = (bytes, work);
        for KeyValue { key, .. } in &found {
            if self.changed.insert(key.clone(), None).is_some() {
                return Err(Refusal::DuplicateKey.into());
            }
            deletion::remove(self.batch, &mut self.revision, key)?;
        }
        let deleted = found.len() as u64;
        self.deletion.counts.push(deleted);
        Ok(StepResult::Delete(deleted, if delete.has_previous { found } else { Vec::new() }))
    }
}
