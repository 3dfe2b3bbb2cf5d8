//! Begins the election of a replica that a poll has chosen.
//!
//! The replica tells its own openraft that the leader has transferred the leadership to it. Its vote
//! requests then override the leases of the voters, whichever leader they are for (`raft::wire::Candidacy`).
//! openraft makes no pre-vote for that and ignores that elections are disabled, so the poll and the
//! `CampaignGate` are the only guards.
//!
//! Promises: a replica whose vote has changed since the poll does not campaign. At most
//! `CAMPAIGNS_MAX` elections of a node run at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::limits::{CAMPAIGN_WAIT_MAX, CAMPAIGNS_MAX};
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::raft::types::{TransferRequest, Vote};
use tetrarch_model::GroupId;

/// The last takeover of a group by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Campaign {
    /// It waits for its turn, or for votes.
    Running,
    /// Its time is over. It was for this term.
    Ended(u64),
}

/// The takeovers of a node.
#[derive(Debug)]
pub(super) struct Campaigns {
    last: Mutex<BTreeMap<GroupId, Campaign>>,
    turns: Semaphore,
}

impl Default for Campaigns {
    fn default() -> Self {
        Self { last: Mutex::default(), turns: Semaphore::new(CAMPAIGNS_MAX) }
    }
}

impl Campaigns {
    /// Returns the last takeover of a group.
    pub(super) fn of(&self, group: GroupId) -> Option<Campaign> {
        self.last.lock().get(&group).copied()
    }

    /// Forgets the groups that have left this node.
    pub(super) fn retain(&self, is_here: impl Fn(GroupId) -> bool) {
        self.last.lock().retain(|group, _| is_here(*group));
    }
}

/// Lets a replica campaign that had `vote` in the poll. Its election is overdue after `time`.
pub(super) fn start(groups: &Arc<Groups>, group: Arc<Group>, vote: Vote, time: Duration) {
    groups.takeovers.campaigns.last.lock().insert(group.id(), Campaign::Running);
    let owned = Arc::clone(groups);
    groups.env().tasks.spawn("takeover election", async move {
        let campaigns = &owned.takeovers.campaigns;
        if let Ok(_turn) = timeout(CAMPAIGN_WAIT_MAX, campaigns.turns.acquire()).await {
            campaign(&owned, &group, vote, time).await;
        }
        campaigns.last.lock().insert(group.id(), Campaign::Ended(vote.leader_id.term + 1));
    });
}

async fn campaign(groups: &Groups, group: &Group, vote: Vote, time: Duration) {
    if !group.campaign_gate().may_campaign() {
        return;
    }
    let mut leader = group.watch_leader();
    leader.mark_unchanged();
    let request = TransferRequest::new(vote, groups.node().0, None);
    // The vote has changed, or the replica has stopped.
    let Ok(Ok(())) = group.raft().handle_transfer_leader(request).await else { return };
    // If the election fails, the timers must repeat it, also in a quiesced group.
    group.quiesce_state().set_ticker(true);
    groups.metrics().takeovers.inc();
    let elected = async { while leader.changed().await.is_ok() && leader.borrow().is_none() {} };
    // The next poll finds out what has become of the election.
    timeout(time, elected).await.ok();
}
