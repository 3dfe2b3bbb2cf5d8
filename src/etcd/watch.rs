//! The service `Watch`: one stream with any number of watches.
//!
//! Promises: creations are answered in their order, and before their events. A revision is split only for a watch that
//! asks for fragments. The end of the requests ends no watch. The newest permissions decide before a watch is refused.
//!
//! Each stream has a task, since the body of a client that does not read is not polled: it could neither give memory
//! back nor end.

mod outbox;

use std::collections::BTreeMap;
use std::time::Duration;

use axum::response::Response;
use futures_util::future::OptionFuture;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::call::{Call, allows, header};
use crate::convert;
use crate::failure::Failure;
use crate::limits::{TIMEOUT_MAX, WATCH_KEY_BYTES_MAX};
use crate::protocol::Incoming;
use crate::store::limits::ETCD_READ_BYTES_MAX;
use crate::store::{
    Delivery, EtcdError, EtcdNamespace, EtcdWatches, LargeDelivery, Progress, WatchEnd, WatchSpec,
};
use outbox::{Outbox, SizedDelivery, resumable};
use tetrarch_etcd_client::Code;
use tetrarch_etcd_client::messages::{self, WatchCreateRequest, WatchRequest, WatchResponse};
use tetrarch_http::OtherAudit;
use tetrarch_model::etcd::{Refusal, Span};
use tetrarch_placement::Right;
use tetrarch_runtime::CollectBTree;
use tetrarch_service::{Context, Service};

/// The id in a response that belongs to no watch, or to all.
const NO_WATCH: i64 = -1;

/// What a watch has asked for, beyond its events.
#[derive(Clone, Copy, Debug)]
struct Options {
    has_progress: bool,
    has_fragments: bool,
    /// Whether it has got events since the last time for progress.
    was_active: bool,
}

/// The watches of a stream, and the responses that are not sent yet.
struct WatchStream {
    service: Service,
    namespace: EtcdNamespace,
    /// The client, with all permissions that its watches rely on.
    admitted: watch::Sender<Context>,
    audit: OtherAudit,
    watches: EtcdWatches,
    options: BTreeMap<i64, Options>,
    next_id: i64,
    /// The bytes after which a fragment of a revision ends.
    fragment_bytes: usize,
    outbox: Outbox,
}

pub(crate) async fn watch(call: &mut Call<'_>) -> Result<Response, Failure> {
    let requires_leader = call.requires_leader();
    let namespace = call.admit().await.map_err(|failure| failure.of_stream(requires_leader))?;
    let requests = call.messages().await?;
    let (service, options) = (call.service(), &call.listener.options);
    let (outbox, mut batches) = Outbox::new(call.protocol, service.watch_memory().clone());
    let stream = WatchStream {
        service: service.clone(),
        watches: EtcdWatches::new(namespace.clone()),
        namespace,
        admitted: watch::Sender::new(call.context()),
        audit: call.request.audit(),
        options: BTreeMap::new(),
        next_id: 0,
        fragment_bytes: options.request_bytes_max,
        outbox,
    };
    let ended = ended(service.clone(), stream.admitted.subscribe());
    let ((mut report, failure), progress_every) = (oneshot::channel(), options.progress_every);
    service.env().tasks.spawn("etcd watch", async move {
        let failure = tokio::select! {
            biased;
            () = report.closed() => return,
            failure = ended => failure,
            Err(failure) = stream.run(requests, progress_every) => failure.of_stream(requires_leader),
        };
        drop(report.send(failure));
    });
    Ok(call.stream_encoded(async_stream::stream! {
        while let Some(batch) = batches.recv().await {
            // The tasks of the other streams run first, so that one write to the socket has all their events.
            tokio::task::yield_now().await;
            for chunk in batch {
                yield Ok(chunk);
            }
        }
        yield Err(failure.await.unwrap_or_else(|_| WatchEnd::Stopping.into()));
    }))
}

/// Waits until a stream must end: the node stops, or the client has lost a right.
async fn ended(service: Service, mut admitted: watch::Receiver<Context>) -> Failure {
    loop {
        let admission = admitted.borrow_and_update().admission.clone();
        tokio::select! {
            biased;
            () = service.env().tasks.waits_ended() => return WatchEnd::Stopping.into(),
            () = service.admission_ended(admission.clone()) => {
                let lost = service.check_admission(&admission).err();
                // The client learns of its new rights when it watches again.
                return lost.map_or_else(|| WatchEnd::Stopping.into(), Failure::from).of_stream(false);
            }
            Ok(()) = admitted.changed() => {}
        }
    }
}

