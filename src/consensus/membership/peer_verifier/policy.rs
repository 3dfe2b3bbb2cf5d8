//! This node's side of the handshake: what it says of itself, whom it admits, and where it looks for a node.
//!
//! Promises: nothing is recorded of a peer that is refused, or that would refuse this node. So a copy of the cluster
//! cannot make this node refuse the originals.

use super::PeerVerifier;
use crate::limits::NEW_ADDRESSES_ONLY_FOR;
use crate::membership::identity::BootstrapRecord;
use crate::membership::rollback_detector::PeerLogClaim;
use crate::refusals::Refusal;
use tetrarch_model::NodeId;
use tetrarch_peer::handshake::hello::{FlushedBatch, NodeLineage, PROTOCOL};
use tetrarch_peer::{Admission, HandshakePolicy, HandshakeRejection, Hello};

/// Returns whether a rejection stays in force however long the node waits.
///
/// A node that belongs to a cluster ignores the rejection of a node that belongs to another one, or
/// uses another protocol version: an address may have been reassigned, or an upgrade may be in
/// progress. The other final rejections come only from members of the same cluster, because the
/// cluster is checked first.
fn is_final(rejection: &HandshakeRejection, has_cluster: bool) -> bool {
    match rejection {
        HandshakeRejection::UnknownDirectory { .. }
        | HandshakeRejection::RolledBack { .. }
        | HandshakeRejection::Removed => true,
        HandshakeRejection::WrongCluster { .. } | HandshakeRejection::Version { .. } => {
            !has_cluster
        }
        HandshakeRejection::Unknown
        | HandshakeRejection::NotReady
        | HandshakeRejection::Duplicate
        | HandshakeRejection::Diverged(_)
        | HandshakeRejection::Outdated { .. }
        | HandshakeRejection::WrongNode { .. } => false,
    }
}

impl PeerVerifier {
    fn verify(&self, theirs: &Hello, is_proven: bool) -> Result<Admission, HandshakeRejection> {
        if theirs.protocol != PROTOCOL {
            return Err(HandshakeRejection::Version { ours: PROTOCOL, theirs: theirs.protocol });
        }
        let ours =
            self.identity.read().bootstrap_record.as_ref().map(|c: &BootstrapRecord| c.cluster);
        match (ours, theirs.cluster) {
            // Before the bootstrap the settings define the members. The state of the peer's log is
            // recorded all the same, because this connection may carry its acknowledgements later.
            (None, None) if self.founder_addresses.contains_key(&theirs.node) => {
                return self.check_log_claim(theirs, is_proven);
            }
            // The peer belongs to a cluster and this node does not yet: the peer knows whether this
            // node is a member, and accepts or rejects it.
            (None, Some(_)) => return self.check_log_claim(theirs, is_proven),
            (None, None) => return Err(HandshakeRejection::Unknown),
            (Some(ours), Some(theirs)) if ours != theirs => {
                return Err(HandshakeRejection::WrongCluster { ours, theirs });
            }
            (Some(_), _) => {}
        }
        let Some(known) = self.known(theirs.node) else {
            // A node gets the cluster's identifier only when it joins. So this peer joined after the
            // catalog that this node has, and may be the only one that can send the newer catalog.
            return match theirs.cluster {
                Some(_) => self.check_log_claim(theirs, is_proven),
                None => Err(HandshakeRejection::Unknown),
            };
        };
        if known.incarnation != theirs.incarnation {
            return Err(HandshakeRejection::UnknownDirectory {
                known: known.incarnation,
                found: theirs.incarnation,
            });
        }
        if known.is_removed {
            return Err(HandshakeRejection::Removed);
        }
        self.check_log_claim(theirs, is_proven)
    }

    /// Decides whether a peer may take part. `is_proven` is false if the peer could prove which node
    /// it is, and did not.
    fn decide(&self, theirs: &Hello, is_proven: bool) -> Result<Admission, HandshakeRejection> {
        let result = self.verify(theirs, is_proven);
        match &result {
            Ok(_) => {
                self.sent_rejections.forget(theirs.node);
                self.verified.write().insert(theirs.node, theirs.incarnation);
                let is_known = self.known(theirs.node).is_some();
                let mut peer_addresses = self.peer_addresses.write();
                // A peer that has proven nothing replaces no address, and is not asked for members.
                if is_proven || (is_known && !peer_addresses.contains_key(&theirs.node)) {
                    peer_addresses.insert(theirs.node, theirs.address.clone());
                }
            }
            Err(rejection) => self.note_sent(theirs.node, &theirs.address, rejection),
        }
        result
    }

    fn note_sent(&self, node: NodeId, address: &str, rejection: &HandshakeRejection) {
        let refusal = Refusal::new(node, address, rejection.clone(), self.clock.now());
        if let Some(times) = self.sent_rejections.note(refusal) {
            tracing::warn!(%node, address, refusal = %rejection, times, "rejected a peer");
        }
    }

