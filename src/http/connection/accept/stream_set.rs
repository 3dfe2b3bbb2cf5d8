//! The requests of one HTTP/2 connection, all driven by the connection's task.
//!
//! Why it exists: with a task for each HTTP/2 request, each of these tasks would wake the
//! connection's task for its own response, and each response would be written by itself. Here one
//! task polls all requests that are ready, and then writes their responses together.
//!
//! Promises: polls only what has been woken. Beyond the allocation of its future, a request
//! costs none. Relies on: the driver polls until [`StreamSet::rest`] finds nothing ready.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::sync::OwnedSemaphorePermit;

use crate::connection::connection_activity::http2::{BodyStep, Http2Requests};
use crate::limits::{GRPC_PAUSED_AFTER, HTTP2_STREAMS_MAX};
use tetrarch_runtime::Instant;

type BoxedStream = Pin<Box<dyn Future<Output = ()> + Send>>;

const BITS: usize = 64;
/// Enough for a bit for each stream, and for [`CONNECTION`] and [`TIMER`].
const WORDS: usize = HTTP2_STREAMS_MAX as usize / BITS + 1;
/// The bit of the connection itself.
pub(super) const CONNECTION: usize = 0;
/// The bit of the timer and of the signals to close.
pub(super) const TIMER: usize = 1;
const FIRST_STREAM: usize = 2;
const STREAM_BITS: usize = WORDS * BITS - FIRST_STREAM;

/// What has been woken, as bits.
#[derive(Debug, Default)]
struct Wakes {
    ready: [AtomicU64; WORDS],
    /// Whether the task will look at the bits without being woken.
    is_awake: AtomicBool,
    task: AtomicWaker,
}

impl Wakes {
    /// Returns whether a bit is set in the first `words`.
    fn any(&self, words: usize) -> bool {
        self.ready.iter().take(words).any(|word| word.load(Ordering::SeqCst) != 0)
    }

    fn set(&self, bit: usize) {
        if let Some(word) = self.ready.get(bit / BITS) {
            word.fetch_or(1 << (bit % BITS), Ordering::SeqCst);
        }
    }
}

struct BitWaker {
    wakes: Arc<Wakes>,
    bit: usize,
}

impl Wake for BitWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.wakes.set(self.bit);
        if !self.wakes.is_awake.swap(true, Ordering::SeqCst) {
            self.wakes.task.wake();
        }
    }
}

#[derive(Default)]
struct Slot {
    stream: Option<BoxedStream>,
    unread: Option<Unread>,
}

/// A response whose client has not read enough for the body to be asked for more.
struct Unread {
    since: Instant,
    step: BodyStep,
    /// The length of the data that is being sent.
    bytes: usize,
    /// Its part of what paused gRPC clients may hold.
    paused: Option<OwnedSemaphorePermit>,
}

/// The requests of one connection, and what has been woken of them and of the connection.
pub(super) struct StreamSet {
    requests: Arc<Http2Requests>,
    wakes: Arc<Wakes>,
    /// One for each bit that has been used.
    wakers: Vec<Waker>,
    slots: Vec<Slot>,
    free: Vec<usize>,
}

impl StreamSet {
    pub(super) fn new(requests: Arc<Http2Requests>) -> Self {
        let mut this = Self {
            requests,
            wakes: Arc::default(),
            wakers: Vec::new(),
            slots: Vec::new(),
            free: Vec::new(),
        };
        for bit in [CONNECTION, TIMER] {
            this.add_waker(bit);
            this.wakes.set(bit);
        }
        this
    }

    fn add_waker(&mut self, bit: usize) {
        self.wakers.push(Arc::new(BitWaker { wakes: Arc::clone(&self.wakes), bit }).into());
    }

    /// Returns the number of words whose bits have been used.
    fn words(&self) -> usize {
        self.wakers.len().div_ceil(BITS)
    }

    /// Returns the waker of a bit.
    pub(super) fn waker(&self, bit: usize) -> &Waker {
        self.wakers.get(bit).unwrap_or(Waker::noop())
    }

    /// Makes the next turn handle a bit.
    pub(super) fn set(&self, bit: usize) {
        self.wakes.set(bit);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.len() == self.free.len()
    }

    /// Returns whether a turn would find something.
    pub(super) fn is_ready(&self) -> bool {
        self.wakes.any(self.words())
    }

    /// Begins a poll of the task.
    pub(super) fn begin(&self, cx: &Context<'_>) {
        self.wakes.task.register(cx.waker());
        self.wakes.is_awake.store(true, Ordering::SeqCst);
    }

