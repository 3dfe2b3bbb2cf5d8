//! Encodes the responses of a watch stream, and hands them to its connection.
//!
//! A revision must be one message unless the watch asks for fragments, since a client resumes after the revision of
//! its last event. So a large delivery is read twice: to size its messages, and to send them in pieces.
//!
//! Promises: a client that does not read keeps one batch of small responses or one piece here. It keeps a part of a
//! large delivery only until another watch needs that memory. A message whose events have changed since it was sized
//! is never completed.

use std::ops::Range;

use bytes::{BufMut, Bytes};
use prost::Message;
use prost::encoding::message;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::convert;
use crate::failure::Failure;
use crate::limits::{WATCH_CHUNK_WAIT_MAX, WATCH_SEND_BYTES, WATCH_STALL_MAX};
use crate::protocol::Protocol;
use crate::store::{EtcdError, LargeDelivery};
use tetrarch_etcd_client::messages::{Event, WatchResponse};
use tetrarch_etcd_client::{Code, frames};
use tetrarch_model::etcd::EventPosition;
use tetrarch_service::{Context, WatchMemory, WatchReservation, WatchShare};

/// The number of the field `events` of a response.
const EVENTS_TAG: u32 = 11;

/// Most bytes of the names and numbers of an event in JSON.
const JSON_EVENT_BYTES: usize = 384;

/// The responses of a stream that its connection has not taken yet.
pub(super) struct Outbox {
    protocol: Protocol,
    memory: WatchMemory,
    sender: mpsc::Sender<Vec<Bytes>>,
    /// Finished chunks. Each message of the gateway is one, since some clients parse each chunk alone.
    chunks: Vec<Bytes>,
    /// The chunk that is being written.
    open: Vec<u8>,
}

/// The events that one part of a delivery contributes to one message.
struct Segment {
    part: EventPosition,
    events: Range<usize>,
    /// Their length in gRPC.
    bytes: usize,
}

/// A large delivery whose messages are sized.
pub(super) struct SizedDelivery {
    delivery: Box<LargeDelivery>,
    context: Context,
    messages: Vec<Vec<Segment>>,
    /// The part that was read last, with its position.
    held: Option<(EventPosition, Vec<Event>, WatchReservation)>,
}

/// Encoded bytes with their memory.
struct Reserved {
    bytes: Vec<u8>,
    _memory: WatchReservation,
}

impl Reserved {
    fn new(bytes: Vec<u8>, mut memory: WatchReservation) -> Self {
        memory.resize(bytes.len());
        Self { bytes, _memory: memory }
    }
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns the failure of a read of events. A client gives up a watch after any other code.
pub(super) fn resumable(reason: impl std::fmt::Display) -> Failure {
    Failure::new(Code::UNAVAILABLE, format!("the events cannot be read now: {reason}"))
}

fn write_json(value: &impl serde::Serialize, out: &mut Vec<u8>) {
    serde_json::to_writer(out, value).expect("a message holds only JSON values");
}

fn length(segments: &[Segment]) -> usize {
    segments.iter().map(|segment| segment.bytes).sum()
}

impl SizedDelivery {
    /// Divides a delivery into messages, each with one event or at most `bytes_max` of them.
    pub(super) async fn of(
        delivery: Box<LargeDelivery>,
        bytes_max: usize,
        context: Context,
    ) -> Result<Self, EtcdError> {
        let (mut next, mut open, mut open_bytes) =
            (Some(delivery.start()), Vec::<Segment>::new(), 0);
        let mut sized = Self { delivery, context, messages: Vec::new(), held: None };
        while let Some(part) = next {
            next = sized.read(part).await?;
            for (number, event) in sized.held.iter().flat_map(|held| &held.1).enumerate() {
                let bytes = message::encoded_len(EVENTS_TAG, event);
                if open_bytes > 0 && open_bytes + bytes > bytes_max {
                    sized.messages.push(std::mem::take(&mut open));
                    open_bytes = 0;
                }
                open_bytes += bytes;
                match open.last_mut().filter(|last| last.part == part) {
                    Some(last) => (last.events.end, last.bytes) = (number + 1, last.bytes + bytes),
                    None => open.push(Segment { part, events: number..number + 1, bytes }),
                }
            }
        }
        sized.messages.extend((open_bytes > 0).then_some(open));
        Ok(sized)
    }

    /// Returns the bytes of events in its longest message; `None` if it has no events.
    pub(super) fn longest(&self) -> Option<usize> {
        self.messages.iter().map(|segments| length(segments)).max()
    }

    /// Replaces the part that is held. Returns where the next one begins.
    async fn read(&mut self, from: EventPosition) -> Result<Option<EventPosition>, EtcdError> {
        self.held = None;
        let part = self.delivery.part(from, &self.context).await?;
        self.held =
            Some((from, part.events.into_iter().map(convert::event).collect(), part.memory));
        Ok(part.next)
    }

