//! Cuts the power at the operations of a mixed workload, and again while the log is opened.
//! A restart must find a prefix of the requested changes, with all acknowledged ones in it.
//!
//! A failure names the cut and the seed; `cut_at(workload seed, cut, tear seed)` replays it.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::expected::Expected;
use super::{Entry, FlushCallback, Log, SimDisk, log_id, open, repeated, try_open};

const GROUPS: u64 = 4;

/// A deferred write: a committed log id or a note, and the number of changes before it.
#[derive(Clone)]
struct DeferredWrite {
    /// The group of a committed log id; from `GROUPS` on, a note.
    key: u64,
    after: usize,
    value: Option<Bytes>,
}

/// Requests changes, and records the expected content of the log after each.
struct Workload {
    rng: fastrand::Rng,
    versions: Vec<Expected>,
    deferred: Vec<DeferredWrite>,
    /// Deferred writes before this position are durable.
    deferred_durable: usize,
    acknowledged: Arc<Mutex<usize>>,
    stamp: u64,
}

impl Workload {
    fn new(seed: u64) -> Self {
        Self {
            rng: fastrand::Rng::with_seed(seed),
            versions: vec![Expected::default()],
            deferred: Vec::new(),
            deferred_durable: 0,
            acknowledged: Arc::default(),
            stamp: 0,
        }
    }

    fn last(&self) -> &Expected {
        self.versions.last().unwrap()
    }

    fn version(&mut self, change: impl FnOnce(&mut Expected)) {
        let mut next = self.last().clone();
        change(&mut next);
        self.versions.push(next);
    }

    /// Returns a completion for the newest version; called after the change was recorded.
    fn acknowledge(&self) -> FlushCallback {
        let version = self.versions.len() - 1;
        let acknowledged = Arc::clone(&self.acknowledged);
        Box::new(move |result| {
            if result.is_ok() {
                *acknowledged.lock() = version;
            }
        })
    }

    fn bytes(&mut self, len: usize) -> Bytes {
        self.stamp += 1;
        repeated(self.stamp, len)
    }

    fn defer(&mut self, key: u64, value: Option<Bytes>) {
        self.deferred.push(DeferredWrite { key, after: self.versions.len() - 1, value });
    }

    fn append(&mut self, log: &Log, group: u64) {
        let first = self.last().next(group, 0);
        let (count, size) = (self.rng.u64(1..5), self.rng.usize(0..900));
        let mut appended = Vec::new();
        for index in first..first + count {
            let entry = Entry { index, bytes: self.bytes(size) };
            // Large appends are split, so that each entry is a version.
            self.version(|expected| expected.append(group, &entry));
            appended.push(entry);
        }
        log.append(group, appended, self.acknowledge());
    }

    fn purge(&mut self, log: &Log, group: u64, index: u64) {
        self.version(|expected| expected.purge(group, &log_id(index)));
        log.purge(group, log_id(index), self.acknowledge());
    }

    fn one(&mut self, log: &Log) {
        let group = if self.rng.u8(0..4) == 0 { self.rng.u64(1..GROUPS) } else { 0 };
        let span = self.last().groups.get(&group).map(|group| {
            (group.entries.keys().next().copied(), group.entries.keys().next_back().copied())
        });
        let (first, last) = span.unwrap_or_default();
        match self.rng.u8(0..20) {
            0 => {
                let index = last.and_then(|last| last.checked_sub(2));
                self.version(|expected| expected.truncate_after(group, index));
                log.truncate_after(group, index);
                self.append(log, group);
            }
            1 | 2 => {
                let vote = self.bytes(20);
                self.version(|expected| expected.group(group).vote = Some(vote.clone()));
                log.save_vote(group, vote, self.acknowledge());
            }
            3 | 4 => {
                let committed = self.bytes(8);
                self.defer(group, Some(committed.clone()));
                log.save_committed(group, committed);
            }
            5 => {
                let (key, value) = (self.rng.u64(0..3), self.bytes(8));
                self.defer(GROUPS + key, Some(value.clone()));
                log.note(key, value);
            }
            6 if group == 3 => {
                self.version(|expected| expected.drop_group(group));
                self.defer(group, None);
                log.drop_group(group, self.acknowledge());
            }
            7 if group != 0 => {
                let beyond = self.last().next(group, 0) + 5;
                self.purge(log, group, beyond);
            }
            8..=13 => {
                let keep = if group == 0 { 3 } else { 6 };
                if let Some(last) = last.filter(|last| *last > first.unwrap_or(0) + keep) {
                    self.purge(log, group, last - keep);
                }
            }
            _ => self.append(log, group),
        }
    }

