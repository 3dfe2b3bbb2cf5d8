//! History files that leave long values in the log: their content, their space, crashes and damage.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::fixture::{applied, flush_history, send};
use super::increments::{flip, incremental, open_with};
use super::retention::{LONG, SHORT, Times};
use crate::checkpoint::examine;
use crate::disk::SimDisk;
use crate::limits::{HISTORY_KEPT_BYTES_MIN, LINK_FREE_BYTES_MIN};
use crate::log::{EncodedLogId, Entry, Log, LogMetrics, LogOptions};
use crate::state::{HistoryTrimmed, State, StateOptions};
use crate::{Disk, Effect, OpenMode, Recorded, StorageError};
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{Env, Rng};

const GROUPS: [u64; 2] = [1, 2];
const SEGMENT_BYTES: u64 = 64 * 1024;
const VALUE_BYTES: usize = 5_000;
/// The bytes of the two values of an entry.
const ENTRY_BYTES: u64 = 2 * VALUE_BYTES as u64;

/// Returns the two values of an entry.
fn values(group: u64, index: u64) -> [Vec<u8>; 2] {
    // Drawing them again for each check would take most of the time of these tests.
    static DRAWN: Mutex<BTreeMap<u64, [Vec<u8>; 2]>> = Mutex::new(BTreeMap::new());
    let draw = |seed: &u64| {
        let mut rng = fastrand::Rng::with_seed(*seed);
        [(); 2].map(|()| {
            let mut value = vec![0; VALUE_BYTES];
            rng.fill(&mut value);
            value
        })
    };
    DRAWN.lock().entry(group << 32 | index).or_insert_with_key(draw).clone()
}

/// Returns the two rows that an entry writes. Some differ from the value in the log, as after a patch.
fn rows(group: u64, index: u64) -> [Bytes; 2] {
    let [first, mut second] = values(group, index);
    second[VALUE_BYTES - 1] ^= u8::from(index.is_multiple_of(16));
    [first, second].map(|value| [&b"header"[..], &value].concat().into())
}

struct Node {
    disk: SimDisk,
    log: Log,
    state: State,
}

impl Node {
    fn open(disk: &SimDisk) -> Self {
        let env = Env { rng: Arc::new(Rng::seeded(disk.syncs())), ..Env::tokio() };
        let options =
            LogOptions { segment_bytes: SEGMENT_BYTES, inline: true, ..LogOptions::default() };
        let metrics = LogMetrics::new(&Metrics::default());
        let log = Log::open(Arc::new(disk.clone()), "log".into(), options, &env, metrics).unwrap();
        let options = StateOptions {
            log: log.durable_entries(),
            unused_segment_bytes: 4 * SEGMENT_BYTES,
            headroom_bytes: SEGMENT_BYTES,
            ..StateOptions::default()
        };
        let state = open_with(disk, options).unwrap();
        state.allow_increments();
        state.set_retention(Arc::new(Times));
        Self { disk: disk.clone(), log, state }
    }

    /// Returns a node after so many rounds.
    fn filled(rounds: u64) -> Self {
        let node = Self::open(&SimDisk::new());
        (0..rounds).for_each(|_| node.round().unwrap());
        node
    }

    /// Applies the next entry of a group, and queues it for the log unless that has it.
    fn write(&self, group: u64, partition: &str) -> Result<(), StorageError> {
        let index = self.state.applied_index(group) + 1;
        if self.log.state(group).last_index < Some(index) {
            let [first, second] = values(group, index);
            let bytes = [&b"put"[..], &first, b"and put", &second, b"end"].concat().into();
            self.log.append(group, vec![Entry { index, bytes }], Box::new(|_result| {}));
        }
        self.state.apply(group, |applying| {
            for (number, row) in rows(group, index).into_iter().enumerate() {
                let key = Bytes::from(format!("{partition}{number}"));
                let history = Some(Recorded { before: applying.get(&key)?, change_kind: 0 });
                applying.put_effects(index, vec![Effect { key, value: Some(row), history }]);
            }
            applying.set_applied(applied(index));
            Ok(())
        })
    }

    fn drive(&self) -> Result<(), StorageError> {
        self.log.drive();
        self.log.poisoned().map_or(Ok(()), |reason| Err(StorageError::Poisoned { reason }))
    }

    fn checkpoint_and_purge(&self, group: u64) -> Result<(), StorageError> {
        self.drive()?;
        let index = self.state.checkpoint(group)?.applied().index;
        self.log.purge(group, EncodedLogId { index, bytes: Bytes::new() }, Box::new(|_result| {}));
        self.drive()
    }

    /// Writes ten entries to each group in turn, and then their checkpoints.
    fn round(&self) -> Result<(), StorageError> {
        GROUPS.repeat(10).into_iter().try_for_each(|group| self.write(group, SHORT))?;
        GROUPS.into_iter().try_for_each(|group| self.checkpoint_and_purge(group))
    }

