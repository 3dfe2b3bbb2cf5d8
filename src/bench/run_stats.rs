//! Statistics of a run: latency, outcomes, each second, staleness of reads.
//!
//! Promises: an operation counts in the second of its *intended* start, and its latency from then,
//! so that a store that stalls is charged for all operations that should have begun meanwhile.
//! Operations whose intended start is before or after the measurement do not count, although the
//! oracle records them. There is one lock for each site, held for a few hundred nanoseconds.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use super::load::operations::{OperationResult, ReadCheck};
use super::oracle::values::ReadAge;
use super::results::{
    OpFigures, Requests, Run, RunPart, Second, SecondAtSite, Siblings, Staleness, Verified,
};
use super::stats::{LatencyHistogram, OperationStats, ratio};
use crate::limits::{BENCH_EXAMPLES_MAX, BENCH_IN_TIME};
use tetrarch_runtime::{CollectBTree, Instant};

/// The statistics of one kind of operation.
#[derive(Debug, Default)]
struct KindStats {
    operations: OperationStats,
    late: u64,
    retries: u64,
}

impl KindStats {
    fn add(&mut self, other: &Self) {
        self.operations.add(&other.operations);
        self.late += other.late;
        self.retries += other.retries;
    }
}

#[derive(Debug, Default)]
struct SiteStats {
    kinds: BTreeMap<&'static str, KindStats>,
    seconds: Vec<SecondAtSite>,
    last_ok: Option<Instant>,
    longest_gap: Duration,
    behind: BTreeMap<u64, u64>,
    age: LatencyHistogram,
    siblings: BTreeMap<u64, u64>,
    wrong: u64,
    examples: Vec<String>,
    changed: u64,
}

/// The intended start and the end of an operation.
#[derive(Clone, Copy, Debug)]
pub struct OperationTimes {
    /// The intended start.
    pub intended: Instant,
    /// The end.
    pub ended: Instant,
    /// Whether it exceeded the concurrency limit and had to wait.
    pub late: bool,
}

/// The numbers of operations that have ended.
#[derive(Clone, Copy, Debug, Default)]
pub struct Completed {
    /// Successful operations.
    pub ok: u64,
    /// Failed operations, and those with an unknown outcome.
    pub failed: u64,
}

/// The statistics of one run.
#[derive(Debug)]
pub struct RunStats {
    from: Instant,
    until: Instant,
    sites: Box<[Mutex<SiteStats>]>,
    /// Whether a read that lacks an acknowledged write violates the mode's guarantee.
    strict: bool,
}

impl RunStats {
    /// Creates statistics of the operations whose intended start is in this time.
    pub fn new(sites: u64, from: Instant, until: Instant, strict: bool) -> Self {
        Self { from, until, sites: (0..sites).map(|_| Mutex::default()).collect(), strict }
    }

    /// Creates statistics for the same sites and time, without any operation.
    pub(crate) fn empty_copy(&self) -> Self {
        Self { sites: self.sites.iter().map(|_| Mutex::default()).collect(), ..*self }
    }

    /// Counts an operation.
    pub fn count(&self, site: u64, times: OperationTimes, result: &OperationResult) {
        let at = usize::try_from(site.saturating_sub(1)).unwrap_or(usize::MAX);
        let mut site_stats = self.sites.get(at).expect("a site has a number from 1 on").lock();
        site_stats.changed += u64::from(result.changed);
        site_stats.record_read(result, self.strict);
        if times.intended < self.from || times.intended >= self.until {
            return;
        }
        let latency = times.ended.since(times.intended);
        let kind = site_stats.kinds.entry(result.kind).or_default();
        kind.late += u64::from(times.late);
        kind.retries += result.retries;
        match &result.result {
            Ok(()) => kind.operations.record_success(1, latency),
            Err(error) => kind.operations.record_failure(1, error),
        }
        let ok = result.result.is_ok();
        let second = usize::try_from(times.intended.since(self.from).as_secs()).unwrap_or(0);
        if site_stats.seconds.len() <= second {
            site_stats.seconds.resize(second + 1, SecondAtSite::default());
        }
        if let Some(second) = site_stats.seconds.get_mut(second) {
            second.wanted += 1;
            second.ok += u64::from(ok);
            second.in_time += u64::from(ok && latency <= BENCH_IN_TIME);
            second.failed += u64::from(!ok);
            second.reads += u64::from(result.kind == "read");
            second.reads_in_time +=
                u64::from(result.kind == "read" && ok && latency <= BENCH_IN_TIME);
        }
        if ok {
            let last = site_stats.last_ok.unwrap_or(self.from);
            site_stats.longest_gap = site_stats.longest_gap.max(times.ended.since(last));
            site_stats.last_ok = Some(last.max(times.ended));
        }
    }

    /// Returns the number of acknowledged changes in the whole run, as counted here.
    pub fn changed(&self) -> u64 {
        self.sites.iter().map(|site| site.lock().changed).sum()
    }

