//! The usage of the limits that users and namespaces share, and the warning before one is reached.
//!
//! A limit in [`Coordinator::limit_usage`] gets its problem, its metric and its alert without further code.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use tetrarch_model::limits::LEASES_MAX;
use tetrarch_model::rows::{IMPORTS_KEY, TOTALS_KEY, TTL_SUMMARY_KEY};
use tetrarch_model::ttl_index::TtlSummary;
use tetrarch_model::{GroupTotals, Ownership};
use tetrarch_placement::limits::{NAMESPACES_MAX, ROLES_MAX, TOKENS_MAX, USERS_MAX};
use tetrarch_placement::{Catalog, Feature};

use super::{Facts, Problem, Severity, Subject};
use crate::limits::{HEALTH_LIMIT_PERCENT, WATCHES_MAX};
use crate::{Coordinator, Service};

/// How much of a limit is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitUsage {
    /// What counts against it.
    pub used: u64,
    /// The limit.
    pub max: u64,
}

impl LimitUsage {
    fn percent(self) -> u64 {
        self.used.saturating_mul(100) / self.max.max(1)
    }
}

impl Service {
    /// Returns the usage of the shared limits by their names, as this node knows it.
    pub fn limit_usage(&self) -> BTreeMap<String, LimitUsage> {
        self.catalog().map(|catalog| self.coordinator.limit_usage(&catalog)).unwrap_or_default()
    }
}

impl Coordinator {
    pub(super) fn limit_usage(&self, catalog: &Catalog) -> BTreeMap<String, LimitUsage> {
        let count =
            |used: usize, max: usize| Some(LimitUsage { used: used as u64, max: max as u64 });
        let all = [
            ("leases", self.leases_of_fullest_group(catalog)),
            ("namespaces", count(catalog.namespace_ids_in_use(), NAMESPACES_MAX)),
            ("roles", count(catalog.access.roles.len(), ROLES_MAX)),
            ("tokens", count(catalog.access.tokens.len(), TOKENS_MAX)),
            ("users", count(catalog.access.users.len(), USERS_MAX)),
            ("watches", count(self.watches.open_watches(), WATCHES_MAX)),
        ];
        all.into_iter().filter_map(|(name, usage)| Some((name.to_owned(), usage?))).collect()
    }

    fn leases_of_fullest_group(&self, catalog: &Catalog) -> Option<LimitUsage> {
        let serving = catalog.groups.iter().filter(|(_, entry)| !entry.ranges.is_empty());
        let hosted = serving.filter_map(|(group, entry)| {
            let row = |key| self.groups.get(*group, key).ok().map(|row| row.value);
            let totals = row(TOTALS_KEY)?.and_then(|row| GroupTotals::decode(&row).ok());
            let follows_slots =
                catalog.allows(Feature::LeaseReserve) || row(IMPORTS_KEY)?.is_some();
            let owned = Ownership { ranges: entry.ranges.clone(), epoch: catalog.epoch };
            let max = if follows_slots { owned.leases_max() } else { LEASES_MAX };
            let indexed = row(TTL_SUMMARY_KEY)?.and_then(|row| TtlSummary::decode(&row).ok());
            let used = totals
                .unwrap_or_default()
                .leases
                .saturating_sub(indexed.unwrap_or_default().keys());
            Some(LimitUsage { used, max })
        });
        hosted.max_by_key(|usage| (usage.percent(), usage.used))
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
        let (subject, what, remedy) = match name {
            "leases" => (
                Subject::default(),
                "keys with a TTL and leases of a group".to_owned(),
                "Use shorter TTLs, or delete such keys. An ordered namespace has all of its keys in one group.",
            ),
            "watches" => (
                node.into(),
                format!("watches of node {node}"),
                "Spread the clients over more nodes, or watch prefixes instead of single keys.",
            ),
            _ => (Subject::default(), name.to_owned(), "Delete those that are no longer needed."),
        };
        Problem {
            code: "limit_nearly_reached",
            severity: Severity::Warning,
            subject,
            title: format!("The {what} are at {} % of their limit", usage.percent()),
            since_ms: None,
            effect: format!("There are {} of {}. At the limit, new ones are refused for all users.", usage.used, usage.max),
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
