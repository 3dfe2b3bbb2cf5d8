//! Results of a batch that wait until their client reads them.
//!
//! Why it exists: many clients send the whole request before they read the response. If results
//! could not wait, the node would stop reading, and both sides would wait for each other.
//!
//! Promises: results leave in the order in which they were added. The bytes that wait are limited,
//! per batch and for all batches of a node together. Only the chunks in progress when a limit is
//! reached can exceed it. A batch without a waiting result always has room, so clients that do not
//! read never delay clients that do.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::limits::{BATCH_RESULTS_ALL_BYTES_MAX, BATCH_RESULTS_BYTES_MAX, BATCH_UNREAD_MAX};

/// How many bytes may wait, and for how long a client may read none of them.
#[derive(Clone, Debug)]
pub(in super::super) struct ResultRoom {
    common: Arc<SharedRoom>,
    batch_bytes: usize,
    unread_max: Duration,
}

/// The room that all batches of a node share.
#[derive(Debug)]
struct SharedRoom {
    max: usize,
    /// The number of bytes that wait.
    bytes: AtomicUsize,
    freed: Notify,
}

/// Lines that count towards the shared room until they are dropped.
#[derive(Debug)]
struct Counted {
    lines: Bytes,
    common: Arc<SharedRoom>,
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.common.bytes.fetch_sub(self.lines.len(), Ordering::Relaxed);
        self.common.freed.notify_waiters();
    }
}

impl Default for ResultRoom {
    fn default() -> Self {
        Self::new(BATCH_RESULTS_ALL_BYTES_MAX, BATCH_RESULTS_BYTES_MAX, BATCH_UNREAD_MAX)
    }
}

impl ResultRoom {
    pub(super) fn new(all_bytes: usize, batch_bytes: usize, unread_max: Duration) -> Self {
        let common =
            SharedRoom { max: all_bytes, bytes: AtomicUsize::new(0), freed: Notify::new() };
        Self { common: Arc::new(common), batch_bytes, unread_max }
    }

    /// Creates the queue of one batch.
    pub(super) fn queue(&self) -> Arc<Results> {
        let (waiting, added, taken) = (Mutex::default(), Notify::new(), Notify::new());
        Arc::new(Results { room: self.clone(), waiting, added, taken })
    }
}

/// The client read nothing for too long while there was no room for more results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unread {
    /// The number of bytes that wait for the client.
    pub(super) bytes: usize,
}

/// The results of one batch, between the task that produces them and the connection that sends
/// them.
#[derive(Debug)]
pub(super) struct Results {
    room: ResultRoom,
    waiting: Mutex<Waiting>,
    added: Notify,
    taken: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    lines: VecDeque<Counted>,
    bytes: usize,
    ended: bool,
}

impl Results {
    /// Adds lines at the end of the queue.
    pub(super) fn add(&self, lines: Bytes) {
        let common = Arc::clone(&self.room.common);
        common.bytes.fetch_add(lines.len(), Ordering::Relaxed);
        let mut waiting = self.waiting.lock();
        waiting.bytes += lines.len();
        waiting.lines.push_back(Counted { lines, common });
        drop(waiting);
        self.added.notify_one();
    }

    /// Marks the queue as complete.
    pub(super) fn end(&self) {
        self.waiting.lock().ended = true;
        self.added.notify_one();
    }

    /// Returns the next lines, or `None` after the last ones. Cancel-safe.
    pub(super) async fn next(&self) -> Option<Bytes> {
        loop {
            {
                let mut waiting = self.waiting.lock();
                if let Some(counted) = waiting.lines.pop_front() {
                    waiting.bytes -= counted.lines.len();
                    self.taken.notify_one();
                    return Some(counted.lines.clone());
                }
                if waiting.ended {
                    return None;
                }
            }
            self.added.notified().await;
        }
    }

    /// Returns whether there is room for the results of another chunk.
    pub(super) fn has_room(&self) -> bool {
        let (bytes, common) = (self.waiting.lock().bytes, &self.room.common);
        let common_has_room = common.bytes.load(Ordering::Relaxed) < common.max;
        bytes == 0 || (bytes < self.room.batch_bytes && common_has_room)
    }

    /// Waits until there is room. Fails when the client reads nothing for too long.
    pub(super) async fn wait_for_room(&self) -> Result<(), Unread> {
        let unread_max = self.room.unread_max;
        let mut unread = pin!(tokio::time::sleep(unread_max));
        loop {
            let mut freed = pin!(self.room.common.freed.notified());
            freed.as_mut().enable();
            if self.has_room() {
                return Ok(());
            }
            tokio::select! {
                () = self.taken.notified() => unread.as_mut().reset(Instant::now() + unread_max),
                () = freed => {}
                () = &mut unread => return Err(Unread { bytes: self.waiting.lock().bytes }),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(bytes: usize) -> Bytes {
        vec![b'x'; bytes].into()
    }

    #[tokio::test(start_paused = true)]
    async fn unread_results_are_limited_per_batch_and_node() {
        let room = ResultRoom::new(80, 60, Duration::from_millis(20));
        let (first, second, third) = (room.queue(), room.queue(), room.queue());
        first.add(lines(40));
        assert!(first.has_room());
        first.add(lines(20));
        assert!(!first.has_room(), "the limit of one batch");
        assert!(second.has_room());
        second.add(lines(20));
        assert!(!second.has_room(), "the limit of all batches");
        assert!(third.has_room(), "no result of this batch waits");
        assert_eq!(first.wait_for_room().await, Err(Unread { bytes: 60 }));
        let (waited, taken) = tokio::join!(second.wait_for_room(), first.next());
        assert_eq!((waited, taken.map(|lines| lines.len())), (Ok(()), Some(40)));
        drop((first, second));
        assert_eq!(room.common.bytes.load(Ordering::Relaxed), 0, "dropped results make room");
    }

    #[tokio::test(start_paused = true)]
    async fn results_come_in_order_and_end() {
        let results = ResultRoom::default().queue();
        let take = async {
            let mut taken = Vec::new();
            while let Some(lines) = results.next().await {
                taken.push(lines.len());
            }
            taken
        };
        let return_row = async {
            for bytes in 1..=3 {
                results.add(lines(bytes));
                tokio::task::yield_now().await;
            }
            results.end();
        };
        assert_eq!(tokio::join!(take, return_row).0, [1, 2, 3]);
    }
}
