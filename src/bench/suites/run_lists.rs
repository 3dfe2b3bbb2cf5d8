//! The lists of runs: the overview, the quick one, the full one, and that of a replay.
//!
//! Promises: the quick list takes less than five minutes and answers the main questions: the
//! latency of each mode at short and long distances, the losses, and the effect of a partition on
//! both modes. Runs with the same distance are adjacent, so that nodes are rarely restarted.
//!
//! The *home share* of a run is the share of each site's requests that use its own keys. `linearizable-home` needs one,
//! so a list has that mode only if all its modes get a home share.

use std::sync::Arc;
use std::time::Duration;

use super::replay::Replay;
use crate::fault::Fault;
use crate::load::workload::Workload;
use crate::mode::Mode;
use crate::results::{Load, Run};
use crate::results_file::near;
use crate::run_spec::{RunSpec, Topology, open};
use crate::stats::ratio;

/// The options of a list.
#[derive(Clone, Debug)]
pub struct RunListOptions {
    /// The modes; all when empty.
    pub modes: Vec<Mode>,
    /// The workloads; all when empty.
    pub workloads: Vec<Workload>,
    /// The distances; all when empty.
    pub rtts: Vec<Duration>,
    /// The faults; all when empty.
    pub faults: Vec<Fault>,
    /// The home shares; when empty, those of the list.
    pub home_shares: Vec<f64>,
    /// Whether a filtered list has the five-node runs that compare topologies.
    pub topologies: bool,
    /// Operations per second of all sites together; the list's default if not given.
    pub rate: Option<f64>,
    /// The duration of each run without a fault; the list's default if not given.
    pub seconds: Option<Duration>,
    /// The number of repetitions of each run.
    pub times: u64,
    /// The seed of all random choices.
    pub seed: u64,
}

impl Default for RunListOptions {
    fn default() -> Self {
        Self {
            modes: Vec::new(),
            workloads: Vec::new(),
            rtts: Vec::new(),
            faults: Vec::new(),
            home_shares: Vec::new(),
            topologies: false,
            rate: None,
            seconds: None,
            times: 1,
            seed: 1,
        }
    }
}

/// Operations per second of all sites: what a usual machine sustains in each mode, so that all
/// modes have the same load.
const RATE: f64 = 300.0;

/// The rate for counters in a few keys, which conflict with each other.
const RATE_OF_SUMS: f64 = 150.0;

/// The round trip times of the full list, in milliseconds.
const RTTS: [u64; 4] = [0, 10, 80, 200];

/// The durations of a quick run without a fault, and of one with a partition.
const QUICK: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(10)];
/// The same in release 0.2.0.
const QUICK_0_2: [Duration; 2] = [Duration::from_millis(3_500), Duration::from_secs(12)];

/// Returns the runs that answer the main questions in a few minutes. If the `stored` runs, which
/// they continue, are of release 0.2.0, they have its durations.
pub fn quick(stored: &[Run], options: &RunListOptions) -> Vec<RunSpec> {
    use Mode::{
        Counter, Linearizable, LinearizableHome, LinearizableSession, Lww, LwwAck2, Map, Mv, Set,
    };
    let is_old = |run: &Run| QUICK_0_2.iter().any(|old| near(run.seconds, old.as_secs_f64()));
    let usual = if stored.iter().any(is_old) { QUICK_0_2 } else { QUICK };
    let [duration, partition] = options.seconds.map_or(usual, |given| [given, given * 3]);
    let mut runs: Vec<_> = peaks(duration / 3).collect();
    for rtt in [0, 80] {
        let mut add = |workload, modes: &[Mode]| {
            runs.extend(modes.iter().map(|mode| spec(*mode, workload, rtt, Fault::None, duration)));
        };
        add(
            Workload::YcsbA,
            &[Linearizable, LinearizableSession, Lww, LwwAck2, Mv, LinearizableHome],
        );
        add(Workload::YcsbF, &[Lww]);
        add(Workload::Counter, &[Linearizable, Lww, Counter, LinearizableHome]);
        add(Workload::Cart, &[Lww, Mv, Set]);
        add(Workload::Profile, &[Lww, Map]);
        add(Workload::Inventory, &[Linearizable, Counter]);
        add(Workload::Transfer, if rtt > 0 { &[Linearizable, Lww] } else { &[] });
    }
    for mode in [Linearizable, Lww, LinearizableHome] {
        runs.push(spec(mode, Workload::YcsbA, 10, Fault::Partition, partition));
    }
    apply_options(with_home_shares(runs, options), options)
}

