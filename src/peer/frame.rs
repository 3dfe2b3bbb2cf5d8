//! Frames, the unit of the peer protocol: a header of 20 bytes and a payload.
//!
//! Promises: no input causes a panic, or makes the reader hold more than one frame of
//! `PEER_FRAME_BYTES_MAX` besides its buffer, and one for each queue where it joins parts. Frames have no checksum of their own: TCP has one,
//! and durable data gets a checksum where it is stored. Relies on the bytes arriving in order.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use super::{Backlog, Channel, Priority};
use crate::limits::{PEER_FRAME_BYTES_MAX, PEER_PARTIAL_FRAMES_MAX};
use tetrarch_runtime::buffers;

/// The version of the frame format, which every frame contains.
const FORMAT: u8 = 1;

/// Length of a frame's header: length u32, format u8, kind u8, channel u8, priority u8, id u64,
/// argument u32.
pub const HEADER_BYTES: usize = 20;

/// Bytes requested from the socket at once.
const READ_BYTES: usize = 64 * 1024;

/// The kind of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// The sender's part of the handshake.
    Hello = 1,
    /// The sender rejects the peer, and closes the connection.
    Refusal = 2,
    /// A request; the argument is its timeout in milliseconds.
    Call = 3,
    /// The reply to a call or a bulk transfer.
    Answer = 4,
    /// The call or bulk transfer was rejected before anything was done; the payload contains the
    /// reason.
    Refused = 5,
    /// Opens a stream; the payload is its header.
    StreamOpen = 6,
    /// A message of a stream.
    StreamData = 7,
    /// The sender will send no more on this stream.
    StreamEnd = 8,
    /// The sender will read no more on this stream.
    StreamStop = 9,
    /// The sender has consumed a part of the window; the argument is its size.
    StreamCredit = 10,
    /// Keepalive request.
    Ping = 11,
    /// Keepalive reply.
    Pong = 12,
    /// Starts a bulk transfer; the payload is its header.
    BulkOpen = 13,
    /// A chunk of a bulk transfer.
    BulkData = 14,
    /// The bulk transfer is complete.
    BulkEnd = 15,
    /// The next bytes of the payload of a later frame with this id; the argument is the number of bytes
    /// that remain, including these. With the argument 0, that frame will not be sent.
    Part = 16,
}

impl Kind {
    const ALL: [Self; 16] = [
        Self::Hello,
        Self::Refusal,
        Self::Call,
        Self::Answer,
        Self::Refused,
        Self::StreamOpen,
        Self::StreamData,
        Self::StreamEnd,
        Self::StreamStop,
        Self::StreamCredit,
        Self::Ping,
        Self::Pong,
        Self::BulkOpen,
        Self::BulkData,
        Self::BulkEnd,
        Self::Part,
    ];

    fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.get(usize::from(byte).checked_sub(1)?).copied()
    }
}

/// A message on the wire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The kind of the frame.
    pub kind: Kind,
    /// The addressed part of the receiving node, for the kinds that have one.
    pub channel: Channel,
    /// The priority of the frame, and of the reply to it.
    pub priority: Priority,
    /// The call or stream that the frame belongs to. The node that made the connection assigns the
    /// ids.
    pub id: u64,
    /// A number whose meaning depends on the kind.
    pub arg: u32,
    /// The payload.
    pub payload: Bytes,
}

/// Why bytes are not a valid frame.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// Another frame format.
    #[error("unknown frame format {0}")]
    Format(u8),
    /// A kind that this release does not know.
    #[error("unknown kind of frame {0}")]
    Kind(u8),
    /// An invalid priority.
    #[error("unknown priority {0} in a frame")]
    Priority(u8),
    /// A payload longer than the limit.
    #[error("a frame of {0} bytes exceeds the limit of {PEER_FRAME_BYTES_MAX} bytes")]
    TooLong(u32),
    /// Parts that add up to no frame.
    #[error("the parts of a frame do not fit together")]
    Parts,
    /// The connection ended inside a frame.
    #[error("the connection ended within a frame")]
    Cut,
    /// The socket failed.
    #[error("read failed: {0}")]
    Io(#[from] std::io::Error),
}

