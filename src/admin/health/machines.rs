//! Problems of disks, logs, certificates, tokens, open transactions and backups.

mod open;

use std::time::Duration;

use super::text::{size, time};
use super::{BackupReport, Facts, MachineReport, Problem, Severity, Subject};
use crate::limits::{
    HEALTH_CERTIFICATE, HEALTH_DISK_DATA_PERCENT, HEALTH_DISK_FREE_PERCENT, HEALTH_INTENT_AGE,
};
use tetrarch_model::NodeId;
use tetrarch_runtime::clock::ms;
use tetrarch_storage::log::DiskProblem;

pub(super) fn problems(facts: &Facts) -> Vec<Problem> {
    let mut found = Vec::new();
    for (node, report) in &facts.reports {
        let machine = &report.machine;
        found.extend(log(*node, machine));
        found.extend(disk_trouble(facts, *node, machine));
        let space = || disk_space(*node, machine).or_else(|| outgrown_disk(*node, machine));
        found.extend(inodes(*node, machine).or_else(space));
        found.extend(certificate(facts, *node, machine));
        found
            .extend(report.transactions.and_then(|open| old_intent(facts, *node, open.oldest_ms?)));
    }
    found.extend(full_disks(facts));
    found.extend(open::problem(facts));
    found.extend(token(facts));
    found.extend(backup(facts));
    found
}

fn log(node: NodeId, machine: &MachineReport) -> Option<Problem> {
    let reason = machine.log_failure.as_ref()?;
    Some(Problem {
        code: "log_failed",
        severity: Severity::Critical,
        subject: node.into(),
        title: format!("Node {node} cannot write its log"),
        since_ms: None,
        effect: format!("The node stops, and the others take over: {reason}."),
        remedy: "Check the disk of the node, and start the node again. If the disk is gone, replace the \
                 node."
            .to_owned(),
        command: None,
    })
}

fn disk_trouble(facts: &Facts, node: NodeId, machine: &MachineReport) -> Option<Problem> {
    let (reason, age) = machine.disk_trouble.as_ref()?;
    let problem = Problem {
        code: "disk_in_trouble",
        severity: Severity::Warning,
        subject: node.into(),
        title: format!("The disk of node {node} is in trouble"),
        since_ms: Some(facts.at(*age)),
        effect: format!(
            "Other nodes lead the groups of this node, if they can; otherwise writes to these groups \
             fail: {reason}. While this lasts, the node cannot stand in for another one."
        ),
        remedy:
            "Free disk space, or look for what keeps the disk busy. The node leads again when its disk has been \
                 healthy for 10 seconds."
                .to_owned(),
        command: None,
    };
    // A report has the problem only as a text.
    if *reason != DiskProblem::Exhausted.to_string() {
        return Some(problem);
    }
    Some(Problem {
        title: format!("The disk of node {node} is exhausted"),
        effect: format!(
            "The node falls behind, and its groups have one copy less: {reason}. Deletions of keys \
             do not reach it."
        ),
        remedy:
            "Remove other files from its disk or enlarge it; the node then catches up without a \
                 restart. Or let a new node join, and replace this one."
                .to_owned(),
        command: Some(format!("tetrarch cluster replace {node} --with NEW_NODE")),
        ..problem
    })
}

fn old_intent(facts: &Facts, node: NodeId, age: u64) -> Option<Problem> {
    (age >= ms(HEALTH_INTENT_AGE)).then(|| Problem {
        code: "transaction_open",
        severity: Severity::Warning,
        subject: node.into(),
        title: format!("A transaction keeps keys locked at node {node}"),
        since_ms: Some(facts.at(age)),
        effect: "Requests for its keys wait, and fail at their deadline. Backups have no common point in time.".to_owned(),
        remedy: "Restore the quorum of each group. The transaction ends as soon as all its groups have a leader.".to_owned(),
        command: None,
    })
}

