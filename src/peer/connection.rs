//! One end of a multiplexed connection: calls and streams over frames.
//!
//! Both ends write, read and supervise the connection in the same way. They differ in that one
//! makes requests and the other replies, which is in `serve`.
//!
//! Promises: when `run` returns, the connection is closed, every call has its result and every
//! stream has ended. A write contains what is queued at that moment, as much as the link carries in a
//! moment; it never waits for a timer. Relies on `send_queue` for the results of calls, and on `streams` for the windows.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::data_queues::{BatchSize, is_short};
use super::frame::{Frame, FrameReader, Kind, ReadHalf, WriteHalf};
use super::round_trip::{RoundTrips, UNTIMED};
use super::send_queue::{NotQueued, SendQueues};
use super::serve::RequestServer;
use super::streams::{NotOpened, Streams};
use super::{Channel, PeerError, PeerMetrics, PeerOptions, PeerStream, Priority, streams};
use crate::limits::{PEER_FRAME_BYTES_MAX, PEER_STREAMS_MAX};
use tetrarch_model::NodeId;
use tetrarch_runtime::{Env, Instant, WhenWoken};

/// Payloads of at least this length are written from where they are instead of being copied.
const COPY_BYTES_MAX: usize = 32 * 1024;

/// The id of the `Pong` with which a node announces that it stops.
const STOPS: u64 = u64::MAX;

/// The id of the `StreamCredit` by which a node says that it joins parts, and with its argument how many streams it
/// accepts in each share. No stream has it. Release 0.6.0 sends the argument 0 and ignores it. Releases 0.1.0 and
/// 0.2.0, which a node meets while it waits for the upgrade of all others, neither send nor read the frame.
const JOINS_PARTS: u64 = 0;

/// One end of a connection.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) peer: NodeId,
    pub(super) env: Env,
    pub(super) queues: SendQueues,
    pub(super) streams: Streams,
    pub(super) metrics: PeerMetrics,
    pub(super) since: Instant,
    /// Grows with every write.
    pub(super) writes: Arc<AtomicU64>,
    round_trips: Mutex<RoundTrips>,
    /// Whether a ping was sent since the last tick of the keepalive.
    has_pinged: AtomicBool,
    peer_stops: AtomicBool,
    silence: Duration,
    ping_every: Duration,
    close: CancellationToken,
}

impl Connection {
    pub(super) fn new(
        peer: NodeId,
        env: Env,
        options: &PeerOptions,
        metrics: PeerMetrics,
    ) -> Arc<Self> {
        Arc::new(Self {
            peer,
            queues: SendQueues::new(options.queue_limits(), metrics.queue_gauges(peer)),
            streams: Streams::new(),
            since: env.clock.now(),
            env,
            metrics,
            writes: Arc::default(),
            round_trips: Mutex::default(),
            has_pinged: AtomicBool::new(false),
            peer_stops: AtomicBool::new(false),
            silence: options.silence_max,
            ping_every: options.ping_every,
            close: CancellationToken::new(),
        })
    }

    /// Makes `run` return.
    pub(super) fn close(&self) {
        self.close.cancel();
    }

    /// Transfers frames until the connection ends; returns the reason. `server` serves the peer's
    /// requests; it is `None` at the end that made the connection.
    pub(super) async fn run(
        self: &Arc<Self>,
        mut reader: FrameReader<ReadHalf>,
        writer: WriteHalf,
        server: Option<RequestServer>,
    ) -> String {
        reader.join_parts(self.queues.backlog.clone());
        let mut announcement = Frame::bare(Kind::StreamCredit, Priority::Control, JOINS_PARTS);
        announcement.arg = u32::try_from(PEER_STREAMS_MAX).unwrap_or(u32::MAX);
        self.queues.push_unbounded(announcement);
        let sends_pings = server.is_none();
        let (reads, seen) = (reader.reads(), Mutex::default());
        let keep_alive =
            || if sends_pings { self.ping_if_due() } else { self.pong_if_due(&reads, &seen) };
        // When the node stops, this future is dropped at any await.
        let _ends = ConnectionCloser(self);
        let closed = pin!(async {
            tokio::select! {
                biased;
                () = self.close.cancelled() => "closed here",
                () = self.env.tasks.stopping() => "the node stops",
            }
        });
        let silent = pin!(silence(&reads, self.ping_every, self.silence, keep_alive));
        let reason = tokio::select! {
            biased;
            reason = WhenWoken::new(closed) => reason.to_owned(),
            reason = self.read(reader, server) => reason,
            reason = self.write(writer) => reason,
            () = WhenWoken::new(silent) => silence_reason(self.silence),
        };
        self.queues.close(&reason);
        self.streams.close();
        reason
    }

