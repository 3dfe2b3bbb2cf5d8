//! The usage of the limits that users and namespaces share, and the warning before one is reached.
//!
//! A limit in [`Admin::limit_usage`] or [`Admin::report_limit`] gets its problem, its metric and its alert
//! without further code.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::{Facts, Problem, Severity, Subject};
use crate::Admin;
use crate::limits::HEALTH_LIMIT_PERCENT;
use tetrarch_consensus::maintenance::limits::TTL_LAG_MAX_MS;
use tetrarch_model::limits::{GRANTED_LEASES_MAX, NAMESPACE_RECORDS_MIN};
use tetrarch_model::rows::{TOTALS_KEY, TTL_SUMMARY_KEY};
use tetrarch_model::ttl_index::TtlSummary;
use tetrarch_model::{GroupId, GroupTotals, NamespaceId, NodeId, Ownership, Slot, records};
use tetrarch_placement::Catalog;
use tetrarch_placement::limits::{NAMESPACES_MAX, ROLES_MAX, TOKENS_MAX, USERS_MAX};
use tetrarch_runtime::CollectBTree;
use tetrarch_service::LimitUsage;

/// The limits that an ordinary burst fills for a moment. Health sees one sample, so only their alert is a warning.
const FILLED_BY_BURSTS: [&str; 6] =
    ["batches", "imports", "memory_budget", "overviews", "requests", "scan_streams"];

type ReadUsage = Box<dyn Fn() -> LimitUsage + Send>;

