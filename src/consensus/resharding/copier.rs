//! Copies the rows of a local replica of a parent to its children.
//!
//! The copier walks through the rows, and sends those again that change behind it, until the parent is sealed.
//!
//! Promises: a copier that reports its end has sent every row as the parent had it at its seal. It holds one
//! portion of rows at a time. Relies on: `changed_rows`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::limits::{
    CALL_MAX, CHANGED_BYTES_DUE, COPIER_TICK, IMPORT_MAX, LONG_ROUNDS_MAX, PORTION_BYTES_MAX,
    PORTION_BYTES_MIN, PORTION_DELAY_MAX, PORTION_LATENCY_STEP, PORTION_RECORDS_MAX,
    PORTION_ROWS_MAX, PORTION_ROWS_MIN, SHORT_ROUND_MAX, SHRINKING_ROUNDS,
};
use super::messages::step;
use crate::maintenance::lease_checkpoints::NANOS_PER_MS;
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::raft::proposal_queue::command_bytes_max;
use crate::raft::state_machine::StoredRows;
use tetrarch_model::apply::reshard::{Exporter, namespace_of};
use tetrarch_model::reshard::{GroupUsage, Import, MovedRow, Reshard, ReshardReply, Summary};
use tetrarch_model::rows::{IDEMPOTENCY, RECORD};
use tetrarch_model::{GroupId, NamespaceId, OWNED_KEY, SlotRange, View};
use tetrarch_placement::{Catalog, Feature, slot_of};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{CollectBTree, Instant};
use tetrarch_storage::state::Page;

/// Starts a copier unless it runs, and asks for its status.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CopyOrder {
    pub(super) operation: u64,
    pub(super) parent: GroupId,
    /// The index of the parent's seal, once there is one. The answer then waits for the end of the copy.
    pub(super) seal: Option<u64>,
}

/// The status of a copier.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CopyStatus {
    /// Whether it has begun.
    pub(super) has_begun: bool,
    /// The bytes of the rows that it has walked through.
    pub(super) bytes: u64,
    /// Whether few changed rows are left.
    pub(super) has_caught_up: bool,
    /// Its result, once it has ended.
    pub(super) end: Option<Result<CopyReport, String>>,
}

/// The result of a complete copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CopyReport {
    /// The usage of the sealed parent.
    pub(super) usage: GroupUsage,
    /// For each child an index at which it has all imports of this parent, and its usage then.
    pub(super) children: BTreeMap<GroupId, (u64, GroupUsage)>,
}

/// The connection to a copier, which ends when this is dropped.
#[derive(Debug)]
pub(super) struct CopierHandle {
    status: watch::Receiver<CopyStatus>,
    seal: watch::Sender<Option<u64>>,
}

/// Executes an order. A node that does not know the operation yet reports no progress.
pub(crate) async fn order(groups: &Arc<Groups>, order: CopyOrder) -> CopyStatus {
    let mut status = {
        let mut copiers = groups.reshard_tasks.copiers.lock();
        let key = (order.operation, order.parent);
        if !copiers.contains_key(&key) {
            copiers.extend(start(groups, order).map(|handle| (key, handle)));
        }
        let Some(handle) = copiers.get(&key) else { return CopyStatus::default() };
        if order.seal.is_some() {
            handle.seal.send_replace(order.seal);
        }
        handle.status.clone()
    };
    if order.seal.is_some() {
        drop(tokio::time::timeout(CALL_MAX, status.wait_for(|status| status.end.is_some())).await);
    }
    status.borrow().clone()
}

fn start(groups: &Arc<Groups>, order: CopyOrder) -> Option<CopierHandle> {
    let catalog = groups.catalog().borrow().clone()?;
    let operation = catalog.running_operation().filter(|running| running.id == order.operation)?;
    let (parent, slots) =
        (groups.group(order.parent)?, catalog.groups.get(&order.parent)?.range()?);
    // The exporter needs the ownership to tell the leases of the parent from remote ones.
    groups.state().get(order.parent.0, OWNED_KEY).ok()?.value?;
    let children = operation.children.iter().filter_map(|(id, entry)| {
        let range = entry.range().filter(|range| range.overlaps(slots))?;
        Some(Child { id: *id, range, sequence: 0, fastest_import: Duration::MAX })
    });
    let (status, reported) =
        watch::channel(CopyStatus { has_begun: true, ..CopyStatus::default() });
    let (seal, sealed) = watch::channel(None);
    let mut copier = Copier {
        id: groups.env().rng.next(),
        began: catalog.allows(Feature::TtlIndex).then(|| groups.env().clock.now()),
        groups: Arc::clone(groups),
        operation: operation.id,
        parent,
        children: children.collect(),
        status,
    };
    groups.env().tasks.spawn("copier", async move {
        let status = copier.status.clone();
        copier.parent.changed_rows().begin(copier.operation);
        tokio::select! {
            end = copier.run(sealed) => status.send_modify(|status| status.end = Some(end)),
            () = status.closed() => {}
        }
        copier.parent.changed_rows().end(copier.operation);
    });
    Some(CopierHandle { status: reported, seal })
}

