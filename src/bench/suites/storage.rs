//! Measures whether the cost of storage grows with the data, on one node with its default settings.
//!
//! Why it exists: checkpoints and merges are rare and large, so a load of some seconds does not show them.
//! Promises: each case has a new node, and a sample of its keys is verified, after a restart where there is
//! one. The nodes with few and many keys take their loads in turn, each while the others are paused, so that a
//! change of the machine's speed affects all. Relies on: `/proc` for the bytes that the node reads and writes,
//! and for its memory.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::etcd::clusters::{GROUPS, options};
use super::filled_cluster::{FilledCluster, RowSettings};
use crate::fast_load::driver::{Load, PhaseResult};
use crate::fast_load::tetrarch::ClientBehaviour;
use crate::progress::{Progress, ProgressEvent};
use crate::resource_usage::{self, process_io, process_status};
use crate::results::{Build, Machine};
use crate::stats::{median, ratio};
use crate::test_cluster::TestClusterOptions;
use tetrarch_local_cluster::{pause_process, resume_process};
use tetrarch_runtime::{Env, boxed};
use tetrarch_wire::{HomeSettings, NamespaceChange};

const MIB: u64 = 1024 * 1024;
const CALLERS: u64 = 256;
/// The most bytes a second that overwrite large values, so that a slow disk keeps up.
const WRITE_RATE_MAX: u64 = 32 * MIB;

/// The parts into which the load of each node with many keys is divided.
const ROUNDS: u32 = 20;

/// How long the space of deleted keys may take to come back.
const FREED_WITHIN: Duration = Duration::from_secs(120);

/// A part of the measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The bytes that are written for each byte of values.
    Writes,
    /// Speed, memory and the time of a restart with many keys.
    Keys,
    /// Speed and memory under a long load with idempotency keys.
    Keyed,
    /// The space after all keys are deleted.
    Deletion,
}

impl Part {
    /// All parts.
    pub const ALL: [Self; 4] = [Self::Writes, Self::Keys, Self::Keyed, Self::Deletion];

    /// Returns its name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Writes => "writes",
            Self::Keys => "keys",
            Self::Keyed => "keyed",
            Self::Deletion => "deletion",
        }
    }
}

/// The settings of the measurement.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The parts, one after the other.
    pub parts: Vec<Part>,
    /// Whether sizes and times are a hundredth, as a functional test.
    pub quick: bool,
    /// The duration of the long loads, if not five minutes with many keys and twenty with idempotency keys.
    pub duration: Option<Duration>,
    /// The largest number of keys.
    pub keys: u64,
    /// The directory for the node's data.
    pub root: PathBuf,
    /// The command line, for the report.
    pub command: String,
}

/// One measured number.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Figure {
    /// The name of the part.
    pub part: String,
    /// The sizes.
    pub case: String,
    /// What was measured, with its unit.
    pub what: String,
    /// The number.
    pub value: f64,
}

/// The report with all figures.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageReport {
    /// The version of the format.
    pub version: u32,
    /// The machine.
    pub machine: Machine,
    /// The program.
    pub build: Build,
    /// The command line that repeats it.
    pub command: String,
    /// Remarks for the reader.
    pub remarks: Vec<String>,
    /// The figures, in the order of their measurement.
    pub figures: Vec<Figure>,
    /// Reads that did not return the acknowledged value.
    pub wrong: u64,
}

struct Bench<'a> {
    settings: &'a Settings,
    env: &'a Env,
    progress: &'a dyn Progress,
    report: StorageReport,
    /// The part and the case that are being measured.
    case: (Part, String),
}

/// A node that is paused while other nodes take their loads.
struct NodeInTurn {
    node: FilledCluster,
    case: (Part, String),
    /// The merges before the first counted round.
    merges: u64,
    /// The bytes that were read from the disk before the first counted round.
    read_bytes: Option<u64>,
    /// The PUT/s of each round.
    rates: Vec<f64>,
    total: PhaseResult,
}

