//! Ordered streams within a connection, each with a flow-control window of its own.
//!
//! One slow consumer must neither stall the connection, which all groups share, nor make it buffer
//! without limit. A sender uses up the stream's window and waits when it is empty. The receiver
//! returns credit as its request handler takes the messages.
//!
//! # Invariants
//!
//! * The messages in flight on a stream use at most `PEER_STREAM_WINDOW_BYTES` per direction. A
//!   message uses its length and `PEER_STREAM_MESSAGE_COST`, but at most half of the window, so
//!   that any message can be sent.
//! * Credit is returned in quarters of the window. With all messages taken, at least three quarters
//!   are free, which is more than any message uses. So no sender can wait for credit that never
//!   comes.
//! * The queued messages of a stream are dropped when the peer reads no more, and when the node that
//!   opened the stream does.
//! * The streams of one [`Share`] never use up those of the other.
//! * A peer that exceeds the window, or returns more credit than it was sent, violates the
//!   protocol, and the connection is closed.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use super::connection::Connection;
use super::frame::{Frame, Kind};
use super::{Channel, PeerStream, Priority, Share, StreamUsage};
use crate::limits::{
    PEER_FRAME_BYTES_MAX, PEER_STREAM_MESSAGE_COST, PEER_STREAM_QUEUE, PEER_STREAM_WINDOW_BYTES,
    PEER_STREAMS_MAX,
};
use tetrarch_model::NodeId;
use tetrarch_runtime::WhenWoken;

const WINDOW: u32 = PEER_STREAM_WINDOW_BYTES;

/// The most messages that fit into the window.
const WINDOW_MESSAGES: usize = (WINDOW / PEER_STREAM_MESSAGE_COST) as usize + 1;

fn cost(message: &Bytes) -> u32 {
    u32::try_from(message.len())
        .unwrap_or(u32::MAX)
        .saturating_add(PEER_STREAM_MESSAGE_COST)
        .min(WINDOW / 2)
}

#[derive(Debug)]
struct Entry {
    share: Share,
    /// `None` once the peer has ended its direction.
    inbound: Option<mpsc::Sender<Bytes>>,
    window: Arc<Semaphore>,
    /// Cancelled when the peer reads no more, or the connection is closed.
    stopped: CancellationToken,
}

/// Why no stream could be opened.
#[derive(Debug)]
pub(super) enum NotOpened {
    TooMany,
    Closed,
}

/// The number of streams in each share, and what limits them.
#[derive(Debug, Default)]
struct Counts {
    raft: usize,
    other: usize,
    /// The limit that the peer announces in its first frame.
    announced: Option<u32>,
    has_warned: bool,
}

impl Counts {
    const fn of(&mut self, share: Share) -> &mut usize {
        match share {
            Share::Raft => &mut self.raft,
            Share::Other => &mut self.other,
        }
    }

    /// Counts a further stream, unless its share is full.
    fn take(&mut self, share: Share, end: End, peer: NodeId) -> Result<(), NotOpened> {
        let max = match end {
            End::Opener => share.streams_max(self.announced.unwrap_or(0)),
            End::Server => PEER_STREAMS_MAX,
        };
        if *self.of(share) < max {
            *self.of(share) += 1;
            return Ok(());
        }
        // Before the announcement, a refusal lasts only for a round trip.
        if self.announced.is_some() && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                %peer, ?share, max,
                "a connection has no stream left, so some namespaces or groups do not replicate on it; \
                 if the peer runs an older release, upgrade it"
            );
        }
        Err(NotOpened::TooMany)
    }
}

/// The streams of one connection.
#[derive(Debug, Default)]
pub(super) struct Streams {
    open: Mutex<Option<HashMap<u64, Entry>>>,
    /// Locked after `open`.
    counts: Mutex<Counts>,
}

impl Streams {
    pub(super) fn new() -> Self {
        Self { open: Mutex::new(Some(HashMap::new())), counts: Mutex::default() }
    }

    /// Handles the limit that the peer announces.
    pub(super) fn set_peer_limit(&self, announced: u32) {
        self.counts.lock().announced = Some(announced);
    }

    /// Returns the usage of the fuller share at the end that opens streams; `None` until the peer has announced its limit.
    pub(super) fn usage(&self) -> Option<StreamUsage> {
        let Counts { raft, other, announced, .. } = *self.counts.lock();
        let announced = announced?;
        let usage = |open, share: Share| StreamUsage { open, max: share.streams_max(announced) };
        let shares = [usage(raft, Share::Raft), usage(other, Share::Other)];
        shares.into_iter().max_by_key(|usage| (usage.percent(), usage.open))
    }

