//! Keys with a TTL: offline, with wrong clocks, beside concurrent writes, and through state syncs.

use futures_util::future::join_all;

use super::*;
use crate::KeyPageRequest;
use crate::clock_offsets::ClockReading;
use crate::limits::{EXPIRY_CLOCK_STEP_WAIT, EXPIRY_STEP_KEYS};
use crate::shard::rows::all_deadlines;
use tetrarch_model::eventual::{OpRejection, Ttl};

const HOUR_MS: u64 = 3_600_000;
const YEAR_HOURS: i64 = 365 * 24;

fn three(data_type: DataType) -> [Replica; 3] {
    [1, 2, 3].map(|node| TestNode::new(node, data_type, 3).open())
}

fn put_of(value: &str, ttl: Ttl) -> KeyChange {
    KeyChange::put(text(value), None, Some(ttl))
}

impl Replica {
    async fn put_for(&self, key: &str, value: &str, ms: u64) {
        self.write(key, put_of(value, Ttl::of_ms(ms))).await.unwrap();
    }

    async fn scanned_keys(&self) -> usize {
        let request = KeyPageRequest {
            from: Bytes::new(),
            to: None,
            reverse: false,
            limit: 9,
            bytes_max: 999,
        };
        self.shard.page(request).await.unwrap().keys.len()
    }

    /// Returns the number of cells, and of rows in the index of deadlines.
    fn cells_and_deadlines(&self) -> (u64, usize) {
        let index = self.shard.inner.shard_rows.scan(&all_deadlines(), 99).unwrap();
        (self.shard.stats().cells, index.len())
    }
}

fn compare_clocks(replicas: &[Replica]) {
    for here in replicas {
        for there in replicas.iter().filter(|it| it.host.node != here.host.node) {
            let (asked, theirs_ms) = (here.host.clock.now(), there.host.clock.wall_ms());
            here.clocks.record(
                NodeId(there.host.node),
                ClockReading { asked, theirs_ms, answered: asked },
            );
        }
    }
}

async fn tick_all(replicas: &[Replica]) {
    join_all(replicas.iter().map(Replica::tick)).await;
}

