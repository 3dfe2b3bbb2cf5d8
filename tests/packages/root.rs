//! A root directory for the installation of a package: an overlay over the one of this machine, whose
//! changes are in memory and are gone afterwards.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tetrarch_testkit::disk::Tmpfs;
use tetrarch_testkit::prerequisite;

use crate::support::command::{require_tool, tool};

/// The service of the Debian package.
pub(crate) const UNIT: &str = "/usr/lib/systemd/system/tetrarch.service";

/// The size of the memory for the installed files and the data of a node.
const MIB: u64 = 3072;

/// The root directory. Everything is unmounted when the value is dropped.
pub(crate) struct Root {
    at: PathBuf,
    changes: PathBuf,
    /// The mount points, in the order in which they were mounted.
    mounted: Vec<PathBuf>,
    _memory: Tmpfs,
}

impl Root {
    /// Creates a root directory with the package in `/packages`; returns `None` if the test is
    /// left out.
    pub(crate) fn create(dir: &Path, package: &Path) -> Option<Self> {
        let absent =
            if Path::new("/etc/tetrarch").exists() { Err("it is installed") } else { Ok(()) };
        prerequisite("a machine without the package", absent)?;
        require_tool("adduser", "adduser")?;
        require_tool("deb-systemd-helper", "init-system-helpers")?;
        let memory = Tmpfs::mount(dir, "root", MIB)?;
        let [changes, work, at] = ["changes", "work", "at"].map(|name| {
            let path = memory.at.join(name);
            fs::create_dir(&path).unwrap();
            path
        });
        let options =
            format!("lowerdir=/,upperdir={},workdir={}", changes.display(), work.display());
        let mut root = Self { at: at.clone(), changes, mounted: Vec::new(), _memory: memory };
        root.mount(&["-t", "overlay", "-o", &options, "overlay"], "");
        // An empty /run: no program finds the service manager of this machine there.
        root.mount(&["-t", "tmpfs", "tmpfs"], "run");
        root.mount(&["--bind", "/proc"], "proc");
        root.mount(&["--bind", "/dev"], "dev");
        fs::create_dir_all(at.join("packages")).unwrap();
        fs::copy(package, at.join("packages").join(package.file_name().unwrap())).unwrap();
        Some(root)
    }

    /// Returns the path of this root directory on the machine.
    pub(crate) fn at(&self) -> &Path {
        &self.at
    }

    /// Mounts a file system at a path of this root directory.
    fn mount(&mut self, what: &[&str], to: &str) {
        let at = self.at.join(to);
        tool("mount", &[what, &[at.to_str().unwrap()]].concat()).unwrap();
        self.mounted.push(at);
    }

    /// Runs a program with this root directory; the error is its output.
    pub(crate) fn run(&self, program: &str, args: &[&str]) -> Result<String, String> {
        let chroot = [self.at.to_str().unwrap(), program];
        tool("chroot", &[&chroot, args].concat())
    }

    /// Runs commands of the manual beside the package. There is no systemd, so `systemctl` does nothing.
    pub(crate) fn run_printed(&self, commands: &str) {
        let stand_ins = "sudo() { \"$@\"; }; systemctl() { :; }; apt() { command apt -y \"$@\"; }";
        self.run("bash", &["-ec", &format!("{stand_ins}\ncd /packages\n{commands}")]).unwrap();
    }

    /// Returns the command that a unit runs, as its user.
    pub(crate) fn service(&self, unit: &str) -> Command {
        let unit = fs::read_to_string(self.at.join(unit.trim_start_matches('/'))).unwrap();
        let value = |key: &str| {
            let found = unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
            found.unwrap_or_else(|| panic!("the unit has no {key}")).to_owned()
        };
        let mut command = Command::new("chroot");
        command.arg(format!("--userspec={}:{}", value("User"), value("Group"))).arg(&self.at);
        command.args(value("ExecStart").split(' '));
        command
    }

    /// Returns the files of the package that this root directory has and the machine does not.
    pub(crate) fn left(&self) -> Vec<String> {
        let mut open = vec![self.changes.clone()];
        let mut found = Vec::new();
        while let Some(dir) = open.pop() {
            for entry in fs::read_dir(dir).unwrap() {
                let entry = entry.unwrap();
                let path = entry.path();
                let name = path.strip_prefix(&self.changes).unwrap().to_str().unwrap().to_owned();
                let is_dir = entry.file_type().unwrap().is_dir();
                let is_installed = name.contains("tetrarch") && !name.starts_with("packages/");
                if is_installed && self.at.join(&name).exists() {
                    found.push(name);
                }
                if is_dir {
                    open.push(path);
                }
            }
        }
        found.sort();
        found
    }

    /// Returns the lines of the user database that this root directory has more than the machine.
    pub(crate) fn users_left(&self) -> String {
        let more = |file: &str| {
            let before = fs::read_to_string(Path::new("/").join(file)).unwrap();
            let now = fs::read_to_string(self.at.join(file)).unwrap();
            let new: Vec<&str> =
                now.lines().filter(|line| !before.lines().any(|old| old == *line)).collect();
            new.join("\n")
        };
        ["etc/passwd", "etc/group", "etc/shadow"].map(more).concat()
    }
}

impl Drop for Root {
    fn drop(&mut self) {
        for at in self.mounted.iter().rev() {
            if let Err(error) = tool("umount", &[at.to_str().unwrap()]) {
                println!("{} stays mounted: {error}", at.display());
            }
        }
    }
}