    /// Handles a message. `Err` says how the peer violated the protocol.
    pub(super) fn data(&self, id: u64, message: Bytes) -> Result<(), &'static str> {
        let open = self.open.lock();
        let Some(inbound) = open.as_ref().and_then(|o| o.get(&id)?.inbound.as_ref()) else {
            // The stream ended here while the message was in flight.
            return Ok(());
        };
        match inbound.try_send(message) {
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => Ok(()),
            Err(mpsc::error::TrySendError::Full(_)) => Err("the peer exceeded a stream's window"),
        }
    }

    /// Handles returned credit.
    pub(super) fn credit(&self, id: u64, amount: u32) -> Result<(), &'static str> {
        let open = self.open.lock();
        let Some(entry) = open.as_ref().and_then(|o| o.get(&id)) else { return Ok(()) };
        let amount = amount as usize;
        if entry.window.available_permits().saturating_add(amount) > WINDOW as usize {
            return Err("the peer returned more credit than it was sent");
        }
        entry.window.add_permits(amount);
        Ok(())
    }

    /// Handles the end of the peer's direction.
    pub(super) fn end(&self, id: u64) {
        if let Some(entry) = self.open.lock().as_mut().and_then(|o| o.get_mut(&id)) {
            entry.inbound = None;
        }
    }

    /// Handles that the peer reads no more.
    pub(super) fn stop(&self, id: u64) {
        if let Some(entry) = self.open.lock().as_ref().and_then(|o| o.get(&id)) {
            entry.stopped.cancel();
        }
    }

    /// Ends all streams, because the connection is closed.
    pub(super) fn close(&self) {
        let open = self.open.lock().take();
        for entry in open.into_iter().flat_map(HashMap::into_values) {
            entry.stopped.cancel();
        }
    }

    fn add(&self, id: u64, entry: Entry, end: End, peer: NodeId) -> Result<(), NotOpened> {
        let mut open = self.open.lock();
        let open = open.as_mut().ok_or(NotOpened::Closed)?;
        self.counts.lock().take(entry.share, end, peer)?;
        if let Some(replaced) = open.insert(id, entry) {
            // Only a peer that reuses ids gets here; its older stream ends.
            replaced.stopped.cancel();
            *self.counts.lock().of(replaced.share) -= 1;
        }
        Ok(())
    }

    fn remove(&self, id: u64) {
        if let Some(entry) = self.open.lock().as_mut().and_then(|open| open.remove(&id)) {
            *self.counts.lock().of(entry.share) -= 1;
        }
    }
}

/// One of the two ends of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Opener,
    Server,
}

/// Creates this end of a stream and starts its tasks.
pub(super) fn start(
    connection: &Arc<Connection>,
    id: u64,
    channel: Channel,
    priority: Priority,
    end: End,
) -> Result<PeerStream, NotOpened> {
    let (send, outbound) = mpsc::channel(PEER_STREAM_QUEUE);
    let (deliver, recv) = mpsc::channel(PEER_STREAM_QUEUE);
    let (inbound, arrived) = mpsc::channel(WINDOW_MESSAGES);
    let window = Arc::new(Semaphore::new(WINDOW as usize));
    let stopped = CancellationToken::new();
    let entry = Entry {
        share: Share::of(channel),
        inbound: Some(inbound),
        window: Arc::clone(&window),
        stopped: stopped.clone(),
    };
    connection.streams.add(id, entry, end, connection.peer)?;
    let task = StreamTask { connection: Arc::clone(connection), id, channel, priority };
    connection.env.tasks.spawn("peer-stream", async move {
        let abandoned = (end == End::Opener).then_some(&stopped);
        let inward = task.inward(arrived, deliver, abandoned);
        tokio::join!(task.outward(outbound, &window, &stopped), inward);
        if stopped.is_cancelled() {
            task.connection.queues.drop_messages(task.id);
        }
        task.connection.streams.remove(task.id);
    });
    Ok(PeerStream { send, recv, backlog: connection.queues.backlog.clone() })
}

struct StreamTask {
    connection: Arc<Connection>,
    id: u64,
    channel: Channel,
    priority: Priority,
}

impl StreamTask {
    fn frame(&self, kind: Kind, payload: Bytes) -> Frame {
        let (channel, priority) = (self.channel, self.priority);
        Frame { kind, channel, priority, id: self.id, arg: 0, payload }
    }

    async fn outward(
        &self,
        mut outbound: mpsc::Receiver<Bytes>,
        window: &Semaphore,
        stopped: &CancellationToken,
    ) {
        let all_sent = async {
            while let Some(message) = outbound.recv().await {
                if message.len() > PEER_FRAME_BYTES_MAX {
                    // A stream must not have gaps, so it has to end.
                    tracing::error!(bytes = message.len(), "stream message is too long");
                    return;
                }
                let Ok(permit) = window.acquire_many(cost(&message)).await else { return };
                permit.forget();
                let frame = self.frame(Kind::StreamData, message);
                if !self.connection.queues.push_blocking(frame).await {
                    return;
                }
            }
        };
        let stopped = pin!(stopped.cancelled());
        tokio::select! {
            biased;
            () = WhenWoken::new(stopped) => {}
            () = all_sent => {}
        }
        // One of the ends has closed the stream: no more messages will come.
        drop(outbound);
        self.connection.queues.push_unbounded(self.frame(Kind::StreamEnd, Bytes::new()));
    }

    /// Delivers the peer's messages; cancels `abandoned` if their reader leaves before their end.
    async fn inward(
        &self,
        mut arrived: mpsc::Receiver<Bytes>,
        deliver: mpsc::Sender<Bytes>,
        abandoned: Option<&CancellationToken>,
    ) {
        let mut owed = 0;
        let closed = pin!(deliver.closed());
        let mut closed = WhenWoken::new(closed);
        loop {
            let message = tokio::select! {
                biased;
                () = &mut closed => break,
                message = arrived.recv() => message,
            };
            // The peer has ended the stream, and needs no notice.
            let Some(message) = message else { return };
            owed += cost(&message);
            if deliver.send(message).await.is_err() {
                break;
            }
            if owed >= WINDOW / 4 {
                // Credit must not wait behind data, or two busy directions could block each other.
                let mut credit = Frame::bare(Kind::StreamCredit, Priority::Control, self.id);
                credit.arg = std::mem::take(&mut owed);
                self.connection.queues.push_unbounded(credit);
            }
        }
        abandoned.inspect(|abandoned| abandoned.cancel());
        self.connection.queues.push_unbounded(self.frame(Kind::StreamStop, Bytes::new()));
    }
}
