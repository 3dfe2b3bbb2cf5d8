//! The streams over which clients connect: TCP, or TLS over TCP.
//!
//! Why it exists: one server serves both. It is compiled for each of them, so that plain connections
//! pay nothing for TLS.

use std::fmt::Debug;
use std::io::{self, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use super::connection_activity::ConnectionActivity;
use crate::limits::HTTP_JOINED_WRITE_BYTES_MAX;
use tetrarch_peer::{PEER_PATH, limit_unsent_bytes};

/// The stream of a client.
pub(crate) trait ClientStream:
    AsyncRead + AsyncWrite + Debug + Send + Unpin + 'static
{
    /// Whether the stream records itself that its client does not read. It does if it keeps bytes
    /// that were written to it, and then they leave only when it is flushed.
    const RECORDS_WRITES: bool;

    /// Returns the socket below the stream, if there is one.
    fn socket(&self) -> Option<&TcpStream> {
        None
    }

    /// Prepares the socket for the peer transport if these bytes begin the request of another node. The
    /// transport cannot reach the socket after the upgrade.
    fn prepare_for_peer(&self, read: &[u8]) {
        let target = read.strip_prefix(b"GET ").unwrap_or_default();
        if target.starts_with(PEER_PATH.as_bytes()) {
            self.socket().into_iter().for_each(limit_unsent_bytes);
        }
    }
}

impl ClientStream for TcpStream {
    const RECORDS_WRITES: bool = false;

    fn socket(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

impl ClientStream for TlsClientStream {
    const RECORDS_WRITES: bool = true;

    fn socket(&self) -> Option<&TcpStream> {
        Some(&self.0.get_ref().0.stream)
    }
}

/// Writes parts, as one buffer if they are short: `send` skips the kernel's file layer, which `writev` passes.
pub(crate) fn write_parts(
    stream: Pin<&mut impl AsyncWrite>,
    cx: &mut Context<'_>,
    parts: &[io::IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    if let [only] = parts {
        return stream.poll_write(cx, only);
    }
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let mut buffer = [0_u8; HTTP_JOINED_WRITE_BYTES_MAX];
    let Some(joined) = buffer.get_mut(..length) else {
        return stream.poll_write_vectored(cx, parts);
    };
    let mut rest = &mut *joined;
    for part in parts {
        rest.write_all(part)?;
    }
    stream.poll_write(cx, joined)
}

/// The TCP stream below TLS. It records whether the client reads.
#[derive(Debug)]
pub(crate) struct RecordingStream {
    stream: TcpStream,
    activity: Arc<ConnectionActivity>,
}

impl RecordingStream {
    pub(crate) fn new(stream: TcpStream, activity: Arc<ConnectionActivity>) -> Self {
        Self { stream, activity }
    }
}

impl AsyncRead for RecordingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for RecordingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.activity.record_write(poll.is_ready());
        poll
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.activity.record_write(poll.is_ready());
        poll
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// A connection with TLS.
#[derive(Debug)]
pub(crate) struct TlsClientStream(pub(crate) TlsStream<RecordingStream>);

impl AsyncRead for TlsClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.0).poll_read(cx, buffer) {
            // Many clients close without the message that TLS has for it. HTTP itself shows whether
            // a request is complete, so this is an end like any other.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(()))
            }
            poll => poll,
        }
    }
}

impl AsyncWrite for TlsClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn parts_of_any_length_are_written_in_order() {
        let mut cx = Context::from_waker(Waker::noop());
        let max = HTTP_JOINED_WRITE_BYTES_MAX;
        for lengths in [vec![3], vec![3, 0, 5], vec![1, max - 1], vec![1, max]] {
            let parts: Vec<Vec<u8>> =
                (1..).zip(lengths).map(|(fill, length)| vec![fill; length]).collect();
            let slices: Vec<_> = parts.iter().map(|part| io::IoSlice::new(part)).collect();
            let mut written = Vec::<u8>::new();
            let poll = write_parts(Pin::new(&mut written), &mut cx, &slices);
            assert_eq!(poll.map(Result::unwrap), Poll::Ready(written.len()));
            assert_eq!(written, parts.concat());
        }
    }
}