fn inodes(node: NodeId, machine: &MachineReport) -> Option<Problem> {
    let (free, total) = machine.inodes?;
    is_nearly_full(free, total).then(|| Problem {
        code: "disk_nearly_full",
        severity: Severity::Warning,
        subject: node.into(),
        title: format!("The disk of node {node} is running out of inodes"),
        since_ms: None,
        effect: format!(
            "{free} of {total} inodes are left. Without any, the node cannot create files, and \
             refuses writes however many bytes are free."
        ),
        remedy:
            "Remove the small files of other programs (`du --inodes` finds them), or raise the \
                 quota. Deleting keys frees hardly any inodes. No restart is needed."
                .to_owned(),
        command: None,
    })
}

fn is_nearly_full(free: u64, total: u64) -> bool {
    u128::from(free) * 100 / u128::from(total.max(1)) < u128::from(HEALTH_DISK_FREE_PERCENT)
}

fn disk_space(node: NodeId, machine: &MachineReport) -> Option<Problem> {
    let (free, total) = machine.disk_free_bytes.zip(machine.disk_total_bytes)?;
    // The reserve counts as used.
    let available = machine.disk_usage.map_or(free, |usage| usage.available.min(free));
    if !is_nearly_full(available, total) {
        return None;
    }
    let used = machine.disk_usage.map(|usage| {
        let kinds = usage
            .files()
            .into_iter()
            .chain([("reserved", usage.reserved)])
            .filter(|(_, bytes)| *bytes > 0);
        let kinds: Vec<_> = kinds.map(|(kind, bytes)| format!("{kind} {}", size(bytes))).collect();
        format!(" ({})", kinds.join(", "))
    });
    Some(Problem {
        code: "disk_nearly_full",
        severity: Severity::Warning,
        subject: node.into(),
        title: format!("The disk of node {node} is nearly full"),
        since_ms: None,
        effect: format!(
            "{} of {} are left for writes{}. Then the node drops change history, and accepts only deletions and \
             lease renewals.",
            size(available),
            size(total),
            used.unwrap_or_default()
        ),
        remedy:
            "Delete keys or namespaces, shorten histories, or enlarge the disk or its quota. No restart is needed."
                .to_owned(),
        command: None,
    })
}

/// Returns the problem that a disk is smaller than the data of its node needs. The space of other programs counts as
/// missing, so the share of the disk that is free does not matter.
fn outgrown_disk(node: NodeId, machine: &MachineReport) -> Option<Problem> {
    let (needed, live) = machine.disk_needed_bytes().zip(machine.live_bytes)?;
    let usable = machine.disk_free_bytes?.saturating_add(machine.data_bytes?);
    (needed > usable).then(|| Problem {
        code: "disk_nearly_full",
        severity: Severity::Warning,
        subject: node.into(),
        title: format!("The data of node {node} is outgrowing its disk"),
        since_ms: None,
        effect: format!(
            "Its {} of live data need {} with compaction, history and log, and the node can use {}. With less, it \
             compacts more often, may have no space for a resharding, and at last drops history and refuses writes.",
            size(live),
            size(needed),
            size(usable)
        ),
        remedy: format!(
            "Enlarge the disk or its quota by at least {}, delete keys or namespaces, or shorten histories. No restart \
             is needed.",
            size(needed - usable)
        ),
        command: Some("tetrarch ns list".to_owned()),
    })
}

/// Returns whether full disks leave voters without a majority that has space. Each item says whether a voter is full,
/// and is `None` for a silent one.
pub fn lack_space(voters: impl Iterator<Item = Option<bool>> + Clone) -> bool {
    let count = |full| voters.clone().filter(|is_full| *is_full == Some(full)).count();
    count(true) > 0 && count(false) <= voters.count() / 2
}

impl MachineReport {
    /// Returns the disk space that the node needs by the sizing formula, with its present history and log.
    pub fn disk_needed_bytes(&self) -> Option<u64> {
        let (live, usage) = self.live_bytes.zip(self.disk_usage)?;
        let rows = live.saturating_mul(HEALTH_DISK_DATA_PERCENT) / 100;
        Some(rows.saturating_add(usage.history).saturating_add(usage.log))
    }

    /// Returns whether the disk has no space for writes.
    pub fn is_disk_full(&self) -> bool {
        self.disk_usage.is_some_and(|usage| usage.available == 0)
    }
}

