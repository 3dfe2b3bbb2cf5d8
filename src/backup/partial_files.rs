//! Removes files that a killed process has written in part.
//!
//! A file is first written under its name with `#` and a number at its end, and then renamed.

use std::io;
use std::path::Path;

use super::listing::files;
use super::names::{self, BACKUPS, CHUNKS, POINTS};

/// Removes such files from a place, except behind symbolic links. No other process may write there meanwhile.
pub(super) fn remove(directory: &Path) -> io::Result<()> {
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
