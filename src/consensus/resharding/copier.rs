//! Copies the rows of a group that is being split or merged (a *parent*) to the groups that replace it (its
//! *children*).
//!
//! A copier is a task at one replica of the parent, which goes on serving. It has three phases:
//!
//! 1. `walk` reads all rows in key order, a *portion* at a time. It proposes each portion to the children as *imports*.
//! 2. `follow` sends the rows again that have changed since they were read, in rounds, until the parent is *sealed*:
//!    the seal is the log entry after which the parent accepts no writes.
//! 3. `finish` sends the last changed rows, and then a summary of the parent to each child.
//!
//! The leader of the system group starts and polls a copier with a [`CopyOrder`].
//!
//! Promises: a copier that reports its end has sent every row as the parent had it at its seal. It holds one
//! portion of rows at a time. Relies on: `changed_rows`, which records the keys that change during the copy.

mod import;
mod portion;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::limits::{
    CALL_MAX, CHANGED_BYTES_DUE, COPIER_TICK, LONG_ROUNDS_MAX, PORTION_BYTES_MAX, SHORT_ROUND_MAX,
    SHRINKING_ROUNDS,
};
use crate::maintenance::lease_checkpoints::NANOS_PER_MS;
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::raft::state_machine::StoredRows;
use import::{ChildImport, ImportReply};
use portion::{PortionSize, first_excess_record, portion_rows};
use tetrarch_model::reshard::{GroupUsage, MovedRow, ReshardReply};
use tetrarch_model::{GroupId, OWNED_KEY, SlotRange, View};
use tetrarch_placement::Operation;
use tetrarch_runtime::Instant;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_storage::state::{Page, PageRows};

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
        let handle = match copiers.entry((order.operation, order.parent)) {
            Entry::Occupied(running) => running.into_mut(),
            Entry::Vacant(vacant) => {
                let Some(handle) = start(groups, order) else { return CopyStatus::default() };
                vacant.insert(handle)
            }
        };
        if order.seal.is_some() {
            handle.seal.send_replace(order.seal);
        }
        handle.status.clone()
    };
    if order.seal.is_some() {
        let ended = status.wait_for(|status| status.end.is_some());
        drop(tokio::time::timeout(CALL_MAX, ended).await);
    }
    status.borrow().clone()
}

