//! Tests that Raft gets its streams and their queue while other streams have used up theirs.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncWriteExt, DuplexStream};

use super::one_end::{end, quiet};
use super::support::{B, ECHO, HOLD, eventually, nodes, settled};
use crate::connection::Connection;
use crate::frame::{Frame, FrameReader, Kind};
use crate::limits::{PEER_OLDER_RAFT_STREAMS, PEER_OLDER_STREAMS_MAX, PEER_STREAMS_MAX};
use crate::{Channel, PeerOptions, PeerStream, Priority, Share, StreamUsage, Transport};

const RAFT: Channel = ECHO;
const _: () = assert!(matches!((Share::of(RAFT), Share::of(HOLD)), (Share::Raft, Share::Other)));

/// Lets the other end announce its limit of streams.
async fn announce(connection: &Connection, theirs: &mut DuplexStream, limit: u32) {
    let mut bytes = BytesMut::new();
    Frame { arg: limit, ..Frame::bare(Kind::StreamCredit, Priority::Control, 0) }.put(&mut bytes);
    theirs.write_all(&bytes).await.unwrap();
    eventually("the limit is known", || connection.streams.usage().is_some()).await;
}

/// Opens streams until one is refused.
fn open_all(connection: &Arc<Connection>, channel: Channel) -> Vec<PeerStream> {
    std::iter::from_fn(|| connection.open_stream(channel, Priority::Data, Bytes::new()).ok())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn raft_gets_its_streams_when_all_others_are_taken() {
    let (connection, mut theirs, _done) = end(&quiet());
    announce(&connection, &mut theirs, 20).await;
    let others = open_all(&connection, HOLD);
    assert_eq!(connection.streams.usage(), Some(StreamUsage { open: 20, max: 20 }));
    assert_eq!((others.len(), open_all(&connection, RAFT).len()), (20, 20));
}

#[tokio::test(start_paused = true)]
async fn streams_to_an_older_node_leave_a_part_of_its_limit_to_raft() {
    let (connection, mut theirs, _done) = end(&quiet());
    announce(&connection, &mut theirs, 0).await;
    let others = open_all(&connection, HOLD);
    assert_eq!(others.len() + PEER_OLDER_RAFT_STREAMS, PEER_OLDER_STREAMS_MAX);
    connection.open_stream(RAFT, Priority::Data, Bytes::new()).unwrap();
}

#[tokio::test(start_paused = true)]
async fn raft_does_not_wait_behind_the_full_queue_of_other_streams() {
    let (connection, theirs, _done) = end(&PeerOptions { queue_frames: 50, ..quiet() });
    // One write takes only a few of these headers.
    let open = |channel| connection.open_stream(channel, Priority::Data, vec![0; 8_000].into());
    let others: Vec<_> = std::iter::from_fn(|| open(HOLD).ok()).collect();
    assert_eq!(others.len(), 50);
    let _raft = open(RAFT).unwrap();
    let (mut reader, mut ahead) = (FrameReader::new(theirs, &[]), 0);
    while reader.next().await.unwrap().unwrap().channel != RAFT {
        ahead += 1;
    }
    assert!(ahead < 10, "{ahead} frames were written first");
}

#[tokio::test]
async fn node_accepts_more_streams_than_an_older_one_and_raft_beside_them() {
    let (a, b) = nodes(PeerOptions::default()).await;
    settled(&a.peers, B).await;
    eventually("the limit is known", || a.peers.stream_usage().is_some()).await;
    let mut others = Vec::new();
    for _ in 0..=PEER_OLDER_STREAMS_MAX {
        others.push(a.peers.open_stream(B, HOLD, Priority::Data, Bytes::new()).await.unwrap());
    }
    eventually("all are accepted", || b.handler.held.lock().len() == others.len()).await;
    let usage = StreamUsage { open: others.len(), max: PEER_STREAMS_MAX };
    assert_eq!(a.peers.stream_usage(), Some(usage));
    let mut raft = a.peers.open_stream(B, RAFT, Priority::Data, "append".into()).await.unwrap();
    assert_eq!(raft.recv.recv().await.unwrap(), "append");
}