#[tokio::test(start_paused = true)]
async fn offline_refresh_survives_the_expiry_and_nothing_is_lost() {
    for data_type in [DataType::Lww, DataType::Mv] {
        let all = three(data_type);
        all[0].put_for("k", "old", 1_000).await;
        all[0].send_to(&all[2]).await;
        all[2].put_for("k", "new", HOUR_MS).await;
        compare_clocks(&all[..2]);
        tick_all(&all).await;
        assert_eq!(all[0].cells_and_deadlines(), (0, 0));
        heal(&all).await;
        assert_equal(&all);
        for replica in &all {
            assert_eq!(replica.value("k").as_deref(), Some("new"));
            assert_eq!((replica.shard.stats().lost, replica.shard.stats().marks), (0, 0));
            assert_eq!(replica.cells_and_deadlines(), (1, 1));
            replica.audit().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn clock_that_is_a_year_ahead_only_hides() {
    for answering in 1..=3 {
        let all = three(DataType::Lww);
        all[0].put_for("k", "v", HOUR_MS).await;
        all[0].host.clock.jump_hours(YEAR_HOURS);
        compare_clocks(&all[..answering]);
        heal(&all).await;
        assert_eq!(all[0].scanned_keys().await, usize::from(answering == 3));
        assert!(all[0].shard.with_expired().exists(b"k").unwrap());
        all[0].host.clock.jump_hours(-YEAR_HOURS);
        assert!(all.iter().all(|it| it.value("k").is_some()), "{answering} clocks");
    }
}

#[tokio::test(start_paused = true)]
async fn clock_that_is_a_year_behind_sets_no_early_deadline() {
    let all = three(DataType::Lww);
    all[1].put("k", "v").await;
    heal(&all).await;
    all[0].host.clock.jump_hours(-YEAR_HOURS);
    for answering in 1..=2 {
        compare_clocks(&all[..answering]);
        let refused = all[0].write("k", put_of("w", Ttl::of_ms(HOUR_MS))).await;
        std::assert_matches!(refused, Err(WriteError::ClockBehind { .. }));
    }
    compare_clocks(&all);
    all[0].put_for("k", "w", HOUR_MS).await;
    assert_eq!(all[0].shown("k").deadline_ms(), Some(all[1].host.clock.wall_ms() + HOUR_MS));
}

#[tokio::test(start_paused = true)]
async fn offline_node_notices_that_its_clock_has_fallen_behind() {
    let all = three(DataType::Lww);
    compare_clocks(&all);
    all[0].host.clock.advance(Duration::from_millis(9 * HOUR_MS));
    all[0].put_for("k", "v", HOUR_MS).await;
    all[0].host.clock.jump_hours(-2);
    let refused = all[0].write("k", put_of("w", Ttl::of_ms(HOUR_MS))).await;
    std::assert_matches!(refused, Err(WriteError::ClockBehind { .. }));
}

#[tokio::test(start_paused = true)]
async fn only_node_removes_by_a_step_of_its_clock_once_that_has_lasted() {
    for restarts in [false, true] {
        let mut replica = TestNode::new(1, DataType::Lww, 1).open();
        replica.put_for("long", "v", 100 * HOUR_MS).await;
        replica.put_for("short", "v", 1_000).await;
        replica.host.clock.jump_hours(YEAR_HOURS);
        if restarts {
            replica = replica.crash(1).await.open();
        }
        replica.tick().await;
        assert_eq!(replica.cells_and_deadlines(), (1, 1));
        replica.host.clock.advance(EXPIRY_CLOCK_STEP_WAIT);
        replica.tick().await;
        assert_eq!(replica.cells_and_deadlines(), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn write_and_restart_make_no_step_trusted_but_running_time_does() {
    let mut replica = TestNode::new(1, DataType::Lww, 1).open();
    replica.put_for("k", "v", 100 * HOUR_MS).await;
    replica.host.clock.jump_hours(120);
    replica.put("other", "v").await;
    for is_trusted in [false, false, true] {
        replica = replica.crash(1).await.open();
        replica.host.clock.advance(EXPIRY_CLOCK_STEP_WAIT / 3);
        replica.tick().await;
        assert_eq!(replica.shard.stats().expiring == 0, is_trusted);
        assert_eq!(replica.shard.agreed_time_ms().is_some(), is_trusted);
    }
}

#[tokio::test(start_paused = true)]
async fn only_node_has_a_time_for_a_switch_after_an_ordinary_downtime() {
    for (hours, is_ordinary) in [(0, true), (72, true), (YEAR_HOURS, false), (-1, false)] {
        let replica = TestNode::new(1, DataType::Lww, 1).open();
        replica.put_for("k", "v", HOUR_MS).await;
        let host = replica.crash(1).await;
        host.clock.jump_hours(hours);
        let now_ms = host.clock.wall_ms();
        assert_eq!(host.open().shard.agreed_time_ms(), is_ordinary.then_some(now_ms..=now_ms));
    }
}

#[tokio::test(start_paused = true)]
async fn restart_offline_with_a_slow_clock_sets_no_early_deadline() {
    let all = three(DataType::Lww);
    compare_clocks(&all);
    let [offline, ..] = all;
    for replica in [offline, TestNode::new(1, DataType::Lww, 1).open()] {
        replica.put_for("k", "v", HOUR_MS).await;
        replica.host.clock.advance(Duration::from_millis(9 * HOUR_MS));
        replica.tick().await;
        let host = replica.crash(1).await;
        let now_ms = host.clock.wall_ms();
        host.clock.jump_hours(-2);
        let replica = host.open();
        let short = replica.write("k", put_of("w", Ttl::of_ms(HOUR_MS))).await;
        let is_refused = matches!(short, Err(WriteError::ClockBehind { .. }));
        assert_eq!(is_refused, !replica.shard.is_only_node(), "{short:?}");
        replica.put_for("k", "w", 5 * HOUR_MS).await;
        assert_eq!(replica.shown("k").deadline_ms(), Some(now_ms + 5 * HOUR_MS));
    }
}

#[tokio::test(start_paused = true)]
async fn unseen_value_that_a_wrong_clock_hides_is_recorded_as_lost() {
    let all = three(DataType::Lww);
    all[1].put_for("k", "v", HOUR_MS).await;
    all[1].send_to(&all[0]).await;
    all[0].host.clock.jump_hours(2);
    let request = WriteRequest {
        quota: None,
        key: text("k"),
        change: KeyChange::put(text("w"), None, None),
        context: Some(Vec::new()),
        idempotency_key: None,
        return_view: false,
        deadline: all[0].host.clock.now() + Duration::from_secs(60),
    };
    all[0].shard.write(request).await.unwrap();
    all[0].host.clock.jump_hours(-2);
    heal(&all).await;
    assert!(all.iter().all(|it| it.shard.stats().lost == 1));
}

#[tokio::test(start_paused = true)]
async fn expired_winner_uncovers_nothing_but_a_sibling_stays() {
    for (data_type, left, lost) in [(DataType::Lww, None, 1), (DataType::Mv, Some("first"), 0)] {
        let all = three(data_type);
        all[0].put("k", "first").await;
        tick_all(&all).await;
        all[1].put_for("k", "second", 1_000).await;
        heal(&all).await;
        assert!(
            all.iter().all(|it| it.value("k").as_deref() == left && it.shard.stats().expiring == 1)
        );
        compare_clocks(&all);
        heal(&all).await;
        assert_equal(&all);
        for replica in &all {
            assert_eq!(replica.value("k").as_deref(), left);
            assert_eq!((replica.shard.stats().expiring, replica.shard.stats().lost), (0, lost));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn other_node_removes_later_and_a_state_sync_brings_nothing_back() {
    let [first, second, origin] = three(DataType::Lww);
    origin.put_for("k", "v", 1_000).await;
    assert!(origin.sync_to(&first, usize::MAX, None).await);
    let online = [first.crash(1).await.open(), second];
    compare_clocks(&online);
    for stored in [(1, 1), (1, 1), (0, 0)] {
        tick_all(&online).await;
        assert_eq!((online[0].value("k"), online[0].cells_and_deadlines()), (None, stored));
    }
    assert!(origin.sync_to(&online[0], usize::MAX, None).await);
    assert!(online[0].sync_to(&origin, usize::MAX, None).await);
    assert_eq!([&origin, &online[0]].map(Replica::cells_and_deadlines), [(0, 0); 2]);
}

#[tokio::test(start_paused = true)]
async fn value_that_arrives_after_its_deadline_is_hidden_and_removed() {
    let [here, backup] = [1, 2].map(|node| TestNode::new(node, DataType::Lww, 1).open());
    backup.put_for("k", "v", 1_000).await;
    here.put_for("other", "v", HOUR_MS).await;
    here.host.clock.advance(Duration::from_secs(60));
    here.tick().await;
    assert!(backup.sync_to(&here, usize::MAX, None).await);
    assert_eq!((here.value("k"), here.cells_and_deadlines()), (None, (2, 2)));
    here.tick().await;
    assert_eq!(here.cells_and_deadlines(), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn put_keeps_a_deadline_only_on_request_and_until_it_passes() {
    let replica = TestNode::new(1, DataType::Lww, 3).open();
    let start_ms = replica.host.clock.wall_ms();
    for deadline_ms in [3_000, 3_000, 7_000] {
        replica.write("k", put_of("v", Ttl { keeps: true, ..Ttl::of_ms(3_000) })).await.unwrap();
        assert_eq!(replica.shown("k").deadline_ms(), Some(start_ms + deadline_ms));
        replica.tick().await;
    }
    replica.put("k", "v").await;
    assert_eq!(replica.cells_and_deadlines(), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn ttl_needs_a_register() {
    for data_type in [DataType::Counter, DataType::Set, DataType::Map] {
        let replica = TestNode::new(1, data_type, 1).open();
        let refused = replica.write("k", put_of("{}", Ttl::of_ms(1_000))).await.unwrap_err();
        assert!(matches!(refused, WriteError::Refused(OpRejection::Unsupported { .. })));
    }
}

/// Lets so many keys expire, in rounds that need two steps each.
async fn expire_many(keys: usize) {
    const ROUND: usize = EXPIRY_STEP_KEYS * 3 / 2;
    const DISK_BYTES_MAX: u64 = 8 << 20;
    let replica = TestNode::new(1, DataType::Lww, 1).open();
    replica.put("stays", "v").await;
    for round in 0..keys.div_ceil(ROUND) {
        let keys: Vec<String> = (0..ROUND).map(|key| format!("{round}/{key}")).collect();
        join_all(keys.iter().map(|key| replica.put_for(key, "v", 1_000))).await;
        replica.tick().await;
        // The second step is in the queue before this.
        replica.shard.receive(Vec::new()).await.unwrap();
        assert_eq!(replica.cells_and_deadlines(), (1, 0));
        replica.trim().unwrap();
        let bytes = replica.shard.inner.shard_rows.state.stats().checkpoint_bytes;
        assert!(bytes < DISK_BYTES_MAX, "{bytes} bytes after round {round}");
    }
    CELLS_SCANNED.set(0);
    assert_eq!(replica.scanned_keys().await, 1);
    assert!(CELLS_SCANNED.get() <= 2);
}

#[tokio::test(start_paused = true)]
async fn expiries_leave_no_rows() {
    expire_many(500).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long: a million keys"]
async fn million_expiries_leave_disk_use_and_scan_cost_flat() {
    expire_many(std::env::var("TETRARCH_EXPIRIES").map_or(1_000_000, |it| it.parse().unwrap()))
        .await;
}
