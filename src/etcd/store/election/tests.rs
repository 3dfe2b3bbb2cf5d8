//! Tests of locks and elections: their order, and what ends a wait and what does not.

use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::timeout;

use super::*;
use crate::store::testing::TestEtcd;
use tetrarch_model::NodeId;
use tetrarch_placement::{Layout, Right};

/// Longer than every timeout of a step, on the paused clock.
const LONG: Duration = Duration::from_secs(60);

/// A lock, and the leases 1 to 4.
struct Queue {
    etcd: TestEtcd,
    election: Election,
}

impl Queue {
    async fn new(layout: Layout) -> Self {
        let etcd = TestEtcd::new(layout).await;
        for lease in 1..=4 {
            etcd.namespace.grant(lease, 100_000, &etcd.context()).await.unwrap();
        }
        Self { election: etcd.namespace.election(b"/locks/job").unwrap(), etcd }
    }

    /// Returns a lock that lease 1 holds.
    async fn held(layout: Layout) -> Self {
        let queue = Self::new(layout).await;
        assert_eq!(outcome(&mut queue.enter(1).await).await.unwrap().key, "/locks/job/1");
        queue
    }

    async fn enter(&self, lease: i64) -> Candidate {
        self.election.enter(lease, None, &self.etcd.context()).await.unwrap()
    }

    async fn unlock(&self, lease: i64) -> u64 {
        self.etcd.txn(vec![deletion(&self.election.key_of(lease))]).await
    }

    /// Returns the leases in the queue, once the background work is done.
    async fn leases(&self) -> Vec<i64> {
        tokio::time::sleep(LONG).await;
        let read =
            self.etcd.namespace.range(&self.election.by_age(), false, &self.etcd.context()).await;
        read.unwrap().result.keys.iter().map(|key| key.lease).collect()
    }
}

async fn outcome(candidate: &mut Candidate) -> Result<Candidacy, ElectionError> {
    timeout(LONG, candidate.wait()).await.unwrap()
}

