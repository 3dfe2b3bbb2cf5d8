//! The prefetch of the rows of a batch, and the reads that filters save.

use bytes::Bytes;

use super::fixture::{merge, value_of};
use super::increments::{incremental, write};
use crate::disk::SimDisk;
use crate::limits::{
    PREFETCH_BATCHES, PREFETCH_BLOCK_BYTES_MAX, PREFETCH_KEYS_MAX, PREFETCH_KEYS_MIN,
};
use crate::state::{Page, State};

const KEYS: u64 = 900;

/// Returns a state with a base and two increments, each of which has the newest row of a third of the keys.
fn filled(disk: &SimDisk) -> State {
    let state = incremental(disk);
    for (file, bytes) in [(0, 500), (1, 300), (2, 10_000)] {
        write(&state, (0..KEYS).filter(|key| file == 0 || key % 3 == file), Some(bytes));
        state.checkpoint(1).unwrap();
    }
    assert_eq!(state.current_checkpoint(1).unwrap().parts().rows.len(), 3);
    state
}

fn name(key: u64) -> String {
    format!("key {key:06}")
}

/// Prefetches the first `count` of an endless series of keys; returns how many of them were taken.
fn prefetch(state: &State, count: usize) -> usize {
    let mut taken = 0;
    let keys = (0..KEYS).step_by(20).cycle().take(count).inspect(|_| taken += 1);
    state.prefetch(1, keys.map(|key| Bytes::from(name(key))));
    taken
}

#[tokio::test]
async fn reads_after_a_prefetch_do_not_wait_for_the_disk() {
    let disk = SimDisk::new();
    let state = filled(&disk);
    let read = || (0..KEYS).step_by(20).for_each(|key| drop(value_of(&state, 1, &name(key))));
    disk.empty_page_cache();
    read();
    assert!(disk.uncached_reads() >= KEYS / 20);
    disk.empty_page_cache();
    prefetch(&state, 45);
    read();
    assert_eq!(disk.uncached_reads(), 0);
}

#[tokio::test]
async fn prefetches_begin_with_a_miss_and_end_without_one() {
    let disk = SimDisk::new();
    let state = filled(&disk);
    assert_eq!(prefetch(&state, 10), PREFETCH_KEYS_MIN);
    disk.empty_page_cache();
    prefetch(&state, PREFETCH_KEYS_MIN - 1);
    assert_eq!(state.0.inner.metrics.prefetches.get(), 0);
    assert_eq!(prefetch(&state, 2 * PREFETCH_KEYS_MAX), PREFETCH_KEYS_MAX);
    for _ in 1..PREFETCH_BATCHES {
        assert_eq!(prefetch(&state, 10), 10);
    }
    assert_eq!(prefetch(&state, 10), PREFETCH_KEYS_MIN);
    assert_eq!(state.0.inner.metrics.prefetches.get(), u64::from(PREFETCH_BATCHES));
}

#[tokio::test]
async fn a_very_large_row_is_not_prefetched_whole() {
    let disk = SimDisk::new();
    let state = incremental(&disk);
    let limit = usize::try_from(PREFETCH_BLOCK_BYTES_MAX).unwrap();
    write(&state, [0, 20, 40].into_iter(), Some(limit - 100));
    write(&state, [60].into_iter(), Some(limit));
    state.checkpoint(1).unwrap();
    disk.empty_page_cache();
    prefetch(&state, 4);
    for (key, uncached) in [(40, 0), (60, 1)] {
        drop(value_of(&state, 1, &name(key)));
        assert_eq!(disk.uncached_reads(), uncached, "key {key}");
    }
}

#[tokio::test]
async fn a_cached_first_key_does_not_hide_the_others() {
    let disk = SimDisk::new();
    let state = filled(&disk);
    disk.empty_page_cache();
    prefetch(&state, PREFETCH_KEYS_MIN);
    for _ in 1..PREFETCH_BATCHES {
        prefetch(&state, PREFETCH_KEYS_MIN);
    }
    state.prefetch(1, [0, 500, 0, 800].into_iter().map(|key| Bytes::from(name(key))));
    drop(value_of(&state, 1, &name(500)));
    assert_eq!(disk.uncached_reads(), 0);
}

#[tokio::test]
async fn new_key_is_seldom_searched_on_the_disk() {
    let disk = SimDisk::new();
    merge(&filled(&disk), 1, (0, 2)).unwrap();
    let state = incremental(&disk);
    disk.empty_page_cache();
    assert!((0..KEYS).all(|key| value_of(&state, 1, &format!("{} new", name(key))).is_none()));
    assert!(disk.uncached_reads() < KEYS / 20, "{} reads", disk.uncached_reads());
}

#[tokio::test]
async fn only_row_of_a_range_is_read_from_the_files_of_its_companion() {
    let disk = SimDisk::new();
    let state = filled(&disk);
    let read = |key, companion: &str| {
        disk.empty_page_cache();
        let (from, to) = (name(key), name(key + 1));
        let row =
            state.apply(1, |it| it.only_row(from.as_bytes(), to.as_bytes(), companion.as_bytes()));
        (row.unwrap().map(|(_, value)| value.len()), disk.uncached_reads())
    };
    let (filtered, whole) = (read(300, &name(303)), read(300, "in no file"));
    assert_eq!([filtered.0, whole.0, read(301, &name(304)).0], [Some(500), Some(500), Some(300)]);
    assert!(filtered.1 < whole.1, "{filtered:?}, {whole:?}");
    write(&state, [300, 303].into_iter(), None);
    state.checkpoint(1).unwrap();
    assert_eq!(read(300, &name(303)).0, None);
}

#[tokio::test]
async fn steps_read_only_the_large_values_that_they_return() {
    let disk = SimDisk::new();
    let state = incremental(&disk);
    write(&state, 0..20, Some(300_000));
    state.checkpoint(1).unwrap();
    write(&state, 0..1, Some(290_000));
    let step = |keys_only, reverse| {
        let (from, to, bytes_max) = (name(0).into(), Some(name(20).into()), Page::ONE_STEP);
        let page = Page { from, to, reverse, at: None, limit: 64, bytes_max, keys_only };
        disk.empty_page_cache();
        let page = state.page(1, page).unwrap().unwrap();
        (page.rows.len(), page.more, disk.uncached_reads())
    };
    for reverse in [false, true] {
        assert_eq!(step(false, reverse), (2, true, 2));
        assert_eq!(step(true, reverse), (20, false, 0));
    }
}

#[tokio::test]
async fn removed_rows_do_not_count_for_the_limit_of_one_step() {
    let state = filled(&SimDisk::new());
    write(&state, 1..100, None);
    let (from, bytes_max) = (name(0).into(), Page::ONE_STEP);
    let page =
        Page { from, to: None, reverse: false, at: None, limit: 2, bytes_max, keys_only: true };
    let page = state.page(1, page).unwrap().unwrap();
    assert!(page.more);
    assert_eq!(Vec::from_iter(page.rows.into_iter().map(|it| it.0)), [name(0), name(100)]);
}
