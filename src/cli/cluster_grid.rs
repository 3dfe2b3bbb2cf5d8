//! The view of a cluster for terminals: a row for each node, a column for each group.
//!
//! Promises: the output fits the given width. Many groups wrap into blocks; more groups than fit
//! into a few blocks become one line of counts per node. A group without a leader, or without a
//! majority that answers, is always listed.

use std::collections::BTreeSet;

use anstyle::{AnsiColor, Style};

use super::print::styled;
use tetrarch_model::Slot;
use tetrarch_wire::{
    ClusterStatus, ClusterView, DrainView, GroupView, NodeView, ToleranceView, UpgradeView,
};

/// The most blocks of groups that fit on a screen; beyond it counts are clearer.
const BLOCKS_MAX: usize = 4;
/// The entries that a replica may lag before it is marked: as many as a short burst writes.
const LAG_MARKED: u64 = 1_000;
const NAME_WIDTH: usize = 9;

/// The symbol of a group's replica on a node.
fn mark(group: &GroupView, node: u64) -> char {
    let replica = group.replicas.iter().find(|replica| replica.node == node);
    let holds = group.voters.contains(&node) || group.learners.contains(&node);
    match replica {
        _ if group.leader == Some(node) => '●',
        Some(replica) if replica.role == "unknown" || replica.role == "stopped" => '×',
        Some(replica) if replica.lag.is_some_and(|lag| lag > LAG_MARKED) => '▿',
        _ if group.learners.contains(&node) => '○',
        Some(_) => '·',
        None if holds => '·',
        None => ' ',
    }
}

/// Returns the groups that people count: those with keys, without the system group.
pub(super) fn data_groups(view: &ClusterView) -> impl Iterator<Item = &GroupView> {
    view.groups.iter().filter(|group| group.id != 0)
}

/// Returns how many of these groups a node leads.
pub(super) fn groups_led(view: &ClusterView, node: u64) -> usize {
    data_groups(view).filter(|group| group.leader == Some(node)).count()
}

/// Returns "1 group" or "3 groups".
pub(super) fn count_of_groups(count: u64) -> String {
    format!("{count} group{}", if count == 1 { "" } else { "s" })
}

/// Counts the groups that `--groups` sets, and the homes apart.
fn shared_groups_and_homes(view: &ClusterView) -> String {
    let is_home = |group: &&GroupView| group.slots.iter().any(|[first, _]| *first >= Slot::COUNT);
    let homes = data_groups(view).filter(is_home).count();
    let groups = count_of_groups((data_groups(view).count() - homes) as u64);
    match homes {
        0 => groups,
        1 => format!("{groups} and 1 home"),
        _ => format!("{groups} and {homes} homes"),
    }
}

fn style(mark: char) -> Style {
    match mark {
        '●' => AnsiColor::Green.on_default(),
        '×' => AnsiColor::Red.on_default(),
        '▿' | '○' => AnsiColor::Yellow.on_default(),
        _ => Style::new(),
    }
}

