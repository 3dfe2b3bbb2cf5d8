//! The separate disk of a node: an ext4 file system in a file, whose power can fail and which can
//! be full.
//!
//! Why it exists: SIGKILL leaves the page cache intact, so that it cannot reveal missing syncs. The
//! file system's shutdown ioctl drops the cache, as a power failure does. It needs root, loop
//! devices and a C compiler. Promises: the disk is unmounted when the value is dropped; a file that
//! was written and not synced must be missing after every power failure, which proves it.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use super::tools::{plain, tool};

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
pub(super) struct Disk {
    image: PathBuf,
    /// The mount point.
    pub(super) at: PathBuf,
    power: PathBuf,
    mounted: bool,
}

impl Disk {
    /// Creates and mounts the disk of a node under `dir`. `power` is the compiled program that cuts
    /// the power.
    pub(super) async fn make(dir: &Path, number: u32, power: &Path) -> Result<Self, String> {
        let words = |error: std::io::Error| error.to_string();
        let disks = dir.join("disks");
        fs::create_dir_all(&disks).map_err(words)?;
        let image = disks.join(format!("{number}.img"));
        let file = OpenOptions::new().write(true).create(true).truncate(true).open(&image);
        file.and_then(|file| file.set_len(DISK_MIB << 20)).map_err(words)?;
        // Without reserved blocks, a full disk is also full for root.
        tool("mkfs.ext4", &["-q", "-F", "-m", "0", plain(&image)?]).await?;
        let at = disks.join(number.to_string());
        fs::create_dir_all(&at).map_err(words)?;
        let mut disk = Self { image, at, power: power.to_owned(), mounted: false };
        disk.mount().await?;
        Ok(disk)
    }

    async fn mount(&mut self) -> Result<(), String> {
        tool("mount", &["-o", "loop", plain(&self.image)?, plain(&self.at)?]).await?;
        self.mounted = true;
        Ok(())
    }

    /// Cuts the power. The file system is unusable until the power returns.
    pub(super) async fn cut_power(&self) -> Result<(), String> {
        let canary = self.at.join(PROBE_FILE);
        let file = OpenOptions::new().write(true).create(true).truncate(true).open(canary);
        // A full disk has no space for the probe file; the power failure then counts without this
        // proof.
        drop(file.and_then(|mut file| file.write_all(ALIVE)));
        tool(plain(&self.power)?, &[plain(&self.at)?]).await.map(drop)
    }

    /// Mounts the file system again. It is an error if nothing was lost: then it was no power
    /// failure.
    pub(super) async fn power_returns(&mut self) -> Result<(), String> {
        if self.mounted {
            tool("umount", &[plain(&self.at)?]).await?;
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
    pub(super) fn fill(&self) -> Result<(), String> {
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
    pub(super) fn free(&self) -> Result<(), String> {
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
            // Lazily: a process that is just ending may still use it. An error cannot be reported
            // here.
            drop(std::process::Command::new("umount").arg("-l").arg(&self.at).output());
        }
    }
}
