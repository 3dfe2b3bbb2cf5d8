//! The requests that write the records of an import.
//!
//! A *record* is one key and its value in the input. Most need one *operation*, a put. A counter needs several: the
//! first replaces what the key holds, and *additions* then give it its value. Records are written in rounds, each a
//! batch with the next operation of every record. The *journal* lists the written keys, so that an import can resume.
//!
//! Promises:
//!
//! * A record is sent only when the earlier records of its key have their outcome, and an operation only when the one
//!   before it in its record was acknowledged. Either is executed only by a node that has the earlier ones.
//! * An addition is never repeated, since it could count twice.

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use super::record_write::RecordWrite;
use super::{Import, WriteOrder, add, of, overload};
use crate::journal::{self, RecordHash};
use crate::record_ops::{
    Action, USE_NS_EXPORT, action, delete_of, fallback_ops_of, is_large, ops_of, put_of,
};
use crate::records::Record;
use tetrarch_client::{BatchOp, BatchOrder, BatchResult, Client, ClientError};
use tetrarch_wire::Outcome;

/// Tries of a write with an unknown outcome, with `--repeat-unknown`.
const UNKNOWN_TRIES_MAX: u32 = 20;

/// The writes that a round has not finished.
#[derive(Debug, Default)]
struct NextRound {
    /// Those with operations that were not sent yet.
    continued: Vec<RecordWrite>,
    /// Those whose operation is sent again, once the earlier requests can no longer take effect.
    restarted: Vec<RecordWrite>,
}

/// Returns the outcome of an operation. Only a deletion can get `key_not_found`, and the key is then gone as wanted.
fn outcome_of(result: &BatchResult) -> Outcome {
    let is_done = result.status < 400 || result.code.as_deref() == Some("key_not_found");
    if is_done { Outcome::Applied } else { result.outcome }
}

/// Returns why an operation has failed, for the user.
fn reason_of(result: BatchResult, record: &Record) -> String {
    let detail = result.detail.unwrap_or_default();
    match result.code.as_deref() {
        Some("patch_invalid") if is_large(record) => format!("{detail}, or {USE_NS_EXPORT}"),
        _ => detail,
    }
}

impl Import {
    /// Writes records in their order.
    pub(crate) async fn write(&self, records: Vec<Record>, order: &mut WriteOrder) {
        let mut records = records.into_iter().peekable();
        while records.peek().is_some() {
            let mut keys = HashSet::new();
            let mut distinct = Vec::new();
            while let Some(record) = records.next_if(|record| keys.insert(record.key.clone())) {
                distinct.push(record);
            }
            let mut writes = self.prepare(distinct).await;
            while !writes.is_empty() {
                let ready = self.guard_next_ops(writes, order).await;
                writes = self.write_round(ready, order).await;
            }
        }
    }

    /// Executes the next operation of each write. Returns the writes that continue.
    async fn write_round(
        &self,
        mut writes: Vec<RecordWrite>,
        order: &mut WriteOrder,
    ) -> Vec<RecordWrite> {
        if writes.is_empty() {
            return writes;
        }
        let data_type = self.target.data_type().await;
        let has_siblings = self.target.has_siblings().await;
        let is_linearizable = matches!(data_type, Ok(None));
        let needs_earlier =
            has_siblings || (!is_linearizable && writes.iter().any(RecordWrite::follows_write));
        let batch_order =
            if needs_earlier { BatchOrder::AfterEarlier } else { BatchOrder::Independent };
        let client = order.client(&self.client, batch_order);
        let mut next = NextRound::default();
        if has_siblings {
            writes = self.add_contexts(&client, writes, &mut next.restarted).await;
        }
        self.send_next_ops(&client, writes, &mut next, order).await;
        if !next.restarted.is_empty() {
            order.forget_writes();
        }
        for write in next.restarted {
            next.continued.push(RecordWrite { restarts: write.restarts + 1, ..write });
        }
        next.continued
    }

    /// Returns the writes of records with different keys, and counts the records that are not sent.
    async fn prepare(&self, records: Vec<Record>) -> Vec<RecordWrite> {
        let time = self.time_for(&records).await;
        let data_type = self.data_type_for(&records).await;
        if self.is_stopped() {
            add(&self.counts.not_applied, records.len() as u64);
            return Vec::new();
        }
        let now_ms = time.unwrap_or(0);
        let mut writes = Vec::new();
        for record in records {
            let action = action(record.expires_at_ms, record.has_earlier, now_ms);
            let ops = match action {
                Action::Write => ops_of(&record, data_type, time),
                Action::Delete => Ok(vec![delete_of(&record)]),
                Action::Skip => {
                    add(&self.counts.expired, 1);
                    continue;
                }
            };
            match ops {
                Ok(ops) => writes.push(RecordWrite::new(record, action, ops)),
                Err(reason) => self.fail_write(&self.counts.not_applied, &record, &reason),
            }
        }
        writes
    }

