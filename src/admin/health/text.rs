//! Words for numbers in the texts of problems.

use std::time::Duration;

use super::Facts;
use tetrarch_model::{GroupId, NodeId, Slot};

/// Returns `node 1`, or `nodes 1 and 3`.
pub(super) use tetrarch_service::majority::names;

/// Returns `1 node`, or `2 nodes`.
pub(super) fn count(number: usize, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}

/// Counts groups as `--groups` does, with the system group apart: `3 groups and the system group`.
pub(super) fn count_groups(groups: impl IntoIterator<Item = GroupId>) -> String {
    let (system, data): (Vec<_>, _) = groups.into_iter().partition(|id| *id == GroupId::SYSTEM);
    match (data.len(), system.is_empty()) {
        (number, true) => count(number, "group"),
        (0, false) => "the system group".to_owned(),
        (number, false) => format!("{} and the system group", count(number, "group")),
    }
}

/// Returns a name at the beginning of a sentence.
pub(super) fn capitalized(text: &str) -> String {
    let mut rest = text.chars();
    rest.next().map_or_else(String::new, |first| first.to_uppercase().chain(rest).collect())
}

/// Says which keys are not served if this many shared slots are not. Eventual namespaces and homes need none of them.
pub(super) fn unserved_keys(slots: u64, facts: &Facts) -> String {
    let has_homes = facts.view.homes.iter().any(|home| !home.is_deleted);
    let of = match (facts.has_eventual(), has_homes) {
        (false, false) => "",
        (true, false) => " of linearizable namespaces",
        (false, true) => " of namespaces without a home",
        (true, true) => " of linearizable namespaces without a home",
    };
    match slots * 100 / u64::from(Slot::COUNT) {
        100 => format!("No key{of} can be read or written."),
        0 => format!("Less than 1 % of the keys{of} can be neither read nor written."),
        percent => format!("About {percent} % of the keys{of} can be neither read nor written."),
    }
}

/// Returns a size such as `3.5 GiB`.
pub(super) fn size(bytes: u64) -> String {
    let units = [("GiB", 1u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units.into_iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{}.{} {name}", bytes / unit, bytes % unit * 10 / unit),
        None => format!("{bytes} bytes"),
    }
}

/// Returns a time such as `3 days`.
pub(crate) fn time(time: Duration) -> String {
    let seconds = usize::try_from(time.as_secs()).unwrap_or(usize::MAX);
    let units = [("day", 86_400), ("hour", 3_600), ("minute", 60)];
    match units.into_iter().find(|(_, unit)| seconds >= 2 * unit) {
        Some((name, unit)) => count(seconds / unit, name),
        None => count(seconds, "second"),
    }
}

/// Returns the nodes as words, for a list that may be empty.
pub(super) fn nodes(nodes: impl IntoIterator<Item = NodeId>) -> String {
    let nodes: Vec<NodeId> = nodes.into_iter().collect();
    names(&nodes.iter().collect::<Vec<_>>())
}
