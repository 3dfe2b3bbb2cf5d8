//! Measures the resources that a run uses: fsyncs and bytes from `/metrics`, CPU and memory from
//! `/proc`. Also describes the machine.
//!
//! Promises: a figure that is not available is absent, never guessed. Fsyncs and bytes are the sums
//! over all given endpoints; CPU and memory are those of the given processes.

use std::path::Path;

use procfs_core::process::{Io, Stat, Status};
use procfs_core::{
    CpuInfo, CpuTime, ExplicitSystemInfo, FromRead, FromReadSI, KernelStats, Meminfo, MountEntry,
};

use super::results::{Build, Machine};
use super::stats::ratio;
use tetrarch_client::Client;
use tetrarch_runtime::planted;

/// The name of the storage metric that counts fsyncs, without prefix and suffix.
const FSYNCS: &str = "fsync";
/// The name of the metric that counts bytes sent to other nodes.
const SENT: &str = "peer_bytes_sent";
/// Linux counts CPU time in hundredths of a second for user space, on every architecture.
const TICK_US: u64 = 10_000;
/// What `procfs_core` asks for to parse `/proc/stat`. None of it changes the ticks.
const SYSTEM: ExplicitSystemInfo = ExplicitSystemInfo {
    boot_time_secs: 0,
    ticks_per_second: 1_000_000 / TICK_US,
    page_size: 0,
    is_little_endian: cfg!(target_endian = "little"),
};

/// The resources used up to one moment.
#[derive(Clone, Debug, Default)]
pub struct ResourceCounters {
    /// Fsyncs of all nodes.
    pub fsyncs: Option<u64>,
    /// Bytes between nodes.
    pub sent: Option<u64>,
    /// CPU time of the nodes, in microseconds.
    pub cpu_us: Option<u64>,
    /// CPU time of this process, in microseconds.
    pub own_cpu_us: Option<u64>,
    /// Resident memory of each node, in KiB.
    pub rss_kib: Vec<u64>,
    /// CPU time of the whole machine: used, and available.
    pub machine_us: Option<(u64, u64)>,
}

/// The resources that one operation used.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CostPerOperation {
    /// Fsyncs of all nodes.
    pub fsyncs: Option<f64>,
    /// Bytes between nodes.
    pub sent: Option<f64>,
    /// CPU time of the nodes, in microseconds.
    pub cpu_us: Option<f64>,
    /// CPU time of this process, in microseconds.
    pub own_cpu_us: Option<f64>,
}

impl ResourceCounters {
    /// Reads the counters. Each client requests the metrics of its own endpoints.
    pub async fn read(clients: &[Client], pids: &[u32]) -> Self {
        let known = (!clients.is_empty()).then_some(0);
        let (mut fsyncs, mut sent) = (known, known);
        for client in clients {
            for endpoint in client.endpoints() {
                let text = client.metrics(endpoint).await.unwrap_or_default();
                let add = |sum: Option<u64>, one: Option<u64>| sum.zip(one).map(|(a, b)| a + b);
                let synced = count(&text, FSYNCS, "_total");
                fsyncs = add(fsyncs, synced.or_else(|| count(&text, FSYNCS, "_count")));
                sent = add(sent, count(&text, SENT, "_total"));
            }
        }
        let cpu = pids.iter().map(|pid| cpu_us(&pid.to_string())).sum::<Option<u64>>();
        let machine_stats = KernelStats::from_file("/proc/stat", &SYSTEM).ok();
        Self {
            fsyncs,
            sent,
            cpu_us: cpu.filter(|_| !pids.is_empty()),
            own_cpu_us: cpu_us("self"),
            rss_kib: pids.iter().filter_map(|pid| process_status(*pid)?.vmrss).collect(),
            machine_us: machine_stats.map(|stats| machine_us(&stats.total)),
        }
    }