    fn run(&mut self, log: &Log, rounds: u64) {
        for _ in 0..rounds {
            for _ in 0..self.rng.u8(1..4) {
                self.one(log);
            }
            let deferred = self.deferred.len();
            log.drive();
            if log.poisoned().is_some() {
                return;
            }
            self.deferred_durable = deferred;
        }
    }

    /// Finds the version that the log holds, and continues from there. It must have every
    /// acknowledged change, and no change that was never requested.
    fn continue_from(&mut self, log: &Log) -> Result<(), String> {
        let acknowledged = *self.acknowledged.lock();
        let mut reason = String::new();
        let recovered = (acknowledged..self.versions.len()).rev().find(|version| {
            let differs = self.versions[*version].check(log, false).err();
            differs.map(|differs| reason.push_str(&format!("{version}: {differs}\n"))).is_none()
        });
        let Some(recovered) = recovered else {
            return Err(format!("none of the versions from {acknowledged} on:\n{reason}"));
        };
        let mut now = self.versions[recovered].clone();
        let mut deferred = Vec::new();
        for key in 0..GROUPS + 3 {
            let value = if key < GROUPS {
                log.state(key).committed
            } else {
                log.notes().get(&(key - GROUPS)).cloned()
            };
            self.check_deferred(key, recovered, value.as_ref())?;
            deferred.push(DeferredWrite { key, after: recovered, value: value.clone() });
            if key < GROUPS {
                now.group(key).committed = value;
            } else if let Some(value) = value {
                now.notes.insert(key - GROUPS, value);
            }
        }
        now.check(log, true)?;
        // Lost changes are not requested again: the next part of the workload continues from here.
        self.versions.truncate(recovered);
        self.versions.push(now);
        *self.acknowledged.lock() = recovered;
        (self.deferred_durable, self.deferred) = (deferred.len(), deferred);
        Ok(())
    }

    /// Checks that a deferred write has its newest durable value or a later one, and none from
    /// before a drop or of a later version.
    fn check_deferred(
        &self,
        key: u64,
        recovered: usize,
        value: Option<&Bytes>,
    ) -> Result<(), String> {
        let ours = self.deferred.iter().enumerate().filter(|(_, write)| write.key == key);
        // Committed log ids are never written before their entries; notes are independent of
        // entries.
        let in_time = ours.filter(|(_, write)| write.after <= recovered || write.key >= GROUPS);
        let dropped = in_time.clone().filter(|(_, write)| write.value.is_none()).last();
        let durable = in_time.clone().filter(|(at, _)| *at < self.deferred_durable).last();
        let oldest = dropped.max_by_at(durable).map(|(at, _)| at);
        let mut allowed: Vec<Option<&Bytes>> = in_time
            .filter(|(at, _)| oldest.is_none_or(|oldest| *at >= oldest))
            .map(|(_, write)| write.value.as_ref())
            .collect();
        if oldest.is_none() {
            allowed.push(None);
        }
        if allowed.contains(&value) {
            return Ok(());
        }
        Err(format!(
            "deferred write {key}: {value:?} in version {recovered}, allowed are {allowed:?}"
        ))
    }
}

trait Later: Sized {
    fn max_by_at(self, other: Self) -> Self;
}

impl Later for Option<(usize, &DeferredWrite)> {
    fn max_by_at(self, other: Self) -> Self {
        if self.map(|(at, _)| at) >= other.map(|(at, _)| at) { self } else { other }
    }
}

const ROUNDS: u64 = 110;

/// Cuts the power in the middle of an operation, and once more while the log is opened.
fn cut_at(seed: u64, cut: u64, tear: u64) -> Result<(), String> {
    let disk = SimDisk::new();
    disk.die_at_operation(cut);
    let mut workload = Workload::new(seed);
    if let Ok(log) = try_open(&disk) {
        workload.run(&log, ROUNDS);
    }
    disk.power_cut(tear);
    for again in 1..4 {
        let nth = disk.operations() + tear % 7 + again;
        disk.die_at_operation(nth);
        if let Ok(log) = try_open(&disk) {
            log.drive();
        }
        disk.power_cut(tear.wrapping_mul(31) + again);
    }
    let log = try_open(&disk).map_err(|error| format!("does not open: {error}"))?;
    workload.continue_from(&log)?;
    // The workload continues, and must survive the next cut.
    workload.run(&log, 6);
    disk.power_cut(tear + 1);
    let log = try_open(&disk).map_err(|error| format!("does not open again: {error}"))?;
    workload.continue_from(&log)
}

