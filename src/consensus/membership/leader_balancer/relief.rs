//! Transfers groups away from a node that is unfit for them or drained, and keeps an unfit node from campaigning.
//!
//! Why it exists: openraft's leader goes on while its disk hangs or is full, or while it is far slower than its
//! followers, because its heartbeats still arrive. Its requests then fail or are slow, although other nodes could
//! serve them.
//!
//! Promises: a group is transferred only to a voter that has all entries and may lead; where there is none, leadership
//! stays. The transfer writes nothing on this node. A group that no other node can lead, because only this node has
//! its newest entries, is still led here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt, stream};

use crate::limits::{
    LEADER_BALANCE_STABLE_MIN, LEADER_BALANCE_TICK, RELIEF_RETRY, RELIEF_TRANSFERS_MAX,
    UNFIT_ELECTION_BEATS,
};
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::Instant;

/// Checks this node's disk and acts on its fitness, for ever.
pub(super) async fn run(groups: Arc<Groups>) {
    let mut relief =
        Relief { groups, postponed: BTreeMap::new(), not_campaigning: BTreeSet::new() };
    let mut tick = tokio::time::interval(LEADER_BALANCE_TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut was_healthy, mut was_suspect) = (true, false);
    loop {
        tick.tick().await;
        let now = relief.groups.env().clock.now();
        let trouble = relief.groups.disk_problem();
        // After a pause of the process, writes seem to have waited for very long; they are complete
        // by the next check.
        let is_in_trouble = trouble.is_some() && was_suspect;
        was_suspect = trouble.is_some();
        let since = relief.groups.fitness().disks.record_check(now, is_in_trouble);
        if was_healthy != since.is_none() {
            was_healthy = since.is_none();
            relief.groups.metrics().disk_in_trouble.set(i64::from(!was_healthy));
            match trouble {
                Some(trouble) => {
                    tracing::error!(
                        %trouble,
                        "the disk is in trouble: transferring leadership to other nodes, if they can lead"
                    );
                }
                None => tracing::info!("the disk has recovered: this node may lead again"),
            }
        }
        let node = relief.groups.node();
        let is_drained = relief.groups.is_drained(node);
        let may_be_unfit =
            since.is_some() || relief.groups.fitness().assessment().may_be_unfit(node);
        if may_be_unfit || !relief.not_campaigning.is_empty() {
            relief.update_campaigning(now);
        }
        if may_be_unfit || is_drained {
            relief.transfer(now, is_drained).await;
        }
    }
}

struct Relief {
    groups: Arc<Groups>,
    /// Until when each group is not transferred.
    postponed: BTreeMap<GroupId, Instant>,
    /// Groups in whose elections this node does not campaign.
    not_campaigning: BTreeSet<GroupId>,
}

impl Relief {
    /// Returns since when this node is unfit to lead a group.
    fn unfit_since(&self, group: GroupId) -> Option<Instant> {
        let assessment = self.groups.fitness().assessment();
        let diagnosed = assessment.unfitness(group, self.groups.node()).map(|found| found.since);
        drop(assessment);
        self.groups.disk_in_trouble_since().or(diagnosed)
    }

    /// Allows this node to campaign in each of its groups, or forbids it while it is unfit.
    fn update_campaigning(&mut self, now: Instant) {
        self.not_campaigning.retain(|id| self.groups.group(*id).is_some());
        for group in self.groups.all() {
            let unfit_since = self.unfit_since(group.id());
            let may_campaign =
                unfit_since.is_none_or(|since| self.must_campaign(&group, now, since));
            let is_new = if may_campaign {
                self.not_campaigning.remove(&group.id())
            } else {
                self.not_campaigning.insert(group.id())
            };
            if is_new {
                group.campaign_gate().set_fit(group.raft(), may_campaign);
            }
        }
    }

    /// Returns whether no other node can be expected to win the election: no fit voter is
    /// connected, or the time for their elections has passed.
    fn must_campaign(&self, group: &Group, now: Instant, unfit_since: Instant) -> bool {
        let led = group.staleness().newest().map_or(unfit_since, |led| led.max(unfit_since));
        let timeout = self.groups.timing().heartbeat * UNFIT_ELECTION_BEATS;
        now.since(led) > timeout || self.candidates(group).is_empty()
    }

