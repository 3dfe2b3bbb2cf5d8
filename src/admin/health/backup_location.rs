//! The problem of scheduled backups that would be lost with one node.

use serde::{Deserialize, Serialize};

use super::{Facts, Problem, Severity};

/// What a node has found out about the place of the scheduled backups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupLocation {
    /// Whether the node does not find the backup that the cluster has recorded for this place.
    pub lacks_backup: bool,
    /// Whether the place is on the file system of the node's data directory.
    pub is_on_data_disk: bool,
}

pub(super) fn problem(facts: &Facts) -> Option<Problem> {
    let first = |has: fn(BackupLocation) -> bool| {
        facts.reports.iter().find_map(|(node, report)| {
            let backups = report.machine.backups.as_ref()?;
            has(backups.found).then_some((*node, &backups.place))
        })
    };
    let (code, severity, node, title, effect) = if let Some((node, place)) =
        first(|it| it.lacks_backup)
    {
        let effect = format!(
            "Either the nodes do not share {place}, so that the backup exists only on the local disk of one \
             machine, or it was removed."
        );
        let title = format!("Node {node} does not find the newest backup");
        ("backup_not_shared", Severity::Warning, node, title, effect)
    } else {
        // Only a notice, since another program may copy the directory.
        let (node, place) = first(|it| it.is_on_data_disk)?;
        let effect =
            format!("If that disk is lost, the backups in {place} are lost with the node's data.");
        let title = format!("The backups are on the data disk of node {node}");
        ("backup_on_data_disk", Severity::Notice, node, title, effect)
    };
    Some(Problem {
        code,
        severity,
        subject: node.into(),
        title,
        since_ms: None,
        effect,
        remedy: "Mount one network file system there at all nodes, or set `backup-to` to an object store. Then make a backup.".to_owned(),
        command: Some("tetrarch backup create LOCATION".to_owned()),
    })
}
