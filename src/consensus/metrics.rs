//! Metrics of the consensus module for `/metrics`.
//!
//! They are incremented where the events happen. `group_collector` has the metrics of each group.

use std::sync::OnceLock;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use crate::ProposeError;
use crate::fitness::{Assessment, Symptom};
use tetrarch_model::NodeId;
use tetrarch_runtime::metrics::{AddMetric, Metrics};

const BARRIER_READS_HELP: &str = "Linearizable reads that passed a barrier";
const DEGRADED_LINKS_HELP: &str =
    "Links of this node that connect, but lose packets, have little bandwidth or break repeatedly";

/// The outcome of a proposal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ProposalLabels {
    /// `applied`, `not_applied` or `unknown`.
    pub outcome: &'static str,
}

/// A sick node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SickLabels {
    node: u64,
    symptom: &'static str,
}

/// Metrics of the consensus module.
#[derive(Clone, Debug)]
pub struct ConsensusMetrics {
    /// Proposals of this node's leaders, by outcome.
    pub proposals: Family<ProposalLabels, Counter>,
    /// The counter of the applied ones, which is looked up once.
    applied: OnceLock<Counter>,
    /// Proposals submitted to openraft in one batch.
    pub batch_entries: Histogram,
    /// Quorum rounds made for reads.
    pub barrier_rounds: Counter,
    /// Reads that passed a barrier.
    pub barrier_reads: Counter,
    /// Changes of the leader seen by this node, in all groups.
    pub leader_changes: Counter,
    /// Leaderships transferred to the preferred node, or away from an unfit one.
    pub hand_overs: Counter,
    /// Messages that this node relayed around a broken link.
    pub detours: Counter,
    /// Elections that this node began because a quorum had lost the leader.
    pub takeovers: Counter,
    /// Forwarded writes that the local replica answered before the leader.
    pub follower_replies: Counter,
    /// Read indexes that had to cover entries which only a follower may have committed.
    pub follower_commit_reads: Counter,
    /// 1 while this node leads no group because its disk is in trouble.
    pub disk_in_trouble: Gauge,
    /// 1 for each node that this one holds sick.
    sick_nodes: Family<SickLabels, Gauge>,
    degraded_links: Gauge,
    /// Checkpoints sent to followers.
    pub checkpoints_sent: Counter,
    /// Replicas that have deleted their rows to make space for a checkpoint.
    pub copies_in_place: Counter,
    /// Leases of the groups led here.
    pub leases: Gauge,
    /// How overdue the keys with a TTL are that expire now.
    pub expiry_lag: Gauge,
    /// Leases ended because they expired.
    pub lease_expirations: Counter,
    /// Rows of deleted namespaces removed.
    pub purged_rows: Counter,
    /// Quiesced replicas on this node.
    pub quiet_groups: Gauge,
    /// Replicas on this node that were unquiesced.
    pub quiet_wakes: Counter,
    /// Comparisons of replicas.
    pub verify: VerifyMetrics,
}

/// Metrics of the comparisons of replicas.
#[derive(Clone, Debug)]
pub struct VerifyMetrics {
    /// Rows read for comparisons.
    pub rows: Counter,
    /// Background comparisons of all replicas of a group.
    pub passes: Counter,
    /// Background comparisons that left out a replica.
    pub incomplete_passes: Counter,
}

impl VerifyMetrics {
    fn register(r: &mut Registry) -> Self {
        Self {
            rows: counter(r, "verify_rows", "Rows that this node read to compare replicas"),
            passes: counter(
                r,
                "verify_passes",
                "Background comparisons of all replicas of a group by this node",
            ),
            incomplete_passes: counter(
                r,
                "verify_incomplete_passes",
                "Background comparisons that left out a replica, since it lagged or did not answer",
            ),
        }
    }
}

impl Default for ConsensusMetrics {
    /// Returns metrics that nothing exposes.
    fn default() -> Self {
        Self::register(&Metrics::default())
    }
}

