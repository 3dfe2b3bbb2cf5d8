//! Keeps the last copy of each home, which any number of later backups may lack.
//!
//! A *home* is a namespace with a Raft group of its own in one zone. A backup goes on without a home that is down, so
//! keeping only the newest backups could remove all copies of it. A home is named by the id of its namespace. Of each
//! backup, `last_homes` are the homes that existed at its end, and `home_copies` are those whose data it has.
//!
//! Promises: while a home exists, the intact backup with its newest copy stays. After a deletion, that backup stays for
//! `DELETED_HOME_KEPT_FOR`, counted from the first backup in which the home no longer exists. That one stays as long,
//! because the next pruning needs its time too.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Decision, KeptFor};
use crate::error::PruneError;
use crate::id::is_of_future;
use crate::limits::DELETED_HOME_KEPT_FOR;
use crate::survey::{Condition, Stored};
use tetrarch_runtime::CollectBTree;

/// For the id of each backup with the newest intact copy of homes: the ids of their namespaces.
pub(super) type Sources<'a> = BTreeMap<&'a str, Vec<u64>>;

/// Keeps the backups of one history that homes need. `unreadable` are the ids of those with a damaged chunk.
///
/// A decision has the reason for which its backup stays, or `None` if it goes. An earlier reason is not replaced.
pub(super) fn keep_last_copies<'a>(
    decisions: &mut [Decision<'a>],
    unreadable: &BTreeSet<&str>,
    now_ms: u64,
) -> Sources<'a> {
    let mut backups: Vec<&Stored> = decisions.iter().map(|(backup, _)| *backup).collect();
    backups.retain(|backup| !is_of_future(&backup.id, now_ms));
    let homes: BTreeSet<u64> =
        backups.iter().flat_map(|backup| backup.home_copies.keys()).copied().collect_btree();
    let mut sources = Sources::new();
    let mut needed = BTreeSet::new();
    for home in homes {
        if let Some(first) = first_after_deletion(&backups, home) {
            let age_ms = now_ms.saturating_sub(first.end_ms());
            if u128::from(age_ms) > DELETED_HOME_KEPT_FOR.as_millis() {
                continue;
            }
            needed.insert(first.id.as_str());
        }
        let mut with_copy = backups.clone();
        with_copy.retain(|backup| backup.home_copies.contains_key(&home));
        with_copy.sort_by_key(|backup| Reverse((backup.home_copies.get(&home), &backup.id)));
        // Keep all from the newest copy to the first intact backup: a damaged one may have lost only other parts.
        for backup in with_copy {
            needed.insert(backup.id.as_str());
            if backup.condition == Condition::Whole && !unreadable.contains(backup.id.as_str()) {
                sources.entry(backup.id.as_str()).or_default().push(home);
                break;
            }
        }
    }
    for (backup, kept) in decisions {
        if needed.contains(backup.id.as_str()) {
            kept.get_or_insert(KeptFor::LastOfHome);
        }
    }
    sources
}

/// Returns the first whole backup that ended after the home was last known to exist; `None` if there is none yet.
fn first_after_deletion<'a>(backups: &[&'a Stored], home: u64) -> Option<&'a Stored> {
    let last_seen_ms = |backup: &&Stored| match backup.last_homes.contains_key(&home) {
        true => Some(backup.end_ms()),
        false => backup.home_copies.get(&home).copied(),
    };
    let seen_ms = backups.iter().filter_map(last_seen_ms).max()?;
    let whole = backups.iter().copied().filter(|backup| backup.condition == Condition::Whole);
    whole.filter(|backup| backup.end_ms() > seen_ms).min_by_key(|backup| backup.end_ms())
}

/// Refuses the removal of backups by their ids if it takes the last intact copy of a home that still exists, according
/// to the newest backup that stays.
pub(super) fn check_none_is_last(decisions: &[Decision<'_>]) -> Result<(), PruneError> {
    let mut staying = Vec::new();
    let mut going = Vec::new();
    for (backup, kept) in decisions {
        match (backup.condition, kept) {
            (Condition::Whole, Some(_)) => staying.push(*backup),
            (Condition::Whole, None) => going.push(*backup),
            _ => {}
        }
    }
    let newest = staying.iter().max_by_key(|backup| backup.end_ms());
    for (home, name) in newest.iter().flat_map(|newest| &newest.last_homes) {
        let has_copy = |backup: &&Stored| backup.home_copies.contains_key(home);
        if !staying.iter().any(has_copy)
            && let Some(last) = going.iter().copied().rfind(has_copy)
        {
            return Err(PruneError::LastOfHome { id: last.id.clone(), name: name.clone() });
        }
    }
    Ok(())
}
