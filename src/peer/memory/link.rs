//! One direction of a simulated stream: a channel that delays messages, holds them back and breaks.
//!
//! Promises: messages leave in the order in which they were sent, each after its own delay but
//! never before the previous one. After a lost message nothing more arrives, as on a TCP
//! connection. Relies on the channels at both ends for back-pressure.

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::MemoryNetwork;
use super::bandwidth::Traffic;
use crate::limits::PEER_FRAME_BYTES_MAX;
use tetrarch_model::NodeId;

/// Most messages in flight in one direction of a stream.
const IN_FLIGHT_MAX: usize = 64;

/// Which end of a stream sends in this direction. The token says that the opener reads no more.
#[derive(Debug)]
pub(super) enum Sender {
    Opener(CancellationToken),
    Server(CancellationToken),
}

/// Transfers messages until an end is dropped or the connection breaks.
pub(super) async fn carry(
    network: MemoryNetwork,
    (from, to): (NodeId, NodeId),
    broken: CancellationToken,
    entered: mpsc::Receiver<Bytes>,
    remaining: mpsc::Sender<Bytes>,
    sender: Sender,
) {
    let (in_flight, arriving) = mpsc::channel(IN_FLIGHT_MAX);
    let both = async {
        let departed = depart(&network, (from, to), &broken, entered, in_flight);
        let departed = async {
            match &sender {
                Sender::Opener(abandoned) => drop(abandoned.run_until_cancelled(departed).await),
                Sender::Server(_) => departed.await,
            }
        };
        let arrived = async {
            arrive(arriving, &remaining).await;
            if let Sender::Server(abandoned) = &sender
                && remaining.is_closed()
            {
                abandoned.cancel();
            }
            drop(remaining);
        };
        tokio::join!(departed, arrived);
    };
    broken.run_until_cancelled(both).await;
}

async fn depart(
    network: &MemoryNetwork,
    (from, to): (NodeId, NodeId),
    broken: &CancellationToken,
    mut entered: mpsc::Receiver<Bytes>,
    in_flight: mpsc::Sender<(Instant, Bytes)>,
) {
    loop {
        let message = tokio::select! {
            biased;
            () = in_flight.closed() => return,
            message = entered.recv() => message,
        };
        let Some(message) = message else { return };
        if message.len() > PEER_FRAME_BYTES_MAX {
            // A stream must not have gaps, so it ends here as on the real transport.
            tracing::error!(bytes = message.len(), "stream message is too long");
            return;
        }
        tokio::select! {
            biased;
            () = network.transmit((from, to), Traffic::Stream, message.len()) => {}
            () = in_flight.closed() => return,
        }
        let Some(time) = network.depart((from, to), broken).await else {
            // After a lost message neither the following ones nor the end of the stream may arrive.
            broken.cancelled().await;
            return;
        };
        if in_flight.send((Instant::now() + time, message)).await.is_err() {
            return;
        }
    }
}

async fn arrive(mut arriving: mpsc::Receiver<(Instant, Bytes)>, remaining: &mpsc::Sender<Bytes>) {
    loop {
        let message = tokio::select! {
            biased;
            () = remaining.closed() => return,
            message = arriving.recv() => message,
        };
        let Some((time, message)) = message else { return };
        sleep_until(time).await;
        if remaining.send(message).await.is_err() {
            return;
        }
    }
}
