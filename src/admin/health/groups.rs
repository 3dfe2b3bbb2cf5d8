//! Problems of groups: no majority, no leader, replicas that move. A stopped home is a problem of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::text::{capitalized, count, count_groups, names, nodes, size, time, unserved_keys};
use super::{Facts, Problem, Severity, Subject, homes};
use crate::cluster::{GroupInfo, HomeInfo};
use crate::limits::HEALTH_ELECTION_MAX;
use tetrarch_consensus::Role;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::weakest_voters;
use tetrarch_runtime::CollectBTree;

/// What to do about a group that has a majority, and no leader.
pub(super) const ELECTION_ADVICE: &str = "Enough nodes run, so an election should end this within seconds. If it does \
    not, check the logs of the nodes for errors, and the network between them.";

/// Whether a group serves its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Availability {
    /// It has a leader.
    Served,
    /// It has lost its leader a moment ago, and elects another one.
    Electing,
    /// Enough voters run, but none leads.
    NoLeader,
    /// Too few voters run.
    NoMajority,
}

/// A group, and what its voters allow.
#[derive(Debug)]
pub(super) struct Assessed<'a> {
    pub(super) info: &'a GroupInfo,
    /// The home to which it belongs.
    pub(super) home: Option<&'a HomeInfo>,
    pub(super) availability: Availability,
    /// The voters; during a joint membership change the set that is nearer to the loss of its majority.
    pub(super) voters: &'a BTreeSet<NodeId>,
    /// Those of them that run.
    pub(super) running: usize,
    /// How long it has had no leader, if this is known.
    leaderless_ms: Option<u64>,
    /// How long its leader has completed none of its waiting writes, if that is too long.
    stalled_ms: Option<u64>,
}

impl Assessed<'_> {
    /// Returns whether it serves no requests, and will not do so by itself.
    pub(super) fn is_stopped(&self) -> bool {
        matches!(self.availability, Availability::NoLeader | Availability::NoMajority)
    }

    /// Returns whether it belongs to a deleted home, which no client misses.
    pub(super) fn is_deleted(&self) -> bool {
        self.home.is_some_and(|home| home.is_deleted)
    }

    /// Returns the number of voters that must run.
    pub(super) fn needed(&self) -> usize {
        self.voters.len() / 2 + 1
    }
}

/// All groups, assessed.
#[derive(Debug)]
pub(super) struct Assessment<'a> {
    pub(super) groups: Vec<Assessed<'a>>,
}

impl<'a> Assessment<'a> {
    pub(super) fn of(facts: &'a Facts) -> Self {
        let ages = ages(facts);
        let running = facts.running();
        let assess = |info: &'a GroupInfo| {
            let is_running = |node: NodeId| {
                let stopped = |status| status == Some(Role::Stopped);
                running.contains(&node)
                    && !stopped(role(info, node))
                    && !facts.is_quarantined(node, info.id)
                    && !info.lag_of(node).is_some_and(|lag| lag.cause.lacks_rows())
            };
            let (voters, count) = weakest_voters(&info.voter_sets, is_running);
            let confirmation = confirmation(info, &ages);
            let availability = if count * 2 <= voters.len() {
                Availability::NoMajority
            } else if is_led(info, &running) {
                Availability::Served
            } else if is_leaderless(facts, info, confirmation) {
                Availability::NoLeader
            } else {
                Availability::Electing
            };
            let leaderless_ms = match (availability, confirmation) {
                (Availability::NoMajority, _) => majority_lost_ms(facts, voters, count),
                (_, Confirmation::Old(age)) => Some(age),
                (_, Confirmation::Recent | Confirmation::Never) => None,
            };
            let home = facts.view.home_of_group(info.id);
            let stalled_ms =
                stalled_ms(facts, info).filter(|_| availability == Availability::Served);
            Assessed { info, home, availability, voters, running: count, leaderless_ms, stalled_ms }
        };
        Self { groups: facts.view.groups.iter().map(assess).collect() }
    }

    /// Returns the system group and the shared groups that have an availability.
    pub(super) fn with(&self, availability: Availability) -> Vec<&Assessed<'a>> {
        let common = self.groups.iter().filter(|group| group.home.is_none());
        common.filter(|group| group.availability == availability).collect()
    }

    /// Returns whether the system group is stopped, without which the cluster cannot be changed.
    pub(super) fn is_system_stopped(&self) -> bool {
        self.groups.iter().any(|group| group.info.id == GroupId::SYSTEM && group.is_stopped())
    }

    /// Says which keys are not served. It names no namespace.
    pub(super) fn describe_unserved(&self, facts: &Facts) -> String {
        let stopped = self.groups.iter().filter(|group| group.is_stopped() && !group.is_deleted());
        let (homes, common): (Vec<_>, Vec<_>) = stopped.partition(|group| group.home.is_some());
        let has_stall =
            self.groups.iter().any(|group| group.stalled_ms.is_some() && !group.is_deleted());
        let keys = match slots(common.into_iter()) {
            0 if has_stall => "Some writes time out or are refused.".to_owned(),
            0 if homes.is_empty() => "All keys can be read and written.".to_owned(),
            0 => "All other keys can be read and written.".to_owned(),
            slots => unserved_keys(slots, facts),
        };
        if homes.is_empty() {
            return keys;
        }
        let is = if homes.len() == 1 { "is" } else { "are" };
        format!("{} {is} unavailable. {keys}", count(homes.len(), "home"))
    }
}

