//! Tests of HTTP/2, against a server that writes its frames as a script says.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Types of frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;

/// The flag of a response to SETTINGS and PING, and of the last frame of a request.
const ACK_OR_END: u8 = 1;
const END_HEADERS: u8 = 4;
/// `:status: 200` and `request-id: r`, compressed.
const SUCCESS: &[u8] = b"\x88\x00\x0arequest-id\x01r";
/// The setting `SETTINGS_MAX_CONCURRENT_STREAMS` with the value 100.
const SETTINGS_100_STREAMS: [u8; 6] = [0, 3, 0, 0, 0, 100];
const NO_ERROR: u32 = 0;
const REFUSED_STREAM: u32 = 7;

/// The server's reaction to a request that has arrived completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reaction {
    Answer,
    /// Answers after the next `GoAway`, if there is one.
    Wait,
    /// Refuses the request with `REFUSED_STREAM`.
    Refuse,
    /// Reports that the requests before this one are the last of the connection, and answers those.
    GoAway,
    /// Closes the connection.
    Close,
}

/// A server of HTTP/2 that accepts 100 requests at once. It answers when the script has ended.
#[derive(Default)]
struct Http2Server {
    script: Mutex<VecDeque<Reaction>>,
    connections: AtomicUsize,
    requests: AtomicUsize,
}

async fn write_frame(
    socket: &mut TcpStream,
    kind: u8,
    flags: u8,
    stream: u32,
    payload: &[u8],
) -> io::Result<()> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let mut frame = length[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    socket.write_all(&frame).await
}

async fn write_response(socket: &mut TcpStream, stream: u32) -> io::Result<()> {
    write_frame(socket, HEADERS, END_HEADERS | ACK_OR_END, stream, SUCCESS).await
}

impl Http2Server {
    async fn start(script: Vec<Reaction>) -> (String, Arc<Self>) {
        let server = Arc::new(Self { script: Mutex::new(script.into()), ..Self::default() });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let accepting = Arc::clone(&server);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                accepting.connections.fetch_add(1, Ordering::SeqCst);
                let server = Arc::clone(&accepting);
                tokio::spawn(async move { server.serve(socket).await });
            }
        });
        (url, server)
    }

    /// Serves a connection until one side closes it.
    async fn serve(&self, mut socket: TcpStream) -> io::Result<()> {
        let mut preface = [0; PREFACE.len()];
        socket.read_exact(&mut preface).await?;
        assert_eq!(preface, PREFACE);
        write_frame(&mut socket, SETTINGS, 0, 0, &SETTINGS_100_STREAMS).await?;
        let mut waiting = Vec::new();
        loop {
            let mut head = [0; 9];
            socket.read_exact(&mut head).await?;
            let [a, b, c, kind, flags, id @ ..] = head;
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            socket.read_exact(&mut payload).await?;
            let (stream, is_marked) = (u32::from_be_bytes(id), flags & ACK_OR_END != 0);
            match kind {
                SETTINGS if !is_marked => {
                    write_frame(&mut socket, SETTINGS, ACK_OR_END, 0, &[]).await?;
                }
                PING if !is_marked => {
                    write_frame(&mut socket, PING, ACK_OR_END, 0, &payload).await?;
                }
                HEADERS | DATA if is_marked => {}
                _ => continue,
            }
            if !matches!(kind, HEADERS | DATA) {
                continue;
            }
            self.requests.fetch_add(1, Ordering::SeqCst);
            let reaction = self.script.lock().pop_front();
            match reaction.unwrap_or(Reaction::Answer) {
                Reaction::Answer => write_response(&mut socket, stream).await?,
                Reaction::Wait => waiting.push(stream),
                Reaction::Refuse => {
                    let reason = REFUSED_STREAM.to_be_bytes();
                    write_frame(&mut socket, RST_STREAM, 0, stream, &reason).await?;
                }
                Reaction::GoAway => {
                    let last = waiting.last().copied().unwrap_or_default();
                    let payload = [last.to_be_bytes(), NO_ERROR.to_be_bytes()].concat();
                    write_frame(&mut socket, GOAWAY, 0, 0, &payload).await?;
                    for stream in waiting.drain(..) {
                        write_response(&mut socket, stream).await?;
                    }
                }
                Reaction::Close => return Ok(()),
            }
        }
    }

    /// Returns after this many requests have arrived.
    async fn has_received(&self, count: usize) {
        while self.requests.load(Ordering::SeqCst) < count {
            tokio::task::yield_now().await;
        }
    }

    fn counts(&self) -> (usize, usize) {
        (self.connections.load(Ordering::SeqCst), self.requests.load(Ordering::SeqCst))
    }
}

fn http2_client(url: &str) -> Client {
    client(&[url], 60_000).with_http_version(HttpVersion::Http2)
}