/// Kills the process instead: everything that the next process finds must be durable.
fn kill_at(seed: u64, kill: u64, fail: bool) -> Result<(), String> {
    let disk = SimDisk::new();
    if fail {
        disk.fail_sync(kill);
    } else {
        disk.die_at_operation(kill);
    }
    let mut workload = Workload::new(seed);
    if let Ok(log) = try_open(&disk) {
        workload.run(&log, ROUNDS);
    }
    disk.kill();
    let log = try_open(&disk).map_err(|error| format!("does not open: {error}"))?;
    workload.continue_from(&log)?;
    workload.deferred_durable = workload.deferred.len();
    if kill.is_multiple_of(2) {
        workload.run(&log, 2);
    }
    disk.power_cut(kill);
    let log = try_open(&disk).map_err(|error| format!("does not open again: {error}"))?;
    workload.continue_from(&log)
}

/// Returns the disk operations of a workload, or `None` if it does not both fill many segments and
/// rewrite entries.
fn operations_of(seed: u64) -> Option<u64> {
    let disk = SimDisk::new();
    let log = open(&disk);
    Workload::new(seed).run(&log, ROUNDS);
    let rewritten = log.shared.metrics.rewritten_bytes.get();
    let newest = log.shared.log_index.lock().segments.keys().next_back().copied().unwrap();
    (newest > 8 && rewritten > 0).then(|| disk.operations())
}

/// Cuts the power at every `step`th operation, each time with `tears` different losses.
fn cut_every(step: usize, seed: u64, tears: u64) {
    let operations = operations_of(seed).expect("the workload fills and rewrites segments");
    for cut in (1..=operations).step_by(step) {
        for tear in 0..tears {
            let tear = cut * 1000 + tear;
            if let Err(reason) = cut_at(seed, cut, tear) {
                panic!("cut_at({seed}, {cut}, {tear}): {reason}");
            }
        }
    }
}

/// Kills the process at every `step`th operation, and lets every `step`th sync fail.
fn kill_every(step: usize) {
    let whole = SimDisk::new();
    Workload::new(6).run(&open(&whole), ROUNDS);
    for kill in (1..=whole.operations()).step_by(step) {
        for fail in [false, true] {
            if let Err(reason) = kill_at(6, kill, fail) {
                panic!("kill_at(6, {kill}, {fail}): {reason}");
            }
        }
    }
}

/// The step of the short tests. It is odd, so that they hit both writes and syncs.
const SHORT_STEP: usize = 3;

#[test]
fn power_cut_loses_nothing_acknowledged() {
    cut_every(SHORT_STEP, 5, 1);
}

#[test]
#[ignore = "long: three power cuts at every operation of the log"]
fn power_cut_loses_nothing_acknowledged_long() {
    cut_every(1, 5, 3);
}

#[test]
fn recovered_entries_survive_a_power_cut() {
    kill_every(SHORT_STEP);
}

#[test]
#[ignore = "long: a kill and a failed sync at every operation of the log"]
fn recovered_entries_survive_a_power_cut_long() {
    kill_every(1);
}

/// `TETRARCH_LOG_SEEDS=20` runs that many workloads with more torn writes, for about a minute each.
#[test]
#[ignore = "long: a power cut at every operation of a workload that follows from the seed"]
fn random_workloads_survive_every_power_cut() {
    let (count, tears) = match tetrarch_testkit::number("TETRARCH_LOG_SEEDS", 0) {
        0 => (1, 1),
        count => (usize::try_from(count).unwrap(), 12),
    };
    let first = tetrarch_testkit::seed();
    let seeds = (0..100 * count as u64).map(|nth| first.wrapping_add(nth));
    let seeds: Vec<_> = seeds.filter(|seed| operations_of(*seed).is_some()).take(count).collect();
    assert_eq!(seeds.len(), count, "too few workloads fill and rewrite segments");
    for seed in seeds {
        cut_every(1, seed, tears);
    }
}
