//! Tests of watches: every change once and in order, whatever interrupts the watch.

mod confirmation;
mod memory;
mod stale;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::testing::World;
use crate::{Condition, ExpiredCursor, KeyRequest, KeyStep, Step, TxnRequest};
use tetrarch_model::{ReturnRow, WriteOp, split_data_key};
use tetrarch_runtime::Instant;

fn context() -> Context {
    Context::new(Instant(u64::MAX / 2), "test")
}

fn write(op: WriteOp) -> KeyRequest {
    KeyRequest { precondition: Condition::None, op, return_row: ReturnRow::Nothing }
}

fn put(value: &str) -> KeyRequest {
    let value = Bytes::copy_from_slice(value.as_bytes());
    let expiry = tetrarch_model::KeyExpiry::None;
    write(WriteOp::Put { value, content_type: None, expiry })
}

fn request(prefix: &str, since: Since) -> WatchRequest {
    WatchRequest {
        range: KeyRange::new(prefix.as_bytes(), b"", None),
        since,
        initial: false,
        previous: true,
        kinds: Kinds::ALL,
        units: false,
        read: ReadMode::Linearizable,
    }
}

/// Returns the next event that is not a bookmark.
async fn event(watch: &mut Watch) -> WatchEvent {
    loop {
        match watch.next().await.expect("the watch goes on") {
            WatchEvent::Bookmark { .. } => {}
            event => return event,
        }
    }
}

async fn set(service: &Service, key: &str, value: &str) {
    let key = Bytes::copy_from_slice(key.as_bytes());
    service.write("default", key, put(value), context()).await.unwrap();
}

/// Executes one random step: a put, a delete, or several keys in one entry.
async fn step(service: &Service, rng: &mut fastrand::Rng, number: u64) {
    let key = |n: u64| Bytes::from(format!("{}/{n}", ["a", "b"][usize::from(n.is_multiple_of(3))]));
    match rng.u8(0..4) {
        0 => {
            let key = key(rng.u64(0..12));
            service.write("default", key, write(WriteOp::Delete), context()).await.unwrap();
        }
        1 => {
            let step = |n: u64| KeyStep {
                key: Bytes::from(format!("a/{{t}}{n}")),
                step: Step::Write(put(&format!("{number}"))),
            };
            let txn = TxnRequest { then: (0..3).map(step).collect(), ..TxnRequest::default() };
            service.txn("default", txn, context()).await.unwrap();
        }
        _ => {
            let key = key(rng.u64(0..12));
            service.write("default", key, put(&number.to_string()), context()).await.unwrap();
        }
    }
}

type Seen = BTreeMap<GroupId, Vec<(u64, u32, Bytes)>>;

/// Runs a watch for a moment, then ends it at an arbitrary event.
async fn follow(
    service: &Service,
    cursor: &mut Since,
    timeout: Duration,
    mut remaining: u8,
    seen: &mut Seen,
) {
    let mut watch =
        service.watch("default", request("a/", cursor.clone()), context()).await.unwrap();
    let end = tokio::time::Instant::now() + timeout;
    while let Ok(event) = tokio::time::timeout_at(end, watch.next()).await {
        match event.expect("nothing ends the watch") {
            WatchEvent::Change(change) => {
                let item = (change.index, change.seq, change.key);
                seen.entry(change.group).or_default().push(item);
                *cursor = Since::Cursor(change.cursor.to_string());
            }
            WatchEvent::Bookmark { cursor: text } => *cursor = Since::Cursor(text.to_string()),
            other => panic!("{other:?}"),
        }
        // The watch may also end between two events.
        remaining -= 1;
        if remaining == 0 {
            break;
        }
    }
    // The cursor from which a polling client continues.
    *cursor = Since::Cursor(watch.cursor().to_string());
}

