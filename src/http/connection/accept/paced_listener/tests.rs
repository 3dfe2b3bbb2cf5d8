//! Tests of the listener under backpressure.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::tests::sockets;
use tetrarch_runtime::clock::ManualClock;

const PROBE: &str = "GET /livez HTTP/1.1\r\n";

/// A listener that admits only as many connections as it has credit for.
struct Paced {
    listener: PacedListener,
    address: SocketAddr,
    credit: Arc<AtomicUsize>,
    clock: Arc<ManualClock>,
}

impl Paced {
    fn new(permits: usize) -> Self {
        let listener = sockets::listen();
        let address = listener.local_addr().unwrap();
        let credit = Arc::new(AtomicUsize::new(0));
        let clock = Arc::new(ManualClock::default());
        let left = Arc::clone(&credit);
        let admits = move || {
            left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1))
                .is_ok()
        };
        let permits = Arc::new(Semaphore::new(permits));
        let listener = PacedListener::new(listener, admits, permits, clock.clone());
        Self { listener, address, credit, clock }
    }

    async fn send(&self, line: &str) -> TcpStream {
        let mut client = sockets::connect(self.address).await;
        client.write_all(line.as_bytes()).await.unwrap();
        client
    }

    async fn get(&self, key: usize) -> TcpStream {
        self.send(&get(key)).await
    }

    /// Returns what the next admitted connection has sent.
    async fn next(&mut self) -> String {
        let (mut stream, _) = self.listener.accept().await.unwrap();
        let mut bytes = [0; 100];
        let length = stream.read(&mut bytes).await.unwrap();
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    }

    /// Makes sure that all earlier connections are accepted, and that none of them is admitted.
    async fn pass_a_probe(&mut self) {
        let _probe = self.send(PROBE).await;
        assert_eq!(self.next().await, PROBE);
    }
}

fn get(key: usize) -> String {
    format!("GET /v1/ns/default/keys/{key} HTTP/1.1\r\n")
}

#[tokio::test]
async fn probes_pass_and_the_newest_living_connection_gets_the_credit() {
    let mut paced = Paced::new(100);
    let _clients = [paced.get(1).await, paced.get(2).await];
    let reset = paced.get(3).await;
    paced.pass_a_probe().await;
    SockRef::from(&reset).set_linger(Some(std::time::Duration::ZERO)).unwrap();
    drop(reset);
    paced.pass_a_probe().await;
    paced.credit.store(1, Ordering::Relaxed);
    assert_eq!(paced.next().await, get(2));
    paced.pass_a_probe().await;
}

#[tokio::test]
async fn flood_is_read_without_credit_at_the_limit_of_its_wait() {
    let mut paced = Paced::new(100);
    for key in 0..HTTP_FEW_CONNECTIONS {
        drop(paced.get(key).await);
    }
    let _client = paced.get(99).await;
    paced.pass_a_probe().await;
    paced.clock.advance(HTTP_CONNECTION_SHORT_WAIT);
    paced.pass_a_probe().await;
    assert!(paced.listener.admitted.is_empty());
    paced.clock.advance(HTTP_CONNECTION_WAIT_MAX);
    assert_eq!(paced.next().await, get(99));
}

#[tokio::test]
async fn lone_half_closed_connection_is_read_after_a_short_wait() {
    let mut paced = Paced::new(100);
    let mut client = paced.get(1).await;
    client.shutdown().await.unwrap();
    paced.pass_a_probe().await;
    paced.clock.advance(HTTP_CONNECTION_SHORT_WAIT);
    assert_eq!(paced.next().await, get(1));
}

#[tokio::test]
async fn oldest_connections_are_read_in_one_round_when_too_many_wait() {
    let mut paced = Paced::new(4);
    let mut clients = Vec::new();
    for key in 0..20 {
        clients.push(paced.get(key).await);
    }
    assert_eq!(paced.next().await, get(0));
    assert_eq!((paced.listener.waiting.len(), paced.listener.admitted.len()), (2, 17));
}

#[tokio::test]
async fn burst_is_read_whole_once_backpressure_ends() {
    let mut paced = Paced::new(200);
    let mut clients = Vec::new();
    for key in 0..3 * HTTP_PACING_BATCH {
        clients.push(paced.get(key).await);
    }
    paced.pass_a_probe().await;
    paced.credit.store(usize::MAX, Ordering::Relaxed);
    for key in (0..clients.len()).rev() {
        assert_eq!(paced.next().await, get(key));
    }
}

#[test]
fn only_requests_for_data_and_tls_wait() {
    for waits in [
        &b"PUT /v1/ns/locks/keys/lock HTTP/1.1"[..],
        b"POST /v1/ns/a/txn HTTP/1.1",
        b"POST /v3/kv/put HTTP/1.1",
        b"GET http://node/v1/ns/a/keys/k HTTP/1.1",
        b"\x16\x03\x01 /livez",
        b"GE",
    ] {
        assert_eq!(FirstRequest::of(waits), FirstRequest::MaybeForData, "{waits:?}");
    }
    let peer = format!("GET {} HTTP/1.1", tetrarch_peer::PEER_PATH);
    for passes in [
        PROBE,
        &peer,
        "POST /v1/leases/7/renew HTTP/1.1",
        "DELETE /v1/ns/a/locks/b HTTP/1.1",
        "PRI * HTTP/2.0",
    ] {
        assert_eq!(FirstRequest::of(passes.as_bytes()), FirstRequest::NotForData, "{passes}");
    }
}
