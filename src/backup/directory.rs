//! Lists the files of a location that is a directory, and removes those that a killed process has written in part.
//!
//! A file is first written under its name with `#` and a number at its end, and then renamed.

use std::io;
use std::path::Path;

use super::names::{self, BACKUPS, CHUNKS, POINTS};

/// Removes partial files from a location, except behind symbolic links. No other process may write there meanwhile.
pub(super) fn remove_partial_files(directory: &Path) -> io::Result<()> {
    for folder in [BACKUPS, CHUNKS, POINTS] {
        let found = match files(directory, folder, is_partial) {
            // A link without a target must not keep a backup from being made.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            found => found?,
        };
        for (name, is_linked) in found {
            if !is_linked {
                #[allow(clippy::disallowed_methods, reason = "backups are no files of the node")]
                std::fs::remove_file(directory.join(name))?;
            }
        }
    }
    Ok(())
}

fn is_partial(name: &str) -> bool {
    name.rsplit_once('#').is_some_and(|(object, number)| {
        !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit()) && names::is_object(object)
    })
}

/// Returns the wanted files in and below a folder of a location: their names from the top of the location, and
/// whether a symbolic link leads to them. Fails if it may have more.
pub(super) fn files(
    directory: &Path,
    folder: &str,
    is_wanted: fn(&str) -> bool,
) -> io::Result<Vec<(String, bool)>> {
    let is_gone = |error: &io::Error| {
        matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
    };
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        let path = directory.join(&folder);
        let entries = match std::fs::read_dir(&path) {
            Err(error) if is_gone(&error) => {
                check_never_made(directory, &folder)?;
                continue;
            }
            entries => entries?,
        };
        let mut is_linked = false;
        for part in Path::new(&folder).ancestors().filter(|part| part.file_name().is_some()) {
            is_linked |= match directory.join(part).symlink_metadata() {
                Err(error) if is_gone(&error) => true,
                metadata => metadata?.is_symlink(),
            };
        }
        for entry in entries {
            let entry = entry?;
            let name = format!("{folder}/{}", entry.file_name().to_string_lossy());
            if names::is_folder(&name) {
                folders.push(name);
            } else if is_wanted(&name) {
                match entry.file_type() {
                    Ok(kind) if kind.is_file() => found.push((name, is_linked)),
                    Ok(kind) if kind.is_symlink() => found.push((name, true)),
                    Err(error) if !is_gone(&error) => return Err(error),
                    Ok(_) | Err(_) => {}
                }
            }
        }
    }
    Ok(found)
}

/// Checks that a folder which is not found is not merely out of reach: the location itself, or the target of a link on
/// the way, may not be mounted.
fn check_never_made(directory: &Path, folder: &str) -> io::Result<()> {
    for part in Path::new(folder).ancestors() {
        let path = directory.join(part);
        let must_exist = part.file_name().is_none() || path.is_symlink();
        if must_exist && !path.try_exists()? {
            let text = format!("{} leads nowhere: is its file system mounted?", path.display());
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
    }
    Ok(())
}

/// Runs a call of the file system on the threads that the store of a directory uses too.
pub(super) async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> object_store::Result<T> {
    #[allow(clippy::disallowed_methods, reason = "backups are no files of the node")]
    let ended = tokio::task::spawn_blocking(work).await;
    ended.map_err(io::Error::other).and_then(|result| result).map_err(io_error)
}

pub(super) fn io_error(error: io::Error) -> object_store::Error {
    object_store::Error::Generic { store: "directory", source: error.into() }
}
