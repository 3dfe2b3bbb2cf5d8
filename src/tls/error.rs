//! Why certificates and keys cannot be used.

use std::io;
use std::path::PathBuf;

/// Why certificates and keys cannot be used. No text contains a part of a key.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read the TLS file {path}: give a file that this user may read")]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A file does not have what it must have.
    #[error("{path} has no {wanted} in PEM format: {remedy}")]
    Pem {
        /// The file.
        path: PathBuf,
        /// What it must have.
        wanted: &'static str,
        /// What to do.
        remedy: &'static str,
    },
    /// A file has a certificate or key of an unknown kind.
    #[error("{path} cannot be used ({reason}): create a new one, for example with `tetrarch cert`")]
    Unsupported {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The key is not that of the certificate.
    #[error(
        "the key in {key} does not belong to the certificate in {certificate}: give both files of one pair"
    )]
    OtherKey {
        /// The file with the key.
        key: PathBuf,
        /// The file with the certificate.
        certificate: PathBuf,
    },
    /// Other nodes would refuse the certificate.
    #[error(
        "other nodes would refuse the certificate in {certificate}, because {reason}: create one with `tetrarch cert \
         node {node}`"
    )]
    Unfit {
        /// The file with the certificate.
        certificate: PathBuf,
        /// Why they would refuse it.
        reason: String,
        /// The node.
        node: u64,
    },
    /// The authority of the node's certificate has expired.
    #[error(
        "the CA in {path} has expired: create a new one with `tetrarch cert ca`, and with it new certificates for \
         all nodes and clients"
    )]
    ExpiredAuthority {
        /// The file with the authority.
        path: PathBuf,
    },
    /// A node cannot issue its certificate.
    #[error("cannot issue the node's certificate from the cluster secret: {reason}")]
    Issue {
        /// Why not, and what to do.
        reason: String,
    },
    /// Neither the user nor the system names an authority to trust.
    #[error("the system has no CA certificates: give the cluster's CA with --ca-file FILE")]
    NoAuthority,
    /// A client certificate needs its key, and a key its certificate.
    #[error("{given} is of no use without {missing}: give both or none")]
    Half {
        /// The flag that was given.
        given: &'static str,
        /// The flag that is missing.
        missing: &'static str,
    },
}