struct Child {
    id: GroupId,
    range: SlotRange,
    /// The number of imports that it has got.
    sequence: u64,
    /// The shortest time that one of them took. Unlike the latest, it does not grow with the portions.
    fastest_import: Duration,
}

/// Returns the most rows of the next portion. Each portion waits for its imports, so distant nodes and slow disks
/// need larger ones.
fn portion_rows(children: &[Child]) -> usize {
    // The first import also waits for the child's election.
    let measured = children.iter().filter(|child| child.sequence > 1);
    let latency = measured.map(|child| child.fastest_import).max().unwrap_or_default();
    let steps = latency.as_millis() / PORTION_LATENCY_STEP.as_millis();
    let rows = usize::try_from(steps).unwrap_or(usize::MAX).saturating_mul(PORTION_ROWS_MIN);
    rows.clamp(PORTION_ROWS_MIN, PORTION_ROWS_MAX)
}

/// Returns the position of the first idempotency record that does not fit into a portion with these row keys.
fn first_excess_record<'a>(keys: impl Iterator<Item = &'a Bytes>) -> Option<usize> {
    let mut records =
        keys.enumerate().filter(|(_, key)| matches!(key.first(), Some(&(RECORD | IDEMPOTENCY))));
    records.nth(PORTION_RECORDS_MAX).map(|(position, _)| position)
}

/// The bytes of the next portion of a walk.
struct PortionSize {
    bytes: usize,
    fastest: Duration,
}

impl PortionSize {
    const FIRST: Self = Self { bytes: PORTION_BYTES_MIN, fastest: Duration::MAX };

    fn adapt(&mut self, took: Duration) {
        self.fastest = self.fastest.min(took);
        let is_slow = took > self.fastest + PORTION_DELAY_MAX;
        let bytes = if is_slow { self.bytes / 2 } else { self.bytes * 2 };
        self.bytes = bytes.clamp(PORTION_BYTES_MIN, PORTION_BYTES_MAX);
    }
}

struct Copier {
    id: u64,
    /// When the copy has begun, if the children can add its time to the ages of leases.
    began: Option<Instant>,
    groups: Arc<Groups>,
    operation: u64,
    parent: Arc<Group>,
    children: Vec<Child>,
    status: watch::Sender<CopyStatus>,
}

/// Rows of the parent; `None` for one that was removed.
type Rows = Vec<(Bytes, Option<Bytes>)>;

impl Copier {
    async fn run(
        &mut self,
        mut sealed: watch::Receiver<Option<u64>>,
    ) -> Result<CopyReport, String> {
        self.walk().await?;
        let seal = self.follow(&mut sealed).await?;
        // The time after the seal does not count, since nobody can renew a lease in it.
        let now = self.groups.env().clock.now();
        let took = self
            .began
            .map(|began| MovedRow::CopyTime(now.0.saturating_sub(began.0) / NANOS_PER_MS));
        let (parent, deadline) = (self.parent.id(), self.groups.env().clock.now() + CALL_MAX);
        self.groups
            .wait_applied(parent, seal, deadline)
            .await
            .map_err(|error| error.to_string())?;
        self.send_changed().await?;
        let ranges: Vec<SlotRange> = self.children.iter().map(|child| child.range).collect();
        let (usage, summaries) = self
            .export(None, move |exporter| {
                let summaries = ranges.iter().map(|range| {
                    exporter
                        .summary(*range, seal)
                        .map(|it| (Vec::from_iter(took.clone()), Some(it)))
                });
                Ok((exporter.usage()?, summaries.collect::<Result<Vec<_>, _>>()?))
            })
            .await?;
        // A replica that was removed or replaced meanwhile has shown other rows.
        self.parent.changed_rows().take(self.operation)?;
        if !self.groups.group(parent).is_some_and(|now| Arc::ptr_eq(&now, &self.parent)) {
            return Err("its replica was removed".to_owned());
        }
        let children =
            self.import(summaries).await?.into_iter().map(|(child, index, reply)| match reply {
                ReshardReply::Imported(usage) => Ok((child, (index, usage))),
                other => Err(format!("group {child} has answered {other:?}")),
            });
        Ok(CopyReport { usage, children: children.collect::<Result<_, _>>()? })
    }

