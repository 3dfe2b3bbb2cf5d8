//! The receiving end of a stream: reads one namespace's operations from one source, while a link
//! leads here.
//!
//! Promises: a stream that ends for any reason is opened again after a pause, from what is flushed
//! here. A link with scheduled hours carries data only within them. Relies on its task being
//! cancelled when the link is removed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::SemaphorePermit;
use tokio::time::sleep;

use super::message::{SourceMessage, StreamOptions, Subscribe, SubscriberMessage};
use super::metrics::Kind;
use super::namespace_sync::{IntakeResult, NamespaceSync};
use super::peer_budget::PeerBudget;
use super::rate_limit::{LinkSchedule, hours, time_of};
use super::row_sync::{self, SyncAborted};
use super::rpc_channels::{CONVERGE_STREAM, REPLICA_STATE};
use super::source::cost;
use super::timers::StreamTimers;
use crate::decode_op;
use crate::shard::types::ShardStopped;
use crate::stream::limits::{
    CONVERGENCE_CALL_MAX, LINK_HOURS_CHECK_EVERY, STATE_SYNC_STALL_MAX, STREAM_MESSAGE_BYTES,
    STREAM_RETRY_MAX, STREAM_RETRY_MIN, STREAM_SILENCE_MAX, STREAM_WINDOW_BYTES,
};
use tetrarch_model::codec::CodecError;
use tetrarch_model::eventual::{Actor, Op};
use tetrarch_peer::{PeerError, PeerStream, Transport};
use tetrarch_placement::LinkMode;
use tetrarch_placement::links::{Link, LinkScope};

