//! The Debian package serves, restarts no node that would not start again, and keeps the data when it is purged.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use rustix::process::Signal;
use tempfile::TempDir;

use super::root::{Root, UNIT};
use super::{Server, build, printed};
use crate::support::api::Api;
use crate::support::command::require_tool;
use crate::support::ports;

const SETTINGS: &str = "etc/tetrarch/tetrarch.toml";
const ENVIRONMENT: &str = "etc/tetrarch/environment";
const DROP_IN: &str = "etc/systemd/system/tetrarch.service.d/override.conf";
const OPEN: &str = "data_dir = \"/var/lib/tetrarch\"\nlisten = \"0.0.0.0:7101\"\n";

/// Returns a root directory in which the package is installed.
fn installed(dir: &Path) -> Option<Root> {
    require_tool("dpkg-deb", "dpkg")?;
    require_tool("systemd-analyze", "systemd")?;
    let deb = build(dir).1.expect("with dpkg-deb there is a Debian package");
    let root = Root::create(dir, &deb)?;
    root.run_printed(printed("Debian and Ubuntu", "sh"));
    Some(root)
}

fn write(root: &Root, name: &str, text: &str) {
    let path = root.at().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Installs the package over itself, which dpkg treats as an upgrade. Its variable is not one of the service.
fn upgrade(root: &Root) -> Result<String, String> {
    root.run("sh", &["-c", "TETRARCH_INSECURE=true dpkg -i /packages/*.deb"])
}

fn assert_upgrade_is_refused(root: &Root, reason: &str) {
    let refusal = upgrade(root).unwrap_err();
    assert!(refusal.contains(reason) && refusal.contains("It was not stopped"), "{refusal}");
}

#[test]
#[ignore = "needs root; .ci/run runs it"]
fn upgrade_fails_if_the_node_would_not_start() {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let Some(root) = installed(dir.path()) else { return };
    write(&root, SETTINGS, OPEN);
    assert_upgrade_is_refused(&root, "insecure");

    write(&root, ENVIRONMENT, "# A comment\nOTHER=a b; false\n TETRARCH_INSECURE='true'");
    root.run("dpkg", &["--configure", "tetrarch"]).unwrap();
    write(&root, ENVIRONMENT, "");
    let variables = "[Service]\nEnvironment=\"OTHER=a b\" \\\n  TETRARCH_INSECURE=true\n";
    write(&root, DROP_IN, variables);
    upgrade(&root).unwrap();

    // Only root can read this file.
    root.run("tetrarch", &["secret", "create", "/etc/tetrarch/cluster.secret"]).unwrap();
    let command = "[Service]\nExecStart=\nExecStart=/usr/bin/tetrarch serve --data-dir /var/lib/tetrarch \
                   --cluster-secret-file /etc/tetrarch/cluster.secret\n";
    write(&root, DROP_IN, command);
    assert_upgrade_is_refused(&root, "Permission denied");

    root.run("systemctl", &["disable", "tetrarch"]).unwrap();
    upgrade(&root).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root; .ci/run runs it"]
async fn package_serves_and_its_data_survives_a_purge() {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let Some(root) = installed(dir.path()) else { return };
    assert_unit_is_valid(&root);
    let conffiles = root.run("dpkg-query", &["--show", "--showformat=${Conffiles}", "tetrarch"]);
    assert_eq!(conffiles.unwrap(), "", "an upgrade would offer to replace the node's settings");
    let api = Api::new();
    let port = ports::free(1)[0];
    let server = Server::start(root.service(UNIT), port, &api).await;
    let put = api.put(&server.url, b"kept", Bytes::from("yes")).await.unwrap();
    assert_eq!(put.status, 201, "{}", put.text());
    upgrade(&root).unwrap();
    assert!(!server.end(Signal::KILL));

    root.run("dpkg", &["-r", "tetrarch"]).unwrap();
    let left = root.left();
    assert!(left.contains(&SETTINGS.to_owned()), "{left:?}");
    assert!(!left.contains(&"usr/bin/tetrarch".to_owned()), "{left:?}");

    root.run("dpkg", &["-P", "tetrarch"]).unwrap();
    let left = root.left();
    assert!(left.iter().all(|path| path.starts_with("var/lib/tetrarch")), "{left:?}");
    root.run("useradd", &["--system", "later"]).unwrap();
    assert_eq!(root.run("stat", &["-c", "%U", "/var/lib/tetrarch"]).unwrap(), "tetrarch\n");
    root.run("userdel", &["later"]).unwrap();

    root.run_printed(printed("Debian and Ubuntu", "sh"));
    let server = Server::start(root.service(UNIT), port, &api).await;
    assert_eq!(api.get(&server.url, b"kept").await.unwrap().text(), "yes");
    assert!(server.end(Signal::TERM), "a node stops cleanly");

    let advice = root.run("dpkg", &["-P", "tetrarch"]).unwrap();
    for line in advice.lines() {
        if let Some((_, command)) = line.split_once(": sudo ") {
            root.run_printed(command);
        }
    }
    assert_eq!(root.left(), ["var/lib/tetrarch"]);
    assert_eq!(root.users_left(), "");
}

fn assert_unit_is_valid(root: &Root) {
    // It only warns of settings that it does not know, and also of other units.
    let check = format!("systemd-analyze verify --man=no {UNIT} 2>&1");
    let said = root.run("sh", &["-c", &check]).unwrap();
    let problems: Vec<&str> = said.lines().filter(|line| line.contains("tetrarch")).collect();
    assert_eq!(problems, Vec::<&str>::new());
}
