//! What is wrong with the cluster, since when, what it affects, and what an operator does about it.
//!
//! ```text
//!   reports of all nodes ---> Facts ---> problems: groups, nodes, regions, machines, namespaces ---> Problem
//! ```
//!
//! Promises: [`problems`] is pure, so that each text can be traced to its cause, and tested. A problem
//! is reported with the time of the event that began it, or without a time. A command that is shown
//! exists.

mod backup_location;
mod changes;
mod clocks;
mod copies;
mod divergence;
mod drains;
mod forks;
mod groups;
mod homes;
mod lag;
mod last_backup;
mod links;
mod machines;
mod namespaces;
mod nodes;
mod other_clusters;
mod overload;
pub(crate) mod quotas;
mod regions;
mod report;
mod shared_limits;
pub(crate) mod sick;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod text;
mod zones;

use std::collections::{BTreeMap, BTreeSet};

use tetrarch_consensus::divergence::Finding;
use tetrarch_model::{GroupId, LastBackup, NamespaceId, NodeId};
use tetrarch_placement::{Layout, Mode};
use tetrarch_runtime::CollectBTree;
use tetrarch_service::eventual::EventualHealth;

use crate::ClusterView;
use crate::cluster::NodeInfo;
pub use crate::health::backup_location::BackupLocation;
pub use forks::RefusedPeer;
pub use machines::BACKUP_LATE;
pub use machines::{lack_space, schedule};
pub(crate) use namespaces::{eventual, listed_links};
pub use regions::{REGION_UNREACHABLE, describe_homes};
pub use report::{BackupReport, DescribeMachine, HealthReport, MachineReport};
pub(crate) use shared_limits::ReportedLimits;
pub use sick::Sickness;

/// How urgent a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Clients notice it, or data is in danger: act now.
    Critical,
    /// Clients do not notice it yet: act soon.
    Warning,
    /// Good to know.
    Notice,
}

impl Severity {
    /// Returns its name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Notice => "notice",
        }
    }
}

/// What a problem is about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// The node.
    pub node: Option<NodeId>,
    /// The group.
    pub group: Option<GroupId>,
    /// The namespace.
    pub namespace: Option<String>,
    /// The region whose outage the problem is, or follows from.
    pub region: Option<String>,
}

impl From<NodeId> for Subject {
    fn from(node: NodeId) -> Self {
        Self { node: Some(node), ..Self::default() }
    }
}

/// A problem of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Its kind, which programs can rely on.
    pub code: &'static str,
    /// How urgent it is.
    pub severity: Severity,
    /// What it is about.
    pub subject: Subject,
    /// What is wrong.
    pub title: String,
    /// When it began, in milliseconds since 1970, if this is known.
    pub since_ms: Option<u64>,
    /// What it affects.
    pub effect: String,
    /// What an operator does about it.
    pub remedy: String,
    /// A command for this; words in capitals are to be replaced.
    pub command: Option<String>,
}

/// What is known of a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceFacts {
    /// Its id.
    pub id: NamespaceId,
    /// Its name.
    pub name: String,
    /// Its mode.
    pub mode: Mode,
    /// Its layout.
    pub layout: Layout,
    /// The number of keys, if it is known.
    pub keys: Option<u64>,
    /// The bytes of keys and values, if they are known.
    pub bytes: Option<u64>,
    /// The bytes of its history that count for the quota.
    pub history_bytes: u64,
    /// The bytes of its overhead.
    pub overhead_bytes: u64,
    /// The bytes above which writes are refused.
    pub quota: Option<u64>,
    /// The id of the backup from which it is being restored.
    pub restored_from: Option<String>,
    /// The senders and receivers of its links, if its topology is a list of links.
    pub links: Option<Vec<(NodeId, NodeId)>>,
    /// If it is eventual: its state at the node that responds. Reports have only the namespaces that lag most.
    pub own_state: Option<EventualHealth>,
}