    async fn read(
        self: &Arc<Self>,
        mut reader: FrameReader<ReadHalf>,
        server: Option<RequestServer>,
    ) -> String {
        loop {
            let frame = match reader.next().await {
                Ok(Some(frame)) => frame,
                Ok(None) => return "closed by the peer".to_owned(),
                Err(error) => return error.to_string(),
            };
            self.metrics.frames_received.inc();
            self.metrics.bytes_received.inc_by(frame.wire_bytes() as u64);
            if let Err(reason) = self.handle(frame, server.as_ref()).await {
                return reason;
            }
        }
    }

    async fn handle(
        self: &Arc<Self>,
        frame: Frame,
        server: Option<&RequestServer>,
    ) -> Result<(), String> {
        match (frame.kind, server) {
            (Kind::Answer, None) => self.queues.answer(frame.id, Ok(frame.payload)),
            (Kind::Refused, None) => {
                let reason = String::from_utf8_lossy(&frame.payload).into_owned();
                self.queues.answer(frame.id, Err(PeerError::Refused { reason }));
            }
            (Kind::StreamData, _) => self.streams.data(frame.id, frame.payload)?,
            (Kind::StreamCredit, _) if frame.id == JOINS_PARTS => {
                self.queues.allow_parts();
                self.streams.set_peer_limit(frame.arg);
            }
            (Kind::StreamCredit, _) => self.streams.credit(frame.id, frame.arg)?,
            (Kind::StreamEnd, _) => self.streams.end(frame.id),
            (Kind::StreamStop, _) => {
                self.streams.stop(frame.id);
                self.queues.drop_messages(frame.id);
            }
            (Kind::Pong, None) if frame.id == STOPS => {
                self.peer_stops.store(true, Ordering::Relaxed);
            }
            (Kind::Pong, None) => self.round_trips.lock().pong(frame.id, self.env.clock.now()),
            (_, Some(server)) => return server.serve(self, frame).await,
            (kind, None) => {
                return Err(format!("the peer sent {kind:?}, but only replies are expected"));
            }
        }
        Ok(())
    }

    async fn write(&self, mut writer: WriteHalf) -> String {
        let mut batch = Vec::new();
        let mut out = BytesMut::with_capacity(COPY_BYTES_MAX);
        let mut size = BatchSize::default();
        while self.queues.take(&mut batch, size.bytes()).await {
            let bytes = batch.iter().map(Frame::wire_bytes).sum();
            let began = (!is_short(bytes)).then(tokio::time::Instant::now);
            if let Err(error) = self.write_batch(&mut writer, &mut batch, &mut out).await {
                return format!("write failed: {error}");
            }
            self.writes.fetch_add(1, Ordering::Relaxed);
            if let Some(began) = began {
                size.record(bytes, began.elapsed());
            }
            // Lets other ready tasks run first, which may add to the next batch. Under load this
            // saves most writes; otherwise it only costs a system call.
            if self.env.is_short_of_cpu() {
                tokio::task::yield_now().await;
            }
        }
        "closed here".to_owned()
    }

    async fn write_batch(
        &self,
        writer: &mut WriteHalf,
        batch: &mut Vec<Frame>,
        out: &mut BytesMut,
    ) -> std::io::Result<()> {
        let mut bytes = 0u64;
        self.metrics.frames_sent.inc_by(batch.len() as u64);
        for frame in batch.drain(..) {
            bytes += frame.wire_bytes() as u64;
            if frame.payload.len() < COPY_BYTES_MAX {
                frame.put(out);
                continue;
            }
            frame.put_header(out);
            writer.write_all(out).await?;
            out.clear();
            writer.write_all(&frame.payload).await?;
        }
        self.metrics.bytes_sent.inc_by(bytes);
        writer.write_all(out).await?;
        out.clear();
        writer.flush().await
    }

    /// Sends a ping, from the end that made the connection.
    pub(super) fn ping(&self) {
        self.has_pinged.store(true, Ordering::Relaxed);
        let id = self.round_trips.lock().ping(self.env.clock.now());
        self.queues.push_unbounded(Frame::bare(Kind::Ping, Priority::Control, id));
    }

    fn ping_if_due(&self) {
        if !self.has_pinged.load(Ordering::Relaxed) {
            self.ping();
        }
        self.has_pinged.store(false, Ordering::Relaxed);
    }

    /// Sends a `Pong` if bytes have arrived and none were sent since the reads and writes in `seen`: the
    /// pings of the peer wait behind its data.
    fn pong_if_due(&self, reads: &AtomicU64, seen: &Mutex<(u64, u64)>) {
        let now = (reads.load(Ordering::Relaxed), self.writes.load(Ordering::Relaxed));
        let before = std::mem::replace(&mut *seen.lock(), now);
        if now.0 != before.0 && now.1 == before.1 && self.queues.queued_bytes() == 0 {
            self.queues.push_unbounded(Frame::bare(Kind::Pong, Priority::Control, UNTIMED));
        }
    }

