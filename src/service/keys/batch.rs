//! Executes batches: many independent operations in few log entries.
//!
//! ```text
//!   ops -> by group (in parallel) -> stages (one after the other): no key twice in a stage
//!          stage -> writes: one entry, or with an idempotency key one entry each; gets in parallel
//! ```
//!
//! Promises: operations on the same key are executed in the order given. Every operation has its
//! own outcome, and the failure of one log entry says nothing of the others. An operation on a key
//! whose earlier write has an unknown outcome is not started as long as that write may still take
//! effect. In a request with an idempotency key each operation has its own key, derived from that
//! of the request and its number, so a repetition may be divided differently. Does not promise:
//! anything between operations on different keys. Relies on the group to apply each entry.

mod entries;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::limits::{
    BATCH_ENTRY_BYTES_MAX, BATCH_ENTRY_OPS_MAX, BATCH_IDEMPOTENT_PARALLEL_MAX, BATCH_PORTION,
    BATCH_UNCERTAIN_KEY_MAX,
};
use tetrarch_model::{
    Action, Command, GroupId, KeyOp, KeyReply, NamespaceId, NamespaceSpec, Request, Slot, WriteOp,
};
use tetrarch_placement::{NamespaceEntry, slot_of};
use tetrarch_runtime::clock::Moment;

use crate::error::{ErrorKind, Outcome, ServiceError};
use crate::memory::ReadAllowance;
use crate::request::{BatchOp, Context, KeyRequest, ReadMode, Step};
use crate::response::{BatchOpResult, BatchResult, ReadResult};
use crate::routing::route::RoutingTable;
use crate::{Service, check_key};

/// A batch in one namespace, which runs in portions.
#[derive(Clone, Debug)]
pub struct Batch {
    service: Service,
    namespace: String,
    uncertain_keys: UncertainKeys,
    allowance: Arc<ReadAllowance>,
}

/// Hashes of the keys with a write that may still take effect, and the moment after which it
/// cannot. Their number is bounded, since a portion ends only after each of its writes has an
/// outcome, even if that is unknown.
type UncertainKeys = Arc<Mutex<BTreeMap<u64, Moment>>>;

impl Service {
    /// Creates a batch in a namespace.
    pub fn batch(&self, namespace: &str) -> Batch {
        Batch {
            service: self.clone(),
            namespace: namespace.to_owned(),
            uncertain_keys: UncertainKeys::default(),
            allowance: Arc::default(),
        }
    }
}

/// An operation with its position in the portion.
#[derive(Debug)]
struct IndexedOp {
    at: usize,
    /// Stands for the key. Another key with the same hash is treated as the same one, which only
    /// delays its operation.
    key_hash: u64,
    op: BatchOp,
}

impl IndexedOp {
    fn new(at: usize, op: BatchOp) -> Self {
        Self { at, key_hash: xxh3_64(&op.step.key), op }
    }
}

/// The position of an operation in the portion, with its result.
type IndexedResult = (usize, BatchResult);

impl Batch {
    /// Returns the same batch, whose reads keep no more than this allowance.
    pub fn with_allowance(&self, allowance: Arc<ReadAllowance>) -> Self {
        Self { allowance, ..self.clone() }
    }

    /// Executes a portion of at most [`BATCH_PORTION`] operations; returns the results in their
    /// order. Dropping the future does not cancel operations that were started.
    pub async fn run(&self, ops: Vec<BatchOp>, context: Context) -> Vec<BatchResult> {
        let count = ops.len();
        if count > BATCH_PORTION {
            let reason = format!("a portion has at most {BATCH_PORTION} operations");
            return vec![Err(ErrorKind::Invalid { reason }.into()); count];
        }
        let routes = match self
            .service
            .coordinator
            .linearizable_routing_table(&self.namespace, &context)
            .await
        {
            Ok(routes) => routes,
            Err(error) => return vec![Err(error); count],
        };
        let entry = match routes.namespace(&self.namespace) {
            Ok(entry) => entry,
            Err(error) => return vec![Err(error); count],
        };
        let mut results: Vec<Option<BatchResult>> = vec![None; count];
        let mut groups: BTreeMap<GroupId, Vec<IndexedOp>> = BTreeMap::new();
        for (at, op) in ops.into_iter().enumerate() {
            match group_of(&routes, entry, &op.step.key) {
                Ok(group) => groups.entry(group).or_default().push(IndexedOp::new(at, op)),
                Err(error) => {
                    if let Some(result) = results.get_mut(at) {
                        *result = Some(Err(error));
                    }
                }
            }
        }
        let groups = groups
            .into_values()
            .map(|ops| self.run_group(ops, routes.catalog.newest_group(), &context));
        for (at, result) in join_all(groups).await.into_iter().flatten() {
            if let Some(slot) = results.get_mut(at) {
                *slot = Some(result);
            }
        }
        let lost =
            || Err(ErrorKind::Internal { reason: "an operation has no result".into() }.into());
        results.into_iter().map(|result| result.unwrap_or_else(lost)).collect()
    }

