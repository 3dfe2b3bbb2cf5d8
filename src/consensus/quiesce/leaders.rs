//! The leader's side of quiescing: which groups led here are idle, and which nodes have agreed that
//! they are quiesced.
//!
//! Promises: a group is quiesced only after every other replica has agreed to exactly the leader
//! term and the log of this one, and only as long as each of them goes on to agree; any change ends
//! it.

use super::messages::{EntryId, LeaderTerm, QuiescedGroup};
use super::{ByGroup, QuiesceAction, QuiesceTiming, QuiesceView, Replicas};
use crate::raft::status::Role;
use std::collections::BTreeMap;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::Instant;

/// The state that must not change while a group is idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct IdleSnapshot {
    leader_term: LeaderTerm,
    last: EntryId,
    activity_count: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QuiesceStage {
    /// In use, or not yet idle for long enough.
    Busy,
    /// Idle: the other replicas are asked to agree.
    Proposed,
    /// All other replicas have agreed.
    Quiet,
}

#[derive(Debug)]
struct LeaderEntry {
    idle_snapshot: Option<IdleSnapshot>,
    since: Instant,
    stage: QuiesceStage,
    others: Vec<NodeId>,
    /// For each other replica, when the heartbeat was sent to which it last agreed.
    agreed: BTreeMap<NodeId, Instant>,
}

impl LeaderEntry {
    fn active(now: Instant, idle_snapshot: Option<IdleSnapshot>) -> Self {
        let (others, agreed) = (Vec::new(), BTreeMap::new());
        Self { idle_snapshot, since: now, stage: QuiesceStage::Busy, others, agreed }
    }

    fn quiesced_group(&self, group: GroupId) -> Option<QuiescedGroup> {
        let IdleSnapshot { leader_term, last, .. } =
            self.idle_snapshot.filter(|_| self.stage != QuiesceStage::Busy)?;
        Some(QuiescedGroup { group, leader_term, last })
    }

    /// Ends the idle state; returns whether the leader must be unquiesced.
    fn mark_active(&mut self, now: Instant, idle_snapshot: Option<IdleSnapshot>) -> bool {
        let was_quiet = self.stage == QuiesceStage::Quiet;
        *self = Self::active(now, idle_snapshot);
        was_quiet
    }
}

/// The groups that this node leads.
#[derive(Debug)]
pub(super) struct QuiescedLeaders {
    timing: QuiesceTiming,
    led: ByGroup<LeaderEntry>,
}

impl QuiescedLeaders {
    pub(super) fn new(timing: QuiesceTiming) -> Self {
        Self { timing, led: ByGroup::new() }
    }

    /// Removes the groups that are no longer here. `groups` is sorted.
    pub(super) fn retain_groups(&mut self, groups: &[GroupId]) {
        self.led.retain(|group, _| groups.binary_search(group).is_ok());
    }

    /// Removes a group that this node does not lead.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.led.remove(&group);
    }

    pub(super) fn update(
        &mut self,
        now: Instant,
        group: GroupId,
        view: &QuiesceView,
        replicas: &dyn Replicas,
    ) -> Option<QuiesceAction> {
        if view.role != Role::Leader {
            // `QuiesceRules::update` starts the ticker of a replica that neither leads nor is
            // quiesced.
            self.forget(group);
            return None;
        }
        let idle_snapshot = view.fully_applied().filter(|_| view.is_replicated).map(|last| {
            IdleSnapshot { leader_term: view.vote, last, activity_count: view.activity_count }
        });
        let entry =
            self.led.entry(group).or_insert_with(|| LeaderEntry::active(now, idle_snapshot));
        if idle_snapshot.is_none() || entry.idle_snapshot != idle_snapshot {
            // A leader that received a request has unquiesced itself already.
            let must_wake = entry.mark_active(now, idle_snapshot) && !view.is_ticking;
            return must_wake.then_some(QuiesceAction::Unquiesce(group));
        }
        if entry.stage == QuiesceStage::Busy && now.since(entry.since) >= self.timing.idle {
            let Some(others) = replicas.others(group) else {
                entry.since = now;
                return None;
            };
            entry.others = others;
            entry.stage = QuiesceStage::Proposed;
            // A group with one replica needs no agreement.
            return Self::try_quiesce(group, entry);
        }
        None
    }

    /// Quiesces a group once all other replicas have agreed.
    fn try_quiesce(group: GroupId, entry: &mut LeaderEntry) -> Option<QuiesceAction> {
        let all = entry.others.iter().all(|other| entry.agreed.contains_key(other));
        let idle_snapshot =
            entry.idle_snapshot.filter(|_| all && entry.stage == QuiesceStage::Proposed)?;
        entry.stage = QuiesceStage::Quiet;
        Some(QuiesceAction::QuiesceLeader(group, idle_snapshot.activity_count))
    }

    pub(super) fn quiesced_groups(&self, peer: NodeId) -> Vec<QuiescedGroup> {
        let of_peer = self.led.iter().filter(|(_, entry)| entry.others.contains(&peer));
        of_peer.filter_map(|(group, entry)| entry.quiesced_group(*group)).collect()
    }

    pub(super) fn on_heartbeat_reply(
        &mut self,
        now: Instant,
        peer: NodeId,
        sent: Instant,
        quiesced: &[QuiescedGroup],
        refused: &[GroupId],
    ) -> Vec<QuiesceAction> {
        let mut actions = Vec::new();
        for reported in quiesced {
            let Some(entry) = self.led.get_mut(&reported.group) else { continue };
            // The reply is to a heartbeat that is no longer valid.
            if entry.quiesced_group(reported.group) != Some(*reported) {
                continue;
            }
            if refused.contains(&reported.group) {
                let idle_snapshot = entry.idle_snapshot;
                actions.extend(
                    entry
                        .mark_active(now, idle_snapshot)
                        .then_some(QuiesceAction::Unquiesce(reported.group)),
                );
                continue;
            }
            let agreed = entry.agreed.entry(peer).or_insert(sent);
            *agreed = sent.max(*agreed);
            actions.extend(Self::try_quiesce(reported.group, entry));
        }
        actions
    }

    pub(super) fn on_heartbeat_failed(&mut self, now: Instant, peer: NodeId) -> Vec<QuiesceAction> {
        let of_peer = self.led.iter_mut().filter(|(_, entry)| entry.others.contains(&peer));
        let unquiesced = of_peer.filter_map(|(group, entry)| {
            let idle_snapshot = entry.idle_snapshot;
            entry.mark_active(now, idle_snapshot).then_some(QuiesceAction::Unquiesce(*group))
        });
        unquiesced.collect()
    }

    pub(super) fn is_quiet(&self, group: GroupId) -> bool {
        self.led.get(&group).is_some_and(|entry| entry.stage == QuiesceStage::Quiet)
    }

    pub(super) fn confirmed(&self, group: GroupId) -> Option<(LeaderTerm, Instant)> {
        let entry = self.led.get(&group).filter(|entry| entry.stage == QuiesceStage::Quiet)?;
        let earliest = entry.agreed.values().copied().min()?;
        Some((entry.idle_snapshot?.leader_term, earliest))
    }

    pub(super) fn count(&self) -> usize {
        self.led.values().filter(|entry| entry.stage == QuiesceStage::Quiet).count()
    }
}
