//! Tests of rollbacks in the groups of `testing`.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::Jobs;
use crate::tests::jobs;
use tetrarch_model::{KeyExpiry, Row};
use tetrarch_service::limits::TXN_OPS_MAX;
use tetrarch_service::testing::World;
use tetrarch_service::{ErrorCode, ErrorKind, KeyStep, Outcome, ReadMode, Step, TxnRequest};

const NAME: &str = "default";

/// A node whose keys with the prefix `p/` are rolled back.
struct Node {
    world: Arc<World>,
    service: Jobs,
}

fn prefix() -> RollbackKeys {
    RollbackKeys::Prefix("p/".into())
}

fn to(at_ms: u64) -> RollbackStart {
    RollbackStart::At(VersionAt::Time(at_ms), RollbackOptions::default())
}

fn count(step: &RollbackStep, status: RollbackStatus) -> usize {
    step.changes.iter().filter(|change| change.status == status).count()
}

impl Node {
    fn new() -> Self {
        let world = World::inline();
        Self { service: jobs(&world, world.service(1, true)), world }
    }

    fn context(&self) -> Context {
        Context::new(self.service.env().clock.now() + Duration::from_secs(30), "test")
    }

    /// Returns a time between the earlier and the later writes. Pausing does not stop the wall clock.
    fn instant(&self) -> u64 {
        let clock = &self.service.env().clock;
        let at_ms = clock.wall_ms();
        while clock.wall_ms() <= at_ms {
            std::hint::spin_loop();
        }
        at_ms
    }

    async fn write(&self, key: &str, op: WriteOp) {
        self.service.write(NAME, key.to_owned().into(), op.into(), self.context()).await.unwrap();
    }

    async fn put_with(&self, key: &str, value: &'static str, expiry: KeyExpiry) {
        self.write(key, WriteOp::Put { value: value.into(), content_type: None, expiry }).await;
    }

    async fn put(&self, key: &str, value: &'static str) {
        self.put_with(key, value, KeyExpiry::None).await;
    }

    async fn row(&self, key: &str) -> Option<Row> {
        let key = key.to_owned().into();
        self.service.get(NAME, key, ReadMode::Linearizable, self.context()).await.unwrap().row
    }

    async fn values(&self, keys: &[&str]) -> Vec<Bytes> {
        let mut values = Vec::new();
        for key in keys {
            values.push(self.row(key).await.map(|row| row.value).unwrap_or_default());
        }
        values
    }

    /// Writes and deletes the keys from `p/0` on, and returns a time between both.
    async fn lose(&self, keys: usize, expiry: KeyExpiry) -> u64 {
        for number in 0..keys {
            self.put_with(&format!("p/{number}"), "old", expiry).await;
        }
        let at_ms = self.instant();
        for number in 0..keys {
            self.write(&format!("p/{number}"), WriteOp::Delete).await;
        }
        at_ms
    }

    async fn plan(&self, start: &RollbackStart) -> RollbackStep {
        self.service.plan_rollback(NAME, &prefix(), start, &self.context()).await.unwrap()
    }

    async fn apply(&self, step: &mut RollbackStep) -> Result<(), ServiceError> {
        self.instant();
        self.service.apply_rollback(NAME, step, &self.context()).await
    }

    async fn run(&self, start: &RollbackStart) -> RollbackStep {
        let mut step = self.plan(start).await;
        self.apply(&mut step).await.unwrap();
        step
    }
}

