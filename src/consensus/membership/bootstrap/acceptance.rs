//! Decides after a start in which groups this node may take part.
//!
//! Its data directory may be an old copy, which only peers can notice. A peer *accepts* the directory by completing the
//! handshake. The node first gives all peers [`PEER_ABSENT_AFTER`] to answer, and stops for one final refusal. Then:
//!
//! | connected                                                        | the node takes part in |
//! |------------------------------------------------------------------|------------------------|
//! | a majority of the system group's voters                          | all its groups         |
//! | a majority of the voters of a home, and at least one other node  | that home              |
//!
//! A *home* is a namespace with a group of its own in one zone. The node counts itself where it votes. Its other
//! replicas are open meanwhile, and serve stale reads (`raft::groups::accepted`).
//!
//! Promises: if all peers are present, nothing waits. A node that has opened a home stops when a peer turns out to know
//! writes that its directory lacks. docs/internals/decisions/membership.md has the argument.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Bootstrap, BootstrapError};
use crate::limits::{MEMBER_LIST_PAUSE, PEER_ABSENT_AFTER};
use crate::membership::gate;
use crate::raft::groups::Groups;
use crate::refusals::Refusal;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{HandshakeRejection, PeerPool};
use tetrarch_placement::{Catalog, weakest_voters};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{CollectBTree, Instant, boxed};

/// How often the node looks at its connections.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// The wait of a starting node for its peers.
#[derive(Debug)]
pub struct Acceptance<'a> {
    bootstrap: &'a Bootstrap,
    groups: &'a Groups,
    transport: &'a dyn PeerPool,
    started: Instant,
    /// When the peers were last asked for the members.
    asked: Instant,
    has_opened_home: bool,
}

/// How far a start has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// A peer that knows something against the directory may still answer.
    AwaitsAnswers,
    /// The peers have had their time, and no majority of the system group is connected.
    AwaitsMajority,
    /// The node takes part in all its groups.
    Complete,
}

impl<'a> Acceptance<'a> {
    /// Begins the wait. The transport must know the peers.
    pub fn begin(
        bootstrap: &'a Bootstrap,
        groups: &'a Groups,
        transport: &'a dyn PeerPool,
    ) -> Self {
        let started = bootstrap.env.clock.now();
        Self { bootstrap, groups, transport, started, asked: started, has_opened_home: false }
    }

    /// Waits until the node should open its replicas. Without a catalog that passes the gate it could serve nothing,
    /// so it then waits until it is accepted for all groups.
    ///
    /// # Errors
    ///
    /// See [`BootstrapError`].
    #[boxed]
    pub async fn wait_for_answers(&mut self) -> Result<(), BootstrapError> {
        loop {
            match self.check().await? {
                Stage::Complete => return Ok(()),
                Stage::AwaitsMajority if gate::is_passed(self.groups) => return Ok(()),
                Stage::AwaitsMajority | Stage::AwaitsAnswers => self.pause().await?,
            }
        }
    }

    /// Goes on accepting groups, until the node takes part in all.
    ///
    /// # Errors
    ///
    /// See [`BootstrapError`].
    #[boxed]
    pub async fn complete(&mut self) -> Result<(), BootstrapError> {
        if self.groups.is_accepted(GroupId::SYSTEM) {
            return Ok(());
        }
        while self.check().await? != Stage::Complete {
            self.pause().await?;
        }
        self.bootstrap.env.tasks.progress().clear();
        tracing::info!("a majority has accepted this node: it takes part in all its groups");
        Ok(())
    }

    async fn pause(&self) -> Result<(), BootstrapError> {
        tokio::select! {
            () = tokio::time::sleep(CHECK_EVERY) => Ok(()),
            () = self.bootstrap.env.tasks.stopping() => Err(BootstrapError::Stopping),
        }
    }