    fn check_log_claim(
        &self,
        theirs: &Hello,
        is_proven: bool,
    ) -> Result<Admission, HandshakeRejection> {
        let (detector, node, claim) =
            (&self.rollback_detector, theirs.node, PeerLogClaim::of(theirs));
        if !is_proven {
            return detector.verify_unproven_claim(node, claim);
        } else if detector.is_outdated(node, &claim) {
            // It may only be late. The reply to this node's own handshake decides.
            return Err(HandshakeRejection::NotReady);
        }
        let ours = self.hello();
        let lacked =
            theirs.lineage.seen.get(&ours.node).filter(|it| PeerLogClaim::of(&ours).lacks(**it));
        let has_provisional_batches =
            self.catalog.borrow().as_ref().is_some_and(|catalog| catalog.has_serving_format());
        match (detector.check_claim(node, &claim), lacked) {
            // The peer is not merely older, and this node may be the one that has worked with a copy.
            (Err(HandshakeRejection::RolledBack { .. }), _)
                if lacked.is_some()
                    || (has_provisional_batches && detector.has_forked(node, &claim)) =>
            {
                Err(HandshakeRejection::Diverged(node))
            }
            (Err(rejection), _) => Err(rejection),
            (Ok(()), Some(_)) if ours.flushed_lsn > ours.recovered_lsn => {
                Err(HandshakeRejection::Diverged(ours.node))
            }
            // The peer decides about this node when it gets its hello.
            (Ok(()), Some((_, batch))) => Err(HandshakeRejection::Outdated {
                seen_lsn: batch.lsn,
                found_lsn: ours.recovered_lsn,
            }),
            (Ok(()), None) => match detector.disputed_node(theirs) {
                Some(third) => Err(HandshakeRejection::Diverged(third)),
                None => detector.verify_claim(node, claim),
            },
        }
    }

    /// Returns the new address of a node that has just moved together with this one. If the two are copies, their
    /// originals answer at the old addresses.
    fn new_address(&self, node: NodeId) -> Option<String> {
        let (identity, catalog) = (self.identity(), self.catalog.borrow().clone()?);
        let listed = self.founder_addresses.get(&node)?;
        let is_new = self.clock.now().since(self.created_at) < NEW_ADDRESSES_ONLY_FOR
            && catalog.nodes.get(&identity.node)?.address != self.address
            && identity.bootstrap_record?.members.iter().all(|it| it.address != *listed);
        is_new.then(|| listed.clone())
    }
}

impl HandshakePolicy for PeerVerifier {
    fn hello(&self) -> Hello {
        let mut seen = self.rollback_detector.newest_batches();
        seen.retain(|node, _| self.known(*node).is_none_or(|known| !known.is_removed));
        let identity = self.identity.read();
        Hello {
            protocol: PROTOCOL,
            cluster: identity.bootstrap_record.as_ref().map(|c| c.cluster),
            node: identity.node,
            incarnation: identity.incarnation,
            address: self.address.clone(),
            recovered_lsn: self.log.recovered_lsn(),
            flushed_lsn: self.log.flushed_lsn(),
            process_id: self.run,
            wanted: None,
            lineage: NodeLineage { starts: self.starts.clone(), seen },
        }
    }

    fn admit(&self, theirs: &Hello) -> Result<Admission, HandshakeRejection> {
        self.decide(theirs, true)
    }

    fn admit_unproven(&self, theirs: &Hello) -> Result<Admission, HandshakeRejection> {
        self.decide(theirs, false)
    }

    fn last_flushed(&self, node: NodeId) -> Option<FlushedBatch> {
        self.rollback_detector.last_flushed(node)
    }

    fn admit_reply(
        &self,
        theirs: &Hello,
        before: Option<FlushedBatch>,
    ) -> Result<Admission, HandshakeRejection> {
        if let Some(before) = before {
            let now = FlushedBatch { process_id: theirs.process_id, lsn: theirs.flushed_lsn };
            self.rollback_detector.compare_reply(theirs.node, before, now);
        }
        self.admit(theirs)
    }

    fn refused(&self, by: NodeId, rejection: &HandshakeRejection) {
        if let HandshakeRejection::Outdated { seen_lsn, found_lsn } = *rejection {
            self.note_sent(by, "", &HandshakeRejection::RolledBack { seen_lsn, found_lsn });
        }
        let refusal = Refusal::new(by, "", rejection.clone(), self.clock.now());
        if is_final(rejection, self.identity.read().bootstrap_record.is_some()) {
            self.objections.note(refusal.clone());
        }
        self.received_rejections.note(refusal);
    }

    fn address(&self, node: NodeId) -> Option<String> {
        if self.known(node).is_some_and(|known| known.is_removed) {
            return None;
        } else if let Some(address) = self.new_address(node) {
            return Some(address);
        }
        let known = match &*self.catalog.borrow() {
            Some(catalog) => catalog.nodes.get(&node).map(|entry| entry.address.clone()),
            None => None,
        };
        let recorded = || {
            let identity = self.identity.read();
            let member =
                identity.bootstrap_record.iter().flat_map(|c| &c.members).find(|m| m.node == node);
            member.map(|m| m.address.clone())
        };
        // When more than half of the nodes have new addresses, the catalog cannot learn them before
        // the nodes have connected. So the addresses from the settings and from the node itself are
        // tried in turn with it.
        let learned_members = self
            .newer_members()
            .and_then(|learned_members| learned_members.address(node).map(str::to_owned));
        let peer_addresses = self.peer_addresses.read().get(&node).cloned();
        let others = [learned_members, self.founder_addresses.get(&node).cloned(), peer_addresses];
        let mut candidates: Vec<String> = Vec::new();
        for address in known.or_else(recorded).into_iter().chain(others.into_iter().flatten()) {
            if !candidates.contains(&address) {
                candidates.push(address);
            }
        }
        let turn = {
            let mut attempts = self.attempts.lock();
            let attempts = attempts.entry(node).or_default();
            *attempts += 1;
            *attempts - 1
        };
        let chosen = turn.checked_rem(candidates.len())?;
        candidates.into_iter().nth(chosen)
    }
}