    /// Sends the changed rows in rounds until the parent is sealed, and returns the index of the seal. Requests will
    /// wait for as long as one round takes.
    async fn follow(&mut self, sealed: &mut watch::Receiver<Option<u64>>) -> Result<u64, String> {
        let (mut rounds, mut long_rounds) = (0_u64, 0);
        loop {
            if let Some(seal) = *sealed.borrow_and_update() {
                return Ok(seal);
            }
            let began = self.groups.env().clock.now();
            let portions = self.send_changed().await?;
            let took = self.groups.env().clock.now().since(began);
            rounds += 1;
            let is_short = portions <= 1 || (rounds > SHRINKING_ROUNDS && took <= SHORT_ROUND_MAX);
            self.status.send_modify(|status| status.has_caught_up = is_short);
            long_rounds = if is_short { 0 } else { long_rounds + 1 };
            if long_rounds > LONG_ROUNDS_MAX {
                return Err(
                    "its keys change faster than they are copied: reduce the writes for a while"
                        .to_owned(),
                );
            }
            if portions <= 1 {
                drop(tokio::time::timeout(COPIER_TICK, sealed.changed()).await);
            }
        }
    }

    fn imports(&self) -> u64 {
        self.children.iter().map(|child| child.sequence).sum()
    }

    /// Sends all rows once.
    async fn walk(&mut self) -> Result<(), String> {
        let mut position = Some(Bytes::new());
        let mut size = PortionSize::FIRST;
        while let Some(from) = position {
            self.parent.changed_rows().set_position(self.operation, None);
            let (limit, bytes_max) = (portion_rows(&self.children), size.bytes);
            let page = Page {
                from,
                to: None,
                reverse: false,
                at: None,
                limit,
                bytes_max,
                keys_only: false,
            };
            let (groups, parent) = (Arc::clone(&self.groups), self.parent.id());
            let page = self.groups.env().tasks.blocking(move || groups.page(parent, page)).await;
            let mut page =
                page.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
            if let Some(end) = first_excess_record(page.rows.iter().map(|(key, _)| key)) {
                page.rows.truncate(end);
                page.more = true;
            }
            let last = page.rows.last().filter(|_| page.more);
            position = last.map(|(key, _)| [key, &[0][..]].concat().into());
            let changed = self.parent.changed_rows().set_position(self.operation, position.clone());
            let bytes: usize = page.rows.iter().map(|(key, row)| key.len() + row.len()).sum();
            self.groups.pace.wait(bytes).await;
            let (began, imports) = (self.groups.env().clock.now(), self.imports());
            self.send(page.rows.into_iter().map(|(key, row)| (key, Some(row))).collect()).await?;
            if self.imports() > imports {
                size.adapt(self.groups.env().clock.now().since(began));
            }
            self.status.send_modify(|status| status.bytes += bytes as u64);
            if changed >= CHANGED_BYTES_DUE {
                self.send_changed().await?;
            }
        }
        Ok(())
    }

    /// Sends the rows that have changed until now, and returns the number of portions.
    async fn send_changed(&mut self) -> Result<usize, String> {
        let mut keys: VecDeque<Bytes> =
            self.parent.changed_rows().take(self.operation)?.into_iter().collect();
        let mut portions = 0;
        while !keys.is_empty() && !planted::active(Bug::CopyMissesChanges) {
            let (groups, group) = (Arc::clone(&self.groups), self.parent.id());
            let rows_max = portion_rows(&self.children);
            let rows_max = first_excess_record(keys.iter().take(rows_max)).unwrap_or(rows_max);
            let read = self.groups.env().tasks.blocking(move || {
                let (view, mut rows, mut bytes) =
                    (StoredRows { state: groups.state(), group }, Rows::new(), 0);
                while rows.len() < rows_max && bytes < PORTION_BYTES_MAX {
                    let Some(key) = keys.pop_front() else { break };
                    let row = view.get(&key).map_err(|error| error.to_string())?;
                    bytes += key.len() + row.as_ref().map_or(0, Bytes::len);
                    rows.push((key, row));
                }
                Ok::<_, String>((rows, keys))
            });
            let rows;
            (rows, keys) = read.await?;
            self.send(rows).await?;
            portions += 1;
        }
        Ok(portions)
    }