/// Everything from which problems follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The wall time at the node that responds, in milliseconds since 1970.
    pub now_ms: u64,
    /// Nodes and groups, with what moves.
    pub view: ClusterView,
    /// The number of replicas that each group should have.
    pub replicas: u64,
    /// The zone in which groups should be led.
    pub leader_zone: Option<String>,
    /// The reports of the nodes that answered.
    pub reports: BTreeMap<NodeId, HealthReport>,
    /// By how many milliseconds each clock is at least ahead of that of the node that responds.
    pub clock_offsets: BTreeMap<NodeId, i64>,
    /// The nodes that the one that responds holds sick.
    pub sick: BTreeMap<NodeId, Sickness>,
    /// The namespaces.
    pub namespaces: Vec<NamespaceFacts>,
    /// The ceilings.
    pub ceilings: Vec<crate::Ceiling>,
    /// What the node that responds still does before it takes part in the cluster.
    pub progress: Option<String>,
    /// The last backup that the cluster has recorded.
    pub last_backup: Option<LastBackup>,
    /// When a backup last found another history of this cluster in its location, unless a later one found none.
    pub backups_forked_ms: Option<u64>,
}

impl Facts {
    /// Returns the wall time of an event that was this long ago.
    fn at(&self, age_ms: u64) -> u64 {
        self.now_ms.saturating_sub(age_ms)
    }

    /// Returns whether a node answers the node that responds.
    fn answers(&self, node: NodeId) -> bool {
        self.view.nodes.iter().any(|known| known.id == node && known.answered.is_some())
    }

    /// Returns the nodes that answer and are connected to this one.
    fn connected_to(&self, node: NodeId) -> Vec<NodeId> {
        let others = self.reports.iter().filter(|(from, _)| **from != node);
        let connected = others.filter(|(_, report)| report.is_connected_to(node));
        connected.map(|(from, _)| *from).collect()
    }

    /// Returns whether a node runs, as far as any node knows.
    fn runs(&self, node: NodeId) -> bool {
        self.answers(node) || !self.connected_to(node).is_empty()
    }

    /// Returns whether a node has quarantined its replica of a group.
    fn is_quarantined(&self, node: NodeId, group: GroupId) -> bool {
        let finding = self.reports.get(&node).and_then(|report| report.findings.get(&group));
        finding.is_some_and(Finding::is_quarantine)
    }

    /// Returns the nodes that run.
    pub(crate) fn running(&self) -> BTreeSet<NodeId> {
        self.view.nodes.iter().map(|node| node.id).filter(|node| self.runs(*node)).collect_btree()
    }

    /// Returns how long a node has been without a connection from any other one; `None` if no node
    /// has had one since its start.
    fn silent_ms(&self, node: NodeId) -> Option<u64> {
        let lost = self.reports.values().flat_map(|report| &report.lost_nodes);
        lost.filter(|(lost, _)| *lost == node).filter_map(|(_, age)| *age).min()
    }

    /// Returns whether there are eventual namespaces.
    fn has_eventual(&self) -> bool {
        self.namespaces.iter().any(|namespace| namespace.mode == Mode::Eventual)
    }

    /// Returns the nodes that belong to the cluster.
    fn present_nodes(&self) -> impl Iterator<Item = &NodeInfo> {
        let is_removed = |node: &&NodeInfo| node.state == tetrarch_placement::NodeState::Removed;
        self.view.nodes.iter().filter(move |node| !is_removed(node))
    }
}

/// Returns all problems, the worst first.
pub fn problems(facts: &Facts) -> Vec<Problem> {
    let groups = groups::Assessment::of(facts);
    let mut found = divergence::problems(facts);
    found.extend(forks::problems(facts, &groups));
    found.extend(other_clusters::problems(facts));
    found.extend(groups::problems(facts, &groups));
    found.extend(homes::problems(facts, &groups));
    found.extend(nodes::problems(facts, &groups));
    found.extend(copies::problem(facts));
    found.extend(sick::problems(facts));
    found.extend(changes::problems(facts));
    found.extend(drains::problems(facts));
    found.extend(zones::problems(facts));
    found.extend(machines::problems(facts));
    found.extend(backup_location::problem(facts));
    found.extend(namespaces::problems(facts));
    found.extend(quotas::problems(facts));
    found.extend(overload::problems(facts));
    found.extend(shared_limits::problems(facts));
    regions::explain(facts, &groups, &mut found);
    // Stable: problems of equal severity stay in the order in which they are found.
    found.sort_by_key(|problem| problem.severity);
    found
}