    /// Accepts the groups that the present connections allow.
    async fn check(&mut self) -> Result<Stage, BootstrapError> {
        let (bootstrap, transport) = (self.bootstrap, self.transport);
        let is_connected = |peer| transport.is_connected(peer);
        if bootstrap.verifier.other_members().into_iter().all(is_connected) {
            self.groups.accept_all().await;
            return Ok(Stage::Complete);
        }
        let clock = &bootstrap.env.clock;
        if clock.now().since(self.started) < PEER_ABSENT_AFTER {
            return Ok(Stage::AwaitsAnswers);
        }
        // Not earlier: the objection may be that of a copy, whose original is about to connect.
        bootstrap.stop_for(bootstrap.verifier.objections(transport))?;
        let refusals = self.present_refusals();
        let is_second =
            refusals.iter().any(|refusal| refusal.rejection == HandshakeRejection::Duplicate);
        if !is_second && bootstrap.is_majority(is_connected) {
            self.groups.accept_all().await;
            return Ok(Stage::Complete);
        }
        // Only a majority of the system group outweighs a peer that has known another copy.
        self.stop_if_forked(&refusals)?;
        let is_disputed = refusals
            .iter()
            .any(|refusal| matches!(refusal.rejection, HandshakeRejection::Diverged(_)));
        if !is_second && !is_disputed && !planted::active(Bug::HomeAwaitsSystemGroup) {
            self.accept_homes().await;
        }
        if clock.now().since(self.asked) >= MEMBER_LIST_PAUSE {
            bootstrap.ask_all_for_members(transport).await;
            self.asked = clock.now();
        }
        self.report_absent_members();
        Ok(Stage::AwaitsMajority)
    }

    /// Returns the present refusals of this node by nodes that are not connected.
    fn present_refusals(&self) -> Vec<Refusal> {
        let mut refusals = self.bootstrap.verifier.refusals();
        refusals.retain(|refusal| {
            self.bootstrap.is_present(refusal) && !self.transport.is_connected(refusal.node)
        });
        refusals
    }

    /// Fails if a home runs on this directory, and a peer has known another copy of it. A dispute about another node's
    /// directory says nothing against the homes here. Nothing is stored, since the peer may have known the wrong copy.
    fn stop_if_forked(&self, refusals: &[Refusal]) -> Result<(), BootstrapError> {
        let own_fork = HandshakeRejection::Diverged(self.groups.node());
        match refusals.iter().find(|refusal| refusal.rejection == own_fork) {
            Some(refusal) if self.has_opened_home => {
                Err(BootstrapError::Forked { by: refusal.node })
            }
            _ => Ok(()),
        }
    }

    async fn accept_homes(&mut self) {
        let Some(catalog) = self.groups.catalog().borrow().clone() else { return };
        // The only voter of a home is a majority, but cannot notice that its own directory is old.
        let peers = self.bootstrap.verifier.other_members();
        if !peers.into_iter().any(|peer| self.transport.is_connected(peer)) {
            return;
        }
        for home in catalog.homes.values() {
            let group = home.group;
            if !self.groups.is_accepted(group)
                && catalog.assigns_replica(group, self.groups.node())
                && self.reaches_majority_of(&catalog, group)
            {
                tracing::info!(%group, "the voters of a home have accepted this node");
                self.groups.accept(group).await;
                self.has_opened_home = true;
            }
        }
    }

    /// Returns whether a majority of the voters that the catalog names is connected, or of those that the replica's log
    /// names. During a move either may be the newer ones.
    fn reaches_majority_of(&self, catalog: &Catalog, group: GroupId) -> bool {
        let is_present = |node| node == self.groups.node() || self.transport.is_connected(node);
        let has_majority = |sets: &[BTreeSet<NodeId>]| {
            let (voters, present) = weakest_voters(sets, is_present);
            present * 2 > voters.len()
        };
        let Some(entry) = catalog.groups.get(&group) else { return false };
        let recorded: BTreeSet<NodeId> = entry.replicas.iter().copied().collect_btree();
        has_majority(&[recorded])
            || self
                .groups
                .replica(group)
                .is_some_and(|own| has_majority(&own.status().voter_sets()))
    }

    /// Tells the probes and the log which voters of the system group the node waits for.
    fn report_absent_members(&self) {
        let members = self.bootstrap.verifier.members();
        let mut absent = Vec::new();
        let mut advice =
            "; if nodes have new addresses, start each node with --founders and the present ones";
        for &member in &members {
            if member == self.groups.node() || self.transport.is_connected(member) {
                continue;
            }
            if let Some(obstacle) = self.transport.obstacle(member) {
                absent.push(format!("{member} ({obstacle})"));
                advice = "";
            } else {
                absent.push(member.to_string());
            }
        }
        let text = format!(
            "it waits for a majority of the {} members; not connected: {}{}{advice}",
            members.len(),
            absent.join(", "),
            self.bootstrap.refusals(&BTreeMap::new(), self.transport)
        );
        if self.bootstrap.env.tasks.progress().set(text.clone()) {
            tracing::warn!(
                present = members.len() - absent.len(),
                members = members.len(),
                "waiting for a majority: {text}"
            );
        }
    }
}
