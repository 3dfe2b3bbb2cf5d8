//! Counts the requests of each namespace that were refused for overload, for health and metrics. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::limits::{NAMESPACES_KEPT_MAX, REFUSALS_REPORTED_MAX, REFUSALS_SUSTAINED};
use tetrarch_model::NamespaceId;
use tetrarch_runtime::Instant;
use tetrarch_runtime::clock::ms;

/// Refusals that have been going on at a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SustainedRefusals {
    /// The namespace of the requests.
    pub namespace: NamespaceId,
    /// Their number.
    pub count: u64,
    /// The milliseconds since the first one.
    pub age_ms: u64,
}

#[derive(Debug, Default)]
struct Counts {
    total: u64,
    /// The refusals since the last pause, with the times of the first and the last one.
    recent: u64,
    first: Instant,
    last: Instant,
}

/// The refusals of a node.
#[derive(Debug, Default)]
pub(super) struct Refusals(BTreeMap<NamespaceId, Counts>);

impl Refusals {
    pub(super) fn record(&mut self, now: Instant, namespace: NamespaceId) {
        let counts = self.0.entry(namespace).or_default();
        if counts.total == 0 || now.since(counts.last) >= REFUSALS_SUSTAINED {
            (counts.recent, counts.first) = (0, now);
        }
        (counts.total, counts.recent, counts.last) = (counts.total + 1, counts.recent + 1, now);
        if self.0.len() > NAMESPACES_KEPT_MAX
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, counts)| counts.last)
        {
            self.0.remove(&oldest);
        }
    }

    pub(super) fn total(&self, namespace: NamespaceId) -> u64 {
        self.0.get(&namespace).map_or(0, |counts| counts.total)
    }

    /// Returns the namespaces with the most refusals, among those whose refusals go on.
    pub(super) fn sustained(&self, now: Instant) -> Vec<SustainedRefusals> {
        let lasting = self.0.iter().filter(|(_, it)| {
            now.since(it.last) < REFUSALS_SUSTAINED && it.last.since(it.first) >= REFUSALS_SUSTAINED
        });
        let mut all = Vec::from_iter(lasting.map(|(&namespace, it)| SustainedRefusals {
            namespace,
            count: it.recent,
            age_ms: ms(now.since(it.first)),
        }));
        all.sort_by_key(|it| Reverse(it.count));
        all.truncate(REFUSALS_REPORTED_MAX);
        all
    }
}
