//! Separate file systems: an ext4 in a file, whose power can fail and which can be full, and a tmpfs
//! whose size can change.
//!
//! Why it exists: SIGKILL leaves the page cache intact, so that it cannot reveal missing syncs. The
//! file system's shutdown ioctl drops the cache, as a power failure does. It needs root, loop
//! devices and a C compiler. Promises: the disk is unmounted when the value is dropped; a file that
//! was written and not synced must be missing after every power failure, which proves it.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use crate::tools::{Source, compiled, plain, require_tool, tool, tool_async};
use crate::{Capability, prerequisite, require_capability};

/// The program that cuts the power of a file system.
const POWER: Source = Source { name: "power", text: include_str!("power.c"), flags: &[] };
/// A file that is written and never synced.
const PROBE_FILE: &str = "canary";
/// The content of that file.
const ALIVE: &[u8] = b"alive";
/// The file that takes all free space.
const FILL_FILE: &str = "ballast";
/// The smallest unit of free space that is looked for.
const BLOCK: u64 = 4096;
/// The size of a disk; the image is sparse, so that only used blocks take space.
const DISK_MIB: u64 = 1024;

/// A mounted file system, or one between a power failure and its return.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    /// The mount point.
    pub at: PathBuf,
    power: PathBuf,
    mounted: bool,
}

impl Disk {
    /// Checks that this machine can make disks; returns `None` if the test is left out.
    pub fn require_support() -> Option<()> {
        require_capability(Capability::SysAdmin)?;
        require_tool("mkfs.ext4", "e2fsprogs")?;
        require_tool("gcc", "gcc")?;
        prerequisite("a loop device", tool("losetup", &["--find"])).map(drop)
    }

    /// Creates and mounts the disk of a node under `dir`.
    pub async fn make(dir: &Path, number: u64) -> Result<Self, String> {
        let power = compiled(POWER, dir).await?;
        let words = |error: std::io::Error| error.to_string();
        let disks = dir.join("disks");
        fs::create_dir_all(&disks).map_err(words)?;
        let image = disks.join(format!("{number}.img"));
        let file = OpenOptions::new().write(true).create(true).truncate(true).open(&image);
        file.and_then(|file| file.set_len(DISK_MIB << 20)).map_err(words)?;
        // Without reserved blocks, a full disk is also full for root.
        tool_async("mkfs.ext4", &["-q", "-F", "-m", "0", plain(&image)?]).await?;
        let at = disks.join(number.to_string());
        fs::create_dir_all(&at).map_err(words)?;
        let mut disk = Self { image, at, power, mounted: false };
        disk.mount().await?;
        Ok(disk)
    }

    async fn mount(&mut self) -> Result<(), String> {
        tool_async("mount", &["-o", "loop", plain(&self.image)?, plain(&self.at)?]).await?;
        self.mounted = true;
        Ok(())
    }

    /// Cuts the power. The file system is unusable until the power returns.
    pub async fn cut_power(&self) -> Result<(), String> {
        if !self.mounted {
            // The ioctl would stop the file system that contains the mount point.
            return Err("the disk is not mounted".to_owned());
        }
        // ext4 writes a truncated file back when it is closed.
        let canary = self.at.join(PROBE_FILE);
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(canary);
        // A full disk has no space for the probe file; the power failure then counts without this
        // proof.
        if let Err(error) = file.and_then(|mut file| file.write_all(ALIVE))
            && error.kind() != std::io::ErrorKind::StorageFull
        {
            return Err(format!("cannot write the probe file: {error}"));
        }
        tool_async(plain(&self.power)?, &[plain(&self.at)?]).await.map(drop)
    }

    /// Mounts the file system again. It is an error if nothing was lost: then it was no power
    /// failure.
    pub async fn power_returns(&mut self) -> Result<(), String> {
        if self.mounted {
            tool_async("umount", &[plain(&self.at)?]).await?;
            self.mounted = false;
        }
        self.mount().await?;
        match fs::read(self.at.join(PROBE_FILE)) {
            Ok(survived) if survived == ALIVE => {
                Err("unsynced bytes survived: that was no power cut".to_owned())
            }
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(format!("the disk is still without power: {error}"))
            }
            _ => Ok(()),
        }
    }

    /// Fills the disk.
    pub fn fill(&self) -> Result<(), String> {
        let words = |error: std::io::Error| error.to_string();
        let file = OpenOptions::new().append(true).create(true).open(self.at.join(FILL_FILE));
        let file = file.map_err(words)?;
        let mut piece = DISK_MIB << 20;
        let mut end = file.metadata().map_err(words)?.len();
        while piece >= BLOCK {
            let flags = rustix::fs::FallocateFlags::empty();
            match rustix::fs::fallocate(&file, flags, end, piece) {
                Ok(()) => end += piece,
                Err(rustix::io::Errno::NOSPC) => piece /= 2,
                Err(error) => return Err(error.to_string()),
            }
        }
        if self.free_bytes() < 16 * BLOCK {
            return Ok(());
        }
        Err(format!("{} bytes are still free", self.free_bytes()))
    }

    /// Frees the space again.
    #[allow(clippy::disallowed_methods, reason = "no file of the store")]
    pub fn free(&self) -> Result<(), String> {
        match fs::remove_file(self.at.join(FILL_FILE)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.to_string()),
            _ => Ok(()),
        }
    }

    fn free_bytes(&self) -> u64 {
        rustix::fs::statvfs(&self.at).map_or(0, |stat| stat.f_bavail * stat.f_frsize)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.mounted {
            unmount_lazily(&self.at);
        }
    }
}

/// A mounted tmpfs. It is for tests: a failure panics.
#[derive(Debug)]
pub struct Tmpfs {
    /// The mount point.
    pub at: PathBuf,
}

impl Tmpfs {
    /// Mounts a tmpfs of so many MiB under `dir`; returns `None` if the test is left out.
    pub fn mount(dir: &Path, name: &str, mib: u64) -> Option<Self> {
        require_capability(Capability::SysAdmin)?;
        let (at, size) = (dir.join(name), format!("size={mib}m"));
        fs::create_dir_all(&at).expect("the mount point can be made");
        let mounted =
            plain(&at).and_then(|at| tool("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", at]));
        mounted.expect("a tmpfs can be mounted");
        Some(Self { at })
    }

    /// Changes the size.
    pub fn resize(&self, mib: u64) {
        self.remount(&format!("size={mib}m"));
    }

    /// Changes an option, such as `nr_inodes=100`.
    ///
    /// # Panics
    ///
    /// When the files need more than it allows.
    pub fn remount(&self, option: &str) {
        let options = format!("remount,{option}");
        let resized = plain(&self.at).and_then(|at| tool("mount", &["-o", &options, at]));
        resized.expect("a tmpfs can be resized");
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        unmount_lazily(&self.at);
    }
}

/// Unmounts a file system that an ending process may still use. A drop cannot report an error.
fn unmount_lazily(at: &Path) {
    drop(plain(at).and_then(|at| tool("umount", &["-l", at])));
}