    /// Returns the median round-trip time of the latest pings.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.round_trips.lock().median()
    }

    /// Returns the shortest and the longest round-trip time of the latest pings.
    pub(super) fn round_trip_range(&self) -> Option<(Duration, Duration)> {
        self.round_trips.lock().range()
    }

    /// Tells the peer that this node stops, from the end that accepted the connection.
    pub(super) fn announce_stop(&self) {
        self.queues.push_unbounded(Frame::bare(Kind::Pong, Priority::Control, STOPS));
    }

    /// Returns whether the peer has announced that it stops.
    pub(super) fn peer_stops(&self) -> bool {
        self.peer_stops.load(Ordering::Relaxed)
    }

    /// Sends a request and waits for the reply.
    pub(super) async fn call(
        &self,
        channel: Channel,
        priority: Priority,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        check_length(&body)?;
        let arg = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let started = self.env.clock.now();
        let frame = Frame { kind: Kind::Call, channel, priority, id: 0, arg, payload: body };
        let (id, answered) = self.queues.push_call(frame).map_err(not_queued)?;
        // Removes the call also when the caller drops this future.
        let pending = PendingCall { queues: &self.queues, id };
        match tokio::time::timeout(timeout, answered).await {
            Ok(Ok(result)) => {
                self.metrics.round_trip.observe(self.env.clock.now().since(started).as_secs_f64());
                result
            }
            Ok(Err(_)) => Err(PeerError::unknown("the connection was closed")),
            Err(_) => {
                let reason = format!("no answer within {timeout:?}");
                let is_taken = pending.queues.cancel_call(id);
                Err(if is_taken { PeerError::unknown(reason) } else { PeerError::not_sent(reason) })
            }
        }
    }

    /// Opens a stream from this end.
    pub(super) fn open_stream(
        self: &Arc<Self>,
        channel: Channel,
        priority: Priority,
        header: Bytes,
    ) -> Result<PeerStream, PeerError> {
        check_length(&header)?;
        let id = self.queues.next_id();
        let stream = streams::start(self, id, channel, priority, streams::End::Opener).map_err(
            |e| match e {
                NotOpened::TooMany => PeerError::not_sent("too many open streams"),
                NotOpened::Closed => {
                    not_queued(NotQueued::Closed(self.queues.closed().unwrap_or_default()))
                }
            },
        )?;
        // The stream's task cannot send before this frame: it has nothing to send until this
        // function returns.
        let open = Frame { kind: Kind::StreamOpen, channel, priority, id, arg: 0, payload: header };
        self.queues.push(open).map_err(not_queued)?;
        Ok(stream)
    }
}

/// Returns when nothing was read for longer than `longest`; calls `at_each_tick` until then. It
/// counts its own ticks instead of reading a clock, so that a process that was suspended does not
/// mistake its own pause for the peer's silence.
pub(super) async fn silence(
    reads: &AtomicU64,
    every: Duration,
    longest: Duration,
    at_each_tick: impl Fn(),
) {
    let first = tokio::time::Instant::now() + every;
    let mut tick = tokio::time::interval_at(first, every);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut last_reads, mut silent) = (0, Duration::ZERO);
    loop {
        tick.tick().await;
        let now = reads.load(Ordering::Relaxed);
        if now == last_reads {
            silent += every;
        } else {
            (last_reads, silent) = (now, Duration::ZERO);
        }
        if silent > longest {
            return;
        }
        at_each_tick();
    }
}

/// Returns the reason for closing a silent connection.
pub(super) fn silence_reason(longest: Duration) -> String {
    format!("nothing received for {longest:?}")
}

struct ConnectionCloser<'a>(&'a Connection);

impl Drop for ConnectionCloser<'_> {
    fn drop(&mut self) {
        self.0.queues.close("the node stops");
        self.0.streams.close();
    }
}

struct PendingCall<'a> {
    queues: &'a SendQueues,
    id: u64,
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        self.queues.cancel_call(self.id);
    }
}

fn check_length(body: &Bytes) -> Result<(), PeerError> {
    if body.len() <= PEER_FRAME_BYTES_MAX {
        return Ok(());
    }
    let reason = format!(
        "a message of {} bytes exceeds the limit of {PEER_FRAME_BYTES_MAX} bytes",
        body.len()
    );
    Err(PeerError::NotSent { reason })
}

fn not_queued(error: NotQueued) -> PeerError {
    match error {
        NotQueued::Full => PeerError::not_sent("the queue to the peer is full"),
        NotQueued::Closed(reason) => PeerError::NotSent { reason },
    }
}
