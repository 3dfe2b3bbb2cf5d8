//! The control file of a node's fault shim: the faults, and how often they occurred.
//!
//! Why it exists: the shim (`shim/fault.c`) maps the file, so that a setting takes effect with the
//! node's next call, and its counters show whether a fault had an effect. Relies on: the order of
//! the fields there.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tetrarch_testkit::tools::Source;

const BYTES: usize = 4096;

/// A field of the control file.
#[derive(Clone, Copy, Debug)]
enum ShimField {
    SyncFail = 0,
    SyncFailLeft,
    SyncDelay,
    WriteFull,
    ClockOffset,
    ClockRate,
    ClockBase,
    Strobe,
    StrobePeriod,
    Seed,
    StallTime,
    StallChance,
    SyncsFailed = 257,
    SyncsDelayed,
    WritesFailed,
    ClocksMoved,
    Stalls,
}

/// The library that is preloaded into nodes.
pub(super) const FAULT: Source = Source {
    name: "fault",
    text: include_str!("../../shim/fault.c"),
    flags: &["-shared", "-fPIC", "-ldl"],
};

/// The faults of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskFault {
    /// The number of syncs of a million that fail with EIO.
    pub sync_fails_ppm: i64,
    /// The maximum number of failures; negative: no limit.
    pub sync_fails_left: i64,
    /// The additional time of each sync.
    pub sync_delay: Duration,
    /// The number of writes of a million that fail with ENOSPC.
    pub write_full_ppm: i64,
    /// The seed of the random choices.
    pub seed: u64,
}

/// The faults of a wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockFault {
    /// A constant offset, in milliseconds.
    pub offset_ms: i64,
    /// The deviation of its rate, in millionths.
    pub rate_ppm: i64,
    /// An additional offset in every other period, in milliseconds.
    pub strobe_ms: i64,
    /// The length of such a period.
    pub strobe_period: Duration,
}

/// Stalls of single threads of a node while the others continue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StallFault {
    /// The length of a stall.
    pub time: Duration,
    /// The number of stalls for a million times that a thread wakes another one.
    pub ppm: i64,
}

/// The counters of a shim since the cluster started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShimCounts {
    /// Syncs that failed.
    pub syncs_failed: i64,
    /// Syncs that took longer.
    pub syncs_delayed: i64,
    /// Writes that failed.
    pub writes_failed: i64,
    /// Reads of the wall clock that returned a wrong time.
    pub clocks_moved: i64,
    /// Stalls of threads.
    pub stalls: i64,
}

/// The shim of one node.
#[derive(Debug)]
pub(super) struct Shim {
    preload: PathBuf,
    control: PathBuf,
    file: fs::File,
    dir: PathBuf,
}

impl Shim {
    /// Creates a shim without faults, for the files under `dir`.
    pub(super) fn make(library: &Path, control: &Path, dir: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(true).open(control)?;
        file.write_all_at(&[0; BYTES], 0)?;
        Ok(Self {
            preload: library.to_owned(),
            control: std::path::absolute(control)?,
            file,
            // The path as the kernel names it, without symbolic links.
            dir: fs::canonicalize(dir)?,
        })
    }

    /// Returns the environment variables that a node needs for it.
    pub(super) fn environment(&self) -> [(&'static str, &Path); 3] {
        [
            ("LD_PRELOAD", &self.preload),
            ("JEPSEN_FAULT_CONTROL", &self.control),
            ("JEPSEN_FAULT_DIR", &self.dir),
        ]
    }

    pub(super) fn set_disk(&self, fault: DiskFault) -> io::Result<()> {
        self.set(ShimField::Seed, i64::from_le_bytes(fault.seed.to_le_bytes()))?;
        self.set(ShimField::SyncFailLeft, fault.sync_fails_left)?;
        self.set(ShimField::SyncFail, fault.sync_fails_ppm)?;
        self.set(
            ShimField::SyncDelay,
            i64::try_from(fault.sync_delay.as_micros()).unwrap_or(i64::MAX),
        )?;
        self.set(ShimField::WriteFull, fault.write_full_ppm)
    }

    pub(super) fn set_clock(&self, fault: ClockFault) -> io::Result<()> {
        let nanos = |millis: i64| millis.saturating_mul(1_000_000);
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        let base = now.tv_sec.saturating_mul(1_000_000_000).saturating_add(now.tv_nsec);
        let period = i64::try_from(fault.strobe_period.as_nanos()).unwrap_or(i64::MAX);
        self.set(ShimField::ClockOffset, nanos(fault.offset_ms))?;
        self.set(ShimField::ClockBase, base)?;
        self.set(ShimField::ClockRate, fault.rate_ppm)?;
        self.set(ShimField::StrobePeriod, period)?;
        self.set(ShimField::Strobe, nanos(fault.strobe_ms))
    }

    pub(super) fn set_stalls(&self, fault: StallFault) -> io::Result<()> {
        self.set(ShimField::StallChance, fault.ppm)?;
        self.set(ShimField::StallTime, i64::try_from(fault.time.as_micros()).unwrap_or(i64::MAX))
    }

    pub(super) fn counts(&self) -> ShimCounts {
        let get = |field| self.get(field).unwrap_or(0);
        ShimCounts {
            syncs_failed: get(ShimField::SyncsFailed),
            syncs_delayed: get(ShimField::SyncsDelayed),
            writes_failed: get(ShimField::WritesFailed),
            clocks_moved: get(ShimField::ClocksMoved),
            stalls: get(ShimField::Stalls),
        }
    }

    fn set(&self, field: ShimField, value: i64) -> io::Result<()> {
        self.file.write_all_at(&value.to_le_bytes(), offset(field))
    }

    fn get(&self, field: ShimField) -> io::Result<i64> {
        let mut bytes = [0; 8];
        self.file.read_exact_at(&mut bytes, offset(field))?;
        Ok(i64::from_le_bytes(bytes))
    }
}

fn offset(field: ShimField) -> u64 {
    field as u64 * 8
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use tetrarch_testkit::tools::{compiled, require_tool};

    async fn shim(dir: &Path) -> Option<Shim> {
        require_tool("gcc", "gcc")?;
        let library = compiled(FAULT, dir).await.unwrap();
        Some(Shim::make(&library, &dir.join("control"), dir).unwrap())
    }

    fn run(shim: &Shim, words: &[&str]) -> (bool, String) {
        let mut command = Command::new(words[0]);
        let output = command.args(&words[1..]).envs(shim.environment()).output().unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap().trim().to_owned())
    }

