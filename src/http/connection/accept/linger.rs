//! Closes an HTTP/1.1 connection whose client may still be sending.
//!
//! Why it exists: a socket that is closed with unread bytes resets its connection. A client that
//! sends its whole request before it reads would then get a broken pipe instead of the response
//! that refuses it (RFC 9112 §9.6).
//!
//! Promises: keeps no bytes, and ends within the limits of time.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::limits::{HTTP_BODY_STALL_MAX, HTTP_DISCARD_MAX, HTTP_DISCARD_STOP_MAX};

/// Bytes that are read at a time.
const READ_BYTES: usize = 16 * 1024;

/// Reads and drops what the client sends, until it closes, pauses, or `max` has passed.
pub(super) async fn linger(
    mut stream: impl AsyncRead + Unpin,
    max: Duration,
    closing: &CancellationToken,
) {
    let all = async {
        let mut bytes = vec![0; READ_BYTES];
        while let Ok(Ok(1..)) = timeout(HTTP_BODY_STALL_MAX, stream.read(&mut bytes)).await {}
    };
    let stop = async {
        closing.cancelled().await;
        tokio::time::sleep(HTTP_DISCARD_STOP_MAX).await;
    };
    tokio::select! {
        _ = timeout(max.min(HTTP_DISCARD_MAX), all) => {}
        () = stop => {}
    }
}
