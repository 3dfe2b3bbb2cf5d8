//! Tests that every setting of a link has an effect on the connections over it.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, timeout};

use super::*;
use crate::cluster::network::links::{LinkCounts, LinkShape};

/// Longer than any test here takes, and short enough to wait for a failure.
const SOON: Duration = Duration::from_secs(20);

/// Node 1 and node 2, whose parts the test plays, and the proxy of node 2 between them.
struct Pair {
    links: Links,
    proxy: SocketAddr,
    node: TcpListener,
    _tasks: TaskSet,
}

impl Pair {
    async fn new() -> Self {
        Self::at(own_address(2)).await
    }

    async fn at(address: Ipv4Addr) -> Self {
        let node = TcpListener::bind((address, 0)).await.unwrap();
        let listener = TcpListener::bind((address, 0)).await.unwrap();
        let (tasks, links, proxy) =
            (TaskSet::default(), Links::new(2), listener.local_addr().unwrap());
        start(&tasks, &links, 2, listener, node.local_addr().unwrap());
        Self { links, proxy, node, _tasks: tasks }
    }

    async fn dial(&self) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((own_address(1), 0).into()).unwrap();
        socket.connect(self.proxy).await.unwrap()
    }

    /// Returns a connection from node 1 to node 2, with both of its ends.
    async fn connect(&self) -> (TcpStream, TcpStream) {
        let dialled = self.dial().await;
        let (accepted, _) = timeout(SOON, self.node.accept()).await.unwrap().unwrap();
        (dialled, accepted)
    }

    fn block(&self, from: u32, to: u32, block: LinkBlock) {
        self.links.get(from, to).unwrap().set_block(block);
    }

    fn shape(&self, from: u32, to: u32, shape: LinkShape) {
        self.links.get(from, to).unwrap().set_shape(shape);
    }

    fn counts(&self, from: u32, to: u32) -> LinkCounts {
        self.links.get(from, to).unwrap().counts()
    }

    async fn counted(&self, from: u32, to: u32, is_so: impl Fn(LinkCounts) -> bool) {
        let seen = async {
            while !is_so(self.counts(from, to)) {
                tokio::task::yield_now().await;
            }
        };
        timeout(SOON, seen).await.unwrap();
    }
}

async fn passes(from: &mut TcpStream, to: &mut TcpStream, text: &str) {
    from.write_all(text.as_bytes()).await.unwrap();
    expect_text(to, text).await;
}

async fn expect_text(to: &mut TcpStream, text: &str) {
    let mut bytes = vec![0; text.len()];
    timeout(SOON, to.read_exact(&mut bytes)).await.unwrap().unwrap();
    assert_eq!(String::from_utf8(bytes).unwrap(), text);
}

#[tokio::test]
async fn an_open_link_passes_both_ways_and_counts_both() {
    let pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    passes(&mut one, &mut two, "question").await;
    passes(&mut two, &mut one, "an answer").await;
    pair.counted(1, 2, |counts| counts.passed == 8).await;
    pair.counted(2, 1, |counts| counts.passed == 9).await;
    assert_eq!(pair.counts(1, 2).withheld, 0);
    drop(one);
    assert_eq!(two.read(&mut [0; 8]).await.unwrap(), 0, "the end of the stream is passed on");
}

#[tokio::test]
async fn stalled_link_delivers_when_it_opens() {
    let pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    pair.block(1, 2, LinkBlock::Stall);
    one.write_all(b"held").await.unwrap();
    pair.counted(1, 2, |counts| counts.withheld > 0).await;
    passes(&mut two, &mut one, "the other way is open").await;
    assert_eq!(pair.counts(1, 2).passed, 0);
    pair.block(1, 2, LinkBlock::Open);
    expect_text(&mut two, "held").await;
}

#[tokio::test]
async fn responses_use_the_reverse_link() {
    let pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    // What node 2 sends is held back although node 1 made the connection.
    pair.block(2, 1, LinkBlock::Stall);
    passes(&mut one, &mut two, "question").await;
    two.write_all(b"answer").await.unwrap();
    pair.counted(2, 1, |counts| counts.withheld > 0).await;
    assert_eq!(pair.counts(2, 1).passed, 0);
    pair.block(2, 1, LinkBlock::Open);
    expect_text(&mut one, "answer").await;
}

#[tokio::test]
async fn connection_needs_both_directions_open() {
    let pair = Pair::new().await;
    pair.block(2, 1, LinkBlock::Stall);
    let mut one = pair.dial().await;
    one.write_all(b"hello?").await.unwrap();
    pair.counted(2, 1, |counts| counts.withheld > 0).await;
    // A connection that its client has closed meanwhile never reaches the node.
    let given_up = pair.dial().await;
    drop(given_up);
    pair.block(2, 1, LinkBlock::Open);
    let (mut two, _) = timeout(SOON, pair.node.accept()).await.unwrap().unwrap();
    expect_text(&mut two, "hello?").await;
}