#[tokio::test(start_paused = true)]
async fn rollback_can_be_repeated_and_undone() {
    let (node, keys) = (Node::new(), ["p/deleted", "p/changed", "p/new", "q"]);
    for key in ["p/deleted", "p/changed", "p/same", "q"] {
        node.put(key, "old").await;
    }
    let at_ms = node.instant();
    node.write(keys[0], WriteOp::Delete).await;
    for key in &keys[1..] {
        node.put(key, "new").await;
    }
    let step = node.run(&to(at_ms)).await;
    assert_eq!((step.is_atomic, count(&step, RollbackStatus::Done)), (Some(true), 3));
    assert_eq!(node.values(&keys).await, ["old", "old", "", "new"]);
    let again = node.run(&RollbackStart::Cursor(step.start.clone())).await;
    assert_eq!(count(&again, RollbackStatus::Done), 3);
    assert!(node.plan(&to(at_ms)).await.changes.is_empty());
    node.run(&to(step.undo_at_ms())).await;
    assert_eq!(node.values(&keys).await, ["", "new", "new", "new"]);
}

#[tokio::test(start_paused = true)]
async fn conflict_stops_only_a_rollback_that_fits_a_transaction() {
    for keys in [TXN_OPS_MAX, TXN_OPS_MAX + 1] {
        let node = Node::new();
        let at_ms = node.instant();
        for number in 0..keys {
            node.put(&format!("p/{number}"), "bad").await;
        }
        let start = RollbackStart::Cursor(node.plan(&to(at_ms)).await.start);
        node.put("p/7", "mine").await;
        let mut step = node.plan(&start).await;
        let result = node.apply(&mut step).await;
        assert_eq!(step.is_atomic, Some(keys == TXN_OPS_MAX));
        if keys == TXN_OPS_MAX {
            let error = result.unwrap_err();
            assert_eq!(error.error_code(), ErrorCode::PreconditionFailed);
            assert!(error.to_string().contains("\"p/7\""), "{error}");
            assert_eq!(node.values(&["p/7", "p/8"]).await, ["mine", "bad"]);
        } else {
            result.unwrap();
            assert_eq!(count(&step, RollbackStatus::Conflict), 1);
            assert_eq!(node.values(&["p/7", "p/8"]).await, ["mine", ""]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn few_changes_stay_atomic_over_several_steps() {
    let node = Node::new();
    let lease = node.service.lease_grant(Duration::from_secs(60), None, node.context()).await;
    let lease = lease.unwrap().id;
    // Expired values fill a step, and need no write.
    let (value, expiry) = (Bytes::from(vec![0; 1 << 20]), KeyExpiry::Lease(lease));
    let long = WriteOp::Put { value, content_type: None, expiry };
    let between = ["p/b", "p/c", "p/d", "p/e"];
    for key in between {
        node.write(key, long.clone()).await;
    }
    let at_ms = node.instant();
    for key in between {
        node.write(key, WriteOp::Delete).await;
    }
    node.service.lease_revoke(lease, node.context()).await.unwrap();
    node.put("p/a", "bad").await;
    node.put("p/z", "bad").await;
    let first = node.run(&to(at_ms)).await;
    assert_eq!((first.is_atomic, count(&first, RollbackStatus::Expired)), (None, 4));
    assert!(node.row("p/a").await.is_some());
    let last = node.run(&RollbackStart::Cursor(first.next.unwrap())).await;
    assert_eq!((last.is_atomic, last.next), (Some(true), None));
    assert_eq!(node.values(&["p/a", "p/b", "p/z"]).await, [""; 3]);
}

#[tokio::test(start_paused = true)]
async fn key_comes_back_with_its_lease_or_as_a_permanent_one() {
    let node = Node::new();
    let lease = node.service.lease_grant(Duration::from_secs(60), None, node.context()).await;
    let lease = lease.unwrap().id;
    node.put_with("p/a", "old", KeyExpiry::Lease(lease)).await;
    let at_ms = node.instant();
    node.put("p/a", "old").await;
    node.run(&to(at_ms)).await;
    assert_eq!(node.row("p/a").await.unwrap().lease, Some(lease));
    node.write("p/a", WriteOp::Delete).await;
    node.service.lease_revoke(lease, node.context()).await.unwrap();
    let options = RollbackOptions { keep_expired: true, ignore_clocks: false };
    node.run(&RollbackStart::At(VersionAt::Time(at_ms), options)).await;
    assert_eq!(node.row("p/a").await.unwrap().lease, None);
    assert!(node.plan(&to(at_ms)).await.changes.is_empty());
}

#[tokio::test(start_paused = true)]
async fn old_time_and_foreign_cursor_are_refused() {
    let node = Node::new();
    let cursor = RollbackStart::Cursor(node.plan(&to(node.instant())).await.start);
    let version = RollbackStart::At(VersionAt::Id(u64::MAX), RollbackOptions::default());
    for (keys, start, code) in [
        (prefix(), to(1), ErrorCode::HistoryTrimmed),
        (prefix(), version.clone(), ErrorCode::Invalid),
        (RollbackKeys::Key("p/".into()), version, ErrorCode::KeyNotFound),
        (RollbackKeys::Key("p/".into()), cursor.clone(), ErrorCode::InvalidCursor),
        (RollbackKeys::Prefix("p".into()), cursor, ErrorCode::InvalidCursor),
    ] {
        let result = node.service.plan_rollback(NAME, &keys, &start, &node.context()).await;
        assert_eq!(result.unwrap_err().error_code(), code, "{keys:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn quota_refuses_a_rollback() {
    let node = Node::new();
    node.put("p/a", "old").await;
    let at_ms = node.instant();
    node.write("p/a", WriteOp::Delete).await;
    node.world.edit_catalog(|catalog| {
        catalog.namespaces.get_mut(NAME).unwrap().quota = Some(1);
        catalog.epoch += 1;
    });
    let error = node.apply(&mut node.plan(&to(at_ms)).await).await.unwrap_err();
    assert_eq!(
        (error.error_code(), error.outcome()),
        (ErrorCode::QuotaExceeded, Outcome::NotApplied)
    );
}

#[tokio::test(start_paused = true)]
async fn key_that_came_and_went_since_the_plan_is_a_conflict() {
    for (keys, other) in [(2, ""), (TXN_OPS_MAX + 1, "old")] {
        let node = Node::new();
        let mut step = node.plan(&to(node.lose(keys, KeyExpiry::None).await)).await;
        node.lose(1, KeyExpiry::None).await;
        assert_eq!(node.apply(&mut step).await.is_err(), keys == 2);
        assert_eq!(count(&step, RollbackStatus::Conflict), 1);
        assert_eq!(node.values(&["p/0", "p/1"]).await, ["", other]);
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_step_does_not_undo_a_deletion() {
    let node = Node::new();
    let start = node.run(&to(node.lose(1, KeyExpiry::None).await)).await.start;
    node.write("p/0", WriteOp::Delete).await;
    let error = node.apply(&mut node.plan(&RollbackStart::Cursor(start)).await).await.unwrap_err();
    assert_eq!((error.error_code(), node.row("p/0").await), (ErrorCode::PreconditionFailed, None));
}

#[tokio::test(start_paused = true)]
async fn deletion_just_before_the_write_is_reported() {
    // The other client comes one round trip later each time, until the search before the write misses it.
    for delay_ms in (5..1_000).step_by(10) {
        let node = Node::new();
        let follower = Node {
            service: jobs(&node.world, node.world.service(2, true)),
            world: Arc::clone(&node.world),
        };
        let mut step = node.plan(&to(node.lose(1, KeyExpiry::None).await)).await;
        node.world.set_round_trip(Duration::from_millis(10));
        let other = async {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            node.lose(1, KeyExpiry::None).await;
        };
        if tokio::join!(Box::pin(follower.apply(&mut step)), Box::pin(other)).0.is_ok() {
            assert_eq!(count(&step, RollbackStatus::Overwritten), 1);
            return;
        }
        assert_eq!(node.row("p/0").await, None);
    }
    unreachable!("no rollback has written");
}

#[tokio::test(start_paused = true)]
async fn ttls_of_many_keys_come_back() {
    let node = Node::new();
    node.put_with("p/", "old", KeyExpiry::Ttl(600_000)).await;
    let at_ms = node.lose(20, KeyExpiry::Ttl(600_000)).await;
    // Without a TTL index this put records no deadline, so the key needs no change.
    node.put("p/", "old").await;
    let step = node.run(&to(at_ms)).await;
    assert_eq!(count(&step, RollbackStatus::Done), step.changes.len());
    for number in 0..20 {
        assert!(node.row(&format!("p/{number}")).await.unwrap().lease.is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn earlier_state_includes_a_late_finish() {
    let (node, keys) = (Node::new(), ["p/0", "p/1", "p/2", "p/3", "p/4", "p/5"]);
    let put = WriteOp::Put { value: "old".into(), content_type: None, expiry: KeyExpiry::None };
    let then = keys.map(|key| KeyStep { key: key.into(), step: Step::Write(put.clone().into()) });
    let txn = TxnRequest { then: then.into(), ..TxnRequest::default() };
    node.service.txn(NAME, txn, node.context()).await.unwrap();
    for key in keys {
        node.write(key, WriteOp::Delete).await;
    }
    let (namespace, ..) = node.service.history_of(NAME, &node.context()).await.unwrap();
    // All groups share one index, and the first change is that of the decision.
    let changes = namespace.groups.iter().flat_map(|group| node.world.changes(*group));
    let decided = changes.map(|(index, ..)| index).min().unwrap();
    let from = namespace.groups.iter().map(|group| (*group, decided)).collect();
    let cut = node.service.causal_cut(&namespace, from, &node.context()).await.unwrap();
    assert!(!cut.late.is_empty());
    let mut plan = node.plan(&to(node.instant())).await.plan;
    let cursor::Target::Cut(target) = &mut plan.target else { unreachable!("it is of a prefix") };
    (target.view, target.late) = (cut.at, cut.late);
    node.run(&RollbackStart::Cursor(Cursor::start(plan).encode())).await;
    assert_eq!(node.values(&keys).await, ["old"; 6]);
}

#[tokio::test(start_paused = true)]
async fn slow_clock_refuses_a_rollback_unless_it_is_ignored() {
    let node = Node::new();
    let at_ms = node.lose(1, KeyExpiry::None).await;
    node.put("p/0", "slow").await;
    node.world.backdate(3_600_000);
    let refused = node.service.plan_rollback(NAME, &prefix(), &to(at_ms), &node.context()).await;
    assert_eq!(refused.unwrap_err().error_code(), ErrorCode::Refused);
    let options = RollbackOptions { keep_expired: false, ignore_clocks: true };
    node.run(&RollbackStart::At(VersionAt::Time(at_ms), options)).await;
    assert_eq!(node.values(&["p/0"]).await, ["old"]);
}

#[tokio::test(start_paused = true)]
async fn earliest_time_of_a_refusal_is_accepted() {
    let node = Node::new();
    for keys in [prefix(), RollbackKeys::Key("p/0".into())] {
        let refused = node.service.plan_rollback(NAME, &keys, &to(1), &node.context()).await;
        let kind = refused.unwrap_err().kind;
        let ErrorKind::BeforeHistory { earliest_ms } = kind else { unreachable!("{kind:?}") };
        node.instant();
        node.service.plan_rollback(NAME, &keys, &to(earliest_ms), &node.context()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn key_above_a_lowered_limit_is_refused_and_the_rest_goes_on() {
    for keys in [2, TXN_OPS_MAX + 2] {
        let node = Node::new();
        node.put("p/", "too long").await;
        let at_ms = node.lose(keys, KeyExpiry::None).await;
        node.write("p/", WriteOp::Delete).await;
        node.world.edit_catalog(|catalog| {
            catalog.namespaces.get_mut(NAME).unwrap().limits.value_bytes_max = 5;
            catalog.epoch += 1;
        });
        let mut step = node.plan(&to(at_ms)).await;
        assert_eq!(count(&step, RollbackStatus::Refused), 1);
        node.apply(&mut step).await.unwrap();
        assert_eq!(count(&step, RollbackStatus::Done), keys);
    }
}
