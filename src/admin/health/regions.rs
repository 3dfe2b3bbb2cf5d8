//! The problem of a region that is cut off or down: one for the region, in place of one for each node and group.
//!
//! A *region* is the first part of a node's zone. A node cannot tell a partition from a power failure, so the advice
//! says what to check.
//!
//! Promises: the problems that follow from the outage keep their codes, get the region as a part of their subject, and
//! advise nothing of their own. No advice removes a node or deletes a namespace.

use std::collections::BTreeSet;

use tetrarch_model::zone::region;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::waits::listed;
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::clock::ms;

use super::groups::{Assessed, Assessment, Availability, slots};
use super::text::{capitalized, count, nodes, unserved_keys};
use super::{Facts, Problem, Severity, Subject, forks, sick};
use crate::ClusterView;
use crate::cluster::{HomeInfo, NodeInfo};
use crate::limits::HEALTH_EVENTUAL_LAG;

/// The code of that problem.
pub const REGION_UNREACHABLE: &str = "region_unreachable";

/// Nodes beyond the border of a region, none of which is known to run.
struct Outage<'a> {
    region: &'a str,
    /// Whether the node that responds is in the region. The silent nodes are then those of all other regions.
    is_seen_from_inside: bool,
    silent: Vec<&'a NodeInfo>,
}

/// Puts the problem of each such region before the others, and marks those that follow from it.
pub(super) fn explain(facts: &Facts, groups: &Assessment<'_>, found: &mut Vec<Problem>) {
    let mut causes = Vec::new();
    for outage in outages(facts, groups) {
        let mut cause = outage.problem(facts, groups);
        for problem in found.iter_mut() {
            if outage.causes(facts, groups, problem) {
                problem.subject.region = Some(outage.region.to_owned());
                problem.remedy = format!("See the problem \"{}\".", cause.title);
                problem.command = None;
                cause.severity = cause.severity.min(problem.severity);
            }
        }
        causes.push(cause);
    }
    found.splice(..0, causes);
}

/// Says which homes the node that responds can use. It names only those that the user `knows`.
pub fn describe_homes(view: &ClusterView, knows: impl Fn(&str) -> bool) -> String {
    let led = view.groups.iter().filter(|group| group.leader.is_some());
    let led: BTreeSet<GroupId> = led.map(|group| group.id).collect_btree();
    let known = view.homes.iter().filter(|info| !info.is_deleted && knows(&info.home.name));
    let (served, others): (Vec<&HomeInfo>, Vec<&HomeInfo>) =
        known.partition(|info| led.contains(&info.home.group));
    let mut text = String::new();
    for (label, homes) in [("Served here", served), ("Not served here", others)] {
        if !homes.is_empty() {
            let names = listed("home", homes.iter().map(|info| &info.home.name));
            text.push_str(&format!(" {label}: {names}."));
        }
    }
    text
}

fn outages<'a>(facts: &'a Facts, groups: &Assessment<'_>) -> Vec<Outage<'a>> {
    let here = facts.present_nodes().find(|node| node.id == facts.view.answered_by);
    let own = here.map_or("", |node| region(&node.zone));
    let (inside, outside): (Vec<&NodeInfo>, Vec<&NodeInfo>) =
        facts.present_nodes().partition(|node| region(&node.zone) == own);
    // Of two regions, the one without the system group counts as cut off.
    let regions = facts.view.regions();
    let is_smaller_side = regions.len() > 2 || groups.is_system_stopped();
    if !own.is_empty() && inside.len() > 1 && is_smaller_side && is_outage(facts, &outside) {
        return vec![Outage { region: own, is_seen_from_inside: true, silent: outside }];
    }
    let mut found = Vec::new();
    for name in regions.into_keys() {
        let members = outside.iter().copied().filter(|node| region(&node.zone) == name);
        let silent: Vec<&NodeInfo> = members.collect();
        if is_outage(facts, &silent) {
            found.push(Outage { region: name, is_seen_from_inside: false, silent });
        }
    }
    found
}

/// Returns whether these are several nodes that are all silent for no known reason, and not all given up.
fn is_outage(facts: &Facts, members: &[&NodeInfo]) -> bool {
    let is_silent = |node: &&NodeInfo| {
        !facts.runs(node.id) && !sick::explains(facts, node.id) && !forks::explains(facts, node.id)
    };
    members.len() > 1
        && members.iter().all(is_silent)
        && members.iter().any(|node| !node.state.is_leaving())
}