    /// Returns the type of an eventual namespace. If a proxy forbids that request, records are put, which a counter
    /// refuses. The import then stops at a record that would lose the types of its fields, or may not replace an
    /// earlier one.
    async fn data_type_for(&self, records: &[Record]) -> Option<&str> {
        if self.is_stopped() {
            return None;
        }
        let error = match self.target.data_type().await {
            Ok(data_type) => return data_type,
            Err(error) => error,
        };
        self.stop_without_namespace(error.code());
        self.stop_if_silent(error);
        let ns = &self.ns;
        let is_forbidden_by_proxy = matches!(error, ClientError::Strange { status: 403..=405, .. });
        let needs_type = |record: &Record| record.field_types.is_some() || record.has_earlier;
        if !is_forbidden_by_proxy || records.iter().any(needs_type) {
            self.stop(format!(
                "the import was stopped, since the type of the namespace cannot be read from /v1/ns/{ns}/vector: {error}"
            ));
        }
        None
    }

    /// Sends the next operation of each write, and adds those that are not finished to `next`.
    async fn send_next_ops(
        &self,
        client: &Client,
        writes: Vec<RecordWrite>,
        next: &mut NextRound,
        order: &mut WriteOrder,
    ) {
        let has_siblings = self.target.has_siblings().await;
        let ops: Vec<_> = writes.iter().filter_map(|write| write.ops.front().cloned()).collect();
        // All concurrent requests share these counts. If they grow meanwhile, the cluster still works.
        let answers_before = of(&self.counts.answers);
        let acknowledged_before = of(&self.counts.acknowledged);
        let mut refusal = None;
        let mut is_cut_by_quota = false;
        let mut results = std::pin::pin!(client.batch(&self.ns, stream::iter(ops)));
        let mut batch_error: Option<ClientError> = None;
        for write in writes {
            let result = match &batch_error {
                None => results.next().await,
                Some(_) => None,
            };
            let (outcome, reason) = match result {
                Some(Ok(result)) => {
                    add(&self.counts.answers, 1);
                    self.stop_without_namespace(result.code.as_deref());
                    refusal = refusal.or_else(|| overload(&result));
                    is_cut_by_quota |=
                        write.has_begun && result.code.as_deref() == Some("quota_exceeded");
                    if write.restarts_after(result.code.as_deref(), result.outcome) {
                        next.restarted.push(write);
                        continue;
                    }
                    if let Some(ops) = self.fallback_ops(&write, &result).await {
                        next.continued.push(write.with_fallback(ops));
                        continue;
                    }
                    (outcome_of(&result), reason_of(result, &write.record))
                }
                Some(Err(error)) => {
                    self.stop_after_batch_error(&error, &write, answers_before);
                    let failure = (error.outcome(), error.to_string());
                    batch_error = Some(error);
                    failure
                }
                // After an error the remaining records were in the same request, or were not sent.
                None => match &batch_error {
                    Some(error) => (error.outcome(), error.to_string()),
                    None => (Outcome::Unknown, "the response has no result for it".to_owned()),
                },
            };
            // Two tries of a put may have made two siblings, which only another put replaces.
            let may_be_doubled = has_siblings && order.unsettled().is_some();
            let is_wanted = outcome == Outcome::Applied || self.may_repeat(&write, outcome);
            if may_be_doubled && is_wanted {
                self.restart(write, &mut next.restarted);
            } else {
                next.continued.extend(self.apply_outcome(client, write, outcome, &reason).await);
            }
        }
        self.stop_if_refused(refusal, acknowledged_before);
        if is_cut_by_quota {
            self.stop_at_quota();
        }
    }

    /// Stops the import if the namespace is gone, or if no node has responded since there were `answers_before`.
    fn stop_after_batch_error(
        &self,
        error: &ClientError,
        write: &RecordWrite,
        answers_before: u64,
    ) {
        self.stop_without_namespace(error.code());
        // If other requests were answered meanwhile, only this one was slow.
        let is_silent = of(&self.counts.answers) == answers_before;
        if is_silent && !self.may_repeat(write, error.outcome()) {
            self.stop_if_silent(error);
        }
    }

