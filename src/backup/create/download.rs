//! A stream of rows or an export, which is read on slowly while the store takes no chunk.
//!
//! Why it exists: a node ends a response that its client leaves unread for half a minute.
//! Promises: it holds at most `READ_AHEAD_BYTES_MAX` and one piece.

use std::collections::VecDeque;
use std::future::Future;

use bytes::Bytes;
use futures_util::stream::{BoxStream, Fuse};
use futures_util::{Stream, StreamExt};

use tetrarch_client::ClientError;

use crate::limits::{READ_AHEAD_BYTES, READ_AHEAD_BYTES_MAX, READ_AHEAD_EVERY};

/// The response of a node.
pub(super) struct Download {
    pieces: Fuse<BoxStream<'static, Result<Bytes, ClientError>>>,
    ahead: VecDeque<Result<Bytes, ClientError>>,
    ahead_bytes: usize,
    /// The bytes that were returned.
    pub(super) bytes: u64,
}

impl Download {
    pub(super) fn new(
        pieces: impl Stream<Item = Result<Bytes, ClientError>> + Send + 'static,
    ) -> Self {
        Self { pieces: pieces.boxed().fuse(), ahead: VecDeque::new(), ahead_bytes: 0, bytes: 0 }
    }

    /// Returns the next bytes; `None` at the end of the response.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        let piece = match self.ahead.pop_front() {
            Some(piece) => piece.inspect(|bytes| self.ahead_bytes -= bytes.len())?,
            None => match self.pieces.next().await {
                Some(piece) => piece?,
                None => return Ok(None),
            },
        };
        self.bytes += u64::try_from(piece.len()).unwrap_or(u64::MAX);
        Ok(Some(piece))
    }

    /// Waits for other work, and reads enough meanwhile to keep the response open.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            done = work => done,
            never = self.read_ahead() => never,
        }
    }

    async fn read_ahead(&mut self) -> ! {
        loop {
            tokio::time::sleep(READ_AHEAD_EVERY).await;
            let until = (self.ahead_bytes + READ_AHEAD_BYTES).min(READ_AHEAD_BYTES_MAX);
            while self.ahead_bytes < until
                && let Some(piece) = self.pieces.next().await
            {
                self.ahead_bytes += piece.as_ref().map_or(0, Bytes::len);
                self.ahead.push_back(piece);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn response_is_read_on_within_a_limit_while_the_store_waits() {
        let pulled = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&pulled);
        let piece = move |n: u8| {
            counter.fetch_add(READ_AHEAD_BYTES, Ordering::Relaxed);
            Ok(Bytes::from(vec![n; READ_AHEAD_BYTES]))
        };
        let mut download = Download::new(futures_util::stream::iter(0..20).map(piece));
        download.during(tokio::time::sleep(READ_AHEAD_EVERY * 7 / 2)).await;
        assert_eq!(pulled.load(Ordering::Relaxed), 3 * READ_AHEAD_BYTES);
        download.during(tokio::time::sleep(READ_AHEAD_EVERY * 1_000)).await;
        assert_eq!(pulled.load(Ordering::Relaxed), READ_AHEAD_BYTES_MAX);
        for n in 0..20 {
            assert_eq!(download.next().await.unwrap().unwrap()[0], n);
        }
        assert_eq!(download.next().await.unwrap(), None);
    }
}
