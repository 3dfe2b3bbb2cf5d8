//! Proposes the first catalog of a new cluster, in the newest format that its founders know.
//!
//! A *founder* is a node that the bootstrap record names. Each has stored that record, but may have failed since. One
//! that does not answer in time is taken to know the newest format. If it does not, it stops at the first catalog, and
//! asks for the upgrade.
//!
//! Promises: no cluster is founded in a format below `SERVING_FORMAT_MIN`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::catalog_proposal::propose;
use super::finalization::sentence;
use super::identity::BootstrapRecord;
use super::observations::Observations;
use crate::limits::{FOUND_REPORTS_MAX, MOVE_TICK};
use crate::raft::groups::Groups;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::{CatalogCommand, ReshardCommand, SERVING_FORMAT_MIN};
use tetrarch_runtime::{CollectBTree, Instant};

/// Founds the cluster if this node leads the system group; returns when the node has a catalog.
pub(crate) async fn run(groups: Arc<Groups>, record: BootstrapRecord) {
    let mut leading_since = None;
    while groups.catalog().borrow().is_none() {
        if groups.group(GroupId::SYSTEM).is_some_and(|group| group.is_leader()) {
            let since = *leading_since.get_or_insert_with(|| groups.env().clock.now());
            try_to_found(&groups, &record, since).await;
        }
        tokio::time::sleep(MOVE_TICK).await;
    }
}

/// Asks the founders for their formats and zones, and proposes the catalog unless it must wait for one of them.
async fn try_to_found(groups: &Groups, record: &BootstrapRecord, leading_since: Instant) {
    let founders: Vec<NodeId> = record.members.iter().map(|member| member.node).collect();
    let observations = Observations::ask(groups, founders.clone()).await;
    if groups.catalog().borrow().is_some() {
        return;
    }
    let pending = observations.pending_upgrade(&founders, SERVING_FORMAT_MIN);
    let too_old = sentence(
        &pending.older,
        "runs release 0.5.0 or older: start it with this release",
        "run release 0.5.0 or older: start them with this release",
    );
    if let Some(reason) = too_old {
        if groups.env().tasks.progress().set(format!("it founds no cluster while {reason}")) {
            tracing::warn!(reason, "cannot found the cluster");
        }
        return;
    }
    let waited = groups.env().clock.now().since(leading_since);
    if !pending.silent.is_empty() && waited < FOUND_REPORTS_MAX {
        return;
    }
    for node in &pending.silent {
        tracing::warn!(%node, "a founder did not answer in time: the cluster begins without it");
    }
    let command = first_catalog(record, &observations);
    if propose(groups, &command).await && groups.about().founds_auto_groups {
        propose(groups, &CatalogCommand::Reshard(ReshardCommand::SetGroups(None))).await;
    }
}

/// Returns the command that makes the first catalog.
fn first_catalog(record: &BootstrapRecord, observations: &Observations) -> CatalogCommand {
    let format = observations.common_format();
    let BootstrapRecord { cluster, groups, replicas, ref members } = *record;
    let nodes = members.iter().map(|m| (m.node, m.address.clone(), m.incarnation)).collect();
    let zones = members.iter().filter_map(|member| {
        let zone = &observations.report(member.node)?.attributes.zone;
        (!zone.is_empty()).then(|| (member.node, zone.clone()))
    });
    let zones: BTreeMap<NodeId, String> = zones.collect_btree();
    if zones.is_empty() {
        CatalogCommand::FoundInFormat { format, cluster, nodes, groups, replicas }
    } else {
        CatalogCommand::FoundInZones { format, cluster, nodes, groups, replicas, zones }
    }
}
