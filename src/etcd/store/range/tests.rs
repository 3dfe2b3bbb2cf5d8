//! Tests of ranges and read-only transactions: against a simple model, and under pressure and faults.

use std::collections::BTreeMap;

use fastrand::Rng;
use futures_util::future::join_all;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, TryStreamExt};

use super::*;
use crate::store::testing::TestEtcd;
use tetrarch_model::etcd::{Compare, CompareTarget, SortTarget, Step};
use tetrarch_model::{Cmp, NodeId};
use tetrarch_placement::Layout;
use tetrarch_service::ErrorCode;
use tetrarch_service::testing::LinkState;

type Keys = BTreeMap<Bytes, KeyValue>;
type Pieces = BoxStream<'static, Result<(usize, Bytes), EtcdError>>;

const OPTIONS: ReadOptions =
    ReadOptions { is_serializable: false, measure: |it| it.key.len() + it.value.len() };
const MIB: usize = 1 << 20;

fn encode(keys: Vec<KeyValue>, _are_first: bool) -> Vec<u8> {
    keys.into_iter().flat_map(|it| [it.key, it.value]).collect::<Vec<_>>().concat()
}

fn prefix(text: &str) -> Range {
    Range { span: TestEtcd::prefix(text), ..Range::default() }
}

fn code(error: EtcdError) -> ErrorCode {
    let EtcdError::Service(error) = error else { panic!("{error}") };
    error.error_code()
}

async fn size(node: &TestEtcd, range: &Range) -> Result<SizedRead, EtcdError> {
    Box::pin(node.namespace.size_range(range, OPTIONS, &node.context())).await
}

/// Begins a response, and takes its first piece without losing it.
async fn begin(node: &TestEtcd, range: &Range) -> Pieces {
    let mut pieces = Box::pin(size(node, range).await.unwrap().pieces(encode).peekable());
    pieces.as_mut().peek().await;
    pieces
}

async fn finish(pieces: Pieces) -> Result<Vec<u8>, EtcdError> {
    Ok(pieces.map_ok(|(_, piece)| piece).try_collect::<Vec<_>>().await?.concat())
}

/// Returns a node with a budget of 16 MiB and 20 MB of keys, and their encoding.
async fn large() -> (TestEtcd, Vec<u8>) {
    let (node, mut all) = (TestEtcd::new(Layout::Etcd).await, Vec::new());
    for number in 0..50_u8 {
        let (key, value) = (format!("k{number:02}"), vec![number; 400_000]);
        all.extend([key.as_bytes(), &value].concat());
        node.put(&key, value).await;
    }
    node.service.memory().set_limit(16 * MIB);
    (node, all)
}

fn expected(keys: &Keys, range: &Range) -> RangeResult {
    let mut keys: Vec<_> =
        keys.values().filter(|it| range.span.contains(&it.key)).cloned().collect();
    let count = keys.len() as u64;
    keys.retain(|it| !range.count_only && it.revision.cast_signed() >= range.revisions.0);
    keys.retain(|it| range.creations.1 == 0 || it.created.cast_signed() <= range.creations.1);
    let field = |it: &KeyValue| match range.sort {
        SortTarget::Key => (0, it.key.clone()),
        SortTarget::Value => (0, it.value.clone()),
        SortTarget::Version => (it.version, Bytes::new()),
        SortTarget::Created => (it.created, Bytes::new()),
        SortTarget::Revision => (it.revision, Bytes::new()),
    };
    match range.is_descending {
        true => keys.sort_by_key(|it| std::cmp::Reverse(field(it))),
        false => keys.sort_by_key(field),
    }
    let more = range.limit > 0 && keys.len() as u64 > range.limit;
    keys.truncate(if more { usize::try_from(range.limit).unwrap() } else { usize::MAX });
    keys.iter_mut().filter(|_| range.keys_only).for_each(|it| it.value.clear());
    RangeResult { keys, count, more }
}

fn random_key(rng: &mut Rng) -> String {
    let start = rng.choice(["!", "/r/a/", "/r/a/", "/r/a/\0", "/r/b.c/d/", "z"]).unwrap();
    format!("{start}{:02}", rng.u8(..60))
}

