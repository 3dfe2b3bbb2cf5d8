//! Replaces the replies to transactions of version 1 that are too large to forward.
//!
//! Why it exists: until the upgrade is finalized, a group applies a transaction whatever the size of
//! its result. Promises: every node of this release gives the same answer to such a transaction, and
//! the replacement is a message that older nodes can read. They answer 413 if it changed nothing, and
//! otherwise 500 with the outcome `unknown`.

use bytes::Bytes;

use tetrarch_model::limits::RESULT_BYTES_MAX;
use tetrarch_model::{KeyReply, Reply, WriteRejection};

use crate::error::ErrorKind;
use crate::routing::forward::ForwardError;

const _: () = assert!(
    RESULT_BYTES_MAX + crate::limits::TXN_OPS_MAX * 400
        < tetrarch_peer::limits::PEER_FRAME_BYTES_MAX,
    "the longest reply fits into a frame, with the metadata and the content type of each row"
);

/// The limit in the rejection that replaces a result. No namespace allows values of this length.
pub(crate) const RESULT_LIMIT: u64 = RESULT_BYTES_MAX as u64;

/// The reason in the error that replaces the result of a transaction that took effect.
const APPLIED: &str = "the transaction took effect, and its result is too large to send";

/// Returns an encoded reply, or what replaces it if its values are longer than their limit.
pub(crate) fn limit(bytes: Bytes) -> Result<Bytes, ForwardError> {
    if bytes.len() <= RESULT_BYTES_MAX {
        return Ok(bytes);
    }
    let reply = match Reply::decode(&bytes) {
        Ok(Reply::Replayed { reply, .. }) => *reply,
        Ok(reply) => reply,
        Err(_) => return Ok(bytes),
    };
    let Reply::Txn(mut reply) = reply else { return Ok(bytes) };
    let mut values = 0;
    let excess = reply.results.iter().position(|result| {
        values += result.value_bytes();
        values > RESULT_BYTES_MAX
    });
    let Some(position) = excess else { return Ok(bytes) };
    if reply.results.iter().any(KeyReply::is_change) {
        return Err(ForwardError::Internal { reason: APPLIED.to_owned() });
    }
    reply.results.clear();
    reply.failed = Some((position, WriteRejection::TooLarge { limit: RESULT_LIMIT }));
    Ok(Reply::Txn(reply).encode())
}

/// Returns the error for the reason of a [`ForwardError::Internal`].
pub(crate) fn internal_error(reason: String) -> ErrorKind {
    match reason.as_str() {
        APPLIED => ErrorKind::ResultNotKept { changed: true },
        _ => ErrorKind::Internal { reason },
    }
}
