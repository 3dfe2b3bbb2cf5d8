//! Tests of watches and their feed.

use std::time::Duration;

use super::*;
use crate::store::testing::TestEtcd;
use tetrarch_model::NodeId;
use tetrarch_model::etcd::{Put, Range, Step};
use tetrarch_model::limits::{ETCD_PAGE_BYTES, ETCD_PAGE_EVENTS};
use tetrarch_placement::{Layout, Right};
use tetrarch_service::testing::LinkState;
use tetrarch_service::{ErrorCode, Namespaces, WatchShare};

const LAYOUTS: [Layout; 2] = [Layout::Etcd, Layout::Kubernetes];
const PODS: &str = "/registry/pods/";

/// Paused time in which a feed catches up, and drops its buffer.
const SETTLED: Duration = Duration::from_secs(3);

/// A stream with one watch, which has the id 0.
struct Watcher {
    etcd: TestEtcd,
    watches: EtcdWatches,
    /// The revision at its creation.
    created: u64,
    delivered: u64,
    /// The number of parts of large deliveries that it has read.
    parts: usize,
    /// The delivery that has ended it.
    end: Option<Delivery>,
}

fn spec(prefix: &str, start: u64) -> WatchSpec {
    WatchSpec { span: TestEtcd::prefix(prefix), start, has_previous: true, ..WatchSpec::default() }
}

impl Watcher {
    async fn new(etcd: &TestEtcd, spec: WatchSpec) -> Self {
        let mut watches = EtcdWatches::new(etcd.namespace.clone());
        let created = watches.create(0, spec, &etcd.context()).await.unwrap();
        Self { etcd: etcd.clone(), watches, created, delivered: 0, parts: 0, end: None }
    }

    /// Returns the events until no more come. Checks that revisions are whole and in order, and the bounds in bytes.
    async fn events(&mut self) -> Vec<Event> {
        let bytes = |events: &[Event]| events.iter().map(Event::bytes).sum::<usize>();
        let mut all = Vec::new();
        while self.end.is_none()
            && tokio::time::timeout(SETTLED, self.watches.ready()).await.is_ok()
        {
            let context = self.etcd.context();
            let (revision, events) =
                match self.watches.deliver(0, u64::MAX, &context).await.unwrap() {
                    Some(Delivery::Events(revision, events)) => {
                        assert!(bytes(&events) <= SMALL_DELIVERY_BYTES);
                        (revision, events)
                    }
                    Some(Delivery::Large(mut large)) => {
                        let (mut events, mut next) = (Vec::new(), Some(large.start()));
                        while let Some(from) = next {
                            let part = large.part(from, &context).await.unwrap();
                            let shares = self.etcd.service.watch_memory();
                            assert!(shares.used(WatchShare::Reads) >= bytes(&part.events));
                            assert!(self.buffered_bytes() <= shares.limit(WatchShare::Buffers));
                            assert!(
                                part.events
                                    .split_last()
                                    .is_none_or(|it| bytes(it.1) < ETCD_PAGE_BYTES)
                            );
                            (next, self.parts) = (part.next, self.parts + 1);
                            events.extend(part.events);
                        }
                        (large.revision(), events)
                    }
                    end => {
                        self.end = end;
                        continue;
                    }
                };
            let covered = std::mem::replace(&mut self.delivered, revision) + 1..=revision;
            assert!(events.iter().all(|event| covered.contains(&event.current.revision)));
            all.extend(events);
        }
        all
    }

    fn buffered_bytes(&self) -> usize {
        self.watches.watches[&0].source.feed.state.read().events.iter().map(Event::bytes).sum()
    }

    async fn revisions(&mut self) -> Vec<u64> {
        self.events().await.iter().map(|event| event.current.revision).collect()
    }
}

/// The revision, the key, and the length of the value after and before.
type Change = (u64, Bytes, Option<usize>, Option<usize>);

fn change(event: Event) -> Change {
    let after = (!event.is_delete()).then_some(event.current.value.len());
    (event.current.revision, event.current.key, after, event.previous.map(|it| it.value.len()))
}

