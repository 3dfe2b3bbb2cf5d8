//! The recipes and the code of the client guides run with the installed packages.
//!
//! The checks are in `tests/clients/recipes.py`, which also runs by hand against any empty node.

use tokio::process::Command;

use super::process::{ROOT, install_clients};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::require_tool;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Python and Node.js, and their registries"]
async fn recipes_and_client_guides_run_as_printed() {
    let Some(()) = require_tool("python3", "python3-venv") else { return };
    let Some(()) = require_tool("npm", "npm") else { return };
    let installed = install_clients(&[]);
    let cluster = Cluster::start(&Shape::one_node()).await;
    let mut command = Command::new(format!("{installed}/venv/bin/python"));
    command.arg("-B").arg(format!("{ROOT}/tests/clients/recipes.py"));
    command.arg(cluster.node(1).address()).kill_on_drop(true);
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
