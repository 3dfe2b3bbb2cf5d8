//! Problems of quotas and ceilings: keys and values, or the overhead, are near their limit or have reached it.
//!
//! A *quota* limits the size of one namespace, and a *ceiling* that of all namespaces whose names match a pattern. Each
//! also limits, as a separate sum, the *overhead*: what is stored besides keys and values, such as metadata and locks.

use super::text::size;
use super::{Facts, NamespaceFacts, Problem, Severity, Subject};
use crate::Ceiling;
use crate::limits::HEALTH_QUOTA_PERCENT;
use tetrarch_model::limits::ROW_OVERHEAD_BYTES;
use tetrarch_model::usage::overhead_limit;
use tetrarch_placement::{Mode, matches_pattern};

pub(super) fn problems(facts: &Facts) -> Vec<Problem> {
    let of_quotas = facts.namespaces.iter().filter_map(quota);
    of_quotas.chain(facts.ceilings.iter().filter_map(|one| ceiling(facts, one))).collect()
}

/// How much of a limit is used.
#[derive(Clone, Copy)]
struct Level {
    used: u64,
    limit: u64,
    is_overhead: bool,
}

impl Level {
    /// Returns the level of the data or of the overhead, whichever is fuller; `None` below `HEALTH_QUOTA_PERCENT`.
    fn of(used: u64, overhead: u64, limit: u64) -> Option<Self> {
        let of_overhead = Self { used: overhead, limit: overhead_limit(limit), is_overhead: true };
        let levels = [of_overhead, Self { used, limit, is_overhead: false }];
        let highest = levels.into_iter().max_by_key(|level| level.percent())?;
        (highest.percent() >= u128::from(HEALTH_QUOTA_PERCENT)).then_some(highest)
    }

    fn percent(self) -> u128 {
        u128::from(self.used) * 100 / u128::from(self.limit.max(1))
    }

    /// Returns a limit that leaves room also if the usage is far above the present one.
    fn suggested_limit(self) -> u64 {
        self.limit.max(self.used).saturating_mul(2)
    }

    const fn severity(self) -> Severity {
        if self.used >= self.limit { Severity::Critical } else { Severity::Warning }
    }

    fn effect(self) -> String {
        let (used, limit) = (size(self.used), size(self.limit));
        let are = if self.used >= self.limit { "are" } else { "will be" };
        if self.is_overhead {
            format!(
                "{used} of {limit} are used for overhead: the metadata of keys, locks and their history, lost \
                 writes, or deleted counters. New keys and locks {are} refused with 507."
            )
        } else {
            format!("{used} of {limit} are used. Writes {are} refused with 507.")
        }
    }
}

fn quota(namespace: &NamespaceFacts) -> Option<Problem> {
    let (name, quota) = (&namespace.name, namespace.quota?);
    let used = namespace.bytes?.saturating_add(namespace.history_bytes);
    let Some(level) = Level::of(used, namespace.overhead_bytes, quota) else {
        return uncounted_overhead(namespace, quota);
    };
    let remedy = match (level.is_overhead, namespace.mode, namespace.history_bytes) {
        (true, Mode::Eventual, _) => {
            "Raise the quota, or copy the keys to a new namespace with `kv export` and `kv import`: the records of \
             lost writes are kept, and so are some of deleted counters."
                .to_owned()
        }
        (true, Mode::Linearizable, _) => {
            "Delete keys, release locks, shorten the history, or raise the quota.".to_owned()
        }
        (false, _, 0) => "Delete keys, or raise the quota.".to_owned(),
        (false, _, old) => format!(
            "{} are old values in the history: shorten the history, or raise the quota.",
            size(old)
        ),
    };
    Some(Problem {
        code: "quota",
        severity: level.severity(),
        subject: Subject { namespace: Some(name.clone()), ..Subject::default() },
        title: format!("Namespace {name} has used {} % of its quota", level.percent()),
        since_ms: None,
        effect: level.effect(),
        remedy,
        command: Some(format!("tetrarch ns set {name} --quota {}", level.suggested_limit())),
    })
}