/// Writes a key without an idempotency key, so that the client repeats the write only if it surely
/// had no effect.
async fn put_without_key(client: &Client) -> Result<WriteResponse, ClientError> {
    let off = WriteOptions { idempotency: Idempotency::Off, ..WriteOptions::default() };
    client.put_with("other", b"k", Bytes::from("v"), &off).await
}

#[tokio::test]
async fn concurrent_requests_share_one_connection() {
    let (url, server) = Http2Server::start(Vec::new()).await;
    let client = http2_client(&url);
    let writes = futures_util::future::join_all((0..300).map(|_| put_without_key(&client))).await;
    assert!(writes.iter().all(Result::is_ok), "{writes:?}");
    // The first request was the check.
    assert_eq!(server.counts(), (1, 301));
}

/// Starts a server of HTTP/1.1 alone. It answers HTTP/2 with these bytes and closes the connection;
/// without any, it keeps the connection open. Counts the requests of HTTP/1.1.
async fn http1_server(refusal: Option<&'static [u8]>) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut socket, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(socket.read_u8().await.unwrap());
            }
            if !head.starts_with(b"PRI") {
                counted.fetch_add(1, Ordering::SeqCst);
                let answer =
                    b"HTTP/1.1 201 Created\r\nrequest-id: r\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
                socket.write_all(answer).await.unwrap();
            } else if let Some(refusal) = refusal {
                socket.write_all(refusal).await.unwrap();
            } else {
                open.push(socket);
            }
        }
    });
    (url, requests)
}

#[tokio::test]
async fn http1_endpoint_gets_each_request_once() {
    let refused = b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
    for refusal in [Some(&b""[..]), Some(refused), None] {
        let (url, requests) = http1_server(refusal).await;
        let client = http2_client(&url);
        let off = WriteOptions { idempotency: Idempotency::Off, ..WriteOptions::default() };
        for _ in 0..3 {
            client.put_with("other", b"k", Bytes::new(), &off).await.unwrap();
        }
        assert_eq!(requests.load(Ordering::SeqCst), 3, "{refusal:?}");
    }
}

#[tokio::test]
async fn only_one_request_waits_for_a_repeated_check() {
    let (url, _requests) = http1_server(None).await;
    let (client, clock) = client_with_clock(&[&url]);
    let client = client.with_http_version(HttpVersion::Http2);
    put_without_key(&client).await.unwrap();
    clock.advance(limits::CLIENT_HTTP2_RETRY);
    tokio::select! {
        biased;
        checking = put_without_key(&client) => panic!("the check has no answer: {checking:?}"),
        other = put_without_key(&client) => drop(other.unwrap()),
    }
}

#[tokio::test]
async fn refused_stream_is_retried_without_idempotency_key() {
    let mut script = vec![Reaction::Answer];
    script.extend([Reaction::Refuse; 7]);
    let (url, server) = Http2Server::start(script).await;
    put_without_key(&http2_client(&url)).await.unwrap();
    assert_eq!(server.counts(), (1, 9));
}

#[tokio::test]
async fn a_request_that_stays_refused_is_not_applied() {
    let mut script = vec![Reaction::Answer];
    script.extend([Reaction::Refuse; 100]);
    let (url, _server) = Http2Server::start(script).await;
    let error = http2_client(&url).metrics(&url).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotApplied, "{error}");
    assert!(!error.is_refusal(), "a process listens there");
}

#[tokio::test]
async fn goaway_retries_only_unprocessed_requests() {
    let script = vec![Reaction::Answer, Reaction::Wait, Reaction::Wait, Reaction::GoAway];
    let (url, server) = Http2Server::start(script).await;
    let client = http2_client(&url);
    let (one, other, late) =
        tokio::join!(put_without_key(&client), put_without_key(&client), put_without_key(&client));
    assert!(one.is_ok() && other.is_ok() && late.is_ok(), "{one:?} {other:?} {late:?}");
    assert_eq!(server.counts(), (2, 5));
}

#[tokio::test]
async fn writes_on_a_connection_that_breaks_are_unknown() {
    let mut script = vec![Reaction::Answer];
    script.extend([Reaction::Wait; 99]);
    script.push(Reaction::Close);
    let (url, server) = Http2Server::start(script).await;
    let client = http2_client(&url);
    let writes = futures_util::future::join_all((0..100).map(|_| put_without_key(&client))).await;
    for write in writes {
        let error = write.unwrap_err();
        assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    }
    assert_eq!(server.counts(), (1, 101));
    put_without_key(&client).await.unwrap();
    assert_eq!(server.counts(), (2, 103), "the client checks the endpoint again");
}

#[tokio::test]
async fn cancelled_request_keeps_the_connection() {
    let (url, server) = Http2Server::start(vec![Reaction::Answer, Reaction::Wait]).await;
    let client = http2_client(&url);
    tokio::select! {
        write = put_without_key(&client) => panic!("{write:?}"),
        () = server.has_received(2) => {}
    }
    put_without_key(&client).await.unwrap();
    assert_eq!(server.counts(), (1, 3));
}