    /// Returns the resources used since `before` for one of so many operations.
    pub fn per_op(&self, before: &Self, ops: u64) -> CostPerOperation {
        let of = |after: Option<u64>, before: Option<u64>| {
            let (after, before) = after.zip(before)?;
            // The counters of a restarted node begin at zero.
            Some(ratio(after.checked_sub(before)?, ops))
        };
        CostPerOperation {
            fsyncs: of(self.fsyncs, before.fsyncs),
            sent: of(self.sent, before.sent),
            cpu_us: of(self.cpu_us, before.cpu_us),
            own_cpu_us: of(self.own_cpu_us, before.own_cpu_us),
        }
    }

    /// Returns the share of the machine's processors that were used since `before` by other
    /// processes than the nodes and this one, or by other virtual machines.
    pub fn foreign_cpu(&self, before: &Self) -> Option<f64> {
        let since = |after: Option<u64>, before: Option<u64>| after?.checked_sub(before?);
        let ((used, all), (used_before, all_before)) = self.machine_us.zip(before.machine_us)?;
        let own = since(self.cpu_us, before.cpu_us)? + since(self.own_cpu_us, before.own_cpu_us)?;
        let foreign = used.checked_sub(used_before)?.saturating_sub(own);
        Some(ratio(foreign, all.checked_sub(all_before)?))
    }
}

/// Returns the sum of all metrics whose name contains `part` and ends with `suffix`.
pub(crate) fn count(metrics: &str, part: &str, suffix: &str) -> Option<u64> {
    let mut sum = None;
    for line in metrics.lines().filter(|line| !line.starts_with('#')) {
        let (name, value) = line.rsplit_once(' ')?;
        let name = name.split('{').next().unwrap_or(name);
        if name.contains(part) && name.ends_with(suffix) {
            sum = Some(sum.unwrap_or(0) + value.parse::<u64>().ok()?);
        }
    }
    sum
}

/// Returns the CPU time of a process, or of `self`.
pub fn cpu_us(process: &str) -> Option<u64> {
    let stat = Stat::from_file(format!("/proc/{process}/stat")).ok()?;
    Some((stat.utime + stat.stime) * TICK_US)
}

/// Returns the used and the available CPU time of the machine.
fn machine_us(ticks: &CpuTime) -> (u64, u64) {
    let used = ticks.user + ticks.nice + ticks.system + ticks.steal.unwrap_or(0);
    // Interrupts are mostly the network traffic and the disk accesses of the nodes.
    let others: u64 = [ticks.iowait, ticks.irq, ticks.softirq].into_iter().flatten().sum();
    (used * TICK_US, (used + ticks.idle + others) * TICK_US)
}

/// Returns the status of a process, which has its memory in KiB.
pub(crate) fn process_status(pid: u32) -> Option<Status> {
    Status::from_file(format!("/proc/{pid}/status")).ok()
}

/// Returns the bytes that a process has read and written.
pub(crate) fn process_io(pid: u32) -> Option<Io> {
    Io::from_file(format!("/proc/{pid}/io")).ok()
}

/// Describes this machine; `data` is the directory of the nodes' data.
pub fn machine(data: &Path) -> Machine {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let memory = Meminfo::from_file("/proc/meminfo").ok().map(|info| info.mem_total);
    let cpus = CpuInfo::from_file("/proc/cpuinfo").ok();
    let cpu = cpus.and_then(|cpus| cpus.model_name(0).map(str::to_owned));
    let mounts = Vec::<MountEntry>::from_file("/proc/mounts").unwrap_or_default();
    Machine {
        cores: u64::try_from(cores).unwrap_or(u64::MAX),
        memory: memory.or_else(|| sysctl("hw.memsize")?.parse().ok()).unwrap_or(0),
        kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
        cpu: cpu.or_else(|| sysctl("machdep.cpu.brand_string")).unwrap_or_default(),
        disk: disk(&mounts, data),
    }
}