/// The rate of the overview, which an unoptimized build sustains on two cores.
const OVERVIEW_RATE: f64 = 60.0;

/// The usual home share. It measures a home as often from its own site as from the others.
const HOME_SHARE: f64 = 0.5;

/// The home shares of the overview: that of its table, and the further ones of its chart.
const OVERVIEW_HOME_SHARES: [f64; 5] = [HOME_SHARE, 0.0, 0.75, 0.9, 1.0];

/// The most keys of the overview: each site has its own hot keys, and a run of a few seconds must have conflicts.
const OVERVIEW_KEYS_MAX: u64 = 100;

/// Returns one workload with half reads in the modes between which users choose, without a fault and with a partition.
/// These runs have the first home share. The other shares are for the chart.
pub fn overview(options: &RunListOptions) -> Vec<RunSpec> {
    use Mode::{
        Counter, Linearizable, LinearizableCas, LinearizableHome, LinearizableSession, Lww, Map,
        Mv, Set,
    };
    let workload = options.workloads.first().copied().unwrap_or(Workload::Counter);
    let shares = if options.home_shares.is_empty() {
        &OVERVIEW_HOME_SHARES[..]
    } else {
        &options.home_shares[..]
    };
    let shares = if workload.can_divide_keys() { shares } else { &[] };
    let duration = options.seconds.unwrap_or(Duration::from_secs(5));
    let usual = RunSpec {
        rtt: options.rtts.first().copied().unwrap_or(Duration::from_millis(80)),
        reads: if workload.is_ycsb() { workload.reads() } else { 0.5 },
        home_share: shares.first().copied(),
        keys: if shares.is_empty() {
            workload.keys()
        } else {
            workload.keys().min(OVERVIEW_KEYS_MAX)
        },
        ..RunSpec::with_defaults(Linearizable, workload, open(OVERVIEW_RATE), duration)
    };
    let merging = [Counter, Set, Map, Mv].into_iter().find(|mode| workload.fits(*mode));
    let modes = [Linearizable, LinearizableHome, LinearizableSession, LinearizableCas]
        .into_iter()
        .chain(merging)
        .chain([Lww]);
    let calm: Vec<_> = modes
        .filter(|mode| workload.fits(*mode))
        .map(|mode| RunSpec { mode, ..usual.clone() })
        .collect();
    let cut_off =
        |run: &RunSpec| RunSpec { fault: Fault::Partition, duration: duration * 3, ..run.clone() };
    let partitioned: Vec<_> = calm.iter().map(cut_off).collect();
    apply_options([calm, plotted_shares(&usual, shares), partitioned].concat(), options)
}

/// Returns `linearizable-home` at each share but the first, and for comparison `linearizable` at the extremes.
fn plotted_shares(usual: &RunSpec, shares: &[f64]) -> Vec<RunSpec> {
    let mut runs = Vec::new();
    for share in shares.iter().skip(1) {
        let with_mode = |mode| RunSpec { mode, home_share: Some(*share), ..usual.clone() };
        runs.push(with_mode(Mode::LinearizableHome));
        if shares.iter().all(|other| other >= share) || shares.iter().all(|other| other <= share) {
            runs.push(with_mode(Mode::Linearizable));
        }
    }
    runs
}