/// Returns for how long the leader of a group has completed no writes, if it reports that.
fn stalled_ms(facts: &Facts, info: &GroupInfo) -> Option<u64> {
    let report = facts.reports.get(&info.leader?)?;
    let (_, age_ms) = report.stalled_groups.iter().find(|(id, _)| *id == info.id)?;
    Some(*age_ms)
}

/// Returns how long ago a group lost its majority: with the loss of the voter that left too few.
fn majority_lost_ms(facts: &Facts, voters: &BTreeSet<NodeId>, running: usize) -> Option<u64> {
    let silent = voters.iter().filter(|node| !facts.runs(**node));
    let mut ages: Vec<Option<u64>> = silent.map(|node| facts.silent_ms(*node)).collect();
    // A loss of unknown age is the oldest one.
    ages.sort_unstable_by_key(|age| age.unwrap_or(u64::MAX));
    let too_few = (voters.len() / 2 + 1).checked_sub(running + 1)?;
    ages.get(too_few).copied().flatten()
}

fn role(info: &GroupInfo, node: NodeId) -> Option<Role> {
    let replica = info.replicas.iter().find(|replica| replica.node == node);
    replica.and_then(|replica| replica.status.as_ref()).map(|status| status.role)
}

/// Returns whether a running node leads the group, by its own report or, if it does not answer here,
/// by that of others.
fn is_led(info: &GroupInfo, running: &BTreeSet<NodeId>) -> bool {
    info.leader.is_some_and(|leader| {
        running.contains(&leader) && matches!(role(info, leader), None | Some(Role::Leader))
    })
}

/// What the replicas of a group know of its last leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Confirmation {
    /// A majority has confirmed one a moment ago.
    Recent,
    /// The last confirmation is this many milliseconds old.
    Old(u64),
    /// There was none since the start of the nodes.
    Never,
}

/// For each node that reports it: how old the last confirmation of the leader of a group is.
type Ages = BTreeMap<NodeId, BTreeMap<GroupId, Option<u64>>>;

fn ages(facts: &Facts) -> Ages {
    let of_node = |(node, report): (&NodeId, &super::HealthReport)| {
        (*node, report.unconfirmed.iter().copied().collect_btree())
    };
    facts.reports.iter().map(of_node).collect_btree()
}

