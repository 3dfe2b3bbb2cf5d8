//! What reads and histories cost: skipped rows, reads of the disk, written bytes and blocked workers.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;

use super::fixture::{applied, flush_all, merge, put, send, value_at, value_of};
use super::increments::{incremental, write};
use crate::disk::SimDisk;
use crate::limits::EMPTY_RANGE_ROWS_MIN;
use crate::state::{Page, State};
use crate::{Effect, Recorded};
use tetrarch_runtime::Tasks;

fn page(state: &State, keys: std::ops::Range<u64>, reverse: bool, limit: usize) -> Vec<u64> {
    let [from, to] = [keys.start, keys.end].map(|key| Bytes::from(format!("key {key:06}")));
    let (to, bytes_max) = (Some(to), usize::MAX);
    let page = Page { from, to, reverse, at: None, limit, bytes_max, keys_only: false };
    let rows = state.page(1, page).unwrap().unwrap().rows;
    rows.iter().map(|(key, _)| str::from_utf8(&key[4..]).unwrap().parse().unwrap()).collect()
}

/// Returns the number of removed rows that scans have read since the last call.
fn skipped(state: &State) -> u64 {
    state.0.inner.find(1).unwrap().layers.read().skipped_rows.swap(0, Ordering::Relaxed)
}

#[tokio::test]
async fn scans_read_a_run_of_removed_rows_once() {
    for (checkpoints, reverse) in (0..3).flat_map(|count| [(count, false), (count, true)]) {
        let state = incremental(&SimDisk::new());
        let job = |number: u64| if reverse { 2_000 - number } else { number };
        for (round, (jobs, bytes)) in
            [(1..1_300, Some(1)), (1..1_200, None)].into_iter().enumerate()
        {
            write(&state, jobs.map(job), bytes);
            if round < checkpoints {
                state.checkpoint(1).unwrap();
            }
        }
        for first in 1_200..1_210 {
            assert_eq!(page(&state, 0..3_000, reverse, 1), [job(first)]);
            assert_eq!(skipped(&state), if first == 1_200 { 1_199 } else { 1 });
            write(&state, [job(first)].into_iter(), None);
        }
        state.checkpoint(1).unwrap();
        write(&state, [job(600)].into_iter(), Some(1));
        assert_eq!(page(&state, 0..3_000, reverse, 2), [job(600), job(1_210)]);
        // The first checkpoint is a base, which has no removed rows.
        assert_eq!(skipped(&state), if checkpoints == 0 { 0 } else { EMPTY_RANGE_ROWS_MIN + 1 });
    }
}

#[tokio::test]
async fn empty_ranges_hide_no_row() {
    let (state, mut rng) = (incremental(&SimDisk::new()), fastrand::Rng::with_seed(1));
    write(&state, 0..1, None);
    let (mut rows, mut stored) = (BTreeSet::new(), (state.checkpoint(1).unwrap(), BTreeSet::new()));
    for _ in 0..3_000 {
        let from = rng.u64(..200);
        let keys = from..from + rng.u64(..60);
        match rng.u8(..100) {
            0 => stored = (state.checkpoint(1).unwrap(), rows.clone()),
            1 => {
                send(&stored.0, &state);
                rows.clone_from(&stored.1);
            }
            2 => flush_all(&state),
            3 => merge(&state, 1, (rng.usize(..4), 3)).unwrap(),
            4..12 => write(&state, keys.inspect(|key| _ = rows.remove(key)), None),
            12..30 => write(&state, keys.take(2).inspect(|key| _ = rows.insert(*key)), Some(1)),
            _ => {
                let (reverse, limit) = (rng.bool(), rng.usize(1..8));
                let mut expected: Vec<u64> = rows.range(keys.clone()).copied().collect();
                if reverse {
                    expected.reverse();
                }
                expected.truncate(limit);
                assert_eq!(page(&state, keys, reverse, limit), expected);
            }
        }
    }
}

#[tokio::test]
async fn metadata_row_is_read_once_for_each_checkpoint() {
    let disk = SimDisk::new();
    let state = incremental(&disk);
    for (index, value) in [(1, Some("one")), (2, Some("two")), (3, None)] {
        put(&state, 1, index, "\x01", value);
        state.checkpoint(1).unwrap();
        disk.empty_page_cache();
        (0..3).for_each(|_| assert_eq!(value_of(&state, 1, "\x01"), value.map(Bytes::from)));
        assert_eq!(disk.uncached_reads(), 1);
    }
}

#[tokio::test]
async fn history_file_has_a_value_once_and_returns_both() {
    let disk = SimDisk::new();
    let state = incremental(&disk);
    for index in 1..=1_000u64 {
        let key = Bytes::from(format!("a prefix that is longer than a head {}", index * 7 % 100));
        let value = Some(Bytes::from(format!("{index:0200}")));
        let done = state.apply(1, |applying| {
            let recorded = Recorded { before: applying.get(&key)?, change_kind: 0 };
            let history = (index % 97 != 0).then_some(recorded);
            applying.put_effects(index, vec![Effect { key, value, history }]);
            applying.set_applied(applied(index));
            Ok(())
        });
        done.unwrap();
    }
    let changes = |after| state.changes(1, after, b"", usize::MAX).unwrap().unwrap().changes;
    let expected = changes(0);
    let bytes = state.checkpoint(1).unwrap().history_files_bytes();
    assert!(bytes < 320_000, "{bytes}");
    assert!(state.0.inner.stored_chunks.take_block().is_some());
    assert_eq!(changes(0), expected);
    for change in expected.iter().step_by(13) {
        assert_eq!(value_at(&state, 1, &change.key, change.index - 1), Ok(change.before.clone()));
    }
    disk.empty_page_cache();
    assert_eq!(changes(900).len(), 99);
    assert!(disk.uncached_reads() < 5, "{} reads", disk.uncached_reads());
}

/// Each task begins only after the one before it, which waits for the disk or for the group's lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn only_worker_runs_other_tasks_while_the_disk_stalls() {
    let (disk, tasks) = (SimDisk::new(), Tasks::default());
    let state = incremental(&disk);
    put(&state, 1, 1, "key", Some("value"));
    state.checkpoint(1).unwrap();
    disk.empty_page_cache();
    let read: fn(&State) = |state| assert!(value_of(state, 1, "key").is_some());
    let apply: fn(&State) = |state| assert!(state.apply(1, |it| it.get(b"key")).is_ok());
    for steps in [[read, apply, |_| ()], [apply, read, |_| ()]] {
        let running = disk.with_stalled_reads(|| {
            steps.map(|step| {
                let ((begin, begun), state) = (mpsc::channel(), state.clone());
                let task = tasks.spawn_to_end("step", async move {
                    begin.send(()).unwrap();
                    step(&state);
                });
                begun.recv_timeout(Duration::from_secs(60)).expect("the worker is free");
                task
            })
        });
        for task in running {
            task.await.unwrap();
        }
    }
    assert_eq!(tasks.failure(), None);
}
