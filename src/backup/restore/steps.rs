//! The steps in which the linearizable namespaces of a backup are written: one chunk each.
//!
//! The steps are in rounds. The first round has all keys, and each later one the next chunk of changes
//! of each group. No two steps of a round have the same key, so they can run at the same time.
//!
//! Promises: the same manifest has the same steps. Writing all steps from any complete one on leaves each
//! key with its last value, whatever later steps had written before. The cluster stores the number of
//! complete steps, so their order must be the same in every release.

use std::collections::BTreeMap;

use crate::manifest::{Chunk, Manifest};

/// A chunk to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step<'a> {
    /// The number of steps before it.
    pub(super) number: u64,
    pub(super) chunk: &'a Chunk,
    /// Whether the chunk has changes, and not rows.
    pub(super) has_changes: bool,
}

/// Returns the number of steps.
pub(super) fn count(manifest: &Manifest) -> u64 {
    let keys = manifest.groups.iter().map(|group| group.keys.len());
    let changes = manifest.changes.iter().map(|changes| changes.chunks.len());
    u64::try_from(keys.chain(changes).sum::<usize>()).unwrap_or(u64::MAX)
}

/// Returns the steps, by round.
pub(super) fn rounds(manifest: &Manifest) -> Vec<Vec<Step<'_>>> {
    let mut rounds: Vec<Vec<&Chunk>> =
        vec![manifest.groups.iter().flat_map(|group| &group.keys).collect()];
    // A group can have changes for several restore points, which follow each other.
    let mut last_round: BTreeMap<u64, usize> = BTreeMap::new();
    for changes in &manifest.changes {
        let round = last_round.entry(changes.group).or_default();
        for chunk in &changes.chunks {
            *round += 1;
            match rounds.get_mut(*round) {
                Some(chunks) => chunks.push(chunk),
                None => rounds.push(vec![chunk]),
            }
        }
    }
    let mut numbers = 0_u64..;
    let numbered = rounds.into_iter().enumerate().map(|(round, chunks)| {
        let step = |(chunk, number)| Step { number, chunk, has_changes: round > 0 };
        chunks.into_iter().zip(&mut numbers).map(step).collect()
    });
    numbered.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_first_and_a_round_has_one_chunk_of_each_group() {
        let chunks = |names: &[&str]| -> Vec<_> {
            names.iter().map(|name| serde_json::json!({ "sha256": name, "bytes": 1 })).collect()
        };
        let rows = |group: u64, keys: &[&str]| {
            serde_json::json!({ "group": group, "applied": 0, "rows": 0, "digest": 0,
                "keys": chunks(keys), "leases": chunks(&["lease"]) })
        };
        let changes = |group: u64, names: &[&str]| serde_json::json!({ "group": group, "after": 0, "last": 0, "chunks": chunks(names) });
        let manifest: Manifest = serde_json::from_value(serde_json::json!({
            "format": 1, "id": "b", "release": "", "cluster": null, "namespaces": [],
            "eventual": [], "late_leases": [],
            "groups": [rows(1, &["a", "b"]), rows(2, &["c"])],
            "changes": [changes(1, &["d", "e"]), changes(2, &["f"]), changes(1, &["g"])],
        }))
        .unwrap();
        let text = |step: &Step<'_>| {
            format!(
                "{}{}{}",
                step.number,
                if step.has_changes { "+" } else { "" },
                step.chunk.sha256
            )
        };
        let found: Vec<Vec<String>> =
            rounds(&manifest).iter().map(|round| round.iter().map(text).collect()).collect();
        assert_eq!(found, [&["0a", "1b", "2c"][..], &["3+d", "4+f"], &["5+e"], &["6+g"]]);
        assert_eq!(count(&manifest), 7);
    }
}
