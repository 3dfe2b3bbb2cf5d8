//! Tests of the first pages of scans, of scans that need more than those, and of views with late finishes.

use super::*;
use crate::causal_cut::CausalCut;
use crate::memory::Purpose;
use crate::scan::{Scan, item};

type Rows = std::collections::BTreeMap<Bytes, Bytes>;

/// Returns the leader, and a node without replicas.
fn start(world: &Arc<World>) -> (Service, Service) {
    drop([2, 3].map(|node| world.service(node, true)));
    (world.service(1, true), world.service(9, false))
}

/// Writes 30 keys, of which every seventh has so many bytes.
async fn fill(service: &Service, prefix: &str, bytes: usize) -> Vec<Bytes> {
    let keys: Vec<Bytes> = (0..30).map(|n| format!("{prefix}{n:02}").into()).collect();
    for (n, key) in keys.iter().enumerate() {
        let value = vec![7; if n % 7 == 0 { bytes } else { 1 }].into();
        let op = WriteOp::Put { value, content_type: None, expiry: KeyExpiry::None };
        service.write("default", key.clone(), op.into(), within(service, 5_000)).await.unwrap();
    }
    keys
}

/// Returns the keys of all pages in ascending order, and the number of groups in the view.
async fn list(service: &Service, prefix: &str, reverse: bool, limit: usize) -> (Vec<Bytes>, usize) {
    let (range, read) = (KeyRange::new(prefix.as_bytes(), b"", None), ReadMode::Linearizable);
    let request = ScanRequest { range, read, reverse, ..ScanRequest::default() };
    let (mut keys, mut cursor) = (Vec::new(), None::<String>);
    loop {
        let context = within(service, 20_000);
        let page = service
            .scan("default", request.clone(), limit, cursor.as_deref(), context)
            .await
            .unwrap();
        assert!(page.items.len() == limit || page.next.is_none(), "a page is not full");
        for item in page.items {
            let Item::Key { key, .. } = item else { panic!("{item:?}") };
            keys.insert(if reverse { 0 } else { keys.len() }, key);
        }
        cursor = page.next;
        if cursor.is_none() {
            return (keys, (1..100).filter(|id| page.view.of(GroupId(*id)) > 0).count());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_scan_needs_little_memory_and_no_further_request() {
    let world = World::new();
    let (leader, origin) = start(&world);
    let keys = fill(&leader, "k", 1).await;
    origin.memory().set_limit(limits::MEMORY_BUDGET_BYTES_MIN);
    let _held = origin.memory().charge_for(Purpose::Scan, 10 << 20);
    assert_eq!(list(&origin, "k", false, 100).await.0, keys);
    assert_eq!(world.replica_reads(), 0);
}

#[tokio::test(start_paused = true)]
async fn pages_are_full_with_long_values_and_little_memory() {
    for (prefix, bytes) in [("k", 600_000), ("k", 100_000), ("{a}", 200_000)] {
        let world = World::new();
        let (leader, origin) = start(&world);
        let keys = fill(&leader, prefix, bytes).await;
        for (budget, reverse) in
            [(1 << 28, false), (1 << 28, true), (1 << 22, false), (1 << 22, true)]
        {
            for service in [&leader, &origin] {
                service.memory().set_limit(budget);
                assert_eq!(list(service, "", reverse, 25).await.0, keys);
                assert_eq!(service.memory().reserved(), 0);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_bypasses_replicas_that_lag_or_hang() {
    let world = World::new();
    let (leader, origin) = start(&world);
    let follower = world.service(2, true);
    world.hold(2);
    let keys = fill(&leader, "k", 1).await;
    assert_eq!(list(&follower, "k", false, 20).await.0, keys);
    world.release(2);
    for node in 1..=3 {
        world.leader.send_replace(Some(NodeId(node % 3 + 1)));
        world.set_link(node, LinkState::Hangs);
        assert_eq!(list(&origin, "k", false, 20).await.0, keys);
        world.set_link(node, LinkState::Open);
    }
}

#[tokio::test(start_paused = true)]
async fn a_tag_is_read_from_one_group() {
    let world = World::new();
    let (leader, origin) = start(&world);
    let keys = fill(&leader, "{a}", 1).await;
    assert_eq!(list(&origin, "{a}", false, 7).await, (keys, 1));
    assert_eq!(world.replica_reads(), 0);
}

/// Makes some random writes, and returns the cut whose state is that after the first ones and some of the others.
async fn write_with_late_entries(
    world: &World,
    service: &Service,
    rng: &mut fastrand::Rng,
) -> (CausalCut, Rows) {
    let write = async |key: &Bytes, value: Option<&Bytes>| {
        let put = |value: &Bytes| WriteOp::Put {
            value: value.clone(),
            content_type: None,
            expiry: KeyExpiry::None,
        };
        let op = value.map_or(WriteOp::Delete, put);
        let written =
            service.write("default", key.clone(), op.into(), within(service, 5_000)).await;
        (written.unwrap().group, world.index())
    };
    let mut keys: Vec<Bytes> = (0..40).map(|n| format!("{}/{n}", n / 3).into()).collect();
    let mut rows = Rows::new();
    for key in keys.iter().filter(|_| rng.bool()) {
        rows.insert(key.clone(), "old".into());
        write(key, rows.get(key)).await;
    }
    let groups = service.catalog().unwrap().shared_groups();
    let at = groups.into_iter().map(|group| (group, world.index())).collect();
    let mut late = Vec::new();
    rng.shuffle(&mut keys);
    for key in keys {
        let is_deleted = rows.contains_key(&key) && rng.u8(..4) > 0;
        let value =
            (!is_deleted).then(|| Bytes::from(vec![1; if rng.u8(..4) == 0 { 300_000 } else { 1 }]));
        let entry = write(&key, value.as_ref()).await;
        if rng.bool() {
            late.push(entry);
            rows.remove(&key);
            rows.extend(value.map(|value| (key, value)));
        }
    }
    late.sort_unstable();
    (CausalCut { at, late }, rows)
}

#[tokio::test(start_paused = true)]
async fn a_view_has_exactly_the_writes_of_its_late_finishes() {
    for seed in 0..24 {
        let (world, mut rng) = (World::new(), fastrand::Rng::with_seed(seed));
        let (leader, origin) = start(&world);
        let (cut, rows) = write_with_late_entries(&world, &leader, &mut rng).await;
        let (reverse, is_listing, deadline) =
            (rng.bool(), rng.bool(), within(&origin, 5_000).deadline);
        let request = ScanRequest {
            reverse,
            delimiter: is_listing.then(|| "/".into()),
            ..ScanRequest::default()
        };
        let query_context = &*origin.query_context;
        let namespace = query_context.namespace_groups("default", deadline).await.unwrap();
        let (from, to) = request.range.row_bounds(namespace.id);
        let scan = Scan { query_context, namespace: &namespace, request: &request };
        let mut merge = scan.continue_in(&cut, if reverse { to } else { from }, 1);
        let mut found = Vec::new();
        while let Some(merged) = merge.take(1, 1, deadline).await.unwrap().pop() {
            found.push(match item(merged, namespace.tags).unwrap() {
                Item::Key { key, row, .. } => (key, row.unwrap().value.len()),
                Item::Folded { prefix } => (prefix, 0),
            });
        }
        let directory =
            |key: &Bytes| key.slice(..=key.iter().position(|byte| *byte == b'/').unwrap());
        let shown = |(key, value): (&Bytes, &Bytes)| {
            if is_listing { (directory(key), 0) } else { (key.clone(), value.len()) }
        };
        let mut expected: Vec<_> = rows.iter().map(shown).collect();
        expected.dedup();
        if reverse {
            expected.reverse();
        }
        assert_eq!(found, expected, "seed {seed}");
    }
}