/// The limits that the layers above the service enforce.
#[derive(Default)]
pub(crate) struct ReportedLimits(Mutex<BTreeMap<&'static str, ReadUsage>>);

impl Admin {
    /// Returns the usage of the shared limits by their names, as this node knows it.
    pub fn limit_usage(&self) -> BTreeMap<String, LimitUsage> {
        self.service.catalog().map(|catalog| self.limit_usage_by(&catalog)).unwrap_or_default()
    }

    /// Adds a limit of this node that a layer above enforces. If the service has one of this name too, the
    /// fuller one counts.
    pub fn report_limit(
        &self,
        name: &'static str,
        usage: impl Fn() -> LimitUsage + Send + 'static,
    ) {
        self.state.reported_limits.0.lock().insert(name, Box::new(usage));
    }
}

/// Returns the groups that own slots.
fn serving_groups(catalog: &Catalog) -> impl Iterator<Item = (GroupId, Ownership)> {
    let serving = catalog.groups.iter().filter(|(_, entry)| !entry.ranges.is_empty());
    serving.map(|(id, it)| (*id, Ownership { ranges: it.ranges.clone(), epoch: catalog.epoch }))
}

impl Admin {
    pub(super) fn limit_usage_by(&self, catalog: &Catalog) -> BTreeMap<String, LimitUsage> {
        let mut all = vec![
            ("homes", LimitUsage::of(catalog.homes.len(), Slot::HOMES.into())),
            ("memory_budget", self.coordinator.memory.usage()),
            ("namespaces", LimitUsage::of(catalog.namespace_ids_in_use(), NAMESPACES_MAX)),
            ("roles", LimitUsage::of(catalog.access.roles.len(), ROLES_MAX)),
            ("tokens", LimitUsage::of(catalog.access.tokens.len(), TOKENS_MAX)),
            (
                "ttl_lag",
                LimitUsage {
                    used: self.coordinator.groups.expiry_lag_s(),
                    max: TTL_LAG_MAX_MS / 1_000,
                },
            ),
            ("users", LimitUsage::of(catalog.access.users.len(), USERS_MAX)),
            ("watches", self.coordinator.watches.usage()),
        ];
        let streams = self.coordinator.transport.stream_usage();
        all.extend(
            streams.map(|streams| ("peer_streams", LimitUsage::of(streams.open, streams.max))),
        );
        all.extend(self.leases_of_groups(catalog).map(|usage| ("leases", usage)));
        all.extend(self.records_of_groups(catalog).map(|usage| ("once_records", usage)));
        let shards =
            catalog.namespaces.values().filter_map(|entry| self.coordinator.shards.shard(entry.id));
        let eventual = shards.map(|shard| shard.idempotency_count()).max();
        all.extend(
            eventual.map(|used| ("once_records", LimitUsage { used, max: NAMESPACE_RECORDS_MIN })),
        );
        all.extend(
            self.state.reported_limits.0.lock().iter().map(|(name, usage)| (*name, usage())),
        );
        // The map keeps the last one of each name.
        all.sort_by_key(|(_, usage)| usage.fullness());
        all.into_iter().map(|(name, usage)| (name.to_owned(), usage)).collect_btree()
    }

    fn leases_of_groups(&self, catalog: &Catalog) -> impl Iterator<Item = LimitUsage> {
        serving_groups(catalog).filter_map(move |(group, _)| {
            let row = |key| self.coordinator.groups.get(group, key).ok().map(|row| row.value);
            let totals = row(TOTALS_KEY)?.and_then(|row| GroupTotals::decode(&row).ok());
            let indexed = row(TTL_SUMMARY_KEY)?.and_then(|row| TtlSummary::decode(&row).ok());
            let indexed = indexed.unwrap_or_default().keys();
            let used = totals.unwrap_or_default().leases.saturating_sub(indexed);
            Some(LimitUsage { used, max: GRANTED_LEASES_MAX })
        })
    }

    /// Returns the idempotency records of the fullest namespace of some groups. That takes a read for each
    /// namespace, so they are only the group with the most records, and those with enough for a warning.
    fn records_of_groups(&self, catalog: &Catalog) -> impl Iterator<Item = LimitUsage> {
        let count = move |group, namespace| {
            records::stored_count(namespace, |key| {
                self.coordinator.groups.get(group, key).ok()?.value
            })
        };
        let mut groups = Vec::from_iter(serving_groups(catalog).map(|(group, owned)| {
            (group, LimitUsage { used: count(group, None), max: records::records_max(&owned) })
        }));
        groups.sort_by_key(|(_, all)| all.fullness());
        let fullest = groups.pop();
        groups.retain(|(_, all)| all.percent() >= HEALTH_LIMIT_PERCENT);
        groups.into_iter().chain(fullest).map(move |(group, all)| {
            let (mut most, mut rest) = (0, all.used);
            // The records of requests for leases belong to no namespace.
            let ids = catalog.namespaces.values().map(|entry| entry.id);
            for id in std::iter::once(NamespaceId(0)).chain(ids) {
                if rest <= most {
                    break;
                }
                let used = count(group, Some(id));
                (most, rest) = (most.max(used), rest.saturating_sub(used));
            }
            LimitUsage { used: most, ..all }
        })
    }
}

/// Returns whom a limit is about, what it counts, and the remedy.
fn describe(name: &str, node: NodeId) -> (Subject, String, &'static str) {
    let of_cluster = |what: &str, remedy| (Subject::default(), what.to_owned(), remedy);
    let of_node = |what: &str, remedy| (node.into(), format!("{what} of node {node}"), remedy);
    match name {
        "leases" => of_cluster(
            "leases of a group",
            "Find their owner with `tetrarch lease list`, and revoke them or use shorter TTLs.",
        ),
        "once_records" => of_cluster(
            "idempotency records of a namespace",
            "Send fewer writes with an Idempotency-Key, or spread them over more namespaces.",
        ),
        "homes" | "namespaces" | "roles" | "tokens" | "users" => {
            of_cluster(name, "Delete those that are no longer needed.")
        }
        "watches" => of_node(
            name,
            "Spread the clients over more nodes, or watch prefixes instead of single keys.",
        ),
        "ttl_lag" => (
            node.into(),
            format!("seconds by which keys expire late at node {node}"),
            "Spread the deadlines of keys with a TTL over more time, or add groups and nodes.",
        ),
        "connections" => of_node(
            name,
            "Let the clients reuse their connections, or raise the limit of open files.",
        ),
        "peer_streams" => of_node(
            "replication streams",
            "Upgrade the remaining nodes: an older one accepts fewer streams, so some eventual \
             namespaces may not replicate from it.",
        ),
        "memory_budget" => of_node(
            "buffered bytes",
            "Spread the clients over more nodes, or raise --memory-budget-mib.",
        ),
        _ => of_node(
            &format!("concurrent {}", name.replace('_', " ")),
            "Spread the clients over more nodes, or lower their concurrency.",
        ),
    }
}

/// Returns one problem for each limit that is nearly reached, by the node that reports the most.
pub(super) fn problems(facts: &Facts) -> Vec<Problem> {
    let mut highest = BTreeMap::new();
    for (node, report) in &facts.reports {
        for (name, usage) in &report.limits {
            let known = highest.entry(name.as_str()).or_insert((*node, *usage));
            if usage.percent() > known.1.percent() {
                *known = (*node, *usage);
            }
        }
    }
    highest.retain(|_, (_, usage)| usage.percent() >= HEALTH_LIMIT_PERCENT);
    let problems = highest.into_iter().map(|(name, (node, usage))| {
        let (subject, what, remedy) = describe(name, node);
        Problem {
            code: "limit_nearly_reached",
            severity: if FILLED_BY_BURSTS.contains(&name) {
                Severity::Notice
            } else {
                Severity::Warning
            },
            subject,
            title: format!("The {what} are at {} % of their limit", usage.percent()),
            since_ms: None,
            effect: format!(
                "There are {} of {}. At the limit, new requests can be refused.",
                usage.used, usage.max
            ),
            remedy: remedy.to_owned(),
            command: None,
        }
    });
    problems.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{HealthReport, tests::healthy};

    #[test]
    fn limit_is_one_problem_from_80_percent_on() {
        let titles = |used: [u64; 3]| {
            let mut facts = healthy();
            for (report, used) in facts.reports.values_mut().zip(used) {
                report.limits.insert("watches".to_owned(), LimitUsage { used, max: 1_000 });
                *report = HealthReport::decode(&report.encode()).unwrap();
            }
            Vec::from_iter(crate::health::problems(&facts).into_iter().map(|problem| problem.title))
        };
        assert!(titles([799, 0, 799]).is_empty());
        assert_eq!(titles([0, 0, 800]), ["The watches of node 3 are at 80 % of their limit"]);
        assert_eq!(titles([800, 950, 0]), ["The watches of node 2 are at 95 % of their limit"]);
    }
}
