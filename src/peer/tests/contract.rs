//! Tests of the contract of `Transport`, on the real network and on the simulated one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};

use super::support::{A, B, ECHO, HOLD, REFUSE, TIME, eventually, new_pairs, pairs};
use crate::{HandshakeRejection, PeerError, Priority};
use tetrarch_model::NodeId;

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

#[tokio::test]
async fn call_returns_reply_or_rejection() {
    for pair in pairs().await {
        for priority in [Priority::Control, Priority::Data] {
            let answer = pair.a.call(B, ECHO, priority, bytes("hi"), TIME).await;
            assert_eq!(answer.unwrap(), "hi", "{}", pair.name);
        }
        let big = Bytes::from(vec![9; 3_000_000]);
        assert_eq!(pair.a.call(B, ECHO, Priority::Data, big.clone(), TIME).await.unwrap(), big);
        let refused = pair.a.call(B, REFUSE, Priority::Data, bytes("hi"), TIME).await.unwrap_err();
        assert_eq!(refused, PeerError::Refused { reason: "not today".to_owned() });
        assert!(pair.a.is_connected(B) && pair.a.connected_since(B).is_some(), "{}", pair.name);
    }
}

#[tokio::test]
async fn unsendable_call_is_not_sent() {
    for pair in pairs().await {
        let nowhere = pair.a.call(NodeId(9), ECHO, Priority::Data, bytes("x"), TIME).await;
        assert!(matches!(nowhere, Err(PeerError::NotSent { .. })), "{}: {nowhere:?}", pair.name);
        assert!(!pair.a.is_connected(NodeId(9)));
        let long = Bytes::from(vec![0; 9_000_000]);
        let too_long = pair.a.call(B, ECHO, Priority::Data, long, TIME).await;
        assert!(matches!(too_long, Err(PeerError::NotSent { .. })), "{}: {too_long:?}", pair.name);
        assert_eq!(pair.handler.started.load(Ordering::SeqCst), 0, "{}", pair.name);
    }
}

#[tokio::test]
async fn call_without_an_answer_in_time_is_unknown() {
    for pair in pairs().await {
        pair.a.call(B, ECHO, Priority::Data, Bytes::new(), TIME).await.unwrap();
        let short = Duration::from_millis(200);
        let late = pair.a.call(B, HOLD, Priority::Data, bytes("x"), short).await;
        assert!(matches!(late, Err(PeerError::Unknown { .. })), "{}: {late:?}", pair.name);
        pair.handler.released.notify_one();
        // The late reply must not disturb later calls.
        assert!(pair.a.call(B, ECHO, Priority::Data, bytes("y"), TIME).await.is_ok());
    }
}

#[tokio::test]
async fn stream_is_ordered_and_ends_with_sender() {
    for pair in pairs().await {
        let mut stream =
            pair.a.open_stream(B, ECHO, Priority::Data, bytes("header")).await.unwrap();
        assert_eq!(stream.recv.recv().await.unwrap(), "header");
        let send = async move {
            for n in 0..5_000u32 {
                let message = Bytes::from(n.to_le_bytes().repeat(1 + n as usize % 50));
                stream.send.send(message).await.unwrap();
            }
        };
        let receive = async {
            let mut next = 0u32;
            while let Some(message) = stream.recv.recv().await {
                assert_eq!(message[..4], next.to_le_bytes(), "{}", pair.name);
                assert_eq!(message.len(), 4 * (1 + next as usize % 50));
                next += 1;
            }
            next
        };
        let ((), received) = tokio::join!(send, receive);
        assert_eq!(received, 5_000, "{}", pair.name);
    }
}

#[tokio::test]
async fn dropping_the_reader_makes_the_peer_fail_to_send() {
    for pair in pairs().await {
        let stream = pair.a.open_stream(B, HOLD, Priority::Data, Bytes::new()).await.unwrap();
        eventually("the stream arrives", || !pair.handler.held.lock().is_empty()).await;
        let theirs = pair.handler.held.lock().pop().unwrap();
        drop(theirs.recv);
        stream.send.closed().await;
        drop(stream);
        theirs.send.closed().await;
    }
}

#[tokio::test]
async fn slow_consumer_is_bounded_and_blocks_no_calls() {
    for pair in pairs().await {
        let stream = pair.a.open_stream(B, HOLD, Priority::Data, Bytes::new()).await.unwrap();
        eventually("the stream arrives", || !pair.handler.held.lock().is_empty()).await;
        let sent = Arc::new(AtomicUsize::new(0));
        let message = Bytes::from(vec![1; 64 * 1024]);
        let send = async {
            for _ in 0..2_000 {
                stream.send.send(message.clone()).await.unwrap();
                sent.fetch_add(1, Ordering::SeqCst);
            }
        };
        let mut send = std::pin::pin!(send);
        // Calls continue while the stream is blocked: otherwise 125 MiB would have to be buffered.
        for n in 0..500u32 {
            assert!(send.as_mut().now_or_never().is_none(), "{}: nothing held it", pair.name);
            let body = Bytes::copy_from_slice(&n.to_le_bytes());
            assert_eq!(
                pair.a.call(B, ECHO, Priority::Data, body.clone(), TIME).await.unwrap(),
                body
            );
        }
        let stuck = sent.load(Ordering::SeqCst);
        assert!(stuck < 300, "{}: {stuck} messages were absorbed", pair.name);
        let mut theirs = pair.handler.held.lock().pop().unwrap();
        let receive = async {
            for _ in 0..2_000 {
                assert_eq!(theirs.recv.recv().await.unwrap().len(), 64 * 1024);
            }
        };
        tokio::join!(send, receive);
    }
}