fn random_range(rng: &mut Rng, revisions: &[u64]) -> Range {
    let from = if rng.bool() { "\0".to_owned() } else { random_key(rng) };
    let ends = [String::new(), "\0".to_owned(), "\0".to_owned(), random_key(rng)];
    let [revision, min, max] =
        [2, 5, 5].map(|n| if rng.u8(..n) == 0 { *rng.choice(revisions).unwrap() } else { 0 });
    let sorts = [SortTarget::Version, SortTarget::Created, SortTarget::Revision, SortTarget::Value];
    Range {
        span: Span::new(from.into(), rng.choice(ends).unwrap().into()),
        revision,
        limit: rng.choice([0, 0, 1, 7, 70]).unwrap(),
        sort: sorts.get(rng.usize(..10)).copied().unwrap_or_default(),
        is_descending: rng.u8(..4) == 0,
        keys_only: rng.u8(..4) == 0,
        count_only: rng.u8(..8) == 0,
        revisions: (min.cast_signed(), 0),
        creations: (0, max.cast_signed()),
    }
}

/// Makes a write in the store and in the model. Returns its revision.
async fn random_write(node: &TestEtcd, rng: &mut Rng, keys: &mut Keys) -> u64 {
    let name = random_key(rng);
    let (key, before) = (Bytes::from(name.clone()), keys.remove(name.as_bytes()));
    if rng.u8(..5) == 0 {
        return node.delete(&name).await;
    }
    let value =
        Bytes::from(vec![rng.u8(..); if rng.u8(..12) == 0 { 200_000 } else { rng.usize(..3) }]);
    let revision = node.put(&name, value.clone()).await;
    let (created, version) = before.map_or((revision, 1), |it| (it.created, it.version + 1));
    keys.insert(key.clone(), KeyValue { key, value, created, revision, version, lease: 0 });
    revision
}

