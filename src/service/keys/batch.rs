//! Executes batches: many independent operations in few log entries.
//!
//! ```text
//!   ops -> by group (in parallel) -> stages (one after the other): no key twice in a stage
//!          stage -> in parallel: entries of many writes, writes that need their own entry, gets
//! ```
//!
//! Promises: operations on the same key are executed in the order given. Every operation has its
//! own outcome, and the failure of one log entry says nothing of the others. An operation on a key
//! whose earlier write has an unknown outcome is not started as long as that write may still take
//! effect. In a request with an idempotency key each operation has its own key, derived from that
//! of the request and its number, so a repetition may be divided differently. Does not promise:
//! anything between operations on different keys. Relies on the group to apply each entry.

mod blocked_keys;
mod entries;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use xxhash_rust::xxh3::xxh3_64;

use self::entries::returns_value;
use crate::error::{ErrorKind, Outcome, ServiceError};
use crate::limits::{BATCH_ENTRY_OPS_MAX, BATCH_PORTION, BATCH_SINGLES_PARALLEL_MAX};
use crate::memory::ReadAllowance;
use crate::overload::{Resource, Sample};
use crate::request::{BatchOp, Context, IdempotencyKey, KeyRequest, ReadMode, Step};
use crate::response::{BatchOpResult, BatchResult, ReadResult};
use crate::routing::full_disk::FullDiskWaits;
use crate::routing::route::RoutingTable;
use crate::{Service, check_key};
use tetrarch_model::work::Work;
use tetrarch_model::{
    Action, Command, GroupId, KeyExpiry, KeyOp, KeyReply, NamespaceId, NamespaceSpec, Request,
    Slot, WriteOp,
};
use tetrarch_placement::{NamespaceEntry, slot_of};
use tetrarch_runtime::{CollectBTree, boxed};

pub use self::blocked_keys::BlockedKeys;

/// A batch in one namespace, which runs in portions.
#[derive(Clone, Debug)]
pub struct Batch {
    service: Service,
    namespace: String,
    blocked_keys: Arc<BlockedKeys>,
    allowance: Arc<ReadAllowance>,
    full_disks: Arc<FullDiskWaits>,
}

impl Service {
    /// Creates a batch in a namespace.
    pub fn batch(&self, namespace: &str) -> Batch {
        Batch {
            service: self.clone(),
            namespace: namespace.to_owned(),
            blocked_keys: Arc::default(),
            allowance: Arc::default(),
            full_disks: Arc::default(),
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

    /// Returns the keys on which the batch starts no more operations.
    pub fn blocked_keys(&self) -> &BlockedKeys {
        &self.blocked_keys
    }

    /// Executes a portion of at most [`BATCH_PORTION`] operations; returns the results in their
    /// order. Dropping the future does not cancel operations that were started.
    #[boxed]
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
            Err(error) => {
                return ops.iter().map(|op| self.fail(op, error.clone(), &context)).collect();
            }
        };
        let entry = match routes.namespace(&self.namespace) {
            Ok(entry) => entry,
            Err(error) => {
                return ops.iter().map(|op| self.fail(op, error.clone(), &context)).collect();
            }
        };
        let mut results: Vec<Option<BatchResult>> = vec![None; count];
        let mut groups: BTreeMap<GroupId, Vec<IndexedOp>> = BTreeMap::new();
        // Operations are large, so lists that grow step by step would copy much.
        let list = || Vec::with_capacity(count.min(2 * count / routes.catalog.groups.len().max(1)));
        for (at, op) in ops.into_iter().enumerate() {
            match group_of(&routes, entry, &op.step.key) {
                Ok(group) => groups.entry(group).or_insert_with(list).push(IndexedOp::new(at, op)),
                Err(error) => {
                    if let Some(result) = results.get_mut(at) {
                        *result = Some(self.fail(&op, error, &context));
                    }
                }
            }
        }
        let groups = groups.into_values().map(|ops| self.run_group(ops, &routes, &context));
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
        self.service
            .missing_majority(error.error_code(), error.group, |name| name == self.namespace)
    }

