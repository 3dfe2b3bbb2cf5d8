//! Judges the usage of namespaces by their quotas and ceilings. Pure.
//!
//! A *quota* limits one namespace, and a *ceiling* the sum of all whose names match a pattern. Both limit two things,
//! each on its own: the keys and values with their history, and the *overhead*, which is the metadata of keys, the locks
//! and the records of lost writes.
//!
//! A [`Charge`] is what counts against a limit. The *sums*, [`Charges`], are those of all namespaces at one earlier
//! moment.
//!
//! Promises: the limits are those of the catalog that the caller gives, so a higher one applies at once. Ceilings also
//! apply to a namespace that was created after the sums, or has since got a new id by a switch between the linearizable
//! and the eventual mode. Relies on `usage` for the sums.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::{ErrorCode, ErrorKind};
use crate::limits::HISTORY_FREE_BYTES;
use tetrarch_model::NamespaceId;
use tetrarch_model::usage::overhead_limit;
use tetrarch_placement::Catalog;

/// What one or more namespaces store, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Charge {
    /// Keys and values.
    pub data: u64,
    /// Replaced and deleted values in the history.
    pub history: u64,
    /// The overhead.
    pub overhead: u64,
}

impl Charge {
    pub(crate) const fn add(&mut self, other: Self) {
        self.data = self.data.saturating_add(other.data);
        self.history = self.history.saturating_add(other.history);
        self.overhead = self.overhead.saturating_add(other.overhead);
    }

    /// Returns the bytes of the history that count; `None` if none do.
    pub fn counted_history(self) -> Option<u64> {
        self.history.checked_sub(HISTORY_FREE_BYTES)
    }

    /// Returns the bytes of keys, values and history that count.
    pub fn used(self) -> u64 {
        self.data.saturating_add(self.counted_history().unwrap_or(0))
    }
}

/// A quota or a ceiling, with what counts for it.
#[derive(Clone, Copy, Debug)]
struct Limit<'a> {
    /// The pattern, if it is a ceiling.
    pattern: Option<&'a str>,
    bytes: u64,
    charge: Charge,
}

impl Limit<'_> {
    fn is_full_with_history(&self) -> bool {
        self.charge.counted_history().is_some() && self.charge.used() >= self.bytes
    }

    fn is_full_of_overhead(&self) -> bool {
        self.charge.overhead >= overhead_limit(self.bytes)
    }

    fn is_reached(&self) -> bool {
        self.charge.used() >= self.bytes || self.is_full_of_overhead()
    }

    /// Returns the error of a write that this limit has refused.
    fn error(&self, name: &str) -> ErrorKind {
        let (name, used, limit) = (name.to_owned(), self.charge.used(), self.bytes);
        let (overhead, overhead_max) = (self.charge.overhead, overhead_limit(limit));
        let is_overhead = used < limit && self.is_full_of_overhead();
        let reason = match self.pattern {
            None if self.is_full_with_history() => {
                return ErrorKind::QuotaWithHistory { name, used, limit };
            }
            None if !is_overhead => return ErrorKind::Quota { name, used, limit },
            None => format!(
                "namespace {name:?} has {overhead} bytes of overhead (metadata of keys, locks, lost writes, deleted \
                 counters), and its quota allows {overhead_max}: raise the quota, or in a linearizable namespace \
                 delete keys, release locks or shorten the history"
            ),
            Some(pattern) if is_overhead => format!(
                "the namespaces {pattern:?} have {overhead} bytes of overhead (metadata of keys, locks, lost writes, \
                 deleted counters), and their ceiling allows {overhead_max}: ask an administrator of the cluster to \
                 raise it, or delete namespaces; in linearizable ones, deleting keys, releasing locks or a shorter \
                 history helps too"
            ),
            Some(pattern) => format!(
                "the write would exceed a ceiling: the namespaces {pattern:?} use {used} of {limit} bytes; delete \
                 keys or namespaces, shorten their histories, or ask an administrator of the cluster to raise the \
                 ceiling"
            ),
        };
        ErrorKind::Rejected { code: ErrorCode::QuotaExceeded, reason }
    }
}

/// What the limits of a namespace allow now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allowance {
    /// The lowest limit.
    pub limit: Option<u64>,
    /// Whether a limit is reached, so that the namespace may not grow.
    pub is_reached: bool,
    /// Whether the history counts towards a limit that is reached. No value may then be replaced either, since the old
    /// one would go to the history.
    pub refuses_values: bool,
    /// Whether the overhead has reached a limit, so that no lock may be acquired.
    pub refuses_locks: bool,
}

impl Allowance {
    /// Returns the quota for a write: 0 if the namespace may not grow. The group or shard checks it, since only it knows
    /// what a write replaces, and whether it is a repetition.
    pub const fn quota_for_writes(self) -> Option<u64> {
        if self.is_reached { Some(0) } else { self.limit }
    }
}

/// A namespace whose usage is summed up.
#[derive(Debug)]
struct ChargedNamespace {
    name: String,
    charge: Charge,
    /// The patterns of its ceilings.
    ceilings: Vec<String>,
}

