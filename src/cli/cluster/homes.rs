//! The regions and the homes of a cluster, for terminals.
//!
//! Promises: the homes that need attention come first, so that a long list hides them last.

use std::collections::BTreeMap;

use anstyle::{AnsiColor, Style};

use crate::print::styled;
use tetrarch_placement::waits::listed;
use tetrarch_wire::{ClusterView, GroupView, HomeStatus, RegionView};

/// Most homes that get a line of their own.
const LINES_MAX: usize = 20;

/// What a home does at the moment, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Unavailable,
    Deleted,
    Moving,
    Served,
}

/// Renders a line for each region and each home. Zones of single nodes are no regions worth a line.
pub(super) fn draw(view: &ClusterView, regions: &[RegionView], homes: &[HomeStatus]) -> String {
    let has_regions = regions.len() > 1 && regions.iter().any(|region| region.nodes.len() > 1);
    if homes.is_empty() && !has_regions {
        return String::new();
    }
    let mut text: String = regions.iter().map(|region| region_line(view, region)).collect();
    let mut lines: Vec<_> = homes.iter().map(|home| home_line(view, home)).collect();
    lines.sort_by_key(|(state, _)| *state);
    text.extend(lines.iter().take(LINES_MAX).map(|(_, line)| line.as_str()));
    if let Some(hidden) = lines.get(LINES_MAX..).filter(|hidden| !hidden.is_empty()) {
        let down = hidden.iter().filter(|(state, _)| *state == State::Unavailable).count();
        let more = hidden.len();
        text.push_str(&format!(
            "and {more} more homes, {down} of them unavailable; --json lists all\n"
        ));
    }
    text
}

/// Renders a line for each zone whose loss would stop homes.
pub(super) fn draw_critical_zones(homes: &[HomeStatus]) -> String {
    let mut by_zone: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for home in homes.iter().filter(|home| !home.deleted) {
        for zone in &home.critical_zones {
            by_zone.entry(zone).or_default().push(&home.namespace);
        }
    }
    let lines = by_zone.iter();
    lines
        .map(|(zone, names)| format!("losing zone {zone} stops {}\n", listed("home", names)))
        .collect()
}

fn region_line(view: &ClusterView, region: &RegionView) -> String {
    let nodes = view.nodes.iter().filter(|node| region.nodes.contains(&node.id));
    let answering = nodes.filter(|node| node.reachable).count();
    let style = match answering {
        0 => AnsiColor::Red.on_default(),
        _ if answering < region.nodes.len() => AnsiColor::Yellow.on_default(),
        _ => Style::new(),
    };
    let reachable = styled(style, format!("{answering} of {} reachable", region.nodes.len()));
    format!("region {}: {}, {reachable}\n", region.name, listed("node", &region.nodes))
}

/// Returns whether the voters that do not answer could be serving a group among themselves.
fn is_silent(view: &ClusterView, group: &GroupView) -> bool {
    let silent =
        view.nodes.iter().filter(|node| !node.reachable && group.voters.contains(&node.id));
    silent.count() * 2 > group.voters.len()
}

fn home_line(view: &ClusterView, home: &HomeStatus) -> (State, String) {
    let group = view.groups.iter().find(|group| group.id == home.group);
    let warning = AnsiColor::Yellow.on_default();
    let (state, text) = match group.and_then(|group| group.leader) {
        _ if home.deleted => (State::Deleted, styled(warning, "being deleted")),
        None => {
            let text = match group.is_some_and(|group| is_silent(view, group)) {
                true => "unavailable from here, state not known",
                false => "unavailable",
            };
            (State::Unavailable, styled(AnsiColor::Red.on_default(), text))
        }
        Some(leader) if home.voters_outside > 0 => {
            let text = format!("moving, voters outside: {}", home.voters_outside);
            (State::Moving, format!("led by node {leader}, {}", styled(warning, text)))
        }
        Some(leader) => (State::Served, format!("led by node {leader}")),
    };
    let read_zones = match home.read_zones.is_empty() {
        true => String::new(),
        false => format!(", also read in {}", home.read_zones.join(", ")),
    };
    let HomeStatus { namespace, zone, group, .. } = home;
    (state, format!("home {namespace}: zone {zone}, group {group}, {text}{read_zones}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn homes_that_need_attention_come_first() {
        let (mut view, mut homes) = (ClusterView::default(), Vec::new());
        for id in 1..=30 {
            let mut home = HomeStatus::default();
            home.namespace = format!("n{id}");
            home.zone = "eu".to_owned();
            home.group = id;
            home.voters_outside = u64::from(id == 29);
            home.critical_zones.extend((id < 3).then(|| "eu".to_owned()));
            homes.push(home);
            view.groups.push(GroupView {
                id,
                leader: (id != 30).then_some(1),
                preferred: 1,
                term: 1,
                committed: 0,
                applied: 0,
                last: 0,
                voters: Vec::new(),
                learners: Vec::new(),
                slots: Vec::new(),
                replicas: Vec::new(),
            });
        }
        let text = anstream::adapter::strip_str(&draw(&view, &[], &homes)).to_string();
        let first = "home n30: zone eu, group 30, unavailable\n\
            home n29: zone eu, group 29, led by node 1, moving, voters outside: 1\n\
            home n1: zone eu, group 1, led by node 1\n";
        assert!(text.starts_with(first), "{text}");
        assert!(text.contains("and 10 more homes, 0 of them unavailable"), "{text}");
        assert_eq!(draw_critical_zones(&homes), "losing zone eu stops homes n1 and n2\n");
    }
}
