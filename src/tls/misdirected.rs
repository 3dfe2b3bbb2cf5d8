//! Counts the TLS connections that are meant for another node, by the server name (SNI) that they ask for.
//!
//! Such a caller rejects this node's certificate and never sends a request, so nothing else notices it. It is usually a
//! member of a cluster that once had another node at this address.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::node_name::{is_node_name, node_name};
use tetrarch_types::NodeId;

/// Gives every client the node's certificate, and counts those that want another node.
#[derive(Debug)]
pub(super) struct CountingResolver {
    identity: Arc<SingleCertAndKey>,
    own_name: String,
    misdirected: AtomicU64,
}

impl CountingResolver {
    pub(super) fn new(identity: Arc<SingleCertAndKey>, node: NodeId) -> Self {
        Self { identity, own_name: node_name(node), misdirected: AtomicU64::new(0) }
    }

    pub(super) fn misdirected(&self) -> u64 {
        self.misdirected.load(Ordering::Relaxed)
    }
}

impl ResolvesServerCert for CountingResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if hello.server_name().is_some_and(|name| is_node_name(name) && name != self.own_name) {
            self.misdirected.fetch_add(1, Ordering::Relaxed);
        }
        self.identity.resolve(hello)
    }
}