    /// Returns the numbers of operations of the measurement so far.
    pub fn completed(&self) -> Completed {
        let mut completed = Completed::default();
        for site in &self.sites {
            for second in &site.lock().seconds {
                completed.ok += second.ok;
                completed.failed += second.failed;
            }
        }
        completed
    }

    /// Returns the result of checking the reads against the mode's guarantee.
    pub fn checked_reads(&self) -> Verified {
        let mut reads = Verified::default();
        for site in &self.sites {
            let site = site.lock();
            reads.wrong += site.wrong;
            reads.checked += site.behind.values().sum::<u64>();
            reads.examples.extend(site.examples.iter().cloned());
        }
        reads.examples.truncate(BENCH_EXAMPLES_MAX);
        reads
    }

    /// Returns the figures, for statistics that have counted only some operations of a run.
    pub(crate) fn part_of(&self, whole: &Run) -> RunPart {
        let mut run =
            Run { fault_s: whole.fault_s, fault_active_s: whole.fault_active_s, ..Run::default() };
        self.fill(&mut run);
        RunPart { ops: run.ops, per_second: run.per_second, availability: run.availability }
    }

    /// Writes the figures to a run, which has the times of its fault.
    pub fn fill(&self, run: &mut Run) {
        let mut merged: BTreeMap<&'static str, KindStats> = BTreeMap::new();
        let (mut stale, mut age) = (Staleness::default(), LatencyHistogram::default());
        let mut siblings: BTreeMap<u64, u64> = BTreeMap::new();
        run.availability.within_ms = BENCH_IN_TIME.as_secs_f64() * 1_000.0;
        for (site, site_stats) in (1..).zip(&self.sites) {
            let site_stats = site_stats.lock();
            for (name, kind) in &site_stats.kinds {
                let op = run.ops.entry((*name).to_owned()).or_default();

                op.by_site.insert(site, kind.operations.latency.figures());
                merged.entry(name).or_default().add(kind);
            }
            add_seconds(&mut run.per_second, site, &site_stats.seconds);
            for (k, reads) in &site_stats.behind {
                *stale.k.entry(*k).or_default() += reads;
            }
            age.add(&site_stats.age);
            for (values, reads) in &site_stats.siblings {
                *siblings.entry(*values).or_default() += reads;
            }
            let gap = site_stats
                .longest_gap
                .max(self.until.since(site_stats.last_ok.unwrap_or(self.from)));
            let gap_ms = gap.as_secs_f64() * 1_000.0;
            run.availability.longest_gap_ms.insert(site, gap_ms);
        }
        for (name, KindStats { operations, late, retries }) in merged {
            let op = run.ops.entry(name.to_owned()).or_default();
            *op = OpFigures {
                count: operations.total(),
                ok: operations.ok,
                not_applied: operations.not_applied,
                unknown: operations.unknown,
                late,
                retries,
                latency: operations.latency.figures(),
                by_site: std::mem::take(&mut op.by_site),
            };
        }
        add_availability(run);
        run.staleness = staleness(stale, &age);
        run.siblings = of_siblings(&siblings);
    }
}

impl SiteStats {
    fn record_read(&mut self, result: &OperationResult, strict: bool) {
        let Some(ReadCheck { age, values }) = result.read else { return };
        *self.siblings.entry(values).or_default() += 1;
        match age {
            ReadAge::Behind(behind, age) => {
                *self.behind.entry(behind).or_default() += 1;
                if behind > 0 && !age.is_zero() {
                    self.age.record(age);
                }
                if behind > 0 && strict {
                    let text = format!("a linearizable read lacked {behind} acknowledged writes");
                    self.record_wrong_read(text);
                }
            }
            ReadAge::Unknown => {}
            ReadAge::Wrong => {
                self.record_wrong_read("a read returned a value that was never written".to_owned());
            }
        }
    }

    fn record_wrong_read(&mut self, text: String) {
        self.wrong += 1;
        if self.examples.len() < BENCH_EXAMPLES_MAX {
            self.examples.push(text);
        }
    }
}

fn add_seconds(all: &mut Vec<Second>, site: u64, seconds: &[SecondAtSite]) {
    for (t, second) in (0..).zip(seconds) {
        let at = usize::try_from(t).unwrap_or(usize::MAX);
        while all.len() <= at {
            let t = u64::try_from(all.len()).unwrap_or(u64::MAX);
            all.push(Second { t, ..Second::default() });
        }
        if let Some(entry) = all.get_mut(at) {
            entry.sites.insert(site, *second);
        }
    }
}