/// Returns a property of the machine on macOS, which has no `/proc`.
fn sysctl(name: &str) -> Option<String> {
    let output = std::process::Command::new("sysctl").args(["-n", name]).output().ok()?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

/// Returns the device and file system of a path.
fn disk(mounts: &[MountEntry], path: &Path) -> String {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.fs_file));
    // Of nested mounts the deepest counts, of several on one path the last.
    let mount = above.max_by_key(|mount| mount.fs_file.len());
    mount.map(|mount| format!("{} on {}", mount.fs_vfstype, mount.fs_spec)).unwrap_or_default()
}

/// Describes this program.
pub fn build() -> Build {
    Build {
        version: planted::version().to_owned(),
        commit: option_env!("TETRARCH_COMMIT").map(str::to_owned),
        profile: if cfg!(debug_assertions) { "debug" } else { "release" }.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_found_by_name_and_suffix() {
        let text = "# TYPE x counter\ntetrarch_log_fsyncs_total 7\nother 1\n";
        assert_eq!(count(text, FSYNCS, "_total"), Some(7));
        let text = "tetrarch_log_fsync_seconds_count 5\ntetrarch_log_fsync_seconds_sum 0.1\n";
        assert_eq!((count(text, FSYNCS, "_total"), count(text, FSYNCS, "_count")), (None, Some(5)));
        let text = "a_peer_bytes_sent_total{to=\"1\"} 3\na_peer_bytes_sent_total{to=\"2\"} 4\n";
        assert_eq!(count(text, SENT, "_total"), Some(7));
    }

    #[test]
    fn cost_per_operation_omits_unknown_counters() {
        let before =
            ResourceCounters { fsyncs: Some(10), cpu_us: Some(90), ..ResourceCounters::default() };
        let after = ResourceCounters {
            fsyncs: Some(30),
            sent: Some(5),
            cpu_us: Some(80),
            ..ResourceCounters::default()
        };
        assert_eq!(
            after.per_op(&before, 10),
            CostPerOperation { fsyncs: Some(2.0), ..CostPerOperation::default() }
        );
    }

    #[test]
    fn foreign_cpu_is_a_share_of_the_machine() {
        let at = |ticks: &str, cpu_us: Option<u64>| {
            let stat = format!("{ticks}\nctxt 1\nbtime 1\nprocesses 1\n");
            let stats = KernelStats::from_read(stat.as_bytes(), &SYSTEM).unwrap();
            ResourceCounters {
                machine_us: Some(machine_us(&stats.total)),
                cpu_us,
                own_cpu_us: Some(0),
                ..ResourceCounters::default()
            }
        };
        // A second of two processors: 50 ticks idle, 80 of the nodes, 70 of others, 30 of them stolen.
        let before = at("cpu  100 0 100 1000 0 0 0 0 0 0", Some(0));
        let after = at("cpu  180 10 130 1040 10 0 0 30 0 0", Some(80 * TICK_US));
        assert_eq!(after.foreign_cpu(&before), Some(0.35));
        // The nodes were restarted, or are unknown.
        assert_eq!(before.foreign_cpu(&after), None);
        assert_eq!(at("cpu  1 0 1 1 0 0 0 0", None).foreign_cpu(&before), None);
    }

    #[test]
    fn process_and_machine_are_read_from_proc() {
        assert!(process_status(std::process::id()).unwrap().vmrss > Some(0));
        assert!(process_io(std::process::id()).unwrap().rchar > 0);
        assert!(cpu_us("self").is_some() && cpu_us("4294967295").is_none());
        let machine = machine(Path::new("."));
        assert!(machine.cores > 0 && machine.memory > 0 && !machine.disk.is_empty());
        let mounts = "/dev/a / ext4 rw 0 0\ntmpfs /data tmpfs rw 0 0\n/dev/b /data ext4 rw 0 0\n";
        let mounts = Vec::<MountEntry>::from_read(mounts.as_bytes()).unwrap();
        assert_eq!(disk(&mounts, Path::new("/data/x")), "ext4 on /dev/b");
        assert_eq!(disk(&mounts, Path::new("/database")), "ext4 on /dev/a");
    }
}