impl WatchStream {
    async fn run(
        mut self,
        requests: Incoming<WatchRequest>,
        progress_every: Duration,
    ) -> Result<!, Failure> {
        let mut requests = Some(requests);
        let mut ticks = interval_at(Instant::now() + progress_every, progress_every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let (mut due, mut is_common) = (Progress::new(), false);
            tokio::select! {
                Some(request) = OptionFuture::from(requests.as_mut().map(Incoming::next)) => match request? {
                    None => requests = None,
                    Some(request) => {
                        due = Box::pin(self.handle(request)).await?;
                        is_common = !self.namespace.is_partitioned();
                    }
                },
                ids = self.watches.ready() => for id in ids {
                    self.deliver(id, u64::MAX).await?;
                },
                _ = ticks.tick() => due = self.periodic_progress(),
            }
            for (id, revision) in &due {
                while self.deliver(*id, *revision).await? {}
            }
            self.report(due, is_common);
            self.outbox.flush().await;
        }
    }

    fn context(&self) -> Context {
        let deadline = self.service.env().clock.now() + TIMEOUT_MAX;
        Context { deadline, ..self.admitted.borrow().clone() }
    }

    fn push(&mut self, revision: u64, response: WatchResponse) {
        let header = header(&self.service, &self.namespace, revision);
        self.outbox.push(&WatchResponse { header, ..response });
    }

    /// Returns whether the client may watch these keys, which it may have been allowed since the stream began.
    async fn may_watch(&self, span: &Span) -> bool {
        let is_allowed =
            || allows(&self.admitted.borrow().access, Right::Watch, self.namespace.name(), span);
        if !is_allowed() {
            self.admitted.send_replace(self.service.with_newest_rights(self.context()).await);
        }
        is_allowed()
    }

    /// Handles a request; returns the progress that it asks for.
    async fn handle(&mut self, request: WatchRequest) -> Result<Progress, Failure> {
        if let Some(request) = request.create_request {
            if let Err(cancel_reason) = self.create(request).await? {
                let revision = self.watches.revision(&self.context()).await?;
                let refusal = WatchResponse {
                    created: true,
                    canceled: true,
                    cancel_reason,
                    ..Default::default()
                };
                self.push(revision, WatchResponse { watch_id: NO_WATCH, ..refusal });
            }
        } else if let Some(messages::WatchCancelRequest { watch_id }) = request.cancel_request {
            if let Some(revision) = self.watches.cancel(watch_id) {
                self.options.remove(&watch_id);
                self.push(
                    revision,
                    WatchResponse { watch_id, canceled: true, ..Default::default() },
                );
            }
        } else if request.progress_request.is_some() {
            self.watches.catch_up(&self.context()).await?;
            return Ok(self.watches.progress());
        }
        Ok(Progress::new())
    }

    /// Creates a watch; the inner error is the reason of a refusal.
    async fn create(&mut self, request: WatchCreateRequest) -> Result<Result<(), String>, Failure> {
        let key = if request.key.is_empty() { messages::NO_END } else { request.key };
        let span = Span::new(key, request.range_end);
        let is_allowed = self.may_watch(&span).await;
        self.audit.streamed(Right::Watch, &span, is_allowed);
        let refusal = match request.watch_id {
            _ if !is_allowed => {
                "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
            }
            _ if request.start_revision < 0 => {
                "etcdserver: mvcc: required revision has been compacted"
            }
            _ if span.from.len().max(span.to.as_ref().map_or(0, |to| to.len()))
                > WATCH_KEY_BYTES_MAX =>
            {
                "etcdserver: the key is longer than any stored key can be"
            }
            _ if span.is_empty() => "mvcc: watcher range is empty",
            id if id != 0 && self.watches.has(id) => {
                "mvcc: duplicate watch ID provided on the WatchStream"
            }
            _ => "",
        };
        if !refusal.is_empty() {
            return Ok(Err(refusal.to_owned()));
        }
        let mut watch_id = request.watch_id;
        if watch_id == 0 {
            watch_id = (self.next_id..).find(|id| !self.watches.has(*id)).unwrap_or_default();
        }
        let spec = WatchSpec {
            span,
            start: convert::positive(request.start_revision),
            has_previous: request.prev_kv,
            skips_puts: request.filters.contains(&0),
            skips_deletes: request.filters.contains(&1),
        };
        let revision = match self.watches.create(watch_id, spec, &self.context()).await {
            Ok(revision) => revision,
            Err(EtcdError::Refused(refusal @ Refusal::SeveralPartitions)) => {
                return Ok(Err(refusal.to_string()));
            }
            Err(error) => {
                // The other watches of the stream go on at a node that has too many.
                let failure = Failure::from(error);
                let is_refusal = failure.status.code == Code::RESOURCE_EXHAUSTED;
                return if is_refusal {
                    Ok(Err(failure.detail.unwrap_or(failure.status.message)))
                } else {
                    Err(failure)
                };
            }
        };
        if request.watch_id == 0 {
            self.next_id = watch_id + 1;
        }
        let options = Options {
            has_progress: request.progress_notify,
            has_fragments: request.fragment,
            was_active: false,
        };
        self.options.insert(watch_id, options);
        self.push(revision, WatchResponse { watch_id, created: true, ..Default::default() });
        Ok(Ok(()))
    }

