//! Why a location has no clear source for a restore.

use std::collections::BTreeSet;
use std::fmt;

use crate::id::time_text;

/// A cluster that has backups in a location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSummary {
    /// Its id; `None` stands for the backups that name no cluster.
    pub id: Option<String>,
    /// The number of its backups.
    pub backups: usize,
    /// The time of its newest data, in milliseconds since 1970.
    pub last_ms: u64,
    /// The number of namespaces in its newest backup.
    pub namespaces: usize,
    /// The number of keys and leases in the linearizable namespaces of its newest backup.
    pub rows: u64,
}

impl ClusterSummary {
    /// Returns the text by which a user chooses the cluster.
    pub fn name(&self) -> &str {
        self.id.as_deref().unwrap_or("unknown")
    }
}

/// One history of a cluster in a backup location.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Branch {
    /// The ids of the backups that no other branch continues, the one with the newest data first.
    pub backups: Vec<String>,
    /// The time of its newest data, in milliseconds since 1970.
    pub last_ms: u64,
    /// The addresses of its nodes then; empty for a release up to 0.4.0.
    pub addresses: BTreeSet<String>,
}

impl fmt::Display for Branch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = Vec::from_iter(self.addresses.iter().map(String::as_str)).join(", ");
        let from = if addresses.is_empty() { "an older release" } else { &addresses };
        write!(f, "up to {}, from {from}: {}", time_text(self.last_ms), self.backups.join(" "))
    }
}

/// Why a location has no clear source for a restore.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChoiceError {
    /// The location has no backup, or not the one with this id.
    #[error("there is no backup {}: `tetrarch backup list` shows all", .0.as_deref().unwrap_or("here"))]
    Missing(Option<String>),
    /// The backups are of several clusters.
    #[error(
        "the backup location has backups of {} clusters: choose one with --cluster ID, or give the id of a backup{}",
        .0.len(),
        lines(.0)
    )]
    Clusters(Vec<ClusterSummary>),
    /// The backups are of several histories of one cluster, or of another one than the target has.
    #[error(
        "the backup location has backups of a copy of the cluster, or from before its disks went back to a \
         snapshot: give the id of a backup. Each line is one history, with its newest backup first{}",
        .0.iter().map(|branch| format!("\n  {branch}")).collect::<String>()
    )]
    Forked(Vec<Branch>),
    /// No backup is of the wanted cluster.
    #[error(
        "no backup is of the cluster {wanted}: give --cluster with one of these{}",
        lines(known)
    )]
    NoCluster {
        /// What the user has given.
        wanted: String,
        /// The clusters that there are.
        known: Vec<ClusterSummary>,
    },
    /// All backups have a time that has not come yet.
    #[error(
        "all backups are dated in the future, so the newest one is not known: correct the clock of this \
         machine if it is wrong, or give the id of a backup, such as {0}"
    )]
    OnlyFuture(String),
    /// No backup is of one moment.
    #[error(
        "no backup is consistent across all groups: leave out --one-moment; `backup create --one-moment` and `backup \
         archive` make such backups"
    )]
    NoMoment,
    /// The wanted time is before the first backup.
    #[error("no backup is that old: the earliest time for --at is {}", time_text(*first_ms))]
    BeforeFirst {
        /// The time of the first backup, in milliseconds since 1970.
        first_ms: u64,
    },
    /// A backup that may have the newest data cannot be read.
    #[error("the backup {id} may have the newest data, and cannot be read: {reason}{}", instead(other.as_deref()))]
    Damaged {
        /// Its id.
        id: String,
        /// What is wrong.
        reason: String,
        /// The id of the best backup that can be read.
        other: Option<String>,
    },
    /// The order of the dates is not that of the data.
    #[error(
        "the backup {id} has the latest date, but {later} has newer data, so a clock was wrong: give the id {later}"
    )]
    Misdated {
        /// The id of the backup with the latest date.
        id: String,
        /// The id of the backup with newer data.
        later: String,
    },
    /// The wanted namespace did not exist at the wanted time.
    #[error("the backup has no namespace {name}{}", earlier(last.as_deref()))]
    NoNamespace {
        /// Its name.
        name: String,
        /// The id of the last backup that has a namespace of this name.
        last: Option<String>,
    },
}

/// Returns a line for each cluster.
fn lines(clusters: &[ClusterSummary]) -> String {
    let line = |cluster: &ClusterSummary| {
        let ClusterSummary { backups, namespaces, rows, .. } = cluster;
        let (name, last) = (cluster.name(), time_text(cluster.last_ms));
        format!(
            "\n  {name}: {backups} backups up to {last}, the newest with {namespaces} namespaces and {rows} \
             linearizable keys and leases"
        )
    };
    clusters.iter().map(line).collect()
}

fn instead(other: Option<&str>) -> String {
    other.map(|id| format!("; to go on without it, give the id {id}")).unwrap_or_default()
}

fn earlier(last: Option<&str>) -> String {
    let advice = |id| format!(": it was deleted; give --at with an earlier time, or the id {id}");
    last.map(advice).unwrap_or_default()
}