    /// Calls [`Service::missing_majority`] for the error of an operation.
    pub fn missing_majority(&self, error: &ServiceError) -> Option<String> {
        self.service.missing_majority(error.error_code(), error.group)
    }

    /// Runs the operations of one group, one stage after the other.
    async fn run_group(
        &self,
        ops: Vec<IndexedOp>,
        newest: GroupId,
        context: &Context,
    ) -> Vec<IndexedResult> {
        let mut results = Vec::with_capacity(ops.len());
        for mut stage in stages(ops) {
            let held = self.take_blocked(&mut stage);
            results.extend(held.into_iter().map(|op| (op.at, Err(blocked_by_unknown_outcome()))));
            let keys: Vec<(usize, u64)> = stage.iter().map(|op| (op.at, op.key_hash)).collect();
            let done = self.run_stage(stage, newest, context).await;
            for (at, result) in &done {
                let unknown = result.as_ref().is_err_and(|e| e.outcome() == Outcome::Unknown);
                if unknown && let Some((_, key)) = keys.iter().find(|(known, _)| known == at) {
                    let until = self.service.coordinator.env.clock.now() + BATCH_UNCERTAIN_KEY_MAX;
                    self.uncertain_keys.lock().insert(*key, until);
                }
            }
            results.extend(done);
        }
        results
    }

    /// Removes and returns the operations on keys with a write that may still take effect.
    fn take_blocked(&self, stage: &mut Vec<IndexedOp>) -> Vec<IndexedOp> {
        let mut uncertain_keys = self.uncertain_keys.lock();
        if uncertain_keys.is_empty() {
            return Vec::new();
        }
        let now = self.service.coordinator.env.clock.now();
        uncertain_keys.retain(|_, until| *until > now);
        stage.extract_if(.., |op| uncertain_keys.contains_key(&op.key_hash)).collect()
    }

    async fn run_stage(
        &self,
        stage: Vec<IndexedOp>,
        newest: GroupId,
        context: &Context,
    ) -> Vec<IndexedResult> {
        let mut writes = Vec::new();
        let mut gets = Vec::new();
        for IndexedOp { at, op: BatchOp { number, step, earlier }, .. } in stage {
            match step.step {
                Step::Write(request) => {
                    writes.push(IndexedWrite { at, number, key: step.key, request, earlier });
                }
                Step::Get => gets.push(self.get(at, number, step.key, context)),
            }
        }
        let writes = async {
            match &context.idempotency_key {
                Some(_) => self.write_each(writes, context).await,
                None => self.write_all(writes, newest, context).await,
            }
        };
        let (mut results, read) = tokio::join!(writes, join_all(gets));
        results.extend(read);
        results
    }

    async fn get(&self, at: usize, number: u64, key: Bytes, context: &Context) -> IndexedResult {
        let read =
            || self.service.get(&self.namespace, key, ReadMode::Linearizable, context.clone());
        let bytes_of = |got: &ReadResult| got.row.as_ref().map_or(0, |row| row.value.len());
        let got = self.allowance.read(number, read, bytes_of).await;
        let result = got.map(|got| BatchOpResult {
            reply: KeyReply::Found(got.row),
            group: got.group,
            tag_group: got.tag_group,
            index: got.index,
            replayed: false,
        });
        (at, result)
    }

    /// Writes each operation in an entry of its own, for a request with an idempotency key: a
    /// repetition finds each write again, however it is divided.
    async fn write_each(&self, writes: Vec<IndexedWrite>, context: &Context) -> Vec<IndexedResult> {
        let each = writes.into_iter().map(|write| async move {
            let mut context = context.clone();
            context.idempotency_key = context.idempotency_key.map(|idempotency_key| {
                idempotency_key.part("op", write.number).of_content(&content(&write))
            });
            let written =
                self.service.write(&self.namespace, write.key, write.request, context).await;
            let result = written.map(|written| BatchOpResult {
                reply: written.reply,
                group: written.group,
                tag_group: written.tag_group,
                index: written.index,
                replayed: written.replayed,
            });
            (write.at, result)
        });
        stream::iter(each).buffer_unordered(BATCH_IDEMPOTENT_PARALLEL_MAX).collect().await
    }
}

