//! Chooses from which directories the rows of a group come, and computes them.
//!
//! The log is always that of the most up-to-date replica. If its checkpoint lacks rows, the first of
//! these that is possible is done:
//!
//! 1. The log is applied to a whole replica that reaches its beginning. Nothing is lost.
//! 2. The log is applied to the readable rows. Rows that stay unknown are taken from other damaged
//!    replicas that reach the log, and then from replicas that do not, as older values.
//!
//! Promises: entries of two logs are joined only at an entry that is committed or that both have.

use std::collections::BTreeMap;

use super::RecoveryError;
use super::directory::NodeDirectory;
use super::salvage::ranges::{self, KeyRange};
use super::salvage::{self, Context, Doubts, GroupRows};
use super::survivor::{Survivor, best};
use tetrarch_consensus::raft::offline::{OfflineError, OfflineReplica, apply_log_to, entry_at};
use tetrarch_model::rows::OFFSET_KEY;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_storage::State;

/// From where the rows of a group come. Directories are named by their positions.
#[derive(Clone, Debug)]
pub(super) struct Source {
    /// The directory with the most up-to-date log.
    pub(super) log: usize,
    /// The replica whose rows are taken.
    pub(super) base: Part,
    /// The replicas for the rows that it lacks, the best one first.
    others: Vec<Part>,
}

/// A replica, and how far it is applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    at: usize,
    pub(super) node: NodeId,
    /// The last entry of its own log that is applied.
    own_to: u64,
    /// Whether the most up-to-date log continues there.
    reaches_log: bool,
}

