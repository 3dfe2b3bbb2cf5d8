//! Tests of a connection on a link of 8 Mbit/s, in virtual time, and of such a link in the simulated network.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::time::{Instant, sleep};

use super::support::{A, B, ECHO, HOLD, TIME, TestHandler, eventually};
use crate::connection::Connection;
use crate::frame::{Frame, FrameReader, Kind, ReadHalf};
use crate::limits::{PEER_QUEUE_BYTES_MAX, PEER_SOCKET_UNSENT_BYTES};
use crate::memory::AcceptAllPeers;
use crate::serve::RequestServer;
use crate::{MemoryNetwork, PeerMetrics, PeerOptions, PeerStream, Priority, Transport};
use tetrarch_runtime::Env;
use tetrarch_runtime::metrics::Metrics;

const BYTES_PER_S: usize = 1_000_000;
const SECOND: Duration = Duration::from_secs(1);
const LONG: usize = 1_000_000;

fn pipe() -> (DuplexStream, DuplexStream) {
    duplex(PEER_SOCKET_UNSENT_BYTES as usize)
}

fn run(from: DuplexStream, to: DuplexStream, server: Option<RequestServer>) -> Arc<Connection> {
    let (env, metrics) = (Env::tokio(), PeerMetrics::new(&Metrics::default()));
    let connection = Connection::new(B, env.clone(), &PeerOptions::default(), metrics);
    let (reader, running) = (FrameReader::new(Box::new(from) as ReadHalf, &[]), connection.clone());
    env.tasks.spawn("test-connection", async move {
        running.run(reader, Box::new(to), server).await;
    });
    connection
}

/// Returns A's end of a connection, B's request handler, and the bytes that the link has carried to B.
async fn slow_connection() -> (Arc<Connection>, Arc<TestHandler>, Arc<AtomicUsize>) {
    let ((a_out, mut link_in), (mut link_out, b_in), (b_out, a_in)) = (pipe(), pipe(), pipe());
    let (handler, carried) = (Arc::new(TestHandler::default()), Arc::new(AtomicUsize::new(0)));
    let (connection, count) = (run(a_in, a_out, None), Arc::clone(&carried));
    run(b_in, b_out, Some(RequestServer::new(handler.clone(), None, 10)));
    connection.env.tasks.spawn("test-link", async move {
        let mut piece = vec![0; BYTES_PER_S / 100];
        while let Ok(bytes @ 1..) = link_in.read(&mut piece).await {
            sleep(Duration::from_micros((bytes * 1_000_000 / BYTES_PER_S) as u64)).await;
            link_out.write_all(&piece[..bytes]).await.unwrap();
            count.fetch_add(bytes, Ordering::SeqCst);
        }
    });
    connection.call(ECHO, Priority::Data, Bytes::new(), TIME).await.unwrap();
    (connection, handler, carried)
}

async fn backlog(connection: &Arc<Connection>, streams: usize) -> Vec<PeerStream> {
    let (message, mut all) = (Bytes::from(vec![7; LONG]), Vec::new());
    for _ in 0..streams {
        let stream = connection.open_stream(HOLD, Priority::Data, Bytes::new()).unwrap();
        stream.send.send(message.clone()).await.unwrap();
        all.push(stream);
    }
    all
}

#[tokio::test(start_paused = true)]
async fn calls_and_short_messages_do_not_wait_behind_a_backlog() {
    let (connection, _handler, _) = slow_connection().await;
    let streams = backlog(&connection, 100).await;
    sleep(SECOND).await;
    let (backlog, progress) = (&streams[0].backlog, streams[0].backlog.progress());
    assert!((PEER_QUEUE_BYTES_MAX - 2 * LONG..=PEER_QUEUE_BYTES_MAX).contains(&backlog.bytes()));
    for (priority, bytes) in
        [(Priority::Control, 100), (Priority::Data, 100), (Priority::Data, 40_000)]
    {
        let (body, limit) = (Bytes::from(vec![1; bytes]), SECOND / 4);
        assert_eq!(connection.call(ECHO, priority, body.clone(), limit).await.unwrap(), body);
    }
    let began = Instant::now();
    // It echoes too, and is in the share of the backlog.
    let channel = crate::Channel(4);
    let mut short = connection.open_stream(channel, Priority::Data, Bytes::from("head")).unwrap();
    short.send.send(Bytes::from("short")).await.unwrap();
    assert_eq!(short.recv.recv().await.unwrap(), "head");
    assert_eq!(short.recv.recv().await.unwrap(), "short");
    assert!(began.elapsed() < SECOND / 4, "{:?}", began.elapsed());
    assert!(backlog.progress() > progress);
}

