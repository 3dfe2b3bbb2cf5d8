//! Measures the resources that a run uses: fsyncs and bytes from `/metrics`, CPU and memory from
//! `/proc`. Also describes the machine.
//!
//! Promises: a figure that is not available is absent, never guessed. Fsyncs and bytes are the sums
//! over all given endpoints; CPU and memory are those of the given processes.

use std::path::Path;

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
        Self {
            fsyncs,
            sent,
            cpu_us: cpu.filter(|_| !pids.is_empty()),
            own_cpu_us: cpu_us("self"),
            rss_kib: pids.iter().filter_map(|pid| rss_kib(*pid)).collect(),
            machine_us: machine_us(&std::fs::read_to_string("/proc/stat").unwrap_or_default()),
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
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The name in parentheses may contain spaces; user and system time are the 12th and 13th field
    // after it.
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some((user + system) * TICK_US)
}

/// Returns the used and the available CPU time of the machine, from `/proc/stat`.
fn machine_us(stat: &str) -> Option<(u64, u64)> {
    let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace();
    let ticks = fields.map(str::parse).collect::<Result<Vec<u64>, _>>().ok()?;
    let [user, nice, system, idle, waiting, interrupts, soft_interrupts, stolen, ..] = *ticks
    else {
        return None;
    };
    // Interrupts are mostly the network traffic and the disk accesses of the nodes.
    let used = user + nice + system + stolen;
    Some((used * TICK_US, (used + idle + waiting + interrupts + soft_interrupts) * TICK_US))
}

fn rss_kib(pid: u32) -> Option<u64> {
    process_number(pid, "status", "VmRSS:")
}

/// Returns the number after a name in a file of a process in `/proc`.
pub(crate) fn process_number(pid: u32, file: &str, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

/// Describes this machine; `data` is the directory of the nodes' data.
pub fn machine(data: &Path) -> Machine {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let after_colon = |text: &str, name: &str| {
        let line = text.lines().find(|line| line.starts_with(name));
        line.and_then(|line| line.split_once(':')).map(|(_, value)| value.trim().to_owned())
    };
    let kib = after_colon(&read("/proc/meminfo"), "MemTotal")
        .and_then(|text| text.split_whitespace().next()?.parse::<u64>().ok());
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    // For macOS, which has no `/proc`.
    let sysctl = |name| {
        let output = std::process::Command::new("sysctl").args(["-n", name]).output().ok()?;
        Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
    };
    let cpu = after_colon(&read("/proc/cpuinfo"), "model name");
    Machine {
        cores: u64::try_from(cores).unwrap_or(u64::MAX),
        memory: kib
            .map(|kib| kib * 1024)
            .or_else(|| sysctl("hw.memsize")?.parse().ok())
            .unwrap_or(0),
        kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
        cpu: cpu.or_else(|| sysctl("machdep.cpu.brand_string")).unwrap_or_default(),
        disk: disk(&read("/proc/mounts"), data),
    }
}

/// Returns the device and file system of a path.
fn disk(mounts: &str, path: &Path) -> String {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let mut best: Option<(usize, String)> = None;
    for line in mounts.lines() {
        let mut parts = line.split(' ');
        let (Some(device), Some(at), Some(kind)) = (parts.next(), parts.next(), parts.next())
        else {
            continue;
        };
        // Of nested mounts the deepest counts, of several on one path the last.
        let deeper = best.as_ref().is_none_or(|(length, _)| at.len() >= *length);
        if path.starts_with(at) && deeper {
            best = Some((at.len(), format!("{kind} on {device}")));
        }
    }
    best.map(|(_, text)| text).unwrap_or_default()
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
        let at = |stat: &str, cpu_us: Option<u64>| ResourceCounters {
            machine_us: machine_us(stat),
            cpu_us,
            own_cpu_us: Some(0),
            ..ResourceCounters::default()
        };
        // A second of two processors: 50 ticks idle, 80 of the nodes, 70 of others, 30 of them stolen.
        let before = at("cpu  100 0 100 1000 0 0 0 0 0 0\ncpu0 1 1", Some(0));
        let after = at("cpu  180 10 130 1040 10 0 0 30 0 0\ncpu0 1 1", Some(80 * TICK_US));
        assert_eq!(after.foreign_cpu(&before), Some(0.35));
        // The nodes were restarted, or are unknown.
        assert_eq!(before.foreign_cpu(&after), None);
        assert_eq!(at("cpu  1 0 1 1 0 0 0 0", None).foreign_cpu(&before), None);
        assert_eq!(machine_us("intr 1"), None);
    }

    #[test]
    fn process_and_machine_are_read_from_proc() {
        assert!(rss_kib(std::process::id()).unwrap() > 0);
        assert!(cpu_us("self").is_some() && cpu_us("4294967295").is_none());
        let machine = machine(Path::new("."));
        assert!(machine.cores > 0 && machine.memory > 0 && !machine.disk.is_empty());
        let mounts = "/dev/a / ext4 rw 0 0\ntmpfs /data tmpfs rw 0 0\n/dev/b /data ext4 rw 0 0\n";
        assert_eq!(disk(mounts, Path::new("/data/x")), "ext4 on /dev/b");
        assert_eq!(disk(mounts, Path::new("/database")), "ext4 on /dev/a");
    }
}
