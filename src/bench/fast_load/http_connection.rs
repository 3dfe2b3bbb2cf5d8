//! An HTTP/1.1 connection of one caller, with one request at a time.
//!
//! Why it exists: the load generator shares its machine with the nodes that it measures. A general
//! client (a pool, layers, a task for each connection) costs more than the request itself; here a
//! request is one write and its response one read, into a reused buffer.
//!
//! Promises: the bytes on the wire are those of an ordinary client (`host`, `accept`,
//! `content-length`, keep-alive); a response is read completely, or the connection is closed; an
//! error says whether the request may have been sent. Relies on: `httparse` for heads and chunk
//! sizes.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use httparse::Status;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::messages::ResponseHead;
use crate::node_address::{NodeAddress, NodeStream};

/// The maximum number of headers of a response; the server's responses have a dozen.
const HEADERS_MAX: usize = 64;

/// The initial size of a buffer: most responses are far smaller.
const BUFFER_BYTES: usize = 4 * 1024;

/// The maximum length of a response's head.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// How the length of a body is determined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BodyLength {
    Bytes(usize),
    Chunks,
}

/// A connection to one node.
#[derive(Debug)]
pub(super) struct Connection {
    stream: NodeStream,
    /// The whole length is available for reading.
    buffer: Vec<u8>,
    filled: usize,
    /// The range of the last response's body.
    body: Range<usize>,
    /// Whether the node closes the connection after the last response.
    closes: bool,
    address: Arc<NodeAddress>,
}

