//! The conditions of the packaged service, without systemd: an ordinary user, data on a block device, and the
//! system call filter of a unit.
//!
//! Why it exists: a node behaves differently under each of them, and all other tests run without them.
//! Promises: only `tetrarch serve` and the commands after `filtered` get the filter, as only the service does.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use tetrarch_testkit::disk::Disk;
use tetrarch_testkit::prerequisite;

use crate::support::command::{require_tool, tool};

/// The id of the user `nobody` and of its group.
pub(super) const USER: u32 = 65534;

/// The file in which the launcher records the start and the end of each process.
const LOG: &str = "processes.log";

/// A disk, and the files with which the user starts a process under the filter.
#[derive(Debug)]
pub(super) struct Sandbox {
    /// The first field, since the disk is unmounted before its directory is removed.
    disk: Disk,
    dir: TempDir,
}

fn write_program(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

/// Returns the first number of a line of `/proc/PROCESS/status`.
fn status_of(process: &str, field: &str) -> u32 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

impl Sandbox {
    /// Prepares the filter of a unit's text; returns `None` if the test is left out.
    pub(super) async fn create(unit: &str) -> Option<Self> {
        Disk::require_support()?;
        require_tool("systemd-analyze", "systemd")?;
        require_tool("setpriv", "util-linux")?;
        let library = tool("/usr/bin/python3", &["-c", "import seccomp"]);
        prerequisite("Debian's package python3-seccomp", library)?;

        let dir = TempDir::with_prefix("tetrarch-sandbox-").unwrap();
        fs::write(dir.path().join("unit"), unit).unwrap();
        write_program(&dir.path().join("launcher"), include_str!("../../packages/under_filter.py"));
        let disk = Disk::make(dir.path(), 1).await.unwrap();
        tool("chown", &["-R", &USER.to_string(), dir.path().to_str().unwrap()]).unwrap();
        Some(Self { disk, dir })
    }

    /// Returns the mount point of the disk.
    pub(super) fn disk(&self) -> &Path {
        &self.disk.at
    }

    /// Puts the commands `tetrarch` and `filtered` into the directory `bin`, and gives a terminal's directory
    /// to the user. `filtered` logs to the file `FILTER_LOG` if that is set.
    pub(super) fn install(&self, program: &Path, terminal: &Path) {
        let [launcher, unit, log, copy] =
            ["launcher", "unit", LOG, "tetrarch"].map(|name| self.file(name).display().to_string());
        // The user may be unable to reach the original.
        fs::copy(program, &copy).unwrap();
        let filtered =
            format!("#!/bin/sh\nexec '{launcher}' '{unit}' \"${{FILTER_LOG:-{log}}}\" \"$@\"\n");
        write_program(&terminal.join("bin/filtered"), &filtered);
        let tetrarch = format!(
            "#!/bin/sh\n[ \"$1\" != serve ] || exec filtered '{copy}' \"$@\"\nexec '{copy}' \"$@\"\n"
        );
        write_program(&terminal.join("bin/tetrarch"), &tetrarch);
        for name in ["", "bin", "home"] {
            chown(terminal.join(name), Some(USER), Some(USER)).unwrap();
        }
    }

    /// Fails if a signal has killed a process that ran under the filter.
    pub(super) fn assert_none_killed(&self, command: &str) {
        let log = self.log();
        assert!(
            !log.contains("was killed"),
            "a node has died, at the latest in `{command}`:\n{log}"
        );
    }

    /// Returns the number of running nodes, and fails unless the kernel shows each with the user and a filter.
    pub(super) fn count_confined_nodes(&self) -> usize {
        let log = self.log();
        let mut running = Vec::new();
        for (process, event) in log.lines().filter_map(|line| line.split_once(' ')) {
            if event == "started" {
                running.push(process);
            } else {
                running.retain(|other| *other != process);
            }
        }
        // In a container, the test itself has a filter.
        let inherited = status_of("self", "Seccomp_filters:");
        for process in &running {
            assert_eq!(status_of(process, "Uid:"), USER);
            assert_eq!(status_of(process, "Seccomp_filters:"), inherited + 1);
        }
        running.len()
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.file(LOG)).unwrap_or_default()
    }
}
