//! An idle node frees the memory of earlier writes, and a busy one keeps its rows.

use std::sync::Arc;

use bytes::Bytes;

use super::fixture::put;
use super::key_changes::{key, open_with_clock, options, write};
use super::retention::LONG;
use crate::disk::SimDisk;
use crate::limits::{IDLE_AFTER, IDLE_APPLIED_BYTES, IDLE_KEPT_PART};
use crate::log::{Entry, Log, LogMetrics, LogOptions};
use crate::state::StateOptions;
use tetrarch_runtime::Env;
use tetrarch_runtime::metrics::Metrics;

#[test]
fn idle_node_frees_its_memtables_histories_and_log_cache() {
    let (disk, memtable_bytes) = (SimDisk::new(), 1 << 20);
    let log_options = LogOptions { segment_bytes: 1 << 20, inline: true, ..LogOptions::default() };
    let metrics = LogMetrics::new(&Metrics::default());
    let log = Log::open(Arc::new(disk.clone()), "log".into(), log_options, &Env::tokio(), metrics);
    let log = log.unwrap();
    let options = StateOptions { memtable_bytes, log: log.durable_entries(), ..options() };
    let (state, clock) = open_with_clock(&disk, options);
    put(&state, 2, 1, "small group", Some("value"));

    let keys: Vec<_> = (0..IDLE_APPLIED_BYTES as u64 / 100).map(|n| (key(LONG, n), true)).collect();
    for _ in 0..3 {
        let (index, bytes) = (write(&state, &keys, 0), Bytes::from(vec![1; IDLE_APPLIED_BYTES]));
        log.append(1, vec![Entry { index, bytes }], Box::new(|_result| {}));
        log.drive();
        clock.advance(IDLE_AFTER);
        state.compact().unwrap();
    }
    assert!(state.current_checkpoint(1).is_none(), "a busy node keeps its rows");
    assert_eq!(log.stats().cached_bytes, 3 * IDLE_APPLIED_BYTES);

    put(&state, 2, 2, "small group", Some("a timer"));
    clock.advance(IDLE_AFTER);
    state.compact().unwrap();
    let stats = state.stats();
    assert!(stats.memtable_bytes < 1_000 && stats.history_bytes == 0, "{stats:?}");
    assert!(log.stats().cached_bytes <= memtable_bytes / IDLE_KEPT_PART);
    assert!(state.current_checkpoint(2).is_none(), "few changes are not worth a checkpoint");
}

#[test]
fn idle_node_writes_no_checkpoints_of_many_tiny_groups() {
    let (disk, memtable_bytes) = (SimDisk::new(), 1 << 20);
    let (state, clock) = open_with_clock(&disk, StateOptions { memtable_bytes, ..options() });
    for group in 1..=1_500 {
        put(&state, group, 1, "k", Some("v"));
    }
    for _ in 0..2 {
        clock.advance(IDLE_AFTER);
        state.compact().unwrap();
    }
    let stats = state.stats();
    assert!(stats.memtable_bytes > (memtable_bytes / IDLE_KEPT_PART) as u64, "{stats:?}");
    assert_eq!(stats.rows_files, 0);
}
