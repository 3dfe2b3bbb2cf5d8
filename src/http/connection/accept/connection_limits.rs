//! Limits of the connections of clients.

use std::time::Duration;

use crate::limits::{HTTP_HEADER_TIMEOUT, HTTP_IDLE_TIMEOUT, HTTP_WRITE_STALL_MAX};
use tetrarch_runtime::descriptors::Descriptors;

/// Limits of connections that tests lower; the defaults are those of `crate::limits`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionLimits {
    pub(super) connections: usize,
    pub(super) head: Duration,
    pub(super) idle: Duration,
    pub(super) stall: Duration,
    /// Whether a connection ends after one request. With HTTP/1.1 the response says so.
    pub(super) has_one_request: bool,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            connections: Descriptors::now().clients(),
            head: HTTP_HEADER_TIMEOUT,
            idle: HTTP_IDLE_TIMEOUT,
            stall: HTTP_WRITE_STALL_MAX,
            has_one_request: false,
        }
    }
}
