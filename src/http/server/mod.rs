//! The HTTP server: connections, limits, dispatch, and what all responses have in common.

pub(crate) mod accept;
pub(crate) mod body;
pub(crate) mod client_certificate;
pub(crate) mod client_stream;
pub(crate) mod concurrency_limits;
pub(crate) mod connection_activity;
pub(crate) mod dispatch;
pub(crate) mod error;
pub(crate) mod grpc_rules;
pub(crate) mod header_text;
pub(crate) mod json_text;
pub(crate) mod memory;
pub(crate) mod middleware;
pub(crate) mod parse_limits;
pub(crate) mod response_head;
pub(crate) mod response_headers;
pub(crate) mod urgent;