/// Renders the cluster for a terminal of this width, with the URLs of the nodes in this scheme.
pub(super) fn draw(
    status: &ClusterStatus,
    tolerance: Option<&ToleranceView>,
    drained: &[DrainView],
    scheme: &str,
    width: usize,
) -> String {
    let view = &status.view;
    let mut out = String::new();
    let line = |out: &mut String, text: String| {
        out.push_str(text.trim_end());
        out.push('\n');
    };
    let cluster = view.cluster.as_deref().unwrap_or("none yet");
    line(&mut out, format!("cluster {cluster}, epoch {}{}", view.epoch, moving(status)));
    let reason = match &status.placement {
        Some(placement) => placement.waits_for.clone(),
        None => needs_moves(view).then(|| "the leader of group 0 does not respond".to_owned()),
    };
    if let Some(upgrade) = &status.upgrade {
        line(&mut out, styled(AnsiColor::Yellow.on_default(), pending(upgrade)));
    }
    if let Some(reason) = reason {
        line(&mut out, styled(AnsiColor::Yellow.on_default(), format!("waiting: {reason}")));
    }
    for node in &view.nodes {
        let is_drained = drained.iter().any(|drain| drain.node == node.id);
        line(&mut out, node_line(node, status, is_drained, scheme));
    }
    let columns = width.saturating_sub(NAME_WIDTH).max(20);
    let wide = view.groups.len() <= columns / 3;
    let per_block = if wide { columns / 3 } else { columns };
    if view.groups.len() > per_block * BLOCKS_MAX {
        out.push_str("\ntoo many groups for this width; counts per node:\n");
        for node in &view.nodes {
            line(&mut out, counts(view, node));
        }
    } else {
        for block in view.groups.chunks(per_block.max(1)) {
            out.push('\n');
            line(&mut out, heading(block, wide));
            for node in view.nodes.iter().filter(|node| node.state != "removed") {
                let mut row = format!("{:<NAME_WIDTH$}", format!("node {}", node.id));
                for group in block {
                    let mark = mark(group, node.id);
                    let cell = styled(style(mark), mark);
                    row.push_str(&cell);
                    row.push_str(if wide { "  " } else { "" });
                }
                line(&mut out, row);
            }
        }
        out.push_str("\n● leader  · follower  ○ learner  ▿ lagging  × down\n");
    }
    if !view.groups.is_empty() {
        line(&mut out, format!("{}, plus the system group (0)", shared_groups_and_homes(view)));
    }
    let headless: Vec<_> =
        view.groups.iter().filter(|g| g.leader.is_none()).map(|g| g.id.to_string()).collect();
    if !headless.is_empty() {
        line(&mut out, format!("without a known leader: {}", headless.join(", ")));
    }
    if let Some(text) = stuck(view, tolerance) {
        line(&mut out, styled(AnsiColor::Red.on_default(), text));
    }
    out
}

/// Returns what an upgrade waits for that is not finalized, and what to do.
fn pending(upgrade: &UpgradeView) -> String {
    let state = "the upgrade is not finalized";
    if let Some(reason) = &upgrade.waits_for {
        return format!("{state}: {reason}");
    }
    let command = "`tetrarch cluster finalize` does it, and no node can go back then";
    match (&upgrade.held_back_by[..], upgrade.seconds_left) {
        ([], Some(left)) => {
            format!("{state}; {command}; it happens automatically in {}", uptime(left * 1000))
        }
        ([], None) => format!("{state}; {command}"),
        (nodes, _) => {
            let nodes: Vec<String> = nodes.iter().map(u64::to_string).collect();
            format!("{state}; {command}; held back by the settings of node {}", nodes.join(", "))
        }
    }
}

/// What is left to move, and about how long it takes.
fn moving(status: &ClusterStatus) -> String {
    let Some(placement) = status.placement.as_ref().filter(|placement| placement.changes_left > 0)
    else {
        return match status.view.moves_left {
            0 => String::new(),
            left => format!(", {left} replicas left to move"),
        };
    };
    let replicas = if placement.changes_left == 1 { "replica" } else { "replicas" };
    let mib = placement.bytes_left >> 20;
    let size = if mib > 0 { format!(" ({mib} MiB)") } else { String::new() };
    let time = placement
        .seconds_left
        .map_or_else(String::new, |s| format!(", about {}", uptime(s * 1000)));
    format!(", {} {replicas} left to change{size}{time}", placement.changes_left)
}

/// Returns whether a node waits for replicas to come or to go.
fn needs_moves(view: &ClusterView) -> bool {
    view.nodes.iter().any(|node| matches!(&*node.state, "joining" | "leaving" | "replaced"))
}

/// The groups without a majority, and the nodes that they need for one.
fn stuck(view: &ClusterView, tolerance: Option<&ToleranceView>) -> Option<String> {
    let without_majority = &tolerance?.groups_without_majority;
    let is_silent = |id: &u64| view.nodes.iter().any(|node| node.id == *id && !node.reachable);
    let (mut groups, mut missing) = (Vec::new(), BTreeSet::new());
    for group in &view.groups {
        let silent: Vec<u64> = group.voters.iter().copied().filter(is_silent).collect();
        if without_majority.contains(&group.id) && !silent.is_empty() {
            groups.push(group.id.to_string());
            missing.extend(silent);
        }
    }
    let nodes: Vec<_> = missing.iter().map(u64::to_string).collect();
    (!groups.is_empty()).then(|| {
        format!(
            "without a quorum: {}; their writes and linearizable reads fail until more of these nodes \
             respond: {}",
            groups.join(", "),
            nodes.join(", ")
        )
    })
}

