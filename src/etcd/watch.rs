//! The service `Watch`: one stream with any number of watches.
//!
//! Promises: creations are answered in their order, and before their events. A revision is split only for a watch that
//! asks for fragments. The end of the requests ends no watch.

use std::collections::BTreeMap;

use axum::response::Response;
use futures_util::{FutureExt, Stream, TryStreamExt};
use prost::Message;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use tetrarch_etcd_client::messages::{WatchCreateRequest, WatchRequest, WatchResponse};
use tetrarch_etcd_client::{Code, messages};
use tetrarch_http::OtherAudit;
use tetrarch_model::etcd::{Event, Refusal, Span};
use tetrarch_placement::Right;
use tetrarch_service::etcd::{
    Delivery, EtcdError, EtcdNamespace, EtcdWatches, Progress, WatchEnd, WatchSpec,
};
use tetrarch_service::{Context, Service};

use crate::call::{Call, allows, header};
use crate::convert;
use crate::failure::Failure;
use crate::limits::{TIMEOUT_MAX, WATCH_FRAGMENT_BYTES, WATCH_KEY_BYTES_MAX, WATCH_SEND_BYTES};
use crate::protocol::Incoming;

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
    admitted: Context,
    audit: OtherAudit,
    watches: EtcdWatches,
    options: BTreeMap<i64, Options>,
    next_id: i64,
    responses: Vec<WatchResponse>,
    bytes: usize,
}

/// What a stream does next.
enum Work {
    Request(Option<WatchRequest>),
    Deliver(Vec<i64>),
    PeriodicProgress,
}

pub(crate) async fn watch(call: &mut Call<'_>) -> Result<Response, Failure> {
    let requires_leader = call.requires_leader();
    let namespace = call.admit().await.map_err(|failure| failure.of_stream(requires_leader))?;
    let requests = call.messages().await?;
    let stream = WatchStream {
        service: call.service().clone(),
        watches: EtcdWatches::new(namespace.clone()),
        namespace,
        admitted: call.context(),
        audit: call.request.audit(),
        options: BTreeMap::new(),
        next_id: 0,
        responses: Vec::new(),
        bytes: 0,
    };
    let responses = stream.run(requests, call.listener.options.progress_every);
    let responses = responses.map_err(move |failure| failure.of_stream(requires_leader));
    Ok(call.protocol.stream(responses, call.service().memory().clone()))
}

impl WatchStream {
    fn run(
        mut self,
        requests: Incoming<WatchRequest>,
        progress_every: std::time::Duration,
    ) -> impl Stream<Item = Result<Vec<WatchResponse>, Failure>> {
        async_stream::try_stream! {
            let (mut requests, mut ended) = (Some(requests), self.ended().boxed());
            let mut ticks = interval_at(Instant::now() + progress_every, progress_every);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                let request = futures_util::future::OptionFuture::from(requests.as_mut().map(Incoming::next));
                let work = tokio::select! {
                    failure = &mut ended => Err(failure),
                    Some(request) = request => request.map(Work::Request),
                    ids = self.watches.ready() => Ok(Work::Deliver(ids.into_iter().collect())),
                    _ = ticks.tick() => Ok(Work::PeriodicProgress),
                };
                let (mut due, mut is_common) = (Progress::new(), false);
                match work? {
                    Work::Request(None) => requests = None,
                    Work::Request(Some(request)) => {
                        due = Box::pin(self.handle(request)).await?;
                        is_common = !self.namespace.is_partitioned();
                    }
                    Work::PeriodicProgress => due = self.periodic_progress(),
                    Work::Deliver(ids) => for id in ids {
                        self.deliver(id, u64::MAX).await?;
                        if self.bytes >= WATCH_SEND_BYTES {
                            yield self.take();
                        }
                    },
                }
                for (id, revision) in &due {
                    while self.deliver(*id, *revision).await? {
                        if self.bytes >= WATCH_SEND_BYTES {
                            yield self.take();
                        }
                    }
                }
                self.report(due, is_common);
                if !self.responses.is_empty() {
                    yield self.take();
                }
            }
        }
    }

    /// Waits until the stream must end: the node stops, or the client has lost a right.
    fn ended(&self) -> impl Future<Output = Failure> + Send + use<> {
        let (service, admission) = (self.service.clone(), self.admitted.admission.clone());
        async move {
            tokio::select! {
                () = service.env().tasks.waits_ended() => WatchEnd::Stopping.into(),
                () = service.admission_ended(admission.clone()) => {
                    service.check_admission(&admission).err().map_or_else(|| WatchEnd::Stopping.into(), Failure::from)
                        // The client learns of its new rights when it watches again.
                        .of_stream(false)
                }
            }
        }
    }

    fn context(&self) -> Context {
        Context { deadline: self.service.env().clock.now() + TIMEOUT_MAX, ..self.admitted.clone() }
    }

    fn push(&mut self, revision: u64, response: WatchResponse) {
        self.bytes += response.encoded_len();
        self.responses.push(WatchResponse {
            header: header(&self.service, &self.namespace, revision),
            ..response
        });
    }

    fn take(&mut self) -> Vec<WatchResponse> {
        self.bytes = 0;
        std::mem::take(&mut self.responses)
    }

    /// Handles a request; returns the progress that it asks for.
    async fn handle(&mut self, request: WatchRequest) -> Result<Progress, Failure> {
        if let Some(request) = request.create_request {
            if let Err(cancel_reason) = self.create(request).await? {
                let revision = self.namespace.revision(&self.context()).await?;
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
        let is_allowed = allows(&self.admitted.access, Right::Watch, self.namespace.name(), &span);
        self.audit.streamed(Right::Watch, &span.from, is_allowed);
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
        // A client gives up a watch after any other code.
        let resumable = |error| {
            Failure::new(Code::UNAVAILABLE, format!("the events cannot be read now: {error}"))
        };
        match delivery.map_err(resumable)? {
            None => return Ok(false),
            Some(Delivery::End(end)) => return Err(end.into()),
            Some(Delivery::Events(revision, events)) => {
                self.push_events(watch_id, revision, events);
            }
            Some(Delivery::Compacted(compacted)) => {
                self.options.remove(&watch_id);
                let compact_revision = compacted.cast_signed();
                self.push(
                    0,
                    WatchResponse {
                        watch_id,
                        canceled: true,
                        compact_revision,
                        ..Default::default()
                    },
                );
            }
        }
        Ok(true)
    }

    fn push_events(&mut self, watch_id: i64, revision: u64, all: Vec<Event>) {
        let Some(options) = self.options.get_mut(&watch_id).filter(|_| !all.is_empty()) else {
            return;
        };
        options.was_active = true;
        let bytes_max = if options.has_fragments { WATCH_FRAGMENT_BYTES } else { usize::MAX };
        let (mut events, mut bytes) = (Vec::with_capacity(all.len()), 0);
        for event in all {
            if !events.is_empty() && bytes + event.bytes() > bytes_max {
                let events = std::mem::take(&mut events);
                self.push(
                    revision,
                    WatchResponse { watch_id, events, fragment: true, ..Default::default() },
                );
                bytes = 0;
            }
            bytes += event.bytes();
            events.push(convert::event(event));
        }
        self.push(revision, WatchResponse { watch_id, events, ..Default::default() });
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
            due = revision.map(|revision| (NO_WATCH, *revision)).into_iter().collect();
        }
        for (watch_id, revision) in due {
            self.push(revision, WatchResponse { watch_id, ..Default::default() });
        }
    }
}
