//! What all handlers share: the context of a request, its parsers and access checks, errors and response headers.

pub mod access;
pub(crate) mod audit;
pub(crate) mod body;
pub(crate) mod client_certificate;
pub(crate) mod concurrency_limits;
pub(crate) mod conditions;
pub(crate) mod context;
pub(crate) mod cors;
pub(crate) mod error;
pub(crate) mod exact;
pub(crate) mod header_text;
pub(crate) mod idempotency;
pub(crate) mod json_text;
pub(crate) mod key_selection;
pub(crate) mod memory;
pub(crate) mod metrics;
pub(crate) mod origin;
pub(crate) mod parameters;
pub(crate) mod parse;
pub(crate) mod parse_limits;
pub(crate) mod response_head;
pub(crate) mod response_headers;
pub(crate) mod route;
pub(crate) mod trace;
pub(crate) mod urgent;
