//! Tests of suspicions and round-trip times: with sockets, behind a slow link, and in the simulation.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::support::{A, B, ECHO, TIME, TestHandler, eventually, node, nodes, settled};
use crate::connection::Connection;
use crate::failure_detector::FailureDetector;
use crate::frame::{FrameReader, ReadHalf, WriteHalf};
use crate::limits::{PEER_SILENCE_MAX, SUSPICION_SILENCE, SUSPICION_TICK};
use crate::memory::AcceptAllPeers;
use crate::serve::RequestServer;
use crate::{MemoryNetwork, PeerMetrics, PeerOptions, PeerPool, Priority, Suspicion, Transport};
use tetrarch_model::NodeId;
use tetrarch_runtime::Env;
use tetrarch_runtime::metrics::Metrics;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Options with which no pause of the test's machine counts as silence.
fn patient() -> PeerOptions {
    PeerOptions { suspicion_silence: TIME, silence_max: TIME, ..PeerOptions::default() }
}

#[tokio::test]
async fn node_is_dead_or_stopped_until_it_returns() {
    for expected in [Suspicion::Dead, Suspicion::Stopped] {
        let (a, b) = nodes(patient()).await;
        settled(&a.peers, B).await;
        settled(&b.peers, A).await;
        eventually("the round trip is known", || a.peers.round_trip(B).is_some()).await;
        if expected == Suspicion::Stopped {
            b.peers.announce_stop();
            a.peers.call(B, ECHO, Priority::Data, Bytes::new(), TIME).await.unwrap();
        }
        assert_eq!(a.peers.suspicion(B), None);
        b.env.tasks.stop();
        eventually("B is suspected", || a.peers.suspicion(B) == Some(expected)).await;
        let again = node(B, patient()).await;
        a.policy.addresses.lock().insert(B, again.address.clone());
        eventually("B is back", || a.peers.suspicion(B).is_none()).await;
    }
}

#[tokio::test]
async fn broken_connection_is_no_death() {
    let (a, b) = nodes(patient()).await;
    settled(&a.peers, B).await;
    let suspects = a.peers.suspects();
    a.peers.disconnect(B);
    eventually("A connects again", || a.peers.watch(B).borrow().connections == 2).await;
    assert!(!suspects.has_changed().unwrap());
    drop(b);
}

/// Carries 8 Mbit/s with a delay of 100 ms, as long as `is_open` holds.
async fn carry(mut from: ReadHalf, mut to: WriteHalf, mut is_open: watch::Receiver<bool>) {
    let (put, mut take) = mpsc::unbounded_channel();
    let depart = async {
        let mut piece = vec![0; 10_000];
        while let Ok(length @ 1..) = from.read(&mut piece).await {
            sleep(Duration::from_micros(length as u64)).await;
            put.send((Instant::now() + ms(100), piece[..length].to_vec())).unwrap();
        }
    };
    let arrive = async {
        while let Some((due, piece)) = take.recv().await {
            sleep_until(due).await;
            drop(is_open.wait_for(|is_open| *is_open).await);
            drop(to.write_all(&piece).await);
        }
    };
    tokio::join!(depart, arrive);
}

fn halves(stream: DuplexStream) -> (ReadHalf, WriteHalf) {
    let (read, write) = split(stream);
    (Box::new(read), Box::new(write))
}

/// A's connection to B over a slow link with large buffers, and the detectors of both nodes.
struct SlowLink {
    connection: Arc<Connection>,
    of_a: Arc<FailureDetector>,
    of_b: Arc<FailureDetector>,
    is_open: watch::Sender<bool>,
}

impl SlowLink {
    fn new() -> Self {
        let metrics = PeerMetrics::new(&Metrics::default());
        let [of_a, of_b] =
            [(); 2].map(|()| FailureDetector::new(SUSPICION_SILENCE, metrics.clone()));
        let is_open = watch::Sender::new(true);
        let connection = Self::connect((A, &of_a), (B, &of_b), &is_open);
        Self::connect((B, &of_b), (A, &of_a), &is_open);
        Self { connection, of_a, of_b, is_open }
    }

    fn connect(
        (from, ours): (NodeId, &Arc<FailureDetector>),
        (to, theirs): (NodeId, &Arc<FailureDetector>),
        is_open: &watch::Sender<bool>,
    ) -> Arc<Connection> {
        let (env, metrics) = (Env::tokio(), PeerMetrics::new(&Metrics::default()));
        let end =
            |peer| Connection::new(peer, env.clone(), &PeerOptions::default(), metrics.clone());
        let ((near, near_link), (far, far_link)) = (duplex(4 << 20), duplex(4 << 20));
        let (near_link, far_link) = (halves(near_link), halves(far_link));
        env.tasks.spawn("out", carry(near_link.0, far_link.1, is_open.subscribe()));
        env.tasks.spawn("back", carry(far_link.0, near_link.1, is_open.subscribe()));
        let (connection, (read, write)) = (end(to), halves(near));
        let (reader, running) = (FrameReader::new(read, &[]), Arc::clone(&connection));
        ours.observe(to, &env.tasks);
        connection.ping();
        ours.connected(&connection, reader.reads(), None);
        env.tasks.spawn("near", async move { drop(running.run(reader, write, None).await) });
        let (served, (read, write), theirs) = (end(from), halves(far), Arc::clone(theirs));
        env.tasks.spawn("far", async move {
            let reader = FrameReader::new(read, &[]);
            let _accepted = theirs.accepted(&served, reader.reads());
            let server = RequestServer::new(Arc::new(TestHandler::default()), None, 8);
            served.run(reader, write, Some(server)).await;
        });
        connection
    }
}