    /// Ends a poll of the task. Returns `false` if something has been woken, and the poll must go
    /// on.
    pub(super) fn rest(&self) -> bool {
        self.wakes.is_awake.store(false, Ordering::SeqCst);
        // If another thread wakes the task now, the poll may end: another one follows.
        !self.wakes.any(self.words()) || self.wakes.is_awake.swap(true, Ordering::SeqCst)
    }

    /// Polls the requests that have been woken. Returns whether the connection and the timer have.
    pub(super) fn turn(&mut self) -> (bool, bool) {
        let (mut connection, mut timer) = (false, false);
        for word in 0..self.words() {
            let Some(ready) = self.wakes.ready.get(word) else { continue };
            if ready.load(Ordering::Relaxed) == 0 {
                continue;
            }
            let mut ready = ready.swap(0, Ordering::SeqCst);
            while ready != 0 {
                let bit = word * BITS + ready.trailing_zeros() as usize;
                ready &= ready - 1;
                match bit {
                    CONNECTION => connection = true,
                    TIMER => timer = true,
                    _ => self.poll_streams(bit),
                }
            }
        }
        (connection, timer)
    }

    /// Polls the streams of a bit: one, unless there are more streams than bits.
    fn poll_streams(&mut self, bit: usize) {
        let waker = self.wakers.get(bit).unwrap_or(Waker::noop());
        let mut cx = Context::from_waker(waker);
        for index in (bit - FIRST_STREAM..self.slots.len()).step_by(STREAM_BITS) {
            let Some(slot) = self.slots.get_mut(index) else { continue };
            let Some(stream) = &mut slot.stream else { continue };
            if stream.as_mut().poll(&mut cx).is_ready() {
                *slot = Slot::default();
                self.free.push(index);
            }
            match self.requests.take_step() {
                BodyStep::None => {}
                BodyStep::Waits => slot.unread = None,
                step => {
                    // A request that has ended needs no time.
                    slot.unread = slot.stream.is_some().then(|| Unread {
                        since: self.requests.now(),
                        step,
                        bytes: self.requests.step_bytes(),
                        paused: None,
                    });
                }
            }
        }
    }

    /// Adds a request; the next turn polls it.
    pub(super) fn add(&mut self, stream: BoxedStream) {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            self.slots.len() - 1
        });
        let bit = FIRST_STREAM + index % STREAM_BITS;
        if self.wakers.len() == bit {
            self.add_waker(bit);
        }
        if let Some(slot) = self.slots.get_mut(index) {
            slot.stream = Some(stream);
        }
        self.wakes.set(bit);
    }

    /// Drops the requests whose clients have not read the response for `stall`, which resets their
    /// streams. With gRPC, a response must fit into the share of paused clients before that, and a stream that does
    /// is kept. Returns when to look again, and whether a response has not fitted.
    pub(super) fn drop_unread(&mut self, stall: Duration) -> (Duration, bool) {
        let (now, received) = (self.requests.now(), self.requests.received());
        let share = self.requests.grpc_rules().map(|rules| &rules.paused);
        // While the client reads other responses as fast as it can, one may have to wait for its
        // share. So a request is dropped only when no response has just made progress and waits.
        let recent = stall / 8;
        let mut all = self.slots.iter().flat_map(|slot| &slot.unread);
        let is_contended = all.any(|unread| now.since(unread.since) < recent);
        let first = share.map_or(stall, |_| GRPC_PAUSED_AFTER);
        let (mut next, mut lacks_capacity) = (first, false);
        for (index, slot) in self.slots.iter_mut().enumerate() {
            let Some(Unread { since, step, bytes, paused }) = &mut slot.unread else { continue };
            // A client that sends before it reads is not stalled.
            let is_receiving = *step == BodyStep::GaveWhileReceiving;
            let time = now.since(if is_receiving { received.max(*since) } else { *since });
            if paused.is_none() && time >= first {
                *paused = share.and_then(|share| share.hold(*bytes));
            }
            let left = match paused {
                Some(_) if *step == BodyStep::GaveToStream => continue,
                Some(_) => stall.saturating_sub(time),
                None => first.saturating_sub(time),
            };
            if left.is_zero() && is_contended {
                next = next.min(recent);
            } else if left.is_zero() {
                lacks_capacity |= share.is_some() && paused.is_none();
                *slot = Slot::default();
                self.free.push(index);
            } else {
                next = next.min(left);
            }
        }
        (next, lacks_capacity)
    }
}
