//! TLS for nodes and clients: certificates, keys, and what they prove.
//!
//! ```text
//!   files ---> NodeTls ---> server: the configuration for connections that others make
//!     ^          |    '---> peer: the configuration for connections to other nodes
//!     '- every 2 s: changed files replace both, for new connections
//!   files ---> ClientTls: the configuration of a client
//!   a verified certificate ---> CertificateOwner: the nodes or the user that it is for
//!   its chain ---> CertificateEnd: the time from which it proves nothing
//! ```
//!
//! Why it exists: the server, the connections between nodes, the client and the command line use the
//! same files and the same rules for names.
//!
//! Promises: a node never uses files that other nodes would refuse, and keeps what it has when new
//! files are unfit. No key appears in an error, a log line or a `Debug` text.
//!
//! Features: `node` has what a node needs, `create` the creation of certificates. A client needs
//! neither.
//!
//! Relies on: rustls with ring. It knows neither HTTP nor the peer protocol.

#[cfg(feature = "node")]
mod chain;
mod client;
#[cfg(feature = "create")]
mod create;
#[cfg(feature = "node")]
mod end;
mod error;
mod files;
pub mod limits;
#[cfg(feature = "node")]
mod misdirected;
#[cfg(feature = "node")]
mod node;
mod node_name;
#[cfg(feature = "node")]
mod owner;
mod refusal;
#[cfg(feature = "create")]
mod signing_key;

#[cfg(test)]
#[cfg(feature = "create")]
mod tests;

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

pub use client::{ClientFiles, ClientTls};
#[cfg(feature = "create")]
pub use create::{CertificateDirectory, CreateError, CreatedFiles};
#[cfg(feature = "node")]
pub use end::CertificateEnd;
pub use error::TlsError;
#[cfg(feature = "node")]
pub use node::{EtcdCertificate, NodeFiles, NodeTls};
pub use node_name::node_name;
#[cfg(feature = "node")]
pub use owner::CertificateOwner;
pub use refusal::refusal_reason;

#[allow(deprecated, reason = "the other provider does not build with cargo and gcc alone")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
