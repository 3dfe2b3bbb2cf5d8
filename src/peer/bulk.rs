//! Bulk transfers (snapshots, repair): large bodies, each on a connection of its own.
//!
//! On the shared connection a snapshot of gigabytes would delay all other messages, or need a
//! window of its own. On its own connection TCP provides the flow control.
//!
//! Promises: neither end holds more than a few chunks in memory. An interrupted body ends with an
//! error at the receiver, and is never mistaken for a complete one. A transfer without progress for
//! `PEER_BULK_STALL_MAX` is aborted. A receiver that is gone is detected after `silence_max`,
//! however long a working one may take. No byte of the body is read or sent before the receiver has
//! accepted the transfer. Relies on both ends having admitted each other.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::io::AsyncWriteExt;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::connection::{silence, silence_reason};
use super::frame::{Frame, FrameError, FrameReader, HEADER_BYTES, Kind, ReadHalf, WriteHalf};
use super::handshake::UpgradedConnection;
use super::serve::refused;
use super::{Channel, PeerError, PeerOptions, PeerRequestHandler, Priority, Rejected};
use crate::limits::{
    PEER_BULK_ANSWER_FACTOR, PEER_BULK_ANSWER_MAX, PEER_BULK_CHUNK_BYTES, PEER_BULK_QUEUE,
    PEER_BULK_STALL_MAX, PEER_FRAME_BYTES_MAX, PEER_PING_EVERY, PEER_WRITE_BATCH_BYTES,
};
use tetrarch_model::NodeId;

/// Time for which the rest of the body is read and discarded after an early reply. Closing at once
/// would reset the connection, and the reply could be lost.
const DRAIN: Duration = Duration::from_secs(2);

/// Returns how long the reply may take after a body that has just ended.
pub(super) fn answer_max(began: Instant) -> Duration {
    PEER_BULK_ANSWER_MAX + began.elapsed() * PEER_BULK_ANSWER_FACTOR
}

/// Sends a body and waits for the reply.
pub(super) async fn send(
    upgraded: UpgradedConnection,
    options: &PeerOptions,
    channel: Channel,
    header: Bytes,
    body: BoxStream<'static, io::Result<Bytes>>,
) -> Result<Bytes, PeerError> {
    if header.len() > PEER_FRAME_BYTES_MAX {
        return Err(PeerError::not_sent("the header of the bulk transfer is too long"));
    }
    let mut open = Frame::with(Kind::BulkOpen, Priority::Data, 0, header);
    open.channel = channel;
    let (reads, longest) = (upgraded.reader.reads(), options.silence_max);
    tokio::select! {
        biased;
        answer = exchange(upgraded, open, body) => answer,
        // A receiver that lost power never replies, and nothing resets the connection while nothing
        // is sent.
        () = silence(&reads, options.ping_every, longest, || {}) => {
            Err(PeerError::unknown(silence_reason(longest)))
        }
    }
}

async fn exchange(
    upgraded: UpgradedConnection,
    open: Frame,
    body: BoxStream<'static, io::Result<Bytes>>,
) -> Result<Bytes, PeerError> {
    let UpgradedConnection { mut reader, mut writer, .. } = upgraded;
    write(&mut writer, &open).await.map_err(PeerError::unknown)?;
    // A rejected transfer is tried again and again, and its bodies would fill a slow link.
    match reader.next().await {
        Ok(Some(frame)) if frame.kind == Kind::Pong => {}
        answer => return answered(answer),
    }
    let answer = last_frame(&mut reader);
    tokio::pin!(answer);
    let began = Instant::now();
    let sent = tokio::select! {
        biased;
        // A reply may come before the end of the body: the receiver may reject it without reading
        // on.
        answer = &mut answer => return answered(answer),
        sent = send_body(&mut writer, body) => sent,
    };
    // A receiver that replied early closes the connection, so a reply may follow a failed write.
    let wait_max = if sent.is_ok() { answer_max(began) } else { DRAIN };
    match (timeout(wait_max, answer).await, sent) {
        (Ok(Ok(Some(answer))), _) => answered(Ok(Some(answer))),
        (_, Err(reason)) => Err(PeerError::Unknown { reason }),
        (Ok(answer), Ok(())) => answered(answer),
        (Err(_), Ok(())) => Err(PeerError::unknown(format!("no answer within {wait_max:?}"))),
    }
}

