//! Scans a whole range, a portion at a time.
//!
//! Promises: all portions are of one view. Between two portions a stream holds only the rows that it
//! has read ahead, and gives them up if other scans need the memory. Relies on [`MergeScan`].

use std::sync::Arc;

use super::merge::{MergeScan, edge_of};
use super::start::{OpenScan, ScanOpener};
use super::{Item, Scan, ScanRequest, item};
use crate::error::{ErrorKind, ServiceError};
use crate::history::deadlines::Deadlines;
use crate::limits::{MEMORY_SMALL_BYTES, RESHARDED_PAUSE, SCAN_CHUNK_WAIT_MAX, SCAN_LIMIT_MAX};
use crate::memory::{MemoryBudget, Purpose, Reservation};
use crate::overload::{AdmissionControl, ReadKind, ReadPath, Requester, STREAM_WAIT_MAX};
use crate::query_context::QueryContext;
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::request::ReadMode;
use crate::session::Session;
use crate::{Context, Service};
use tetrarch_runtime::{Instant, boxed};

/// The most bytes of a portion; the rest waits in the cursors.
const PORTION_BYTES: usize = 256 * 1024;

/// The items of a portion, and their memory.
type Portion = (Vec<Item>, Reservation);

impl Service {
    /// Returns a whole scan as a stream, a portion at a time. Its total duration is not bounded,
    /// that of each portion is. The deadline of the context applies to the first one.
    ///
    /// # Errors
    ///
    /// When the first portion fails.
    #[boxed]
    pub async fn scan_stream(
        &self,
        name: &str,
        request: ScanRequest,
        context: Context,
    ) -> Result<ScanStream, ServiceError> {
        let (control, id) = (self.admission_control(), || self.namespace_id(name));
        let path = || self.scan_path(name, request.read, &context);
        let permit = control.admit_read(ReadKind::Page, id, path, &context).await?;
        let stream = self.read_view(true, &context, || self.begin_stream(name, &request, &context));
        permit.finish(stream.await, |it| it.ready.as_ref().map_or(0, |(_, memory)| memory.bytes()))
    }

    async fn begin_stream(
        &self,
        name: &str,
        request: &ScanRequest,
        context: &Context,
    ) -> Result<ScanStream, ServiceError> {
        self.coordinator.catch_up_with_session(|routes| routes.is_home(name), context).await?;
        loop {
            let namespace = self.query_context.namespace_groups(name, context.deadline).await?;
            let query_context = Arc::clone(&self.query_context);
            let scan = Scan { query_context: &query_context, namespace: &namespace, request };
            let opener = ScanOpener { service: self, scan: &scan, hint: usize::MAX, context };
            let OpenScan { merge, memory, view_ms } = opener.open(None).await?;
            let budget = self.memory().clone();
            let mut stream = ScanStream {
                query_context,
                namespace,
                merge,
                view_ms,
                request: request.clone(),
                edge: None,
                ready: None,
                budget,
                admission_control: self.admission_control().clone(),
                path: self.scan_path(name, ReadMode::Stale, context),
                requester: context.into(),
                memory,
            };
            let first = stream.take_items(context.deadline).await?;
            if stream.is_current(context.deadline).await? {
                stream.ready = Some(first);
                return Ok(stream);
            }
        }
    }
}

/// A scan that returns all items, portion by portion.
#[derive(Debug)]
pub struct ScanStream {
    query_context: Arc<QueryContext>,
    namespace: NamespaceGroups,
    merge: MergeScan,
    /// The wall time at which the view was chosen or renewed.
    view_ms: u64,
    request: ScanRequest,
    /// The row key at which the next portion begins, once there was a first one.
    edge: Option<bytes::Bytes>,
    ready: Option<Portion>,
    budget: MemoryBudget,
    admission_control: AdmissionControl,
    /// What the portions after the first one wait for.
    path: ReadPath,
    requester: Requester,
    /// The memory of the rows that were read ahead.
    memory: Reservation,
}

impl ScanStream {
    /// Returns the next items and their memory; no items at the end. The stream ends after an error.
    ///
    /// # Errors
    ///
    /// The errors of [`Service::scan`].
    #[boxed]
    pub async fn next(&mut self) -> Result<Portion, ServiceError> {
        if let Some(ready) = self.ready.take() {
            return Ok(ready);
        }
        let (control, id) = (self.admission_control.clone(), Some(self.namespace.id));
        let deadline = self.query_context.env.clock.now() + STREAM_WAIT_MAX;
        let (path, requester) = (self.path, Requester { deadline, ..self.requester });
        let permit = control.admit_read(ReadKind::Page, || id, || path, requester).await?;
        permit.finish(self.read_portion().await, |(_, memory)| memory.bytes())
    }

