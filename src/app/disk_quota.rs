//! The quotas of the node's user and group on its file system. Unlike those of a project, `statvfs` does not show them.
//!
//! Promises: `quotactl` is not called under a system call filter (seccomp). systemd's `@system-service` lacks the call,
//! and a filter kills the process unless it is set to return an error. A process cannot ask what its filter allows.

use std::path::Path;

use tetrarch_runtime::machine::DiskSpace;
use tetrarch_runtime::whole_file::{self, SYSTEM_FILE_BYTES_MAX};

/// What is used of a quota, and its soft and hard limit; 0 is no limit.
type Quota = [u64; 3];

/// Returns the space of a directory's file system, or that of a quota which leaves less.
pub(super) fn limit(mut space: DiskSpace, directory: &Path) -> DiskSpace {
    for (bytes, inodes) in quotas(directory).unwrap_or_default() {
        (space.free_bytes, space.total_bytes) =
            within(Some((space.free_bytes, space.total_bytes)), bytes).unwrap_or_default();
        space.inodes = within(space.inodes, inodes);
    }
    space
}

/// Returns the free and the total amount. A soft limit counts, since it becomes a hard one after its grace period.
fn within(disk: Option<(u64, u64)>, [used, soft, hard]: Quota) -> Option<(u64, u64)> {
    let limits = [soft, hard].into_iter().filter(|limit| *limit > 0);
    limits.map(|limit| (limit.saturating_sub(used), limit)).chain(disk).min()
}

/// Returns the quotas of bytes and of inodes that the system tells.
#[cfg(target_os = "linux")]
fn quotas(directory: &Path) -> Option<Vec<(Quota, Quota)>> {
    use nix::sys::quota::{QuotaType, quotactl_get};
    use rustix::fs::{major, minor, stat};
    use rustix::process::{getegid, geteuid};

    const BLOCK_BYTES: u64 = 1024;
    let status = whole_file::read_text("/proc/thread-self/status", SYSTEM_FILE_BYTES_MAX).ok()?;
    if has_system_call_filter(&status) {
        return None;
    }
    let number = stat(directory).ok()?.st_dev;
    let link = std::fs::read_link(format!("/sys/dev/block/{}:{}", major(number), minor(number)));
    let device = Path::new("/dev").join(link.ok()?.file_name()?);
    let read = |(kind, id): (QuotaType, u32)| {
        let it = quotactl_get(kind, &device, id.cast_signed()).ok()?;
        let [soft, hard] = [it.blocks_soft_limit()?, it.blocks_hard_limit()?]
            .map(|blocks| blocks.saturating_mul(BLOCK_BYTES));
        Some((
            [it.occupied_space()?, soft, hard],
            [it.allocated_inodes()?, it.inodes_soft_limit()?, it.inodes_hard_limit()?],
        ))
    };
    let owners =
        [(QuotaType::USRQUOTA, geteuid().as_raw()), (QuotaType::GRPQUOTA, getegid().as_raw())];
    // The limits of id 0 are not enforced.
    Some(owners.into_iter().filter(|(_, id)| *id > 0).filter_map(read).collect())
}

/// Returns whether a thread's `status` in `/proc` shows a seccomp filter. A kernel without seccomp has no such line.
#[cfg(target_os = "linux")]
fn has_system_call_filter(status: &str) -> bool {
    let mode = status.lines().find_map(|line| line.strip_prefix("Seccomp:"));
    mode.is_some_and(|mode| mode.trim() != "0")
}

#[cfg(not(target_os = "linux"))]
fn quotas(_: &Path) -> Option<Vec<(Quota, Quota)>> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_that_leaves_least_counts() {
        let disk = Some((500, 1_000));
        assert_eq!([within(disk, [90, 0, 0]), within(disk, [90, 0, 900])], [disk; 2]);
        assert_eq!(within(disk, [90, 100, 200]), Some((10, 100)));
        assert_eq!(within(None, [120, 0, 100]), Some((0, 100)));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn status_shows_a_system_call_filter() {
        assert!(has_system_call_filter("NoNewPrivs:\t1\nSeccomp:\t2\nSeccomp_filters:\t9\n"));
        assert!(!has_system_call_filter("NoNewPrivs:\t1\nSeccomp:\t0\nSeccomp_filters:\t0\n"));
        assert!(!has_system_call_filter("NoNewPrivs:\t0\n"));
    }
}
