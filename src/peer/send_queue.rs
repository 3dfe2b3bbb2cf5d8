//! The frames that one end of a connection has yet to write, and the calls that wait for a reply.
//!
//! Whether a call was certainly not sent or perhaps sent must never be a guess. So one lock
//! protects both the queues and the waiting calls, and the writer marks a call when it takes its
//! first byte.
//!
//! # Invariants
//!
//! * Control frames, calls and each share of streams have a bound in bytes and frames, so that the backlog of
//!   one rejects nothing of another. Frames whose number is limited by other means (replies to pings, credits,
//!   ends of streams) may exceed the bound and are counted. So may the only short message of a stream.
//! * Control frames are taken before data, in their order; `data_queues` orders the data.
//! * After `close` no frame is taken, and every waiting call has its result.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::data_queues::{DataQueues, Queued, is_of_stream, is_short};
use super::frame::{Frame, Kind};
use super::metrics::QueueGauges;
use super::{Backlog, PeerError, Priority};

/// The result of a call.
pub(super) type CallResult = Result<Bytes, PeerError>;

/// Why a frame was not queued.
#[derive(Debug)]
pub(super) enum NotQueued {
    Full,
    Closed(String),
}

#[derive(Debug)]
struct PendingReply {
    /// Whether the writer has taken the call.
    is_taken: bool,
    answer: oneshot::Sender<CallResult>,
}

#[derive(Debug, Default)]
struct Inner {
    control: VecDeque<Frame>,
    control_size: Queued,
    data: DataQueues,
    /// Whether the peer joins the parts of a frame.
    splits: bool,
    waiting: HashMap<u64, PendingReply>,
    last_id: u64,
    closed: Option<String>,
}

impl Inner {
    fn is_empty(&self) -> bool {
        self.control.is_empty() && self.data.bytes() == 0
    }
}

/// Marks a call as taken. Returns `false` if its caller stopped waiting while it was queued, and got
/// `NotSent`.
fn begin(waiting: &mut HashMap<u64, PendingReply>, frame: &Frame) -> bool {
    frame.kind != Kind::Call
        || waiting.get_mut(&frame.id).map(|call| call.is_taken = true).is_some()
}

/// The limits of one queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendQueueLimits {
    pub(super) bytes: usize,
    pub(super) frames: usize,
}

/// The queues of one end of a connection.
#[derive(Debug)]
pub(super) struct SendQueues {
    inner: Mutex<Inner>,
    bounds: SendQueueLimits,
    gauges: QueueGauges,
    pub(super) backlog: Backlog,
    /// Notifies the writer of new frames.
    work: Notify,
    /// Notifies tasks that wait for space in a queue.
    capacity_left: Notify,
}

impl SendQueues {
    pub(super) fn new(bounds: SendQueueLimits, gauges: QueueGauges) -> Self {
        let (work, capacity_left) = (Notify::new(), Notify::new());
        Self {
            inner: Mutex::default(),
            bounds,
            gauges,
            backlog: Backlog::default(),
            work,
            capacity_left,
        }
    }

    /// Writes long frames in parts from now on.
    pub(super) fn allow_parts(&self) {
        self.inner.lock().splits = true;
    }

    /// Queues a call under a new id.
    pub(super) fn push_call(
        &self,
        mut frame: Frame,
    ) -> Result<(u64, oneshot::Receiver<CallResult>), NotQueued> {
        let (answer, answered) = oneshot::channel();
        let mut inner = self.inner.lock();
        self.capacity_for(&inner, &frame)?;
        inner.last_id += 1;
        let id = inner.last_id;
        frame.id = id;
        inner.waiting.insert(id, PendingReply { is_taken: false, answer });
        self.put(inner, frame);
        Ok((id, answered))
    }

    /// Returns a new id for a stream. Streams and calls share the numbers.
    pub(super) fn next_id(&self) -> u64 {
        let mut inner = self.inner.lock();
        inner.last_id += 1;
        inner.last_id
    }

    /// Queues a frame if there is space.
    pub(super) fn push(&self, frame: Frame) -> Result<(), NotQueued> {
        let inner = self.inner.lock();
        self.capacity_for(&inner, &frame)?;
        self.put(inner, frame);
        Ok(())
    }

    /// Waits for space and queues a frame; returns `false` if the connection closed.
    pub(super) async fn push_blocking(&self, frame: Frame) -> bool {
        loop {
            let capacity_left = self.capacity_left.notified();
            tokio::pin!(capacity_left);
            // Register before checking, or space freed in between would not be noticed.
            capacity_left.as_mut().enable();
            {
                let inner = self.inner.lock();
                match self.capacity_for(&inner, &frame) {
                    Ok(()) => {
                        self.put(inner, frame);
                        return true;
                    }
                    Err(NotQueued::Closed(_)) => return false,
                    Err(NotQueued::Full) => {}
                }
            }
            capacity_left.await;
        }
    }

    /// Queues a frame regardless of the queue's limits: the number of such frames is limited
    /// elsewhere.
    pub(super) fn push_unbounded(&self, frame: Frame) {
        let inner = self.inner.lock();
        if inner.closed.is_none() {
            self.put(inner, frame);
        }
    }

    /// Drops the queued messages of a stream that nobody reads.
    pub(super) fn drop_messages(&self, id: u64) {
        let mut inner = self.inner.lock();
        let before = inner.data.stream_bytes();
        let is_begun = inner.data.drop_messages(id);
        let dropped = before - inner.data.stream_bytes();
        self.gauges.remove(Priority::Data, dropped);
        self.backlog.remove(dropped);
        if is_begun {
            self.put(inner, Frame::bare(Kind::Part, Priority::Control, id));
        } else {
            drop(inner);
        }
        self.capacity_left.notify_waiters();
    }