/// Returns the frame that ends the transfer, after any keepalives.
async fn last_frame(reader: &mut FrameReader<ReadHalf>) -> Result<Option<Frame>, FrameError> {
    loop {
        let frame = reader.next().await?;
        if frame.as_ref().is_none_or(|frame| frame.kind != Kind::Pong) {
            return Ok(frame);
        }
    }
}

fn answered(answer: Result<Option<Frame>, FrameError>) -> Result<Bytes, PeerError> {
    match answer {
        Ok(Some(frame)) if frame.kind == Kind::Answer => Ok(frame.payload),
        Ok(Some(frame)) if frame.kind == Kind::Refused => {
            Err(PeerError::Refused { reason: String::from_utf8_lossy(&frame.payload).into_owned() })
        }
        Ok(Some(frame)) => Err(PeerError::unknown(format!(
            "the peer replied to a bulk transfer with {:?}",
            frame.kind
        ))),
        Ok(None) => Err(PeerError::unknown("closed by the peer before it replied")),
        Err(error) => Err(PeerError::unknown(error.to_string())),
    }
}

async fn send_body(
    writer: &mut WriteHalf,
    mut body: BoxStream<'static, io::Result<Bytes>>,
) -> Result<(), String> {
    while let Some(piece) = body.next().await {
        let mut piece = piece.map_err(|error| format!("cannot read the body to send: {error}"))?;
        while !piece.is_empty() {
            let chunk = piece.split_to(piece.len().min(PEER_BULK_CHUNK_BYTES));
            write(writer, &Frame::with(Kind::BulkData, Priority::Data, 0, chunk)).await?;
        }
    }
    write(writer, &Frame::bare(Kind::BulkEnd, Priority::Data, 0)).await
}

async fn write(writer: &mut WriteHalf, frame: &Frame) -> Result<(), String> {
    let mut header = BytesMut::with_capacity(HEADER_BYTES);
    frame.put_header(&mut header);
    for piece in std::iter::once(&*header).chain(frame.payload.chunks(PEER_WRITE_BATCH_BYTES)) {
        before_stall(writer.write_all(piece)).await?;
    }
    before_stall(writer.flush()).await
}

async fn before_stall(written: impl Future<Output = io::Result<()>>) -> Result<(), String> {
    match timeout(PEER_BULK_STALL_MAX, written).await {
        Ok(result) => result.map_err(|error| format!("write failed: {error}")),
        Err(_) => Err(format!("the peer received nothing for {PEER_BULK_STALL_MAX:?}")),
    }
}

/// Receives a body from a peer, and replies to it. Without a permit the transfer is rejected. `Err`
/// says why the body is incomplete.
pub(super) async fn receive(
    upgraded: UpgradedConnection,
    options: &PeerOptions,
    from: NodeId,
    handler: Arc<dyn PeerRequestHandler>,
    permit: Option<OwnedSemaphorePermit>,
) -> Result<(), String> {
    let UpgradedConnection { mut reader, mut writer, .. } = upgraded;
    let open = next(&mut reader).await?;
    if open.kind != Kind::BulkOpen {
        return Err(format!("the peer started a bulk transfer with {:?}", open.kind));
    }
    let answer = match &permit {
        Some(_) => {
            let done = CancellationToken::new();
            let work = async {
                let _done = done.clone().drop_guard();
                receive_body(&mut reader, from, &open, &*handler).await
            };
            let keepalives = send_keepalives(&mut writer, &done, options.ping_every);
            let (answer, keepalives) = tokio::join!(work, keepalives);
            let answer = answer?;
            keepalives?;
            answer
        }
        None => Err(Rejected::new("overloaded: the node is receiving too many bulk transfers")),
    };
    let frame = match answer {
        Ok(answer) if answer.len() <= PEER_FRAME_BYTES_MAX => {
            Frame::with(Kind::Answer, Priority::Data, 0, answer)
        }
        Ok(answer) => return Err(format!("a reply of {} bytes is too long", answer.len())),
        Err(Rejected { reason }) => refused(&open, &reason),
    };
    write(&mut writer, &frame).await?;
    // The receiver has released everything except the socket.
    drop(permit);
    // Ends as soon as the sender has read the reply and closes the connection; the time is only a
    // limit.
    drop(timeout(DRAIN, reader.discard()).await);
    Ok(())
}

