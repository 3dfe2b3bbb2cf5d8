//! The nodes of a test share the disk of its machine, and rightly warn if that is nearly full.
//!
//! Promises: no other problem is accepted, and this one only if the test measures it too.

use tetrarch::admin::limits::HEALTH_DISK_FREE_PERCENT;

/// What a node with little data may reserve. It counts that as used.
const RESERVE_BYTES_MAX: u64 = 256 << 20;

/// Returns whether the output of `tetrarch cluster health` would be `ok` if the machine had more free space.
pub(crate) fn is_only_problem(output: &str) -> bool {
    let disk = rustix::fs::statvfs(std::env::temp_dir()).unwrap();
    let available = disk.f_bavail.saturating_sub(RESERVE_BYTES_MAX / disk.f_frsize);
    explains(available * 100 / disk.f_blocks.max(1), output)
}

fn explains(free_percent: u64, output: &str) -> bool {
    // The effect and the remedy of a problem are indented.
    let titles: Vec<&str> =
        output.lines().filter(|line| !line.is_empty() && !line.starts_with(' ')).collect();
    let [verdict, problems @ ..] = &titles[..] else { return false };
    let is_disk_warning = |title: &&str| {
        title.starts_with("warning: The disk of node ") && title.ends_with(" is nearly full")
    };
    free_percent < HEALTH_DISK_FREE_PERCENT
        && verdict.starts_with("warning, as node ")
        && !problems.is_empty()
        && problems.iter().all(is_disk_warning)
}

#[test]
fn only_a_true_disk_warning_is_accepted() {
    let warning = "warning, as node 1 sees it\n";
    let disk = "\nwarning: The disk of node 2 is nearly full\n  9 GiB of 100 GiB are left\n";
    assert!(explains(9, &[warning, disk, disk].concat()));
    assert!(!explains(10, &[warning, disk].concat()));
    assert!(!explains(9, &[warning, disk, "\nwarning: Node 3 does not answer\n"].concat()));
    assert!(!explains(9, &["critical, as node 1 sees it\n", disk].concat()));
    assert!(!explains(9, warning));
    assert!(!explains(9, ""));
}