#[tokio::test(start_paused = true)]
async fn resumed_watch_sees_each_change_once_in_order() {
    let seed = tetrarch_testkit::seed();
    let mut rng = fastrand::Rng::with_seed(seed);
    let world = World::new();
    // The third node has no replicas: it follows the others' through change buffers.
    let services = [world.service(1, true), world.service(2, true), world.service(3, false)];
    let mut watchers: Vec<(Since, Seen)> = vec![(Since::Start, Seen::new()); 3];
    for number in 0..60 {
        for _ in 0..rng.u8(0..6) {
            step(&services[0], &mut rng, number).await;
        }
        match rng.u8(0..6) {
            0 => world.hold(2),
            1 | 2 => world.release(2),
            _ => {}
        }
        let (cursor, seen) = &mut watchers[rng.usize(0..3)];
        let service = &services[rng.usize(0..3)];
        let (timeout, events_max) = (Duration::from_millis(rng.u64(0..25)), rng.u8(1..30));
        follow(service, cursor, timeout, events_max, seen).await;
    }
    world.release(2);
    let groups = services[0]
        .query_context
        .namespace_groups("default", Instant(u64::MAX / 2))
        .await
        .unwrap()
        .groups;
    let wanted: Seen = groups
        .into_iter()
        .map(|group| {
            let data = |(index, seq, row): (u64, u32, Bytes)| {
                let key = row.slice_ref(split_data_key(&row)?.1);
                key.starts_with(b"a/").then_some((index, seq, key))
            };
            (group, world.changes(group).into_iter().filter_map(data).collect())
        })
        .filter(|(_, changes): &(GroupId, Vec<_>)| !changes.is_empty())
        .collect();
    let count = |seen: &Seen| seen.values().map(Vec::len).sum::<usize>();
    for (cursor, seen) in &mut watchers {
        while count(seen) < count(&wanted) {
            let service = &services[rng.usize(0..3)];
            let (timeout, events_max) = (Duration::from_millis(100), rng.u8(1..60));
            follow(service, cursor, timeout, events_max, seen).await;
        }
        assert_eq!(*seen, wanted, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn watch_at_a_lagging_replica_has_no_gap() {
    let world = World::new();
    let services = [world.service(1, true), world.service(2, true)];
    set(&services[0], "k", "0").await;
    let begin = request("k", Since::Start);
    let mut first = services[1].watch("default", begin, context()).await.unwrap();
    event(&mut first).await;
    let cursor = Since::Cursor(first.cursor().to_string());
    world.hold(2);
    for value in ["1", "2", "3"] {
        set(&services[0], "k", value).await;
    }
    // The hub has received its position from another node, as while the local replica is being
    // opened.
    for followed in &first.registration.groups {
        followed.publish(world.index());
    }
    let mut second = services[1].watch("default", request("k", cursor), context()).await.unwrap();
    for value in ["1", "2", "3"] {
        let next = tokio::time::timeout(Duration::from_secs(30), event(&mut second)).await;
        let WatchEvent::Change(change) = next.expect("no gap") else { panic!("a change") };
        assert_eq!(change.row.as_ref().unwrap().value, value);
    }
}

#[tokio::test(start_paused = true)]
async fn initial_state_is_followed_by_later_changes() {
    let world = World::new();
    let service = world.service(1, true);
    for n in 0..20 {
        set(&service, &format!("k{n:02}"), "old").await;
    }
    let begin = WatchRequest { initial: true, ..request("k", Since::Now) };
    let mut watch = service.watch("default", begin.clone(), context()).await.unwrap();
    let mut keys = Vec::new();
    for _ in 0..7 {
        let WatchEvent::Change(change) = event(&mut watch).await else { panic!("a key") };
        assert!(change.initial && change.kind == Kind::Put);
        keys.push(change.key.clone());
    }
    // Changed after the view; the watch continues at another node.
    set(&service, "k00", "new").await;
    set(&service, "k19", "new").await;
    let since = Since::Cursor(watch.cursor().to_string());
    drop(watch);
    let other = world.service(2, true);
    let mut watch = other.watch("default", request("k", since), context()).await.unwrap();
    loop {
        match event(&mut watch).await {
            WatchEvent::Change(change) => {
                assert_eq!(change.row.as_ref().unwrap().value, "old", "of the view");
                keys.push(change.key.clone());
            }
            WatchEvent::Synced { .. } => break,
            other => panic!("{other:?}"),
        }
    }
    let all: Vec<String> = (0..20).map(|n| format!("k{n:02}")).collect();
    assert_eq!(keys, all);
    for _ in 0..2 {
        let WatchEvent::Change(change) = event(&mut watch).await else { panic!("a change") };
        assert_eq!(change.row.as_ref().unwrap().value, "new");
        assert_eq!(change.previous.as_ref().unwrap().value, "old");
    }
}

#[tokio::test(start_paused = true)]
async fn trimmed_history_returns_a_restart_cursor() {
    let world = World::new();
    let service = world.service(1, true);
    let _others = [world.service(2, true), world.service(3, true)];
    set(&service, "k", "1").await;
    let mut watch = service.watch("default", request("", Since::Start), context()).await.unwrap();
    event(&mut watch).await;
    let old = Since::Cursor(watch.cursor().to_string());
    set(&service, "k", "2").await;
    world.trim(world.index());
    let refused = service.watch("default", request("", old), context()).await.unwrap_err();
    let ErrorKind::CursorGone { expired: ExpiredCursor::History, restart: Some(restart), .. } =
        refused.kind
    else {
        panic!("{refused:?}")
    };
    let restart = request("", Since::Cursor(restart));
    let mut resumed = service.watch("default", restart, context()).await.unwrap();
    set(&service, "k", "3").await;
    let WatchEvent::Change(change) = event(&mut resumed).await else { panic!("a change") };
    assert_eq!(change.row.as_ref().unwrap().value, "3");
    // The first watch was not read from meanwhile: its next changes are trimmed.
    let ended = event(&mut watch).await;
    std::assert_matches!(ended, WatchEvent::End { reason: EndReason::HistoryTrimmed, .. });
    assert!(watch.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn watch_gets_bookmarks_and_an_end_reason() {
    let world = World::new();
    let service = world.service(1, true);
    let begin = || service.watch("default", request("x", Since::Now), context());
    let (mut first, mut second) = (begin().await.unwrap(), begin().await.unwrap());
    // An idle watch gets bookmarks too, and changes of other keys advance its cursor.
    set(&service, "other", "1").await;
    let before = first.cursor();
    let advances = async {
        loop {
            let next = first.next().await;
            let Some(WatchEvent::Bookmark { cursor }) = next else {
                panic!("not a bookmark: {next:?}")
            };
            if cursor != before {
                break;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), advances).await.expect("the cursor advances");
    world.edit_catalog(|catalog| {
        catalog.epoch += 1;
        catalog.namespaces.clear();
    });
    let ended = event(&mut first).await;
    assert!(matches!(ended, WatchEvent::End { reason: EndReason::NamespaceDeleted, .. }));
    service.end_watches();
    let ended = event(&mut second).await;
    assert!(matches!(
        ended,
        WatchEvent::End { reason: EndReason::NodeStopping | EndReason::NamespaceDeleted, .. }
    ));
    drop((first, second));
    assert!(service.query_context.hub.index.read().is_empty(), "nothing is left of them");
}

#[tokio::test(start_paused = true)]
async fn watches_of_one_user_do_not_stop_another() {
    let service = World::new().service(1, true);
    let of = |name: &str| {
        let mut state = tetrarch_placement::AccessState::default();
        state.users.insert(name.to_owned(), ["admin".to_owned()].into());
        Context { access: crate::Access::Of(state.grant(name).unwrap().into()), ..context() }
    };
    let (hub, ann) = (&service.query_context.hub, of("ann"));
    let held = Vec::from_iter(std::iter::from_fn(|| hub.register(&ann.access).ok()));
    assert_eq!((held.len(), service.coordinator.watches.usage().used), (20_000, 20_000));
    let watch = |context| service.watch("default", request("", Since::Now), context);
    assert_eq!(watch(ann).await.unwrap_err().error_code(), crate::ErrorCode::TooManyWatches);
    watch(of("bob")).await.unwrap();
}