fn heading(block: &[GroupView], wide: bool) -> String {
    if !wide {
        let first = block.first().map_or(0, |g| g.id);
        let last = block.last().map_or(0, |g| g.id);
        return format!("{:<NAME_WIDTH$}{first} to {last}", "groups");
    }
    let numbers = block.iter().map(|g| format!("{:<3}", g.id)).collect::<String>();
    format!("{:<NAME_WIDTH$}{numbers}", "group")
}

fn node_line(node: &NodeView, status: &ClusterStatus, is_drained: bool, scheme: &str) -> String {
    let mut described = status.placement.iter().flat_map(|placement| &placement.nodes);
    let placement = described.find(|placement| placement.id == node.id);
    let state = match (&node.replaced_by, node.reachable) {
        (Some(by), _) => format!("{} by {by}", node.state),
        (None, _) if node.state == "removed" => node.state.clone(),
        (None, false) => styled(AnsiColor::Red.on_default(), "unreachable"),
        (None, true) => node.state.clone(),
    };
    let uptime = node.uptime_ms.map_or_else(String::new, |ms| format!(", up {}", uptime(ms)));
    let version = node.version.as_ref().map_or_else(String::new, |v| format!(", {v}"));
    let zone = placement.filter(|placement| !placement.zone.is_empty());
    let zone = zone.map_or_else(String::new, |placement| format!(", {}", placement.zone));
    let is_reader = placement.is_some_and(|placement| placement.reader);
    let groups = || data_groups(&status.view);
    let role = if is_reader && node.replicas == 0 {
        let held = groups().filter(|group| group.learners.contains(&node.id)).count();
        format!("read replica, follows {held} of {}", groups().count())
    } else {
        let reader = if is_reader { "read replica, " } else { "" };
        let held = groups().filter(|group| group.voters.contains(&node.id)).count();
        let may_lead =
            |group: &GroupView| group.leader.is_none() && group.voters.contains(&node.id);
        if !node.reachable && groups().any(may_lead) {
            format!("{reader}leads unknown")
        } else {
            format!("{reader}leads {} of {held}", groups_led(&status.view, node.id))
        }
    };
    let drained = if is_drained { ", drained" } else { "" };
    let (id, address) = (node.id, &node.address);
    format!("node {id:<4} {scheme}://{address:<21} {state}{drained}{uptime}{version}{zone}, {role}")
}

pub(super) fn uptime(ms: u64) -> String {
    let seconds = ms / 1000;
    match (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60) {
        (0, 0, 0, s) => format!("{s} s"),
        (0, 0, m, s) => format!("{m} min {s} s"),
        (0, h, m, _) => format!("{h} h {m} min"),
        (d, h, _, _) => format!("{d} d {h} h"),
    }
}