impl Source {
    /// Chooses the source of a group; `None` if no directory has a readable replica.
    pub(super) fn choose(survivors: &[Survivor<'_>], group: GroupId) -> Option<Self> {
        let log = best(survivors, group)?;
        let newest = survivors.get(log)?;
        let base = Part { at: log, node: newest.node, own_to: u64::MAX, reaches_log: true };
        let is_whole = |at: usize| {
            survivors.get(at).is_some_and(|survivor| survivor.directory.lost(group.0).is_empty())
        };
        if is_whole(log) {
            return Some(Self { log, base, others: Vec::new() });
        }
        let others = survivors.iter().enumerate().filter(|(at, _)| *at != log);
        let mut others: Vec<Part> =
            others.filter_map(|(at, other)| Part::of(at, other, newest, group)).collect();
        others.sort_by_key(|part| std::cmp::Reverse((part.reaches_log, part.own_to)));
        Some(match others.iter().find(|part| part.reaches_log && is_whole(part.at)) {
            Some(whole) => Self { log, base: *whole, others: Vec::new() },
            None => Self { log, base, others },
        })
    }

    /// Computes the rows of a group in the state of the base, which is returned. `opened` has each
    /// directory with a state that has its checkpoints.
    pub(super) fn build<'a>(
        &self,
        opened: &[(&NodeDirectory, &'a State)],
        group: GroupId,
        context: Context<'_>,
    ) -> Result<(&'a State, Doubts), RecoveryError> {
        let failed = |source| RecoveryError::Replica { group: group.0, source };
        let get = |at: usize| *opened.get(at).expect("every directory is opened");
        let lacks_offset = |part: &Part| {
            get(part.at).0.lost(group.0).iter().any(|range| range.contains(OFFSET_KEY))
        };
        // The replicas that have the offset come first, and tell it to the others.
        let mut parts: Vec<_> = [&self.base].into_iter().chain(&self.others).enumerate().collect();
        parts.sort_by_key(|(_, part)| lacks_offset(part));
        let (mut replayed, mut constant) = (BTreeMap::new(), None::<(u64, _)>);
        for (position, part) in parts {
            let (directory, state) = get(part.at);
            let (rows, mut lost) = (GroupRows { state, group }, directory.lost(group.0).to_vec());
            let before = state.get(group.0, OFFSET_KEY)?;
            if let Some((_, offset)) = constant.clone().filter(|(from, _)| *from <= before.index) {
                rows.put(OFFSET_KEY, offset)?;
                lost = ranges::without(&lost, &[OFFSET_KEY.into()..ranges::after(OFFSET_KEY)]);
            }
            let next = part.reaches_log.then(|| get(self.log).0);
            let doubts =
                replay(rows, context, &lost, (directory, part.own_to), next).map_err(failed)?;
            // An offset only grows: it was the same at every index in between.
            let is_same = state.get(group.0, OFFSET_KEY)?.value == before.value;
            if is_same && part.reaches_log && !lacks_offset(part) && constant.is_none() {
                constant = Some((before.index, before.value));
            }
            replayed.insert(position, (rows, doubts));
        }
        let (rows, mut doubts) = replayed.remove(&0).expect("the base is replayed");
        for (part, (other, its)) in self.others.iter().zip(replayed.into_values()) {
            match part.reaches_log {
                true => salvage::take_known((rows, &mut doubts), (other, &its))?,
                false => salvage::take_older((rows, &mut doubts), (other, &its), part.node)?,
            }
            other.state.drop_group(group.0)?;
        }
        let (directory, state) = get(self.base.at);
        if !directory.lost(group.0).is_empty() {
            salvage::finish(rows, context, &mut doubts)?;
        }
        Ok((state, doubts))
    }
}

impl Part {
    /// Returns how far a replica agrees with the most up-to-date one; `None` if that is not known of any
    /// entry.
    fn of(at: usize, other: &Survivor<'_>, newest: &Survivor<'_>, group: GroupId) -> Option<Self> {
        let OfflineReplica { committed, last, .. } = other.replicas.get(&group)?;
        let target = newest.replicas.get(&group)?;
        let checkpoint = target.checkpoint?;
        let has_checkpoint =
            entry_at(&other.directory.log, group, checkpoint.index) == Some(checkpoint);
        let shared = [
            *committed,
            last.filter(|_| *last == target.last),
            has_checkpoint.then_some(checkpoint),
        ];
        let own_to = shared.into_iter().flatten().map(|entry| entry.index).max()?;
        let is_logged = |index| entry_at(&newest.directory.log, group, index).is_some();
        let reaches_log = (own_to + 1..=checkpoint.index).all(is_logged);
        Some(Self { at, node: other.node, own_to, reaches_log })
    }
}

/// Applies the log of a directory up to an index to the rows of its checkpoint, and then the log of
/// `next`.
fn replay(
    rows: GroupRows<'_>,
    context: Context<'_>,
    lost: &[KeyRange],
    (directory, own_to): (&NodeDirectory, u64),
    next: Option<&NodeDirectory>,
) -> Result<Doubts, OfflineError> {
    let GroupRows { state, group } = rows;
    let mut logs = [(directory, own_to)].into_iter().chain(next.map(|next| (next, u64::MAX)));
    if directory.lost(group.0).is_empty() {
        logs.try_for_each(|(of, last)| apply_log_to(&of.log, state, group, last, None))?;
        return Ok(Doubts::default());
    }
    let mut replay = salvage::prepare(rows, context, lost)?;
    for (of, last) in logs {
        let rewrite = &mut |index, command| replay.rewrite(index, command);
        apply_log_to(&of.log, state, group, last, Some(rewrite))?;
    }
    Ok(replay.doubts)
}

impl NodeDirectory {
    /// Applies the log of a group to `state`, which has the checkpoints of this directory.
    pub(super) fn apply_log(
        &self,
        state: &State,
        group: GroupId,
        context: Context<'_>,
    ) -> Result<(), RecoveryError> {
        let node = self.node().unwrap_or(NodeId(0));
        let base = Part { at: 0, node, own_to: u64::MAX, reaches_log: false };
        Source { log: 0, base, others: Vec::new() }
            .build(&[(self, state)], group, context)
            .map(drop)
    }
}
