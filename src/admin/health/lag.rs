//! Problems of replicas that lag: one for each node and cause.
//!
//! Promises: each voter that runs but does not count for the fault tolerance is named, here or by the problem of its
//! disk or its quarantine. A replica without a vote is named only if it is stuck, since every new one starts behind.

use std::collections::BTreeMap;
use std::time::Duration;

use super::groups::{Assessed, Assessment, Availability};
use super::text::{count_groups, size, time};
use super::{Problem, Severity};
use crate::cluster::ReplicaInfo;
use tetrarch_consensus::AwaitedCopy;
use tetrarch_consensus::fitness::LagCause;
use tetrarch_model::{GroupId, NodeId};

/// The causes that have one text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    NoSpace,
    Copy,
    Behind,
    Unconfirmed,
}

/// The replicas of one node that lag for one kind of cause.
#[derive(Debug, Default)]
struct Lagging {
    groups: Vec<GroupId>,
    has_voter: bool,
    is_stuck: bool,
    /// The bytes of the copies, as far as they are known.
    copy_bytes: u64,
    received_bytes: u64,
    available_bytes: u64,
    /// The most by which a replica is behind.
    entries: u64,
    behind_ms: u64,
}

pub(super) fn problems(groups: &Assessment<'_>) -> Vec<Problem> {
    let mut found: BTreeMap<(NodeId, Kind), Lagging> = BTreeMap::new();
    for group in groups.groups.iter().filter(|group| !group.is_deleted()) {
        for replica in &group.info.replicas {
            let Some(lag) = group.info.lag_of(replica.node) else { continue };
            let Some(kind) = kind_of(group, lag.cause) else { continue };
            let votes = group.info.voters.contains(&replica.node);
            if votes || lag.is_stuck {
                let lagging = found.entry((replica.node, kind)).or_default();
                lagging.has_voter |= votes;
                lagging.is_stuck |= lag.is_stuck;
                lagging.add(group.info.id, replica, lag.cause);
            }
        }
    }
    found.iter().map(|((node, kind), lagging)| lagging.problem(*node, *kind)).collect()
}

/// Returns `None` if another problem has the cause.
fn kind_of(group: &Assessed<'_>, cause: LagCause) -> Option<Kind> {
    match cause {
        LagCause::Copy(AwaitedCopy::NoSpace { .. }) => Some(Kind::NoSpace),
        LagCause::Copy(_) => Some(Kind::Copy),
        LagCause::Behind { .. } => Some(Kind::Behind),
        LagCause::Unconfirmed => {
            (group.availability == Availability::Served).then_some(Kind::Unconfirmed)
        }
        LagCause::Quarantined | LagCause::DiskFull | LagCause::DiskStalled => None,
    }
}

impl Lagging {
    fn add(&mut self, group: GroupId, replica: &ReplicaInfo, cause: LagCause) {
        self.groups.push(group);
        self.entries = self.entries.max(replica.lag.unwrap_or(0));
        match cause {
            LagCause::Copy(AwaitedCopy::NoSpace { needed, available }) => {
                self.copy_bytes = self.copy_bytes.saturating_add(needed);
                self.available_bytes = self.available_bytes.max(available);
            }
            LagCause::Copy(AwaitedCopy::Receiving { received, total }) => {
                self.copy_bytes = self.copy_bytes.saturating_add(total);
                self.received_bytes = self.received_bytes.saturating_add(received);
            }
            LagCause::Behind { ms } => self.behind_ms = self.behind_ms.max(ms),
            _ => {}
        }
    }

    fn problem(&self, node: NodeId, kind: Kind) -> Problem {
        let groups = count_groups(self.groups.iter().copied());
        let title = match kind {
            Kind::NoSpace => format!("Node {node} has no disk space for a copy of {groups}"),
            Kind::Copy => format!("Node {node} waits for a copy of {groups}"),
            Kind::Behind => format!("Node {node} lags behind in {groups}"),
            Kind::Unconfirmed => format!("Node {node} is not known to be up to date in {groups}"),
        };
        let consequence = match self.has_voter {
            true => "Until it has caught up, it cannot stand in for another node: do not stop one.",
            false => "It has no vote there, so writes do not depend on it.",
        };
        let command = match kind {
            Kind::NoSpace => format!("tetrarch cluster replace {node} --with NEW_NODE"),
            _ => "tetrarch cluster status --watch".to_owned(),
        };
        Problem {
            code: "replicas_lag",
            severity: if kind == Kind::Unconfirmed { Severity::Notice } else { Severity::Warning },
            subject: node.into(),
            title,
            since_ms: None,
            effect: format!(
                "{} {consequence} Its reads with `read=stale` are old, or need another node.",
                self.state(kind)
            ),
            remedy: self.remedy(kind).to_owned(),
            command: Some(command),
        }
    }

    /// Says how far the replicas are.
    fn state(&self, kind: Kind) -> String {
        let (copy, received) = (size(self.copy_bytes), size(self.received_bytes));
        match kind {
            Kind::NoSpace => format!("It needs {copy}, and has {}.", size(self.available_bytes)),
            Kind::Copy if self.received_bytes == 0 => "No transfer has begun.".to_owned(),
            Kind::Copy if self.copy_bytes == 0 => format!("It has received {received}."),
            Kind::Copy => format!("It has received {received} of {copy}."),
            Kind::Behind if self.behind_ms == 0 => {
                format!("It lacks up to {} entries.", self.entries)
            }
            Kind::Behind => {
                format!("It is up to {} behind.", time(Duration::from_millis(self.behind_ms)))
            }
            Kind::Unconfirmed => {
                "It has just opened these replicas, or hears of no leader.".to_owned()
            }
        }
    }

    const fn remedy(&self, kind: Kind) -> &'static str {
        match kind {
            Kind::NoSpace => {
                "Wait a minute: the copy is offered again, compacted and without its history. If it still does not fit, \
                 enlarge the disk or remove other files from it; no restart is needed. Or let a node with a larger disk \
                 join, and replace this one."
            }
            Kind::Unconfirmed => {
                "Nothing, if it has just started. Otherwise check its links to the other nodes."
            }
            Kind::Copy | Kind::Behind if self.is_stuck => {
                "It does not catch up. Check its load, its disk and its links, and look for errors in its log and in \
                 that of the leader. If its machine is too slow, replace the node."
            }
            Kind::Copy | Kind::Behind => {
                "Nothing, while it catches up. Otherwise check its load, its disk and its links."
            }
        }
    }
}