/// Returns the newest confirmation of a leader that a replica of the group knows.
fn confirmation(info: &GroupInfo, ages: &Ages) -> Confirmation {
    let mut newest = Confirmation::Never;
    for replica in info.replicas.iter().filter(|replica| replica.status.is_some()) {
        let Some(of_node) = ages.get(&replica.node) else { continue };
        match (of_node.get(&info.id), newest) {
            (None, _) => return Confirmation::Recent,
            (Some(Some(age)), Confirmation::Old(least)) => {
                newest = Confirmation::Old(least.min(*age));
            }
            (Some(Some(age)), _) => newest = Confirmation::Old(*age),
            (Some(None), _) => {}
        }
    }
    newest
}

/// Returns whether a group without a leader has had none for longer than an election takes.
fn is_leaderless(facts: &Facts, info: &GroupInfo, confirmation: Confirmation) -> bool {
    let max = ms(HEALTH_ELECTION_MAX);
    match confirmation {
        Confirmation::Recent => false,
        Confirmation::Old(age) => age > max,
        Confirmation::Never => {
            let voters = facts.view.nodes.iter().filter(|node| info.voters.contains(&node.id));
            let uptimes =
                voters.filter_map(|node| node.answered.as_ref()).map(|(uptime, _)| *uptime);
            uptimes.min().is_some_and(|uptime| uptime > max)
        }
    }
}

fn ms(time: Duration) -> u64 {
    tetrarch_runtime::clock::ms(time)
}

/// Returns the number of slots that these groups own.
pub(super) fn slots<'a, 'b: 'a>(groups: impl Iterator<Item = &'a Assessed<'b>>) -> u64 {
    let ranges = groups.flat_map(|group| &group.info.slots);
    ranges.map(|range| u64::from(range.last.get() - range.first.get()) + 1).sum()
}

pub(super) fn problems(facts: &Facts, groups: &Assessment<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    found.extend(no_majority(facts, &groups.with(Availability::NoMajority)));
    found.extend(no_leader(facts, &groups.with(Availability::NoLeader)));
    found.extend(stalled(facts, &groups.with(Availability::Served)));
    for group in groups.groups.iter().filter(|group| group.availability == Availability::Served) {
        let Some(HomeInfo { home, is_deleted: false, .. }) = group.home else { continue };
        found.extend(stalled(facts, &[group]).map(|problem| Problem {
            subject: homes::subject(home),
            title: format!("Namespace {} in zone {} completes no writes", home.name, home.zone),
            ..problem
        }));
    }
    found.extend(super::lag::problems(groups));
    found.extend(copying(facts));
    found
}

