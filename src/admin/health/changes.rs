//! Problems of changes of the members that wait.

use tetrarch_placement::waits::{Wait, listed};

use super::text::capitalized;
use super::{Facts, Problem, Severity, Subject};
use crate::ChangeWait;

pub(super) fn problems(facts: &Facts) -> Vec<Problem> {
    let waits = facts.view.placement.iter().flat_map(|placement| &placement.waits);
    waits.filter(|wait| !is_move_of_homes(facts, wait)).map(waiting).collect()
}

/// Returns whether only the moves of homes wait, each of which is a problem of its own.
fn is_move_of_homes(facts: &Facts, wait: &ChangeWait) -> bool {
    let Wait::Groups { groups, leaving, are_retired: false, .. } = &wait.cause else {
        return false;
    };
    let mut homes = groups.iter().map(|group| facts.view.home_of_group(*group));
    leaving.is_empty() && homes.all(|home| home.is_some_and(|home| !home.voters_outside.is_empty()))
}

fn waiting(wait: &ChangeWait) -> Problem {
    let (node, group) = match &wait.cause {
        Wait::Groups { groups, leaving, .. } => (leaving.first().copied(), groups.first().copied()),
        Wait::Handover(node) | Wait::DropOrder(node) | Wait::Silence(node) => (Some(*node), None),
    };
    let (title, effect) = match (&wait.cause, node) {
        (Wait::Groups { groups, .. }, None) => (
            format!("The replicas of {} cannot change", listed("group", groups)),
            "The copies stay where they are. Other groups are not held up.",
        ),
        _ => (
            format!("The removal of {} waits", listed("node", node)),
            "The node stays a member, and accepts no writes of eventual namespaces.",
        ),
    };
    let (severity, other_way) = match (&wait.cause, node) {
        (Wait::Silence(_), _) => (Severity::Notice, None),
        (Wait::Groups { .. } | Wait::Handover(_), Some(node)) => (Severity::Warning, Some(node)),
        _ => (Severity::Warning, None),
    };
    let other_way = other_way
        .map(|node| format!(" To keep the node, run `tetrarch cluster cancel-removal {node}`."));
    Problem {
        code: "change_waits",
        severity,
        subject: Subject { node, group, ..Subject::default() },
        title,
        since_ms: None,
        effect: effect.to_owned(),
        remedy: format!("{}.{}", capitalized(&wait.text), other_way.unwrap_or_default()),
        command: Some("tetrarch cluster status --watch".to_owned()),
    }
}
