//! Computes the exact number of lost writes from what each write's client had read.
//!
//! Why it exists: the store itself reports what it has lost; here the same is computed
//! independently, from the ids of the writes and of what their clients had read before. If the two
//! agree, both are probably right.
//!
//! Promises: a write is lost *directly* when no later writer had read it and it is not current; it
//! is lost *effectively* when it is not among the ancestors of a current one. A blind write is meant to replace
//! whatever began before its end, as it does in a linearizable namespace, so those writes are not lost. Only cells
//! count in which every outcome is known.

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
    if writes.iter().any(Write::is_unknown) {
        return None;
    }
    let mut acked: BTreeMap<&str, &Write> = BTreeMap::new();
    for write in writes.iter().filter(|write| write.is_acked()) {
        acked.insert(write.name.as_deref()?, write);
    }
    let read_by_writers: BTreeSet<&str> = acked
        .values()
        .flat_map(|write| write.replaces.iter().flatten())
        .map(|n| &**n)
        .collect_btree();
    let mut reached: BTreeSet<&str> = BTreeSet::new();
    let mut replaced_until = None;
    let mut open: Vec<&str> = current.to_vec();
    while let Some(name) = open.pop() {
        // A write that the oracle does not know.
        let write = acked.get(name)?;
        match &write.replaces {
            _ if !reached.insert(name) => {}
            Some(parents) => open.extend(parents.iter().map(|name| &**name)),
            None => replaced_until = replaced_until.max(write.acked_at()),
        }
    }
    let is_missing =
        |name: &str, write: &Write| !reached.contains(name) && Some(write.began) > replaced_until;
    let missing =
        || acked.iter().filter(|(name, write)| is_missing(name, write)).map(|(name, _)| *name);
    let lost =
        missing().filter(|name| !read_by_writers.contains(name)).map(str::to_owned).collect_btree();
    let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
    Some(LostWriteCount {
        writes: count(acked.len()),
        lost,
        without_effect: count(missing().count()),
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
    fn blind_write_loses_only_writes_that_began_after_it() {
        let blind = |name, began, ended| Write {
            began: Instant(began),
            end: Some((Instant(ended), WriteOutcome::Acked)),
            replaces: None,
            ..write(name, &[], WriteOutcome::Acked)
        };
        let writes = [
            blind("first", 1, 2),
            blind("overlaps", 4, 9),
            blind("kept", 3, 5),
            blind("later", 6, 7),
        ];
        assert_eq!(trace(&writes, &["kept"]).unwrap().lost, ["later".to_owned()].into());
        assert_eq!(trace(&writes, &["later"]).unwrap().without_effect, 0);
    }

    #[test]
    fn inexact_history_is_not_counted() {
        let root = || write("root", &[], WriteOutcome::Acked);
        assert_eq!(trace(&[root(), write("x", &["root"], WriteOutcome::Unknown)], &["root"]), None);
        assert_eq!(trace(&[root()], &["stranger"]), None);
        assert_eq!(trace(&[root()], &["root"]).unwrap().without_effect, 0);
    }
}