/// Returns all runs, with each mode where it is possible.
pub fn full(options: &RunListOptions) -> Vec<RunSpec> {
    let duration = options.seconds.unwrap_or(Duration::from_secs(20));
    let mut runs = Vec::new();
    for rtt in RTTS {
        for workload in Workload::ALL {
            // Mixes that differ only in their share of reads: the two extremes are sufficient.
            let is_between =
                matches!(workload, Workload::YcsbB | Workload::YcsbC | Workload::YcsbD);
            if is_between && !matches!(rtt, 0 | 80) {
                continue;
            }
            for mode in Mode::ALL.into_iter().filter(|mode| workload.fits(*mode)) {
                runs.push(spec(mode, workload, rtt, Fault::None, duration));
            }
        }
        if rtt == 80 && options.rate.is_none() {
            // Losses by write rate.
            for rate in [30.0, 100.0, 1_000.0, 2_000.0] {
                let rewrites = spec(Mode::Lww, Workload::YcsbF, rtt, Fault::None, duration);
                runs.push(RunSpec { load: open(rate), ..rewrites });
            }
        }
    }
    let minute = options.seconds.map_or(Duration::from_secs(60), |duration| duration * 3);
    for fault in [Fault::Partition, Fault::NodeDown, Fault::ClockSkew] {
        for mode in [Mode::Linearizable, Mode::LinearizableHome, Mode::Lww, Mode::LwwAck2, Mode::Mv]
        {
            runs.push(spec(mode, Workload::YcsbA, 10, fault, minute));
        }
        for (mode, workload) in [
            (Mode::Lww, Workload::YcsbF),
            (Mode::Linearizable, Workload::Counter),
            (Mode::LinearizableHome, Workload::Counter),
            (Mode::Counter, Workload::Counter),
            (Mode::Set, Workload::Cart),
            (Mode::Counter, Workload::Inventory),
        ] {
            runs.push(spec(mode, workload, 10, fault, minute));
        }
    }
    for mode in [Mode::Linearizable, Mode::LinearizableHome, Mode::Lww, Mode::LwwAck2] {
        runs.push(spec(mode, Workload::YcsbA, 10, Fault::FullPartition, minute));
    }
    for mode in [Mode::Lww, Mode::Mv] {
        // The time until all nodes are equal, by the duration of a partition.
        runs.extend(LENGTHS.map(|seconds| cut(mode, seconds)));
    }
    runs.extend(topologies(duration));
    runs.extend(peaks(duration.min(Duration::from_secs(10))));
    // The position of a run gives its seed, which must stay the same for a report that is continued.
    runs.sort_by_key(|run| (run.mode == Mode::LinearizableCas, run.topology == Topology::Zones));
    apply_options(with_home_shares(runs, options), options)
}

/// Returns each run once for each requested home share. Asking for `linearizable-home` implies the usual share.
fn with_home_shares(runs: Vec<RunSpec>, options: &RunListOptions) -> Vec<RunSpec> {
    let is_implied =
        options.home_shares.is_empty() && options.modes.contains(&Mode::LinearizableHome);
    let shares = if is_implied { &[HOME_SHARE][..] } else { &options.home_shares[..] };
    let mut repeated = Vec::new();
    for run in runs {
        if !shares.is_empty() && run.workload.can_divide_keys() {
            let with_share = |share: &f64| RunSpec { home_share: Some(*share), ..run.clone() };
            repeated.extend(shares.iter().map(with_share));
        } else if run.mode != Mode::LinearizableHome {
            repeated.push(run);
        }
    }
    repeated
}

/// Returns a closed load for each mode, with the first workload that fits it.
fn peaks(duration: Duration) -> impl Iterator<Item = RunSpec> {
    Mode::ALL.into_iter().filter(|mode| *mode != Mode::LinearizableCas).filter_map(move |mode| {
        let workload = Workload::ALL.into_iter().find(|workload| workload.fits(mode))?;
        let load = Load::Closed { connections: PEAK_CONNECTIONS };
        Some(RunSpec {
            load,
            is_peak: true,
            warmup: duration / 4,
            ..spec(mode, workload, 0, Fault::None, duration)
        })
    })
}

/// The connections of all sites that measure the highest throughput.
const PEAK_CONNECTIONS: u64 = 128;

/// The durations of these partitions, in seconds.
const LENGTHS: [u64; 3] = [5, 15, 30];

/// Returns a run with a partition of this duration, and a few seconds before and after it.
fn cut(mode: Mode, seconds: u64) -> RunSpec {
    let cut = Duration::from_secs(seconds);
    let duration = cut + Duration::from_secs(6);
    RunSpec { cut: Some(cut), ..spec(mode, Workload::YcsbA, 10, Fault::Partition, duration) }
}

/// Returns runs that measure the traffic between five nodes, by topology. With three nodes, a ring
/// is a mesh.
fn topologies(duration: Duration) -> impl Iterator<Item = RunSpec> {
    Topology::ALL.into_iter().map(move |topology| {
        let writes = spec(Mode::Lww, Workload::YcsbA, 10, Fault::None, duration);
        RunSpec { topology, nodes: Some(5), ..writes }
    })
}

