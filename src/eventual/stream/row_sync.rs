//! State sync: rows instead of operations, when the log does not reach back.
//!
//! Logs are trimmed, and a new replica has nothing. Promises: the subscriber's vector moves only
//! when all rows are merged (rule R1), so an interruption leaves a correct, merely older replica.
//! It moves to what the source had before the first row was read. Changes made meanwhile on either
//! node are not lost: those at the source are above that vector and come as operations; those at
//! the subscriber are above what the rows can remove. Operations that the rows contain wait until
//! the rows are merged (R7).

use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::digest_diff::BucketDigests;
use super::message::{SourceMessage, SubscriberMessage};
use super::metrics::Kind;
use super::namespace_sync::NamespaceSync;
use super::source::{SourceEnd, StreamSource, cost};
use crate::limits::SNAPSHOT_PAGE_BYTES;
use crate::shard::request_sync::RequestPage;
use crate::shard::state_sync::LossesFirst;
use crate::shard::sync_space::SyncSpace;
use crate::shard::types::{ReadError, ShardStopped, SyncHeads};
use crate::stream::limits::{STATE_SYNC_PAGE_BYTES_MAX, STATE_SYNC_PART_BYTES};
use tetrarch_model::codec::CodecError;
use tetrarch_peer::PeerStream;
use tetrarch_runtime::planted::{self, Bug};