/// Spawns a copier; `None` if this node lacks the operation or the rows of the parent.
fn start(groups: &Arc<Groups>, order: CopyOrder) -> Option<CopierHandle> {
    let catalog = groups.catalog().borrow().clone()?;
    let operation = catalog.running_operation().filter(|running| running.id == order.operation)?;
    let parent = groups.group(order.parent)?;
    let slots = catalog.groups.get(&order.parent)?.range()?;
    // The exporter needs the ownership to tell the leases of the parent from remote ones.
    groups.state().get(order.parent.0, OWNED_KEY).ok()?.value?;
    let (status, reported) =
        watch::channel(CopyStatus { has_begun: true, ..CopyStatus::default() });
    let (seal, sealed) = watch::channel(None);
    let mut copier = Copier {
        id: groups.env().rng.next(),
        began: groups.env().clock.now(),
        groups: Arc::clone(groups),
        operation: operation.id,
        parent,
        children: children_of(operation, slots),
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

/// Returns the children of an operation that get some of these slots.
fn children_of(operation: &Operation, slots: SlotRange) -> Vec<Child> {
    let mut children = Vec::new();
    for (id, entry) in &operation.children {
        if let Some(range) = entry.range()
            && range.overlaps(slots)
        {
            children.push(Child { id: *id, range, sequence: 0, fastest_import: Duration::MAX });
        }
    }
    children
}

struct Child {
    id: GroupId,
    range: SlotRange,
    /// The number of imports that it has got.
    sequence: u64,
    /// The shortest time that one of them took. Unlike the latest, it does not grow with the portions.
    fastest_import: Duration,
}

struct Copier {
    /// A random number, by which a child tells the imports of this copier from those after a restart.
    id: u64,
    /// When the copy began. The children add its duration to the ages of the copied leases.
    began: Instant,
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
        self.finish(seal).await
    }

    fn now(&self) -> Instant {
        self.groups.env().clock.now()
    }

    /// Sends all rows once.
    async fn walk(&mut self) -> Result<(), String> {
        let mut position = Some(Bytes::new());
        let mut size = PortionSize::FIRST;
        while let Some(from) = position {
            // The end of the page is not known yet, so changes of all keys are recorded during the read.
            self.parent.changed_rows().set_position(self.operation, None);
            let page = self.read_page(from, size.bytes).await?;
            position = next_position(&page);
            let changed_bytes =
                self.parent.changed_rows().set_position(self.operation, position.clone());
            self.send_page(page, &mut size).await?;
            if changed_bytes >= CHANGED_BYTES_DUE {
                self.send_changed().await?;
            }
        }
        Ok(())
    }

    /// Reads one portion of the parent's rows, from a key on.
    async fn read_page(&self, from: Bytes, bytes_max: usize) -> Result<PageRows, String> {
        let limit = portion_rows(&self.children);
        let request =
            Page { from, to: None, reverse: false, at: None, limit, bytes_max, keys_only: false };
        let groups = Arc::clone(&self.groups);
        let parent = self.parent.id();
        let read = self.groups.env().tasks.blocking(move || groups.page(parent, request)).await;
        let mut page = match read {
            Ok(Ok(page)) => page,
            Ok(Err(trimmed)) => return Err(trimmed.to_string()),
            Err(error) => return Err(error.to_string()),
        };
        if let Some(end) = first_excess_record(page.rows.iter().map(|(key, _)| key)) {
            page.rows.truncate(end);
            page.more = true;
        }
        Ok(page)
    }

    /// Sends a page within the node's copy limit, and adapts the size of the next one to the time that this took.
    async fn send_page(&mut self, page: PageRows, size: &mut PortionSize) -> Result<(), String> {
        let bytes: usize = page.rows.iter().map(|(key, row)| key.len() + row.len()).sum();
        self.groups.pace.wait(bytes).await;
        let began = self.now();
        let imports_before = self.imports_sent();
        let rows: Rows = page.rows.into_iter().map(|(key, row)| (key, Some(row))).collect();
        self.send(rows).await?;
        if self.imports_sent() > imports_before {
            size.adapt(self.now().since(began));
        }
        self.status.send_modify(|status| status.bytes += bytes as u64);
        Ok(())
    }

    fn imports_sent(&self) -> u64 {
        self.children.iter().map(|child| child.sequence).sum()
    }

    /// Sends the changed rows in rounds until the parent is sealed, and returns the index of the seal. After the seal,
    /// requests wait for one last round, so the copier has caught up only when its rounds are short.
    async fn follow(&mut self, sealed: &mut watch::Receiver<Option<u64>>) -> Result<u64, String> {
        let mut rounds = 0_u64;
        let mut long_rounds = 0;
        loop {
            if let Some(seal) = *sealed.borrow_and_update() {
                return Ok(seal);
            }
            let began = self.now();
            let portions = self.send_changed().await?;
            let took = self.now().since(began);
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

    /// Sends the rows that have changed until now, and returns the number of portions.
    async fn send_changed(&mut self) -> Result<usize, String> {
        let mut keys: VecDeque<Bytes> =
            self.parent.changed_rows().take(self.operation)?.into_iter().collect();
        let mut portions = 0;
        while !keys.is_empty() && !planted::active(Bug::CopyMissesChanges) {
            let groups = Arc::clone(&self.groups);
            let group = self.parent.id();
            let rows_max = portion_rows(&self.children);
            let rows_max = first_excess_record(keys.iter().take(rows_max)).unwrap_or(rows_max);
            let read = self.groups.env().tasks.blocking(move || {
                let parent = StoredRows { state: groups.state(), group };
                let rows = read_portion(&parent, &mut keys, rows_max);
                (rows, keys)
            });
            let (rows, unread_keys) = read.await;
            keys = unread_keys;
            self.send(rows?).await?;
            portions += 1;
        }
        Ok(portions)
    }

    /// Sends what has changed up to the seal, and then the summaries.
    async fn finish(&mut self, seal: u64) -> Result<CopyReport, String> {
        // The time after the seal does not count, since nobody can renew a lease in it.
        let copy_time = self.copy_time();
        let deadline = self.now() + CALL_MAX;
        let applied = self.groups.wait_applied(self.parent.id(), seal, deadline).await;
        applied.map_err(|error| error.to_string())?;
        self.send_changed().await?;
        let (usage, summaries) = self.summarize(seal, copy_time).await?;
        self.check_same_replica()?;
        let mut children = BTreeMap::new();
        for ImportReply { child, index, reply } in self.import(summaries).await? {
            match reply {
                ReshardReply::Imported(child_usage) => children.insert(child, (index, child_usage)),
                other => return Err(format!("group {child} has answered {other:?}")),
            };
        }
        assert_eq!(
            children.len(),
            self.children.len(),
            "a copy ends only when every child has its summary"
        );
        Ok(CopyReport { usage, children })
    }

    /// Returns the row that tells the children how long the copy has taken.
    fn copy_time(&self) -> MovedRow {
        let now = self.now();
        let nanos = now.0.saturating_sub(self.began.0);
        MovedRow::CopyTime(nanos / NANOS_PER_MS)
    }

    /// Returns the usage of the sealed parent, and the last import of each child.
    async fn summarize(
        &self,
        seal: u64,
        copy_time: MovedRow,
    ) -> Result<(GroupUsage, Vec<ChildImport>), String> {
        let ranges: Vec<SlotRange> = self.children.iter().map(|child| child.range).collect();
        let export = self.export(None, move |exporter| {
            let usage = exporter.usage()?;
            let mut imports = Vec::new();
            for range in ranges {
                let summary = exporter.summary(range, seal)?;
                let rows = vec![copy_time.clone()];
                imports.push(ChildImport { rows, summary: Some(summary) });
            }
            Ok((usage, imports))
        });
        export.await
    }

    /// Fails if the replica was removed or replaced during the copy, since it has then shown other rows.
    fn check_same_replica(&self) -> Result<(), String> {
        // This fails after the installation of a snapshot.
        self.parent.changed_rows().take(self.operation)?;
        match self.groups.group(self.parent.id()) {
            Some(present) if Arc::ptr_eq(&present, &self.parent) => Ok(()),
            _ => Err("its replica was removed".to_owned()),
        }
    }
}

/// Returns the smallest key after the rows of a page; `None` after the last page.
fn next_position(page: &PageRows) -> Option<Bytes> {
    if !page.more {
        return None;
    }
    let (last_key, _) = page.rows.last()?;
    Some([last_key, &[0][..]].concat().into())
}

/// Takes keys from the front of a queue and reads their rows, until a portion is full. Blocks the thread.
fn read_portion(
    parent: &StoredRows<'_>,
    keys: &mut VecDeque<Bytes>,
    rows_max: usize,
) -> Result<Rows, String> {
    let mut rows = Rows::new();
    let mut bytes = 0;
    while rows.len() < rows_max && bytes < PORTION_BYTES_MAX {
        let Some(key) = keys.pop_front() else { break };
        let row = parent.get(&key).map_err(|error| error.to_string())?;
        bytes += key.len() + row.as_ref().map_or(0, Bytes::len);
        rows.push((key, row));
    }
    Ok(rows)
}