    /// Finishes a write by the outcome of its next operation, or returns it if it has more operations to send.
    async fn apply_outcome(
        &self,
        client: &Client,
        mut write: RecordWrite,
        outcome: Outcome,
        reason: &str,
    ) -> Option<RecordWrite> {
        match outcome {
            Outcome::Applied if write.ops.len() == 1 => self.acknowledged(&write),
            Outcome::Applied => {
                write.ops.pop_front();
                return Some(RecordWrite { has_begun: true, ..write });
            }
            _ if self.may_repeat(&write, outcome) && !self.is_stopped() => {
                self.write_again(client, &write).await;
            }
            Outcome::Unknown => self.failed(&self.counts.unknown, &write, reason),
            Outcome::NotApplied => self.failed(&self.counts.not_applied, &write, reason),
        }
        None
    }

    /// Puts back a write that may have taken effect twice, unless that has happened too often.
    fn restart(&self, write: RecordWrite, restarted: &mut Vec<RecordWrite>) {
        if write.may_restart() {
            add(&self.counts.repeated, 1);
            restarted.push(write);
        } else {
            self.failed(
                &self.counts.unknown,
                &write,
                "responses were lost, so it may have equal siblings",
            );
        }
    }

    /// Returns the operations that replace a put, if a node has refused it as too large for one operation.
    async fn fallback_ops(
        &self,
        write: &RecordWrite,
        result: &BatchResult,
    ) -> Option<VecDeque<BatchOp>> {
        let is_too_large = result.status == 413 || result.code.as_deref() == Some("patch_invalid");
        if !is_too_large || write.has_begun || write.is_fallback {
            return None;
        }
        let data_type = self.data_type_for(std::slice::from_ref(&write.record)).await;
        fallback_ops_of(&write.record, data_type).map(VecDeque::from)
    }

    /// Whether `--repeat-unknown` applies: only to a single put or deletion, which does no harm if it arrives twice.
    fn may_repeat(&self, write: &RecordWrite, outcome: Outcome) -> bool {
        self.repeat_unknown && outcome == Outcome::Unknown && !write.has_several_ops
    }

    /// Sends the only operation of a record again, which may already have taken effect.
    async fn write_again(&self, client: &Client, write: &RecordWrite) {
        let record = &write.record;
        let mut last_error = None;
        for _ in 0..UNKNOWN_TRIES_MAX {
            let time = self.time_for(std::slice::from_ref(record)).await;
            if time.is_none() && record.expires_at_ms.is_some() {
                break;
            }
            add(&self.counts.repeated, 1);
            let op = match write.action {
                Action::Delete => delete_of(record),
                Action::Write | Action::Skip => put_of(record, time),
            };
            match std::pin::pin!(client.batch(&self.ns, stream::iter([op]))).next().await {
                Some(Ok(result)) if outcome_of(&result) == Outcome::Applied => {
                    return self.acknowledged(write);
                }
                // The first try may have taken effect even if this one certainly did not.
                Some(Ok(result)) if result.outcome != Outcome::Unknown => {
                    return self.fail_write(
                        &self.counts.unknown,
                        record,
                        &reason_of(result, record),
                    );
                }
                Some(Err(error)) if error.outcome() != Outcome::Unknown => {
                    self.stop_if_silent(&error);
                    return self.fail_write(&self.counts.unknown, record, &error.to_string());
                }
                unknown => last_error = unknown.and_then(Result::err),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        if let Some(error) = last_error {
            self.stop_if_silent(&error);
        }
        self.fail_write(&self.counts.unknown, record, "no node could say whether it was written");
    }

    /// Counts a record whose last operation was acknowledged, and adds it to the journal.
    fn acknowledged(&self, write: &RecordWrite) {
        let (count, hash) = match write.action {
            Action::Write => (&self.counts.acknowledged, RecordHash::of(&write.record)),
            Action::Delete | Action::Skip => (&self.counts.expired, journal::NO_VALUE),
        };
        self.with_journal(|journal| journal.append(&write.record.key, hash));
        add(count, 1);
        self.bar.inc(1);
    }

    /// Reports a record as failed. Adds it to `count`, unless a try before a restart may have taken effect.
    pub(super) fn failed(&self, count: &AtomicU64, write: &RecordWrite, reason: &str) {
        let count = if write.restarts > 0 { &self.counts.unknown } else { count };
        let state = if write.has_begun {
            "its earlier value is gone, and the new one is incomplete: "
        } else {
            ""
        };
        self.fail_write(count, &write.record, &format!("{state}{reason}"));
    }
}
