//! TLS for nodes and clients: certificates, keys, and what they prove.
//!
//! ```text
//!   files ---> NodeTls ---> server: the configuration for connections that others make
//!     ^          |    '---> peer: the configuration for connections to other nodes
//!     '- every 2 s: changed files replace both, for new connections
//!   the cluster secret ---> SecretAuthority ---> NodeIssuer: in place of the files of a node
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
//! Features: `node` has what a node needs, and the creation of certificates. A client does not need it.
//!
//! Relies on: rustls with ring. It knows neither HTTP nor the peer protocol.

#[cfg(feature = "node")]
mod chain;
mod client;
#[cfg(feature = "node")]
mod create;
#[cfg(feature = "node")]
mod end;
mod error;
mod files;
#[cfg(feature = "node")]
mod issuer;
pub mod limits;
#[cfg(feature = "node")]
mod misdirected;
#[cfg(feature = "node")]
mod node;
mod node_name;
#[cfg(feature = "node")]
mod owner;
mod refusal;
#[cfg(feature = "node")]
mod secret_authority;
#[cfg(feature = "node")]
mod signing_key;

#[cfg(test)]
#[cfg(feature = "node")]
mod tests;

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

pub use client::{ClientFiles, ClientTls};
#[cfg(feature = "node")]
pub use create::{CertificateDirectory, CreateError, CreatedFiles};
#[cfg(feature = "node")]
pub use end::CertificateEnd;
pub use error::TlsError;
#[cfg(feature = "node")]
pub use issuer::NodeIssuer;
#[cfg(feature = "node")]
pub use node::{EtcdCertificate, NodeFiles, NodeTls};
pub use node_name::{is_node_name, node_name};
#[cfg(feature = "node")]
pub use owner::CertificateOwner;
pub use refusal::refusal_reason;
#[cfg(feature = "node")]
pub use secret_authority::SecretAuthority;

#[allow(deprecated, reason = "the other provider does not build with cargo and gcc alone")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
