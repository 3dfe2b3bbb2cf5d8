//! The operator's commands work on nodes under the system call filter of the systemd unit, and kill none.
//!
//! The nodes get the filter of release 0.6.0, because operators keep copies of that unit. Here it kills a process at the
//! first refused call, so that no such call goes unnoticed. `tests/packages/systemd.py` runs the present unit under a
//! real systemd.

use super::sandbox::Sandbox;
use super::terminal::Terminal;
use super::type_page;
use crate::support::command::require_tool;

const RELEASED_UNIT: &str = include_str!("../../released/0.6.0.service");
const PRESENT_UNIT: &str = include_str!("../../../src/packaging/tetrarch.service");

/// Makes a call that neither unit allows, and prints the name of its error.
const REFUSED_CALL: &str = "/usr/bin/python3 -c 'import ctypes, errno
ctypes.CDLL(None, use_errno=True).quotactl(0, None, 0, None)
print(errno.errorcode[ctypes.get_errno()])'";

/// Sends SIGTERM to all nodes, and prints their exit codes.
const STOP_NODES: &str =
    "nodes=$(jobs -pr); kill $nodes; for node in $nodes; do wait $node; echo $?; done";

/// Returns the released unit without the line that turns a refused call into an error.
fn killing_unit() -> String {
    RELEASED_UNIT.replace("SystemCallErrorNumber=EPERM\n", "")
}

async fn open(unit: &str) -> Option<Terminal> {
    require_tool("curl", "curl")?;
    Some(Terminal::open_in(Some(Sandbox::create(unit).await?)))
}

/// Checks that so many nodes still run under the filter, and that they stop cleanly.
async fn stop(mut terminal: Terminal, nodes: usize) {
    assert_eq!(terminal.sandbox().unwrap().count_confined_nodes(), nodes);
    assert_eq!(terminal.run(STOP_NODES).await.1, "0\n".repeat(nodes));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and libseccomp; .ci/run runs it"]
async fn killing_unit_kills_at_a_refused_call() {
    let Some(mut terminal) = open(&killing_unit()).await else { return };
    // Its own log keeps the terminal from taking this process for a node.
    let command = format!("FILTER_LOG=probe.log filtered {REFUSED_CALL}; cat probe.log");
    let (_, output) = terminal.run(&command).await;
    assert!(output.ends_with("was killed by SIGSYS\n"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and libseccomp; .ci/run runs it"]
async fn present_unit_turns_a_refused_call_into_an_error() {
    let Some(mut terminal) = open(PRESENT_UNIT).await else { return };
    let (succeeded, unfiltered) = terminal.run(REFUSED_CALL).await;
    assert!(
        succeeded && unfiltered != "EPERM\n",
        "the call fails without the filter: {unfiltered}"
    );
    assert_eq!(terminal.run(&format!("filtered {REFUSED_CALL}")).await.1, "EPERM\n");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and libseccomp; .ci/run runs it"]
async fn production_cluster_is_operated() {
    let Some(mut terminal) = open(&killing_unit()).await else { return };
    type_page(&mut terminal, "guides/install.md").await;
    type_page(&mut terminal, "../tests/packages/operator.md").await;
    stop(terminal, 4).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and libseccomp; .ci/run runs it"]
async fn certificates_are_rotated() {
    let Some(()) = require_tool("openssl", "openssl") else { return };
    let Some(mut terminal) = open(&killing_unit()).await else { return };
    type_page(&mut terminal, "../tests/cluster/manual/certificates.md").await;
    stop(terminal, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and libseccomp; .ci/run runs it"]
async fn nodes_are_replaced_added_and_removed() {
    let Some(mut terminal) = open(&killing_unit()).await else { return };
    type_page(&mut terminal, "guides/membership.md").await;
    stop(terminal, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and libseccomp; .ci/run runs it"]
async fn cluster_is_monitored_and_restarted() {
    let Some(mut terminal) = open(&killing_unit()).await else { return };
    for page in ["reference/operations.md", "guides/monitoring.md", "guides/web-ui.md"] {
        type_page(&mut terminal, page).await;
    }
    stop(terminal, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and libseccomp; .ci/run runs it"]
async fn node_is_backed_up_and_restored() {
    let Some(mut terminal) = open(&killing_unit()).await else { return };
    let start_and_wait_for_scheduled_backup =
        "tetrarch serve --data-dir data --listen 127.0.0.1:7101 \
            --backup-to $PWD/scheduled --backup-every 24h 2> node.log &
        until tetrarch backup verify scheduled; do sleep 1; done";
    assert!(terminal.run(start_and_wait_for_scheduled_backup).await.0);
    type_page(&mut terminal, "guides/backups.md").await;
    stop(terminal, 1).await;
}