/// Checks that a candidate waits until an event, and returns how that ends its wait.
async fn after<T>(
    candidate: &mut Candidate,
    event: impl Future<Output = T>,
) -> Result<Candidacy, ElectionError> {
    let mut wait = candidate.wait().boxed();
    timeout(LONG, &mut wait).await.unwrap_err();
    event.await;
    timeout(LONG, wait).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn candidates_win_in_the_order_of_their_arrival() {
    for layout in [Layout::Etcd, Layout::Kubernetes] {
        let queue = Queue::held(layout).await;
        let (mut second, leaving, mut last) =
            (queue.enter(4).await, queue.enter(3).await, queue.enter(2).await);
        let mut wait = last.wait().boxed();
        timeout(LONG, &mut wait).await.unwrap_err();
        drop(leaving);
        let won = after(&mut second, queue.unlock(1)).await.unwrap();
        drop(second);
        timeout(LONG, &mut wait).await.unwrap_err();
        assert_eq!(queue.leases().await, [4, 2]);
        let released = queue.unlock(4).await;
        let next = timeout(LONG, wait).await.unwrap().unwrap();
        assert!(next.created > won.created && next.revision >= released);
    }
}

#[tokio::test(start_paused = true)]
async fn keys_are_those_of_etcd_and_stay_in_one_partition() {
    let queue = Queue::new(Layout::Kubernetes).await;
    assert_eq!(
        [26, -26].map(|lease| queue.election.key_of(lease)),
        ["/locks/job/1a", "/locks/job/-1a"]
    );
    queue.etcd.namespace.election(b"job").unwrap();
    assert_eq!(queue.etcd.namespace.election(b"/job").unwrap_err(), Refusal::SeveralPartitions);
    let refused = queue.election.enter(9, None, &queue.etcd.context()).await;
    assert_eq!(refused.unwrap_err(), Refusal::LeaseNotFound.into());
}

#[tokio::test(start_paused = true)]
async fn a_candidate_whose_lease_ends_never_wins() {
    for layout in [Layout::Etcd, Layout::Kubernetes] {
        let queue = Queue::held(layout).await;
        let revoke =
            async |lease| queue.etcd.namespace.revoke(lease, &queue.etcd.context()).await.unwrap();
        assert_eq!(after(&mut queue.enter(2).await, revoke(2)).await, Err(ElectionError::Expired));
        let both = async { (queue.unlock(1).await, revoke(3).await) };
        assert_eq!(after(&mut queue.enter(3).await, both).await, Err(ElectionError::Expired));
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_gives_up_takes_nothing_from_another_call_of_its_lease() {
    let queue = Queue::held(Layout::Etcd).await;
    drop(queue.enter(1).await);
    let (earlier, _other, mut retry) =
        (queue.enter(2).await, queue.enter(3).await, queue.enter(2).await);
    assert_eq!(queue.leases().await, [1, 2, 3]);
    after(&mut retry, queue.unlock(1)).await.unwrap();
    drop(earlier);
    assert_eq!(queue.leases().await, [2, 3]);
    drop((queue.enter(4).await, queue.enter(4).await));
    assert_eq!(queue.leases().await, [2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_dropped_during_its_write_leaves_no_key() {
    let queue = Queue::new(Layout::Etcd).await;
    assert!(queue.enter(1).now_or_never().is_none());
    assert!(queue.leases().await.is_empty());
    assert_eq!(
        queue.election.leader(&queue.etcd.context()).await,
        Ok((3, None)),
        "a put and a deletion"
    );
}

#[tokio::test(start_paused = true)]
async fn waits_and_withdrawals_outlast_a_time_without_a_leader() {
    let queue = Queue::held(Layout::Etcd).await;
    let (leaving, mut waiter) = (queue.enter(2).await, queue.enter(3).await);
    queue.etcd.world.leader.send_replace(None);
    assert!(!leaving.withdraw().await);
    let recovery = async {
        queue.etcd.world.leader.send_replace(Some(NodeId(1)));
        queue.unlock(1).await
    };
    after(&mut waiter, recovery).await.unwrap();
    assert_eq!(queue.leases().await, [3]);
}

#[tokio::test(start_paused = true)]
async fn a_release_that_is_compacted_before_it_is_seen_ends_the_wait() {
    let queue = Queue::held(Layout::Etcd).await;
    let release = async {
        queue.unlock(1).await;
        queue.etcd.put("other", "").await;
        let revision = queue.etcd.put("other", "").await;
        queue.etcd.namespace.compact(revision, true, &queue.etcd.context()).await.unwrap();
        // The feed forgets its events.
        tokio::time::sleep(LONG).await;
    };
    after(&mut queue.enter(2).await, release).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn lost_rights_and_a_stop_end_the_wait_and_delete_the_key() {
    let queue = Queue::held(Layout::Etcd).await;
    let ann = queue.etcd.user("ann", &[("/locks/", &[Right::Read, Right::Write, Right::Watch])]);
    queue.etcd.namespace.grant(5, 100_000, &ann).await.unwrap();
    let mut waiter = queue.election.enter(5, None, &ann).await.unwrap();
    let error = after(&mut waiter, async { queue.etcd.user("ann", &[]) }).await.unwrap_err();
    assert!(error.to_string().contains("permissions"), "{error}");
    assert!(waiter.withdraw().await);
    let mut waiter = queue.enter(2).await;
    let stopped = after(&mut waiter, async { queue.etcd.service.env().tasks.end_waits() }).await;
    assert_eq!(stopped, Err(ElectionError::Ended(WatchEnd::Stopping)));
    assert!(waiter.withdraw().await);
    assert_eq!(queue.leases().await, [1]);
}

#[tokio::test(start_paused = true)]
async fn an_observer_gets_each_value_of_the_leader_and_none_of_a_waiter() {
    let Queue { etcd, election } = Queue::new(Layout::Etcd).await;
    let mut leaders = election.observe(etcd.context()).boxed();
    let mut values = async || {
        let mut values = Vec::new();
        while let Ok(next) = timeout(LONG, leaders.try_next()).await {
            values.push(next.unwrap().unwrap().1.value);
        }
        values
    };
    assert!(values().await.is_empty());
    let long = "x".repeat(200_000);
    for (key, value) in [("2", "a"), ("1", "waiter"), ("2", &long), ("2", "c")] {
        etcd.put(&format!("/locks/job/{key}"), value.to_owned()).await;
    }
    assert_eq!(values().await, ["a", &long, "c"]);
    etcd.delete("/locks/job/2").await;
    assert_eq!(values().await, ["waiter"]);
}
