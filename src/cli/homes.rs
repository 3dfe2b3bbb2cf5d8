//! The flags that give a namespace a home, and the texts about a home.
//!
//! The *home* of a namespace is the zone that holds all voters of its own Raft group. Its *read zones* are other zones
//! whose read replicas (nodes that never vote) hold a copy.

use clap::Args;

use super::connection::print_warning;
use super::print;
use tetrarch_client::Client;
use tetrarch_model::zone::is_in_zone;
use tetrarch_wire::{HomeDetails, HomeMove, HomeSettings, NamespaceDocument, NodePlacement};

/// The home of a new namespace.
#[derive(Debug, Args)]
pub(super) struct NewHomeArgs {
    /// Gives the namespace a group of its own, with all voters in this zone. It is then as fast there as in a local
    /// cluster, and works while the zone is cut off.
    #[arg(long, value_name = "ZONE")]
    home: Option<String>,
    /// The other zones whose read replicas get a copy, such as `us,ap`.
    #[arg(long, value_name = "ZONES", value_delimiter = ',', requires = "home")]
    read_zones: Option<Vec<String>>,
}

impl NewHomeArgs {
    pub(super) fn settings(self) -> HomeSettings {
        HomeSettings { home: self.home, read_zones: self.read_zones }
    }
}

/// A change of a home.
#[derive(Debug, Args)]
pub(super) struct HomeChangeArgs {
    /// Moves the namespace's home to this zone. The move goes on in the background; `ns get` shows its progress.
    #[arg(long, value_name = "ZONE")]
    home: Option<String>,
    /// Replaces the other zones whose read replicas hold a copy of a home, such as `us,ap`.
    #[arg(long, value_name = "ZONES", value_delimiter = ',')]
    read_zones: Option<Vec<String>>,
    /// Removes all read zones.
    #[arg(long, conflicts_with = "read_zones")]
    no_read_zones: bool,
}

impl HomeChangeArgs {
    pub(super) fn settings(self) -> HomeSettings {
        let read_zones = if self.no_read_zones { Some(Vec::new()) } else { self.read_zones };
        HomeSettings { home: self.home, read_zones }
    }
}

/// Formats the zone of a home, with the progress of its move.
pub(super) fn zone_text(home: &HomeDetails) -> String {
    match home.moving {
        Some(HomeMove { voters, arrived }) => {
            format!("{} (moving, {arrived} of {voters} voters there)", home.home)
        }
        None => home.home.clone(),
    }
}

pub(super) fn read_zones_text(home: &HomeDetails) -> String {
    if home.read_zones.is_empty() { "-".to_owned() } else { home.read_zones.join(",") }
}

/// Says how to follow a move that was asked for.
pub(super) fn note_move(namespace: &NamespaceDocument, asked: &HomeSettings) {
    let Some(home) = namespace.home.as_ref().filter(|home| home.moving.is_some()) else { return };
    if asked.home.is_some() {
        let name = &namespace.view.name;
        print::note(format!(
            "{name} moves to {} in the background, and serves meanwhile: follow it with `tetrarch ns get {name}`",
            home.home
        ));
    }
}

/// Warns of each read zone that was asked for, and in which no node would hold the copy.
pub(super) async fn warn_of_zones_without_reader(client: &Client, asked: &HomeSettings) {
    let Some(zones) = asked.read_zones.as_ref().filter(|zones| !zones.is_empty()) else { return };
    // The change is made, so a failure here is not one of the command.
    let Ok(document) = client.cluster_status().await else { return };
    let status = document.status;
    let Some(mut placement) = status.placement else { return };
    for removed in status.view.nodes.iter().filter(|node| node.state == "removed") {
        placement.nodes.retain(|node| node.id != removed.id);
    }
    for zone in zones.iter().filter(|zone| !has_reader(&placement.nodes, zone)) {
        print_warning(&format!(
            "zone {zone} has no read replica, so it gets no copy until a node joins with `--reader --zone {zone}`"
        ));
    }
}

fn has_reader(nodes: &[NodePlacement], zone: &str) -> bool {
    nodes.iter().any(|node| node.reader && is_in_zone(&node.zone, zone))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_zone_shows_the_progress_of_a_move() {
        let mut home = HomeDetails { home: "us".to_owned(), ..HomeDetails::default() };
        assert_eq!(zone_text(&home), "us");
        home.moving = Some(HomeMove { voters: 3, arrived: 1 });
        assert_eq!(zone_text(&home), "us (moving, 1 of 3 voters there)");
    }

    #[test]
    fn only_a_read_replica_serves_a_read_zone() {
        let nodes = json!([
            {"id": 1, "zone": "us/a", "reader": true},
            {"id": 2, "zone": "ap", "reader": false},
        ]);
        let nodes: Vec<NodePlacement> = serde_json::from_value(nodes).unwrap();
        let zones = ["us", "us/a", "us/b", "ap"];
        assert_eq!(zones.map(|zone| has_reader(&nodes, zone)), [true, true, false, false]);
    }
}
