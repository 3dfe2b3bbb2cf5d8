//! Admission control for reads.
//!
//! The size of a result is known only afterwards. So a read costs the average of the last results of its kind in its
//! namespace, and is queued only if that is large, or under backpressure.
//!
//! Promises: a read shares its window only with reads that wait for the same thing, so that a slow link or quorum
//! delays no read that the local replica can serve.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use tetrarch_model::{GroupId, NamespaceId, NodeId};
use tetrarch_runtime::planted::{self, Bug};

use super::limits::{
    AVERAGE_READS, COUNTED_KEY_COST, FIRST_PAGE_BYTES, LARGE_READ_BYTES, NAMESPACES_KEPT_MAX,
};
use super::{AdmissionControl, Permit, Requester, Resource, Sample};
use crate::limits::SCAN_PAGE_BYTES_MAX;
use crate::{Coordinator, ReadMode, ServiceError};

/// What a read returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// One key.
    Key,
    /// A page of keys.
    Page,
}

/// What a read waits for besides the CPU of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadPath {
    /// Nothing: this node has all that it needs.
    Local,
    /// The leader of one group, or its quorum.
    Leader(NodeId),
    /// Several nodes, or one that is not known.
    Network,
}

impl Coordinator {
    /// Returns the path of a read of some groups, each with the index that its replica must have applied.
    pub fn read_path(
        &self,
        groups: impl IntoIterator<Item = (GroupId, u64)>,
        read: ReadMode,
    ) -> ReadPath {
        let remote =
            groups.into_iter().filter(|(group, index)| !self.serves_locally(*group, *index, read));
        let paths = remote.map(|(group, _)| {
            self.leaders.known(group).map_or(ReadPath::Network, ReadPath::Leader)
        });
        let common = paths.reduce(|one, other| if one == other { one } else { ReadPath::Network });
        common.unwrap_or(ReadPath::Local)
    }

    fn serves_locally(&self, group: GroupId, index: u64, read: ReadMode) -> bool {
        let is_fresh_enough = match read {
            ReadMode::Linearizable => false,
            ReadMode::Stale | ReadMode::Session => true,
            ReadMode::Bounded(bound) => {
                self.groups.staleness(group).is_some_and(|age| age <= bound)
            }
        };
        is_fresh_enough
            && self.groups.hosts(group)
            && *self.groups.applied_watch(group).borrow() >= index
    }
}

/// Returns as how many bytes a count of keys is charged.
pub fn count_cost(keys: u64) -> usize {
    usize::try_from(keys)
        .unwrap_or(usize::MAX)
        .saturating_mul(COUNTED_KEY_COST)
        .min(SCAN_PAGE_BYTES_MAX)
}

/// The average sizes of results.
#[derive(Debug, Default)]
pub(super) struct ResultSizes {
    /// Only the namespaces whose values are large.
    keys: Mutex<BTreeMap<NamespaceId, usize>>,
    /// Whether there are any, so that other reads of keys take no lock.
    has_keys: AtomicBool,
    pages: Mutex<BTreeMap<NamespaceId, usize>>,
}

impl ResultSizes {
    fn may_be_large(&self, kind: ReadKind) -> bool {
        kind == ReadKind::Page || self.has_keys.load(Ordering::Relaxed)
    }

    fn expected(&self, kind: ReadKind, namespace: NamespaceId) -> usize {
        match kind {
            ReadKind::Key => self.keys.lock().get(&namespace).copied().unwrap_or(0),
            ReadKind::Page => {
                self.pages.lock().get(&namespace).copied().unwrap_or(FIRST_PAGE_BYTES)
            }
        }
    }

    /// Records the size of a result. A failed read has none, but ends the assumption about the first page.
    fn record(&self, kind: ReadKind, namespace: NamespaceId, bytes: Option<usize>) {
        let mut all = if kind == ReadKind::Key { self.keys.lock() } else { self.pages.lock() };
        if all.len() >= NAMESPACES_KEPT_MAX && !all.contains_key(&namespace) {
            all.pop_first();
        }
        let average = all.entry(namespace).or_insert(bytes.unwrap_or(0));
        *average = (*average * (AVERAGE_READS - 1) + bytes.unwrap_or(*average)) / AVERAGE_READS;
        if kind == ReadKind::Key {
            if *average < LARGE_READ_BYTES {
                all.remove(&namespace);
            }
            self.has_keys.store(!all.is_empty(), Ordering::Relaxed);
        }
    }
}

/// An admitted read. `F` looks up its namespace, which most reads of keys do not need.
#[derive(Debug)]
pub struct ReadPermit<'a, F> {
    sizes: &'a ResultSizes,
    kind: ReadKind,
    namespace: F,
    /// Boxed, because every read would be larger by it.
    permit: Option<Box<Permit<'a>>>,
}

impl AdmissionControl {
    /// Waits until a read may begin. `path` is called only for one that is queued. Cancel-safe.
    pub async fn admit_read<F: Fn() -> Option<NamespaceId>>(
        &self,
        kind: ReadKind,
        namespace: F,
        path: impl FnOnce() -> ReadPath,
        requester: impl Into<Requester>,
    ) -> Result<ReadPermit<'_, F>, ServiceError> {
        let (sizes, mut permit) = (&self.0.result_sizes, None);
        let queues_all = self.0.backpressure.is_active();
        if (queues_all || sizes.may_be_large(kind))
            && let Some(id) = namespace()
            && let bytes = sizes.expected(kind, id)
            && (queues_all || bytes >= LARGE_READ_BYTES)
        {
            let path =
                if planted::active(Bug::ReadsShareOneWindow) { ReadPath::Network } else { path() };
            let admitted = self.admit(Resource::Reads(path), id, bytes, requester.into());
            // Boxed, because most reads are not queued.
            permit = Some(Box::new(Box::pin(admitted).await?));
            // A read that never waits would hide its queue in the scheduler.
            tokio::task::yield_now().await;
        }
        Ok(ReadPermit { sizes, kind, namespace, permit })
    }
}

impl<F: Fn() -> Option<NamespaceId>> ReadPermit<'_, F> {
    /// Records the size of a result, and returns that result.
    pub fn finish<T, E>(
        self,
        result: Result<T, E>,
        bytes_of: impl Fn(&T) -> usize,
    ) -> Result<T, E> {
        let (Self { sizes, kind, namespace, permit }, bytes) =
            (self, result.as_ref().ok().map(bytes_of));
        if let Some(permit) = permit {
            permit.finish(Sample::of(&result));
        }
        if (bytes >= Some(LARGE_READ_BYTES) || sizes.may_be_large(kind))
            && let Some(id) = namespace()
        {
            sizes.record(kind, id, bytes);
        }
        result
    }
}
