//! Finalizes an upgrade: changes the catalog to the newest format once every node knows it.
//!
//! Until then every node can go back to the older release. An operator finalizes with a request to
//! any node; otherwise the driver of replica changes does it after a time that the nodes' settings
//! name. Promises: nothing is finalized while a node runs an older release, or may do so. A cluster
//! that was founded by nodes of this release has the newest format from the beginning or, if a
//! founder was late, as soon as all nodes answer. Relies on: `founding_format`.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::founding_format::{self, FoundingFormatFile};
use super::identity::BootstrapRecord;
use super::node_report::{self, NodeReport};
use super::observations::Observations;
use crate::compat::replica_moves::propose;
use crate::limits::FOUND_REPORTS_MAX;
use crate::raft::groups::Groups;
use tetrarch_model::NodeId;
use tetrarch_placement::{CATALOG_FORMAT, Catalog, CatalogCommand, Feature, ReshardCommand};
use tetrarch_runtime::{CollectBTree, Instant, boxed, causes};
use tetrarch_storage::StorageError;

/// An upgrade that is not finalized.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingUpgrade {
    /// The nodes that run an older release.
    pub older: Vec<NodeId>,
    /// The nodes that do not answer, and may run an older release.
    pub silent: Vec<NodeId>,
    /// The nodes whose settings prevent that it is finalized without a request.
    pub held_back_by: Vec<NodeId>,
    /// When it is finalized without a request, in milliseconds from now.
    pub ms_left: Option<u64>,
}

impl PendingUpgrade {
    /// Returns why it cannot be finalized now. `without` is gone for good, and need not answer.
    pub fn obstacle(&self, without: Option<NodeId>) -> Option<String> {
        let silent = self.silent.iter().copied().filter(|node| Some(*node) != without);
        let silent: Vec<NodeId> = silent.collect();
        let reasons = [
            sentence(
                &self.older,
                "runs an older release: upgrade it",
                "run an older release: upgrade them",
            ),
            sentence(
                &silent,
                "does not answer, and may run an older release: start it, replace it, or leave it out (--without)",
                "do not answer, and may run an older release: start them, or replace them",
            ),
        ];
        let reasons: Vec<String> = reasons.into_iter().flatten().collect();
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }
}

/// Returns a sentence about these nodes, if there are any: `of_one` or `of_many` follows their names.
fn sentence(nodes: &[NodeId], of_one: &str, of_many: &str) -> Option<String> {
    let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    match nodes {
        [] => None,
        [node] => Some(format!("node {node} {of_one}")),
        _ => Some(format!("nodes {} {of_many}", ids.join(", "))),
    }
}

/// Returns what the upgrade waits for that is not finalized, from reports that are requested now.
#[boxed]
pub async fn pending_upgrade(groups: &Groups, catalog: &Catalog) -> PendingUpgrade {
    let nodes = catalog.present_nodes().map(|(node, _)| node).collect();
    let mut observations = Observations::default();
    let reports = node_report::ask_all(groups, nodes).await;
    observations.record_all(groups.env().clock.now(), reports);
    observations.pending_upgrade(catalog)
}

/// Decides the format of the catalog while this node leads the system group.
#[derive(Debug)]
pub(super) struct Finalizer {
    record: BootstrapRecord,
    file: FoundingFormatFile,
    /// When this node began to found the cluster.
    founding_since: Option<Instant>,
    /// Whether an older release is known to have taken part, or cannot be ruled out any more.
    is_upgrade: bool,
}

impl Finalizer {
    pub(super) fn new(record: BootstrapRecord, file: FoundingFormatFile) -> Self {
        // A node that joined later does not know the founders.
        let is_upgrade = !record.is_founders();
        Self { record, file, founding_since: None, is_upgrade }
    }

    /// Proposes the first catalog, in the newest format that all founding members know.
    ///
    /// A member that does not answer in time may run an older release. The cluster then begins in
    /// the oldest format, until [`Self::finalize_when_due`] has heard that member.
    pub(super) async fn found(&mut self, groups: &Groups) {
        let since = *self.founding_since.get_or_insert_with(|| groups.env().clock.now());
        let members = self.record.members.iter().map(|member| member.node).collect();
        let reports = node_report::ask_all(groups, members).await;
        let mut observations = Observations::default();
        let now = groups.env().clock.now();
        let is_silent = |report: &Result<NodeReport, _>| {
            report.as_ref().is_err_and(|error| !node_report::is_from_older_release(error))
        };
        let silent = reports.iter().filter(|(_, report)| is_silent(report));
        let silent: Vec<NodeId> = silent.map(|(node, _)| *node).collect();
        let zone = |(node, report): &(NodeId, Result<NodeReport, _>)| {
            let zone = &report.as_ref().ok()?.attributes.zone;
            (!zone.is_empty()).then(|| (*node, zone.clone()))
        };
        let zones = reports.iter().filter_map(zone).collect_btree();
        observations.record_all(now, reports);
        if observations.common_format() < CATALOG_FORMAT {
            self.treat_as_upgrade(groups).await;
        }
        if !silent.is_empty() && now.since(since) < FOUND_REPORTS_MAX {
            return;
        }
        for node in &silent {
            tracing::warn!(
                %node,
                "a founding member did not answer in time, and may run an older release: the cluster begins \
                 in the format of that release, and leaves it when the member answers and runs this one"
            );
        }
        let format = if silent.is_empty() { observations.common_format() } else { 1 };
        if propose(groups, &first_catalog(&self.record, format, zones)).await
            && format >= Feature::Resharding.min_format()
        {
            set_first_groups(groups).await;
        }
    }