    fn capacity_for(&self, inner: &Inner, frame: &Frame) -> Result<(), NotQueued> {
        if let Some(reason) = &inner.closed {
            return Err(NotQueued::Closed(reason.clone()));
        }
        let queue = match frame.priority {
            Priority::Control => inner.control_size,
            Priority::Data => inner.data.size_for(frame),
        };
        let is_only_of_stream = || {
            is_of_stream(frame) && is_short(frame.payload.len()) && !inner.data.has_stream(frame.id)
        };
        // An empty queue accepts any frame. Otherwise a frame longer than the limit could never be
        // sent.
        let full = queue.frames >= self.bounds.frames
            || (queue.frames > 0
                && queue.bytes.saturating_add(frame.wire_bytes()) > self.bounds.bytes
                && !is_only_of_stream());
        if full { Err(NotQueued::Full) } else { Ok(()) }
    }

    fn put(&self, mut inner: parking_lot::MutexGuard<'_, Inner>, frame: Frame) {
        let bytes = frame.wire_bytes();
        let priority = frame.priority;
        let wake = inner.is_empty();
        match priority {
            Priority::Control => {
                inner.control_size.add(&frame);
                inner.control.push_back(frame);
            }
            Priority::Data => {
                if is_of_stream(&frame) {
                    self.backlog.add(bytes);
                }
                inner.data.push(frame);
            }
        }
        drop(inner);
        self.gauges.add(priority, bytes);
        if wake {
            self.work.notify_one();
        }
    }

    /// Takes queued frames, control first, up to about `bytes_max`. Waits while there are none;
    /// returns `false` once closed.
    pub(super) async fn take(&self, batch: &mut Vec<Frame>, bytes_max: usize) -> bool {
        loop {
            let closed = self.take_now(batch, bytes_max);
            if closed {
                return false;
            }
            if !batch.is_empty() {
                return true;
            }
            self.work.notified().await;
        }
    }

    fn take_now(&self, batch: &mut Vec<Frame>, bytes_max: usize) -> bool {
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        if inner.closed.is_some() {
            return true;
        }
        let Inner { control, control_size, data, splits, waiting, .. } = inner;
        let before = (control_size.bytes, data.bytes(), data.stream_bytes());
        let mut total = 0usize;
        while total < bytes_max {
            let frame = match control.pop_front() {
                Some(frame) => {
                    control_size.remove(&frame);
                    if !begin(waiting, &frame) {
                        continue;
                    }
                    Some(frame)
                }
                None => data.pop(bytes_max, *splits, |frame| begin(waiting, frame)),
            };
            let Some(frame) = frame else { break };
            total += frame.wire_bytes();
            batch.push(frame);
        }
        self.gauges.remove(Priority::Control, before.0 - control_size.bytes);
        self.gauges.remove(Priority::Data, before.1 - data.bytes());
        self.backlog.remove(before.2 - data.stream_bytes());
        if (1..before.2).contains(&data.stream_bytes()) {
            self.backlog.record_progress();
        }
        // Frames beyond the batch must be fetched without another notification.
        if !inner.is_empty() {
            self.work.notify_one();
        }
        drop(guard);
        self.capacity_left.notify_waiters();
        false
    }

    /// Passes a reply to the call that waits for it; a late reply is ignored.
    pub(super) fn answer(&self, id: u64, result: CallResult) {
        let waiting = self.inner.lock().waiting.remove(&id);
        if let Some(waiting) = waiting {
            // The caller may have stopped waiting at this very moment: then the reply is not
            // needed.
            drop(waiting.answer.send(result));
        }
    }

    /// Removes a call whose time is over; returns whether it had been passed to the socket.
    pub(super) fn cancel_call(&self, id: u64) -> bool {
        self.inner.lock().waiting.remove(&id).is_none_or(|waiting| waiting.is_taken)
    }

    /// Closes the queues and completes all waiting calls. Only the first reason is kept.
    pub(super) fn close(&self, reason: &str) {
        self.close_locked(self.inner.lock(), reason);
    }

    /// Closes the queues unless a call waits for its reply; returns whether it did.
    pub(super) fn close_if_idle(&self, reason: &str) -> bool {
        let inner = self.inner.lock();
        let is_idle = inner.waiting.is_empty();
        if is_idle {
            self.close_locked(inner, reason);
        }
        is_idle
    }

    fn close_locked(&self, mut inner: parking_lot::MutexGuard<'_, Inner>, reason: &str) {
        if inner.closed.is_some() {
            return;
        }
        inner.closed = Some(reason.to_owned());
        let waiting = std::mem::take(&mut inner.waiting);
        inner.control.clear();
        self.gauges.remove(Priority::Control, std::mem::take(&mut inner.control_size).bytes);
        let data = std::mem::take(&mut inner.data);
        self.gauges.remove(Priority::Data, data.bytes());
        self.backlog.remove(data.stream_bytes());
        drop(inner);
        for PendingReply { is_taken, answer } in waiting.into_values() {
            let error =
                if is_taken { PeerError::unknown(reason) } else { PeerError::not_sent(reason) };
            // A caller that stopped waiting does not need the result.
            drop(answer.send(Err(error)));
        }
        self.work.notify_one();
        self.capacity_left.notify_waiters();
    }

    /// Returns the reason for closing, if closed.
    pub(super) fn closed(&self) -> Option<String> {
        self.inner.lock().closed.clone()
    }

    /// Returns the number of queued bytes, both priorities together.
    pub(super) fn queued_bytes(&self) -> usize {
        let inner = self.inner.lock();
        inner.control_size.bytes + inner.data.bytes()
    }
}