#[tokio::test]
async fn broken_call_is_unknown_and_link_reconnects() {
    for pair in pairs().await {
        let mut stream = pair.a.open_stream(B, HOLD, Priority::Data, Bytes::new()).await.unwrap();
        let call = pair.a.call(B, HOLD, Priority::Data, bytes("x"), TIME);
        let break_it = async {
            eventually("the call arrives", || {
                let handler = &pair.handler;
                handler.started.load(Ordering::SeqCst) == 1 && handler.held.lock().len() == 1
            })
            .await;
            (pair.break_now)();
        };
        let (broken, ()) = tokio::join!(call, break_it);
        assert!(matches!(broken, Err(PeerError::Unknown { .. })), "{}: {broken:?}", pair.name);
        assert!(stream.recv.recv().await.is_none(), "{}", pair.name);
        stream.send.closed().await;
        let mut theirs = pair.handler.held.lock().pop().unwrap();
        assert!(theirs.recv.recv().await.is_none(), "{}", pair.name);
        eventually("the connection comes back", || pair.a.is_connected(B)).await;
        assert!(
            pair.a.call(B, ECHO, Priority::Data, bytes("y"), TIME).await.is_ok(),
            "{}",
            pair.name
        );
    }
}

#[tokio::test]
async fn rejected_node_learns_the_reason() {
    for pair in new_pairs().await {
        let rejection = HandshakeRejection::RolledBack { seen_lsn: 8, found_lsn: 3 };
        *pair.policies.1.result.lock() = Err(rejection.clone());
        // A call waits only a moment for a connection that is being made: wait until the attempt
        // has ended.
        let attempt_ended = async {
            loop {
                let error =
                    pair.a.call(B, ECHO, Priority::Data, bytes("x"), TIME).await.unwrap_err();
                if !error.to_string().contains("not established yet") {
                    break error;
                }
            }
        };
        let refused = tokio::time::timeout(TIME, attempt_ended).await.unwrap();
        let PeerError::NotSent { reason } = &refused else { panic!("{}: {refused}", pair.name) };
        assert!(reason.contains("old copy"), "{}: {reason}", pair.name);
        assert_eq!(pair.policies.0.rejections.lock()[0], (B, rejection), "{}", pair.name);

        // Now A rejects B, and B is notified.
        *pair.policies.1.result.lock() = Ok(());
        *pair.policies.0.result.lock() = Err(HandshakeRejection::Removed);
        let call = pair.a.call(B, ECHO, Priority::Data, bytes("x"), TIME).await;
        assert!(matches!(call, Err(PeerError::NotSent { .. })), "{}: {call:?}", pair.name);
        let removed = (A, HandshakeRejection::Removed);
        let is_notified = || pair.policies.1.rejections.lock().first() == Some(&removed);
        eventually("B receives the rejection", is_notified).await;
        assert_eq!(pair.handler.started.load(Ordering::SeqCst), 0, "{}", pair.name);
    }
}

#[tokio::test]
async fn long_body_arrives_whole_in_bounded_memory() {
    const PIECE: usize = 300_000;
    for pair in pairs().await {
        let produced = Arc::new(AtomicUsize::new(0));
        let ahead = Arc::new(AtomicUsize::new(0));
        let (counted, most, handler) = (produced.clone(), ahead.clone(), pair.handler.clone());
        let body = stream::iter(0..224u32).map(move |n| {
            let total = counted.fetch_add(PIECE, Ordering::SeqCst) + PIECE;
            most.fetch_max(total - handler.bulk_bytes.load(Ordering::SeqCst), Ordering::SeqCst);
            Ok(Bytes::from(vec![n.to_le_bytes()[0]; PIECE]))
        });
        let answer = pair.a.send_bulk(B, ECHO, bytes("snapshot"), body.boxed()).await.unwrap();
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        (0..224u32).for_each(|n| hash.update(&vec![n.to_le_bytes()[0]; PIECE]));
        assert_eq!(answer, format!("snapshot:{:016x}", hash.digest()), "{}", pair.name);
        assert_eq!(pair.handler.bulk_bytes.load(Ordering::SeqCst), 224 * PIECE);
        let ahead = ahead.load(Ordering::SeqCst);
        // Of 67 MB: the queue of the receiver, a piece at each end, and the socket buffers.
        assert!(ahead < 4_000_000, "{}: the sender was {ahead} bytes ahead", pair.name);
    }
}

#[tokio::test]
async fn interrupted_bulk_transfer_fails_at_both_ends() {
    for pair in pairs().await {
        let body = stream::iter((0..40).map(|_| Ok(Bytes::from(vec![5; 100_000]))))
            .chain(stream::once(async { Err(std::io::Error::other("the disk is gone")) }));
        let cut = pair.a.send_bulk(B, ECHO, Bytes::new(), body.boxed()).await.unwrap_err();
        let PeerError::Unknown { reason } = &cut else { panic!("{}: {cut}", pair.name) };
        assert!(reason.contains("the disk is gone"), "{}: {reason}", pair.name);
        let is_notified = || pair.handler.bulk_errors.load(Ordering::SeqCst) == 1;
        eventually("the receiver gets the error", is_notified).await;
    }
}

#[tokio::test]
async fn long_body_may_be_refused_before_it_is_read() {
    for pair in pairs().await {
        let body = stream::iter((0..400).map(|_| Ok(Bytes::from(vec![5; 100_000]))));
        let refused = pair.a.send_bulk(B, REFUSE, Bytes::new(), body.boxed()).await;
        let expected = PeerError::Refused { reason: "no room".to_owned() };
        assert_eq!(refused.unwrap_err(), expected, "{}", pair.name);
    }
}
