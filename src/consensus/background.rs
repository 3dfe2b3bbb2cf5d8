//! Starts the background tasks of a node's groups, and hands over its leaderships when it stops.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::maintenance::{self, RemoteLeaseOwners, log_gc};
use crate::membership::identity::BootstrapRecord;
use crate::membership::{
    catalog_copies, first_catalog, gate, leader_balancer, learners, local_replicas,
    placement_driver,
};
use crate::raft::{check_quorum, rebuild};
use crate::reads::commit_reports;
use crate::{Groups, divergence, quiesce, resharding, takeover};
use tetrarch_runtime::boxed;

/// What the background tasks need beside the groups.
pub struct BackgroundOptions {
    /// The record from which the cluster is founded.
    pub record: BootstrapRecord,
    /// The bytes of live log above which groups make checkpoints.
    pub log_budget: u64,
    /// How often the replicas are compared.
    pub verify_every: Option<Duration>,
    /// Gets the epoch of the catalog that survives a crash.
    pub catalog_stored: Box<dyn Fn(u64) + Send>,
}

impl fmt::Debug for BackgroundOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackgroundOptions").finish_non_exhaustive()
    }
}

/// Starts all tasks, most of them only above the [`gate`]. The system group must be open.
pub fn spawn_all(groups: &Arc<Groups>, options: BackgroundOptions) {
    let BackgroundOptions { record, log_budget, verify_every, catalog_stored } = options;
    let tasks = &groups.env().tasks;
    tasks.spawn("first catalog", first_catalog::run(Arc::clone(groups), record));
    tasks.spawn("gate", gate::run(Arc::clone(groups)));
    tasks.spawn("check quorum", check_quorum::run(Arc::clone(groups)));
    tasks.spawn("log gc", log_gc::run(Arc::clone(groups), log_budget, catalog_stored));

    let lease_owners = Arc::new(RemoteLeaseOwners::new(Arc::clone(groups)));
    gate::spawn_after(groups, "local replicas", local_replicas::run(Arc::clone(groups)));
    gate::spawn_after(groups, "rebuild", rebuild::run(Arc::clone(groups)));
    gate::spawn_after(groups, "leader balancer", leader_balancer::run(Arc::clone(groups)));
    gate::spawn_after(groups, "commit reports", commit_reports::run(Arc::clone(groups)));
    gate::spawn_after(groups, "takeover", takeover::run(Arc::clone(groups)));
    gate::spawn_after(groups, "maintenance", maintenance::run(Arc::clone(groups), lease_owners));
    gate::spawn_after(groups, "verification", divergence::run(Arc::clone(groups), verify_every));
    gate::spawn_after(groups, "learners", learners::run(Arc::clone(groups)));
    gate::spawn_after(groups, "placement", placement_driver::drive(Arc::clone(groups)));
    gate::spawn_after(groups, "resharding", resharding::run(Arc::clone(groups)));
    gate::spawn_after(groups, "catalog copies", catalog_copies::run(Arc::clone(groups)));
    gate::spawn_after(groups, "quiesce", quiesce::driver::run(Arc::clone(groups)));
}

/// Transfers the leadership of all groups led here, so that a planned stop causes no election.
#[boxed]
pub async fn transfer_all_leaders(groups: &Groups, time_max: Duration) {
    let led = groups.all().into_iter().filter(|group| group.is_leader());
    let given = futures_util::future::join_all(led.map(|group| async move {
        // A slow or drained node is better than an election.
        let may_lead = |voter| groups.may_lead_group(group.id(), voter);
        if !group.transfer_leader_to_any(may_lead).await {
            let is_last_resort = |voter| groups.is_available(voter) && !may_lead(voter);
            group.transfer_leader_to_any(is_last_resort).await;
        }
    }));
    // A transfer takes up to two round trips for each of its three steps.
    let limit = groups.time_limit(time_max, 6);
    if tokio::time::timeout(limit, given).await.is_err() {
        tracing::warn!("the node stopped before it had transferred all leaderships");
    }
}