    async fn send(&mut self, mut rows: Rows) -> Result<(), String> {
        let newest = rows.iter().filter_map(|(key, _)| namespace_of(key)).max();
        // A row may fill a command, so a long one goes alone.
        let bytes_max = command_bytes_max(self.groups.log()) / 4;
        while !rows.is_empty() {
            let mut children: Vec<(SlotRange, Vec<MovedRow>)> =
                self.children.iter().map(|child| (child.range, Vec::new())).collect();
            let export = self.export(newest, move |exporter| {
                // A record may take a long reply along.
                let mut bytes = 0;
                let length = |row: &Option<Bytes>| row.as_ref().map_or(0, Bytes::len);
                while let Some((key, row)) =
                    rows.pop_if(|(_, row)| bytes == 0 || bytes + length(row) < bytes_max)
                {
                    bytes += exporter.add(&key, row.as_ref(), &mut children)?;
                }
                Ok((children.into_iter().map(|(_, rows)| (rows, None)).collect(), rows))
            });
            let mut imports: Vec<(Vec<MovedRow>, _)>;
            (imports, rows) = export.await?;
            let catalog = self.groups.catalog().borrow().clone();
            if catalog.is_some_and(|catalog| catalog.allows(Feature::SharedQuotas)) {
                for (moved, _) in imports.iter_mut().filter(|(moved, _)| !moved.is_empty()) {
                    moved.insert(0, MovedRow::CountsOverhead);
                }
            }
            self.import(imports).await?;
        }
        Ok(())
    }

    /// Runs a function with the exporter, by a catalog that knows the namespaces up to `newest`.
    async fn export<T: Send + 'static>(
        &self,
        newest: Option<NamespaceId>,
        work: impl FnOnce(Exporter<'_>) -> Result<T, tetrarch_model::ApplyError> + Send + 'static,
    ) -> Result<T, String> {
        let knows = |catalog: &Option<Arc<Catalog>>| {
            catalog.as_ref().is_some_and(|catalog| newest < Some(catalog.next_namespace))
        };
        let mut catalog = self.groups.catalog();
        let found = tokio::time::timeout(CALL_MAX, catalog.wait_for(knows)).await;
        let found = found.ok().and_then(|found| found.ok()?.clone());
        let catalog = found.ok_or("the catalog of its node is behind")?;
        let (groups, group) = (Arc::clone(&self.groups), self.parent.id());
        let began = self.began;
        let run = move || {
            let layouts: BTreeMap<_, _> =
                catalog.entries().map(|entry| (entry.id, entry.layout)).collect_btree();
            let locate = |id, key: &[u8]| {
                layouts.get(&id).map(|layout| (slot_of(id, *layout, key), layout.is_ordered()))
            };
            let view = &StoredRows { state: groups.state(), group };
            let allows_records_v3 = catalog.allows(Feature::RecordsV3);
            let clock = &groups.env().clock;
            let passed = began
                .map(|began| move || clock.now().0.saturating_sub(began.0).div_ceil(NANOS_PER_MS));
            let copy_clock = passed.as_ref().map(|passed| passed as &dyn Fn() -> u64);
            work(Exporter { view, locate: &locate, allows_records_v3, copy_clock })
        };
        self.groups.env().tasks.blocking(run).await.map_err(|error| error.to_string())
    }

    /// Sends each child its import, unless that is empty. Returns the indexes and replies.
    async fn import(
        &mut self,
        imports: Vec<(Vec<MovedRow>, Option<Summary>)>,
    ) -> Result<Vec<(GroupId, u64, ReshardReply)>, String> {
        let (groups, parent, copier) = (&self.groups, self.parent.id(), self.id);
        let began = groups.env().clock.now();
        let mut sent = Vec::new();
        for (child, (rows, summary)) in self.children.iter_mut().zip(imports) {
            if !rows.is_empty() || summary.is_some() {
                let import = Import { parent, copier, sequence: child.sequence, rows, summary };
                let (id, import) = (child.id, Reshard::Import(Box::new(import)));
                child.sequence += 1;
                sent.push(async move {
                    let (index, reply) = step(groups, id, import, began + IMPORT_MAX).await?;
                    let took = groups.env().clock.now().since(began);
                    child.fastest_import = child.fastest_import.min(took);
                    Ok::<_, String>((id, index, reply))
                });
            }
        }
        try_join_all(sent).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portions_stay_small_on_slow_links_but_not_on_long_ones() {
        let largest = |round_trip_ms: usize, bytes_per_ms: usize| {
            let mut size = PortionSize::FIRST;
            let next = |_| {
                let took_ms = round_trip_ms + size.bytes / bytes_per_ms;
                size.adapt(Duration::from_millis(took_ms as u64));
                size.bytes
            };
            (0..20).map(next).max().unwrap()
        };
        assert_eq!(largest(1, 100), 2 * PORTION_BYTES_MIN);
        assert_eq!([largest(1, 100_000), largest(600, 10_000)], [PORTION_BYTES_MAX; 2]);
    }
}
