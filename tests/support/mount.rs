//! Separate file systems for tests: an ext4 on a loop device whose power can be cut, and a small
//! tmpfs that can be full.
//!
//! Why it exists: kill -9 leaves the page cache intact, so that it cannot reveal missing syncs. The
//! shutdown ioctl of ext4 drops the cache, as a power failure does. It needs root and loop devices;
//! a test on a machine without them is left out. Any other failure of a setup fails the test.
//!
//! Promises: everything is unmounted when the value is dropped.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};

use tetrarch_testkit::prerequisite;

use super::command::{require_tool, tool};

/// The capability that `mount` needs.
const CAP_SYS_ADMIN: u64 = 1 << 21;

/// ext4's shutdown ioctl, `_IOR('X', 125, __u32)`, with flag 2: stop at once, do not flush the
/// journal. An ioctl needs unsafe code, which is forbidden in this package; python3 calls it.
const SHUTDOWN: &str = "import fcntl, os, struct, sys
fd = os.open(sys.argv[1], os.O_RDONLY)
os.write(os.open(sys.argv[2], os.O_WRONLY | os.O_CREAT), b'alive')
fcntl.ioctl(fd, 0x8004587D, struct.pack('I', 2))";

/// A file that is written and never synced: a power failure must lose it, otherwise there was none.
/// It is written directly before, since the system itself writes data that is some seconds old.
const CANARY: &str = "canary";

/// A mounted file system.
#[derive(Debug)]
pub(crate) struct Mount {
    /// The mount point.
    pub(crate) at: PathBuf,
    image: Option<PathBuf>,
    mounted: bool,
}

impl Mount {
    /// Creates and mounts an ext4 of so many MiB in an image file under `dir`; returns `None` if the
    /// test is left out.
    pub(crate) fn ext4(dir: &Path, name: &str, mib: u64) -> Option<Self> {
        may_mount()?;
        require_tool("mkfs.ext4", "e2fsprogs")?;
        require_tool("python3", "python3")?;
        prerequisite("a loop device", tool("losetup", &["--find"]))?;
        let image = dir.join(format!("{name}.img"));
        let file = OpenOptions::new().write(true).create_new(true).open(&image).unwrap();
        file.set_len(mib * 1024 * 1024).unwrap();
        tool("mkfs.ext4", &["-q", "-F", text(&image)]).unwrap();
        let mut mount = Self { at: dir.join(name), image: Some(image), mounted: false };
        fs::create_dir_all(&mount.at).unwrap();
        mount.mount().unwrap();
        Some(mount)
    }

    /// Mounts a tmpfs of so many MiB under `dir`; returns `None` if the test is left out.
    pub(crate) fn tmpfs(dir: &Path, name: &str, mib: u64) -> Option<Self> {
        may_mount()?;
        let at = dir.join(name);
        fs::create_dir_all(&at).unwrap();
        tool("mount", &["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs", text(&at)]).unwrap();
        Some(Self { at, image: None, mounted: true })
    }

    /// Changes the size of a tmpfs.
    pub(crate) fn resize(&self, mib: u64) {
        tool("mount", &["-o", &format!("remount,size={mib}m"), text(&self.at)]).unwrap();
    }

    fn mount(&mut self) -> Result<(), String> {
        let image = self.image.as_ref().expect("only an image is mounted again");
        tool("mount", &["-o", "loop", text(image), text(&self.at)])?;
        self.mounted = true;
        Ok(())
    }

    /// Cuts the power: unsynced data is lost. The file system is unusable from now on; processes
    /// that still run get errors.
    pub(crate) fn cut_power(&self) -> Result<(), String> {
        tool("python3", &["-c", SHUTDOWN, text(&self.at), text(&self.canary())]).map(drop)
    }

    /// Mounts the file system again. Panics when there was no power failure: the test would prove
    /// nothing.
    pub(crate) fn power_returns(&mut self) {
        self.unmount().unwrap();
        self.mount().unwrap();
        let survived = fs::read(self.canary()).unwrap_or_default();
        assert!(survived != b"alive", "unsynced bytes survived: that was no power cut");
    }

    fn canary(&self) -> PathBuf {
        self.at.join(CANARY)
    }

    fn unmount(&mut self) -> Result<(), String> {
        tool("umount", &[text(&self.at)])?;
        self.mounted = false;
        Ok(())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if self.mounted
            && let Err(error) = self.unmount()
        {
            println!("{} stays mounted: {error}", self.at.display());
        }
    }
}

/// Checks that this process may mount file systems, which root in a container often may not.
fn may_mount() -> Option<()> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let capabilities = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let capabilities = capabilities.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    let found = capabilities.filter(|bits| bits & CAP_SYS_ADMIN != 0).map(drop);
    prerequisite("root on Linux", found.ok_or("this process may not mount file systems"))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("temporary directories have plain names")
}
