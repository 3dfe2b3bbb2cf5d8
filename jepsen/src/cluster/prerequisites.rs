//! What the tests of clusters need from the machine.
//!
//! Promises: each prerequisite is checked before the setup of a test, so that a setup that fails
//! afterwards fails the test.

use std::fs;
use std::path::PathBuf;

use tetrarch_testkit::server::{given_binary, profile_directory};
use tetrarch_testkit::tools::require_tool;
use tetrarch_testkit::{Capability, prerequisite, require_capability};

/// Returns the path of the server: `TETRARCH_BINARY`, or the one that Cargo built with the test.
pub(super) fn server() -> Option<PathBuf> {
    if let Some(given) = given_binary() {
        return Some(given);
    }
    let built = profile_directory().join("tetrarch");
    let found = built.exists().then_some(built);
    prerequisite("the server", found.ok_or("cargo test --workspace builds it"))
}

/// Checks that each node can have its own network namespace; returns `None` if the test is left out.
pub(super) fn namespaces() -> Option<()> {
    require_capability(Capability::SysAdmin)?;
    require_capability(Capability::NetAdmin)?;
    prerequisite("/dev/net/tun", fs::metadata("/dev/net/tun"))?;
    require_tool("ip", "iproute2")?;
    require_tool("nsenter", "util-linux")?;
    require_tool("gcc", "gcc")
}
