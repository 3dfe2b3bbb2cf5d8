//! The replying end of a connection: passes calls and streams to the request handler.
//!
//! Promises: at most `PEER_CALLS_RUNNING_MAX` calls of one connection run at a time, and further
//! ones are rejected at once. A call is dropped when its timeout has passed, because the caller no
//! longer waits. Relies on the caller to state its timeout in the frame.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::connection::Connection;
use super::frame::{Frame, Kind};
use super::handshake::hello::HandshakeRejection;
use super::{HandshakePolicy, PeerRequestHandler, Priority, Rejected, streams};
use crate::limits::PEER_FRAME_BYTES_MAX;

/// Serves the requests of one peer.
#[derive(Debug)]
pub(super) struct RequestServer {
    handler: Arc<dyn PeerRequestHandler>,
    /// Learns when the peer rejects this node; `None` if the peer has proven nothing.
    policy: Option<Arc<dyn HandshakePolicy>>,
    running: Arc<Semaphore>,
    /// Votes and heartbeats have permits of their own: forwarded requests that are stuck must not
    /// cost every group its leader.
    running_control: Arc<Semaphore>,
}

impl RequestServer {
    pub(super) fn new(
        handler: Arc<dyn PeerRequestHandler>,
        policy: Option<Arc<dyn HandshakePolicy>>,
        calls_max: usize,
    ) -> Self {
        let permits = || Arc::new(Semaphore::new(calls_max));
        Self { handler, policy, running: permits(), running_control: permits() }
    }

    /// Serves one frame. `Err` is the reason for closing the connection.
    pub(super) async fn serve(
        &self,
        connection: &Arc<Connection>,
        frame: Frame,
    ) -> Result<(), String> {
        match frame.kind {
            Kind::Call => self.serve_call(connection, frame).await,
            Kind::StreamOpen => self.serve_stream(connection, frame),
            Kind::Ping => {
                connection.queues.push_unbounded(Frame::bare(
                    Kind::Pong,
                    Priority::Control,
                    frame.id,
                ));
            }
            Kind::Refusal => {
                let refusal =
                    HandshakeRejection::decode(&frame.payload).map_err(|e| e.to_string())?;
                if let Some(policy) = &self.policy {
                    policy.refused(connection.peer, &refusal);
                }
                return Err(format!("refused by the peer: {refusal}"));
            }
            other => {
                return Err(format!("the peer sent {other:?}, but only requests are expected"));
            }
        }
        Ok(())
    }

    async fn serve_call(&self, connection: &Arc<Connection>, mut frame: Frame) {
        let permits = match frame.priority {
            Priority::Control => &self.running_control,
            Priority::Data => &self.running,
        };
        let Ok(permit) = Arc::clone(permits).try_acquire_owned() else {
            connection.metrics.overloaded.inc();
            // Waits for space in the queue, so that a peer that does not read its rejections is not
            // read either.
            let refused = refused(&frame, "overloaded: too many calls are running");
            connection.queues.push_blocking(refused).await;
            return;
        };
        let handler = Arc::clone(&self.handler);
        let connection = Arc::clone(connection);
        let tasks = connection.env.tasks.clone();
        tasks.spawn("peer-call", async move {
            let (id, priority) = (frame.id, frame.priority);
            let time = Duration::from_millis(u64::from(frame.arg));
            let work =
                handler.call(connection.peer, frame.channel, std::mem::take(&mut frame.payload));
            let answer = match tokio::time::timeout(time, work).await {
                Ok(Ok(answer)) if answer.len() <= PEER_FRAME_BYTES_MAX => {
                    Frame::with(Kind::Answer, priority, id, answer)
                }
                Ok(Ok(answer)) => {
                    // Not `Rejected`, which would claim that nothing was done: the caller gets no
                    // reply and concludes `Unknown`.
                    tracing::error!(bytes = answer.len(), "reply is too long to send");
                    return;
                }
                Ok(Err(Rejected { reason })) => refused(&frame, &reason),
                Err(_) => return,
            };
            connection.queues.push_blocking(answer).await;
            // Held until the reply is queued, so that unsent replies are limited like running
            // calls.
            drop(permit);
        });
    }

    fn serve_stream(&self, connection: &Arc<Connection>, frame: Frame) {
        let end = streams::End::Server;
        let Ok(stream) = streams::start(connection, frame.id, frame.channel, frame.priority, end)
        else {
            connection.metrics.overloaded.inc();
            for kind in [Kind::StreamStop, Kind::StreamEnd] {
                connection.queues.push_unbounded(Frame::bare(kind, frame.priority, frame.id));
            }
            return;
        };
        let handler = Arc::clone(&self.handler);
        let peer = connection.peer;
        connection.env.tasks.spawn("peer-inbox-stream", async move {
            handler.stream(peer, frame.channel, frame.payload, stream).await;
        });
    }
}

/// Returns the rejection of a call.
pub(super) fn refused(call: &Frame, reason: &str) -> Frame {
    let reason = Bytes::copy_from_slice(reason.as_bytes());
    Frame::with(Kind::Refused, call.priority, call.id, reason)
}
