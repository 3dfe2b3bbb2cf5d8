//! Decides when the first founding member creates a cluster.
//!
//! The *founders* are the nodes that the settings name for a new cluster. The first one, which has the lowest id,
//! creates it by storing the *bootstrap record*: the cluster id, the founders, the number of groups and the replication
//! factor.
//!
//! Founders with empty data directories cannot tell a first start from the loss of their disks. If other members of
//! their cluster are left, a new cluster would answer clients without the keys. So the first founder needs all of this:
//!
//! 1. All founders are connected. One that a member has refused stops, and stays refused after a restart.
//! 2. They have been connected for [`BootstrapPlan::wait`], in which every member that reaches a founder calls it.
//!    A member that knows another node at this address cannot refuse the founder, so its call restarts the wait.
//! 3. The [`ClusterProbe`] finds no member among the other nodes that the settings name, and no backup.
//!
//! Promises: a directory that has met a member of an existing cluster creates none. A member that neither calls in time
//! nor is probed remains unknown; health reports it when it calls later.

use futures_util::future::BoxFuture;

use super::{Bootstrap, BootstrapError, BootstrapPlan};
use crate::limits::FOUND_RETRY;
use crate::membership::identity::{BootstrapRecord, FoundingMember};
use crate::membership::refusal_code::RefusalCode;
use tetrarch_model::ClusterId;
use tetrarch_peer::Transport;
use tetrarch_runtime::limits::FOUNDING_GROUPS_MAX;
use tetrarch_runtime::{Instant, boxed};

const MISDIRECTED_CALLS: &str = "it creates no cluster while nodes keep calling another node at its address: they may \
    belong to an existing cluster that has lost this disk. Recover that cluster, or stop its nodes (founding-wait)";

/// Looks for signs of an existing cluster: at nodes that are no founders, and in the backup location.
pub trait ClusterProbe: Send {
    /// Asks those that have not answered yet.
    fn run(&mut self) -> BoxFuture<'_, ProbeResult>;
}

/// What a [`ClusterProbe`] has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// All nodes that exist have answered, none belongs to a cluster, and there is no backup.
    NoCluster,
    /// A node belongs to a cluster.
    Member {
        /// The URL of the node.
        url: String,
        /// The id of its cluster.
        cluster: String,
    },
    /// The backup location has backups.
    Backups {
        /// The location.
        location: String,
    },
    /// A node or the backup location has not answered.
    Unanswered {
        /// What this node waits for, and what an operator can do.
        reason: String,
    },
}

impl Bootstrap {
    /// Waits until this node has a bootstrap record; creates the record if this node is the one to
    /// do so.
    ///
    /// # Errors
    ///
    /// See [`BootstrapError`].
    #[boxed]
    pub async fn bootstrap_record(
        &self,
        plan: &BootstrapPlan,
        transport: &dyn Transport,
        probe: &mut dyn ClusterProbe,
    ) -> Result<BootstrapRecord, BootstrapError> {
        let is_first = plan.founders.keys().next() == Some(&self.verifier.identity().node);
        let mut stored = self.stored_record.subscribe();
        let mut quiet_since: Option<Instant> = None;
        let mut misdirected_calls = 0;
        loop {
            if let Some(record) = stored.borrow_and_update().clone() {
                return Ok(record);
            }
            self.stop_for(self.verifier.objections(transport))?;
            if is_first && self.members(plan, transport).is_some() {
                let now = self.env.clock.now();
                let before =
                    std::mem::replace(&mut misdirected_calls, transport.misdirected_calls());
                if misdirected_calls != before {
                    quiet_since = None;
                }
                let since = *quiet_since.get_or_insert(now);
                if now.since(since) >= plan.wait {
                    self.create_unless_found(plan, transport, probe).await?;
                } else if misdirected_calls > 0 {
                    self.report(MISDIRECTED_CALLS);
                } else {
                    self.report(
                        "it waits for calls from members of an existing cluster (founding-wait)",
                    );
                }
            } else {
                quiet_since = None;
                self.waits_for(plan, transport);
            }
            tokio::select! {
                changed = stored.changed() => if changed.is_err() { return Err(BootstrapError::Stopping) },
                () = tokio::time::sleep(FOUND_RETRY) => {}
                () = self.env.tasks.stopping() => return Err(BootstrapError::Stopping),
            }
        }
    }

    /// Stores a new bootstrap record if the probe shows that there is no cluster.
    async fn create_unless_found(
        &self,
        plan: &BootstrapPlan,
        transport: &dyn Transport,
        probe: &mut dyn ClusterProbe,
    ) -> Result<(), BootstrapError> {
        match probe.run().await {
            ProbeResult::NoCluster => {}
            ProbeResult::Member { url, cluster } => {
                let error = BootstrapError::ClusterExists { url, cluster };
                self.store_refusal(RefusalCode::ClusterExists, &error.to_string())?;
                return Err(error);
            }
            // No refusal is stored: each start finds the backups again, until the location is changed.
            ProbeResult::Backups { location } => {
                return Err(BootstrapError::BackupsExist { location });
            }
            ProbeResult::Unanswered { reason } => {
                self.report(&reason);
                return Ok(());
            }
        }
        // A member may have refused a founder during the probe.
        let members = self.members(plan, transport);
        self.stop_for(self.verifier.objections(transport))?;
        // Checked last: the settings of an existing cluster may have more groups, and its nodes need other advice.
        if plan.groups > FOUNDING_GROUPS_MAX {
            return Err(BootstrapError::TooManyGroups { groups: plan.groups });
        }
        if let Some(members) = members {
            self.store(BootstrapRecord {
                cluster: ClusterId(self.env.rng.next()),
                members,
                groups: plan.groups,
                replicas: plan.replicas,
            })?;
        }
        Ok(())
    }

    /// Reports what the node waits for, in the log only when that has changed.
    fn report(&self, waiting: &str) {
        if self.env.tasks.progress().set(waiting.to_owned()) {
            tracing::info!("{waiting}");
        }
    }

    /// Reports which nodes the bootstrap waits for, in the log only when that has changed.
    fn waits_for(&self, plan: &BootstrapPlan, transport: &dyn Transport) {
        let node = self.verifier.identity().node;
        let absent = plan.founders.iter().filter(|(other, _)| {
            **other != node
                && !(transport.is_connected(**other)
                    && self.verifier.verified_incarnation(**other).is_some())
        });
        let absent: Vec<String> =
            absent.map(|(other, address)| format!("{other} ({address})")).collect();
        let waiting = if absent.is_empty() {
            "it waits for the first founding member to create the cluster".to_owned()
        } else {
            format!(
                "it waits until all founding members are up; not connected: {}",
                absent.join(", ")
            )
        };
        let refusals = self.refusals(&plan.founders, transport);
        if self.env.tasks.progress().set(format!("{waiting}{refusals}")) {
            if refusals.is_empty() {
                tracing::info!("{waiting}");
            } else {
                tracing::warn!("{waiting}{refusals}");
            }
        }
    }

    /// Returns all founding members with their data directories, once all are verified.
    fn members(
        &self,
        plan: &BootstrapPlan,
        transport: &dyn Transport,
    ) -> Option<Vec<FoundingMember>> {
        let identity = self.verifier.identity();
        plan.founders
            .iter()
            .map(|(node, address)| {
                let incarnation = if *node == identity.node {
                    identity.incarnation
                } else {
                    transport
                        .is_connected(*node)
                        .then(|| self.verifier.verified_incarnation(*node))
                        .flatten()?
                };
                Some(FoundingMember { node: *node, address: address.clone(), incarnation })
            })
            .collect()
    }
}
