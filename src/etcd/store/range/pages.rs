//! Reads the pages of one request.
//!
//! Promises: the first query of a partition fixes its revision, and later ones are of replicas that have it, whichever
//! node or group serves them. No memory is reserved for a page while that first query waits for a quorum.

use crate::store::limits::{ETCD_READ_QUEUE_WAIT_MAX, ETCD_SERIALIZABLE_WAIT_MAX, ETCD_STEP_MAX};
use crate::store::query::Freshness;
use crate::store::{EtcdError, EtcdNamespace};
use tetrarch_model::etcd::{Answer, KeyValue, KeysQuery, Partition, Wanted};
use tetrarch_model::limits::{ETCD_PAGE_BYTES, ETCD_REQUEST_BYTES_MAX};
use tetrarch_model::{NamespaceId, Slot};
use tetrarch_service::Context;
use tetrarch_service::ReadMode;
use tetrarch_service::memory::{MemoryBudget, Purpose, Reservation};
use tetrarch_service::overload::{ReadKind, ReadPath, Requester, count_cost};

/// The bytes of the longest page.
const PAGE_BYTES_MAX: usize = ETCD_PAGE_BYTES + ETCD_REQUEST_BYTES_MAX;

/// A page, with its memory unless it is of one key.
pub(super) type Page = (Answer, Option<Reservation>);

fn bytes_of(read: &(Answer, Freshness)) -> usize {
    read.0.keys.iter().map(KeyValue::bytes).sum::<usize>() + count_cost(read.0.counted)
}

/// The state in which a request has first seen a partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Snapshot {
    slot: Slot,
    pub(super) state: Partition,
    freshness: Freshness,
}

/// The source of the pages of one request.
#[derive(Debug)]
pub(super) struct Pages {
    pub(super) namespace: EtcdNamespace,
    pub(super) context: Context,
    is_serializable: bool,
    snapshots: Vec<Snapshot>,
}

impl Pages {
    pub(super) const fn new(
        namespace: EtcdNamespace,
        is_serializable: bool,
        context: Context,
    ) -> Self {
        Self { namespace, context, is_serializable, snapshots: Vec::new() }
    }

    pub(super) fn budget(&self) -> &MemoryBudget {
        self.namespace.service.memory()
    }

    pub(super) async fn reserve(
        &self,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<Reservation, EtcdError> {
        Ok(self.budget().reserve_for(purpose, bytes, ETCD_READ_QUEUE_WAIT_MAX).await?)
    }

    pub(super) fn forget_revisions(&mut self) {
        self.snapshots.clear();
    }

    /// Returns the context of a further query: a long read may take longer than the timeout of a request.
    pub(super) fn next_context(&self) -> Context {
        let deadline = self.namespace.service.env().clock.now() + ETCD_STEP_MAX;
        Context { deadline, ..self.context.clone() }
    }

    fn queued_for(&self) -> Option<NamespaceId> {
        (!self.context.skips_queue).then_some(self.namespace.id)
    }

    /// Returns what a query waits for.
    fn read_path(&self, slot: Slot, freshness: Freshness) -> ReadPath {
        let coordinator = &self.namespace.service.coordinator;
        let group = coordinator.routing_table().and_then(|routes| routes.group(slot));
        let (group, index, read) = match (freshness, group) {
            (Freshness::AtLeast(group, index), _) => (group, index, ReadMode::Stale),
            (Freshness::Linearizable, Some(group)) => (group, 0, ReadMode::Linearizable),
            (Freshness::Any, Some(group)) => (group, 0, ReadMode::Stale),
            // The read waits for the catalog.
            (Freshness::Linearizable | Freshness::Any, None) => return ReadPath::Network,
        };
        coordinator.read_path([(group, index)], read)
    }

    fn known(&self, slot: Slot) -> Option<Snapshot> {
        self.snapshots.iter().find(|it| it.slot == slot).copied()
    }

    /// Executes the first query of a partition.
    async fn begin(
        &mut self,
        slot: Slot,
        wanted: &Wanted,
    ) -> Result<(Snapshot, Answer), EtcdError> {
        let namespace = &self.namespace;
        let mut context =
            if self.snapshots.is_empty() { self.context.clone() } else { self.next_context() };
        let freshness = if self.is_serializable {
            namespace.serializable(slot)
        } else {
            Freshness::Linearizable
        };
        if let Freshness::AtLeast(group, _) = freshness
            && namespace.service.coordinator.groups.watch_leader(group).is_some()
        {
            let soon = namespace.service.env().clock.now() + ETCD_SERIALIZABLE_WAIT_MAX;
            context.deadline = context.deadline.min(soon);
        }
        let id = || self.queued_for().filter(|_| matches!(wanted, Wanted::Keys(_)));
        let control = namespace.service.admission_control();
        let path = || self.read_path(slot, freshness);
        let permit = control.admit_read(ReadKind::Key, id, path, &context).await?;
        let (answer, freshness) =
            permit.finish(namespace.read(slot, wanted, freshness, &context).await, bytes_of)?;
        let snapshot = Snapshot { slot, state: answer.state, freshness };
        self.snapshots.push(snapshot);
        Ok((snapshot, answer))
    }

    pub(super) async fn snapshot(&mut self, slot: Slot) -> Result<Snapshot, EtcdError> {
        match self.known(slot) {
            Some(snapshot) => Ok(snapshot),
            None => Ok(Box::pin(self.begin(slot, &Wanted::State)).await?.0),
        }
    }

    /// Returns a page of a span within one partition. The revision 0 is that of the snapshot.
    pub(super) async fn page(&mut self, query: KeysQuery) -> Result<Page, EtcdError> {
        let slot = self.namespace.slot_of(&query.span.from);
        if query.span.is_single() && self.known(slot).is_none() {
            return Ok((self.begin(slot, &Wanted::Keys(query)).await?.1, None));
        }
        let snapshot = self.snapshot(slot).await?;
        let revision = snapshot.state.readable(query.revision)?;
        Box::pin(self.page_after(snapshot, KeysQuery { revision, ..query })).await
    }

    /// Returns a page from a replica that has a snapshot. The revision 0 is the newest one of that replica.
    pub(super) async fn page_after(
        &self,
        snapshot: Snapshot,
        query: KeysQuery,
    ) -> Result<Page, EtcdError> {
        let (service, id) = (&self.namespace.service, || self.queued_for());
        let deadline = service.env().clock.now() + ETCD_READ_QUEUE_WAIT_MAX;
        let requester = Requester { deadline, ..Requester::from(&self.context) };
        let kind = if query.span.is_single() { ReadKind::Key } else { ReadKind::Page };
        let path = || self.read_path(snapshot.slot, snapshot.freshness);
        let permit = service.admission_control().admit_read(kind, id, path, requester).await?;
        let memory = match query.span.is_single() {
            true => None,
            false => Some(self.reserve(Purpose::Scan, PAGE_BYTES_MAX).await?),
        };
        let (wanted, context) =
            (Wanted::Keys(KeysQuery { is_continued: true, ..query }), self.next_context());
        let read = self.namespace.read(snapshot.slot, &wanted, snapshot.freshness, &context);
        Ok((permit.finish(read.await, bytes_of)?.0, memory))
    }
}
