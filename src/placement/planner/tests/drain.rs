//! Tests of drained nodes: they are preferred for no group that another node can lead.

use super::*;
use crate::{OnlyNode, RejectionCode};

fn drain(node: u64, is_drained: bool) -> CatalogCommand {
    CatalogCommand::Placement(PlacementCommand::SetDrained { node: NodeId(node), is_drained })
}

impl Cluster {
    /// Returns the number of groups that prefer a node, with the system group.
    fn preferring(&self, node: u64) -> usize {
        self.catalog.placed().filter(|(_, entry)| entry.preferred == NodeId(node)).count()
    }

    fn refusal(&mut self, command: &CatalogCommand) -> (RejectionCode, String) {
        match self.catalog.apply(command) {
            CatalogReply::Refused { code, reason } => (code, reason),
            reply => panic!("{command:?}: {reply:?}"),
        }
    }
}

#[test]
fn drained_node_gives_up_all_groups_and_gets_its_share_back() {
    let mut cluster = Cluster::new(3, 12, 3);
    let node = cluster.catalog.groups[&GroupId::SYSTEM].preferred.0;
    cluster.apply(&drain(node, true));
    let epoch = cluster.catalog.epoch;
    cluster.apply(&drain(node, true));
    assert_eq!(cluster.catalog.epoch, epoch, "the second time changes nothing");
    assert_eq!(cluster.settle(), 0, "no replica moves");
    assert_eq!((cluster.preferring(node), cluster.led()), (0, vec![0, 6, 6]));
    cluster.apply(&drain(node, false));
    cluster.settle();
    assert_eq!(cluster.led(), [4; 3]);
}

#[test]
fn drain_needs_format_5_and_a_node_of_the_cluster() {
    let mut cluster = Cluster::new(3, 3, 3);
    assert_eq!(cluster.refusal(&drain(9, true)).0, RejectionCode::UnknownNode);
    cluster.catalog.finalized_format = 4;
    let (code, reason) = cluster.refusal(&drain(1, true));
    assert_eq!(code, RejectionCode::NotFinalized);
    assert!(reason.contains("release 0.4.0") && reason.contains("cluster finalize"), "{reason}");
    assert_eq!(cluster.catalog.encode().first(), Some(&4));
}

#[test]
fn groups_stay_on_drained_nodes_only_if_no_other_can_lead() {
    let mut cluster = Cluster::new(3, 6, 3);
    (1..=3).for_each(|node| cluster.apply(&drain(node, true)));
    assert_eq!(plan(&cluster.catalog, &cluster.facts), []);
    cluster.apply(&drain(3, false));
    cluster.set_silent(3, 1_000);
    assert_eq!(plan(&cluster.catalog, &cluster.facts), []);
    cluster.set_live(3);
    cluster.settle();
    assert_eq!(cluster.preferring(3), 7);
}

#[test]
fn drain_overrides_the_leader_zone_and_keeps_the_number_of_groups() {
    let mut cluster = Cluster::in_zones("a b c", 6, 3);
    cluster.set_leader_zone("a");
    cluster.settle();
    let leaders = cluster.catalog.possible_leaders();
    cluster.apply(&drain(1, true));
    cluster.settle();
    assert_eq!(cluster.led(), [0, 3, 3]);
    assert_eq!(cluster.catalog.possible_leaders(), leaders);
    cluster.apply(&drain(1, false));
    cluster.settle();
    assert_eq!(cluster.led(), [6, 0, 0]);
}

#[test]
fn leadership_does_not_follow_a_replica_to_a_drained_node() {
    let mut cluster = Cluster::new(3, 3, 3);
    cluster.join(4);
    cluster.apply(&drain(4, true));
    let group = GroupId(1);
    let change =
        ReplicaChange::new(Some(NodeId(4)), Some(cluster.catalog.groups[&group].preferred));
    cluster.apply_placement(PlacementCommand::PlanChange { group, change });
    cluster.finish(group, change);
    assert_eq!(cluster.preferring(4), 0);
}

#[test]
fn drain_ends_with_a_replacement_or_a_recovery() {
    let mut cluster = Cluster::new(3, 6, 3);
    cluster.apply(&drain(1, true));
    let only = OnlyNode { node: NodeId(1), address: "h:1".to_owned(), incarnation: Incarnation(7) };
    let recovered = cluster.catalog.recovered(ClusterId(2), 1, only, &BTreeSet::new()).unwrap();
    assert!(!recovered.is_drained(NodeId(1)));
    cluster.join(4);
    cluster.apply(&CatalogCommand::Replace { old: NodeId(1), new: NodeId(4) });
    cluster.settle();
    assert_eq!((cluster.catalog.drained.len(), cluster.led()), (0, vec![2; 3]));
    assert_eq!(cluster.refusal(&drain(1, true)).0, RejectionCode::NodeRemoved);
    cluster.apply(&drain(1, false));
}
