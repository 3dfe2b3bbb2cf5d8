//! Admits the write of a client, and passes it to the worker.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::{mpsc, oneshot};

use super::types::{ShardWriteResult, WriteError, WriteRequest};
use super::worker::ShardCommand;
use super::{QueuedBytes, Shard, stopped};
use crate::limits::{EVENTUAL_QUEUE_BYTES, SYNC_WRITE_WAIT_MAX};
use tetrarch_model::eventual::OpRejection;
use tetrarch_storage::budget::{DiskPressure, Purpose, Refusal};

impl Shard {
    /// Makes a write; returns when it is flushed and visible. One that removes versions from an unfinished state
    /// sync waits for its end, for at most [`SYNC_WRITE_WAIT_MAX`].
    ///
    /// # Errors
    ///
    /// See [`WriteError`].
    pub async fn write(&self, request: WriteRequest) -> Result<ShardWriteResult, WriteError> {
        let result = self.write_once(request.clone()).await;
        if !matches!(result, Err(WriteError::Refused(OpRejection::Incomplete))) {
            return result;
        }
        let awaited = self.inner.live.read().local_head.partial_sync.clone();
        let now = self.inner.env.clock.now();
        // The other half is for the write.
        let wait = (request.deadline.since(now) / 2).min(SYNC_WRITE_WAIT_MAX);
        self.wait_for(&awaited, now + wait).await;
        self.write_once(request).await
    }

    async fn write_once(&self, request: WriteRequest) -> Result<ShardWriteResult, WriteError> {
        let inner = &*self.inner;
        let deadline = request.deadline;
        let bytes = request.bytes();
        let waiting = QueuedBytes { sum: Arc::clone(&inner.waiting), bytes };
        let queued = inner.waiting.fetch_add(bytes, Ordering::Relaxed);
        let purpose =
            || if request.change.only_removes() { Purpose::Reserved } else { Purpose::Write };
        let admitted = inner.shard_rows.state.admit(&inner.log, DiskPressure::None, bytes, purpose);
        if queued > EVENTUAL_QUEUE_BYTES || admitted.is_err() {
            inner.counts.refused.fetch_add(1, Ordering::Relaxed);
            let is_full = admitted == Err(Refusal::DiskFull);
            return Err(if is_full { WriteError::DiskFull } else { WriteError::Overloaded });
        }
        let (answer, answered) = oneshot::channel();
        let command = ShardCommand::Write(Box::new(request), answer, waiting);
        match inner.queue.try_send(command) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => {
                inner.counts.refused.fetch_add(1, Ordering::Relaxed);
                return Err(WriteError::Overloaded);
            }
            Err(mpsc::error::TrySendError::Closed(_)) => return Err(stopped().into()),
        }
        let remaining = deadline.since(inner.env.clock.now());
        match tokio::time::timeout(remaining, answered).await {
            Ok(Ok(result)) => result,
            // The worker ended with the write under way.
            Ok(Err(_gone)) => Err(WriteError::TimeUp),
            Err(_elapsed) => Err(WriteError::TimeUp),
        }
    }
}