/// Computes the availability from the seconds of a run.
fn add_availability(run: &mut Run) {
    let counts = || run.per_second.iter().flat_map(|second| &second.sites);
    let in_time = counts().map(|(_, second)| second.in_time).sum();
    let wanted = counts().map(|(_, second)| second.wanted).sum();
    let served = |site: &u64| Some((*site, run.served_during_fault(&[*site], Requests::All)?));
    let sites = run.availability.longest_gap_ms.keys();
    run.availability.during_fault = sites.filter_map(served).collect_btree();
    run.availability.share = ratio(in_time, wanted);
}

fn staleness(mut staleness: Staleness, age: &LatencyHistogram) -> Option<Staleness> {
    staleness.reads = staleness.k.values().sum();
    if staleness.reads == 0 {
        return None;
    }
    staleness.fresh = ratio(staleness.k.get(&0).copied().unwrap_or(0), staleness.reads);
    staleness.max = staleness.k.keys().max().copied().unwrap_or(0);
    staleness.age = age.figures();
    Some(staleness)
}

fn of_siblings(counts: &BTreeMap<u64, u64>) -> Option<Siblings> {
    let reads: u64 = counts.values().sum();
    let max = *counts.keys().max()?;
    let values: u64 = counts.iter().map(|(values, reads)| values * reads).sum();
    let mut counted = 0;
    let at_99 = counts.iter().find(|(_, reads)| {
        counted += **reads;
        counted * 100 >= reads_of_99(counts)
    });
    let several: u64 = counts.iter().filter(|(values, _)| **values > 1).map(|(_, n)| n).sum();
    Some(Siblings {
        reads,
        mean: ratio(values, reads),
        p99: at_99.map_or(max, |(values, _)| *values),
        max,
        share: ratio(several, reads),
    })
}

/// Ninety-nine times the number of reads.
fn reads_of_99(counts: &BTreeMap<u64, u64>) -> u64 {
    counts.values().sum::<u64>() * 99
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::OperationError;

    fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    fn operation(
        result: Result<(), OperationError>,
        read: Option<(ReadAge, u64)>,
    ) -> OperationResult {
        let read = read.map(|(age, values)| ReadCheck { age, values });
        OperationResult { kind: "read", changed: false, result, retries: 0, read }
    }

    #[test]
    fn latency_counts_from_the_intended_start() {
        let stats = RunStats::new(2, at(1_000), at(5_000), false);
        let ok = operation(Ok(()), None);
        let times = |intended, ended| OperationTimes {
            intended: at(intended),
            ended: at(ended),
            late: false,
        };
        stats.count(1, times(500, 600), &ok);
        stats.count(1, times(1_000, 1_001), &ok);
        stats.count(1, times(2_100, 4_100), &ok);
        stats.count(
            2,
            times(2_100, 2_102),
            &operation(Err(OperationError::Unknown(String::new())), None),
        );
        let mut run = Run { fault_active_s: Some((1.0, 3.0)), ..Run::default() };
        stats.fill(&mut run);
        let read = &run.ops["read"];
        assert_eq!((read.count, read.ok, read.unknown), (3, 2, 1));
        assert!((read.latency.max - 2_000.0).abs() < 3.0, "{:?}", read.latency);
        assert_eq!(run.per_second.len(), 2);
        assert_eq!(run.per_second[1].sites[&1].in_time, 0);
        assert_eq!(run.per_second[1].sites[&1].ok, 1);
        assert!((run.availability.share - 1.0 / 3.0).abs() < 1e-9);
        assert_eq!(run.availability.during_fault, [(1, 0.0), (2, 0.0)].into());
        assert!((run.availability.longest_gap_ms[&1] - 3_099.0).abs() < 1.0);
        assert!((run.availability.longest_gap_ms[&2] - 4_000.0).abs() < 1.0);
    }

    #[test]
    fn stale_reads_and_siblings_are_distributions() {
        let stats = RunStats::new(1, at(0), at(1_000), true);
        let times = OperationTimes { intended: at(1), ended: at(2), late: false };
        for _ in 0..99 {
            stats.count(
                1,
                times,
                &operation(Ok(()), Some((ReadAge::Behind(0, Duration::ZERO), 1))),
            );
        }
        let ms = Duration::from_millis;
        stats.count(1, times, &operation(Ok(()), Some((ReadAge::Behind(3, ms(40)), 4))));
        stats.count(1, times, &operation(Ok(()), Some((ReadAge::Wrong, 1))));
        let mut run = Run::default();
        stats.fill(&mut run);
        let stale = run.staleness.unwrap();
        assert_eq!((stale.reads, stale.max), (100, 3));
        assert!((stale.fresh - 0.99).abs() < 1e-9 && (stale.age.max - 40.0).abs() < 0.1);
        let siblings = run.siblings.unwrap();
        assert_eq!((siblings.reads, siblings.max, siblings.p99), (101, 4, 1));
        let Verified { wrong, checked, examples, .. } = stats.checked_reads();
        assert_eq!((wrong, checked), (2, 100));
        assert!(examples[0].contains("lacked 3"), "{examples:?}");
    }
}
