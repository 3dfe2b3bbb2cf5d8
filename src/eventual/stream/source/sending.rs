//! How the source of a stream sends a message: within the budget of its peer, its window and the rate of its link.
//!
//! Promises: during each of these waits the source handles the subscriber's messages, whose credit ends them.

use std::pin::pin;

use bytes::Bytes;

use super::{SourceEnd, StreamSource, cost};
use crate::shard::types::{LogPage, LogUnavailable};
use crate::stream::limits::{PEER_UNCREDITED_BYTES_MAX, STATE_SYNC_PART_BYTES, STREAM_SILENCE_MAX};
use crate::stream::message::SourceMessage;
use crate::stream::metrics::Kind;

impl StreamSource {
    /// Reads the next batch of operations, once the peer's budget has room for it.
    pub(super) async fn read_batch(
        &mut self,
    ) -> Result<Result<LogPage, LogUnavailable>, SourceEnd> {
        let wanted = self.window.batch_bytes(self.sync.env.clock.now());
        self.reserve(wanted).await?;
        let batch = self.sync.shard.read_ops(self.cursor, wanted);
        // An operation is never split, so a single one can be a hundred times as long as wanted.
        let length: usize = batch.iter().flat_map(|page| &page.ops).map(|op| op.bytes.len()).sum();
        if length <= wanted || self.try_reserve(length - wanted) {
            return Ok(batch);
        }
        drop(batch);
        self.reserve(length).await?;
        Ok(self.sync.shard.read_ops(self.cursor, wanted))
    }

    fn try_reserve(&mut self, bytes: usize) -> bool {
        self.options.pace.is_some() || self.reservation.try_add(bytes)
    }

    /// Waits until the reservation has so many bytes beyond those in the window.
    async fn reserve(&mut self, bytes: usize) -> Result<(), SourceEnd> {
        self.reservation.shrink_to(self.window.uncredited());
        if self.try_reserve(bytes) {
            return Ok(());
        }
        let mut reserved = pin!(self.reservation.wait_for(bytes.min(PEER_UNCREDITED_BYTES_MAX)));
        loop {
            // Otherwise the subscriber would take the wait for a stuck stream.
            if self.must_answer {
                self.send_state().await?;
            }
            tokio::select! {
                biased;
                reserved = &mut reserved => {
                    self.reservation.add(reserved);
                    return Ok(());
                }
                request = self.stream.recv.recv() => self.handle_message(request)?,
                () = tokio::time::sleep(STREAM_SILENCE_MAX), if !self.window.is_empty() => {
                    return Err(SourceEnd::Silent);
                }
            }
        }
    }

    /// Sends a message that counts against the window.
    pub(in crate::stream) async fn push_counted(
        &mut self,
        kind: Kind,
        message: SourceMessage,
    ) -> Result<(), SourceEnd> {
        let bytes = message.encode();
        self.window.record_sent(self.sync.env.clock.now(), cost(&bytes));
        self.push(kind, bytes).await
    }

    /// Sends a message that counts against the window, in parts if it is too long for the network.
    pub(in crate::stream) async fn push_in_parts(
        &mut self,
        kind: Kind,
        message: SourceMessage,
    ) -> Result<(), SourceEnd> {
        let whole = message.encode();
        if whole.len() <= STATE_SYNC_PART_BYTES {
            self.window.record_sent(self.sync.env.clock.now(), cost(&whole));
            return self.push(kind, whole).await;
        }
        let starts = (0..whole.len()).step_by(STATE_SYNC_PART_BYTES);
        let lefts = (0..u32::try_from(starts.len()).unwrap_or(u32::MAX)).rev();
        for (start, remaining) in starts.zip(lefts) {
            let bytes = whole.slice(start..whole.len().min(start + STATE_SYNC_PART_BYTES));
            while !self.has_credit() {
                self.receive().await?;
            }
            self.push_counted(kind, SourceMessage::Part { left: remaining, bytes }).await?;
        }
        Ok(())
    }

    /// Sends a message at the link's rate.
    pub(in crate::stream) async fn push(
        &mut self,
        kind: Kind,
        bytes: Bytes,
    ) -> Result<(), SourceEnd> {
        self.sync.metrics.sent(kind, bytes.len());
        if !self.window.is_empty() {
            self.progress.waits_since.lock().get_or_insert(self.sync.env.clock.now());
        }
        loop {
            let wait = self.sync.rate_limit(self.peer, self.options.pace, bytes.len());
            if wait.is_zero() {
                break;
            }
            let mut paced = pin!(tokio::time::sleep(wait));
            loop {
                tokio::select! {
                    biased;
                    request = self.stream.recv.recv() => self.handle_message(request)?,
                    () = &mut paced => break,
                }
            }
        }
        let send = self.stream.send.clone();
        loop {
            tokio::select! {
                biased;
                request = self.stream.recv.recv() => self.handle_message(request)?,
                free_space = send.reserve() => {
                    free_space.map_err(|_closed| SourceEnd::Gone)?.send(bytes);
                    self.lively_at = self.sync.env.clock.now();
                    return Ok(());
                }
                () = tokio::time::sleep(STREAM_SILENCE_MAX) => return Err(SourceEnd::Silent),
            }
        }
    }
}