#[tokio::test(start_paused = true)]
async fn receiver_sees_that_a_long_message_is_arriving() {
    let (connection, handler, _) = slow_connection().await;
    let _streams = backlog(&connection, 1).await;
    eventually("the stream arrives", || !handler.held.lock().is_empty()).await;
    let mut theirs = handler.held.lock().pop().unwrap();
    let progress = theirs.backlog.progress();
    sleep(SECOND / 2).await;
    assert!(theirs.recv.is_empty() && theirs.backlog.progress() > progress);
    assert_eq!(theirs.recv.recv().await.unwrap(), vec![7; LONG]);
}

#[tokio::test(start_paused = true)]
async fn messages_of_a_stream_that_either_end_has_left_are_dropped() {
    for opener_leaves in [true, false] {
        let (connection, handler, carried) = slow_connection().await;
        let mut streams = backlog(&connection, 12).await;
        sleep(SECOND / 4).await;
        if opener_leaves {
            streams.clear();
        } else {
            handler.held.lock().clear();
        }
        sleep(SECOND).await;
        assert_eq!((connection.queues.queued_bytes(), connection.queues.backlog.bytes()), (0, 0));
        assert!(carried.load(Ordering::SeqCst) < LONG / 2);
        for mut theirs in std::mem::take(&mut *handler.held.lock()) {
            assert!(theirs.recv.try_recv().is_err() && theirs.recv.is_closed());
        }
        let body = Bytes::from(vec![1; 100_000]);
        assert_eq!(connection.call(ECHO, Priority::Data, body.clone(), TIME).await.unwrap(), body);
    }
}

#[tokio::test(start_paused = true)]
async fn peer_of_an_older_release_gets_whole_frames() {
    let ((ours, theirs), (_silent, unread)) = (pipe(), pipe());
    let connection = run(unread, ours, None);
    let _streams = backlog(&connection, 1).await;
    let (mut reader, mut frames) = (FrameReader::new(split(theirs).0, &[]), Vec::<Frame>::new());
    while frames.last().is_none_or(|frame| frame.kind != Kind::StreamData) {
        frames.push(reader.next().await.unwrap().unwrap());
    }
    assert!(frames.iter().all(|frame| frame.kind != Kind::Part));
    assert_eq!(frames.last().unwrap().payload.len(), LONG);
}

#[tokio::test(start_paused = true)]
async fn simulated_link_shares_its_bandwidth() {
    let (network, handler) = (MemoryNetwork::new(1), Arc::new(TestHandler::default()));
    let attach =
        |node| network.attach(Env::tokio(), Arc::new(AcceptAllPeers { node }), handler.clone());
    let (a, _b) = (attach(A), attach(B));
    network.set_bandwidth(A, B, Some(BYTES_PER_S as u64));
    let (began, long) = (Instant::now(), Bytes::from(vec![7; LONG]));
    let mut stream = a.open_stream(B, ECHO, Priority::Data, Bytes::new()).await.unwrap();
    stream.send.send(long.clone()).await.unwrap();
    let body = Box::pin(futures_util::stream::iter([Ok(long.clone())]));
    let streamed = async { (stream.recv.recv().await, stream.recv.recv().await.unwrap()).1 };
    let urgent = async {
        sleep(SECOND).await;
        a.call(B, ECHO, Priority::Control, Bytes::from("vote"), SECOND / 10).await.unwrap();
    };
    let (sent, streamed, ()) =
        tokio::join!(a.send_bulk(B, ECHO, Bytes::new(), body), streamed, urgent);
    assert!(sent.is_ok() && streamed == long);
    assert!((1_990..2_050).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
    assert_eq!(network.bytes_sent(A, B), 2 * LONG as u64 + 4);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn socket_to_a_peer_holds_few_unsent_bytes() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (stream, _) = crate::Dialer::default().dial(B, &[address], None).await.unwrap();
    let limit = socket2::SockRef::from(&stream).tcp_notsent_lowat().unwrap();
    assert_eq!(limit, PEER_SOCKET_UNSENT_BYTES);
}