    #[tokio::test]
    async fn a_moved_wall_clock_is_seen_and_counted() {
        let dir = tempfile::TempDir::new().unwrap();
        let Some(shim) = shim(dir.path()).await else { return };
        let date = |shim: &Shim| run(shim, &["date", "+%s"]).1.parse::<i64>().unwrap();
        let before = date(&shim);
        assert_eq!(shim.counts().clocks_moved, 0);
        shim.set_clock(ClockFault { offset_ms: -86_400_000, ..ClockFault::default() }).unwrap();
        let after = date(&shim);
        assert!((before - 86_400..before - 86_000).contains(&after), "{before} {after}");
        assert!(shim.counts().clocks_moved > 0);
        // Ten thousand times too fast: what runs for a moment is far ahead.
        shim.set_clock(ClockFault { rate_ppm: 1_000_000_000_000, ..ClockFault::default() })
            .unwrap();
        assert!(date(&shim) > before + 10);
        shim.set_clock(ClockFault::default()).unwrap();
        assert!((before..before + 1000).contains(&date(&shim)));
    }

    #[tokio::test]
    async fn thread_stalls_after_waking_another() {
        let dir = tempfile::TempDir::new().unwrap();
        let Some(shim) = shim(dir.path()).await else { return };
        shim.set_stalls(StallFault { time: Duration::from_millis(1), ppm: 1_000_000 }).unwrap();
        // As eight bytes do that are written to an event counter.
        assert!(run(&shim, &["dd", "if=/dev/zero", "of=/dev/null", "bs=8", "count=5"]).0);
        assert_eq!(shim.counts().stalls, 5);
    }

    #[tokio::test]
    async fn syncs_and_writes_fail_under_the_directory_only() {
        let dir = tempfile::TempDir::new().unwrap();
        let elsewhere = tempfile::TempDir::new().unwrap();
        let Some(shim) = shim(dir.path()).await else { return };
        let (inside, outside) = (dir.path().join("f"), elsewhere.path().join("f"));
        let write = |path: &Path, how: &str| {
            let to = format!("of={}", path.display());
            run(&shim, &["dd", "if=/dev/zero", &to, "bs=4096", "count=1", how]).0
        };
        let one_failure =
            DiskFault { sync_fails_ppm: 1_000_000, sync_fails_left: 1, ..DiskFault::default() };
        shim.set_disk(one_failure).unwrap();
        assert!(write(&outside, "conv=fsync"));
        assert!(!write(&inside, "conv=fsync"));
        assert!(write(&inside, "conv=fdatasync"), "it fails once");
        assert_eq!(shim.counts().syncs_failed, 1);
        shim.set_disk(DiskFault { write_full_ppm: 1_000_000, ..DiskFault::default() }).unwrap();
        assert!(write(&outside, "conv=notrunc") && !write(&inside, "conv=notrunc"));
        assert_eq!(shim.counts().writes_failed, 1);
        let slow = Duration::from_millis(1);
        shim.set_disk(DiskFault { sync_delay: slow, ..DiskFault::default() }).unwrap();
        assert!(write(&inside, "conv=fsync"));
        assert_eq!(shim.counts().syncs_delayed, 1);
    }
}