/// The charges of namespaces and ceilings at one moment.
#[derive(Debug, Default)]
pub(crate) struct Charges {
    namespaces: BTreeMap<NamespaceId, ChargedNamespace>,
    ceilings: BTreeMap<String, Charge>,
    /// For the target of each mode switch, the namespace that it will replace.
    switch_sources: BTreeMap<NamespaceId, NamespaceId>,
    /// The first namespace that the catalog of that moment did not have.
    next_namespace: NamespaceId,
}

impl Charges {
    /// Adds up the charges of namespaces for each ceiling.
    pub(crate) fn new(catalog: &Catalog, charges: &BTreeMap<NamespaceId, Charge>) -> Self {
        let mut all = Self { next_namespace: catalog.next_namespace, ..Self::default() };
        for (name, entry) in &catalog.namespaces {
            let Some(&charge) = charges.get(&entry.id) else { continue };
            let ceilings: Vec<String> = catalog.ceilings_over(name).cloned().collect();
            for pattern in &ceilings {
                all.ceilings.entry(pattern.clone()).or_default().add(charge);
            }
            if let Some(target) = entry.hidden() {
                all.switch_sources.insert(target.id, entry.id);
            }
            let name = name.clone();
            all.namespaces.insert(entry.id, ChargedNamespace { name, charge, ceilings });
        }
        all
    }

    pub(crate) fn of_namespace(&self, id: NamespaceId) -> Option<Charge> {
        Some(self.namespaces.get(&id)?.charge)
    }

    pub(crate) fn of_ceiling(&self, pattern: &str) -> Charge {
        self.ceilings.get(pattern).copied().unwrap_or_default()
    }

    /// Returns what the limits of a namespace allow. It knows no quota of a namespace that is not summed up yet.
    pub(crate) fn allowance(&self, catalog: &Catalog, id: NamespaceId) -> Allowance {
        let mut allowance = Allowance::default();
        let mut judge = |namespace: &ChargedNamespace| {
            for limit in self.limits(catalog, namespace) {
                allowance.limit =
                    Some(allowance.limit.map_or(limit.bytes, |low| low.min(limit.bytes)));
                allowance.is_reached |= limit.is_reached();
                allowance.refuses_values |= limit.is_full_with_history();
                allowance.refuses_locks |= limit.is_full_of_overhead();
            }
        };
        if let Some(namespace) = self.namespaces.get(&id).or_else(|| self.replaced_by(catalog, id))
        {
            judge(namespace);
        } else if id >= self.next_namespace
            && !catalog.ceilings.is_empty()
            && let Some(namespace) = look_up(catalog, id, Charge::default())
        {
            judge(&namespace);
        }
        allowance
    }

    /// Returns the namespace whose name a mode switch has given to this one since the sums.
    fn replaced_by(&self, catalog: &Catalog, id: NamespaceId) -> Option<&ChargedNamespace> {
        let source = self.namespaces.get(self.switch_sources.get(&id)?)?;
        let has_name = catalog.namespaces.get(&source.name)?.id == id;
        has_name.then_some(source)
    }

    /// Returns by how many bytes a namespace may still grow; `None` if it has no limit, or is not summed up yet.
    pub(crate) fn bytes_left(&self, catalog: &Catalog, id: NamespaceId) -> Option<u64> {
        let limits = self.limits(catalog, self.namespaces.get(&id)?);
        limits.map(|limit| limit.bytes.saturating_sub(limit.charge.used())).min()
    }

    /// Returns the error of a write that a group or shard has refused for its quota. `known` is what that one stores.
    pub(crate) fn error(
        &self,
        catalog: &Catalog,
        id: NamespaceId,
        known: Charge,
    ) -> Option<ErrorKind> {
        let summed = self.of_namespace(id).unwrap_or_default();
        let (data, overhead) = (summed.data.max(known.data), summed.overhead.max(known.overhead));
        let namespace = look_up(catalog, id, Charge { data, overhead, ..summed })?;
        let limits = self.limits(catalog, &namespace);
        let cause = limits.min_by_key(|limit| (!limit.is_reached(), limit.bytes))?;
        Some(cause.error(&namespace.name))
    }

    /// Returns the quota and the ceilings of a namespace. A restore is under no ceiling: an administrator of the cluster
    /// runs it.
    fn limits<'a>(
        &'a self,
        catalog: &'a Catalog,
        namespace: &'a ChargedNamespace,
    ) -> impl Iterator<Item = Limit<'a>> {
        let quota = catalog.namespaces.get(&namespace.name).and_then(|entry| entry.quota);
        let charge = namespace.charge;
        let quota = quota.map(|bytes| Limit { pattern: None, bytes, charge });
        let is_restoring = catalog.restore_of(&namespace.name).is_some();
        let patterns = namespace.ceilings.iter().filter(move |_| !is_restoring);
        let ceilings = patterns.filter_map(move |pattern| {
            let bytes = *catalog.ceilings.get(pattern)?;
            let mut charge = self.of_ceiling(pattern);
            charge.data = charge.data.max(namespace.charge.data);
            charge.overhead = charge.overhead.max(namespace.charge.overhead);
            Some(Limit { pattern: Some(pattern), bytes, charge })
        });
        quota.into_iter().chain(ceilings)
    }
}