impl Frame {
    /// Creates a frame without channel, argument or payload.
    pub const fn bare(kind: Kind, priority: Priority, id: u64) -> Self {
        Self { kind, channel: Channel(0), priority, id, arg: 0, payload: Bytes::new() }
    }

    /// Creates a frame with a payload, without channel or argument.
    pub const fn with(kind: Kind, priority: Priority, id: u64, payload: Bytes) -> Self {
        Self { kind, channel: Channel(0), priority, id, arg: 0, payload }
    }

    /// Returns the length of the frame on the wire.
    pub fn wire_bytes(&self) -> usize {
        HEADER_BYTES.saturating_add(self.payload.len())
    }

    /// Removes the first bytes of the payload, and returns them as a part.
    pub(super) fn split_part(&mut self, bytes: usize) -> Self {
        let arg = u32::try_from(self.payload.len()).expect("the bound on frames fits 32 bits");
        Self { arg, ..Self::with(Kind::Part, self.priority, self.id, self.payload.split_to(bytes)) }
    }

    /// Writes the header.
    ///
    /// # Panics
    ///
    /// When the payload is longer than the limit: senders check it before they queue a frame.
    pub fn put_header(&self, out: &mut BytesMut) {
        assert!(
            self.payload.len() <= PEER_FRAME_BYTES_MAX,
            "a frame of {} bytes must not reach the writer",
            self.payload.len()
        );
        let length = u32::try_from(self.payload.len()).expect("the bound on frames fits 32 bits");
        out.put_u32_le(length);
        out.put_u8(FORMAT);
        out.put_u8(self.kind as u8);
        out.put_u8(self.channel.0);
        out.put_u8(match self.priority {
            Priority::Control => 0,
            Priority::Data => 1,
        });
        out.put_u64_le(self.id);
        out.put_u32_le(self.arg);
    }

    /// Writes the whole frame.
    pub fn put(&self, out: &mut BytesMut) {
        self.put_header(out);
        out.put_slice(&self.payload);
    }
}

/// Parses a header; returns the frame without its payload, and the payload's length.
fn parse_header(mut header: &[u8]) -> Result<(Frame, usize), FrameError> {
    let length = header.get_u32_le();
    let format = header.get_u8();
    let kind = header.get_u8();
    let channel = Channel(header.get_u8());
    let priority = header.get_u8();
    let id = header.get_u64_le();
    let arg = header.get_u32_le();
    if format != FORMAT {
        return Err(FrameError::Format(format));
    }
    let kind = Kind::from_byte(kind).ok_or(FrameError::Kind(kind))?;
    let priority = match priority {
        0 => Priority::Control,
        1 => Priority::Data,
        other => return Err(FrameError::Priority(other)),
    };
    let bytes = usize::try_from(length).unwrap_or(usize::MAX);
    if bytes > PEER_FRAME_BYTES_MAX {
        return Err(FrameError::TooLong(length));
    }
    Ok((Frame { kind, channel, priority, id, arg, payload: Bytes::new() }, bytes))
}

/// The receiving direction of a connection.
pub(super) type ReadHalf = Box<dyn AsyncRead + Send + Unpin>;

/// The sending direction of a connection.
pub(super) type WriteHalf = Box<dyn AsyncWrite + Send + Unpin>;

/// Reads frames from a byte stream.
#[derive(Debug)]
pub struct FrameReader<R> {
    io: R,
    buffer: BytesMut,
    reads: Arc<AtomicU64>,
    /// Set if the reader joins parts, whose arrival it records there.
    backlog: Option<Backlog>,
    begun: Vec<Begun>,
}