fn invalid_response(text: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

impl Connection {
    /// Connects to a node.
    pub(super) async fn open(address: &Arc<NodeAddress>) -> io::Result<Self> {
        Ok(Self {
            stream: address.connect().await?,
            buffer: vec![0; BUFFER_BYTES],
            filled: 0,
            body: 0..0,
            closes: false,
            address: Arc::clone(address),
        })
    }

    /// Sends a whole request and reads the whole response. After an error the connection is
    /// unusable.
    pub(super) async fn exchange(&mut self, request: &[u8]) -> io::Result<ResponseHead> {
        self.filled = 0;
        self.stream.write_all(request).await?;
        // TLS may still hold a part of the last record.
        self.stream.flush().await?;
        let (response, at, length) = loop {
            self.read_more().await?;
            if let Some(head) = self.head()? {
                break head;
            }
            if self.filled > HEAD_BYTES_MAX {
                return Err(invalid_response("the response headers are too long"));
            }
        };
        self.body = match length {
            BodyLength::Bytes(count) => {
                let end = at
                    .checked_add(count)
                    .ok_or_else(|| invalid_response("the response is too long"))?;
                while self.filled < end {
                    self.read_more().await?;
                }
                if self.filled > end {
                    return Err(invalid_response("unexpected data after the response"));
                }
                at..end
            }
            BodyLength::Chunks => self.chunks(at).await?,
        };
        Ok(response)
    }

    /// Returns the body of the last response.
    pub(super) fn body(&self) -> &[u8] {
        self.buffer.get(self.body.clone()).unwrap_or_default()
    }

    /// Returns whether another request may follow the last response.
    pub(super) fn is_reusable(&self) -> bool {
        !self.closes
    }

    async fn read_more(&mut self) -> io::Result<()> {
        if self.filled == self.buffer.len() {
            self.buffer.resize(self.filled * 2, 0);
        }
        let capacity_left = self.buffer.get_mut(self.filled..).unwrap_or_default();
        let count = self.stream.read(capacity_left).await?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.filled += count;
        Ok(())
    }

    fn read(&self) -> &[u8] {
        self.buffer.get(..self.filled).unwrap_or_default()
    }

    /// Parses the head: returns the response, the start of the body, and its length; `None` while
    /// the head is incomplete.
    fn head(&mut self) -> io::Result<Option<(ResponseHead, usize, BodyLength)>> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Response::new(&mut headers);
        let parsed =
            head.parse(self.read()).map_err(|_why| invalid_response("the response is not HTTP"))?;
        let Status::Complete(at) = parsed else { return Ok(None) };
        let status = head.code.unwrap_or_default();
        let mut response = ResponseHead { status, ..ResponseHead::default() };
        let (mut length, mut closes) = (BodyLength::Bytes(0), false);
        for header in &*head.headers {
            let is = |name: &str| header.name.eq_ignore_ascii_case(name);
            // By length first, so that few of a dozen headers are compared.
            match header.name.len() {
                4 if is("etag") => response.has_etag = true,
                9 if is("kv-leader") => response.other_leader = self.address.is_other(header.value),
                10 if is("connection") => closes = header.value.eq_ignore_ascii_case(b"close"),
                14 if is("content-length") => {
                    let text = std::str::from_utf8(header.value).unwrap_or_default();
                    let count = text.trim().parse();
                    length = BodyLength::Bytes(
                        count.map_err(|_why| invalid_response("invalid Content-Length"))?,
                    );
                }
                17 if is("transfer-encoding") => length = BodyLength::Chunks,
                _ => {}
            }
        }
        self.closes = closes;
        if matches!(status, 204 | 304) {
            length = BodyLength::Bytes(0);
        }
        Ok(Some((response, at, length)))
    }

    /// Reads all chunks, and joins their bytes.
    async fn chunks(&mut self, at: usize) -> io::Result<Range<usize>> {
        // The body ends at `end`; unparsed bytes begin at `next`.
        let (mut end, mut next) = (at, at);
        loop {
            let rest = self.buffer.get(next..self.filled).unwrap_or_default();
            let size = httparse::parse_chunk_size(rest);
            match size.map_err(|_why| invalid_response("invalid chunk size"))? {
                Status::Partial => self.read_more().await?,
                Status::Complete((line, size)) => {
                    let size = usize::try_from(size).unwrap_or(usize::MAX);
                    let from = next + line;
                    // An empty line follows each chunk, also the last one if there are no trailers.
                    let until = from.checked_add(size).and_then(|until| until.checked_add(2));
                    let until = until.ok_or_else(|| invalid_response("a chunk is too long"))?;
                    while self.filled < until {
                        self.read_more().await?;
                    }
                    self.buffer.copy_within(from..from + size, end);
                    (end, next) = (end + size, until);
                    if size == 0 {
                        return Ok(at..end);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// A node that answers each request with the next text, in pieces of so many bytes.
    async fn node(responses: &'static [&'static str], piece: usize) -> Arc<NodeAddress> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tetrarch_runtime::Env::tokio().tasks.spawn("node", async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.set_nodelay(true).unwrap();
            for response in responses {
                let mut received = [0; 64];
                if stream.read(&mut received).await.unwrap_or(0) == 0 {
                    return;
                }
                for part in response.as_bytes().chunks(piece) {
                    stream.write_all(part).await.unwrap();
                    tokio::task::yield_now().await;
                }
            }
        });
        Arc::new(NodeAddress::new(&url, None, "http/1.1").unwrap())
    }

    const RESPONSES: &[&str] = &[
        "HTTP/1.1 204 No Content\r\nETag: \"1\"\r\nkv-leader: http://other:1\r\n\r\n",
        "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n2;x=y\r\nde\r\n0\r\n\r\n",
        "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}",
    ];

    #[tokio::test]
    async fn responses_are_read_in_pieces_of_any_size() {
        for piece in [1, 7, 4_096] {
            let mut to = Connection::open(&node(RESPONSES, piece).await).await.unwrap();
            let first = to.exchange(b"x").await.unwrap();
            assert!((first.status, first.has_etag, first.other_leader) == (204, true, true));
            for (body, status) in [("hello", 200), ("abcde", 200), ("{}", 503)] {
                let response = to.exchange(b"x").await.unwrap();
                assert_eq!((response.status, to.body()), (status, body.as_bytes()));
                assert_eq!(to.is_reusable(), status == 200);
            }
            // And then the other end is gone.
            assert!(to.exchange(b"x").await.is_err());
        }
    }

    #[tokio::test]
    async fn malformed_response_is_an_error() {
        for text in [
            &["SSH-2.0-x\r\n\r\n"],
            &["HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\nab"],
            &["HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nab"],
            &["HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n"],
        ] {
            let mut to = Connection::open(&node(text, 4_096).await).await.unwrap();
            assert!(to.exchange(b"x").await.is_err(), "{text:?}");
        }
    }
}