    /// Encodes a segment. In JSON each event has a comma before it.
    async fn encode(&mut self, segment: &Segment, protocol: Protocol) -> Result<Reserved, Failure> {
        if self.held.as_ref().is_none_or(|held| held.0 != segment.part) {
            self.read(segment.part).await.map_err(resumable)?;
        }
        let (_, events, memory) = self.held.take().expect("the part was just read");
        let events = events.get(segment.events.clone()).unwrap_or_default();
        if message::encoded_len_repeated(EVENTS_TAG, events) != segment.bytes {
            return Err(resumable("a compaction has removed their previous versions"));
        }
        let mut bytes = Vec::with_capacity(segment.bytes);
        for event in events {
            if protocol == Protocol::Gateway {
                bytes.push(b',');
                write_json(event, &mut bytes);
            } else {
                message::encode(EVENTS_TAG, event, &mut bytes);
            }
        }
        Ok(Reserved::new(bytes, memory))
    }
}

impl Outbox {
    pub(super) fn new(
        protocol: Protocol,
        memory: WatchMemory,
    ) -> (Self, mpsc::Receiver<Vec<Bytes>>) {
        let (sender, receiver) = mpsc::channel(1);
        (Self { protocol, memory, sender, chunks: Vec::new(), open: Vec::new() }, receiver)
    }

    /// Adds a small response.
    pub(super) fn push(&mut self, response: &WatchResponse) {
        if self.protocol != Protocol::Gateway {
            return frames::write(response, &mut self.open);
        }
        self.begin_line(response);
        self.open.extend(b"}\n");
        self.end_chunk();
    }

    fn begin_line(&mut self, response: &WatchResponse) {
        self.open.extend(br#"{"result":"#);
        write_json(response, &mut self.open);
    }

    fn end_chunk(&mut self) {
        if !self.open.is_empty() {
            self.chunks.push(std::mem::take(&mut self.open).into());
        }
    }

    /// Waits until the connection has taken all responses, or is gone. Cancel-safe.
    pub(super) async fn flush(&mut self) {
        self.end_chunk();
        while let Ok(capacity_left) = self.sender.reserve().await
            && !self.chunks.is_empty()
        {
            capacity_left.send(std::mem::take(&mut self.chunks));
        }
        self.chunks.clear();
    }

    /// Flushes if a batch is complete.
    pub(super) async fn flush_if_full(&mut self) {
        if self.open.len() + self.chunks.iter().map(Bytes::len).sum::<usize>() >= WATCH_SEND_BYTES {
            self.flush().await;
        }
    }

    /// Sends a large delivery; `head` is a response without events. After a failure the stream must end.
    pub(super) async fn send_large(
        &mut self,
        mut head: WatchResponse,
        mut sized: SizedDelivery,
    ) -> Result<(), Failure> {
        let mut messages = std::mem::take(&mut sized.messages).into_iter();
        while let Some(segments) = messages.next() {
            head.fragment = messages.len() > 0;
            if self.protocol == Protocol::Gateway {
                self.send_line(&head, &segments, &mut sized).await?;
                continue;
            }
            let length =
                u32::try_from(head.encoded_len() + length(&segments)).map_err(resumable)?;
            self.open.put_u8(0);
            self.open.put_u32(length);
            self.open.extend(head.encode_to_vec());
            for segment in &segments {
                self.send_pieces(segment, 0, &mut sized).await?;
            }
        }
        Ok(())
    }

    /// Sends a message of the gateway: as one chunk if there is memory for that, and otherwise in pieces.
    async fn send_line(
        &mut self,
        head: &WatchResponse,
        segments: &[Segment],
        sized: &mut SizedDelivery,
    ) -> Result<(), Failure> {
        let bytes =
            segments.iter().map(|it| it.bytes / 3 * 4 + it.events.len() * JSON_EVENT_BYTES).sum();
        let whole = match bytes <= self.memory.limit(WatchShare::Chunks) {
            true => self.memory.reserve(WatchShare::Chunks, bytes, WATCH_CHUNK_WAIT_MAX).await.ok(),
            false => None,
        };
        self.begin_line(head);
        // The events go before the closing brace.
        self.open.pop();
        self.open.extend(br#","events":["#);
        for (number, segment) in segments.iter().enumerate() {
            let comma = usize::from(number == 0);
            if whole.is_some() {
                let encoded = sized.encode(segment, self.protocol).await?;
                self.open.extend(encoded.bytes.get(comma..).unwrap_or_default());
            } else {
                self.send_pieces(segment, comma, sized).await?;
            }
        }
        self.open.extend(b"]}}\n");
        if let Some(memory) = whole {
            self.chunks
                .push(Bytes::from_owner(Reserved::new(std::mem::take(&mut self.open), memory)));
        }
        self.flush().await;
        Ok(())
    }

    /// Sends a segment from an offset on. It reads the segment again each time that it had to give its memory up.
    async fn send_pieces(
        &mut self,
        segment: &Segment,
        mut offset: usize,
        sized: &mut SizedDelivery,
    ) -> Result<(), Failure> {
        let memory = self.memory.clone();
        loop {
            let encoded = sized.encode(segment, self.protocol).await?;
            let mut wanted_back =
                std::pin::pin!(memory.wanted_back(WatchShare::Reads, Instant::now()));
            for piece in encoded.bytes.get(offset..).unwrap_or_default().chunks(WATCH_SEND_BYTES) {
                self.open.extend(piece);
                offset += piece.len();
                let stalled = async {
                    tokio::time::sleep(WATCH_STALL_MAX).await;
                    memory.wanted(WatchShare::Reads).await;
                };
                tokio::select! {
                    biased;
                    () = self.flush() => {}
                    () = &mut wanted_back => break,
                    () = stalled => break,
                }
            }
            let is_done = offset >= encoded.bytes.len();
            drop(encoded);
            self.flush().await;
            if is_done {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests;