/// Returns the problem that groups take no writes, since each of their majorities has a full disk.
fn full_disks(facts: &Facts) -> Option<Problem> {
    let is_silent =
        |node: &NodeId| facts.view.nodes.iter().any(|it| it.id == *node && it.answered.is_none());
    let is_full = |node: &NodeId| {
        let is_full = facts.reports.get(node).is_some_and(|report| report.machine.is_disk_full());
        (is_full || !is_silent(node)).then_some(is_full)
    };
    let groups = facts.view.groups.iter().filter(|group| !group.slots.is_empty());
    let is_blocked =
        groups.flat_map(|group| &group.voter_sets).any(|it| lack_space(it.iter().map(is_full)));
    is_blocked.then(|| Problem {
        code: "disks_full",
        severity: Severity::Critical,
        subject: Subject::default(),
        title: "Writes are refused, since disks are full".to_owned(),
        since_ms: None,
        effect:
            "Groups without a majority of nodes with free space accept only reads, deletions and lease renewals."
                .to_owned(),
        remedy:
            "Delete keys or namespaces, or enlarge the disks. If bytes are free, the file systems \
             lack inodes or have a quota. Writes resume automatically."
                .to_owned(),
        command: Some("tetrarch cluster status".to_owned()),
    })
}

fn certificate(facts: &Facts, node: NodeId, machine: &MachineReport) -> Option<Problem> {
    let end = machine.certificate_ends_ms?;
    let left = end.saturating_sub(facts.now_ms);
    if left >= ms(HEALTH_CERTIFICATE) {
        return None;
    }
    let is_over = left == 0;
    let info = facts.view.nodes.iter().find(|known| known.id == node);
    let host = info.and_then(|info| info.address.rsplit_once(':')).map_or("HOST", |(host, _)| host);
    Some(Problem {
        code: "certificate_ends",
        severity: if is_over { Severity::Critical } else { Severity::Warning },
        subject: node.into(),
        title: if is_over {
            format!("The certificate of node {node} has expired")
        } else {
            let left = time(Duration::from_millis(left));
            format!("The certificate of node {node} expires in {left}")
        },
        since_ms: is_over.then_some(end),
        effect: "Once it has expired, no client and no other node can connect to this node. Its connections with \
                 other nodes are closed too."
            .to_owned(),
        remedy:
            "Rotate the certificate: create a new one in a directory with the files of the CA, and replace the old \
             files. The node uses it within a minute, without a restart. If it is the CA or an intermediate \
             certificate that expires, replace that first."
                .to_owned(),
        command: Some(format!("tetrarch cert node {node} --host {host} DIRECTORY")),
    })
}

fn token(facts: &Facts) -> Option<Problem> {
    let (end, id) =
        facts.reports.values().filter_map(|report| report.expiring_token.as_ref()).min()?;
    let left = time(Duration::from_millis(end.saturating_sub(facts.now_ms)));
    Some(Problem {
        code: "token_expires",
        severity: Severity::Warning,
        subject: Subject::default(),
        title: format!("Token {id} is in use, and expires in {left}"),
        since_ms: None,
        effect: "From then on, its requests get 401.".to_owned(),
        remedy: "Find its user with `tetrarch auth show`, give the application a new token, and revoke this one.".to_owned(),
        command: Some("tetrarch auth create-token USER".to_owned()),
    })
}

/// The code of the problem that backups fail or are late. Why they fail is only for administrators, since the
/// words of an object store may name accounts.
pub const BACKUP_LATE: &str = "backup_late";

/// The words with which the failure of a schedule names a lack of space.
const BACKUP_LOCATION_FULL: &str = "the backup location is full";

/// Returns the schedule of backups that the nodes follow, with the newest backup and the failure that any of
/// them knows.
pub fn schedule(facts: &Facts) -> Option<BackupReport> {
    let all = facts.reports.values().filter_map(|report| report.machine.backups.as_ref());
    let newest = all.max_by_key(|backups| backups.last_success_ms)?;
    let failure = failed_node(facts).map(|(_, failure)| failure.clone());
    Some(BackupReport { failure, ..newest.clone() })
}

/// Returns a node at which the schedule has failed, and why.
fn failed_node(facts: &Facts) -> Option<(NodeId, &String)> {
    let mut reports = facts.reports.iter();
    reports.find_map(|(node, report)| {
        Some((*node, report.machine.backups.as_ref()?.failure.as_ref()?))
    })
}