/// Writes or deletes some keys in one revision.
async fn random_write(
    etcd: &TestEtcd,
    rng: &mut fastrand::Rng,
    keys: &mut BTreeMap<Bytes, usize>,
) -> Vec<Change> {
    let prefix = format!("{PODS}{}", rng.u8(..3));
    if rng.u8(..4) == 0 {
        let revision = etcd.delete(&prefix).await;
        let gone: Vec<_> =
            keys.keys().filter(|it| it.starts_with(prefix.as_bytes())).cloned().collect();
        return gone
            .into_iter()
            .map(|key| (revision, key.clone(), None, keys.remove(&key)))
            .collect();
    }
    let length = [0, 10_000, 300_000][rng.usize(..3)] + rng.usize(..100);
    let written: Vec<Bytes> =
        (0..rng.u8(1..5)).rev().map(|it| format!("{prefix}{it}").into()).collect();
    let put = |key: &Bytes| {
        Step::Put(Put { key: key.clone(), value: vec![0; length].into(), ..Put::default() })
    };
    let revision = etcd.txn(written.iter().map(put).collect()).await;
    written
        .into_iter()
        .map(|key| (revision, key.clone(), Some(length), keys.insert(key, length)))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn fast_slow_and_late_watchers_get_exactly_their_events() {
    for (seed, layout) in (0..4).zip(LAYOUTS.into_iter().cycle()) {
        let (mut rng, leader) = (fastrand::Rng::with_seed(seed), TestEtcd::new(layout).await);
        let nodes = [
            leader.node(2, true).await,
            leader.node(3, true).await,
            leader.node(9, false).await,
            leader,
        ];
        let (mut keys, mut history, mut watchers) =
            (BTreeMap::new(), Vec::<Change>::new(), Vec::new());
        for step in 0..40 {
            if step % 4 == 0 {
                let start = rng.choice(&history).filter(|_| rng.bool()).map(|it| it.0);
                let spec = WatchSpec {
                    has_previous: rng.bool(),
                    skips_puts: rng.u8(..5) == 0,
                    skips_deletes: rng.u8(..5) == 0,
                    ..spec(
                        &format!("{PODS}{}", ["", "", "1", "20"][rng.usize(..4)]),
                        start.unwrap_or(0),
                    )
                };
                let watcher = Watcher::new(&nodes[rng.usize(..4)], spec.clone()).await;
                let start = start.unwrap_or(history.last().map_or(0, |it| it.0) + 1);
                watchers.push((watcher, WatchSpec { start, ..spec }, Vec::new()));
            }
            history.extend(random_write(&nodes[3], &mut rng, &mut keys).await);
            if let Some((watcher, _, got)) = watchers.get_mut(rng.usize(..6)) {
                got.extend(watcher.events().await);
            }
        }
        for (mut watcher, spec, mut got) in watchers {
            got.extend(watcher.events().await);
            let mut expected = history.clone();
            expected.retain_mut(|(revision, key, after, before)| {
                *before = before.filter(|_| spec.has_previous);
                let is_skipped = if after.is_some() { spec.skips_puts } else { spec.skips_deletes };
                *revision >= spec.start && spec.span.contains(key) && !is_skipped
            });
            assert_eq!(
                got.into_iter().map(change).collect::<Vec<_>>(),
                expected,
                "seed {seed}, {spec:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn watch_reads_only_its_own_pages_of_a_long_revision() {
    for layout in LAYOUTS {
        let (etcd, count) = (TestEtcd::new(layout).await, 2 * ETCD_PAGE_EVENTS + 100);
        etcd.fill(PODS, count, "v").await;
        let mut watchers = Vec::new();
        for (prefix, events, parts) in
            [("", count, 3), ("01500", 1, 1), ("0102", 10, 2), ("x", 0, 0)]
        {
            watchers.push((
                Watcher::new(&etcd, spec(&format!("{PODS}{prefix}"), 0)).await,
                events,
                parts,
            ));
        }
        let revision = etcd.delete(PODS).await;
        for (watcher, events, parts) in &mut watchers {
            let got = watcher.events().await;
            assert_eq!((got.len(), watcher.parts), (*events, *parts));
            assert!(got.is_sorted_by(|a, b| a.current.key < b.current.key));
        }
        let later = etcd.put(&format!("{PODS}x"), "").await;
        assert_eq!(watchers[0].0.revisions().await, [later]);
        // The feed of another node has no index.
        let mut late = Watcher::new(&etcd.node(2, true).await, spec(PODS, revision)).await;
        assert_eq!(late.revisions().await, [vec![revision; count], vec![later]].concat());
    }
}

#[tokio::test(start_paused = true)]
async fn revision_that_exceeds_the_memory_budget_arrives() {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    for number in 0..20 {
        etcd.put(&format!("k{number}"), vec![0; 1_000_000]).await;
    }
    let mut watcher = Watcher::new(&etcd, spec("k", 0)).await;
    etcd.service.memory().set_limit(tetrarch_service::limits::MEMORY_BUDGET_BYTES_MIN);
    etcd.delete("k").await;
    let lengths: Vec<_> = watcher.events().await.into_iter().map(|it| change(it).3).collect();
    assert_eq!(lengths, [Some(1_000_000); 20]);
}

#[tokio::test(start_paused = true)]
async fn paused_watcher_holds_no_memory_and_continues_from_the_history() {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    let (mut watcher, mut written) = (Watcher::new(&etcd, spec("k", 0)).await, Vec::new());
    for _ in 0..30 {
        written.push(etcd.put("k", vec![0; 100_000]).await);
    }
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(etcd.service.memory().reserved(), 0);
    assert_eq!(watcher.revisions().await, written);
}

#[tokio::test(start_paused = true)]
async fn compaction_ends_only_watches_that_lack_its_events() {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    let mut slow = Watcher::new(&etcd, spec("k", 0)).await;
    let mut idle = Watcher::new(&etcd, spec("other", 0)).await;
    assert_eq!(idle.events().await, []);
    let (first, second) = (etcd.put("k", "1").await, etcd.put("k", "22").await);
    tokio::time::sleep(SETTLED).await;
    etcd.namespace.compact(second, true, &etcd.context()).await.unwrap();
    for watcher in [&mut slow, &mut Watcher::new(&etcd, spec("k", first)).await] {
        assert_eq!(watcher.events().await, []);
        assert!(matches!(watcher.end, Some(Delivery::Compacted(at)) if at == second));
        assert!(!watcher.watches.has(0));
    }
    let at_compacted = Watcher::new(&etcd, spec("k", second)).await.events().await;
    assert_eq!(
        Vec::from_iter(at_compacted.into_iter().map(change)),
        [(second, "k".into(), Some(2), None)]
    );
    let other = etcd.put("other", "").await;
    assert_eq!(idle.revisions().await, [other]);
}

#[tokio::test(start_paused = true)]
async fn progress_covers_acknowledged_writes_and_is_never_before_the_start() {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    let mut watcher = Watcher::new(&etcd.node(2, true).await, spec("k", 0)).await;
    let (watches, context) = (&mut watcher.watches, etcd.context());
    watches.create(1, spec("k", 4), &context).await.unwrap();
    assert_eq!([etcd.put("k", "").await, etcd.put("other", "").await], [2, 3]);
    watches.catch_up(&context).await.unwrap();
    assert_eq!(watches.progress(), [(0, 3)].into());
    etcd.put("k", "").await;
    watches.catch_up(&context).await.unwrap();
    assert_eq!(watches.progress(), [(0, 4), (1, 4)].into());
    for (id, until, revision) in [(0, 3, 2), (0, 4, 4), (1, 4, 4)] {
        let found = watches.deliver(id, until, &context).await.unwrap();
        let Some(Delivery::Events(complete, events)) = found else { panic!("{found:?}") };
        assert_eq!((complete, events.len(), events[0].current.revision), (until, 1, revision));
        assert!(watches.deliver(id, until, &context).await.unwrap().is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn each_resource_type_has_its_own_watches_and_progress() {
    let etcd = TestEtcd::new(Layout::Kubernetes).await;
    let (Watcher { mut watches, .. }, context) =
        (Watcher::new(&etcd, spec(PODS, 0)).await, etcd.context());
    let refused = watches.create(1, spec("/registry/", 0), &context).await;
    assert_eq!(refused, Err(Refusal::SeveralPartitions.into()));
    let nodes = watches.create(1, spec("/registry/minions/", 0), &context).await.unwrap();
    let pods = etcd.put("/registry/pods/a", "").await;
    watches.catch_up(&context).await.unwrap();
    assert_eq!(watches.progress(), [(0, pods), (1, nodes)].into());
}

#[tokio::test(start_paused = true)]
async fn one_user_gets_the_whole_limit_and_leaves_capacity_for_another() {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    etcd.service.set_watches_max(10);
    let [ann, bob] = ["ann", "bob"].map(|name| etcd.user(name, &[("", &[Right::Watch])]));
    let mut watches = EtcdWatches::new(etcd.namespace.clone());
    for id in 0..10 {
        watches.create(id, spec("k", 0), &ann).await.unwrap();
    }
    let refused = watches.create(10, spec("k", 0), &ann).await;
    assert!(
        matches!(refused, Err(EtcdError::Service(it)) if it.error_code() == ErrorCode::TooManyWatches)
    );
    assert_eq!([watches.cancel(3), watches.cancel(3)], [Some(1), None]);
    watches.create(10, spec("k", 0), &ann).await.unwrap();
    watches.create(11, spec("k", 0), &bob).await.unwrap();
    watches.ready().await;
    etcd.put("k", "").await;
    assert_eq!(watches.ready().await, (0..12).filter(|id| *id != 3).collect());
    let feed = Arc::downgrade(&watches.watches[&0].source.feed);
    drop(watches);
    tokio::time::sleep(SETTLED).await;
    assert_eq!(feed.strong_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn watch_at_a_lagging_replica_begins_after_all_acknowledged_writes() {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    let follower = etcd.node(2, true).await;
    etcd.world.hold(2);
    let before = etcd.put("k", "").await;
    let mut watcher = Watcher::new(&follower, spec("k", 0)).await;
    assert_eq!(watcher.created, before);
    assert_eq!(Watcher::new(&follower, spec("k", before)).await.revisions().await, [before]);
    etcd.world.release(2);
    let after = etcd.put("k", "").await;
    assert_eq!(watcher.revisions().await, [after]);
}

#[tokio::test(start_paused = true)]
async fn watches_begin_and_stay_without_a_quorum() {
    for layout in LAYOUTS {
        let etcd = TestEtcd::new(layout).await;
        let (world, before) = (&etcd.world, etcd.put("/registry/pods/a", "").await);
        let mut old = Watcher::new(&etcd, spec(PODS, 0)).await;
        world.leader.send_replace(None);
        world.set_age(None);
        world.set_link(2, LinkState::Closed);
        world.set_link(3, LinkState::Closed);
        let mut new = Watcher::new(&etcd, spec(PODS, before)).await;
        assert_eq!(new.revisions().await, [before]);
        tokio::time::sleep(Duration::from_secs(60)).await;
        new.watches.catch_up(&etcd.context()).await.unwrap();
        assert_eq!(new.watches.progress(), [(0, before)].into());
        world.set_link(2, LinkState::Open);
        world.leader.send_replace(Some(NodeId(1)));
        let after = etcd.put("/registry/pods/a", "").await;
        assert_eq!([old.revisions().await, new.revisions().await], [[after]; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn watch_ends_at_a_node_that_reaches_no_replica_and_with_its_namespace() {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    let mut outside = Watcher::new(&etcd.node(9, false).await, spec("k", 0)).await;
    let mut inside = Watcher::new(&etcd, spec("k", 0)).await;
    for node in [1, 2, 3, 9] {
        etcd.world.set_link(node, LinkState::Closed);
    }
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(outside.events().await, []);
    assert!(matches!(outside.end, Some(Delivery::End(WatchEnd::NoLeader))), "{:?}", outside.end);
    Namespaces(&etcd.service).delete(TestEtcd::NAME, etcd.context()).await.unwrap();
    assert_eq!(inside.events().await, []);
    assert!(matches!(inside.end, Some(Delivery::End(WatchEnd::NamespaceGone))), "{:?}", inside.end);
}

#[tokio::test(start_paused = true)]
async fn end_of_a_lease_deletes_its_keys_in_one_revision() {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    etcd.namespace.grant(5, 60, &etcd.context()).await.unwrap();
    etcd.put_leased("k1", "1", 5).await;
    etcd.put_leased("k2", "22", 5).await;
    let mut watcher = Watcher::new(&etcd, spec("k", 0)).await;
    let revision = etcd.namespace.revoke(5, &etcd.context()).await.unwrap();
    let got: Vec<_> = watcher.events().await.into_iter().map(change).collect();
    assert_eq!(
        got,
        [(revision, "k1".into(), None, Some(1)), (revision, "k2".into(), None, Some(2))]
    );
}

#[tokio::test(start_paused = true)]
async fn reads_and_new_watches_never_go_behind_an_event() {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    let (node, world) = (etcd.node(2, true).await, &etcd.world);
    let mut watcher = Watcher::new(&node, spec("k", 0)).await;
    world.hold(2);
    let shown = etcd.put("k", "").await;
    watcher.watches.catch_up(&node.context()).await.unwrap();
    assert_eq!(watcher.revisions().await, [shown]);
    let range = Range { span: TestEtcd::prefix("k"), ..Range::default() };
    assert_eq!(node.namespace.range(&range, true, &node.context()).await.unwrap().revision, shown);

    world.leader.send_replace(None);
    world.set_age(None);
    world.set_link(1, LinkState::Closed);
    world.set_link(3, LinkState::Closed);
    watcher.watches.create(1, spec("k", 0), &node.context()).await.unwrap_err();
    world.release(2);
    assert_eq!(Watcher::new(&node, spec("k", 0)).await.created, shown);
}
