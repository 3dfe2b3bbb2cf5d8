//! Tests of both ends of a bulk transfer over a pipe, with a clock that the test controls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use tokio::io::{DuplexStream, duplex, split};
use tokio::sync::Semaphore;

use super::support::{A, HOLD, TestHandler};
use crate::frame::{Frame, FrameReader, Kind};
use crate::handshake::UpgradedConnection;
use crate::limits::{PEER_BULK_ANSWER_MAX, PEER_SILENCE_MAX};
use crate::{PeerError, PeerOptions, Priority, bulk};

fn upgraded(pipe: DuplexStream) -> UpgradedConnection {
    let (read, write) = split(pipe);
    UpgradedConnection {
        reader: FrameReader::new(Box::new(read), &[]),
        writer: Box::new(write),
        end: None,
        admission: None,
    }
}

fn body() -> BoxStream<'static, std::io::Result<Bytes>> {
    stream::iter([Ok(Bytes::from("snapshot"))]).boxed()
}

#[tokio::test(start_paused = true)]
async fn silent_bulk_receiver_times_out() {
    let (ours, theirs) = duplex(64 * 1024);
    let (options, mut theirs) = (PeerOptions::default(), upgraded(theirs));
    let send = bulk::send(upgraded(ours), &options, HOLD, Bytes::new(), body());
    // Simulates a loss of power: the receiver has read everything, and the socket is never closed.
    let receive = async {
        theirs.send(&Frame::bare(Kind::Pong, Priority::Control, 0)).await.unwrap();
        while theirs.reader.next().await.unwrap().unwrap().kind != Kind::BulkEnd {}
        std::future::pending::<()>().await;
    };
    tokio::select! {
        sent = send => {
            let PeerError::Unknown { reason } = sent.unwrap_err() else { panic!("not unknown") };
            assert!(reason.contains("nothing received"), "{reason}");
        }
        () = receive => {}
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_bulk_transfer_reads_nothing_of_its_body() {
    let (ours, theirs) = duplex(64 * 1024);
    let (options, handler) = (PeerOptions::default(), Arc::new(TestHandler::default()));
    let body = stream::poll_fn(|_| panic!("the body was read")).boxed();
    let send = bulk::send(upgraded(ours), &options, HOLD, Bytes::new(), body);
    let (sent, _) = tokio::join!(send, bulk::receive(upgraded(theirs), &options, A, handler, None));
    std::assert_matches!(sent, Err(PeerError::Refused { .. }));
}

#[tokio::test(start_paused = true)]
async fn reply_to_a_long_bulk_transfer_may_take_longer() {
    let (ours, theirs) = duplex(64 * 1024);
    let (options, handler) = (PeerOptions::default(), Arc::new(TestHandler::default()));
    let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().ok();
    let pause = Duration::from_secs(20);
    let slow = body().then(move |chunk| async move {
        tokio::time::sleep(pause).await;
        chunk
    });
    let send = bulk::send(upgraded(ours), &options, HOLD, Bytes::new(), slow.boxed());
    let receive = bulk::receive(upgraded(theirs), &options, A, handler.clone(), permit);
    let release = async {
        tokio::time::sleep(PEER_BULK_ANSWER_MAX + 3 * pause).await;
        handler.released.notify_waiters();
    };
    let (sent, received, ()) = tokio::join!(send, receive, release);
    sent.unwrap();
    received.unwrap();
}

#[tokio::test(start_paused = true)]
async fn slow_bulk_receiver_sends_keepalives() {
    let (ours, theirs) = duplex(64 * 1024);
    let (options, handler) = (PeerOptions::default(), Arc::new(TestHandler::default()));
    let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().ok();
    let send = bulk::send(upgraded(ours), &options, HOLD, Bytes::from("head"), body());
    let receive = bulk::receive(upgraded(theirs), &options, A, handler.clone(), permit);
    let long = PEER_BULK_ANSWER_MAX / 2;
    assert!(long > PEER_SILENCE_MAX + Duration::from_secs(1), "or it proves nothing");
    let release = async {
        tokio::time::sleep(long).await;
        handler.released.notify_waiters();
    };
    let (sent, received, ()) = tokio::join!(send, receive, release);
    assert!(sent.unwrap().starts_with(b"head:"));
    received.unwrap();
}