fn counts(view: &ClusterView, node: &NodeView) -> String {
    let marks: Vec<char> = data_groups(view).map(|group| mark(group, node.id)).collect();
    let of = |kind: char| marks.iter().filter(|mark| **mark == kind).count();
    format!(
        "node {:<4} leads {:<5} follows {:<5} learns {:<5} lags {:<5} down {}",
        node.id,
        of('●'),
        of('·'),
        of('○'),
        of('▿'),
        of('×')
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_wire::ReplicaView;

    fn view(groups: u64) -> ClusterStatus {
        let node = |id| NodeView {
            id,
            address: format!("127.0.0.1:710{id}"),
            state: "active".to_owned(),
            replaced_by: None,
            reachable: id != 3,
            incarnation: String::new(),
            leads: groups / 2,
            replicas: groups,
            moves_left: 0,
            uptime_ms: Some(61_000),
            version: None,
        };
        let replica = |node, lag| ReplicaView {
            node,
            role: if node == 3 { "unknown" } else { "follower" }.to_owned(),
            term: None,
            applied: None,
            last: None,
            lag,
        };
        let group = |id: u64| GroupView {
            id,
            leader: (id != 4).then_some(1 + id % 2),
            preferred: 1,
            term: 1,
            committed: 0,
            applied: 0,
            last: 0,
            voters: vec![1, 2, 3],
            learners: Vec::new(),
            slots: Vec::new(),
            replicas: vec![replica(1, Some(5)), replica(2, Some(5_000)), replica(3, None)],
        };
        let view = ClusterView {
            nodes: (1..=3).map(node).collect(),
            groups: (0..groups).map(group).collect(),
            ..ClusterView::default()
        };
        ClusterStatus { view, ..ClusterStatus::default() }
    }

    fn plain(text: &str) -> String {
        let text = text.as_bytes();
        String::from_utf8(anstream::adapter::strip_bytes(text).into_vec()).unwrap()
    }

    #[test]
    fn grid_shows_leaders_lag_and_unreachable_nodes() {
        let text = plain(&draw(&view(5), Some(&ToleranceView::default()), &[], "http", 80));
        assert!(text.contains("group    0  1  2  3  4"), "{text}");
        assert!(text.contains("node 1   ●  ·  ●  ·  ·"), "{text}");
        assert!(text.contains("node 2   ▿  ●  ▿  ●  ▿"), "{text}");
        assert!(text.contains("node 3   ×  ×  ×  ×  ×"), "{text}");
        assert!(text.contains("without a known leader: 4"), "{text}");
        assert!(text.contains("up 1 min 1 s, leads 1 of 4"), "{text}");
        assert!(text.contains("\n4 groups, plus the system group (0)"), "{text}");
        assert!(!text.contains("quorum"), "two of three answer: {text}");
    }

    #[test]
    fn groups_without_majority_name_the_missing_nodes() {
        let mut view = view(3);
        view.view.nodes[1].reachable = false;
        let mut tolerance = ToleranceView::default();
        tolerance.groups_without_majority = vec![0, 2];
        let text = plain(&draw(&view, Some(&tolerance), &[], "http", 80));
        assert!(text.contains("without a quorum: 0, 2;"), "{text}");
        assert!(text.contains("nodes respond: 2, 3"), "{text}");
    }

    #[test]
    fn pending_upgrade_is_shown_with_its_next_step() {
        let mut status = view(3);
        let mut shows = |upgrade: UpgradeView, part: &str| {
            status.upgrade = Some(upgrade);
            let text = plain(&draw(&status, None, &[], "http", 80));
            assert!(text.contains("the upgrade is not finalized") && text.contains(part), "{text}");
        };
        let upgrade = UpgradeView { format: 6, next_format: 7, ..UpgradeView::default() };
        let waits_for = Some("node 2 runs an older release".to_owned());
        shows(UpgradeView { waits_for, ..upgrade.clone() }, "finalized: node 2 runs an older");
        shows(UpgradeView { held_back_by: vec![1, 3], ..upgrade.clone() }, "of node 1, 3");
        shows(UpgradeView { seconds_left: Some(7_260), ..upgrade }, "automatically in 2 h 1 min");
        status.upgrade = None;
        assert!(!plain(&draw(&status, None, &[], "http", 80)).contains("finalized"));
    }

    #[test]
    fn waiting_change_is_shown_whatever_the_nodes_do() {
        let waits_for = Some("group 1 has no majority".to_owned());
        let placement = Some(tetrarch_wire::PlacementView { waits_for, ..Default::default() });
        let text = plain(&draw(&ClusterStatus { placement, ..view(3) }, None, &[], "http", 80));
        assert!(text.contains("waiting: group 1 has no majority"), "{text}");
    }

    #[test]
    fn grid_wraps_or_counts_many_groups() {
        let text = plain(&draw(&view(200), None, &[], "http", 80));
        assert!(text.contains("groups   0 to 70") && text.contains("142 to 199"), "{text}");
        assert!(text.lines().all(|l| l.chars().count() <= 80), "{text}");
        let text = plain(&draw(&view(1000), None, &[], "http", 80));
        assert!(text.contains("node 1    leads 498"), "{text}");
    }
}