impl Outage<'_> {
    fn ids(&self) -> BTreeSet<NodeId> {
        self.silent.iter().map(|node| node.id).collect_btree()
    }

    /// Returns whether a group has no majority without the silent nodes, whatever the others do.
    fn stops(&self, group: &Assessed<'_>) -> bool {
        let silent = self.silent.iter().filter(|node| group.voters.contains(&node.id));
        group.availability == Availability::NoMajority
            && group.voters.len().saturating_sub(silent.count()) < group.needed()
    }

    /// Returns when the last connection to a silent node was lost.
    fn since_ms(&self, facts: &Facts) -> Option<u64> {
        let ages = self.silent.iter().filter_map(|node| facts.silent_ms(node.id));
        ages.min().map(|age| facts.at(age))
    }

    /// Returns whether a problem ends with this outage.
    fn causes(&self, facts: &Facts, groups: &Assessment<'_>, problem: &Problem) -> bool {
        let stops_group = |id: Option<GroupId>| {
            groups.groups.iter().any(|group| Some(group.info.id) == id && self.stops(group))
        };
        match problem.code {
            // The problem of a node that leaves says how its removal goes on.
            "node_unreachable" => self
                .silent
                .iter()
                .any(|node| Some(node.id) == problem.subject.node && !node.state.is_leaving()),
            "home_unavailable" => stops_group(problem.subject.group),
            "no_majority" => {
                groups.with(Availability::NoMajority).into_iter().all(|group| self.stops(group))
            }
            // After a restart, the replicas outside homes take part only when the system group has accepted them.
            "node_starting" | "no_leader" => {
                facts.progress.is_some() && stops_group(Some(GroupId::SYSTEM))
            }
            "namespace_lags" => problem.since_ms.is_some_and(|lag_since_ms| {
                let outage_since_ms = self.since_ms(facts).unwrap_or(0);
                outage_since_ms <= lag_since_ms.saturating_add(ms(HEALTH_EVENTUAL_LAG))
            }),
            _ => false,
        }
    }

    fn problem(&self, facts: &Facts, groups: &Assessment<'_>) -> Problem {
        let name = self.region;
        let title = match self.is_seen_from_inside {
            true => format!("Region {name} reaches no other region"),
            false => format!("Region {name} does not answer"),
        };
        Problem {
            code: REGION_UNREACHABLE,
            severity: Severity::Warning,
            subject: Subject { region: Some(name.to_owned()), ..Subject::default() },
            title,
            since_ms: self.since_ms(facts),
            effect: self.effect(facts, groups),
            remedy: self.remedy(),
            command: None,
        }
    }

    fn effect(&self, facts: &Facts, groups: &Assessment<'_>) -> String {
        let cause = match self.is_seen_from_inside {
            true => "This region is cut off, or the others are down",
            false => "The region is cut off, or down",
        };
        let silent = capitalized(&nodes(self.ids()));
        let mut effect = vec![format!("{silent} do not answer. {cause}.")];
        let shared = groups.groups.iter().filter(|group| group.home.is_none());
        effect.push(match slots(shared.filter(|group| group.is_stopped())) {
            0 => "Namespaces without a home have a majority here.".to_owned(),
            slots => format!(
                "{} Reads with `read=stale` work where a copy runs.",
                unserved_keys(slots, facts)
            ),
        });
        if groups.is_system_stopped() {
            effect.push("Namespaces, users, nodes and settings cannot be changed here.".to_owned());
        }
        if facts.has_eventual() {
            effect.push("Eventual namespaces accept writes, and exchange them later.".to_owned());
        }
        let homes =
            groups.groups.iter().filter(|group| group.home.is_some() && !group.is_deleted());
        let away = homes.filter(|group| self.stops(group)).count();
        if away > 0 {
            effect.push(format!(
                "The silent nodes have the majority of {}, which they go on serving if they run.",
                count(away, "home")
            ));
        }
        effect.join(" ")
    }

    fn remedy(&self) -> String {
        let name = self.region;
        let address = self.silent.first().map_or("", |node| node.address.as_str());
        let (there, border) = match self.is_seen_from_inside {
            true => ("in another region", "the other regions"),
            false => ("in that region", "this region"),
        };
        format!(
            "From a machine {there}, request `/livez` of a node such as {address}. If it answers, repair the network \
             between {name} and {border}: links, routes, firewalls and DNS. If not, check the power and the machines, \
             and start the nodes. The cluster then heals by itself. Remove no node and delete no namespace meanwhile: \
             the silent nodes may have the only copy of their writes. If their disks are destroyed, see \"If a region \
             is lost for good\" in the guide on regions."
        )
    }
}
