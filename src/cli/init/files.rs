//! Reads and writes the files of `init`. New ones are for their owner only, and replace nothing.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::CommandError;
use tetrarch_runtime::durable_files::{DEFAULT_MODE, create_dir_all_synced, sync_parent};
use tetrarch_runtime::whole_file::{self, SMALL_FILE_BYTES_MAX};

/// Returns the path of a directory as settings files can name it.
pub(crate) fn absolute(dir: &Path) -> Result<PathBuf, CommandError> {
    let path = dir.canonicalize().or_else(|_absent| std::path::absolute(dir));
    let path = path.map_err(|error| CommandError::file("read", dir, &error))?;
    match path.to_str() {
        Some(_) => Ok(path),
        None => {
            Err(CommandError::usage("the path of the directory is not UTF-8: give another --dir"))
        }
    }
}

/// Returns whether a path is absent, or an empty directory.
pub(super) fn is_unused(dir: &Path) -> bool {
    match fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

/// Reads a text file.
pub(crate) fn read(path: &Path) -> Result<String, CommandError> {
    let unreadable = |error| CommandError::usage(CommandError::file("read", path, &error).text);
    tetrarch_runtime::text::decode(
        &whole_file::read(path, SMALL_FILE_BYTES_MAX).map_err(unreadable)?,
    )
    .map_err(|error| CommandError::usage(format!("cannot read {}: {error}", path.display())))
}

/// Creates a temporary directory inside of `dir`, so that its entries can be renamed.
pub(super) fn stage(dir: &Path) -> Result<TempDir, CommandError> {
    create_dir_all_synced(dir, DEFAULT_MODE)
        .and_then(|()| TempDir::with_prefix_in(".init-", dir))
        .map_err(|error| CommandError::file("written", dir, &error))
}

/// Writes a new file, and creates its directory.
pub(super) fn write(path: &Path, text: &str) -> Result<(), CommandError> {
    let written = || {
        if let Some(dir) = path.parent() {
            create_dir_all_synced(dir, DEFAULT_MODE)?;
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        sync_parent(path)
    };
    written().map_err(|error| CommandError::file("written", path, &error))
}

/// Writes new files, given by name and text.
pub(super) fn write_all(dir: &Path, files: &[(&str, impl AsRef<str>)]) -> Result<(), CommandError> {
    files.iter().try_for_each(|(name, text)| write(&dir.join(name), text.as_ref()))
}

/// Moves a directory to its final name, or its entries if it is already inside of that: the operator's own
/// directory may be a mount point, or that of a shell.
#[allow(
    clippy::disallowed_methods,
    reason = "the files are the user's, and no simulation makes them"
)]
pub(super) fn publish(staged: &Path, to: &Path) -> Result<(), CommandError> {
    let moved = || {
        if !staged.starts_with(to) {
            // The system refuses this if the name has a file, or a directory with entries.
            fs::rename(staged, to)?;
            return sync_parent(to);
        }
        // The CA comes first, which fails in the same way if another `init` was faster.
        let mut entries = fs::read_dir(staged)?.collect::<Result<Vec<_>, _>>()?;
        entries.sort_unstable_by_key(|entry| entry.file_name() != super::CA_DIR);
        for entry in entries {
            let published = to.join(entry.file_name());
            fs::rename(entry.path(), &published)?;
            sync_parent(&published)?;
        }
        Ok(())
    };
    moved().map_err(|error| CommandError::file("written", to, &error))
}
