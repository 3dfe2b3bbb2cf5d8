//! Tokens, TLS and secrets, and clients that misbehave.

mod access;
pub(crate) mod cluster_secret;
mod hostile;
mod malformed;
mod one_secret;
mod private;
mod safe_start;
pub(crate) mod tls;
mod tls_hostile;