/// Why a stream ended.
#[derive(Debug, thiserror::Error)]
enum StreamEnd {
    #[error("the pass is complete")]
    Passed,
    #[error("the link's scheduled hours have ended")]
    Shut,
    #[error("too many operations would have to wait for others")]
    Overflow,
    #[error("a state sync from another source is running")]
    Busy,
    #[error("another node of this site will send the rows")]
    RowsDeclined,
    #[error("the source closed the stream")]
    Gone,
    #[error("the source does not answer")]
    Silent,
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("a message cannot be decoded: {0}")]
    Unreadable(#[from] CodecError),
    #[error("the source broke the protocol")]
    Protocol,
    #[error("the state sync was aborted: {0}")]
    Cut(SyncAborted),
    #[error(transparent)]
    Stop(#[from] ShardStopped),
}

/// Reads one namespace from one source.
#[derive(Debug)]
pub(super) struct Subscriber {
    sync: Arc<NamespaceSync>,
    transport: Arc<dyn Transport>,
    budget: Arc<PeerBudget>,
    link: Link,
    options: StreamOptions,
}

impl Subscriber {
    /// Creates the subscriber of a link. `report_vectors` makes the source report its vector, which
    /// is needed if no link leads the other way. `rank` is the link's position among those that
    /// lead here.
    pub(super) fn new(
        sync: Arc<NamespaceSync>,
        transport: Arc<dyn Transport>,
        budget: Arc<PeerBudget>,
        link: Link,
        report_vectors: bool,
        rank: u32,
    ) -> Self {
        let options = StreamOptions {
            all: link.scope == LinkScope::All,
            pass: link.mode != LinkMode::Push,
            report_vectors,
            pace: link.bytes_per_s,
            window: STREAM_WINDOW_BYTES,
            rank,
        };
        Self { sync, transport, budget, link, options }
    }

    /// Reads until the shard has stopped.
    pub(super) async fn run(self) {
        let from = self.link.from;
        let (mut failures, mut all, mut is_due) = (0, self.options.all, false);
        loop {
            if !is_due {
                self.turn().await;
                is_due = true;
            }
            self.opening().await;
            let began = self.sync.env.clock.now();
            let end = match self.subscribe_once(all).await {
                Ok(never) => never,
                Err(end) => end,
            };
            self.sync.ended(from);
            tracing::debug!(namespace = %self.sync.shard.namespace(), %from, %end, "a stream ended");
            // In the source's own order no operation arrives early.
            all = self.options.all || matches!(end, StreamEnd::Overflow);
            match end {
                StreamEnd::Stop(_) | StreamEnd::Cut(SyncAborted::Stop(_)) => return,
                StreamEnd::Passed => {
                    (is_due, failures) = (false, 0);
                    continue;
                }
                StreamEnd::Shut => continue,
                // Operations that a running state sync brings need no buffer.
                StreamEnd::Busy | StreamEnd::Overflow => self.sync.wait_for_sync_end().await,
                StreamEnd::Unreadable(_)
                | StreamEnd::Protocol
                | StreamEnd::Cut(SyncAborted::Protocol) => {
                    tracing::warn!(%from, %end, "ended a stream with an invalid message");
                    self.sync.metrics.broken.inc();
                }
                StreamEnd::Gone
                | StreamEnd::Silent
                | StreamEnd::RowsDeclined
                | StreamEnd::Peer(_)
                | StreamEnd::Cut(_) => {}
            }
            let lived = self.sync.env.clock.now().since(began);
            failures = if lived > STREAM_RETRY_MAX { 0 } else { failures + 1 };
            sleep(self.pause(failures)).await;
        }
    }

    /// Returns the pause before the next attempt: longer after each failure, and random, so that
    /// nodes do not retry at the same moment.
    fn pause(&self, failures: u32) -> Duration {
        let longest = STREAM_RETRY_MIN.saturating_mul(1 << failures.min(10)).min(STREAM_RETRY_MAX);
        let nanos = u64::try_from(longest.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(nanos / 2 + self.sync.env.rng.below(nanos / 2 + 1))
    }

    /// Waits until the link's mode calls for a stream.
    async fn turn(&self) {
        match self.link.mode {
            LinkMode::Push => {}
            LinkMode::Interval(ms) => sleep(Duration::from_millis(ms)).await,
            LinkMode::Manual => self.sync.wait_for_pass(self.link.from).await,
        }
    }

    /// Waits until the link's scheduled hours begin.
    async fn opening(&self) {
        while let LinkSchedule::Shut(time) = hours(self.link.hours, self.sync.env.clock.wall_ms()) {
            sleep(time.min(LINK_HOURS_CHECK_EVERY)).await;
        }
    }

    /// Waits until the link's scheduled hours end.
    async fn closing(&self) {
        while let LinkSchedule::Open(time) = hours(self.link.hours, self.sync.env.clock.wall_ms()) {
            sleep(time.min(LINK_HOURS_CHECK_EVERY)).await;
        }
    }

    /// Reads one stream until the link's scheduled hours end. That also interrupts a long backlog
    /// or a state sync, which continues the next time.
    async fn subscribe_once(&self, all: bool) -> Result<!, StreamEnd> {
        tokio::select! {
            biased;
            () = self.closing() => Err(StreamEnd::Shut),
            end = self.follow(all) => end,
        }
    }

    async fn follow(&self, all: bool) -> Result<!, StreamEnd> {
        let shard = &self.sync.shard;
        let mut vectors = shard.vectors();
        let vector = (**vectors.borrow_and_update()).clone();
        let options = StreamOptions { all, ..self.options.clone() };
        let subscribe = Subscribe { namespace: shard.namespace(), vector, options };
        self.sync.metrics.sent(Kind::Vectors, CONVERGE_STREAM.encode_header(&subscribe).len());
        let opened = CONVERGE_STREAM.open(&*self.transport, self.link.from, &subscribe);
        let mut stream = opened.await?;
        let clock = Arc::clone(&self.sync.env.clock);
        let mut timers = StreamTimers::new(clock.now(), self.silence_max());
        self.sync.open_streams.lock().opened(self.link.from, stream.backlog.clone(), clock.now());
        let mut puts_off = false;
        loop {
            let (now, holds) = (clock.now(), puts_off || self.sync.held() > 0);
            timers.observe_backlog(now, stream.backlog.progress());
            if timers.is_over(now) {
                return Err(if timers.is_closed() { StreamEnd::Gone } else { StreamEnd::Silent });
            }
            // This also runs while operations arrive without a pause: the source must learn what is
            // applied.
            if timers.is_due(now, holds) {
                self.sync.apply_ready().await?;
                self.report_vector(SubscriberMessage::State(self.sync.state()), &stream).await;
                puts_off = !all && self.put_off_relays(&stream).await;
            }
            tokio::select! {
                biased;
                message = stream.recv.recv() => {
                    self.handle_message(message.ok_or(StreamEnd::Gone)?, &mut stream).await?;
                    timers.received();
                }
                changed = vectors.changed(), if !timers.must_report() => {
                    changed.map_err(|_closed| ShardStopped { reason: "its worker ended".to_owned() })?;
                    timers.changed();
                }
                () = stream.send.closed(), if !timers.is_closed() => timers.closed(clock.now()),
                () = sleep(timers.time_left(now, holds || puts_off)) => {}
            }
        }
    }

    /// Asks the source not to relay operations that are on their way; returns whether there are any.
    async fn put_off_relays(&self, stream: &PeerStream) -> bool {
        let pruned = self.sync.under_way_from_origin(self.link.from);
        if pruned.is_empty() {
            return false;
        }
        let request = SubscriberMessage::Credit { bytes: 0, reached: Vec::new(), pruned };
        self.report_vector(request, stream).await;
        true
    }

    fn silence_max(&self) -> Duration {
        STREAM_SILENCE_MAX + self.timeout_at_rate()
    }

    /// Returns how long a rate-limited link may need for one message, perhaps of an earlier stream,
    /// before its source can send another.
    fn timeout_at_rate(&self) -> Duration {
        let rate = self.link.bytes_per_s.filter(|rate| *rate > 0);
        rate.map_or(Duration::ZERO, |rate| time_of(STREAM_MESSAGE_BYTES, rate))
    }

    async fn handle_message(&self, bytes: Bytes, stream: &mut PeerStream) -> Result<(), StreamEnd> {
        match SourceMessage::decode(&bytes)? {
            SourceMessage::Ops(raw) => {
                let ops: Vec<Op> = raw.iter().map(decode_op).collect::<Result<_, _>>()?;
                let actors: Vec<Actor> = ops.iter().map(|op| op.dot.actor).collect();
                self.sync.open_streams.lock().received(self.link.from, self.sync.env.clock.now());
                if self.sync.sites.lock().is_remote(self.link.from) {
                    self.sync.metrics.cross_site.inc_by(ops.len() as u64);
                }
                if self.sync.take(self.link.from, ops).await? == IntakeResult::Overflow {
                    return Err(StreamEnd::Overflow);
                }
                self.taken(cost(&bytes), actors, stream).await;
                Ok(())
            }
            SourceMessage::State(state) => {
                self.sync.compare(self.link.from, &state);
                Ok(())
            }
            SourceMessage::LogTrimmed => {
                let Some(_permit) = self.sync.may_sync() else { return Err(StreamEnd::Busy) };
                if !self.sync.accepts_rows(self.link.from, &*self.transport).await {
                    return Err(StreamEnd::RowsDeclined);
                }
                let _turn = self.state_sync_turn(stream).await?;
                let timeout = STATE_SYNC_STALL_MAX + self.timeout_at_rate();
                let space = self.sync.shard.reserve_for_sync(self.source_bytes().await);
                let space = space.ok_or(StreamEnd::Cut(SyncAborted::NoSpace))?;
                row_sync::take(&self.sync, stream, timeout, space).await.map_err(StreamEnd::Cut)?;
                self.sync.forward_rows(self.link.from);
                Ok(())
            }
            SourceMessage::Passed => Err(StreamEnd::Passed),
            SourceMessage::OfferRows(..)
            | SourceMessage::Buckets(_)
            | SourceMessage::Page(_)
            | SourceMessage::Requests(_)
            | SourceMessage::Part { .. }
            | SourceMessage::Done(..) => Err(StreamEnd::Protocol),
        }
    }

    /// Returns the bytes of the source's rows; `None` if it does not tell them in time, as on a slow link.
    async fn source_bytes(&self) -> Option<u64> {
        let (from, namespace) = (self.link.from, self.sync.shard.namespace());
        let asked = REPLICA_STATE.call_at_any_distance(
            &*self.transport,
            from,
            &namespace,
            CONVERGENCE_CALL_MAX,
        );
        let (_digest, status) = asked.await.ok()?;
        status.row_bytes
    }

    /// Waits until the source may send the rows of a further namespace, unless it gives up before.
    async fn state_sync_turn(
        &self,
        stream: &PeerStream,
    ) -> Result<Option<SemaphorePermit<'_>>, StreamEnd> {
        if self.link.bytes_per_s.is_some() {
            return Ok(None);
        }
        tokio::select! {
            biased;
            turn = self.budget.state_sync() => Ok(Some(turn)),
            () = stream.send.closed() => Err(StreamEnd::Gone),
        }
    }

    /// Returns credit, and reports at once what is flushed here: a client's write may wait for
    /// that.
    async fn taken(&self, bytes: u64, mut actors: Vec<Actor>, stream: &PeerStream) {
        actors.sort_unstable();
        actors.dedup();
        let vector = self.sync.shard.vector();
        let reached = actors.into_iter().map(|actor| (actor, vector.of(actor))).collect();
        let pruned = self.sync.take_pruned(self.link.from);
        self.report_vector(SubscriberMessage::Credit { bytes, reached, pruned }, stream).await;
    }

    async fn report_vector(&self, request: SubscriberMessage, stream: &PeerStream) {
        let bytes = request.encode();
        self.sync.metrics.sent(Kind::Vectors, bytes.len());
        // A source that has stopped reading may have sent the reason, and that still arrives.
        drop(tokio::time::timeout(self.silence_max(), stream.send.send(bytes)).await);
    }
}
