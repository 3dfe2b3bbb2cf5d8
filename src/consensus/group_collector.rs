//! Metrics of the groups of a node for `/metrics`.
//!
//! The state of each group (leader, term, committed, applied, lag) is read only when the metrics
//! are scraped, so that 1,000 idle groups cost nothing in between.
//!
//! Promises: `group_has_leader` exists for every group that this node should hold, also before the node has
//! opened it. An alert cannot fire on a metric that is absent.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Weak};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use super::raft::groups::Groups;
use super::raft::status::{GroupStatus, Role};
use tetrarch_model::GroupId;
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::metrics::Metrics;

/// Reads the state of the groups when the metrics are scraped.
#[derive(Debug)]
pub struct GroupCollector {
    groups: Weak<Groups>,
}

type GroupGauge = (&'static str, &'static str, fn(&GroupStatus) -> u64);

const GROUP_GAUGES: [GroupGauge; 7] = [
    ("group_is_leader", "1 where this node leads the group", |s| u64::from(s.role == Role::Leader)),
    ("group_term", "The group's term", |s| s.term),
    ("group_last_index", "The last appended entry", |s| s.last.unwrap_or(0)),
    ("group_committed_index", "The last committed entry", |s| s.committed.unwrap_or(0)),
    ("group_applied_index", "The last applied entry", |s| s.applied.unwrap_or(0)),
    ("group_apply_lag", "Committed entries not yet applied", GroupStatus::apply_lag),
    ("group_waiting_proposals", "Queued proposals", |s| s.waiting as u64),
];

impl GroupCollector {
    /// Registers the metrics of these groups.
    pub fn register(metrics: &Metrics, groups: &Arc<Groups>) {
        let collector = Self { groups: Arc::downgrade(groups) };
        metrics.register(|r| r.register_collector(Box::new(collector)));
    }
}

impl Collector for GroupCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Some(groups) = self.groups.upgrade() else { return Ok(()) };
        let mut gauge = |name: &str, help: &str, value: u64| {
            let encoder = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(encoder)
        };
        let catalog = groups.catalog().borrow().clone();
        // While no catalog is known the metrics are absent instead of 0, because 0 would mean that
        // all purges are complete, and that no group lacks a leader.
        if let Some(catalog) = &catalog {
            let deleted = u64::try_from(catalog.deleted_namespaces.len()).unwrap_or(u64::MAX);
            gauge("namespaces_doomed", "Deleted namespaces whose data is being removed", deleted)?;
            let all = u64::try_from(catalog.groups.len()).unwrap_or(u64::MAX);
            gauge("groups", "Groups of the cluster, with group 0", all)?;
        }
        gauge(
            "once_records",
            "Idempotency records in the groups of this node",
            groups.idempotency_records(),
        )?;
        let mut statuses = groups.statuses();
        let expected: BTreeSet<GroupId> = match &catalog {
            Some(catalog) => {
                // Children that are being filled and retired parents need no leader that an alert could miss.
                statuses.retain(|status| catalog.groups.contains_key(&status.group));
                let all = catalog.groups.iter();
                let placed = all.filter(|(_, entry)| entry.replicas.contains(&groups.node()));
                placed.map(|(group, _)| *group).collect_btree()
            }
            None => [GroupId::SYSTEM].into(),
        };
        let open: BTreeSet<GroupId> = statuses.iter().map(|status| status.group).collect_btree();
        for (name, help, read) in GROUP_GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for status in &statuses {
                let labels = [("group", status.group.to_string())];
                let value = i64::try_from(read(status)).unwrap_or(i64::MAX);
                ConstGauge::new(value).encode(family.encode_family(&labels)?)?;
            }
        }
        let help =
            "1 if a majority has confirmed a leader in the last 10 s, as far as this node knows";
        let mut family =
            encoder.encode_descriptor("group_has_leader", help, None, MetricType::Gauge)?;
        for group in expected.union(&open) {
            let labels = [("group", group.to_string())];
            let has_leader = i64::from(groups.has_leader(*group));
            ConstGauge::new(has_leader).encode(family.encode_family(&labels)?)?;
        }
        let help = "1 if the replicas of the group differ, or that of this node is quarantined";
        let mut family =
            encoder.encode_descriptor("group_diverged", help, None, MetricType::Gauge)?;
        let diverged: BTreeSet<GroupId> = groups.findings().into_keys().collect_btree();
        for group in expected.union(&diverged) {
            let labels = [("group", group.to_string())];
            let is_diverged = i64::from(diverged.contains(group));
            ConstGauge::new(is_diverged).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