fn spec(mode: Mode, workload: Workload, rtt_ms: u64, fault: Fault, duration: Duration) -> RunSpec {
    let sums = matches!(workload, Workload::Counter | Workload::Inventory | Workload::Transfer);
    let rate = if sums { RATE_OF_SUMS } else { RATE };
    RunSpec {
        rtt: Duration::from_millis(rtt_ms),
        fault,
        ..RunSpec::with_defaults(mode, workload, open(rate), duration)
    }
}

/// Returns a trace in each mode that supports its changes, or in the selected ones of them.
pub fn replay(trace: &Arc<Replay>, modes: &[Mode], rtts: &[Duration], seed: u64) -> Vec<RunSpec> {
    let workload = trace.workload;
    let mut runs = Vec::new();
    for rtt in rtts {
        let is_usual = |mode: Mode| {
            modes.is_empty() && !matches!(mode, Mode::LinearizableCas | Mode::LinearizableHome)
        };
        let fits = |mode: &Mode| workload.fits(*mode) && (is_usual(*mode) || modes.contains(mode));
        for mode in Mode::ALL.into_iter().filter(fits) {
            runs.push(RunSpec {
                rtt: *rtt,
                trace: Some(Arc::clone(trace)),
                keys: trace.keys,
                reads: trace.reads(),
                warmup: Duration::ZERO,
                // The same seed for all, so that they differ only in their mode.
                seed,
                ..RunSpec::with_defaults(mode, workload, open(trace.rate()), trace.duration())
            });
        }
    }
    runs
}

/// Applies the options to the list, and gives each run its own seed.
fn apply_options(runs: Vec<RunSpec>, options: &RunListOptions) -> Vec<RunSpec> {
    fn is_selected<T: PartialEq>(some: &[T], value: &T) -> bool {
        some.is_empty() || some.contains(value)
    }
    let RunListOptions { modes, workloads, rtts, faults, .. } = options;
    let is_unfiltered =
        modes.is_empty() && workloads.is_empty() && rtts.is_empty() && faults.is_empty();
    let is_wanted = |run: &RunSpec| {
        if run.nodes.is_some() {
            return options.topologies || is_unfiltered;
        }
        (!run.is_peak || options.rate.is_none())
            && is_selected(modes, &run.mode)
            && is_selected(workloads, &run.workload)
            && is_selected(rtts, &run.rtt)
            && is_selected(faults, &run.fault)
    };
    let mut selected: Vec<RunSpec> = runs.into_iter().filter(is_wanted).collect();
    // Homes have other nodes than the rest.
    selected.sort_by_key(|run| run.mode == Mode::LinearizableHome);
    for run in &mut selected {
        run.load = options.rate.map_or(run.load, open);
    }
    let times = usize::try_from(options.times).unwrap_or(1).max(1);
    let repeated = selected.into_iter().flat_map(|run| std::iter::repeat_n(run, times));
    (1..)
        .zip(repeated)
        .map(|(number, run)| RunSpec { seed: options.seed.wrapping_mul(1_000_003) + number, ..run })
        .collect()
}

/// The seconds that starting and stopping one node at each site take.
const START: f64 = 3.0;