fn group_of(
    routes: &RoutingTable,
    entry: &NamespaceEntry,
    key: &Bytes,
) -> Result<GroupId, ServiceError> {
    check_key(key, entry.limits)?;
    routes.group(slot_of(entry.id, entry.layout, key)).ok_or_else(crate::no_catalog)
}

/// A write with its position in the portion and its number in the request.
#[derive(Debug)]
struct IndexedWrite {
    at: usize,
    number: u64,
    key: Bytes,
    request: KeyRequest,
    earlier: Option<WriteOp>,
}

fn blocked_by_unknown_outcome() -> ServiceError {
    let reason = "not started: an earlier operation on the key has an unknown outcome".to_owned();
    ErrorKind::Unavailable { reason }.into()
}

/// Returns an operation as bytes, which do not depend on the catalog.
fn content(write: &IndexedWrite) -> Bytes {
    content_of(&write.key, &write.request, write.earlier.as_ref())
}

/// Returns the same for the parts of an operation.
pub(crate) fn content_of(key: &Bytes, request: &KeyRequest, earlier: Option<&WriteOp>) -> Bytes {
    let op = KeyOp {
        slot: Slot::of_hash(0),
        key: key.clone(),
        precondition: request.precondition.of_any(),
        op: earlier.unwrap_or(&request.op).clone(),
        return_row: request.return_row,
    };
    let spec = NamespaceSpec {
        id: NamespaceId(0),
        ordered: false,
        recorded: false,
        quota: None,
        value_bytes_max: 0,
    };
    let request =
        Request { epoch: 0, at_ms: 0, idempotency_key: None, action: Action::Key(spec, op) };
    Command::Request(request).encode()
}

/// Divides operations into stages: in order, no key twice in a stage, and each stage small enough
/// for one entry.
fn stages(ops: Vec<IndexedOp>) -> Vec<Vec<IndexedOp>> {
    if is_one_stage(&ops) {
        return vec![ops];
    }
    let mut stages: Vec<BatchStage> = Vec::new();
    // For each key the first stage that its next operation may join: the one after its last.
    let mut after: BTreeMap<u64, usize> = BTreeMap::new();
    // No operation joins a full stage or one before it, which keeps the search short.
    let mut open = 0;
    for op in ops {
        let bytes = op_size(&op.op);
        let mut stage = after.get(&op.key_hash).copied().unwrap_or(0).max(open);
        while stages.get(stage).is_some_and(|stage| !stage.takes(bytes)) {
            stage += 1;
            open = open.max(stage);
        }
        after.insert(op.key_hash, stage + 1);
        if stages.len() <= stage {
            stages.resize_with(stage + 1, BatchStage::default);
        }
        if let Some(stage) = stages.get_mut(stage) {
            stage.bytes += bytes;
            stage.ops.push(op);
        }
    }
    stages.into_iter().map(|stage| stage.ops).collect()
}

/// Returns whether the operations are one stage as they are, as most are.
fn is_one_stage(ops: &[IndexedOp]) -> bool {
    let mut keys: Vec<u64> = ops.iter().map(|op| op.key_hash).collect();
    keys.sort_unstable();
    (1..=BATCH_ENTRY_OPS_MAX).contains(&ops.len())
        && ops.iter().map(|op| op_size(&op.op)).sum::<usize>() <= BATCH_ENTRY_BYTES_MAX
        && keys.is_sorted_by(|a, b| a < b)
}

#[derive(Default)]
struct BatchStage {
    ops: Vec<IndexedOp>,
    bytes: usize,
}

impl BatchStage {
    fn takes(&self, bytes: usize) -> bool {
        self.ops.is_empty()
            || (self.ops.len() < BATCH_ENTRY_OPS_MAX && self.bytes + bytes <= BATCH_ENTRY_BYTES_MAX)
    }
}

fn op_size(op: &BatchOp) -> usize {
    let value = match &op.step.step {
        Step::Write(write) => write.op.bytes(),
        Step::Get => 0,
    };
    op.step.key.len() + value
}

#[cfg(test)]
mod tests;
