//! The state of the topology `zones` in one namespace: which streams carry writes between sites.
//!
//! All nodes have the streams of a mesh. Of those from this node to another site, one is the *carrier*, and the
//! others are *standbys*. The node that reads the carrier forwards its operations within its site.
//!
//! Promises: each node chooses its carriers alone, so that needs no quorum. A wrong choice costs only time or a
//! second copy. Relies on `relay` for all that does not arrive this way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::stream::limits::{CARRIER_STALL_MAX, RELAY_PUT_OFF_MAX, STREAM_RETRY_MAX};
use tetrarch_model::NodeId;
use tetrarch_model::eventual::{Actor, Vector};
use tetrarch_peer::Backlog;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{CollectBTree, Instant};

/// What a stream from this node sends at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// What its link says: the topology has no sites.
    Plain,
    /// This node's operations, and those that have entered the site here.
    Local,
    /// This node's operations, for the whole site of the subscriber.
    Carrier,
    /// Nothing.
    Standby,
}

/// The progress of a stream from this node. Its source owns it, so a carrier is gone with its stream.
#[derive(Debug)]
pub(super) struct StreamProgress {
    peer: NodeId,
    opened_at: Instant,
    backlog: Backlog,
    /// The progress of the backlog as last seen, and when it was seen to grow.
    delivered: Mutex<(u64, Instant)>,
    /// Since when the source has waited for credit without getting any.
    pub(super) waits_since: Mutex<Option<Instant>>,
}

impl StreamProgress {
    pub(super) fn new(peer: NodeId, backlog: Backlog, now: Instant) -> Arc<Self> {
        let delivered = Mutex::new((backlog.progress(), now));
        Arc::new(Self { peer, opened_at: now, backlog, delivered, waits_since: Mutex::default() })
    }

    fn is_idle(&self) -> bool {
        self.waits_since.lock().is_none()
    }

    /// Returns whether the subscriber takes nothing, and a slow link does not explain that.
    fn is_stalled(&self, now: Instant) -> bool {
        let (mut delivered, progress) = (self.delivered.lock(), self.backlog.progress());
        if progress != delivered.0 {
            *delivered = (progress, now);
        }
        let is_slow = now.since(delivered.1) < CARRIER_STALL_MAX;
        let limit = if is_slow { RELAY_PUT_OFF_MAX } else { CARRIER_STALL_MAX };
        self.waits_since.lock().is_some_and(|since| now.since(since) >= limit)
    }
}

/// The sites as this node sees them. In other topologies, no node is local or remote.
#[derive(Debug, Default)]
pub(super) struct Sites {
    /// The other nodes of this node's site.
    pub(super) local: BTreeSet<NodeId>,
    /// The nodes of other sites, each with the lowest node of its site.
    remote: BTreeMap<NodeId, NodeId>,
    carriers: BTreeMap<NodeId, Weak<StreamProgress>>,
    /// The last operation of each actor that came here directly from another site.
    pub(super) entered: Vector,
    /// The remote node that last sent operations of each actor.
    senders: BTreeMap<Actor, NodeId>,
    /// When a state sync into this node last made progress.
    pub(super) rows_at: Option<Instant>,
    /// Since when this node has waited for rows that a local node has.
    pub(super) awaits_rows_since: Option<Instant>,
}

impl Sites {
    /// Sets the site of each node.
    pub(super) fn set(&mut self, me: NodeId, sites: &BTreeMap<NodeId, NodeId>) {
        let mut remote = sites.clone();
        remote.retain(|node, _| sites.get(node) != sites.get(&me));
        self.local = sites
            .keys()
            .copied()
            .filter(|node| *node != me && !remote.contains_key(node))
            .collect_btree();
        self.carriers.retain(|site, carrier| {
            carrier.upgrade().is_some_and(|it| remote.get(&it.peer) == Some(site))
        });
        self.remote = remote;
    }

    /// Returns whether a node is in another site.
    pub(super) fn is_remote(&self, node: NodeId) -> bool {
        self.remote.contains_key(&node)
    }

    /// Returns the node that reads the carrier to the site of a remote node.
    pub(super) fn carrier_for(&self, node: NodeId) -> Option<NodeId> {
        Some(self.carriers.get(self.remote.get(&node)?)?.upgrade()?.peer)
    }

    /// Returns the role of a stream, which becomes the carrier if that is due. `has_all_of` says whether its
    /// subscriber has all that another node has.
    ///
    /// All nodes prefer the lowest id, so that operations which depend on each other meet at one node.
    pub(super) fn assign(
        &mut self,
        stream: &Arc<StreamProgress>,
        now: Instant,
        has_all_of: impl Fn(NodeId) -> bool,
    ) -> Role {
        let Some(&site) = self.remote.get(&stream.peer) else {
            return if self.local.contains(&stream.peer) { Role::Local } else { Role::Plain };
        };
        let takes_over = match self.carriers.get(&site).and_then(Weak::upgrade) {
            Some(carrier) if Arc::ptr_eq(&carrier, stream) => return Role::Carrier,
            // The subscriber has given up its earlier stream.
            Some(carrier) if carrier.peer == stream.peer => stream.opened_at > carrier.opened_at,
            Some(carrier) => {
                let is_preferred =
                    stream.peer < carrier.peer && carrier.is_idle() && has_all_of(carrier.peer);
                stream.is_idle() && (is_preferred || carrier.is_stalled(now))
            }
            None if planted::active(Bug::CarrierNotReplaced) => stream.peer == site,
            // After a partition, the preferred node gets the time to subscribe again.
            None => stream.peer == site || now.since(stream.opened_at) >= STREAM_RETRY_MAX,
        };
        if !takes_over {
            return Role::Standby;
        }
        self.carriers.insert(site, Arc::downgrade(stream));
        Role::Carrier
    }

    /// Records the last operations that have arrived from a node. Returns the remote nodes that may stop relaying
    /// an actor, whose operations also enter the site elsewhere.
    pub(super) fn record_arrival(
        &mut self,
        from: NodeId,
        reached: &Vector,
    ) -> Vec<(NodeId, Actor)> {
        let actors = reached.0.keys().copied();
        if !self.is_remote(from) {
            return actors
                .filter_map(|actor| Some((self.senders.remove(&actor)?, actor)))
                .collect();
        }
        self.entered.join(reached);
        self.senders.extend(actors.map(|actor| (actor, from)));
        Vec::new()
    }
}
