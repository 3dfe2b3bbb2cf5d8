//! Finds the IP addresses of other nodes, also while DNS is slow or down.
//!
//! Every attempt to connect asks DNS first, so that a node which has moved is found. If the lookup fails or is late, the
//! attempt uses the node's last known addresses: those of the last successful lookup, and the one from which the node
//! itself last connected to this one. That second source lets a node restart while no name server responds.
//!
//! Promises: a lookup does not count against the time limit of a connection, and a late result serves the next attempt.
//! Nothing is stored on disk. Relies on the handshake to reject an address that now belongs to somebody else, which
//! is then forgotten.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::limits::{PEER_LOOKUP_FALLBACK_AFTER, PEER_LOOKUP_TIMEOUT};
use tetrarch_model::NodeId;
use tetrarch_runtime::Lookups;

/// Why DNS has not given the addresses of a node.
#[derive(Debug, thiserror::Error)]
pub(super) enum LookupError {
    #[error("the DNS lookup of {address} failed ({source}): check that name, and the name servers")]
    Failed { address: String, source: Arc<io::Error> },
    #[error(
        "the DNS lookup of {address} has no answer yet: check the name servers in /etc/resolv.conf"
    )]
    Late { address: String },
}

/// The IP addresses at which to try a node.
#[derive(Debug)]
pub(super) struct Resolved {
    /// The preferred ones first.
    pub(super) addresses: Vec<SocketAddr>,
    /// Why they are the last known ones; `None` if the lookup has succeeded.
    pub(super) lookup_error: Option<LookupError>,
}

/// Where a node was last known to be.
#[derive(Debug, Default)]
struct LastKnown {
    /// The result of the last successful lookup of each `HOST:PORT` of the node. It has several while it moves.
    looked_up: HashMap<String, Vec<SocketAddr>>,
    /// The source of its last connection to this node.
    caller: Option<IpAddr>,
}

/// Finds and remembers the IP addresses of other nodes.
#[derive(Debug, Default)]
pub struct PeerAddresses {
    lookups: Lookups,
    last_known: Mutex<HashMap<NodeId, LastKnown>>,
}

impl PeerAddresses {
    /// Creates it with these lookups, and without any known address.
    pub fn new(lookups: Lookups) -> Self {
        Self { lookups, last_known: Mutex::default() }
    }

    /// Returns the IP addresses of a node at `HOST:PORT`.
    pub(super) async fn resolve(
        &self,
        node: NodeId,
        address: &str,
    ) -> Result<Resolved, LookupError> {
        if let Ok(literal) = address.parse() {
            return Ok(Resolved { addresses: vec![literal], lookup_error: None });
        }
        let has_fallback = !self.last_known(node, address).is_empty();
        let wait = if has_fallback { PEER_LOOKUP_FALLBACK_AFTER } else { PEER_LOOKUP_TIMEOUT };
        let error = match tokio::time::timeout(wait, self.lookups.find(address)).await {
            Ok(Ok(addresses)) => {
                let mut last_known = self.last_known.lock();
                let looked_up = &mut last_known.entry(node).or_default().looked_up;
                looked_up.insert(address.to_owned(), addresses.clone());
                return Ok(Resolved { addresses, lookup_error: None });
            }
            Ok(Err(source)) => LookupError::Failed { address: address.to_owned(), source },
            Err(_elapsed) => LookupError::Late { address: address.to_owned() },
        };
        let addresses = self.last_known(node, address);
        if addresses.is_empty() {
            return Err(error);
        }
        Ok(Resolved { addresses, lookup_error: Some(error) })
    }

    /// Records the source of a connection that an admitted node has made to this one.
    pub(super) fn record_caller(&self, node: NodeId, source: IpAddr) {
        self.last_known.lock().entry(node).or_default().caller = Some(source);
    }

    /// Forgets a last known address of a node, since somebody else has answered there.
    pub(super) fn forget(&self, node: NodeId, stranger: SocketAddr) {
        let mut last_known = self.last_known.lock();
        let Some(known) = last_known.get_mut(&node) else { return };
        known.caller.take_if(|caller| *caller == stranger.ip());
        for addresses in known.looked_up.values_mut() {
            addresses.retain(|address| *address != stranger);
        }
    }

    fn last_known(&self, node: NodeId, address: &str) -> Vec<SocketAddr> {
        let last_known = self.last_known.lock();
        let Some(known) = last_known.get(&node) else { return Vec::new() };
        let mut addresses = known.looked_up.get(address).cloned().unwrap_or_default();
        let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        let caller = known.caller.zip(port).map(SocketAddr::from);
        if let Some(caller) = caller.filter(|caller| !addresses.contains(caller)) {
            addresses.push(caller);
        }
        addresses
    }
}