/// Says which voters have to run, so that these groups have a majority.
pub(super) fn start_voters(facts: &Facts, groups: &[&Assessed<'_>]) -> String {
    let voters = groups.iter().flat_map(|group| group.voters);
    let silent: BTreeSet<&NodeId> = voters.filter(|node| !facts.runs(**node)).collect_btree();
    let silent: Vec<&NodeId> = silent.into_iter().collect();
    let missing = groups.iter().map(|group| group.needed().saturating_sub(group.running)).max();
    let missing = missing.unwrap_or(0);
    if silent.is_empty() {
        "Make enough replicas serve".to_owned()
    } else if missing < silent.len() {
        format!("Start {missing} of the {}", names(&silent))
    } else {
        format!("Start {}", names(&silent))
    }
}

fn no_majority(facts: &Facts, groups: &[&Assessed<'_>]) -> Option<Problem> {
    groups.first()?;
    let start = start_voters(facts, groups);
    Some(Problem {
        code: "no_majority",
        severity: Severity::Critical,
        subject: subject(groups),
        title: title(groups, "no majority"),
        since_ms: since(facts, groups),
        effect: effect(facts, groups),
        remedy: format!(
            "{start} again, or restore the network between the nodes. If their disks are permanently lost or refused, create a \
             new cluster from what is left: `tetrarch recover`."
        ),
        command: None,
    })
}

fn no_leader(facts: &Facts, groups: &[&Assessed<'_>]) -> Option<Problem> {
    groups.first()?;
    Some(Problem {
        code: "no_leader",
        severity: Severity::Critical,
        subject: subject(groups),
        title: title(groups, "no leader"),
        since_ms: since(facts, groups),
        effect: effect(facts, groups),
        remedy: ELECTION_ADVICE.to_owned(),
        command: None,
    })
}

/// Returns the problem of the groups whose leaders report that they complete no writes.
fn stalled(facts: &Facts, led: &[&Assessed<'_>]) -> Option<Problem> {
    let age_ms = led.iter().filter_map(|group| group.stalled_ms).max()?;
    let groups: Vec<_> = led.iter().copied().filter(|group| group.stalled_ms.is_some()).collect();
    let voters: BTreeSet<NodeId> =
        groups.iter().flat_map(|group| group.voters).copied().collect_btree();
    Some(Problem {
        code: "writes_stalled",
        severity: Severity::Critical,
        subject: subject(&groups),
        title: title(&groups, "stopped completing writes"),
        since_ms: Some(facts.at(age_ms)),
        effect: "Writes time out or are refused, and leases are not renewed. Reads may still work."
            .to_owned(),
        remedy: format!(
            "No majority of the replicas stores new entries. Check the disks of {}, and the links between them.",
            nodes(voters)
        ),
        command: None,
    })
}

/// Returns the group, if there is only one.
fn subject(groups: &[&Assessed<'_>]) -> Subject {
    let group = match groups {
        [one] => Some(one.info.id),
        _ => None,
    };
    Subject { group, ..Subject::default() }
}

fn title(groups: &[&Assessed<'_>], lacks: &str) -> String {
    match groups {
        [one] => format!("Group {} has {lacks}", one.info.id),
        _ => format!("{} have {lacks}", count_groups(groups.iter().map(|group| group.info.id))),
    }
}

/// Returns when the first of these groups lost its leader.
pub(super) fn since(facts: &Facts, groups: &[&Assessed<'_>]) -> Option<u64> {
    groups.iter().filter_map(|group| group.leaderless_ms).max().map(|age| facts.at(age))
}

fn effect(facts: &Facts, groups: &[&Assessed<'_>]) -> String {
    let slots = slots(groups.iter().copied());
    let mut effect = Vec::new();
    if slots > 0 {
        let unserved = unserved_keys(slots, facts);
        effect.push(format!("{unserved} Reads with `read=stale` work where a copy runs."));
    }
    if groups.iter().any(|group| group.info.id == GroupId::SYSTEM) {
        effect.push("Namespaces, users, nodes and settings cannot be changed.".to_owned());
    }
    effect.join(" ")
}

fn copying(facts: &Facts) -> Option<Problem> {
    let placement = facts.view.placement.as_ref()?;
    let changes = usize::try_from(placement.left.changes).unwrap_or(usize::MAX);
    // Changes that wait are problems of their own.
    if changes == 0 || !placement.waits.is_empty() {
        return None;
    }
    let to: BTreeSet<NodeId> =
        placement.changes.iter().filter_map(|(_, change, _)| change.add).collect_btree();
    let target = if to.is_empty() { String::new() } else { format!(", now to {}", nodes(to)) };
    let left = placement.time_left.map(|left| format!(" This takes about {} more.", time(left)));
    let waits = placement.waits_for.as_ref();
    Some(Problem {
        code: "replicas_move",
        severity: if waits.is_some() { Severity::Warning } else { Severity::Notice },
        subject: Subject::default(),
        title: match waits {
            Some(_) => format!("{} of replicas cannot begin", count(changes, "move")),
            None => "Replicas are being moved or copied".to_owned(),
        },
        since_ms: None,
        effect: format!(
            "All keys stay readable and writable. {} and {} are left{target}.{}",
            capitalized(&count(changes, "change")),
            size(placement.left.bytes),
            left.unwrap_or_default()
        ),
        remedy: waits.map_or_else(
            || "Nothing to do: the cluster does this automatically.".to_owned(),
            |reason| format!("The moves wait: {reason}."),
        ),
        command: Some("tetrarch cluster status --watch".to_owned()),
    })
}
