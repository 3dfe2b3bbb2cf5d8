//! Tells Tetrarch's files from those of others, at a path that a user has named.
//!
//! Why it exists: a mistyped path must destroy nothing. A file is ours if its first bytes say so. A directory is ours
//! if it has the file that we write first, and until then none of our names may be in use there.
//!
//! Promises: a refusal has the kind `AlreadyExists`, and changes nothing. An empty file has nothing to lose, and counts
//! as ours.

#![allow(clippy::disallowed_methods, reason = "no simulation uses these files")]

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use crate::durable_files::sync_parent;

/// The first bytes of a file, within which its mark must be.
const HEAD_BYTES_MAX: u64 = 4096;

/// The mode of a file whose access rights only the umask limits.
const FILE_MODE: u32 = 0o666;

/// A kind of file that Tetrarch writes.
#[derive(Clone, Copy, Debug)]
pub struct FileKind {
    /// What messages call it, such as "an export".
    pub name: &'static str,
    /// Returns whether a file with this beginning is of the kind. Bytes that are not UTF-8 are replaced.
    pub has_mark: fn(&str) -> bool,
}

impl FileKind {
    /// Checks that a path names nothing, an empty file, or a file of this kind.
    ///
    /// # Errors
    ///
    /// When it names anything else, or cannot be read.
    pub fn check(&self, path: &Path) -> io::Result<()> {
        let metadata = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            metadata => metadata?,
        };
        if metadata.is_file() && (metadata.len() == 0 || (self.has_mark)(&read_head(path)?)) {
            return Ok(());
        }
        Err(refusal(&format!(
            "{} exists and is not {} of Tetrarch: move it away, or give another path",
            path.display(),
            self.name
        )))
    }

    /// Begins a file that takes the place of an earlier one of this kind when it is complete.
    ///
    /// # Errors
    ///
    /// When [`Self::check`] fails, or the directory cannot be written.
    pub fn create(&self, path: &Path) -> io::Result<NewFile> {
        self.check(path)?;
        // A link stays, and the file behind it is replaced.
        let target =
            if path.is_symlink() { path.canonicalize()? } else { std::path::absolute(path)? };
        let mut prefix = target.file_name().unwrap_or_default().to_owned();
        prefix.push(".");
        let file = tempfile::Builder::new()
            .prefix(&prefix)
            .suffix(".part")
            .permissions(Permissions::from_mode(FILE_MODE))
            .tempfile_in(target.parent().unwrap_or(&target))?;
        Ok(NewFile { kind: *self, file, target })
    }

    /// Writes a whole file, atomically and durably.
    ///
    /// # Errors
    ///
    /// As [`Self::create`] and [`NewFile::finish`].
    pub fn write(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let mut file = self.create(path)?;
        file.write_all(content)?;
        file.finish()
    }
}

/// An incomplete file under a random name. Dropping it removes it.
#[derive(Debug)]
pub struct NewFile {
    kind: FileKind,
    file: NamedTempFile,
    target: PathBuf,
}

impl NewFile {
    /// Gives the file its name, durably.
    ///
    /// # Errors
    ///
    /// When the disk fails, or another program has taken the name meanwhile.
    pub fn finish(self) -> io::Result<()> {
        self.file.as_file().sync_all()?;
        self.kind.check(&self.target)?;
        self.file.persist(&self.target)?;
        sync_parent(&self.target)
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.as_file_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.as_file_mut().flush()
    }
}

/// Checks that names are free in a directory which is not ours yet. An empty directory leaves its name free, also as a
/// new file system with `lost+found`.
///
/// # Errors
///
/// When a name is in use, or cannot be read.
pub fn check_unused(
    directory: &Path,
    names: impl IntoIterator<Item = impl AsRef<Path>>,
) -> io::Result<()> {
    for name in names {
        let path = directory.join(name);
        if is_used(&path)? {
            return Err(refusal(&format!(
                "{} exists, and Tetrarch needs this name for new files: move it away, or give an empty directory",
                path.display()
            )));
        }
    }
    Ok(())
}

fn is_used(path: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(path.is_symlink()),
        Err(error) if error.kind() == ErrorKind::NotADirectory => return Ok(path.exists()),
        entries => entries?,
    };
    for entry in entries {
        if entry?.file_name() != "lost+found" {
            return Ok(true);
        }
    }
    Ok(false)
}

fn read_head(path: &Path) -> io::Result<String> {
    let mut head = Vec::new();
    File::open(path)?.take(HEAD_BYTES_MAX).read_to_end(&mut head)?;
    Ok(String::from_utf8_lossy(&head).into_owned())
}

fn refusal(text: &str) -> io::Error {
    io::Error::new(ErrorKind::AlreadyExists, text)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const NOTE: FileKind = FileKind { name: "a note", has_mark: |head| head.starts_with("note") };

    #[test]
    fn only_an_empty_or_marked_file_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        NOTE.write(&path, b"").unwrap();
        NOTE.write(&path, b"note 1").unwrap();
        NOTE.write(&path, b"foreign").unwrap();
        for foreign in [&path, dir.path()] {
            assert_eq!(NOTE.write(foreign, b"note").unwrap_err().kind(), ErrorKind::AlreadyExists);
        }
        assert_eq!(fs::read(&path).unwrap(), b"foreign");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_file_that_appears_meanwhile_stays() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let new = NOTE.create(&path).unwrap();
        fs::write(&path, "foreign").unwrap();
        new.finish().unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"foreign");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_link_stays_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        symlink("file", &link).unwrap();
        NOTE.write(&dir.path().join("file"), b"note 1").unwrap();
        NOTE.write(&link, b"note 2").unwrap();
        assert!(link.is_symlink());
        assert_eq!(fs::read(dir.path().join("file")).unwrap(), b"note 2");
    }

    #[test]
    fn a_new_file_system_leaves_its_name_free() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("mount/lost+found")).unwrap();
        fs::create_dir_all(dir.path().join("used/folder")).unwrap();
        fs::write(dir.path().join("file"), "").unwrap();
        symlink("nowhere", dir.path().join("link")).unwrap();
        check_unused(dir.path(), ["absent", "mount"]).unwrap();
        for name in ["used", "file", "link"] {
            check_unused(dir.path(), [name]).unwrap_err();
        }
    }
}
