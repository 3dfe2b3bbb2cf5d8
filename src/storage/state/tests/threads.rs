//! Reads during applies: the index that a read returns is exactly the one that its value reflects.

use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};

use super::fixture::{Fixture, put};
use crate::state::{State, StateMetrics, StateOptions};
use tetrarch_runtime::Env;
use tetrarch_runtime::metrics::Metrics;

#[test]
fn read_returns_the_index_of_its_value() {
    let fixture = Fixture::on_sled();
    let state = fixture.open();
    put(&state, 1, 1, "counter", Some("1"));
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut last = 0;
                while !done.load(Ordering::Acquire) {
                    let read = state.get(1, b"counter").unwrap();
                    assert_eq!(read.value.unwrap(), read.index.to_string());
                    assert!(read.index >= last);
                    last = read.index;
                }
            });
        }
        scope.spawn(|| {
            // Meanwhile rows move through all layers.
            while !done.load(Ordering::Acquire) {
                super::fixture::flush_all(&state);
                state.checkpoint(1).unwrap();
            }
        });
        for index in 2..20_000u64 {
            put(&state, 1, index, "counter", Some(&index.to_string()));
        }
        done.store(true, Ordering::Release);
    });
}

#[test]
fn checkpoint_holds_rows_flushed_meanwhile() {
    let fixture = Fixture::on_sled();
    let options = StateOptions { memtable_bytes: 256 * 1024, ..StateOptions::default() };
    let metrics = StateMetrics::new(&Metrics::default());
    let (root, env) = (Some(fixture.root().to_owned()), Env::tokio());
    let state = State::open(fixture.disk(), root, options, &env, metrics, &|_| {}).unwrap();
    let rows = 20_000u64;
    for index in 1..=rows {
        let key = format!("k{:023}", index.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        put(&state, 1, index, &key, Some(&"v".repeat(128)));
    }
    let scanned = state.scan(1, Bound::Unbounded, Bound::Unbounded, 100_000).unwrap().0;
    assert_eq!(scanned.len() as u64, rows);
    assert_eq!(state.checkpoint(1).unwrap().rows(), rows);
}
