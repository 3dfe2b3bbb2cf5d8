//! Makes the names of new files and directories survive a power cut.
//!
//! Why it exists: `fsync` of a file stores its content, but not its entry in the directory. That needs an `fsync` of
//! the directory, and the same holds for each new directory above it.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// The mode of a directory whose access rights only the umask limits.
pub const DEFAULT_MODE: u32 = 0o777;

/// Creates a directory with this mode if it is missing, and its missing parents with [`DEFAULT_MODE`]. Each new one is
/// synced into its parent.
///
/// # Errors
///
/// When a directory cannot be created or synced.
pub fn create_dir_all_synced(path: &Path, mode: u32) -> io::Result<()> {
    if path.as_os_str().is_empty() || path.is_dir() {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        create_dir_all_synced(parent, DEFAULT_MODE)?;
    }
    // As a recursive one, it accepts a directory that another process has just created.
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    sync_parent(path)
}

/// Syncs the directory in which a file or directory was created, or into which it was renamed.
///
/// It is no error if the directory cannot be synced at all: the user may lack the permission to read it, and some
/// network file systems do not support the call.
///
/// # Errors
///
/// When the sync fails.
#[allow(clippy::disallowed_methods, reason = "no simulation uses these directories")]
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let Some(parent) = path.parent() else { return Ok(()) };
    let synced = File::open(parent).and_then(|directory| directory.sync_all());
    match synced.as_ref().map_err(io::Error::kind) {
        Err(ErrorKind::PermissionDenied | ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
            Ok(())
        }
        _ => synced,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn missing_directories_are_created_and_existing_ones_keep_their_mode() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a/../b/c");
        for mode in [0o700, 0o500] {
            create_dir_all_synced(&path, mode).unwrap();
            assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
        }
        std::fs::write(path.join("file"), "").unwrap();
        let error = create_dir_all_synced(&path.join("file"), 0o700).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
        assert_eq!(
            sync_parent(&path.join("missing/file")).unwrap_err().kind(),
            ErrorKind::NotFound
        );
    }
}
