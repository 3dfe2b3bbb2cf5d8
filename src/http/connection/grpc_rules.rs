//! The connection rules of a listener for gRPC, whose clients cannot be changed.
//!
//! Promises, where they differ from the native ones: any `:authority` is accepted. A stream whose client pauses is
//! kept, as long as all paused responses together hold only their share of the memory budget. A response that is
//! given up is reset with `INTERNAL_ERROR`, after which clients resume; they take `CANCEL` for their own wish. Pings
//! find the clients that have vanished behind a proxy.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::{GRPC_PAUSED_SHARE, HTTP2_UNREAD_BYTES_MAX};

/// What a call needs from its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// It is executed to its end when its client leaves.
    Write,
    /// It ends when its client cancels it.
    Read,
    /// A stream, or a wait for a lock: it may last for ever, and ends when its client leaves.
    Stream,
}

/// The rules of one listener.
#[derive(Clone, Debug)]
pub struct GrpcRules {
    /// Returns the kind of the call with a path.
    pub(crate) kind_of: fn(&str) -> CallKind,
    pub(crate) paused: PausedBytes,
}

/// The bytes that the responses of paused clients may hold at a node. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct PausedBytes(Arc<Semaphore>);

impl PausedBytes {
    /// Creates the share of a memory budget of this size.
    pub(crate) fn of_budget(bytes: usize) -> Self {
        Self(Arc::new(Semaphore::new(bytes / GRPC_PAUSED_SHARE)))
    }

    /// Counts a response that is sending data of this length; `None` if the share is used up.
    pub(crate) fn hold(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes + HTTP2_UNREAD_BYTES_MAX).ok()?;
        Arc::clone(&self.0).try_acquire_many_owned(bytes).ok()
    }
}
