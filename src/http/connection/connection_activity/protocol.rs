//! Tells HTTP/2 from HTTP/1.1 by the first bytes of a connection.
//!
//! Why it exists: both protocols have the same port, and HTTP/1.1 must not pay for it. So every
//! connection begins as HTTP/1.1. An HTTP/2 client begins with a request line that no HTTP/1.1
//! server accepts. When it has arrived, the socket is taken from hyper's HTTP/1.1 connection, which
//! has answered nothing yet.
//!
//! Promises: all bytes of the client are passed on, however they were split.

use std::sync::Arc;

use parking_lot::Mutex;

/// What an HTTP/2 client sends first, as far as it tells the protocols apart. Ends with the first
/// byte that hyper's HTTP/1.1 connection would refuse: the rest may arrive later.
const PREFACE: &[u8] = b"PRI * HTTP/2";

/// How many of the first bytes have been found to be those of HTTP/2.
#[derive(Debug, Default)]
pub(super) struct FirstBytes {
    /// The length of [`PREFACE`] once the protocol is known to be HTTP/1.1.
    equal: usize,
}

impl FirstBytes {
    /// Returns all bytes of the connection so far if they are the beginning of HTTP/2, and `None`
    /// if they are not, or not yet.
    pub(super) fn http2(&mut self, read: &[u8]) -> Option<Vec<u8>> {
        if self.equal == PREFACE.len() {
            return None;
        }
        let (before, expected) = PREFACE.split_at(self.equal);
        if read.starts_with(expected) {
            return Some([before, read].concat());
        }
        self.equal =
            if expected.starts_with(read) { self.equal + read.len() } else { PREFACE.len() };
        None
    }
}

/// A stream, and the bytes that were read from it.
pub(crate) type BegunStream<S> = (S, Vec<u8>);

/// The way of a connection's stream from HTTP/1.1 to HTTP/2, with the bytes that were read from it.
#[derive(Debug)]
pub(crate) struct Http2Start<S>(Arc<Mutex<Option<BegunStream<S>>>>);

impl<S> Default for Http2Start<S> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<S> Clone for Http2Start<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S> Http2Start<S> {
    pub(super) fn begin(&self, stream: Option<S>, begin: Vec<u8>) {
        *self.0.lock() = stream.map(|stream| (stream, begin));
    }

    /// Returns whether the client uses HTTP/2.
    pub(crate) fn has_begun(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Returns the stream and the bytes that were read from it, if the client uses HTTP/2.
    pub(crate) fn take(&self) -> Option<BegunStream<S>> {
        self.0.lock().take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_is_detected_across_split_reads() {
        let sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n....";
        for first in 1..sent.len() {
            for second in 0..sent.len() - first {
                let mut bytes = FirstBytes::default();
                let (one, rest) = sent.split_at(first);
                let (two, three) = rest.split_at(second);
                let mut seen = 0;
                let found = [one, two, three].into_iter().find_map(|part| {
                    seen += part.len();
                    bytes.http2(part)
                });
                assert_eq!(found.as_deref(), Some(&sent[..seen]), "{first} {second}");
            }
        }
    }

    #[test]
    fn http1_is_not_detected_as_http2() {
        for request in ["PUT / HTTP/1.1\r\n", "PRI / HTTP/1.1\r\n", "GET /PRI * HTTP/2.0\r\n"] {
            let mut bytes = FirstBytes::default();
            for part in request.as_bytes().chunks(3) {
                assert_eq!(bytes.http2(part), None, "{request}");
            }
            assert_eq!(bytes.http2(PREFACE), None, "{request}");
        }
    }
}