#[tokio::test]
async fn cut_link_resets_and_refuses_connections() {
    let pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    passes(&mut one, &mut two, "before").await;
    pair.block(1, 2, LinkBlock::Cut);
    for stream in [&mut one, &mut two] {
        let error = timeout(SOON, stream.read(&mut [0; 8])).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
    let mut new = pair.dial().await;
    assert!(timeout(SOON, new.read(&mut [0; 8])).await.unwrap().is_err());
    pair.counted(1, 2, |counts| counts.withheld > 0).await;
    pair.block(1, 2, LinkBlock::Open);
    let (mut one, mut two) = pair.connect().await;
    passes(&mut one, &mut two, "after").await;
}

#[tokio::test]
async fn delay_takes_time_and_keeps_the_order() {
    let pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    let delay = Duration::from_millis(60);
    pair.shape(1, 2, LinkShape { delay, jitter: delay / 2, seed: 1, ..LinkShape::default() });
    let sent = Instant::now();
    for text in ["first ", "second ", "third"] {
        one.write_all(text.as_bytes()).await.unwrap();
        tokio::task::yield_now().await;
    }
    expect_text(&mut two, "first second third").await;
    assert!(sent.elapsed() >= delay / 2);
    assert!(pair.counts(1, 2).treated >= 18);
}

#[tokio::test]
async fn loss_adds_a_retransmission_delay() {
    let pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    pair.shape(1, 2, LinkShape { loss: 1000, seed: 1, ..LinkShape::default() });
    let sent = Instant::now();
    passes(&mut one, &mut two, "again").await;
    assert!(sent.elapsed() >= Duration::from_millis(200));
}

#[tokio::test]
async fn bandwidth_limit_delays_later_data() {
    let pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    pair.shape(
        1,
        2,
        LinkShape { bytes_per_second: Some(100_000), seed: 1, ..LinkShape::default() },
    );
    let sent = Instant::now();
    let much = "x".repeat(50_000);
    passes(&mut one, &mut two, &much).await;
    // All but the last chunk had to wait for the bandwidth.
    assert!(sent.elapsed() >= Duration::from_millis(300), "{:?}", sent.elapsed());
}

#[tokio::test]
async fn clients_bypass_link_faults() {
    let pair = Pair::new().await;
    pair.block(1, 2, LinkBlock::Cut);
    pair.block(2, 1, LinkBlock::Stall);
    let mut client = TcpStream::connect(pair.proxy).await.unwrap();
    let (mut two, _) = timeout(SOON, pair.node.accept()).await.unwrap().unwrap();
    passes(&mut client, &mut two, "from nowhere").await;
}

#[tokio::test]
async fn connections_are_dropped_by_who_opened_them() {
    let pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    pair.links.get(2, 1).unwrap().set_drops_dialled(true);
    passes(&mut one, &mut two, "node 1 has opened it").await;
    passes(&mut two, &mut one, "so it works").await;
    pair.counted(1, 2, |counts| counts.passed == 20).await;
    pair.counted(2, 1, |counts| counts.passed == 11).await;

    pair.links.get(1, 2).unwrap().set_drops_dialled(true);
    one.write_all(b"there").await.unwrap();
    two.write_all(b"back").await.unwrap();
    pair.counted(1, 2, |counts| counts.withheld == 5).await;
    pair.counted(2, 1, |counts| counts.withheld == 4).await;
    let mut later = pair.dial().await;
    later.write_all(b"new").await.unwrap();
    pair.counted(1, 2, |counts| counts.withheld == 8).await;
    assert_eq!((pair.counts(1, 2).passed, pair.counts(2, 1).passed), (20, 11));

    pair.links.clear();
    expect_text(&mut two, "there").await;
    expect_text(&mut one, "back").await;
    let (mut accepted, _) = timeout(SOON, pair.node.accept()).await.unwrap().unwrap();
    expect_text(&mut accepted, "new").await;
}

#[tokio::test]
async fn on_one_address_the_request_names_the_link() {
    let pair = Pair::at(Ipv4Addr::LOCALHOST).await;
    pair.links.reassign(1, 7);
    for (id, withheld) in [(1, 1), (7, 2)] {
        let head = format!("GET /internal/peer HTTP/1.1\r\nuser-agent: tetrarch-node/{id}\r\n\r\n");
        for block in [LinkBlock::Open, LinkBlock::Cut] {
            pair.block(1, 2, block);
            let mut one = TcpStream::connect(pair.proxy).await.unwrap();
            one.write_all(head.as_bytes()).await.unwrap();
            if block == LinkBlock::Cut {
                assert!(timeout(SOON, one.read(&mut [0])).await.unwrap().is_err());
                assert_eq!(pair.counts(1, 2).withheld, withheld);
            } else {
                expect_text(&mut pair.node.accept().await.unwrap().0, &head).await;
            }
        }
    }
}