    /// Returns whether revisions show the order of writes on different keys.
    fn is_ordered(&self, routes: &RoutingTable) -> bool {
        routes.namespace(&self.namespace).is_ok_and(|entry| entry.layout.is_ordered())
    }

    /// Runs the operations of one group, one stage after the other.
    async fn run_group(
        &self,
        ops: Vec<IndexedOp>,
        routes: &RoutingTable,
        context: &Context,
    ) -> Vec<IndexedResult> {
        let mut results = Vec::new();
        let all = if self.is_ordered(routes) { short_stages(ops) } else { stages(ops) };
        for mut stage in all {
            if self.blocked_keys.expire(self.service.env().clock.now()) {
                let check = |op: &IndexedOp| self.blocked_keys.check(op.key_hash);
                stage.retain(|op| {
                    check(op).map_err(|error| results.push((op.at, Err(error)))).is_ok()
                });
            }
            let keys: Vec<_> = stage.iter().map(|op| (op.at, op.op.number, op.key_hash)).collect();
            let done = self.run_stage(stage, routes, context).await;
            for (at, result) in &done {
                if let Err(error) = result
                    && let Some((_, number, key)) = keys.iter().find(|(known, ..)| known == at)
                    && !self.allowance.is_dropped(*number)
                {
                    self.record_failure(*key, error, context);
                }
            }
            append(&mut results, done);
        }
        results
    }

    /// Returns the result of an operation that has reached no group.
    fn fail(&self, op: &BatchOp, error: ServiceError, context: &Context) -> BatchResult {
        self.record_failure(xxh3_64(&op.step.key), &error, context);
        Err(error)
    }

    fn record_failure(&self, key_hash: u64, error: &ServiceError, context: &Context) {
        if context.idempotency_key.is_some() {
            self.blocked_keys.record_failure(key_hash, error);
        } else if error.outcome() == Outcome::Unknown {
            self.blocked_keys.record_unknown(key_hash, self.service.env().clock.now());
        }
    }

