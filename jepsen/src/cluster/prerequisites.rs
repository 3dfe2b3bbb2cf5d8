//! What the tests of clusters need from the machine.
//!
//! Promises: each prerequisite is checked before the setup of a test, so that a setup that fails
//! afterwards fails the test.

use std::fs;
use std::path::PathBuf;

use tetrarch_testkit::prerequisite;

use super::tools::tool;

/// The bit of `CAP_NET_ADMIN`, which allows creating network devices.
const NET_ADMIN: u32 = 12;
/// The bit of `CAP_SYS_ADMIN`, which allows mounts and namespaces.
const SYS_ADMIN: u32 = 21;

/// Returns the path of the server: `TETRARCH_BINARY`, or the one that Cargo built with the test.
pub(super) fn server() -> Option<PathBuf> {
    if let Some(given) = std::env::var_os("TETRARCH_BINARY") {
        return Some(std::path::absolute(given).unwrap());
    }
    let built = std::env::current_exe().unwrap().ancestors().nth(2).unwrap().join("tetrarch");
    let found = built.exists().then_some(built);
    prerequisite("the server", found.ok_or("cargo test --workspace builds it"))
}

/// Returns whether the shims can be compiled.
pub(super) async fn has_compiler() -> bool {
    prerequisite("a C compiler", tool("gcc", &["--version"]).await).is_some()
}

/// Returns whether each node can have its own file system.
pub(super) async fn has_disks() -> bool {
    prerequisite("root", capability(SYS_ADMIN)).is_some()
        && prerequisite("a loop device", tool("losetup", &["--find"]).await).is_some()
        && prerequisite("mkfs.ext4", tool("mkfs.ext4", &["-V"]).await).is_some()
        && has_compiler().await
}

/// Returns whether each node can have its own network namespace.
pub(super) async fn has_namespaces() -> bool {
    prerequisite("root", capability(SYS_ADMIN).and(capability(NET_ADMIN))).is_some()
        && prerequisite("/dev/net/tun", fs::metadata("/dev/net/tun")).is_some()
        && prerequisite("ip", tool("ip", &["-V"]).await).is_some()
        && prerequisite("nsenter", tool("nsenter", &["--version"]).await).is_some()
        && has_compiler().await
}

/// Checks an effective capability of this process, since root lacks some in a container.
fn capability(bit: u32) -> Result<(), String> {
    let status = fs::read_to_string("/proc/self/status").map_err(|error| error.to_string())?;
    let mask = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap();
    let is_set = u64::from_str_radix(mask.trim(), 16).unwrap() >> bit & 1 == 1;
    is_set.then_some(()).ok_or_else(|| format!("the process lacks the capability {bit}"))
}
