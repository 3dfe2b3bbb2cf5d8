//! The cluster's state as JSON.

use tetrarch_admin::cluster::{Drain, GroupInfo, HomeInfo, NodeInfo, ReplicaInfo};
use tetrarch_admin::{ClusterView, PlacementInfo, UpgradeInfo};
use tetrarch_consensus::Role;
use tetrarch_model::NodeId;
use tetrarch_placement::NodeState;
use tetrarch_service::Access;
use tetrarch_wire as wire;

/// Converts the state of the cluster into its JSON type.
pub(crate) fn cluster(view: &ClusterView) -> wire::ClusterStatus {
    let placement = view.placement.as_ref().map(|info| placement(info, &view.nodes));
    let upgrade = view.upgrade.as_ref().map(upgrade);
    let view = wire::ClusterView {
        cluster: view.cluster.map(|id| id.to_string()),
        epoch: view.epoch,
        answered_by: view.answered_by.0,
        moves_left: view.nodes.iter().map(NodeInfo::moves_left).sum(),
        nodes: view.nodes.iter().map(node).collect(),
        groups: view.groups.iter().map(group).collect(),
    };
    wire::ClusterStatus { view, placement, upgrade }
}

/// Returns the placement as a client may see it that does not know all namespaces; `None` if it may see it as it is.
pub(crate) fn hidden_placement(view: &ClusterView, access: &Access) -> Option<PlacementInfo> {
    let placement = view.placement.as_ref().filter(|_| !access.knows_all_namespaces())?;
    placement.without_namespace_names()
}

/// Returns the homes whose names a client may know.
pub(crate) fn homes(view: &ClusterView, access: &Access) -> Vec<wire::HomeStatus> {
    let convert = |info: &HomeInfo| {
        let mut status = wire::HomeStatus::default();
        status.namespace.clone_from(&info.home.name);
        status.zone.clone_from(&info.home.zone);
        status.read_zones.extend(info.home.read_zones.iter().cloned());
        status.group = info.home.group.0;
        status.voters_outside = info.voters_outside.len() as u64;
        status.deleted = info.is_deleted;
        status.critical_zones.clone_from(&info.critical_zones);
        status
    };
    view.homes.iter().filter(|info| access.knows_namespace(&info.home.name)).map(convert).collect()
}

/// Returns the regions of the nodes.
pub(crate) fn regions(view: &ClusterView) -> Vec<wire::RegionView> {
    let convert = |(name, nodes): (&str, Vec<NodeId>)| {
        let mut region = wire::RegionView::default();
        name.clone_into(&mut region.name);
        region.nodes.extend(nodes.iter().map(|node| node.0));
        region
    };
    view.regions().into_iter().map(convert).collect()
}

/// Returns the known processes of the nodes.
pub(crate) fn processes(view: &ClusterView) -> Vec<wire::ProcessView> {
    let convert = |node: &NodeInfo| {
        let mut view = wire::ProcessView::default();
        view.process_id = format!("{:016x}", node.process_id?);
        (view.node, view.started_ms) = (node.id.0, node.started_ms);
        Some(view)
    };
    view.nodes.iter().filter_map(convert).collect()
}

/// Converts the drained nodes into their JSON type.
pub(crate) fn drained(view: &ClusterView) -> Vec<wire::DrainView> {
    let convert = |drain: Drain| {
        let mut view = wire::DrainView::default();
        view.node = drain.node.0;
        for (group, obstacle) in drain.groups_left {
            let mut left = wire::GroupLeft::default();
            (left.group, left.blocked_by) = (group.0, obstacle);
            view.groups_left.push(left);
        }
        view
    };
    view.drains().map(convert).collect()
}

fn upgrade(info: &UpgradeInfo) -> wire::UpgradeView {
    wire::UpgradeView {
        format: info.format,
        next_format: info.next_format,
        waits_for: info.waits_for.clone(),
        held_back_by: info.held_back_by.iter().map(|node| node.0).collect(),
        seconds_left: info.time_left.map(|time| time.as_secs()),
    }
}

fn placement(info: &PlacementInfo, nodes: &[NodeInfo]) -> wire::PlacementView {
    let described = nodes.iter().filter(|node| node.is_reader || !node.zone.is_empty());
    let changes = info.changes.iter().map(|(group, change, step)| wire::ChangeView {
        group: group.0,
        add: change.add.map(|node| node.0),
        remove: change.remove.map(|node| node.0),
        step: step.clone(),
    });
    wire::PlacementView {
        changes: changes.collect(),
        changes_left: info.left.changes,
        bytes_left: info.left.bytes,
        leaders_left: info.left.leaders,
        seconds_left: info.time_left.map(|time| time.as_secs().max(1)),
        waits_for: info.waits_for.clone(),
        nodes: described
            .map(|node| wire::NodePlacement {
                id: node.id.0,
                zone: node.zone.clone(),
                reader: node.is_reader,
            })
            .collect(),
    }
}

fn node(node: &NodeInfo) -> wire::NodeView {
    let (state, replaced_by) = match node.state {
        NodeState::Active => ("active", None),
        NodeState::Joining => ("joining", None),
        NodeState::Replaced { by } => ("replaced", Some(by.0)),
        NodeState::Removed => ("removed", None),
        NodeState::Leaving => ("leaving", None),
    };
    let (uptime_ms, version) = node.answered.clone().unzip();
    wire::NodeView {
        id: node.id.0,
        address: node.address.clone(),
        state: state.to_owned(),
        replaced_by,
        reachable: node.answered.is_some(),
        incarnation: node.incarnation.to_string(),
        leads: node.leads,
        replicas: node.replicas,
        moves_left: node.moves_left(),
        uptime_ms,
        version,
    }
}

fn group(group: &GroupInfo) -> wire::GroupView {
    let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    wire::GroupView {
        id: group.id.0,
        leader: group.leader.map(|node| node.0),
        preferred: group.preferred.0,
        term: group.term,
        committed: group.committed,
        applied: group.applied,
        last: group.last,
        voters: numbers(&group.voters),
        learners: numbers(&group.learners),
        slots: group.slots.iter().map(|range| [range.first.get(), range.last.get()]).collect(),
        replicas: group.replicas.iter().map(replica).collect(),
    }
}

fn replica(replica: &ReplicaInfo) -> wire::ReplicaView {
    let status = replica.status.as_ref();
    let role = match status.map(|status| status.role) {
        None => "unknown",
        Some(Role::Leader) => "leader",
        Some(Role::Follower) => "follower",
        Some(Role::Candidate) => "candidate",
        Some(Role::Learner) => "learner",
        Some(Role::Stopped) => "stopped",
    };
    wire::ReplicaView {
        node: replica.node.0,
        role: role.to_owned(),
        term: status.map(|status| status.term),
        applied: status.and_then(|status| status.applied),
        last: status.and_then(|status| status.last),
        lag: replica.lag,
    }
}
