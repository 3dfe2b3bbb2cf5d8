//! Says in words what a change waits for, and what an operator does about it.

use std::collections::BTreeSet;
use std::fmt::{self, Display};

use super::{Obstacle, Wait};
use crate::limits::NODE_GONE_MS;
use tetrarch_model::{GroupId, NodeId};

/// Most items that a sentence names.
const LISTED_MAX: usize = 8;

/// Returns `node 1`, `nodes 1 and 3`, or the first items of a long list and the number of the others.
pub fn listed(noun: &str, items: impl IntoIterator<Item = impl Display>) -> String {
    let mut items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.len() > LISTED_MAX + 1 {
        let others = items.split_off(LISTED_MAX).len();
        items.push(format!("{others} more"));
    }
    match items.split_last() {
        Some((last, [])) => format!("{noun} {last}"),
        Some((last, others)) => format!("{noun}s {} and {last}", others.join(", ")),
        None => format!("no {noun}"),
    }
}

fn silent(nodes: &BTreeSet<NodeId>) -> String {
    match nodes.len() {
        1 => format!("{} does not answer: start it", listed("node", nodes)),
        _ => format!("{} do not answer: start them", listed("node", nodes)),
    }
}

impl Obstacle {
    /// Returns a sentence about these retired parents or deleted homes, with the remedy. A recovery is none: it would
    /// replace a cluster that serves all keys.
    fn describe_retired(&self, groups: &[GroupId]) -> String {
        let (Self::NoMajority(nodes) | Self::HomeDown(nodes)) = self else {
            return self.describe(groups);
        };
        let has = if groups.len() == 1 { "has" } else { "have" };
        format!("{} {has} no majority, since {}", listed("group", groups), silent(nodes))
    }

    /// Returns a sentence about these groups, with the remedy.
    pub(super) fn describe(&self, groups: &[GroupId]) -> String {
        let (has, needs) = if groups.len() == 1 { ("has", "needs") } else { ("have", "need") };
        let groups = listed("group", groups);
        match self {
            Self::NoMajority(nodes) => format!(
                "{groups} {has} no majority, since {}, or see `tetrarch recover` if the disks are \
                 lost",
                silent(nodes)
            ),
            Self::Silent(nodes) => {
                format!("{groups} {needs} a node for a copy, but {}, or add a node", silent(nodes))
            }
            Self::NoSpace(nodes) => format!(
                "{groups} {needs} a node for a copy, but the disk of {} is too full or in trouble: \
                 free space there, or add a node",
                listed("node", nodes)
            ),
            Self::HomeDown(nodes) => format!(
                "{groups} {has} no majority, since {}; if that region is lost for good, save any copies that are left \
                 with `tetrarch kv export --ns NAME --stale`, then delete the namespaces whose home it is, \
                 and remove its nodes with --drop-writes",
                silent(nodes)
            ),
            Self::NoNodeInZone(zone) => format!(
                "{groups} {needs} a node for a copy in the home zone {zone}, which has no other: add a node there, or \
                 move the home"
            ),
            Self::SilentInZone(zone, nodes) => format!(
                "{groups} {needs} a node for a copy, but {}, or add a node in the home zone {zone}",
                silent(nodes)
            ),
            Self::Reported(reason) => {
                format!("the change of {groups} does not end, since {reason}")
            }
            Self::NoNode => format!(
                "{groups} {needs} a node for a copy, but every node that stays has one: add a node"
            ),
        }
    }
}

impl Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Groups { groups, leaving, obstacle, are_retired } => {
                if !leaving.is_empty() {
                    write!(f, "{} cannot leave yet: ", listed("node", leaving))?;
                }
                f.write_str(&match are_retired {
                    true => obstacle.describe_retired(groups),
                    false => obstacle.describe(groups),
                })
            }
            Self::Handover(node) => {
                write!(f, "node {node} leaves when it has handed over its eventual writes")
            }
            Self::DropOrder(node) => write!(
                f,
                "node {node} does not answer, and may have eventual writes that no other node has: \
                 start it, or give them up with `tetrarch cluster remove {node} --drop-writes`"
            ),
            Self::Silence(node) => write!(
                f,
                "node {node} does not answer, and is removed after {} s of silence",
                NODE_GONE_MS / 1000
            ),
        }
    }
}