    /// Adds the next responses of a watch, without events after `until`. Returns whether it may have more.
    async fn deliver(&mut self, watch_id: i64, until: u64) -> Result<bool, Failure> {
        let delivery = self.watches.deliver(watch_id, until, &self.context()).await;
        match delivery.map_err(resumable)? {
            None => return Ok(false),
            Some(Delivery::End(end)) => return Err(end.into()),
            Some(Delivery::Events(_, events)) if events.is_empty() => {}
            Some(Delivery::Events(revision, events)) => {
                self.options.entry(watch_id).and_modify(|options| options.was_active = true);
                let events = events.into_iter().map(convert::event).collect();
                self.push(revision, WatchResponse { watch_id, events, ..Default::default() });
            }
            Some(Delivery::Large(large)) => Box::pin(self.deliver_large(watch_id, large)).await?,
            Some(Delivery::Compacted(compacted)) => self.end_watch(watch_id, compacted, ""),
        }
        self.outbox.flush_if_full().await;
        Ok(true)
    }

    async fn deliver_large(
        &mut self,
        watch_id: i64,
        large: Box<LargeDelivery>,
    ) -> Result<(), Failure> {
        let has_fragments = self.options.get(&watch_id).is_some_and(|it| it.has_fragments);
        let bytes_max = if has_fragments { self.fragment_bytes } else { usize::MAX };
        let header = header(&self.service, &self.namespace, large.revision());
        match SizedDelivery::of(large, bytes_max, self.context()).await {
            Err(EtcdError::Refused(Refusal::Compacted(compacted))) => {
                self.end_watch(watch_id, compacted, "");
            }
            Err(error) => return Err(resumable(error)),
            Ok(sized) if sized.longest().is_none() => {}
            Ok(sized) if sized.longest() > Some(ETCD_READ_BYTES_MAX) => {
                let reason =
                    "etcdserver: a revision exceeds the 2 GiB of a message: watch with `fragment`";
                self.end_watch(watch_id, 0, reason);
            }
            Ok(sized) => {
                self.options.entry(watch_id).and_modify(|options| options.was_active = true);
                let head = WatchResponse { header, watch_id, ..Default::default() };
                self.outbox.send_large(head, sized).await?;
            }
        }
        Ok(())
    }

    /// Ends a watch that cannot get its next events: they are compacted, or there is another reason.
    fn end_watch(&mut self, watch_id: i64, compacted: u64, reason: &str) {
        self.watches.cancel(watch_id);
        self.options.remove(&watch_id);
        let (compact_revision, cancel_reason) = (compacted.cast_signed(), reason.to_owned());
        let canceled = WatchResponse { watch_id, canceled: true, ..Default::default() };
        self.push(0, WatchResponse { compact_revision, cancel_reason, ..canceled });
    }

    /// Returns the progress of the watches that ask for it, and were idle since the last time.
    fn periodic_progress(&mut self) -> Progress {
        let mut due = self.watches.progress();
        due.retain(|id, _| {
            self.options.get(id).is_some_and(|it| it.has_progress && !it.was_active)
        });
        self.options.values_mut().for_each(|options| options.was_active = false);
        due
    }

    /// Reports progress: for each watch, or once for all. The Go client applies a common report to every watch of the
    /// stream, so there is none while one has not reached its start.
    fn report(&mut self, mut due: Progress, is_common: bool) {
        due.retain(|id, _| self.watches.has(*id));
        if is_common {
            let revision = due.values().min().filter(|_| due.len() == self.watches.count());
            due = revision.map(|revision| (NO_WATCH, *revision)).into_iter().collect_btree();
        }
        for (watch_id, revision) in due {
            self.push(revision, WatchResponse { watch_id, ..Default::default() });
        }
    }
}