/// A frame of which only parts have arrived.
#[derive(Debug)]
struct Begun {
    id: u64,
    payload: Vec<u8>,
    missing: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Creates a reader of `io`. `already_read` are bytes that were read from `io` before.
    pub fn new(io: R, already_read: &[u8]) -> Self {
        let mut buffer = BytesMut::with_capacity(READ_BYTES);
        buffer.extend_from_slice(already_read);
        Self { io, buffer, reads: Arc::default(), backlog: None, begun: Vec::new() }
    }

    /// Makes the reader join parts, and return only whole frames.
    pub(super) fn join_parts(&mut self, backlog: Backlog) {
        self.backlog = Some(backlog);
    }

    /// Returns a counter that grows with every successful read, so that a long frame counts as a
    /// sign of life before it is complete.
    pub fn reads(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.reads)
    }

    /// Returns the next frame; `None` when the stream ended between two frames. Not cancel safe.
    pub async fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        loop {
            while self.buffer.len() < HEADER_BYTES {
                if self.fill().await? == 0 {
                    return if self.buffer.is_empty() { Ok(None) } else { Err(FrameError::Cut) };
                }
            }
            let (mut frame, length) = parse_header(&self.buffer.split_to(HEADER_BYTES))?;
            if frame.kind == Kind::Part && self.backlog.is_some() {
                self.part(&frame, length).await?;
                continue;
            }
            // Frames without a payload may come between the parts, and their ids may mean something else.
            frame.payload = match (length > 0).then(|| self.take_begun(frame.id)).flatten() {
                None => self.payload(length).await?,
                Some(Begun { mut payload, missing, .. }) if missing == length => {
                    self.extend(&mut payload, length).await?;
                    buffers::freeze(payload)
                }
                Some(_) => return Err(FrameError::Parts),
            };
            return Ok(Some(frame));
        }
    }

    fn take_begun(&mut self, id: u64) -> Option<Begun> {
        let position = self.begun.iter().position(|begun| begun.id == id)?;
        Some(self.begun.swap_remove(position))
    }

    /// Reads a part into the memory of its frame.
    async fn part(&mut self, part: &Frame, length: usize) -> Result<(), FrameError> {
        let (id, missing, begun) = (part.id, part.arg as usize, self.take_begun(part.id));
        if missing == 0 && length == 0 {
            return Ok(());
        }
        let fits = begun.as_ref().is_none_or(|begun| begun.missing == missing);
        if !fits
            || length >= missing
            || missing > PEER_FRAME_BYTES_MAX
            || self.begun.len() >= PEER_PARTIAL_FRAMES_MAX
        {
            return Err(FrameError::Parts);
        }
        let mut payload =
            begun.map_or_else(|| buffers::with_capacity(missing), |begun| begun.payload);
        self.extend(&mut payload, length).await?;
        self.begun.push(Begun { id, payload, missing: missing - length });
        self.backlog.iter().for_each(Backlog::record_progress);
        Ok(())
    }

    /// Reads a payload into memory of its own: a slice of the read buffer would keep the whole
    /// buffer alive as long as the receiver keeps a small message.
    async fn payload(&mut self, length: usize) -> Result<Bytes, FrameError> {
        if let Some(whole) = self.buffer.get(..length) {
            let payload = Bytes::copy_from_slice(whole);
            self.buffer.advance(length);
            return Ok(payload);
        }
        let mut payload = buffers::with_capacity(length);
        self.extend(&mut payload, length).await?;
        Ok(buffers::freeze(payload))
    }

    /// Appends the next bytes to a payload.
    async fn extend(&mut self, payload: &mut Vec<u8>, length: usize) -> Result<(), FrameError> {
        let end = payload.len() + length;
        payload.put((&mut self.buffer).take(length));
        while payload.len() < end {
            let missing = end.saturating_sub(payload.len());
            if AsyncReadExt::take(&mut self.io, missing as u64).read_buf(payload).await? == 0 {
                return Err(FrameError::Cut);
            }
            self.reads.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Reads and discards everything up to the end of the stream.
    pub async fn discard(&mut self) -> Result<(), FrameError> {
        loop {
            self.buffer.clear();
            if self.fill().await? == 0 {
                return Ok(());
            }
        }
    }

    async fn fill(&mut self) -> Result<usize, FrameError> {
        self.buffer.reserve(READ_BYTES);
        let bytes = self.io.read_buf(&mut self.buffer).await?;
        self.reads.fetch_add(1, Ordering::Relaxed);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn frames() -> impl Strategy<Value = Frame> {
        let payload = prop_oneof![
            proptest::collection::vec(any::<u8>(), 0..300),
            (70_000usize..200_000).prop_map(|n| vec![7; n]),
        ];
        (1u8..=15, any::<u8>(), any::<bool>(), any::<u64>(), any::<u32>(), payload).prop_map(
            |(kind, channel, control, id, arg, payload)| Frame {
                kind: Kind::from_byte(kind).unwrap(),
                channel: Channel(channel),
                priority: if control { Priority::Control } else { Priority::Data },
                id,
                arg,
                payload: Bytes::from(payload),
            },
        )
    }

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
    }

    async fn read_all(bytes: &[u8], ahead: usize) -> (Vec<Frame>, Option<FrameError>) {
        let ahead = ahead.min(bytes.len());
        let mut reader = FrameReader::new(&bytes[ahead..], &bytes[..ahead]);
        let mut read = Vec::new();
        loop {
            match reader.next().await {
                Ok(Some(frame)) => read.push(frame),
                Ok(None) => return (read, None),
                Err(error) => return (read, Some(error)),
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

        #[test]
        fn frames_round_trip(
            sent in proptest::collection::vec(frames(), 0..8),
            ahead in 0usize..100_000,
            lost in 0usize..400,
        ) {
            let mut encoded = BytesMut::new();
            sent.iter().for_each(|frame| frame.put(&mut encoded));
            let (read, error) = block_on(read_all(&encoded, ahead));
            prop_assert!(error.is_none());
            prop_assert_eq!(&read, &sent);
            // A truncated stream yields a prefix of the sent frames, and no other frame.
            encoded.truncate(encoded.len().saturating_sub(lost));
            let (read, _) = block_on(read_all(&encoded, ahead));
            prop_assert_eq!(&read[..], &sent[..read.len()]);
        }

        #[test]
        fn arbitrary_bytes_never_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..2_000),
            plausible in any::<bool>(),
        ) {
            let mut bytes = bytes;
            if plausible && bytes.len() > 6 {
                bytes[2..6].copy_from_slice(&[0, 0, FORMAT, 3]);
            }
            block_on(read_all(&bytes, 0));
        }
    }

    #[test]
    fn parts_that_add_up_to_no_frame_are_refused() {
        let frame = |kind, id, arg, bytes| Frame {
            arg,
            ..Frame::with(kind, Priority::Data, id, Bytes::from(vec![1; bytes]))
        };
        let part = |id, arg| frame(Kind::Part, id, arg, 4);
        for frames in [
            vec![part(1, 4)],
            vec![part(1, u32::MAX)],
            vec![part(1, 10), part(1, 10)],
            vec![part(1, 10), frame(Kind::Call, 1, 0, 7)],
            (0..=PEER_PARTIAL_FRAMES_MAX as u64).map(|id| part(id, 10)).collect(),
        ] {
            let mut encoded = BytesMut::new();
            frames.iter().for_each(|frame| frame.put(&mut encoded));
            let mut reader = FrameReader::new(&*encoded, &[]);
            reader.join_parts(Backlog::default());
            assert!(matches!(block_on(reader.next()), Err(FrameError::Parts)), "{frames:?}");
        }
    }

    #[test]
    fn oversized_frame_is_refused_unread() {
        let mut encoded = BytesMut::new();
        Frame::bare(Kind::Call, Priority::Data, 1).put(&mut encoded);
        encoded[..4].copy_from_slice(&(8 * 1024 * 1024 + 1u32).to_le_bytes());
        let (read, error) = block_on(read_all(&encoded, 0));
        assert!(read.is_empty());
        assert!(matches!(error, Some(FrameError::TooLong(8_388_609))));
    }
}
