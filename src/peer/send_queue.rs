//! The frames that one end of a connection has yet to write, and the calls that wait for a reply.
//!
//! Whether a call was certainly not sent or perhaps sent must never be a guess. So one lock
//! protects both the queues and the waiting calls, and ids are assigned in the order of the queue.
//! A call was passed to the socket if its id is at most the last one that the writer took from its
//! queue.
//!
//! # Invariants
//!
//! * Every queue is bounded in bytes and frames. Frames whose number is limited by other means
//!   (replies to pings, credits, ends of streams) may exceed the bound and are counted.
//! * Control frames are taken before data; the order within a queue is kept.
//! * After `close` no frame is taken, and every waiting call has its result.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::frame::{Frame, Kind};
use super::metrics::QueueGauges;
use super::{PeerError, Priority};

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
    priority: Priority,
    answer: oneshot::Sender<CallResult>,
}

#[derive(Debug, Default)]
struct Queue {
    frames: VecDeque<Frame>,
    bytes: usize,
    /// The last call id that the writer took; ids increase along the queue.
    taken: u64,
}

#[derive(Debug, Default)]
struct Inner {
    control: Queue,
    data: Queue,
    waiting: HashMap<u64, PendingReply>,
    last_id: u64,
    closed: Option<String>,
}

impl Inner {
    fn queue(&mut self, priority: Priority) -> &mut Queue {
        match priority {
            Priority::Control => &mut self.control,
            Priority::Data => &mut self.data,
        }
    }
}

/// The limits of one queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendQueueLimits {
    pub(super) bytes: usize,
    pub(super) frames: usize,
}

/// The two queues of one end of a connection.
#[derive(Debug)]
pub(super) struct SendQueues {
    inner: Mutex<Inner>,
    bounds: SendQueueLimits,
    gauges: QueueGauges,
    /// Notifies the writer of new frames.
    work: Notify,
    /// Notifies tasks that wait for space in a queue.
    room: Notify,
}

impl SendQueues {
    pub(super) fn new(bounds: SendQueueLimits, gauges: QueueGauges) -> Self {
        Self { inner: Mutex::default(), bounds, gauges, work: Notify::new(), room: Notify::new() }
    }

    /// Queues a call under a new id.
    pub(super) fn push_call(
        &self,
        mut frame: Frame,
    ) -> Result<(u64, oneshot::Receiver<CallResult>), NotQueued> {
        let (answer, answered) = oneshot::channel();
        let mut inner = self.inner.lock();
        self.room_for(&mut inner, &frame)?;
        inner.last_id += 1;
        let id = inner.last_id;
        frame.id = id;
        inner.waiting.insert(id, PendingReply { priority: frame.priority, answer });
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
        let mut inner = self.inner.lock();
        self.room_for(&mut inner, &frame)?;
        self.put(inner, frame);
        Ok(())
    }

    /// Waits for space and queues a frame; returns `false` if the connection closed.
    pub(super) async fn push_blocking(&self, frame: Frame) -> bool {
        loop {
            let room = self.room.notified();
            tokio::pin!(room);
            // Register before checking, or space freed in between would not be noticed.
            room.as_mut().enable();
            {
                let mut inner = self.inner.lock();
                match self.room_for(&mut inner, &frame) {
                    Ok(()) => {
                        self.put(inner, frame);
                        return true;
                    }
                    Err(NotQueued::Closed(_)) => return false,
                    Err(NotQueued::Full) => {}
                }
            }
            room.await;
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

    fn room_for(&self, inner: &mut Inner, frame: &Frame) -> Result<(), NotQueued> {
        if let Some(reason) = &inner.closed {
            return Err(NotQueued::Closed(reason.clone()));
        }
        let bounds = self.bounds;
        let queue = inner.queue(frame.priority);
        // An empty queue accepts any frame. Otherwise a frame longer than the limit could never be
        // sent.
        let full = queue.frames.len() >= bounds.frames
            || (!queue.frames.is_empty()
                && queue.bytes.saturating_add(frame.wire_bytes()) > bounds.bytes);
        if full { Err(NotQueued::Full) } else { Ok(()) }
    }

    fn put(&self, mut inner: parking_lot::MutexGuard<'_, Inner>, frame: Frame) {
        let bytes = frame.wire_bytes();
        let priority = frame.priority;
        let wake = inner.control.frames.is_empty() && inner.data.frames.is_empty();
        let queue = inner.queue(priority);
        queue.bytes += bytes;
        queue.frames.push_back(frame);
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
        let mut total = 0usize;
        for priority in [Priority::Control, Priority::Data] {
            let before = inner.queue(priority).bytes;
            while total < bytes_max {
                let queue = inner.queue(priority);
                let Some(frame) = queue.frames.pop_front() else { break };
                queue.bytes -= frame.wire_bytes();
                if frame.kind == Kind::Call {
                    queue.taken = frame.id;
                    // Its caller stopped waiting while it was queued, and got `NotSent`.
                    if !inner.waiting.contains_key(&frame.id) {
                        continue;
                    }
                }
                total += frame.wire_bytes();
                batch.push(frame);
            }
            self.gauges.remove(priority, before - inner.queue(priority).bytes);
        }
        // Frames beyond the batch must be fetched without another notification.
        if !inner.control.frames.is_empty() || !inner.data.frames.is_empty() {
            self.work.notify_one();
        }
        drop(guard);
        self.room.notify_waiters();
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
        let mut inner = self.inner.lock();
        match inner.waiting.remove(&id) {
            Some(waiting) => id <= inner.queue(waiting.priority).taken,
            None => true,
        }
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
        let results: Vec<_> = waiting
            .into_iter()
            .map(|(id, w)| {
                let is_taken = id <= inner.queue(w.priority).taken;
                let error =
                    if is_taken { PeerError::unknown(reason) } else { PeerError::not_sent(reason) };
                (w.answer, error)
            })
            .collect();
        for priority in [Priority::Control, Priority::Data] {
            let queue = std::mem::take(inner.queue(priority));
            self.gauges.remove(priority, queue.bytes);
        }
        drop(inner);
        for (answer, error) in results {
            // A caller that stopped waiting does not need the result.
            drop(answer.send(Err(error)));
        }
        self.work.notify_one();
        self.room.notify_waiters();
    }

    /// Returns the reason for closing, if closed.
    pub(super) fn closed(&self) -> Option<String> {
        self.inner.lock().closed.clone()
    }

    /// Returns the number of queued bytes, both priorities together.
    pub(super) fn queued_bytes(&self) -> usize {
        let inner = self.inner.lock();
        inner.control.bytes + inner.data.bytes
    }
}