/// Measures the selected parts.
///
/// # Errors
///
/// When a node does not start, or cannot be filled.
#[boxed]
pub async fn measure(
    settings: &Settings,
    env: &Env,
    progress: &dyn Progress,
) -> Result<StorageReport, String> {
    std::fs::create_dir_all(&settings.root)
        .map_err(|error| format!("{}: {error}", settings.root.display()))?;
    let report = StorageReport {
        version: 1,
        machine: resource_usage::machine(&settings.root),
        build: resource_usage::build(),
        command: settings.command.clone(),
        remarks: vec![format!(
            "One node with {GROUPS} groups and the load generator on one machine; every write is synced."
        )],
        ..StorageReport::default()
    };
    let mut bench = Bench { settings, env, progress, report, case: (Part::Writes, String::new()) };
    for part in &settings.parts {
        match part {
            Part::Writes => {
                for (kib, mib) in [(16, 256), (128, 256), (1_024, 256), (128, 2_560)] {
                    bench.writes(kib * 1_024, bench.scaled(mib * MIB)).await?;
                }
            }
            Part::Keys => bench.keys(bench.duration(300)).await?,
            Part::Keyed => bench.keyed(bench.duration(1_200)).await?,
            Part::Deletion => bench.deletion(bench.scaled(30_000), 10_000).await?,
        }
    }
    env.tasks
        .failure()
        .map_or(Ok(bench.report), |failure| Err(format!("the load generator failed: {failure}")))
}

