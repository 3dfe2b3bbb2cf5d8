//! Gives a new replica its first state (its *seed*), if the log of its group does not begin at index 0.
//!
//! There are two such kinds of group: a *child*, which a split or merge creates, and that of a *home*, a namespace with
//! a Raft group of its own in one zone.
//!
//! Promises: all first voters get the same state, with a log index and the voters but no rows. A replica that has ever
//! voted or stored anything is left as it is.

use std::io;

use openraft::async_runtime::watch::WatchReceiver;

use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::raft::offline;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::Catalog;

/// Seeds the replica of a group on this node, unless it needs no seed or has begun.
pub(super) fn seed(groups: &Groups, catalog: &Catalog, id: GroupId) -> Result<(), io::Error> {
    let Some((index, voters)) = first_state(catalog, id, groups.node()) else { return Ok(()) };
    let log = groups.log().state(id.0);
    let has_begun = groups.group(id).is_some()
        || groups.state().has_data(id.0)
        || log.vote.is_some()
        || log.purged.is_some();
    if has_begun {
        return Ok(());
    }
    Ok(offline::seed(groups.state(), id, index, voters)?)
}

/// Returns the index and the voters with which the replica of a node begins.
fn first_state(catalog: &Catalog, id: GroupId, node: NodeId) -> Option<(u64, &[NodeId])> {
    if let Some(home) = catalog.home_of_group(id) {
        let founders = catalog.groups.get(&id)?.founders.as_slice();
        return founders.contains(&node).then(|| (catalog.first_index_of(home), founders));
    }
    let operation = catalog.resharding.operation.as_ref()?;
    Some((operation.base, operation.children.get(&id)?.replicas.as_slice()))
}

/// Lets a seeded replica campaign if its group has had no election. Otherwise the first one would wait for a timeout,
/// and any voter could win it.
pub(super) async fn begin_first_election(group: &Group) {
    let term = group.raft().metrics().borrow_watched().current_term;
    if term == 0
        && group.campaign_gate().may_campaign()
        && let Err(error) = group.raft().trigger().elect(false).await
    {
        tracing::debug!(group = %group.id(), %error, "the first election did not begin");
    }
}
