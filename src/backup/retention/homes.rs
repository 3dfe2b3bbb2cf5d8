//! Keeps the last copy of each home, which any number of later backups may lack.
//!
//! Promises: while a home exists, the intact backup with its newest copy stays. It also stays for
//! `DELETED_HOME_KEPT_FOR` after the first backup that shows its deletion, and so does that one, which tells the time.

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
        let mut having = backups.clone();
        having.retain(|backup| backup.home_copies.contains_key(&home));
        having.sort_by_key(|backup| Reverse((backup.home_copies.get(&home), &backup.id)));
        // A newer copy in a backup that has lost some other part may still be the best one.
        for backup in having {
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

/// Returns the oldest backup after whose end a home never existed; `None` if it still does.
fn first_after_deletion<'a>(backups: &[&'a Stored], home: u64) -> Option<&'a Stored> {
    let last_seen_ms = |backup: &&Stored| match backup.last_homes.contains_key(&home) {
        true => Some(backup.end_ms()),
        false => backup.home_copies.get(&home).copied(),
    };
    let seen_ms = backups.iter().filter_map(last_seen_ms).max()?;
    let whole = backups.iter().copied().filter(|backup| backup.condition == Condition::Whole);
    whole.filter(|backup| backup.end_ms() > seen_ms).min_by_key(|backup| backup.end_ms())
}

/// Refuses an order that removes the only intact copy of a home that the newest remaining backup lacks.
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
