//! Problems of homes, the namespaces with a group of their own in one zone: unavailable, outside their zone, or deleted
//! and not dropped.
//!
//! Promises: each problem is about one namespace, so that only its users see the name. None advises a recovery of the
//! cluster, which a lost home never needs, or a deletion before the copies that are left are saved.

use std::collections::BTreeSet;

use tetrarch_model::NodeId;
use tetrarch_placement::Home;
use tetrarch_runtime::CollectBTree;

use super::groups::{Assessed, Assessment, Availability, ELECTION_ADVICE, since, start_voters};
use super::text::{capitalized, nodes};
use super::{Facts, Problem, Severity, Subject};
use crate::cluster::{HomeInfo, ReplicaInfo};

pub(super) fn problems(facts: &Facts, groups: &Assessment<'_>) -> Vec<Problem> {
    let is_system_stopped = groups.is_system_stopped();
    let mut found = Vec::new();
    for group in &groups.groups {
        let Some(info) = group.home else { continue };
        found.extend(match (info.is_deleted, group.is_stopped()) {
            (false, true) => Some(unavailable(facts, info, group, is_system_stopped)),
            (false, false) => outside(facts, info, is_system_stopped),
            (true, true) => Some(deletion_waits(facts, &info.home, group)),
            (true, false) => None,
        });
    }
    found
}

pub(super) fn subject(home: &Home) -> Subject {
    Subject { group: Some(home.group), namespace: Some(home.name.clone()), ..Subject::default() }
}

fn silent_voters(facts: &Facts, group: &Assessed<'_>) -> BTreeSet<NodeId> {
    group.info.voters.iter().copied().filter(|node| !facts.runs(*node)).collect_btree()
}

fn unavailable(
    facts: &Facts,
    info: &HomeInfo,
    group: &Assessed<'_>,
    is_system_stopped: bool,
) -> Problem {
    let home = &info.home;
    let Home { name, zone, .. } = home;
    let title = if info.voters_outside.is_empty() {
        format!("Namespace {name} in zone {zone} is unavailable")
    } else {
        format!("Namespace {name} is unavailable, and has not arrived in zone {zone}")
    };
    let lacks = if group.availability == Availability::NoLeader { "leader" } else { "majority" };
    let (start, silent) = (start_voters(facts, &[group]), silent_voters(facts, group));
    let remedy = if group.availability == Availability::NoLeader {
        ELECTION_ADVICE.to_owned()
    } else if is_system_stopped {
        // Nothing can be deleted or removed from here, and the home may be well.
        format!(
            "{start} again, or restore the network. Node {} may be the one that is cut off: ask a node in zone {zone}.",
            facts.view.answered_by
        )
    } else if silent.is_empty() {
        format!("{start} again: see the other problems of its nodes.")
    } else {
        format!(
            "{start} again, or restore the network. Only if their disks are destroyed: {}run `tetrarch ns delete \
             {name}`, after the same steps for each other home that is unavailable with them; then \
             `tetrarch cluster remove NODE --drop-writes` for {}; then \
             `tetrarch backup restore --ns {name} --home ZONE LOCATION`. Writes since that backup are lost.",
            save_first(name, group),
            nodes(silent)
        )
    };
    Problem {
        code: "home_unavailable",
        severity: Severity::Critical,
        subject: subject(home),
        title,
        since_ms: since(facts, &[group]),
        effect: format!(
            "Its group {} has no {lacks}, so its keys, leases and locks can be neither read nor written, except with \
             `read=stale` where a copy runs. A zone that is only cut off goes on serving its own clients. No other \
             namespace depends on this group.",
            home.group
        ),
        remedy,
        command: None,
    }
}

/// Returns the step that saves the copies of a home on the nodes that answer; empty if they have none.
fn save_first(name: &str, group: &Assessed<'_>) -> String {
    let has_rows = |replica: &&ReplicaInfo| {
        let lag = group.info.lag_of(replica.node);
        replica.status.is_some() && !lag.is_some_and(|lag| lag.cause.lacks_rows())
    };
    let holders = group.info.replicas.iter().filter(has_rows).map(|replica| replica.node);
    let holders: BTreeSet<NodeId> = holders.collect_btree();
    if holders.is_empty() {
        return String::new();
    }
    format!(
        "first save the copy on {}, which the deletion erases, with `tetrarch kv export --ns {name} --stale`, for \
         `tetrarch kv import` after the restore; then ",
        nodes(holders)
    )
}

/// Returns the problem that voters are in other zones, unless they are on their way.
fn outside(facts: &Facts, info: &HomeInfo, is_system_stopped: bool) -> Option<Problem> {
    info.voters_outside.first()?;
    let Home { name, zone, group, .. } = &info.home;
    let mut waits = facts.view.placement.iter().flat_map(|placement| &placement.waits);
    let reason = match waits.find(|wait| wait.holds_up(*group)) {
        Some(wait) => capitalized(&wait.text),
        None if is_system_stopped => {
            "Restore the system group, without which nothing moves".to_owned()
        }
        None => return None,
    };
    Some(Problem {
        code: "home_outside_zone",
        severity: Severity::Warning,
        subject: subject(&info.home),
        title: format!("Namespace {name} has voters outside its home zone {zone}"),
        since_ms: None,
        effect: format!(
            "It is served, but has voters on {}. Its requests may wait for another zone, and fail while {zone} is \
             cut off.",
            nodes(info.voters_outside.iter().copied())
        ),
        remedy: format!("{reason}. The voters then move automatically. Or choose another home."),
        command: Some(format!("tetrarch ns set {name} --home ZONE")),
    })
}

/// Returns the problem of a deleted home that cannot confirm its deletion.
fn deletion_waits(facts: &Facts, home: &Home, group: &Assessed<'_>) -> Problem {
    let Home { name, zone, .. } = home;
    let silent = silent_voters(facts, group);
    let command = silent.first().map(|_| "tetrarch cluster remove NODE --drop-writes".to_owned());
    let remedy = match silent.is_empty() {
        true => ELECTION_ADVICE.to_owned(),
        false => format!(
            "{} again, or restore the network. If they are lost for good, remove {}.",
            start_voters(facts, &[group]),
            nodes(silent)
        ),
    };
    Problem {
        code: "home_deletion_waits",
        severity: Severity::Warning,
        subject: subject(home),
        title: format!("The deletion of namespace {name} waits for zone {zone}"),
        since_ms: None,
        effect: format!(
            "Its group {} has not confirmed the deletion, and may still serve the namespace in that zone. Until then \
             no namespace can get this name.",
            home.group
        ),
        remedy,
        command,
    }
}
