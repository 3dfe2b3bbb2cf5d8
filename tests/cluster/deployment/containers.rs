//! The binary in namespaces of its own, as a container runs it: as process 1, and with other kernel settings.

use std::net::TcpListener;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tetrarch_testkit::tools::require_tool;
use tetrarch_testkit::{Capability, require_capability};
use tokio::process::Command;

use crate::support::node::binary_path;
use crate::support::wait::wait_until;

/// The exit code of a command whose outcome is unknown.
const UNKNOWN: i32 = 3;

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_ends_a_command_that_is_process_1() {
    let Some(()) = require_capability(Capability::SysAdmin) else { return };
    for args in [&["kv", "watch", "key"][..], &["cluster", "status", "--watch"]] {
        // It never responds, so the command waits.
        let node = TcpListener::bind("127.0.0.1:0").unwrap();
        node.set_nonblocking(true).unwrap();
        let endpoint = node.local_addr().unwrap().to_string();
        let mut command = Command::new("unshare");
        command.args(["--pid", "--kill-child"]).arg(binary_path()).args(args);
        command.args(["--endpoint", &endpoint, "--timeout", "10m"]);
        let child = command.stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let accept = async || node.accept().map_err(|error| error.to_string());
        let _connection = wait_until("the command connects", accept).await;

        let parent = child.id().unwrap();
        let children = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"));
        let process_1 = Pid::from_raw(children.unwrap().trim().parse().unwrap()).unwrap();
        kill_process(process_1, Signal::TERM).unwrap();
        let is_gone = async || match rustix::process::test_kill_process(process_1) {
            Ok(()) => Err(format!("{args:?} runs")),
            Err(_) => Ok(()),
        };
        wait_until("the command ends", is_gone).await;
        let output = child.wait_with_output().await.unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(UNKNOWN), "{stderr}");
        assert!(stderr.contains("was interrupted"), "{stderr}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_addresses_include_ipv4_with_bindv6only() {
    let Some(()) = require_capability(Capability::SysAdmin) else { return };
    let Some(()) = require_tool("ip", "iproute2") else { return };
    let script = r#"
        ip link set lo up
        echo 1 > /proc/sys/net/ipv6/bindv6only
        "$0" serve --insecure --listen '[::]:7101' --advertise 127.0.0.1:7101 --data-dir "$1" &
        curl -sS --fail --noproxy '*' --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:7101/livez
    "#;
    let dir = TempDir::new().unwrap();
    let mut command = Command::new("unshare");
    // The end of the shell, which is process 1, ends the node.
    command.args(["--net", "--pid", "--kill-child", "sh", "-ec", script]);
    let output = command.arg(binary_path()).arg(dir.path()).output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