/// Why a subscriber's state sync was aborted.
#[derive(Debug, thiserror::Error)]
pub(super) enum SyncAborted {
    /// The source closed the stream, or the connection broke.
    #[error("the source closed the stream")]
    Gone,
    /// No message arrived in time.
    #[error("no message from the source for {0:?}")]
    Stalled(Duration),
    /// The rows would fill the disk.
    #[error("the disk has no room for the rows")]
    NoSpace,
    /// The source sent a message that is invalid at this point.
    #[error("the source broke the protocol")]
    Protocol,
    /// The source sent a message that cannot be decoded.
    #[error(transparent)]
    Unreadable(#[from] CodecError),
    /// The shard cannot be read.
    #[error(transparent)]
    Shard(#[from] ReadError),
    /// The shard has stopped.
    #[error(transparent)]
    Stop(#[from] ShardStopped),
}

/// Sends a state sync to a subscriber.
pub(super) async fn send_rows(source: &mut StreamSource) -> Result<(), SourceEnd> {
    source.push(Kind::Rows, SourceMessage::LogTrimmed.encode()).await?;
    let SubscriberMessage::Rows = answer(source).await? else {
        return Err(SourceEnd::Protocol("expected a request for rows"));
    };
    let shard = source.sync.shard.clone();
    tracing::info!(namespace = %shard.namespace(), "sending a state sync");
    // Read before the first row: a stability ack newer than the vector would claim what is not
    // sent.
    let heads = shard.heads();
    let (digests, vector) = BucketDigests::of(&shard).await?;
    source
        .push(Kind::Rows, SourceMessage::OfferRows(vector.clone(), digests.groups()).encode())
        .await?;
    let SubscriberMessage::Differ(groups) = answer(source).await? else {
        return Err(SourceEnd::Protocol("expected the differing groups"));
    };
    source.push(Kind::Rows, SourceMessage::Buckets(digests.buckets_of(&groups)).encode()).await?;
    let SubscriberMessage::RequestBuckets(wanted) = answer(source).await? else {
        return Err(SourceEnd::Protocol("expected the differing buckets"));
    };
    let wanted = Arc::new(wanted);
    let mut from = None;
    while !wanted.is_empty() {
        while !source.has_credit() {
            source.receive().await?;
        }
        let page = shard.snapshot_page(from, Some(Arc::clone(&wanted)), SNAPSHOT_PAGE_BYTES);
        let page = page.await?;
        from = page.to.clone();
        source.push_in_parts(Kind::Rows, SourceMessage::Page(Box::new(page))).await?;
        if from.is_none() {
            break;
        }
    }
    if shard.settings().syncs_requests {
        send_requests(source).await?;
    }
    source.push(Kind::Rows, SourceMessage::Done(vector.clone(), Box::new(heads)).encode()).await?;
    source.sent.join(&vector);
    Ok(())
}

/// Sends the idempotency records that the subscriber lacks. An empty page shows it that the source is at work.
async fn send_requests(source: &mut StreamSource) -> Result<(), SourceEnd> {
    let (has, mut from) = (source.sync.peer_vector(source.peer), None);
    loop {
        while !source.has_credit() {
            source.receive().await?;
        }
        let RequestPage { requests, next } =
            source.sync.shard.request_page(from, has.clone()).await?;
        source.push_in_parts(Kind::Rows, SourceMessage::Requests(requests)).await?;
        from = next;
        if from.is_none() {
            return Ok(());
        }
    }
}

async fn answer(source: &mut StreamSource) -> Result<SubscriberMessage, SourceEnd> {
    loop {
        if let Some(request) = source.request.take() {
            return Ok(request);
        }
        source.receive().await?;
    }
}

/// Receives a state sync from a source whose log does not reach back. Every message must arrive
/// within `timeout`.
pub(super) async fn take(
    sync: &NamespaceSync,
    stream: &mut PeerStream,
    timeout: Duration,
    mut space: SyncSpace<'_>,
) -> Result<(), SyncAborted> {
    // It counts as aborted unless it is completed, whatever ends it.
    let aborted = DropGuard::new(sync, |sync| {
        sync.metrics.state_syncs_cut.inc();
    });
    let namespace = sync.shard.namespace();
    tracing::info!(%namespace, "receiving a state sync");
    sync.metrics.state_syncs_begun.inc();
    let mut reader = SyncReader { stream, timeout, assembler: MessageAssembler::default() };
    reader.ask(sync, SubscriberMessage::Rows).await?;
    let SourceMessage::OfferRows(v0, groups) = reader.receive(sync).await?.0 else {
        return Err(SyncAborted::Protocol);
    };
    let under_way = sync.sync_to(&v0).await;
    let (digests, _) = BucketDigests::of(&sync.shard).await?;
    reader.ask(sync, SubscriberMessage::Differ(digests.differing(&groups))).await?;
    let SourceMessage::Buckets(buckets) = reader.receive(sync).await?.0 else {
        return Err(SyncAborted::Protocol);
    };
    let wanted = digests.wanted(&buckets);
    reader.ask(sync, SubscriberMessage::RequestBuckets((*wanted).clone())).await?;
    if planted::active(Bug::EventualVectorEarly) {
        sync.shard.finish_state_sync(v0.clone(), SyncHeads::default()).await?;
    }
    let mut pages = LossesFirst::default();
    loop {
        sync.record_rows();
        match reader.receive(sync).await? {
            (SourceMessage::Page(page), bytes) => {
                if page.buckets.as_ref() != Some(&wanted) {
                    return Err(SyncAborted::Protocol);
                }
                if !space.admits_page() {
                    return Err(SyncAborted::NoSpace);
                }
                sync.shard.merge(&mut pages, *page).await?;
                reader.taken(sync, bytes).await?;
            }
            (SourceMessage::Requests(requests), bytes) => {
                sync.shard.merge_requests(requests).await?;
                reader.taken(sync, bytes).await?;
            }
            (SourceMessage::Done(vector, heads), _) => {
                if vector != v0 {
                    return Err(SyncAborted::Protocol);
                }
                sync.shard.finish_state_sync(v0, *heads).await?;
                drop(under_way);
                sync.metrics.state_syncs.inc();
                DropGuard::dismiss(aborted);
                tracing::info!(%namespace, buckets = wanted.len(), "completed a state sync");
                return Ok(sync.apply_ready().await?);
            }
            _ => return Err(SyncAborted::Protocol),
        }
    }
}

/// The subscriber's stream during a state sync.
struct SyncReader<'a> {
    stream: &'a mut PeerStream,
    timeout: Duration,
    assembler: MessageAssembler,
}

impl SyncReader<'_> {
    async fn ask(
        &self,
        sync: &NamespaceSync,
        request: SubscriberMessage,
    ) -> Result<(), SyncAborted> {
        let bytes = request.encode();
        sync.metrics.sent(Kind::Rows, bytes.len());
        self.stream.send.send(bytes).await.map_err(|_closed| SyncAborted::Gone)
    }

    async fn taken(&self, sync: &NamespaceSync, bytes: u64) -> Result<(), SyncAborted> {
        self.ask(sync, SubscriberMessage::Credit { bytes, reached: Vec::new(), pruned: Vec::new() })
            .await
    }

    /// Returns the next message, joined if it comes in parts, and the bytes still to be credited
    /// for it.
    async fn receive(&mut self, sync: &NamespaceSync) -> Result<(SourceMessage, u64), SyncAborted> {
        loop {
            let bytes = tokio::time::timeout(self.timeout, self.stream.recv.recv()).await;
            let bytes: Bytes = bytes
                .map_err(|_late| SyncAborted::Stalled(self.timeout))?
                .ok_or(SyncAborted::Gone)?;
            let cost = cost(&bytes);
            match SourceMessage::decode(&bytes)? {
                SourceMessage::Part { left: remaining, bytes } => {
                    match self.assembler.add(remaining, &bytes)? {
                        Some(whole) => return Ok((SourceMessage::decode(&whole)?, cost)),
                        None => self.taken(sync, cost).await?,
                    }
                }
                // No other message may come between the parts of one.
                _ if self.assembler.next.is_some() => return Err(SyncAborted::Protocol),
                message => return Ok((message, cost)),
            }
        }
    }
}

/// Joins the parts of a message.
#[derive(Debug, Default)]
struct MessageAssembler {
    joined: BytesMut,
    /// How many parts must follow the next one; `None` between messages.
    next: Option<u32>,
}

impl MessageAssembler {
    /// Adds a part; returns the message if this was the last one.
    fn add(&mut self, remaining: u32, part: &Bytes) -> Result<Option<Bytes>, SyncAborted> {
        let follows = self.next.is_none_or(|next| next == remaining);
        let bytes = self.joined.len() + part.len();
        // Each part needs a credit message in return, so their number is limited as well.
        let count_max = u32::try_from(STATE_SYNC_PAGE_BYTES_MAX / STATE_SYNC_PART_BYTES);
        let is_short =
            bytes <= STATE_SYNC_PAGE_BYTES_MAX && count_max.is_ok_and(|max| remaining <= max);
        if !follows || !is_short {
            return Err(SyncAborted::Protocol);
        }
        self.joined.extend_from_slice(part);
        self.next = remaining.checked_sub(1);
        Ok((remaining == 0).then(|| self.joined.split().freeze()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_parts_are_joined_in_order_and_limited() {
        let part = Bytes::from_static(b"ab");
        let mut assembler = MessageAssembler::default();
        assert!(assembler.add(1, &part).unwrap().is_none());
        assert_eq!(assembler.add(0, &part).unwrap().unwrap(), "abab");
        assert_eq!(
            assembler.add(0, &part).unwrap().unwrap(),
            "ab",
            "nothing is left of the one before"
        );
        for (first, second) in [(2, 2), (2, 0), (2, 3)] {
            let mut assembler = MessageAssembler::default();
            assert!(assembler.add(first, &part).is_ok());
            assert!(assembler.add(second, &part).is_err(), "{second} after {first}");
        }
        assert!(MessageAssembler::default().add(u32::MAX, &part).is_err());
        let long = Bytes::from(vec![0; STATE_SYNC_PAGE_BYTES_MAX / 2 + 1]);
        let mut assembler = MessageAssembler::default();
        assert!(assembler.add(1, &long).is_ok() && assembler.add(0, &long).is_err());
    }
}
