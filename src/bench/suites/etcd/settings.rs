//! The conditions under which both stores are measured; only results with equal conditions are
//! combined.
//!
//! Promises: equal settings cause the same load on the same nodes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::clusters::{EtcdApi, NODES};
use crate::results_file::near;

/// How long a node is degraded. A slow leader loses its groups after about ten seconds, so the second half of this
/// time shows the steady state.
pub const SICK_DURATION: Duration = Duration::from_secs(60);

/// The same in a smoke test, and in results that do not state the duration.
pub const SHORT_SICK_DURATION: Duration = Duration::from_secs(16);

/// A phase of the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ComparisonPhase {
    /// The CPU load of idle nodes.
    Idle,
    /// One writer.
    Single,
    /// Many writers.
    Put,
    /// Writes at a rate.
    Open,
    /// Many readers.
    Get,
    /// Many writes in one request.
    Batch,
    /// Transactions that change two keys.
    Transfer,
    /// Scans of a few keys.
    Scan,
    /// Pages of a long scan.
    Page,
    /// Lease renewals.
    Renew,
    /// A contended lock.
    Lock,
    /// Many watchers, idle and with events.
    Watch,
    /// All keys, and the memory that they need.
    Fill,
    /// A node is killed.
    Kill,
    /// A node is paused.
    Stop,
    /// Both faults, for clients at a node without a replica; only Tetrarch.
    #[serde(rename = "no-replica")]
    NoReplica,
    /// Both faults, for quiesced groups; only Tetrarch.
    Quiesced,
    /// A node that leads is degraded.
    Sick,
    /// Clients offer three times the capacity.
    Overload,
}

impl ComparisonPhase {
    /// All phases, in their order.
    pub const ALL: [Self; 19] = [
        Self::Idle,
        Self::Single,
        Self::Put,
        Self::Open,
        Self::Get,
        Self::Batch,
        Self::Transfer,
        Self::Scan,
        Self::Page,
        Self::Renew,
        Self::Lock,
        Self::Watch,
        Self::Fill,
        Self::Kill,
        Self::Stop,
        Self::NoReplica,
        Self::Quiesced,
        Self::Sick,
        Self::Overload,
    ];

    /// Returns its name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Single => "single",
            Self::Put => "put",
            Self::Open => "open",
            Self::Get => "get",
            Self::Batch => "batch",
            Self::Transfer => "transfer",
            Self::Scan => "scan",
            Self::Page => "page",
            Self::Renew => "renew",
            Self::Lock => "lock",
            Self::Watch => "watch",
            Self::Fill => "fill",
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::NoReplica => "no-replica",
            Self::Quiesced => "quiesced",
            Self::Sick => "sick",
            Self::Overload => "overload",
        }
    }
}

/// The settings of both clusters and of the load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ComparisonSettings {
    /// The API of etcd.
    #[serde(rename = "interface")]
    pub api: EtcdApi,
    /// The duration of each phase.
    #[serde(rename = "lasts")]
    pub duration: Duration,
    /// How long a node is degraded in the phase `sick`; [`SHORT_SICK_DURATION`] if absent.
    pub sick_duration: Option<Duration>,
    /// Writes per second of the open load.
    pub rate: f64,
    /// The number of keys of each cluster at the end.
    pub keys: u64,
    /// The length of a value.
    pub value_bytes: usize,
    /// The number of nodes of each cluster; three if absent.
    pub nodes: Option<u64>,
    /// The number of groups of the Tetrarch cluster.
    pub groups: u64,
    /// The number of groups for the second measurement of idle nodes; 0 for none.
    pub many_groups: u64,
    /// Whether Tetrarch's clients use only the node of their site.
    pub pinned: bool,
    /// Whether Tetrarch's clients use HTTP/2.
    pub http2: bool,
    /// The selected phases, in the order of [`ComparisonPhase::ALL`].
    #[serde(rename = "parts")]
    pub phases: Vec<ComparisonPhase>,
}

impl ComparisonSettings {
    /// Returns the number of nodes of each cluster.
    pub(super) fn nodes(&self) -> u64 {
        self.nodes.unwrap_or(NODES)
    }

    /// Returns how long a node is degraded.
    pub(super) fn sick_duration(&self) -> Duration {
        self.sick_duration.unwrap_or(SHORT_SICK_DURATION)
    }

    /// Returns whether a phase is selected.
    pub(super) fn includes(&self, phase: ComparisonPhase) -> bool {
        self.phases.contains(&phase)
    }

    /// Returns what differs from other settings.
    pub(super) fn differs(&self, other: &Self) -> Option<&'static str> {
        let same = [
            (self.api == other.api, "interface"),
            (self.duration == other.duration, "duration"),
            (self.sick_duration() == other.sick_duration(), "duration of a node's sickness"),
            (near(self.rate, other.rate), "rate"),
            (self.keys == other.keys, "number of keys"),
            (self.value_bytes == other.value_bytes, "size of values"),
            (self.nodes() == other.nodes(), "number of nodes"),
            (self.groups == other.groups, "number of groups"),
            (self.many_groups == other.many_groups, "number of many groups"),
            (self.pinned == other.pinned, "way to the leaders"),
            (self.http2 == other.http2, "version of HTTP"),
            (self.phases == other.phases, "list of phases"),
        ];
        same.into_iter().find(|(same, _)| !same).map(|(_, what)| what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_by_their_json_names() {
        let json = r#"{"interface":"json","lasts":{"secs":3,"nanos":0},"parts":["put"]}"#;
        let settings: ComparisonSettings = serde_json::from_str(json).unwrap();
        assert_eq!((settings.api, settings.duration), (EtcdApi::Json, Duration::from_secs(3)));
        assert_eq!(settings.phases, [ComparisonPhase::Put]);
        assert_eq!(settings.sick_duration(), Duration::from_secs(16));
    }
}
