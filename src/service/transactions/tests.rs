//! Tests of transactions across groups.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::resolver;
use crate::Stepping;
use crate::testing::World;
use crate::{
    Comparison, Context, IdempotencyKey, KeyStep, KeyTest, Outcome, ReadMode, ScanRequest, Service,
    ServiceError, Step, TxnRequest, TxnResult,
};
use tetrarch_model::rows::LOCKS_KEY;
use tetrarch_model::{Cmp, KeyReply, NumberOp, Patch, Row, WriteOp};

mod contention;
mod fencing;
mod history;
mod outcomes;
mod simulation;

/// A service with its resolver.
struct Node {
    service: Service,
    resolver: tokio::task::JoinHandle<()>,
}

impl Node {
    #[allow(clippy::disallowed_methods, reason = "a test aborts the task to kill the node")]
    fn start(world: &Arc<World>, node: u64) -> Self {
        let service = world.service(node, true);
        Self { resolver: tokio::spawn(resolver::run(service.clone())), service }
    }

    fn resolved(&self) -> u64 {
        self.service.coordinator.metrics.transactions.resolved.get()
    }

    fn batched(&self) -> u64 {
        self.service.coordinator.metrics.transactions.batched.get()
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResult, ServiceError> {
        self.service.txn("default", request, within(&self.service, 5_000)).await
    }

    async fn value(&self, key: &str) -> Option<String> {
        let (key, context) = (Bytes::copy_from_slice(key.as_bytes()), within(&self.service, 2_000));
        let read = self.service.get("default", key, ReadMode::Linearizable, context).await.unwrap();
        read.row.map(|row| String::from_utf8(row.value.to_vec()).unwrap())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.resolver.abort();
    }
}

fn within(service: &Service, ms: u64) -> Context {
    Context::new(service.env().clock.now() + Duration::from_millis(ms), "test")
}

fn change(key: &str, patch: Patch) -> KeyStep {
    KeyStep {
        key: Bytes::copy_from_slice(key.as_bytes()),
        step: Step::Write(WriteOp::Patch { patch }.into()),
    }
}

fn add(key: &str, amount: i64) -> KeyStep {
    change(key, Patch::Number(NumberOp::Add(amount.to_string().parse().unwrap())))
}

fn all(then: impl IntoIterator<Item = KeyStep>) -> TxnRequest {
    TxnRequest { then: then.into_iter().collect(), ..TxnRequest::default() }
}

fn transfer(from: &str, to: &str, amount: i64) -> TxnRequest {
    let (key, least) =
        (Bytes::copy_from_slice(from.as_bytes()), amount.to_string().parse().unwrap());
    TxnRequest {
        compare: vec![Comparison { key: key.clone(), test: KeyTest::Number(Cmp::Ge, least) }],
        then: vec![add(from, -amount), add(to, amount)],
        or_else: vec![KeyStep { key, step: Step::Get }],
    }
}

#[tokio::test(start_paused = true)]
async fn transfer_compares_numbers_in_either_group() {
    let node = Node::start(&World::new(), 1);
    let opened = node.txn(all([add("a", 90), add("b", 90)])).await.unwrap();
    assert_ne!(opened.groups[0], opened.groups[1]);
    for (from, to) in [("a", "b"), ("b", "a")] {
        let refused = node.txn(transfer(from, to, 500)).await.unwrap().reply;
        assert!(!refused.succeeded && matches!(refused.results[..], [KeyReply::Found(Some(_))]));
        assert!(node.txn(transfer(from, to, 9)).await.unwrap().reply.succeeded);
    }
    assert!(node.txn(transfer("a", "b", 90)).await.unwrap().reply.succeeded);
    assert_eq!([node.value("a").await.unwrap(), node.value("b").await.unwrap()], ["0", "180"]);
}

#[tokio::test(start_paused = true)]
async fn rejected_step_in_any_group_aborts_all() {
    for bad in 0..4 {
        let (world, keys) = (World::new(), ["a", "b", "c", "d"]);
        let node = Node::start(&world, 1);
        node.txn(all([change(keys[bad], Patch::Append("text".into()))])).await.unwrap();
        let error = node.txn(all(keys.map(|key| add(key, 1)))).await.unwrap_err();
        assert_eq!((error.op, error.outcome()), (Some(bad), Outcome::NotApplied), "{error}");
        for (at, key) in keys.iter().enumerate() {
            assert_eq!(node.value(key).await.as_deref(), (at == bad).then_some("text"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn repetitions_at_one_time_get_one_result() {
    let world = World::new();
    let nodes = [1, 2, 3].map(|node| Node::start(&world, node));
    let read = KeyStep { key: "c".into(), step: Step::Get };
    let request = all([add("a", 1), add("b", 1), read]);
    let send = async |Node { service, .. }: &Node| {
        let idempotency_key = Some(IdempotencyKey::new("once".into(), [1; 16]));
        let context = Context { idempotency_key, ..within(service, 5_000) };
        service.txn("default", request.clone(), context).await.unwrap()
    };
    let results = join_all(nodes.iter().map(send)).await;
    assert_eq!(results.iter().filter(|result| !result.replayed).count(), 1);
    assert!(results.iter().all(|result| result.reply == results[0].reply), "{results:?}");
    assert_eq!(nodes[0].value("b").await.unwrap(), "1");
}

#[tokio::test(start_paused = true)]
async fn callers_on_hot_keys_all_succeed() {
    let world = World::new();
    world.set_round_trip(Duration::from_millis(2));
    let nodes = [1, 2, 3].map(|node| Node::start(&world, node));
    let caller = async |number: usize| {
        for round in 0..5 {
            let keys = [0, 1 + round, 7].map(|step| format!("hot-{}", (number + step) % 10));
            nodes[number % 3].txn(all(keys.map(|key| add(&key, 1)))).await.unwrap();
        }
    };
    join_all((0..64).map(caller)).await;
    let values =
        join_all((0..10).map(async |key| nodes[0].value(&format!("hot-{key}")).await)).await;
    let sum: u64 = values.iter().map(|value| value.as_ref().unwrap().parse::<u64>().unwrap()).sum();
    assert_eq!(sum, 64 * 5 * 3);
    assert!(nodes[0].service.coordinator.metrics.transactions.conflicts.get() > 0);
}

#[tokio::test(start_paused = true)]
async fn keys_of_a_dead_coordinator_are_free_in_two_seconds() {
    for (proposals, value) in [(1, None), (2, Some("1"))] {
        let world = World::new();
        world.set_round_trip(Duration::from_millis(5));
        let (leader, coordinator) = (Node::start(&world, 1), Node::start(&world, 2));
        tokio::select! {
            biased;
            () = async { while world.proposals() < proposals { tokio::time::sleep(Duration::from_millis(1)).await } } => world.kill(2),
            result = coordinator.txn(all([add("a", 1), add("b", 1)])) => panic!("{result:?}"),
        }
        assert!(!world.rows_at(LOCKS_KEY).is_empty());
        let request = ScanRequest { read: ReadMode::Linearizable, ..ScanRequest::default() };
        let counted = leader.service.count(
            "default",
            request,
            Stepping::default(),
            within(&leader.service, 2_000),
        );
        assert_eq!(counted.await.unwrap().count, if value.is_some() { 2 } else { 0 });
        let values = join_all(["a", "b"].map(|key| leader.value(key))).await;
        assert!(values.iter().all(|found| found.as_deref() == value), "{values:?}");
        assert!(world.rows_at(LOCKS_KEY).is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_leave_memory_to_the_holder_of_a_lock() {
    let world = World::new();
    world.set_round_trip(Duration::from_millis(2));
    let (leader, node) = (Node::start(&world, 1), Node::start(&world, 2));
    leader.service.memory().set_limit(16 << 20);
    let append = |key| change(key, Patch::Append("x".into()));
    let results = join_all((0..60).map(|_| node.txn(all(["a", "b"].map(append))))).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

#[tokio::test(start_paused = true)]
async fn quota_counts_the_whole_transaction() {
    let world = World::new();
    let node = Node::start(&world, 1);
    let set_quota = |bytes| {
        world.edit_catalog(|it| it.namespaces.get_mut("default").unwrap().quota = Some(bytes));
    };
    let grow = |key, bytes| change(key, Patch::Append(vec![b'x'; bytes].into()));
    set_quota(2_000);
    let error = node.txn(all([grow("a", 1_500), grow("b", 1_500)])).await.unwrap_err();
    assert_eq!((error.code(), error.op), ("quota_exceeded", Some(1)));
    for (large, small) in [("a", "b"), ("b", "a")] {
        set_quota(2_000);
        node.txn(all([grow(large, 1_500)])).await.unwrap();
        set_quota(1);
        let delete = KeyStep { key: large.into(), step: Step::Write(WriteOp::Delete.into()) };
        node.txn(all([grow(small, 1), delete])).await.unwrap();
    }
}
