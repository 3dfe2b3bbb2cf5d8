//! Tests of one end of a connection against a pipe: queues, priorities and results of calls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::io::{DuplexStream, duplex, split};

use super::support::{B, ECHO, TIME, eventually};
use crate::connection::Connection;
use crate::frame::{Frame, FrameReader, Kind, ReadHalf, WriteHalf};
use crate::{PeerError, PeerMetrics, PeerOptions, Priority};
use tetrarch_runtime::Env;
use tetrarch_runtime::metrics::Metrics;

/// Runs one end of a connection; returns the other end of the pipe, unread.
pub(super) fn end(
    options: &PeerOptions,
) -> (Arc<Connection>, DuplexStream, tokio::task::JoinHandle<()>) {
    let env = Env::tokio();
    let metrics = PeerMetrics::new(&Metrics::default());
    let connection = Connection::new(B, env.clone(), options, metrics);
    let (ours, theirs) = duplex(1_024);
    let (read, write) = split(ours);
    let (read, write): (ReadHalf, WriteHalf) = (Box::new(read), Box::new(write));
    let running = Arc::clone(&connection);
    let done = env.tasks.spawn_to_end("test-connection", async move {
        running.run(FrameReader::new(read, &[]), write, None).await;
    });
    (connection, theirs, done)
}

pub(super) fn quiet() -> PeerOptions {
    let hour = Duration::from_secs(3_600);
    PeerOptions { ping_every: hour, silence_max: hour, ..PeerOptions::default() }
}

#[tokio::test(start_paused = true)]
async fn full_queue_rejects_and_queued_calls_are_not_sent() {
    let options = PeerOptions { queue_frames: 8, ..quiet() };
    let (connection, theirs, done) = end(&options);
    let first = {
        let connection = Arc::clone(&connection);
        // Larger than the pipe: the writer blocks within this frame.
        async move { connection.call(ECHO, Priority::Data, vec![1; 5_000].into(), TIME).await }
    };
    let rest = async {
        eventually("the writer took the first", || connection.queues.queued_bytes() == 0).await;
        let calls = (0..20).map(|_| connection.call(ECHO, Priority::Data, Bytes::new(), TIME));
        let cut = async {
            eventually("eight wait", || connection.queues.queued_bytes() == 8 * 20).await;
            drop(theirs);
        };
        tokio::join!(join_all(calls), cut).0
    };
    let (first, rest) = tokio::join!(first, rest);
    std::assert_matches!(first, Err(PeerError::Unknown { .. }));
    let full = |r: &Result<_, PeerError>| r.as_ref().is_err_and(|e| e.to_string().contains("full"));
    assert_eq!(rest.iter().filter(|r| full(r)).count(), 12);
    assert!(rest.iter().all(|r| matches!(r, Err(PeerError::NotSent { .. }))), "{rest:?}");
    done.await.unwrap();
    let closed = connection.call(ECHO, Priority::Data, Bytes::new(), TIME).await;
    std::assert_matches!(closed, Err(PeerError::NotSent { .. }));
}

#[tokio::test(start_paused = true)]
async fn control_messages_are_sent_before_queued_data() {
    let (connection, theirs, _done) = end(&quiet());
    let call = |priority, size: usize| connection.call(ECHO, priority, vec![0; size].into(), TIME);
    let stuck = call(Priority::Data, 5_000);
    let rest = async {
        // The writer has taken the initial ping and the first call.
        eventually("the writer took the first", || connection.queues.queued_bytes() == 0).await;
        let data = join_all((0..5).map(|_| call(Priority::Data, 10)));
        let control = call(Priority::Control, 10);
        let read = async {
            eventually("all wait", || connection.queues.queued_bytes() == 6 * 30).await;
            let mut reader = FrameReader::new(theirs, &[]);
            let mut calls = Vec::new();
            while calls.len() < 7 {
                let frame = reader.next().await.unwrap().unwrap();
                if frame.kind == Kind::Call {
                    calls.push(frame.priority);
                }
            }
            connection.close();
            calls
        };
        tokio::join!(data, control, read).2
    };
    let (_, order) = tokio::join!(stuck, rest);
    let mut expected = vec![Priority::Data; 7];
    expected[1] = Priority::Control;
    assert_eq!(order, expected);
}

#[tokio::test(start_paused = true)]
async fn call_expired_in_queue_is_never_written() {
    let (connection, theirs, _done) = end(&quiet());
    let stuck = connection.call(ECHO, Priority::Data, vec![0; 5_000].into(), TIME);
    let rest = async {
        eventually("the writer took the first", || connection.queues.queued_bytes() == 0).await;
        let short = Duration::from_millis(20);
        let late = connection.call(ECHO, Priority::Data, Bytes::from_static(b"late"), short).await;
        std::assert_matches!(late, Err(PeerError::NotSent { .. }));
        let mut reader = FrameReader::new(theirs, &[]);
        let last = connection.call(ECHO, Priority::Data, Bytes::from_static(b"last"), TIME);
        let read = async {
            loop {
                let frame = reader.next().await.unwrap().unwrap();
                assert_ne!(frame.payload, "late");
                if frame.payload == "last" {
                    connection.close();
                    return;
                }
            }
        };
        tokio::join!(last, read).0
    };
    let (stuck, last) = tokio::join!(stuck, rest);
    for call in [stuck, last] {
        std::assert_matches!(call, Err(PeerError::Unknown { .. }));
    }
}

#[tokio::test(start_paused = true)]
async fn connection_to_a_silent_peer_is_closed() {
    let options = PeerOptions {
        ping_every: Duration::from_millis(5),
        silence_max: Duration::from_millis(40),
        ..PeerOptions::default()
    };
    let (connection, _theirs, done) = end(&options);
    let call = connection.call(ECHO, Priority::Data, Bytes::new(), TIME).await;
    std::assert_matches!(call, Err(PeerError::Unknown { .. }));
    done.await.unwrap();
    assert!(connection.queues.closed().unwrap().contains("nothing received"));
}

#[tokio::test(start_paused = true)]
async fn stream_protocol_violation_disconnects() {
    use crate::handshake::UpgradedConnection;
    for kind in [Kind::StreamCredit, Kind::StreamData, Kind::Call] {
        let (connection, theirs, done) = end(&quiet());
        let stream = connection.open_stream(ECHO, Priority::Data, Bytes::new()).unwrap();
        let (read, write) = split(theirs);
        let (read, write): (ReadHalf, WriteHalf) = (Box::new(read), Box::new(write));
        let mut upgraded = UpgradedConnection {
            reader: FrameReader::new(read, &[]),
            writer: write,
            end: None,
            admission: None,
        };
        let mut frame = Frame::bare(kind, Priority::Data, 1);
        frame.arg = 1;
        // Far more messages than fit into the window; none of them is taken.
        for _ in 0..5_000 {
            if upgraded.send(&frame).await.is_err() {
                break;
            }
        }
        done.await.unwrap();
        let reason = connection.queues.closed().unwrap();
        assert!(reason.contains("the peer "), "{kind:?}: {reason}");
        drop(stream);
    }
}