fn backup(facts: &Facts) -> Option<Problem> {
    let mut problem = missing_backup(facts)?;
    if let Some(BackupReport { place, failure: Some(failure), last_success_ms, .. }) =
        schedule(facts)
        && failure.contains(BACKUP_LOCATION_FULL)
    {
        problem.remedy = format!(
            "The backup location {place} is full. Give it more space, or remove old backups and lower `backup-keep`: it \
             needs space for one backup more than it keeps."
        );
        // Without a backup there is nothing to prune.
        problem.command =
            last_success_ms.map(|_| "tetrarch backup prune --keep N LOCATION".to_owned());
    }
    Some(problem)
}

/// Returns the problem that backups fail, are late, or are not made at all.
fn missing_backup(facts: &Facts) -> Option<Problem> {
    let problem = |severity, code, title: &str, since_ms, effect: String, remedy: String| Problem {
        code,
        severity,
        subject: Subject::default(),
        title: title.to_owned(),
        since_ms,
        effect,
        remedy,
        command: Some("tetrarch backup create LOCATION".to_owned()),
    };
    let Some(schedule) = schedule(facts) else {
        if let Some(last) = &facts.last_backup {
            return super::last_backup::problem(last, facts.now_ms);
        }
        // A node whose health report is missing may make backups.
        let answered = facts.view.nodes.iter().filter(|node| node.answered.is_some()).count();
        if facts.reports.is_empty() || facts.reports.len() < answered {
            return None;
        }
        let effect = "Replication does not protect against a mistaken command or a faulty application: only a backup \
                      does.";
        let remedy =
            "Set `backup-to` and `backup-every` at all nodes, or run `backup create` regularly.";
        let title = "No backup is known, and none is scheduled";
        let (effect, remedy) = (effect.to_owned(), remedy.to_owned());
        return Some(problem(Severity::Notice, "no_backups", title, None, effect, remedy));
    };
    let every = Duration::from_secs(schedule.every_s);
    let remedy = match (failed_node(facts), &schedule.place) {
        (Some((node, _)), place) => format!("Check the log of node {node}, and {place}."),
        (None, place) => format!(
            "Check the log of the node that leads group 0, which makes the backups in {place}."
        ),
    };
    let Some(last) = schedule.last_success_ms else {
        let effect = schedule.failure.map(|_| "The cluster makes no backups.".to_owned())?;
        let title = "The backup location cannot be used";
        return Some(problem(Severity::Warning, BACKUP_LATE, title, None, effect, remedy));
    };
    // Before the first backup, the time counts since the start of the nodes.
    let uptimes = facts.view.nodes.iter().filter_map(|node| node.answered.as_ref());
    let uptime = uptimes.map(|(uptime, _)| *uptime).max().unwrap_or_default();
    let age = if last == 0 { uptime } else { facts.now_ms.saturating_sub(last) };
    let is_late = age > 2 * ms(every);
    if !is_late && schedule.failure.is_none() {
        return None;
    }
    if is_late && facts.last_backup.as_ref().is_some_and(|other| other.at_ms > last + ms(every)) {
        let effect = "Only backups that clients make are up to date.".to_owned();
        let title = "Scheduled backups are late";
        return Some(problem(Severity::Warning, BACKUP_LATE, title, None, effect, remedy));
    }
    let last = facts.last_backup.as_ref().map_or(last, |recorded| recorded.at_ms.max(last));
    if last == 0 {
        let effect = "Deleted or overwritten keys cannot be restored.".to_owned();
        let title = "There is no backup yet";
        return Some(problem(Severity::Warning, BACKUP_LATE, title, None, effect, remedy));
    }
    let age = time(Duration::from_millis(facts.now_ms.saturating_sub(last)));
    let effect =
        format!("A backup would restore the state of {age} ago. One is due every {}.", time(every));
    let due = is_late.then(|| last.saturating_add(ms(every)));
    let title = if is_late { "The newest backup is too old" } else { "The last backup has failed" };
    Some(problem(Severity::Warning, BACKUP_LATE, title, due, effect, remedy))
}