#[tokio::test(start_paused = true)]
async fn ranges_agree_with_a_model() {
    let seed = std::env::var("TETRARCH_SEED").map_or(74, |seed| seed.parse().unwrap());
    for layout in [Layout::Etcd, Layout::Kubernetes] {
        let (node, mut rng) = (TestEtcd::new(layout).await, Rng::with_seed(seed));
        let (mut keys, mut past) = (Keys::new(), BTreeMap::new());
        for number in 1..=300 {
            let revision = random_write(&node, &mut rng, &mut keys).await;
            past.extend((number % 100 == 0).then(|| (revision, keys.clone())));
        }
        let revisions: Vec<_> = past.keys().copied().collect();
        for _ in 0..if layout == Layout::Etcd { 200 } else { 50 } {
            let mut range = random_range(&mut rng, &revisions);
            range.revision *= u64::from(layout == Layout::Etcd);
            let expected = expected(past.get(&range.revision).unwrap_or(&keys), &range);
            let whole = node.namespace.range(&range, false, &node.context()).await.unwrap();
            assert!(whole.result == expected, "seed {seed}: {range:?}");

            let (mut sized, encoded) =
                (size(&node, &range).await.unwrap(), encode(expected.keys, true));
            assert_eq!(sized.lengths().sum::<usize>(), encoded.len(), "seed {seed}: {range:?}");
            sized.plan.kept.take_if(|_| rng.bool());
            random_write(&node, &mut rng, &mut keys).await;
            assert!(
                finish(sized.pieces(encode).boxed()).await == Ok(encoded),
                "seed {seed}: {range:?}"
            );
        }
        assert_eq!(node.service.memory().reserved(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn count_is_right_after_more_changes_than_it_reads_events() {
    let node = TestEtcd::new(Layout::Etcd).await;
    node.fill("a", 150, "").await;
    let revision = node.put("b", "").await;
    node.fill(&"a".repeat(4_000), 600, "").await;
    node.delete("a000").await;
    for (revision, count) in [(revision, 150), (0, 650)].repeat(2) {
        let range = Range { revision, limit: 1, ..prefix("a") };
        assert_eq!(
            node.namespace.range(&range, false, &node.context()).await.unwrap().result.count,
            count
        );
    }
}

#[tokio::test(start_paused = true)]
async fn clients_that_do_not_read_starve_nobody_and_can_continue() {
    let (node, all) = large().await;
    let (mut paused, budget) = (Vec::new(), node.service.memory());
    for range in [prefix("k0"), Range { span: single(b"k00"), ..Range::default() }] {
        for _ in 0..50 {
            paused.push(begin(&node, &range).await);
            assert!(budget.reserved() <= budget.limit());
        }
    }
    assert!(finish(begin(&node, &prefix("k")).await).await.unwrap() == all);
    node.delete("k").await;
    for sent in join_all(paused.into_iter().step_by(10).map(finish)).await {
        let sent = sent.unwrap();
        assert!([400_003, 4_000_030].contains(&sent.len()) && all.starts_with(&sent));
    }
    assert_eq!(budget.reserved(), 0);
}

#[tokio::test(start_paused = true)]
async fn compaction_ends_a_response_only_if_its_versions_are_gone() {
    let (node, all) = large().await;
    let revision = node.put("other", "").await;
    let (spared, current) = (begin(&node, &prefix("k")).await, begin(&node, &prefix("k")).await);
    let fixed = begin(&node, &Range { revision, ..prefix("k") }).await;
    node.namespace.compact(node.put("k40-new", "").await, true, &node.context()).await.unwrap();
    assert!(finish(spared).await.unwrap() == all);
    let changed = node.put("k40", vec![0; 400_000]).await;
    node.namespace.compact(changed, true, &node.context()).await.unwrap();
    assert_eq!(finish(current).await.err(), Some(overtaken()));
    assert_eq!(finish(fixed).await.err(), Some(Refusal::Compacted(changed).into()));
}

#[tokio::test(start_paused = true)]
async fn response_continues_at_a_replica_that_has_its_revision() {
    let (leader, all) = large().await;
    let (_second, _third) = (leader.node(2, true).await, leader.node(3, true).await);
    leader.world.hold(2);
    leader.put("k99", "").await;
    let pieces = begin(&leader.node(4, false).await, &prefix("k")).await;
    leader.world.set_link(1, LinkState::Closed);
    leader.world.leader.send_replace(Some(NodeId(2)));
    assert!(finish(pieces).await.unwrap() == [&all, &b"k99"[..]].concat());
}

#[tokio::test(start_paused = true)]
async fn sort_waits_for_memory_and_holds_only_the_values_that_it_compares() {
    let (node, all) = large().await;
    let by = |sort, limit| Range { sort, limit, ..prefix("k") };
    assert!(finish(begin(&node, &by(SortTarget::Created, 0)).await).await.unwrap() == all);
    assert_eq!(
        size(&node, &by(SortTarget::Value, 0)).await.err().map(code),
        Some(ErrorCode::ResultTooLarge)
    );
    let (taken, range) =
        (node.service.memory().charge_for(ORDER, 16 * MIB), by(SortTarget::Value, 3));
    assert_eq!(size(&node, &range).await.err().map(code), Some(ErrorCode::Overloaded));
    let mut queued = Box::pin(begin(&node, &range));
    assert!((&mut queued).now_or_never().is_none());
    drop(taken);
    assert!(finish(queued.await).await.unwrap() == all[..1_200_009]);
}

#[tokio::test(start_paused = true)]
async fn result_beyond_the_limit_of_grpc_is_refused() {
    let node = TestEtcd::new(Layout::Etcd).await;
    node.fill("k", 2, "").await;
    let options = ReadOptions { measure: |_| 1024 * MIB, ..OPTIONS };
    for (limit, error) in [(1, None), (2, Some(ErrorCode::ResultTooLarge))] {
        let range = Range { limit, ..prefix("k") };
        assert_eq!(
            node.namespace.size_range(&range, options, &node.context()).await.err().map(code),
            error
        );
    }
}

#[tokio::test(start_paused = true)]
async fn serializable_read_sees_what_its_node_has_acknowledged() {
    let leader = TestEtcd::new(Layout::Etcd).await;
    let node = leader.node(2, true).await;
    let count = async || {
        let read = node.namespace.range(&prefix("k"), true, &node.context()).await;
        read.map(|it| it.result.count).map_err(drop)
    };
    node.namespace.grant(5, 600, &node.context()).await.unwrap();
    node.world.hold(2);
    node.put_leased("k", "", 5).await;
    assert_eq!(count().await, Ok(1));
    node.world.release(2);
    node.world.hold(2);
    node.namespace.revoke(5, &node.context()).await.unwrap();
    assert_eq!(count().await, Ok(0));
    for other in [1, 3] {
        node.world.set_link(other, LinkState::Closed);
    }
    node.world.leader.send_replace(None);
    assert_eq!(count().await, Err(()));
    node.world.release(2);
    assert_eq!(count().await, Ok(0));

    let txn = Txn { then: vec![Step::Range(prefix("k"))], ..Txn::default() };
    for is_serializable in [false, true] {
        let options = ReadOptions { is_serializable, ..OPTIONS };
        assert_eq!(
            node.namespace.size_txn(&txn, options, &node.context()).await.is_ok(),
            is_serializable
        );
    }
}

fn random_txn(rng: &mut Rng, revisions: &[u64], depth: u8) -> Txn {
    let [then, or_else] = [(); 2].map(|()| {
        let mut steps = vec![Step::Range(random_range(rng, revisions))];
        steps.extend((depth > 0).then(|| Step::Txn(random_txn(rng, revisions, depth - 1))));
        rng.shuffle(&mut steps);
        steps
    });
    let targets = [CompareTarget::Version(rng.i64(0..2)), CompareTarget::Value(Bytes::new())];
    let (cmp, target) = (rng.choice([Cmp::Eq, Cmp::Gt]).unwrap(), rng.choice(targets).unwrap());
    Txn {
        compare: vec![Compare { span: random_range(rng, revisions).span, cmp, target }],
        then,
        or_else,
    }
}

#[tokio::test(start_paused = true)]
async fn read_only_transaction_has_the_result_of_a_log_entry() {
    let (node, mut rng) = (TestEtcd::new(Layout::Etcd).await, Rng::with_seed(74));
    for _ in 0..80 {
        random_write(&node, &mut rng, &mut Keys::new()).await;
    }
    node.namespace.compact(20, true, &node.context()).await.unwrap();
    for _ in 0..100 {
        let txn = random_txn(&mut rng, &[19, 20, 30, 40, 50, 999], 2);
        let logged = node.namespace.txn(txn.clone(), &node.context()).await;
        let proposals = node.world.proposals();
        let read =
            async { node.namespace.size_txn(&txn, OPTIONS, &node.context()).await?.whole().await };
        assert!(read.await.map(|it| (it.0, it.1)) == logged.map(|it| (it.0, it.1)), "{txn:?}");
        assert_eq!(node.world.proposals(), proposals);
    }
}

#[tokio::test(start_paused = true)]
async fn pages_do_not_wait_for_a_local_replica_that_lags() {
    let (leader, all) = large().await;
    let node = leader.node(2, true).await;
    leader.world.hold(2);
    leader.put("other", "").await;
    let read = async { finish(begin(&node, &prefix("k")).await).await.unwrap() };
    assert!(
        tokio::time::timeout(tetrarch_service::limits::SESSION_WAIT_MAX, read).await.unwrap()
            == all
    );
}

#[tokio::test(start_paused = true)]
async fn unread_sorted_response_ends_when_others_need_its_memory() {
    let node = TestEtcd::new(Layout::Etcd).await;
    node.fill(&"k".repeat(1_000), 200, "").await;
    let budget = node.service.memory();
    budget.set_limit(16 * MIB);
    let paused = begin(&node, &Range { is_descending: true, ..prefix("k") }).await;
    drop(
        budget
            .reserve_for(ORDER, 16 * MIB, crate::store::limits::ETCD_READ_QUEUE_WAIT_MAX)
            .await
            .unwrap(),
    );
    assert_eq!(budget.reserved(), 0);
    assert_eq!(finish(paused).await.err().map(code), Some(ErrorCode::Overloaded));
}

#[tokio::test(start_paused = true)]
async fn serializable_reads_never_go_behind_an_earlier_read() {
    // The last read spans partitions, and does not visit the empty one.
    for (layout, first) in
        [(Layout::Etcd, "/r/"), (Layout::Kubernetes, "/r/pods/"), (Layout::Kubernetes, "/r/")]
    {
        let leader = TestEtcd::new(layout).await;
        let node = leader.node(2, true).await;
        let count = async |keys, is_serializable| {
            let read = node.namespace.range(&prefix(keys), is_serializable, &node.context()).await;
            read.unwrap().result.count
        };
        leader.put("/r/pods/a", "").await;
        node.world.hold(2);
        let deleted = leader.delete("/r/pods/").await;
        assert_eq!(count("/r/pods/", true).await, 1, "the replica lags");
        assert_eq!(count(first, false).await, 0);
        assert_eq!(count("/r/pods/", true).await, 0, "{layout:?}, {first}");
        let txn = Txn { then: vec![Step::Range(prefix("/r/pods/"))], ..Txn::default() };
        let options = ReadOptions { is_serializable: true, ..OPTIONS };
        let read = node.namespace.size_txn(&txn, options, &node.context()).await.unwrap();
        assert_eq!(read.revision, deleted);
    }
}