    async fn run_stage(
        &self,
        stage: Vec<IndexedOp>,
        routes: &RoutingTable,
        context: &Context,
    ) -> Vec<IndexedResult> {
        let (mut writes, mut singles, mut gets) =
            (Vec::with_capacity(stage.len()), Vec::new(), Vec::new());
        for IndexedOp { at, op: BatchOp { number, step, earlier }, .. } in stage {
            match step.step {
                Step::Write(request) => {
                    let is_single = context.idempotency_key.is_some() && needs_own_entry(&request);
                    let list = if is_single { &mut singles } else { &mut writes };
                    list.push(IndexedWrite { at, number, key: step.key, request, earlier });
                }
                Step::Get => gets.push((at, number, step.key)),
            }
        }
        if context.idempotency_key.is_some() && self.is_ordered(routes) {
            // Writes of different kinds cannot share an entry, and only single ones are proposed in their order.
            let deletions =
                writes.iter().filter(|write| write.request.op == WriteOp::Delete).count();
            if !singles.is_empty() || (1..writes.len()).contains(&deletions) {
                singles.append(&mut writes);
                singles.sort_by_key(|write| write.at);
            }
        }
        let gets = stream::iter(gets).map(|(at, number, key)| self.get(at, number, key, context));
        let (mut results, written, read) = tokio::join!(
            self.write_all(writes, routes, context),
            self.write_singles(singles, routes, context),
            gets.buffer_unordered(BATCH_SINGLES_PARALLEL_MAX).collect::<Vec<_>>(),
        );
        results.extend(written.into_iter().chain(read));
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

    /// Writes operations that share no entry. In an ordered namespace they are admitted together, to keep their order.
    async fn write_singles(
        &self,
        writes: Vec<IndexedWrite>,
        routes: &RoutingTable,
        context: &Context,
    ) -> Vec<IndexedResult> {
        let ordered = routes.namespace(&self.namespace).ok().filter(|_| self.is_ordered(routes));
        let (Some(entry), Some(first)) = (ordered, writes.first()) else {
            return self.write_each(writes, context).await;
        };
        let node = &self.service.coordinator;
        let group = group_of(routes, entry, &first.key).ok();
        let leader =
            group.filter(|it| !node.lacks_leader(*it)).and_then(|it| node.leaders.known(it));
        let resource = leader.map_or(Resource::Leaderless, Resource::Leader);
        let cost_of = |write: &IndexedWrite| {
            let work = node.expected_work(entry.id, Work::of_write(&write.request.op));
            write.key.len() + write.request.op.bytes() + work
        };
        let cost = writes.iter().map(cost_of).sum();
        match node.admission_control.enter(resource, entry.id, cost, context).await {
            None => {
                let error = node.not_admitted(entry.id, group);
                writes.iter().map(|write| (write.at, Err(error.clone()))).collect()
            }
            Some(permit) => {
                let results = self
                    .write_each(writes, &Context { skips_queue: true, ..context.clone() })
                    .await;
                permit.finish(results.last().map_or(Sample::None, |(_, last)| Sample::of(last)));
                results
            }
        }
    }

    /// Writes each operation in an entry of its own.
    async fn write_each(&self, writes: Vec<IndexedWrite>, context: &Context) -> Vec<IndexedResult> {
        let each = writes.into_iter().map(|write| async move {
            let context = write.context(context);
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
        stream::iter(each).buffer_unordered(BATCH_SINGLES_PARALLEL_MAX).collect().await
    }
}

/// Returns whether a write with an idempotency key cannot share its log entry. An entry stores one large reply and
/// has one budget for patches, and the check of a lease may have to read the record of the write.
fn needs_own_entry(request: &KeyRequest) -> bool {
    returns_value(request) || matches!(request.op.expiry(), KeyExpiry::Lease(_))
}

/// Adds results to others. The first ones, which often are all, are not copied.
fn append(results: &mut Vec<IndexedResult>, more: Vec<IndexedResult>) {
    if results.is_empty() { *results = more } else { results.extend(more) }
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

impl IndexedWrite {
    /// Derives the idempotency key of the write from that of its request.
    fn idempotency_key(&self, of_request: &IdempotencyKey) -> IdempotencyKey {
        of_request.part("op", self.number).of_content(&content(self))
    }

    /// Returns the context of the write as a request of its own.
    fn context(&self, of_request: &Context) -> Context {
        let idempotency_key =
            of_request.idempotency_key.as_ref().map(|key| self.idempotency_key(key));
        Context { idempotency_key, ..of_request.clone() }
    }
}

/// Returns an operation as bytes, which do not depend on the catalog.
fn content(write: &IndexedWrite) -> Bytes {
    content_of(&write.key, &write.request, write.earlier.as_ref())
}

/// Returns the same for the parts of an operation. Idempotency records have a hash of these bytes, so they must never
/// change: the command is not proposed, and stays in version 1.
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

/// As [`stages`], for the operations of one entry at a time, so that a repeated key stays near its line.
fn short_stages(ops: Vec<IndexedOp>) -> Vec<Vec<IndexedOp>> {
    let (parts, mut ops) = (ops.len().div_ceil(BATCH_ENTRY_OPS_MAX), ops.into_iter());
    (0..parts).flat_map(|_| stages(ops.by_ref().take(BATCH_ENTRY_OPS_MAX).collect())).collect()
}

/// Divides operations into stages: the nth operation on a key is in the nth stage.
fn stages(ops: Vec<IndexedOp>) -> Vec<Vec<IndexedOp>> {
    let mut keys: Vec<u64> = ops.iter().map(|op| op.key_hash).collect();
    keys.sort_unstable();
    if !ops.is_empty() && keys.is_sorted_by(|a, b| a < b) {
        return vec![ops];
    }
    // Few keys occur twice, so only these are counted.
    let repeated = keys.chunk_by(u64::eq).filter_map(|equal| equal.get(1));
    let mut counts: BTreeMap<u64, usize> = repeated.map(|key| (*key, 0)).collect_btree();
    let mut stages: Vec<Vec<IndexedOp>> = Vec::new();
    for op in ops {
        let earlier =
            counts.get_mut(&op.key_hash).map_or(0, |count| std::mem::replace(count, *count + 1));
        match stages.get_mut(earlier) {
            Some(stage) => stage.push(op),
            None => stages.push(vec![op]),
        }
    }
    stages
}

#[cfg(test)]
mod tests;
