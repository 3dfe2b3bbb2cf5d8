//! Merges the shards that the directories have of an eventual namespace.
//!
//! Promises: a cell that is lost in one shard is never taken for a removed one. Where the other shards
//! lack writes that the damaged one had, the range is named.

use super::RecoveryError;
use super::directory::NodeDirectory;
use super::salvage::ranges::{self, KeyRange};
use super::salvage::{Doubts, OlderRange};
use tetrarch_eventual::{OfflineShard, ReadError, storage_group_id};
use tetrarch_model::NodeId;
use tetrarch_model::eventual::rows;
use tetrarch_placement::{Catalog, NamespaceEntry};
use tetrarch_storage::State;

/// A shard, which may be merged from several.
pub(super) struct Merged<'a> {
    pub(super) state: &'a State,
    pub(super) shard: OfflineShard,
    pub(super) doubts: Doubts,
    node: NodeId,
}

/// Merges the readable shards of a namespace; `None` if there is none. `opened` has each directory with a
/// state that has its checkpoints.
pub(super) fn merge<'a>(
    opened: &[(&NodeDirectory, &'a State)],
    catalog: &Catalog,
    name: &str,
    entry: &NamespaceEntry,
) -> Result<Option<Merged<'a>>, RecoveryError> {
    let group = storage_group_id(entry.id);
    let mut whole_first = opened.to_vec();
    whole_first.sort_by_key(|(directory, _)| !directory.lost(group).is_empty());
    let mut merged: Option<Merged<'_>> = None;
    for (directory, state) in whole_first {
        // The report names the directory in which it cannot be read.
        let Ok((shard, lost)) = directory.shard_with_lost(state, catalog, name, entry) else {
            continue;
        };
        let node = directory.node().unwrap_or(NodeId(0));
        let Some(merged) = &mut merged else {
            // The idempotency records are those of the first shard. They go with its head.
            let others = ranges::without(directory.lost(group), &[ranges::of_kind(rows::CELL)]);
            let doubts = Doubts { lost, lacks_records: !others.is_empty(), ..Doubts::default() };
            merged = Some(Merged { state, shard, doubts, node });
            continue;
        };
        let broken = |source| RecoveryError::Shard { namespace: name.to_owned(), source };
        merged.add(&shard, &lost, node).map_err(broken)?;
        state.drop_group(group)?;
    }
    Ok(merged)
}

impl Merged<'_> {
    fn add(
        &mut self,
        other: &OfflineShard,
        its_lost: &[KeyRange],
        node: NodeId,
    ) -> Result<(), ReadError> {
        let (mine, its) = (self.shard.vector()?, other.vector()?);
        let Doubts { lost, older, .. } = &mut self.doubts;
        let mut note = |ranges: Vec<KeyRange>, node| {
            older.extend(ranges.into_iter().map(|range| OlderRange { range, node, index: None }));
        };
        if !its.includes(&mine) {
            note(ranges::without(lost, its_lost), node);
        }
        if !mine.includes(&its) {
            note(ranges::without(its_lost, lost), self.node);
        }
        lost.iter().try_for_each(|range| self.shard.fill(other, range))?;
        its_lost.iter().try_for_each(|range| other.fill(&self.shard, range))?;
        *lost = ranges::common(lost, its_lost);
        self.shard.merge(other)
    }
}