    fn files(&self, group: u64, kind: &str) -> Vec<PathBuf> {
        let dir = PathBuf::from(format!("checkpoints/g{group}"));
        let paths = self.disk.list(&dir).unwrap().into_iter().map(|name| dir.join(name));
        paths.filter(|path| path.extension() == Some(kind.as_ref())).collect()
    }

    /// Returns the numbers of the segments to which the directory of a group has links.
    fn segments(&self, group: u64) -> BTreeSet<u64> {
        let number = |path: PathBuf| path.to_str()?.split('.').nth(1)?.parse().ok();
        self.files(group, "segment").into_iter().filter_map(number).collect()
    }

    /// Returns the bytes that were written to the history files of a group.
    fn history_bytes(&self, group: u64) -> u64 {
        let len = |path: &PathBuf| self.disk.open(path, OpenMode::Read).unwrap().len().unwrap();
        self.files(group, "history").iter().map(len).sum()
    }

    /// Checks that each link in the directories belongs to a history file.
    fn check_links(&self) {
        for group in GROUPS {
            let checkpoint = self.state.current_checkpoint(group);
            let files = checkpoint.iter().flat_map(|found| &found.parts().history);
            let links: usize = files.map(|file| file.segments.len()).sum();
            assert_eq!(self.files(group, "segment").len(), links, "group {group}");
        }
    }
}

/// Checks both values of all changes that a group has kept; returns the floor of its history.
fn check_history(state: &State, group: u64) -> u64 {
    let read = |after| state.changes(group, after, SHORT.as_bytes(), usize::MAX).unwrap();
    let floor = read(0).map_or_else(|HistoryTrimmed { floor }| floor, |_| 0);
    let mut after = floor;
    while after < state.applied_index(group) {
        let part = read(after).unwrap();
        assert_eq!(part.changes.len() as u64, 2 * (part.upto - after));
        for change in part.changes {
            let row = |index| (index > 0).then(|| rows(group, index)[change.seq as usize].clone());
            let is_right =
                change.after == row(change.index) && change.before == row(change.index - 1);
            assert!(is_right, "entry {} of group {group}", change.index);
        }
        after = part.upto;
    }
    floor
}

#[test]
fn long_values_are_written_once_and_outlive_the_log() {
    let node = Node::filled(6);
    assert!(!node.disk.exists(Path::new("log/segment-0000000009.log")).unwrap());
    // Each file has the values before its first entry.
    assert!(node.history_bytes(1) < 60 * ENTRY_BYTES / 5, "{}", node.history_bytes(1));
    assert_eq!(GROUPS.map(|group| check_history(&node.state, group)), [0, 0]);
    let mut purged = &node.segments(1) | &node.segments(2);
    purged.split_off(&node.log.durable_entries().oldest_segment().unwrap());
    assert_eq!(
        node.state.stats().history_disk_bytes / SEGMENT_BYTES,
        purged.len() as u64 + (node.history_bytes(1) + node.history_bytes(2)) / SEGMENT_BYTES
    );

    let other = incremental(&SimDisk::new());
    send(&node.state.current_checkpoint(1).unwrap(), &other);
    assert_eq!((other.applied_index(1), check_history(&other, 1)), (60, 0));

    node.state.trim_history(1, 60);
    node.state.compact().unwrap();
    assert_eq!((node.segments(1).len(), check_history(&node.state, 2)), (0, 0));
    node.state.drop_group(2).unwrap();
    assert_eq!((node.segments(2).len(), node.state.stats().history_disk_bytes), (0, 0));
}

#[test]
fn flushed_history_links_to_the_log_and_shares_no_later_value() {
    let node = Node::filled(1);
    let (written, linked) = (node.history_bytes(1), node.state.0.inner.linked_bytes().0);
    (0..10).for_each(|_| node.write(1, SHORT).unwrap());
    node.drive().unwrap();
    flush_history(&node.state, 1).unwrap();
    assert!(node.history_bytes(1) - written < 3 * ENTRY_BYTES);
    assert!(node.state.0.inner.linked_bytes().0 - linked > 8 * ENTRY_BYTES);
    node.write(1, SHORT).unwrap();
    assert_eq!(node.state.stats().history_bytes / ENTRY_BYTES, 2, "the next file has both values");
    node.checkpoint_and_purge(1).unwrap();
    node.check_links();
    assert_eq!(check_history(&node.state, 1), 0);
}

#[test]
fn replaced_value_counts_once_for_memory_and_space() {
    let node = Node::filled(1);
    (0..10).for_each(|_| node.write(1, SHORT).unwrap());
    // The values before the first entry are copies from the checkpoint.
    assert_eq!(node.state.stats().history_bytes / ENTRY_BYTES, 11);
    node.disk.set_budget(Some(32 * ENTRY_BYTES));
    node.state.check_space(1).unwrap();
    node.checkpoint_and_purge(1).unwrap();
    assert_eq!(node.state.stats().history_bytes, 0);
}

