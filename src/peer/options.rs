//! Settings and limits of the connections between nodes.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::send_queue::SendQueueLimits;
use super::{Dialer, NetworkFaults, PeerAddresses, PeerSecurity};
use crate::limits::{
    PEER_CALLS_RUNNING_MAX, PEER_PING_EVERY, PEER_QUEUE_BYTES_MAX, PEER_QUEUE_FRAMES_MAX,
    PEER_SILENCE_MAX, SUSPICION_SILENCE,
};

/// Settings and limits of the connections; tests use lower limits. The defaults are those of
/// `limits`.
#[derive(Clone, Debug)]
pub struct PeerOptions {
    /// Most bytes queued per priority.
    pub queue_bytes: usize,
    /// Most frames queued per priority.
    pub queue_frames: usize,
    /// Most calls of one connection that run at the same time.
    pub calls_running: usize,
    /// Interval of keepalive pings.
    pub ping_every: Duration,
    /// Time without any received byte after which a connection is considered dead.
    pub silence_max: Duration,
    /// Time without any byte from a node after which it is suspected, apart from its round trips.
    pub suspicion_silence: Duration,
    /// The local address from which this node connects to others; `None` leaves the choice to the
    /// system.
    pub source: Option<IpAddr>,
    /// Resolves the nodes' host names.
    pub addresses: Arc<PeerAddresses>,
    /// Connects to one of a node's IP addresses.
    pub dialer: Arc<Dialer>,
    /// How this node recognises others.
    pub security: PeerSecurity,
    /// Simulated links for all traffic; `None` without fault injection.
    pub faults: Option<Arc<NetworkFaults>>,
}

impl Default for PeerOptions {
    fn default() -> Self {
        Self {
            queue_bytes: PEER_QUEUE_BYTES_MAX,
            queue_frames: PEER_QUEUE_FRAMES_MAX,
            calls_running: PEER_CALLS_RUNNING_MAX,
            ping_every: PEER_PING_EVERY,
            silence_max: PEER_SILENCE_MAX,
            suspicion_silence: SUSPICION_SILENCE,
            source: None,
            addresses: Arc::default(),
            dialer: Arc::default(),
            security: PeerSecurity::default(),
            faults: None,
        }
    }
}

impl PeerOptions {
    pub(super) const fn queue_limits(&self) -> SendQueueLimits {
        SendQueueLimits { bytes: self.queue_bytes, frames: self.queue_frames }
    }
}
