//! Creates foreign files, and finds those that have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The content of a foreign file. Many readers accept it, and a last line without an end looks torn.
const FOREIGN: &str = r#"{"version":1,"owner":"somebody else"}"#;

/// A larger file is linked and not copied, and is compared only by its metadata. A command that writes into one
/// makes concurrent runs fail too.
const READ_BYTES_MAX: u64 = 64 * 1024;

/// Writes a foreign file, unless its name is taken.
pub(super) fn plant(path: &Path) {
    if !path.exists() && !path.ancestors().any(Path::is_file) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, FOREIGN).unwrap();
    }
}

/// Returns all files and directories below a directory, relative to it. A running command may remove some meanwhile.
pub(super) fn list(root: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            found.insert(entry.path().strip_prefix(root).unwrap().to_owned());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(entry.path());
            }
        }
    }
    found
}

pub(super) fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for name in list(from) {
        let source = from.join(&name);
        let metadata = source.metadata().unwrap();
        if metadata.is_dir() {
            fs::create_dir(to.join(name)).unwrap();
        } else if metadata.len() > READ_BYTES_MAX {
            fs::hard_link(source, to.join(name)).unwrap();
        } else {
            fs::copy(source, to.join(name)).unwrap();
        }
    }
}

#[derive(PartialEq, Eq)]
struct FileState {
    inode: u64,
    bytes: u64,
    modified: SystemTime,
    content: Option<Vec<u8>>,
}

impl FileState {
    fn read(path: &Path) -> Option<Self> {
        let metadata = path.symlink_metadata().ok().filter(fs::Metadata::is_file)?;
        Some(Self {
            inode: metadata.ino(),
            bytes: metadata.len(),
            modified: metadata.modified().unwrap(),
            content: (metadata.len() <= READ_BYTES_MAX).then(|| fs::read(path).unwrap()),
        })
    }
}

/// The files below a directory at one time.
pub(super) struct Snapshot(BTreeMap<PathBuf, FileState>);

impl Snapshot {
    /// Reads the files at a path and beside it.
    pub(super) fn around(path: &Path) -> Self {
        let root = path.parent().unwrap();
        let mut files = BTreeMap::new();
        for path in list(root).into_iter().map(|name| root.join(name)) {
            files.extend(FileState::read(&path).map(|state| (path, state)));
        }
        Self(files)
    }

    /// Forgets the files at or below a path; returns whether there were any.
    pub(super) fn forget(&mut self, entry: &Path) -> bool {
        self.0.extract_if(.., |path, _| path.starts_with(entry)).count() > 0
    }

    /// Fails if one of the files was changed, replaced or deleted since.
    pub(super) fn check(&self) -> Result<(), String> {
        let is_changed = |path: &&PathBuf| FileState::read(path).as_ref() != self.0.get(*path);
        match self.0.keys().find(is_changed) {
            Some(path) => Err(format!("it has changed or deleted {}", path.display())),
            None => Ok(()),
        }
    }
}