/// Warns of the overhead of keys that were written before catalog format 6: it will fill the quota once it is counted.
fn uncounted_overhead(namespace: &NamespaceFacts, quota: u64) -> Option<Problem> {
    let name = &namespace.name;
    let overhead = namespace.keys.unwrap_or(0).saturating_mul(ROW_OVERHEAD_BYTES);
    let level = Level::of(0, overhead, quota)?;
    Some(Problem {
        code: "quota",
        severity: Severity::Warning,
        subject: Subject { namespace: Some(name.clone()), ..Subject::default() },
        title: format!("The metadata of namespace {name} needs {} % of its quota", level.percent()),
        since_ms: None,
        effect: format!(
            "It has at least {} of overhead. Keys from before release 0.6.0 count only after a resharding, a restore or \
             a mode switch. New keys and locks may then be refused with 507.",
            size(overhead)
        ),
        remedy: "Raise the quota.".to_owned(),
        command: Some(format!("tetrarch ns set {name} --quota {}", overhead.saturating_mul(2))),
    })
}

fn ceiling(facts: &Facts, Ceiling { pattern, bytes, charge }: &Ceiling) -> Option<Problem> {
    let level = Level::of(charge.used(), charge.overhead, *bytes)?;
    let stored = |namespace: &&NamespaceFacts| match level.is_overhead {
        true => namespace.overhead_bytes,
        false => namespace.bytes.unwrap_or(0).saturating_add(namespace.history_bytes),
    };
    let covered = facts.namespaces.iter().filter(|one| matches_pattern(pattern, &one.name));
    let largest = &covered.max_by_key(stored)?.name;
    let raised = level.suggested_limit();
    Some(Problem {
        code: "ceiling",
        severity: level.severity(),
        subject: Subject { namespace: Some(largest.clone()), ..Subject::default() },
        title: format!("The namespaces {pattern} have used {} % of their ceiling", level.percent()),
        since_ms: None,
        effect: level.effect(),
        remedy: format!(
            "The largest is {largest}. Delete keys or namespaces, or have an administrator of the cluster raise the \
             ceiling."
        ),
        command: Some(format!("tetrarch cluster ceiling '{pattern}' {raised}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::tests::healthy;
    use tetrarch_model::limits::OVERHEAD_LIMIT_MIN;
    use tetrarch_service::quota::Charge;

    #[test]
    fn overhead_is_named_before_and_after_it_counts() {
        let mut facts = healthy();
        facts.namespaces[0].quota = Some(OVERHEAD_LIMIT_MIN);
        assert_eq!(problems(&facts), []);
        facts.namespaces[0].keys = Some(OVERHEAD_LIMIT_MIN / ROW_OVERHEAD_BYTES);
        let [uncounted] = &problems(&facts)[..] else { panic!() };
        assert_eq!(uncounted.severity, Severity::Warning);
        assert!(uncounted.effect.contains("count only after a resharding"), "{uncounted:?}");
        facts.namespaces[0].overhead_bytes = OVERHEAD_LIMIT_MIN;
        let [counted] = &problems(&facts)[..] else { panic!() };
        assert_eq!(counted.severity, Severity::Critical);
        assert!(counted.effect.contains("New keys and locks are refused"), "{counted:?}");
    }

    #[test]
    fn full_ceiling_names_its_largest_namespace() {
        let mut facts = healthy();
        let larger = NamespaceFacts {
            name: "offers".to_owned(),
            bytes: Some(u64::MAX),
            ..facts.namespaces[0].clone()
        };
        facts.namespaces.push(larger);
        let charge = Charge { data: 95, ..Charge::default() };
        facts.ceilings.push(Ceiling { pattern: "o*".to_owned(), bytes: 100, charge });
        let found = ceiling(&facts, &facts.ceilings[0]).unwrap();
        assert_eq!(found.title, "The namespaces o* have used 95 % of their ceiling");
        assert_eq!(found.subject.namespace.as_deref(), Some("offers"));
    }
}
