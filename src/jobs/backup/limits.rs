//! Limits of what a node sends to backups, and of what it relays.

use std::time::Duration;

/// How often a stream of rows sends a byte while the checkpoint is made.
pub(super) const ROW_STREAM_SIGN: Duration = Duration::from_secs(10);

/// Bytes that such a stream reads from its file at a time.
pub(super) const ROW_STREAM_BYTES: usize = 256 * 1024;

/// How often an export sends a byte while its rows are copied: more often than an import gives up.
pub(super) const EXPORT_SIGN_EVERY: Duration = Duration::from_secs(25);

/// Groups whose rows a node sends to other nodes at the same time. Each begins with a checkpoint.
pub(crate) const RELAYED_ROW_STREAMS_MAX: usize = 2;

/// Most bytes of content in one message of a relay.
pub(super) const RELAY_MESSAGE_BYTES: usize = 64 * 1024;

/// Memory that a node reserves while it relays a stream: the window and the queue of the peer stream.
pub(super) const RELAY_BYTES: usize = tetrarch_peer::limits::PEER_STREAM_WINDOW_BYTES as usize
    + (tetrarch_peer::limits::PEER_STREAM_QUEUE + 1) * RELAY_MESSAGE_BYTES;

/// How long a relay may make no progress: longer than a client may pause, and than the time between
/// the bytes that are sent while rows are copied.
pub(super) const RELAY_STALL_MAX: Duration = Duration::from_secs(60);