impl ConsensusMetrics {
    /// Registers the metrics.
    pub fn register(metrics: &Metrics) -> Self {
        metrics.register(|r| Self {
            proposals: r.add("proposals", "Proposals by outcome", Family::default()),
            applied: OnceLock::new(),
            batch_entries: r.add(
                "proposal_batch_entries",
                "Proposals submitted to a group in one batch",
                Histogram::new(exponential_buckets(1.0, 2.0, 10)),
            ),
            barrier_rounds: counter(
                r,
                "read_barrier_rounds",
                "Quorum rounds made for linearizable reads",
            ),
            barrier_reads: counter(r, "read_barrier_reads", BARRIER_READS_HELP),
            leader_changes: counter(r, "leader_changes", "Changes of leader seen by this node"),
            hand_overs: counter(r, "hand_overs", "Leaderships transferred to the preferred node"),
            detours: counter(r, "detours", "Calls that this node relayed around a broken link"),
            follower_replies: counter(r, "follower_replies", "Forwarded writes answered locally"),
            follower_commit_reads: counter(
                r,
                "follower_commit_reads",
                "Read indexes that had to cover entries which only a follower may have committed",
            ),
            takeovers: counter(
                r,
                "takeovers",
                "Elections that this node began because a quorum had lost the leader",
            ),
            disk_in_trouble: gauge(
                r,
                "disk_in_trouble",
                "1 while other nodes lead this node's groups because its disk hangs or is full",
            ),
            degraded_links: gauge(r, "degraded_links", DEGRADED_LINKS_HELP),
            sick_nodes: r.add(
                "node_sick",
                "1 for each node that is `unreachable` or `cpu_starved`, or has a `slow_link` or a `slow_disk`",
                Family::default(),
            ),
            checkpoints_sent: counter(
                r,
                "checkpoints_sent",
                "Checkpoints sent to replicas that lack more than the log holds",
            ),
            copies_in_place: counter(
                r,
                "copies_in_place",
                "Outdated copies that were deleted to make space for a checkpoint",
            ),
            leases: gauge(r, "leases", "Leases and TTLs of the groups led here"),
            expiry_lag: gauge(r, "lease_expiry_lag_seconds", "How late TTL keys expire"),
            lease_expirations: counter(r, "lease_expirations", "Expired leases of groups led here"),
            purged_rows: counter(
                r,
                "purged_rows",
                "Rows of deleted namespaces that this node's leaders removed",
            ),
            quiet_groups: gauge(
                r,
                "quiet_groups",
                "Replicas of this node that are quiesced because their group is idle",
            ),
            verify: VerifyMetrics::register(r),
            quiet_wakes: counter(
                r,
                "quiet_wakes",
                "Replicas of this node unquiesced for another reason than a request",
            ),
        })
    }

    /// Sets which nodes and links are sick. This node has a sample for each symptom, so that the metric is never absent.
    pub(crate) fn set_assessment(&self, own: NodeId, assessment: &Assessment) {
        self.degraded_links.set(i64::try_from(assessment.degraded_links.len()).unwrap_or(i64::MAX));
        self.sick_nodes.clear();
        for symptom in Symptom::SICK.iter().filter_map(|symptom| symptom.name()) {
            self.sick_nodes.get_or_create(&SickLabels { node: own.0, symptom }).set(0);
        }
        for (node, symptom) in assessment.symptoms() {
            self.sick_nodes.get_or_create(&SickLabels { node: node.0, symptom }).set(1);
        }
    }

    /// Counts the outcome of a proposal.
    pub(crate) fn count_proposal(&self, error: Option<&ProposeError>) {
        let counter = |outcome| self.proposals.get_or_create_owned(&ProposalLabels { outcome });
        match error {
            None => self.applied.get_or_init(|| counter("applied")).inc(),
            Some(error) if error.is_unknown() => counter("unknown").inc(),
            Some(_) => counter("not_applied").inc(),
        };
    }
}

fn counter(registry: &mut Registry, name: &str, help: &str) -> Counter {
    registry.add(name, help, Counter::default())
}

fn gauge(registry: &mut Registry, name: &str, help: &str) -> Gauge {
    registry.add(name, help, Gauge::default())
}