/// Finds a namespace in the catalog. This is a linear search.
fn look_up(catalog: &Catalog, id: NamespaceId, charge: Charge) -> Option<ChargedNamespace> {
    let (name, _) = catalog.namespaces.iter().find(|(_, entry)| entry.id == id)?;
    let ceilings = catalog.ceilings_over(name).cloned().collect();
    Some(ChargedNamespace { name: name.clone(), charge, ceilings })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::limits::OVERHEAD_LIMIT_MIN;
    use tetrarch_placement::{
        CATALOG_FORMAT, ModeSwitch, ModeSwitchPhase, NamespaceEntry, PlacementState,
    };

    /// Returns a catalog with namespaces from the id 1 on, and a ceiling of 100 bytes over `team-*`.
    fn catalog(names: &[&str]) -> Catalog {
        let mut catalog =
            Catalog { placement: Some(PlacementState::default()), ..Catalog::default() };
        catalog.finalized_format = CATALOG_FORMAT.try_into().unwrap();
        for (id, name) in (1..).zip(names) {
            let entry = NamespaceEntry { id: NamespaceId(id), ..NamespaceEntry::default_at(1) };
            catalog.namespaces.insert((*name).to_owned(), entry);
            catalog.next_namespace = NamespaceId(id + 1);
        }
        catalog.ceilings.insert("team-*".to_owned(), 100);
        catalog
    }

    fn charges(catalog: &Catalog, charges: &[Charge]) -> Charges {
        Charges::new(catalog, &(1..).map(NamespaceId).zip(charges.iter().copied()).collect())
    }

    fn data(data: u64) -> Charge {
        Charge { data, ..Charge::default() }
    }

    #[test]
    fn ceiling_limits_the_sum_and_also_later_namespaces() {
        let earlier = catalog(&["team-a", "team-b", "other"]);
        let mut later = catalog(&["team-a", "team-b", "other", "team-c"]);
        let quota_of = |charges: &Charges, catalog: &Catalog| {
            [1, 2, 3, 4].map(|id| charges.allowance(catalog, NamespaceId(id)).quota_for_writes())
        };
        let below = charges(&earlier, &[data(60), data(39), data(500)]);
        assert_eq!(quota_of(&below, &later), [Some(100), Some(100), None, Some(100)]);
        let reached = charges(&earlier, &[data(60), data(40), data(500)]);
        assert_eq!(quota_of(&reached, &later), [Some(0), Some(0), None, Some(0)]);
        let error = reached.error(&later, NamespaceId(4), Charge::default()).unwrap().to_string();
        assert!(error.contains(r#""team-*" use 100 of 100 bytes"#), "{error}");

        later.namespaces.get_mut("team-a").unwrap().quota = Some(u64::MAX);
        assert_eq!(quota_of(&reached, &later)[0], Some(0), "a quota does not lift the ceiling");
        later.ceilings.insert("team-*".to_owned(), 101);
        assert_eq!(quota_of(&reached, &later)[0], Some(101));
    }

    #[test]
    fn ceiling_applies_at_once_after_a_mode_switch() {
        let mut switching = catalog(&["team-a"]);
        let target = NamespaceEntry { id: NamespaceId(2), ..NamespaceEntry::default_at(1) };
        switching.next_namespace = NamespaceId(3);
        switching.namespaces.get_mut("team-a").unwrap().switch = Some(ModeSwitch {
            job: 1,
            phase: ModeSwitchPhase::Copying,
            epoch: 1,
            from: NamespaceId(1),
            to: Box::new(target.clone()),
            siblings: Default::default(),
            began_ms: 0,
            keys: 0,
        });
        let reached = charges(&switching, &[data(100)]);
        assert_eq!(reached.allowance(&switching, target.id).quota_for_writes(), None, "the copy");
        let mut switched = switching.clone();
        switched.namespaces.insert("team-a".to_owned(), target.clone());
        assert_eq!(reached.allowance(&switched, target.id).quota_for_writes(), Some(0));
    }

    #[test]
    fn only_overhead_refuses_locks() {
        let catalog = catalog(&["team-a"]);
        let allowance = |charge| charges(&catalog, &[charge]).allowance(&catalog, NamespaceId(1));
        let of_history = allowance(Charge { history: HISTORY_FREE_BYTES + 100, ..data(0) });
        assert!(of_history.refuses_values && !of_history.refuses_locks);
        assert!(!allowance(data(100)).refuses_locks);
        let of_overhead = allowance(Charge { overhead: OVERHEAD_LIMIT_MIN, ..data(0) });
        assert!(of_overhead.refuses_locks && of_overhead.is_reached && !of_overhead.refuses_values);
    }
}