/// Returns the estimated duration of runs in seconds, including starts, filling and verification.
pub fn estimate<'a>(runs: impl Iterator<Item = &'a RunSpec>) -> f64 {
    let mut seconds = 0.0;
    let mut last = None;
    for run in runs {
        let nodes_per_site = run.mode.nodes_per_site();
        let shared = (run.fault == Fault::None).then_some((run.rtt, run.nodes, nodes_per_site));
        if shared.is_none() || shared != last {
            seconds += START * ratio(nodes_per_site, 1);
        }
        last = shared;
        // The verification requests each write's fate, and distant sites need some time to become
        // equal.
        let after = 1.5 + run.duration.as_secs_f64() / 10.0 + run.rtt.as_secs_f64() * 4.0;
        seconds += (run.warmup + run.duration).as_secs_f64() + after;
    }
    seconds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_valid_and_the_quick_one_is_short() {
        let (quick, full) =
            (quick(&[], &RunListOptions::default()), full(&RunListOptions::default()));
        for run in quick.iter().chain(&full) {
            assert_eq!(run.validation_error(), None, "{}", run.name());
        }
        let overview = overview(&RunListOptions::default());
        assert!(
            overview.len() == 18 && overview.iter().all(|run| run.validation_error().is_none())
        );
        assert!(estimate(quick.iter()) < 270.0, "{}", estimate(quick.iter()));
        assert!(full.len() > 100, "{}", full.len());
        let modes: std::collections::BTreeSet<_> = quick.iter().map(|run| run.mode).collect();
        let missing: Vec<_> = Mode::ALL.into_iter().filter(|mode| !modes.contains(mode)).collect();
        assert_eq!(missing, [Mode::LinearizableHome, Mode::LinearizableCas]);
        let is_missing = |mode: &Mode| full.iter().all(|run| run.mode != *mode);
        assert!(Mode::ALL.into_iter().filter(is_missing).eq([Mode::LinearizableHome]));
        for fault in Fault::ALL {
            assert!(full.iter().any(|run| run.fault == fault));
        }
    }

    #[test]
    fn overview_gives_all_modes_one_load_and_varies_the_home_share() {
        let runs = overview(&RunListOptions::default());
        assert!(estimate(runs.iter()) < 300.0, "{}", estimate(runs.iter()));
        let (table, plotted): (Vec<_>, Vec<_>) =
            runs.iter().partition(|run| run.home_share == Some(HOME_SHARE));
        for fault in [Fault::None, Fault::Partition] {
            let rows: Vec<_> = table.iter().filter(|run| run.fault == fault).collect();
            let load = |run: &RunSpec| (run.load, run.reads, run.keys, run.rtt, run.duration);
            assert_eq!(rows.len(), 6);
            assert!(rows.iter().all(|run| load(run) == load(rows[0])));
        }
        let homes = plotted.iter().filter(|run| run.mode == Mode::LinearizableHome);
        assert!(homes.filter_map(|run| run.home_share).eq([0.0, 0.75, 0.9, 1.0]));
    }

    #[test]
    fn lists_have_homes_only_with_a_share_for_all_modes() {
        let modes = vec![Mode::Linearizable, Mode::LinearizableHome];
        let by_mode = RunListOptions { modes, ..RunListOptions::default() };
        let by_share = RunListOptions { home_shares: vec![0.2, 1.0], ..RunListOptions::default() };
        for runs in [full(&by_mode), full(&by_share), quick(&[], &by_mode), quick(&[], &by_share)] {
            assert!(runs.iter().any(|run| run.mode == Mode::LinearizableHome));
            for run in runs {
                assert_eq!(run.validation_error(), None, "{}", run.name());
                assert_eq!(run.home_share.is_some(), run.workload != Workload::YcsbD);
            }
        }
    }

    #[test]
    fn a_quick_report_of_release_0_2_keeps_its_durations() {
        let last_seconds = |seconds| {
            let runs = quick(&[Run { seconds, ..Run::default() }], &RunListOptions::default());
            [Fault::None, Fault::Partition]
                .map(|fault| runs.iter().rfind(|run| run.fault == fault).unwrap().duration)
        };
        assert_eq!(last_seconds(3.5), QUICK_0_2);
        assert_eq!(last_seconds(3.0), QUICK);
    }

    #[test]
    fn a_filtered_list_has_only_the_requested_runs() {
        let options = RunListOptions {
            modes: vec![Mode::Lww],
            workloads: vec![Workload::YcsbA, Workload::YcsbF],
            rtts: [10, 80].map(Duration::from_millis).to_vec(),
            faults: vec![Fault::None],
            rate: Some(150.0),
            ..RunListOptions::default()
        };
        let names: Vec<_> = full(&options).iter().map(RunSpec::name).collect();
        let expected = ["a/rtt10", "f/rtt10", "a/rtt80", "f/rtt80"];
        assert_eq!(names, expected.map(|run| format!("lww/ycsb-{run}/none")));
        for options in [RunListOptions { topologies: true, ..options }, RunListOptions::default()] {
            assert_eq!(full(&options).iter().filter(|run| run.nodes == Some(5)).count(), 4);
        }
    }

    #[test]
    fn options_select_runs_with_distinct_seeds() {
        let options = RunListOptions {
            modes: vec![Mode::Lww],
            workloads: vec![Workload::YcsbF],
            rtts: vec![Duration::from_millis(80)],
            rate: Some(50.0),
            times: 3,
            seed: 9,
            ..RunListOptions::default()
        };
        let runs = quick(&[], &options);
        assert_eq!(runs.len(), 3);
        assert!(runs.iter().all(|run| run.load == open(50.0)));
        let seeds: std::collections::BTreeSet<_> = runs.iter().map(|run| run.seed).collect();
        assert_eq!(seeds.len(), 3);
    }
}
