//! Results of a batch that wait until their client reads them.
//!
//! Why it exists: many clients send the whole request before they read the response. If results
//! could not wait, the node would stop reading, and both sides would wait for each other.
//!
//! Promises: results leave in the order in which they were added. The bytes that wait are limited per
//! batch, and for all batches of a node to half of its memory budget. Only the chunks in progress when a
//! limit is reached can exceed it. A batch without a waiting result always has room.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::limits::{BATCH_CAPACITY_CHECK, BATCH_HEAD_DELAY_MAX};
use crate::request::context::NeedsReader;
use crate::request::json_text::Pieces;
use tetrarch_service::memory::{MemoryBudget, Purpose};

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
    budget: MemoryBudget,
    bytes_max: usize,
    unread_max: Duration,
    waiting: Mutex<Waiting>,
    added: Notify,
    taken: Notify,
    pub(super) needs_reader: NeedsReader,
}

#[derive(Debug, Default)]
struct Waiting {
    lines: VecDeque<Pieces>,
    bytes: usize,
    ended: bool,
    /// When the client last took a piece.
    read_at: Option<Instant>,
}

impl Results {
    /// Creates a queue in which so many bytes may wait, for a client that reads none for so long.
    pub(super) fn new(budget: &MemoryBudget, bytes_max: usize, unread_max: Duration) -> Self {
        let (waiting, added, taken) = (Mutex::default(), Notify::new(), Notify::new());
        let (budget, needs_reader) = (budget.clone(), NeedsReader::default());
        Self { budget, bytes_max, unread_max, waiting, added, taken, needs_reader }
    }

    /// Adds lines at the end of the queue.
    pub(super) fn add(&self, lines: Pieces) {
        let mut waiting = self.waiting.lock();
        waiting.bytes += lines.bytes();
        waiting.lines.push_back(lines);
        drop(waiting);
        self.added.notify_one();
    }

    /// Marks the queue as complete.
    pub(super) fn end(&self) {
        self.waiting.lock().ended = true;
        self.added.notify_one();
    }

    /// Returns the next lines, or `None` after the last ones. Cancel-safe.
    pub(super) async fn next(&self) -> Option<Pieces> {
        loop {
            {
                let mut waiting = self.waiting.lock();
                if let Some(lines) = waiting.lines.pop_front() {
                    waiting.bytes -= lines.bytes();
                    self.taken.notify_waiters();
                    return Some(lines);
                }
                if waiting.ended {
                    return None;
                }
            }
            self.added.notified().await;
        }
    }

    /// Records that the client takes a piece of its results.
    pub(super) fn note_read(&self) {
        self.waiting.lock().read_at = Some(Instant::now());
    }

    /// Returns whether the batches of the node hold half of its memory budget.
    pub(super) fn is_crowded(&self) -> bool {
        self.budget.is_crowded_by(&[Purpose::Batch, Purpose::BatchValues])
    }

    /// Returns whether there is room for further results.
    pub(super) fn has_capacity(&self) -> bool {
        let bytes = self.waiting.lock().bytes;
        bytes == 0 || (bytes < self.bytes_max && !self.is_crowded())
    }

    /// Waits until there is room. Fails when the client reads nothing for too long.
    pub(super) async fn wait_for_capacity(&self) -> Result<(), Unread> {
        let began = Instant::now();
        loop {
            let taken = pin!(self.taken.notified());
            if self.has_capacity() {
                return Ok(());
            }
            let (bytes, read_at) = {
                let waiting = self.waiting.lock();
                (waiting.bytes, waiting.read_at)
            };
            // Other batches cannot make room if these results are the main cause.
            let is_cause = bytes >= self.bytes_max.min(self.budget.limit() / 4);
            if is_cause || began.elapsed() >= BATCH_HEAD_DELAY_MAX {
                self.needs_reader.0.cancel();
            }
            if Instant::now() >= read_at.map_or(began, |at| at.max(began)) + self.unread_max {
                return Err(Unread { bytes });
            }
            // Other batches make room without a signal.
            drop(tokio::time::timeout(BATCH_CAPACITY_CHECK, taken).await);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::json_text::JsonText;

    const UNREAD_MAX: Duration = Duration::from_secs(1);

    fn lines(budget: &MemoryBudget, bytes: usize) -> Pieces {
        let mut text = JsonText::with_capacity(bytes);
        text.line(&"x".repeat(bytes - 3));
        text.held(&mut budget.charge_for(Purpose::Batch, 0))
    }

    #[tokio::test(start_paused = true)]
    async fn unread_results_are_limited_per_batch_and_node() {
        let budget = MemoryBudget::new(160);
        let [first, second, third] = [(); 3].map(|()| Results::new(&budget, 60, UNREAD_MAX));
        first.add(lines(&budget, 40));
        assert!(first.has_capacity());
        first.add(lines(&budget, 20));
        assert!(!first.has_capacity(), "the limit of one batch");
        assert!(second.has_capacity());
        second.add(lines(&budget, 20));
        assert!(!second.has_capacity(), "the limit of all batches");
        assert!(third.has_capacity(), "no result of this batch waits");
        assert_eq!(first.wait_for_capacity().await, Err(Unread { bytes: 60 }));
        let take = async { first.next().await.map(|lines| lines.bytes()) };
        assert_eq!(tokio::join!(second.wait_for_capacity(), take), (Ok(()), Some(40)));
        drop((first, second));
        assert_eq!(budget.reserved(), 0, "dropped results make room");
    }

    #[tokio::test(start_paused = true)]
    async fn results_come_in_order_and_end() {
        let budget = MemoryBudget::new(160);
        let results = Results::new(&budget, 60, UNREAD_MAX);
        let take = async {
            let mut taken = Vec::new();
            while let Some(lines) = results.next().await {
                taken.push(lines.bytes());
            }
            taken
        };
        let add = async {
            for bytes in 4..=6 {
                results.add(lines(&budget, bytes));
                tokio::task::yield_now().await;
            }
            results.end();
        };
        assert_eq!(tokio::join!(take, add).0, [4, 5, 6]);
    }
}
