//! Switches one replica between quiesced and active.
//!
//! Promises: after [`QuiesceState::ensure_awake`], a proposal, a membership change or a leadership
//! transfer meets a leader whose lease a quorum has renewed, or is rejected as by any deposed
//! leader. A request that arrives while the leader quiesces is never missed: either the request
//! sees that the leader is quiesced, or the leader sees the request and stays active.
//!
//! Relies on: openraft's lease, without which openraft rejects proposals when no quorum has
//! confirmed the leader recently, and on its ticker, which costs nothing while it is stopped.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::LinearizerOption;

use crate::limits::QUIESCE_RENEW_MAX;
use crate::raft::campaign_gate::CampaignGate;
use crate::raft::types::Raft;
use crate::takeover::first_quorum::FirstQuorum;
use tetrarch_model::GroupId;

/// The quiesce state of a replica.
#[derive(Debug)]
pub struct QuiesceState {
    group: GroupId,
    raft: Raft,
    /// Half of the lease. A lease older than that is renewed, so that it does not expire just
    /// afterwards.
    fresh: Duration,
    is_quiet: AtomicBool,
    is_ticking: AtomicBool,
    activity_count: AtomicU64,
    renewing: tokio::sync::Mutex<()>,
    first_quorum: FirstQuorum,
    pub(crate) campaign_gate: CampaignGate,
}

impl QuiesceState {
    /// Creates the state of a replica that has just started and is active. A leader's lease lasts
    /// for `lease`.
    pub fn new(group: GroupId, raft: Raft, lease: Duration) -> Self {
        Self {
            group,
            raft,
            fresh: lease / 2,
            is_quiet: AtomicBool::new(false),
            is_ticking: AtomicBool::new(true),
            activity_count: AtomicU64::new(0),
            renewing: tokio::sync::Mutex::default(),
            first_quorum: FirstQuorum::default(),
            campaign_gate: CampaignGate::default(),
        }
    }

    /// The replica's group.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Returns how many requests the replica has received.
    pub fn activity_count(&self) -> u64 {
        self.activity_count.load(Ordering::SeqCst)
    }

    /// Returns whether the replica's ticker runs.
    pub fn is_ticking(&self) -> bool {
        self.is_ticking.load(Ordering::SeqCst)
    }

    /// Starts or stops the ticker: the timers of heartbeats and of elections.
    pub fn set_ticker(&self, on: bool) {
        self.is_ticking.store(on, Ordering::SeqCst);
        self.raft.runtime_config().tick(on);
        self.campaign_gate.set_ticking(&self.raft, on);
    }

    /// Stops the ticker of a follower. It also clears the quiesced state that the replica may have
    /// kept from its time as a leader; otherwise the next request would start the ticker, and the
    /// follower would campaign.
    pub fn quiesce_follower(&self) {
        self.is_quiet.store(false, Ordering::SeqCst);
        self.set_ticker(false);
    }

    /// Quiesces the leader, unless it received a request since this activity count.
    pub fn quiesce_leader(&self, activity_count: u64) {
        // The order matters: a request that finds the leader quiesced starts a ticker that is
        // stopped already.
        self.set_ticker(false);
        self.is_quiet.store(true, Ordering::SeqCst);
        if self.activity_count() != activity_count {
            self.set_ticker(true);
            self.is_quiet.store(false, Ordering::SeqCst);
        }
    }

    /// Records that the group is in use and waits until its leader is active, which it is at once
    /// unless it is quiesced or new. Call this before every request that openraft rejects without a
    /// lease.
    pub async fn ensure_awake(&self) {
        self.activity_count.fetch_add(1, Ordering::SeqCst);
        if self.is_quiet.load(Ordering::SeqCst) {
            self.renew_lease().await;
        }
        self.wait_for_first_quorum().await;
    }

    /// Waits while this replica is about to lead.
    pub async fn wait_for_first_quorum(&self) {
        self.first_quorum.wait(&self.raft).await;
    }

    async fn renew_lease(&self) {
        let _one_at_a_time = self.renewing.lock().await;
        if !self.is_quiet.load(Ordering::SeqCst) {
            return;
        }
        self.set_ticker(true);
        let option = LinearizerOption::new(Some(self.fresh), true);
        let renewal = self.raft.get_read_linearizer(option.with_wait_timeout(QUIESCE_RENEW_MAX));
        // Without a quorum openraft rejects the next request to this leader, as it would without
        // quiescing.
        match tokio::time::timeout(QUIESCE_RENEW_MAX, renewal).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => {
                tracing::info!(
                    group = %self.group,
                    %error,
                    "leader lease not renewed after unquiescing"
                );
            }
            Err(_elapsed) => {
                tracing::info!(
                    group = %self.group,
                    "leader lease not renewed after unquiescing: no quorum"
                );
            }
        }
        self.is_quiet.store(false, Ordering::SeqCst);
    }
}
