//! Computes the exact number of lost writes from what each write's client had read.
//!
//! Why it exists: the store itself reports what it has lost; here the same is computed
//! independently, from the ids of the writes and of what their clients had read before. If the two
//! agree, both are probably right.
//!
//! Promises: a write is lost *directly* when no later writer had read it and it is not current; it
//! is lost *effectively* when it is not among the ancestors of a current one. Only cells count in
//! which every write's client had read before and every outcome is known.

use std::collections::{BTreeMap, BTreeSet};

use super::values::Write;
use tetrarch_runtime::CollectBTree;

/// The losses of one cell.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostWriteCount {
    /// The number of acknowledged writes.
    pub writes: u64,
    /// The ids of the directly lost writes.
    pub lost: BTreeSet<String>,
    /// The number of writes without effect.
    pub without_effect: u64,
}

/// Computes the losses of a cell with these current writes; `None` when they cannot be exact.
pub fn trace(writes: &[Write], current: &[&str]) -> Option<LostWriteCount> {
    let mut parents: BTreeMap<&str, &[Box<str>]> = BTreeMap::new();
    for write in writes {
        if write.is_unknown() {
            return None;
        }
        if write.is_acked() {
            parents.insert(write.name.as_deref()?, write.replaces.as_deref()?);
        }
    }
    let read_by_writers: BTreeSet<&str> =
        parents.values().flat_map(|replaces| replaces.iter().map(|n| &**n)).collect_btree();
    let mut reached: BTreeSet<&str> = BTreeSet::new();
    let mut open: Vec<&str> = current.to_vec();
    while let Some(name) = open.pop() {
        // A write that the oracle does not know.
        let replaces = parents.get(name)?;
        if reached.insert(name) {
            open.extend(replaces.iter().map(|name| &**name));
        }
    }
    let lost = parents
        .keys()
        .filter(|name| !read_by_writers.contains(**name) && !current.contains(*name))
        .map(|name| (*name).to_owned())
        .collect_btree();
    let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
    Some(LostWriteCount {
        writes: count(parents.len()),
        lost,
        without_effect: count(parents.len() - reached.len()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::WriteOutcome;
    use tetrarch_runtime::Instant;

    fn write(name: &str, replaces: &[&str], outcome: WriteOutcome) -> Write {
        Write {
            number: 1,
            site: 1,
            began: Instant(1),
            end: Some((Instant(2), outcome)),
            name: Some(name.into()),
            order: None,
            replaces: Some(replaces.iter().map(|name| Box::from(*name)).collect()),
        }
    }

    #[test]
    fn abandoned_branch_has_no_effect() {
        let writes = [
            write("root", &[], WriteOutcome::Acked),
            write("a", &["root"], WriteOutcome::Acked),
            write("b", &["root"], WriteOutcome::Acked),
            write("b2", &["b"], WriteOutcome::Acked),
            write("refused", &["b"], WriteOutcome::NotApplied),
        ];
        let traced = trace(&writes, &["a"]).unwrap();
        assert_eq!(traced.lost, ["b2".to_owned()].into());
        assert_eq!((traced.writes, traced.without_effect), (4, 2));
        let both = trace(&writes, &["a", "b2"]).unwrap();
        assert_eq!((both.lost.len(), both.without_effect), (0, 0));
    }

    #[test]
    fn inexact_history_is_not_counted() {
        let root = || write("root", &[], WriteOutcome::Acked);
        assert_eq!(trace(&[root(), write("x", &["root"], WriteOutcome::Unknown)], &["root"]), None);
        assert_eq!(trace(&[root()], &["stranger"]), None);
        let blind = Write { replaces: None, ..root() };
        assert_eq!(trace(&[blind], &["root"]), None);
        assert_eq!(trace(&[root()], &["root"]).unwrap().without_effect, 0);
    }
}