#[tokio::test(start_paused = true)]
async fn full_and_slow_link_is_neither_suspected_nor_closed() {
    let link = SlowLink::new();
    let suspects = [&link.of_a, &link.of_b].map(|detector| detector.suspects().subscribe());
    sleep(ms(3_000)).await;
    let round_trip = link.of_a.round_trip(B).unwrap();
    assert!((ms(200)..ms(210)).contains(&round_trip), "{round_trip:?}");
    let (began, body) = (Instant::now(), Bytes::from(vec![0; 5_000_000]));
    link.connection.call(ECHO, Priority::Data, body, TIME).await.unwrap();
    assert!(began.elapsed() > 3 * PEER_SILENCE_MAX, "or the test proves nothing");
    assert!(suspects.iter().all(|suspects| !suspects.has_changed().unwrap()));
}

#[tokio::test(start_paused = true)]
async fn silent_node_is_suspected_until_its_next_byte() {
    let link = SlowLink::new();
    let mut suspects = link.of_a.suspects().subscribe();
    sleep(ms(3_000)).await;
    link.is_open.send_replace(false);
    let limit = SUSPICION_SILENCE + 4 * link.of_a.round_trip(B).unwrap();
    timeout(limit + 2 * SUSPICION_TICK, suspects.changed()).await.unwrap().unwrap();
    assert_eq!(link.of_a.suspicion(B), Some(Suspicion::Silent));
    link.is_open.send_replace(true);
    timeout(2 * SUSPICION_TICK, suspects.changed()).await.unwrap().unwrap();
    assert_eq!(link.of_a.suspicion(B), None);
}

#[tokio::test(start_paused = true)]
async fn node_behind_a_firewall_is_unreachable_although_it_is_heard() {
    let metrics = PeerMetrics::new(&Metrics::default());
    let [of_a, of_b] = [(); 2].map(|()| FailureDetector::new(SUSPICION_SILENCE, metrics.clone()));
    let (to_b, to_a) = (watch::Sender::new(true), watch::Sender::new(true));
    SlowLink::connect((A, &of_a), (B, &of_b), &to_b);
    SlowLink::connect((B, &of_b), (A, &of_a), &to_a);
    sleep(ms(3_000)).await;
    to_b.send_replace(false);
    sleep(ms(2_400)).await;
    assert_eq!((of_a.suspicion(B), of_b.suspicion(A)), (Some(Suspicion::Unreachable), None));
}

#[tokio::test(start_paused = true)]
async fn paused_observer_suspects_nobody() {
    let link = SlowLink::new();
    let suspects = link.of_a.suspects().subscribe();
    sleep(ms(3_000)).await;
    link.is_open.send_replace(false);
    // No task runs during this minute.
    tokio::time::advance(Duration::from_secs(60)).await;
    sleep(2 * SUSPICION_TICK).await;
    assert!(!suspects.has_changed().unwrap());
}

#[tokio::test(start_paused = true)]
async fn simulated_network_suspects_like_the_real_one() {
    let network = MemoryNetwork::new(1);
    let attach = |node| {
        let handler = Arc::new(TestHandler::default());
        network.attach(Env::tokio(), Arc::new(AcceptAllPeers { node }), handler)
    };
    let (a, b) = (attach(A), attach(B));
    network.cut(B, A);
    sleep(SUSPICION_SILENCE - ms(1)).await;
    assert_eq!(a.suspicion(B), None);
    sleep(ms(2)).await;
    assert_eq!((a.suspicion(B), b.suspicion(A)), (Some(Suspicion::Silent), None));
    sleep(PEER_SILENCE_MAX).await;
    assert_eq!(b.suspicion(A), Some(Suspicion::Silent));
    network.heal(B, A);
    assert_eq!((a.suspicion(B), b.suspicion(A)), (None, None));
    network.set_blocked(A, B, true);
    sleep(2 * SUSPICION_SILENCE + ms(1)).await;
    assert_eq!((a.suspicion(B), b.suspicion(A)), (Some(Suspicion::Unreachable), None));
    assert_eq!((a.is_connected(B), b.is_connected(A)), (false, true));
    network.set_blocked(A, B, false);
    network.detach(B);
    assert_eq!(a.suspicion(B), Some(Suspicion::Dead));
    attach(B);
    network.set_delay(ms(90), ms(110));
    assert_eq!((a.suspicion(B), a.round_trip(B)), (None, Some(ms(200))));
}