/// Sends keepalives to the sender for as long as the work takes.
async fn send_keepalives(
    writer: &mut WriteHalf,
    done: &CancellationToken,
    every: Duration,
) -> Result<(), String> {
    let keepalive = Frame::bare(Kind::Pong, Priority::Control, 0);
    // The first one accepts the transfer.
    write(writer, &keepalive).await?;
    // Stops only between two keepalives: half a frame would corrupt the reply after it.
    while done.run_until_cancelled(sleep(every)).await.is_some() {
        write(writer, &keepalive).await?;
    }
    Ok(())
}

/// Passes the body to the request handler until it replies. The outer error means that the body was
/// interrupted.
async fn receive_body(
    reader: &mut FrameReader<ReadHalf>,
    from: NodeId,
    open: &Frame,
    handler: &dyn PeerRequestHandler,
) -> Result<Result<Bytes, Rejected>, String> {
    let (deliver, body) = mpsc::channel(PEER_BULK_QUEUE);
    let work = handler.bulk(from, open.channel, open.payload.clone(), body);
    tokio::pin!(work);
    let began = Instant::now();
    let delivered = tokio::select! {
        biased;
        answer = &mut work => return Ok(answer),
        delivered = deliver_body(reader, deliver) => delivered,
    };
    let wait_max = answer_max(began);
    let answer = timeout(wait_max, work).await;
    delivered?;
    answer.map_err(|_elapsed| format!("the request handler did not reply within {wait_max:?}"))
}

/// Passes on chunks until the end. If the transfer is interrupted, the handler gets the error as
/// its last item.
async fn deliver_body(
    reader: &mut FrameReader<ReadHalf>,
    deliver: mpsc::Sender<io::Result<Bytes>>,
) -> Result<(), String> {
    loop {
        let (item, end) = match next(reader).await {
            Ok(frame) if frame.kind == Kind::BulkData => (Ok(frame.payload), None),
            Ok(frame) if frame.kind == Kind::BulkEnd => return Ok(()),
            Ok(frame) => {
                broken_body(format!("the peer sent {:?} within a bulk transfer", frame.kind))
            }
            Err(reason) => broken_body(reason),
        };
        // A handler that dropped the receiver is about to reply, and does not need the rest.
        if deliver.send(item).await.is_err() {
            return end.map_or_else(|| Ok(()), Err);
        }
        if let Some(reason) = end {
            return Err(reason);
        }
    }
}

fn broken_body(reason: String) -> (io::Result<Bytes>, Option<String>) {
    let error = io::Error::new(io::ErrorKind::UnexpectedEof, reason.clone());
    (Err(error), Some(reason))
}

async fn next(reader: &mut FrameReader<ReadHalf>) -> Result<Frame, String> {
    let reads = reader.reads();
    tokio::select! {
        biased;
        frame = reader.next() => frame
            .map_err(|error| error.to_string())?
            .ok_or_else(|| "the connection ended within a bulk transfer".to_owned()),
        // A slow link may need longer than this for a whole chunk.
        () = silence(&reads, PEER_PING_EVERY, PEER_BULK_STALL_MAX, || {}) => {
            Err(format!("the peer sent nothing for {PEER_BULK_STALL_MAX:?}"))
        }
    }
}
