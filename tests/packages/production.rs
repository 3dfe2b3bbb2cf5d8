//! The separate keys of the install page on three machines with the Debian package, and a bucket.
//!
//! Each machine is a root directory, and its address a port of this one. There is no ssh and no systemd: the test
//! copies the directories, records the calls of `systemctl`, and starts the nodes as their unit would.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use tempfile::TempDir;

use super::root::{Root, UNIT};
use super::{INSTALL_PAGE, Server, build, printed};
use crate::backups::s3_server::S3Server;
use crate::support::command::{require_tool, tool};
use crate::support::host_disk;
use crate::support::node::binary_path;
use crate::support::ports;
use crate::support::wait::wait_until;

/// Records its calls. Its node is active, unless the installed settings have the word `exits`. With `crashes`,
/// its process changes all the time.
const SYSTEMCTL: &str = "echo $1 >> /run/calls
    if [ $1 = show ] && grep -q crashes /etc/tetrarch/tetrarch.toml; then echo $$; fi
    [ $1 != is-active ] || { ! grep -q exits /etc/tetrarch/tetrarch.toml && echo active; }";

/// Runs commands on the operator's workstation.
fn shell(dir: &Path, commands: &str) -> Result<String, String> {
    let script = format!("tetrarch() {{ \"$0\" \"$@\"; }}; cd \"$1\"\n{commands}");
    let binary = binary_path();
    let args = ["-ec", &script, binary.to_str().unwrap(), dir.to_str().unwrap()];
    tokio::task::block_in_place(|| tool("bash", &args))
}

/// Returns the commands of the first block after a heading of the guide.
fn commands(heading: &str) -> Vec<&'static str> {
    let block = INSTALL_PAGE.split_once(heading).unwrap().1.split("```").nth(1).unwrap();
    let prompt = if block.starts_with("console") { "$ " } else { "" };
    block.lines().skip(1).filter_map(|line| line.strip_prefix(prompt)).collect()
}

/// Copies a node's directory to a machine and runs what the guide runs there; returns the calls of `systemctl`.
fn install(dir: &Path, machine: &Root, node: u64) -> Result<String, String> {
    let remote = commands("## Separate keys")[2].split('"').nth(1).unwrap();
    shell(dir, &format!("cp -rp cluster/node-{node} '{}/packages'", machine.at().display()))
        .unwrap();
    let script = format!(
        "echo '{SYSTEMCTL}' > /run/systemctl; chmod +x /run/systemctl; : > /run/calls
         sudo() {{ \"$@\"; }}; PATH=/run:$PATH n={node}; cd /packages; {{ {remote}; }} >&2 && cat /run/calls"
    );
    tokio::task::block_in_place(|| machine.run("bash", &["-c", &script]))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: installs the Debian package in three overlays, as root"]
async fn separate_keys_work_on_three_machines() {
    let Some(()) = require_tool("dpkg-deb", "dpkg") else { return };
    let (dir, s3) = (TempDir::with_prefix("tetrarch-test-").unwrap(), S3Server::start().await);
    let (dir, ports) = (dir.path(), ports::free(3));
    let deb = build(dir).1.unwrap();
    let lines: String = s3.variables.iter().map(|(name, it)| format!("{name}={it}\n")).collect();
    fs::write(dir.join("s3.env"), lines).unwrap();
    let init = commands("## Separate keys")[0];
    let init = init.replace("s3://my-bucket/tetrarch", &s3.place("production").0);
    shell(dir, &format!("{init} --host 127.0.0.1")).unwrap();
    for (n, port) in (1..).zip(&ports) {
        let moves = format!(
            "sed -i 's/10.0.0.{n}:7101/127.0.0.1:{port}/' cluster/admin.env cluster/*/tetrarch.toml
             sed -i 's/0.0.0.0:7101/127.0.0.1:{port}/' cluster/node-{n}/tetrarch.toml"
        );
        shell(dir, &moves).unwrap();
    }
    // Each server ends before its machine is unmounted.
    let mut nodes = Vec::new();
    for n in 1..=3 {
        fs::create_dir(dir.join(n.to_string())).unwrap();
        let Some(machine) = Root::create(&dir.join(n.to_string()), &deb) else { return };
        machine.run_printed(printed("Debian and Ubuntu", "sh"));
        assert!(install(dir, &machine, n).unwrap().contains("restart"));
        let mut service = machine.service(UNIT);
        let child = service.envs(s3.variables.clone()).stdin(Stdio::null()).spawn().unwrap();
        nodes.push((Server { child, url: String::new() }, machine));
    }
    let steps = [&commands("## Check the result")[..2], &commands("## Test a restore")].concat();
    let restored = shell(dir, &steps.join("\n")).unwrap();
    assert!(restored.contains("hello"), "{restored}");
    wait_until("the cluster is healthy", async || {
        let health = shell(dir, ". cluster/admin.env; tetrarch cluster health > health 2>&1");
        let output = fs::read_to_string(dir.join("health")).unwrap();
        if health.is_ok() || host_disk::is_only_problem(&output) { Ok(()) } else { Err(output) }
    })
    .await;
    only_valid_changes_are_installed(dir, &nodes[0].1);
}

fn only_valid_changes_are_installed(dir: &Path, first: &Root) {
    let installed =
        || first.run("sh", &["-c", "cd /etc/tetrarch; cat $(ls -A -I '*.previous')"]).unwrap();
    let before = installed();
    let rotate =
        "tetrarch cert node 1 --host 127.0.0.1 cluster/ca; mv cluster/ca/node-1* cluster/node-1";
    shell(dir, rotate).unwrap();
    assert!(!install(dir, first, 1).unwrap().contains("restart"));
    let rotated = installed();
    assert_ne!(rotated, before);
    for (mistake, node, cause) in [
        ("true", 2, "has the data of node 1"),
        ("echo '# crashes' >> cluster/node-1/tetrarch.toml", 1, "restarted with the previous"),
        ("sed -i s/crashes/exits/ cluster/node-1/tetrarch.toml", 1, "restarted with the previous"),
        (&rotate.replace("127.0.0.1", "127.0.0.11"), 1, "cannot connect to 127.0.0.1"),
        ("cp cluster/node-2/node-2.pem cluster/node-1/node-1.pem", 1, "node-1.pem"),
        ("echo 'lissen = 1' >> cluster/node-1/tetrarch.toml", 1, "no such setting"),
        ("echo more >> cluster/node-1/cluster.secret", 1, "another cluster"),
    ] {
        shell(dir, mistake).unwrap();
        let refusal = install(dir, first, node).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
        assert_eq!(installed(), rotated);
    }
}
