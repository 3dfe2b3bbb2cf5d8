//! What a cluster can lose at this moment, for terminals.

use anstyle::{AnsiColor, Style};

use crate::print::styled;
use tetrarch_model::zone::{WRITERS, is_in_zone};
use tetrarch_wire::{ClusterStatus, ToleranceView};

/// Renders a line about nodes and, if the nodes have zones, one about those.
pub(super) fn draw(tolerance: &ToleranceView) -> String {
    let (style, nodes) = match tolerance.nodes {
        None => (AnsiColor::Red.on_default(), "no node: quorum is already lost".to_owned()),
        Some(0) => {
            let needed: Vec<String> = tolerance.critical_nodes.iter().map(u64::to_string).collect();
            (AnsiColor::Yellow.on_default(), format!("0 nodes; needs node {}", needed.join(", ")))
        }
        Some(1) => (Style::new(), "any 1 node".to_owned()),
        Some(nodes) => (Style::new(), format!("any {nodes} nodes")),
    };
    let mut text = format!("{}\n", styled(style, format!("can lose now: {nodes}")));
    let (zones, needed) = (tolerance.zones.join(", "), tolerance.critical_zones.join(", "));
    if tolerance.nodes.is_some() && !(zones.is_empty() && needed.is_empty()) {
        let zones = if zones.is_empty() {
            "no zone".to_owned()
        } else {
            format!("one of the zones {zones}")
        };
        let needed = if needed.is_empty() { needed } else { format!("; needs zone {needed}") };
        text.push_str(&format!("can lose now: {zones}{needed}\n"));
    }
    text
}

/// Returns the warning about a leader zone in which no node votes.
pub(super) fn leader_zone_warning(status: &ClusterStatus, zone: &str) -> Option<String> {
    let mut voters = status.placement.as_ref()?.nodes.iter().filter(|node| !node.reader);
    (zone != WRITERS && !voters.any(|node| is_in_zone(&node.zone, zone))).then(|| {
        format!("no voting node is in zone {zone}: the setting has no effect until one is")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_wire::{NodePlacement, PlacementView};

    fn plain(tolerance: &ToleranceView) -> String {
        anstream::adapter::strip_str(&draw(tolerance)).to_string()
    }

    #[test]
    fn status_says_what_can_be_lost_and_what_is_needed() {
        let mut tolerance = ToleranceView::default();
        assert_eq!(plain(&tolerance), "can lose now: no node: quorum is already lost\n");
        tolerance.nodes = Some(2);
        assert_eq!(plain(&tolerance), "can lose now: any 2 nodes\n");
        (tolerance.nodes, tolerance.critical_nodes) = (Some(0), vec![1, 2]);
        (tolerance.zones, tolerance.critical_zones) = (vec!["c".into()], vec!["a".into()]);
        assert_eq!(
            plain(&tolerance),
            "can lose now: 0 nodes; needs node 1, 2\ncan lose now: one of the zones c; needs zone a\n"
        );
    }

    #[test]
    fn leader_zone_without_a_voter_gets_a_warning() {
        let node = |id, zone: &str, reader| NodePlacement { id, zone: zone.to_owned(), reader };
        let nodes = vec![node(1, "north/a", false), node(2, "far", true)];
        let placement = Some(PlacementView { nodes, ..PlacementView::default() });
        let status = ClusterStatus { placement, ..ClusterStatus::default() };
        for (zone, warns) in [("north", false), (WRITERS, false), ("far", true), ("nort", true)] {
            assert_eq!(leader_zone_warning(&status, zone).is_some(), warns, "{zone}");
        }
    }
}