#[test]
fn values_are_copied_if_they_cannot_be_linked() {
    let obstacles: [fn(&Node); 3] = [
        |_entries_are_not_durable| {},
        |node| {
            node.drive().unwrap();
            node.disk.set_budget(Some(LINK_FREE_BYTES_MIN));
        },
        |node| {
            node.drive().unwrap();
            // The link fails.
            node.disk.remove(Path::new("log/segment-0000000001.log")).unwrap();
        },
    ];
    for obstacle in obstacles {
        let node = Node::filled(0);
        (0..5).for_each(|_| node.write(1, SHORT).unwrap());
        obstacle(&node);
        node.state.checkpoint(1).unwrap();
        assert_eq!((node.segments(1).len(), check_history(&node.state, 1)), (0, 0));
        assert!(node.state.0.inner.checkpoints.can_link(), "the next file tries again");
    }
}

#[test]
fn long_history_keeps_few_segments_of_a_short_one() {
    let node = Node::filled(0);
    for _ in 0..20 {
        node.write(1, LONG).unwrap();
        (0..11).for_each(|_| node.write(2, SHORT).unwrap());
        GROUPS.into_iter().for_each(|group| node.checkpoint_and_purge(group).unwrap());
    }
    let counts = GROUPS.map(|group| node.segments(group).len());
    assert!((1..=5).contains(&counts[0]) && counts[1] > 35, "{counts:?}");
}

#[test]
fn nearly_full_disk_gets_whole_segments_back() {
    // Only with its whole segments is a history large enough to be given up.
    let node = Node::filled(HISTORY_KEPT_BYTES_MIN / ENTRY_BYTES / 10 - 3);
    node.disk.set_budget(Some(0));
    node.state.0.inner.check_groups().unwrap();
    for group in GROUPS {
        assert!(node.segments(group).first() > Some(&3), "{:?}", node.segments(group));
        assert!((1..=20).contains(&check_history(&node.state, group)));
    }
}

#[test]
fn history_stays_while_a_transfer_keeps_its_segments() {
    let node = Node::filled(HISTORY_KEPT_BYTES_MIN / ENTRY_BYTES / 10);
    let transfer = node.state.current_checkpoint(1).unwrap().open().unwrap();
    node.round().unwrap();
    node.disk.set_budget(Some(0));
    let floors = || {
        node.state.0.inner.check_groups().unwrap();
        GROUPS.map(|group| check_history(&node.state, group))
    };
    assert_eq!(floors(), [0, 0]);
    drop(transfer);
    assert!(!floors().contains(&0));
}

#[test]
fn damaged_link_costs_only_the_history_up_to_its_file() {
    let damages: [fn(&SimDisk, &Path); 3] = [
        |disk, link| flip(disk, link, |_| 2_000),
        |disk, link| disk.remove(link).unwrap(),
        |disk, link| disk.open(link, OpenMode::ReadWrite).unwrap().set_len(2_000).unwrap(),
    ];
    for damage in damages {
        let node = Node::filled(3);
        let disk = node.disk.clone();
        let damaged_files = || {
            let files = examine(&(Arc::new(disk.clone()) as Arc<dyn Disk>)).unwrap();
            files.iter().filter(|file| file.group == 1 && file.damage.is_some()).count()
        };
        assert_eq!(damaged_files(), 0);
        damage(&disk, &node.files(1, "segment")[0]);
        assert_eq!(damaged_files(), 1);
        let read = node.state.changes(1, 0, b"", usize::MAX);
        assert_eq!(read.unwrap().unwrap_err().floor, 10);
        drop(node);
        let node = Node::open(&disk);
        assert_eq!((check_history(&node.state, 1), node.state.applied_index(1)), (10, 30));
        node.check_links();
    }
}

/// Runs rounds with a fault at each of their steps; returns the number of these steps.
fn at_each_step(inject: fn(&SimDisk, u64)) -> usize {
    let has_failed = |nth: &u64| {
        let node = Node::filled(1);
        let disk = node.disk.clone();
        inject(&disk, *nth);
        let has_failed = node.round().is_err();
        drop(node);
        for _ in 0..2 {
            disk.power_cut(*nth);
            let node = Node::open(&disk);
            node.check_links();
            node.round().unwrap();
            let floors = GROUPS.map(|group| check_history(&node.state, group));
            assert_eq!(floors, [0, 0], "fault at step {nth}");
        }
        has_failed
    };
    (1..).take_while(has_failed).count()
}

#[test]
fn linked_history_survives_a_power_cut_at_any_operation() {
    let steps = at_each_step(|disk, nth| disk.die_at_operation(disk.operations() + nth));
    assert!(steps > 80, "{steps} operations");
}

#[test]
fn linked_history_survives_the_failure_of_any_sync() {
    let steps = at_each_step(|disk, nth| disk.fail_sync(disk.syncs() + nth));
    assert!(steps > 30, "{steps} syncs");
}
