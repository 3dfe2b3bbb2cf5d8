//! What a process uses of its machine: memory and disk space.

use std::path::Path;

use crate::whole_file::{self, SYSTEM_FILE_BYTES_MAX};

/// The size of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The bytes that can still be written.
    pub free_bytes: u64,
    /// All bytes.
    pub total_bytes: u64,
    /// The free inodes, and all of them; `None` if the file system has no such limit.
    pub inodes: Option<(u64, u64)>,
}

/// Returns the size of the file system that has a directory; `None` if the system does not say.
pub fn disk_space(directory: &Path) -> Option<DiskSpace> {
    let stat = rustix::fs::statvfs(directory).ok()?;
    Some(DiskSpace {
        free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
        total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
        inodes: (stat.f_files > 0).then_some((stat.f_favail, stat.f_files)),
    })
}

/// Returns the host name; `None` if the machine has none.
pub fn host_name() -> Option<String> {
    Some(rustix::system::uname().nodename().to_str().ok()?.to_owned()).filter(|it| !it.is_empty())
}

/// Returns the memory that this process uses; `None` if the system does not say.
pub fn memory_bytes() -> Option<u64> {
    resident_bytes(&whole_file::read_text("/proc/self/status", SYSTEM_FILE_BYTES_MAX).ok()?)
}

/// Returns the most memory that this process can use: that of the machine, or the lowest limit of its
/// control groups. `None` if the system does not say.
pub fn memory_limit_bytes() -> Option<u64> {
    memory_limit(|path| whole_file::read_text(path, SYSTEM_FILE_BYTES_MAX).ok())
}

fn memory_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read(Path::new("/proc/meminfo")).and_then(|info| bytes_of(&info, "MemTotal:"));
    let mut limits: Vec<u64> = machine.into_iter().collect();
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (parts.next(), parts.next()) else { continue };
        // Beyond `memory.high` the kernel does not kill a process, but throttles it heavily.
        let (root, files): (_, &[&str]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        // A container may see only its own group, as the root. A group without a limit says `max`.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            for file in files {
                let text = read(&Path::new(root).join(group).join(file));
                limits.extend(text.and_then(|text| text.trim().parse::<u64>().ok()));
            }
        }
    }
    limits.into_iter().min()
}

fn resident_bytes(status: &str) -> Option<u64> {
    bytes_of(status, "VmRSS:")
}

/// Returns the size in the line of a file of `/proc` that begins with this name.
fn bytes_of(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_limit_is_the_lowest_of_machine_and_control_groups() {
        let limit = |files: &[(&str, &str)]| {
            let files = [files, &[("/proc/meminfo", "MemTotal:  8 kB\n")]].concat();
            memory_limit(|path| {
                files.iter().find(|(name, _)| Path::new(name) == path).map(|it| it.1.to_owned())
            })
        };
        assert_eq!(limit(&[]), Some(8192));
        let nested = [
            ("/proc/self/cgroup", "0::/pod/node\n"),
            ("/sys/fs/cgroup/pod/node/memory.max", "max\n"),
            ("/sys/fs/cgroup/pod/memory.max", "4096\n"),
        ];
        assert_eq!(limit(&nested), Some(4096));
        let throttled = [("/sys/fs/cgroup/pod/node/memory.high", "1024\n")];
        assert_eq!(limit(&[&nested[..], &throttled].concat()), Some(1024));
        let version_1 = [
            ("/proc/self/cgroup", "5:cpu:/\n4:memory:/docker/1\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "2048\n"),
        ];
        assert_eq!(limit(&version_1), Some(2048));
    }

    #[test]
    fn memory_and_disk_of_this_machine_are_known() {
        let space = disk_space(Path::new("/")).unwrap();
        assert!(space.free_bytes <= space.total_bytes && space.total_bytes > 0);
        assert_eq!(disk_space(Path::new("/this directory does not exist")), None);
        assert_eq!(resident_bytes("Name:\tx\nVmRSS:\t  5460 kB\nThreads: 1"), Some(5460 * 1024));
        assert_eq!(resident_bytes("Name:\tx"), None);
    }
}