    /// Returns the other voters that are fit to lead.
    fn candidates(&self, group: &Group) -> Vec<NodeId> {
        let (node, mut voters) = (self.groups.node(), group.status().voters);
        voters.retain(|voter| *voter != node && self.groups.may_lead_group(group.id(), *voter));
        voters.into_iter().collect()
    }

    /// Transfers the groups that this node leads but should not, and that another node can take now.
    async fn transfer(&mut self, now: Instant, is_drained: bool) {
        self.postponed.retain(|_, until| now < *until);
        let (led, others): (Vec<_>, Vec<_>) =
            self.groups.all().into_iter().partition(|group| group.is_leader());
        // A node that stops or leaves gives its groups to this one as a last resort, and is still connected then.
        if self.groups.disk_in_trouble_since().is_none() {
            self.postponed
                .extend(others.iter().map(|it| (it.id(), now + LEADER_BALANCE_STABLE_MIN)));
        }
        let unwanted =
            led.into_iter().filter(|group| is_drained || self.unfit_since(group.id()).is_some());
        let waiting = unwanted.filter(|group| !self.postponed.contains_key(&group.id()));
        let moves: Vec<(Arc<Group>, NodeId)> = waiting
            .filter_map(|group| Some((Arc::clone(&group), self.successor(&group)?)))
            .collect();
        let transfers = moves.into_iter().map(|(group, to)| async move {
            let is_taken = group.transfer_leader(to).await;
            (group, to, is_taken)
        });
        let mut done = stream::iter(transfers).buffer_unordered(RELIEF_TRANSFERS_MAX);
        while let Some((group, to, is_taken)) = done.next().await {
            if group.is_leader() {
                tracing::warn!(
                    group = %group.id(),
                    %to,
                    "leadership transfer failed, retrying later"
                );
                self.postponed.insert(group.id(), now + RELIEF_RETRY);
                continue;
            }
            tracing::info!(group = %group.id(), %to, is_taken, "leadership transferred");
            self.groups.metrics().hand_overs.inc();
        }
    }

    /// Returns the node that should lead a group instead: one of the fit voters with the most
    /// entries, if nearly caught up. Groups spread over voters with equally many entries.
    fn successor(&self, group: &Group) -> Option<NodeId> {
        let (groups, mut fit) = (&*self.groups, self.candidates(group));
        // A transfer needs the direct link, on which alone a node reports its fitness.
        let is_direct = |voter: &NodeId| {
            groups.transport().suspicion(*voter).is_none() && !groups.is_relayed(*voter)
        };
        fit.retain(is_direct);
        // A disk in trouble fails requests, so a drained node is better. Otherwise the rules of the balancer hold.
        if groups.disk_in_trouble_since().is_none() {
            let (now, catalog) = (groups.env().clock.now(), groups.catalog().borrow().clone()?);
            let is_unfit = self.unfit_since(group.id()).is_some();
            fit.retain(|voter| {
                let is_stable = groups.fitness().stable_from(*voter).is_none_or(|from| from <= now);
                (is_stable || is_unfit) && !super::leaves(&catalog, group.id(), *voter)
            });
        } else if fit.is_empty() {
            fit.extend(group.status().voters.into_iter().filter(is_direct));
            let now = groups.env().clock.now();
            fit.retain(|it| {
                *it != groups.node()
                    && groups.is_available(*it)
                    && groups.fitness().is_fit(now, *it)
            });
        }
        // A voter that has become slow together with this node may not be diagnosed yet.
        let bad_links = |voter: &NodeId| groups.fitness().bad_links(*voter);
        let fewest =
            fit.iter().filter(|voter| group.is_nearly_caught_up(**voter)).map(bad_links).min();
        fit.retain(|voter| Some(bad_links(voter)) == fewest);
        let max = fit.iter().filter_map(|voter| group.match_index(*voter)).max();
        fit.retain(|voter| group.is_nearly_caught_up(*voter) && group.match_index(*voter) == max);
        let turn = group.id().0.checked_rem(fit.len() as u64)?;
        fit.get(usize::try_from(turn).ok()?).copied()
    }
}
