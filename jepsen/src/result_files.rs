//! Writes and reads the files that `test-all` and `self-test` keep under fixed names.
//!
//! Promises: a file replaces only an empty one, or one with the mark of its kind. An interruption leaves the previous
//! one.

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Writes a text. `mark` is a part of every text of its kind.
pub(crate) fn write(path: &Path, text: &str, mark: &str) -> io::Result<()> {
    if path.symlink_metadata().is_ok() && !has_mark(path, mark)? {
        return Err(io::Error::other(format!(
            "{} exists and is not a result of this harness: move it away, or give another path",
            path.display()
        )));
    }
    let path = std::path::absolute(path)?;
    let mut new = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o666))
        .tempfile_in(path.parent().unwrap_or(&path))?;
    new.write_all(text.as_bytes())?;
    new.persist(&path)?;
    Ok(())
}

fn has_mark(path: &Path, mark: &str) -> io::Result<bool> {
    if !path.symlink_metadata()?.is_file() {
        return Ok(false);
    }
    let bytes = fs::read(path)?;
    Ok(bytes.is_empty() || String::from_utf8_lossy(&bytes).contains(mark))
}

/// Writes the results so far as JSON, which has a field with the name `field`.
pub(crate) fn save(path: &Path, results: &impl Serialize, field: &str) -> io::Result<()> {
    write(path, &(serde_json::to_string_pretty(results)? + "\n"), &format!("\"{field}\":"))
}

/// Reads what [`save`] wrote; the default if there is no such file.
pub(crate) fn load<T: DeserializeOwned + Default>(path: &Path) -> io::Result<T> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_marked_file_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        write(&path, "mark 1", "mark").unwrap();
        write(&path, "foreign", "mark").unwrap();
        write(&path, "mark 2", "mark").unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"foreign");
    }
}