    /// Finalizes the upgrade if its time has come, or if there is no older release to go back to.
    pub(super) async fn finalize_when_due(
        &mut self,
        groups: &Groups,
        catalog: &Catalog,
        pending: &PendingUpgrade,
    ) {
        // A founder that was removed can never say which format it knew.
        let is_present = |founder| catalog.present_nodes().any(|(node, _)| node == founder);
        let lacks_founder = !self.record.members.iter().all(|member| is_present(member.node));
        if lacks_founder || !pending.older.is_empty() {
            self.treat_as_upgrade(groups).await;
        }
        let is_upgraded = pending.ms_left == Some(0);
        if is_upgraded {
            tracing::info!(format = CATALOG_FORMAT, "all nodes run the new release: finalizing");
        } else if pending.obstacle(None).is_none() && self.founders_knew_format(groups).await {
            tracing::info!(format = CATALOG_FORMAT, "all founders have answered: finalizing");
        } else {
            return;
        }
        if propose(groups, &CatalogCommand::Finalize { format: CATALOG_FORMAT }).await
            && !is_upgraded
        {
            set_first_groups(groups).await;
        }
    }

    /// Returns whether every founder confirms that it knew the newest format when it founded the
    /// cluster.
    async fn founders_knew_format(&mut self, groups: &Groups) -> bool {
        if self.is_upgrade {
            return false;
        }
        let cluster = self.record.cluster;
        let Some(own) = self.use_file(groups, move |file| file.read(cluster)).await else {
            return false;
        };
        let is_older = |format: Option<u64>| format.is_none_or(|format| format < CATALOG_FORMAT);
        let mut formats = vec![Ok(own)];
        // Nodes of older releases log the request as a mistake.
        if !is_older(own) {
            let others = self.record.members.iter().filter(|member| member.node != groups.node());
            let transport = &**groups.transport();
            let requests =
                others.map(|member| founding_format::request(transport, member.node, cluster));
            formats.extend(join_all(requests).await);
        }
        if formats.iter().flatten().any(|format| is_older(*format)) {
            self.treat_as_upgrade(groups).await;
            return false;
        }
        formats.iter().all(Result::is_ok)
    }

    /// Keeps the way back to an older release open under this leader and under every later one,
    /// since each of them needs the file of this node.
    async fn treat_as_upgrade(&mut self, groups: &Groups) {
        if !std::mem::replace(&mut self.is_upgrade, true) {
            self.use_file(groups, FoundingFormatFile::remove).await;
        }
    }

    /// Runs an operation on the file off the threads of the runtime; logs its failure.
    async fn use_file<T: Send + 'static>(
        &self,
        groups: &Groups,
        operation: impl FnOnce(&FoundingFormatFile) -> Result<T, StorageError> + Send + 'static,
    ) -> Option<T> {
        let file = self.file.clone();
        let result = groups.env().tasks.blocking(move || operation(&file)).await;
        result
            .inspect_err(|error| {
                tracing::warn!(
                    error = causes(error),
                    "cannot use the file with the founding format"
                );
            })
            .ok()
    }
}

/// Makes the number of groups of a new cluster automatic, unless the settings name one.
async fn set_first_groups(groups: &Groups) {
    if groups.about().founds_auto_groups {
        propose(groups, &CatalogCommand::Reshard(ReshardCommand::SetGroups(None))).await;
    }
}

/// Returns the command that makes the first catalog in this format.
fn first_catalog(
    record: &BootstrapRecord,
    format: u64,
    zones: BTreeMap<NodeId, String>,
) -> CatalogCommand {
    let nodes = record.members.iter().map(|m| (m.node, m.address.clone(), m.incarnation)).collect();
    let (cluster, groups, replicas) = (record.cluster, record.groups, record.replicas);
    if format >= Feature::JoinWithRole.min_format() && !zones.is_empty() {
        CatalogCommand::FoundInZones { format, cluster, nodes, groups, replicas, zones }
    } else if format > 1 {
        CatalogCommand::FoundInFormat { format, cluster, nodes, groups, replicas }
    } else {
        CatalogCommand::Found { cluster, nodes, groups, replicas }
    }
}

#[cfg(test)]
mod tests;