    async fn read_portion(&mut self) -> Result<Portion, ServiceError> {
        let deadline = self.query_context.env.clock.now() + SCAN_CHUNK_WAIT_MAX;
        let is_renewed =
            self.merge.has_view() && !self.namespace.recorded && !self.merge.has_all_pages();
        if is_renewed && self.scan().needs_renewal(&self.merge.view(), self.view_ms) {
            self.continue_in_present_groups(deadline).await?;
        }
        if !self.merge.is_finished() {
            self.scan().hold_view(&self.merge, self.requester.user);
        }
        let portion = loop {
            match self.take_items(deadline).await {
                // Only a scan without a history reads the present state of its groups.
                Err(ServiceError { kind: ErrorKind::Resharded, .. })
                    if self.query_context.env.clock.now() < deadline =>
                {
                    tokio::time::sleep(RESHARDED_PAUSE).await;
                    self.continue_in_present_groups(deadline).await?;
                }
                portion => break portion?,
            }
        };
        // The rows of a deleted namespace are purged while it is read: their end is not the end of
        // the scan.
        self.query_context.check_current(&self.namespace, self.merge.epoch(), deadline).await?;
        Ok(portion)
    }

    /// The index of each group.
    pub fn view(&self) -> Session {
        self.merge.cut().reach().into_iter().collect()
    }

    fn scan(&self) -> Scan<'_> {
        Scan {
            query_context: &self.query_context,
            namespace: &self.namespace,
            request: &self.request,
        }
    }

    /// Moves the scan of a namespace without a history towards the present.
    async fn continue_in_present_groups(&mut self, deadline: Instant) -> Result<(), ServiceError> {
        let namespace = self.query_context.namespace_groups(&self.namespace.name, deadline).await?;
        let is_same = namespace.id == self.namespace.id && !self.namespace.recorded;
        let edge = self.edge.clone().filter(|_| is_same).ok_or(ErrorKind::Resharded)?;
        self.namespace.groups = namespace.groups;
        self.namespace.tags = namespace.tags;
        self.view_ms = self.query_context.env.clock.wall_ms();
        let scan = self.scan();
        self.merge = if self.merge.has_view() {
            scan.continue_in(&scan.renew(self.merge.cut(), deadline).await?, edge, usize::MAX)
        } else {
            scan.continue_without_view(edge, usize::MAX)
        };
        self.memory.resize(0);
        Ok(())
    }

    async fn is_current(&self, deadline: Instant) -> Result<bool, ServiceError> {
        self.query_context.is_current(&self.namespace, self.merge.epoch(), deadline).await
    }

    async fn take_items(&mut self, deadline: Instant) -> Result<Portion, ServiceError> {
        let bytes = self.merge.bytes_max(SCAN_LIMIT_MAX, PORTION_BYTES);
        if !self.merge.has_all_pages() && !self.memory.try_grow_to(bytes) {
            // A holder must not wait for more.
            self.merge.forget_buffered();
            self.memory.resize(0);
            let wait = deadline.since(self.query_context.env.clock.now()) / 2;
            self.memory = self.budget.reserve_for(Purpose::Scan, bytes, wait).await?;
        }
        let taken = self.merge.take(SCAN_LIMIT_MAX, PORTION_BYTES, deadline).await;
        let taken = taken.map_err(|error| self.scan().read_error(error))?;
        self.edge =
            taken.last().and_then(|last| edge_of(last, self.request.reverse)).or(self.edge.take());
        let portion = self.memory.split_exactly(taken.iter().map(|it| it.item.bytes()).sum());
        self.memory.resize(self.merge.buffered_bytes());
        // The client may take long to ask for the next portion.
        if self.memory.bytes() > MEMORY_SMALL_BYTES && self.budget.is_crowded_by(&[Purpose::Scan]) {
            self.merge.forget_buffered();
            self.memory.resize(0);
        }
        let items = taken.into_iter().map(|merged| item(merged, self.namespace.tags));
        let mut items: Vec<Item> = items.collect::<Result<_, _>>()?;
        if self.request.deadlines {
            let (query_context, view) = (&*self.query_context, &self.merge.cut().reach());
            let deadlines =
                Deadlines { query_context, namespace: &self.namespace, view, until: deadline };
            Box::pin(deadlines.add_to(&mut items)).await?;
        }
        Ok((items, portion))
    }
}