impl Bench<'_> {
    const fn scaled(&self, size: u64) -> u64 {
        if self.settings.quick { size / 100 } else { size }
    }

    fn duration(&self, seconds: u64) -> Duration {
        self.settings.duration.unwrap_or(Duration::from_millis(self.scaled(seconds * 1_000)))
    }

    fn data_dir(&self) -> PathBuf {
        self.settings.root.join("storage/node-1")
    }

    fn add(&mut self, what: &str, value: Option<f64>) {
        let (part, case) = (self.case.0.name().to_owned(), self.case.1.clone());
        let Some(value) = value else { return };
        self.progress
            .on_event(ProgressEvent::Remark(format!("{part}, {case}: {what}: {value:.1}")));
        self.report.figures.push(Figure { part, case, what: what.to_owned(), value });
    }

    /// Begins a case: starts a node and fills it.
    async fn start(
        &mut self,
        part: Part,
        keys: u64,
        value_bytes: u64,
    ) -> Result<FilledCluster, String> {
        self.start_in("storage", part, keys, value_bytes).await
    }

    /// Begins a case in a directory below the root.
    async fn start_in(
        &mut self,
        dir: &str,
        part: Part,
        keys: u64,
        value_bytes: u64,
    ) -> Result<FilledCluster, String> {
        self.case = (part, format!("{keys} keys of {value_bytes} bytes"));
        self.progress.on_event(ProgressEvent::Step(format!("{}, {}", part.name(), self.case.1)));
        let options =
            TestClusterOptions { nodes: 1, ..options(self.settings.root.join(dir), GROUPS) };
        let behaviour = ClientBehaviour {
            pinned: false,
            idempotency_keys: part == Part::Keyed,
            http2: value_bytes < 1_024,
        };
        let value_bytes = usize::try_from(value_bytes).unwrap_or(usize::MAX);
        let row = RowSettings { groups: GROUPS, value_bytes, connections: CALLERS, keys };
        FilledCluster::with_options(options, row, behaviour, self.env).await
    }

    async fn run(&mut self, node: &FilledCluster, load: Load) -> Result<PhaseResult, String> {
        let result = node.run(Duration::ZERO, load).await?;
        if result.failed() > 0 {
            let why = result.first_error.as_deref().unwrap_or("no reason given");
            self.report.remarks.push(format!(
                "{}: {} PUTs failed: {why}",
                self.case.1,
                result.failed()
            ));
        }
        Ok(result)
    }

    /// Writes all data twice more, which includes the merges that follow from it.
    async fn writes(&mut self, value_bytes: u64, data_bytes: u64) -> Result<(), String> {
        let keys = (data_bytes / value_bytes).max(32);
        let node = self.start(Part::Writes, keys, value_bytes).await?;
        let written = || process_io(node.pid()).map(|io| io.wchar);
        let least = Duration::from_millis(self.scaled(40_000));
        let duration = least.max(Duration::from_secs(2 * data_bytes / WRITE_RATE_MAX));
        let before = written();
        let rate = ratio(2 * keys, 1) / duration.as_secs_f64();
        let result = self.run(&node, Load::Open { callers: 16, rate, duration }).await?;
        let bytes = written().zip(before).map(|(after, before)| after - before);
        self.add(
            "bytes written for a byte of values",
            bytes.map(|bytes| ratio(bytes, result.operations.ok * value_bytes)),
        );
        self.add("longest PUT, ms", Some(ratio(result.operations.latency.max_us(), 1_000)));
        self.report.wrong += node.verify_and_stop().await?.wrong;
        Ok(())
    }

    /// Loads three nodes with different numbers of keys in turn, and compares them with the smallest.
    async fn keys(&mut self, duration: Duration) -> Result<(), String> {
        let mut nodes = Vec::new();
        // An interrupted run leaves its data; any later case removes that of the largest node.
        for (dir, divisor) in [("storage-small", 30), ("storage-medium", 10), ("storage", 1)] {
            let keys = (self.settings.keys / divisor).max(4 * CALLERS);
            let node = self.start_in(dir, Part::Keys, keys, 128).await?;
            self.add("keys filled a second", Some(node.fill_per_second()));
            signal(&node, pause_process)?;
            let (case, rates, total) = (self.case.clone(), Vec::new(), PhaseResult::default());
            nodes.push(NodeInTurn { node, case, merges: 0, read_bytes: None, rates, total });
        }
        let load = Load::Closed { callers: CALLERS, puts: 100, duration: duration / ROUNDS };
        // Round 0 is not counted: the first nodes were paused for as long as the last one was filled.
        for round in 0..=ROUNDS {
            self.progress.on_event(ProgressEvent::Step(format!("keys, round {round} of {ROUNDS}")));
            for one in &mut nodes {
                self.case = one.case.clone();
                signal(&one.node, resume_process)?;
                let result = self.run(&one.node, load).await?;
                if round == 0 {
                    (one.merges, one.read_bytes) =
                        (merges(&one.node).await?, read_bytes(&one.node));
                } else {
                    one.rates.push(result.per_second());
                    one.total.append(&result);
                }
                signal(&one.node, pause_process)?;
            }
        }
        let mut first: Option<Vec<f64>> = None;
        for one in nodes {
            self.case = one.case.clone();
            match &first {
                Some(first) => self.compare_rates(&one.rates, first),
                None => first = Some(one.rates.clone()),
            }
            self.finish_keys(one, duration).await?;
        }
        Ok(())
    }

    fn compare_rates(&mut self, rates: &[f64], first: &[f64]) {
        let rounds = rates.iter().zip(first).filter(|(_, first)| **first > 0.0);
        let shares: Vec<f64> = rounds.map(|(rate, first)| 100.0 * rate / first).collect();
        self.add(
            "PUT/s to those with the fewest keys, %, median of the rounds",
            median(shares.clone()),
        );
        self.add("the same in the worst round", shares.iter().copied().reduce(f64::min));
        self.add("the same in the best round", shares.iter().copied().reduce(f64::max));
    }

    /// Adds the figures of a node's rounds, measures its restarts, and stops it.
    async fn finish_keys(&mut self, one: NodeInTurn, duration: Duration) -> Result<(), String> {
        let NodeInTurn { node, total: result, .. } = one;
        signal(&node, resume_process)?;
        self.add(&format!("PUT/s over {} s", duration.as_secs()), Some(result.per_second()));
        self.add("CPU for a PUT, us", result.cpu_us_per_op());
        self.add("CPU of the load generator for a PUT, us", result.own_us_per_op());
        let read = read_bytes(&node).zip(one.read_bytes).map(|(after, before)| after - before);
        self.add(
            "bytes read from the disk for a PUT",
            read.map(|bytes| ratio(bytes, result.operations.ok)),
        );
        self.add("merges meanwhile", Some(ratio(merges(&node).await? - one.merges, 1)));
        self.add("longest PUT, ms", Some(ratio(result.operations.latency.max_us(), 1_000)));
        self.add(
            "most memory, MiB",
            process_status(node.pid()).and_then(|status| status.vmhwm).map(|kib| ratio(kib, 1_024)),
        );
        let mut restarts = Vec::new();
        for _ in 0..5 {
            let began = self.env.clock.now();
            node.cluster().nodes().restart_last().await.map_err(|error| error.to_string())?;
            restarts.push(self.env.clock.now().since(began));
        }
        restarts.sort();
        self.add(
            "from kill -9 to ready, ms, median of five",
            restarts.get(2).map(|time| time.as_secs_f64() * 1_000.0),
        );
        self.report.wrong += node.verify_and_stop().await?.wrong;
        Ok(())
    }

    async fn keyed(&mut self, duration: Duration) -> Result<(), String> {
        let node = self.start(Part::Keyed, self.scaled(200_000), 128).await?;
        let load = Load::Closed { callers: CALLERS, puts: 100, duration: duration / 20 };
        for part in 1..=20 {
            let result = self.run(&node, load).await?;
            if part == 1 || part % 5 == 0 {
                let until = (duration / 20 * part).as_secs();
                self.add(&format!("PUT/s before second {until}"), Some(result.per_second()));
                self.add("CPU for a PUT then, us", result.cpu_us_per_op());
                self.add("CPU of the load generator for a PUT then, us", result.own_us_per_op());
                self.add(
                    "memory then, MiB",
                    process_status(node.pid())
                        .and_then(|status| status.vmrss)
                        .map(|kib| ratio(kib, 1_024)),
                );
            }
        }
        // A new node shows how much the machine's speed has changed meanwhile. The files of the old one are
        // removed later, since that keeps the disk busy.
        signal(&node, pause_process)?;
        let new = self.start_in("storage-small", Part::Keyed, self.scaled(200_000), 128).await?;
        let result = self.run(&new, load).await?;
        self.add("PUT/s of a new node directly afterwards", Some(result.per_second()));
        signal(&node, resume_process)?;
        self.report.wrong +=
            new.verify_and_stop().await?.wrong + node.verify_and_stop().await?.wrong;
        Ok(())
    }

    async fn deletion(&mut self, keys: u64, value_bytes: u64) -> Result<(), String> {
        let empty = self.start(Part::Deletion, 1, 16).await?;
        let empty_bytes = disk_bytes(&self.data_dir());
        empty.verify_and_stop().await?;
        let node = self.start(Part::Deletion, keys, value_bytes).await?;
        self.add("disk of an empty node, MiB", Some(ratio(empty_bytes, MIB)));
        self.add("disk with the keys, MiB", Some(ratio(disk_bytes(&self.data_dir()), MIB)));
        let (client, failed) =
            (node.cluster().client(), |error| format!("cannot delete the keys: {error}"));
        let change =
            NamespaceChange { history: Some("1s".to_owned()), ..NamespaceChange::default() };
        client
            .change_namespace("default", &change, &HomeSettings::default())
            .await
            .map_err(failed)?;
        client.delete_prefix("default", b"growth/").await.map_err(failed)?;
        let (began, patience) = (self.env.clock.now(), self.scaled(FREED_WITHIN.as_secs()));
        let goal = empty_bytes + keys * value_bytes / 10;
        while disk_bytes(&self.data_dir()) > goal
            && self.env.clock.now().since(began).as_secs() < patience
        {
            sleep(Duration::from_secs(1)).await;
        }
        self.add("disk after their deletion, MiB", Some(ratio(disk_bytes(&self.data_dir()), MIB)));
        self.add("seconds until then", Some(self.env.clock.now().since(began).as_secs_f64()));
        node.stop().await;
        Ok(())
    }
}

async fn merges(node: &FilledCluster) -> Result<u64, String> {
    node.cluster().metric_sum("tetrarch_state_merge_seconds_count").await
}

fn read_bytes(node: &FilledCluster) -> Option<u64> {
    process_io(node.pid()).map(|io| io.read_bytes)
}

/// Pauses or resumes the process of a node.
fn signal(node: &FilledCluster, send: fn(u32) -> std::io::Result<()>) -> Result<(), String> {
    send(node.pid())
        .map_err(|error| format!("cannot pause or resume process {}: {error}", node.pid()))
}

/// Returns the bytes that the files below a directory take on the disk; they may vanish meanwhile. Each
/// name of a file counts with its share.
fn disk_bytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => disk_bytes(&entry.path()),
        found => found.map_or(0, |found| found.blocks() * 512 / found.nlink().max(1)),
    };
    entries.map(bytes).sum()
}
