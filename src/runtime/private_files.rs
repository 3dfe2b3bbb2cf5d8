//! Keeps other users of the machine from reading the files that this process writes.
//!
//! Why it exists: a data directory or a directory for backups often exists already, with access for
//! everybody, and the libraries that create files in it take no mode. The umask applies to all of them.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::Mode;

/// The bits of a mode for the group and for other users.
const OTHERS: u32 = 0o077;

/// Makes all files and directories that this process and its children create accessible to their owner
/// only.
pub fn create_for_owner_only() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Makes an existing file or directory accessible to its owner only. A missing one is no error.
///
/// # Errors
///
/// When its mode cannot be read or changed.
pub fn restrict_to_owner(path: &Path) -> io::Result<()> {
    let mode = match fs::metadata(path) {
        Ok(found) => found.permissions().mode(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if mode & OTHERS == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS))
}
