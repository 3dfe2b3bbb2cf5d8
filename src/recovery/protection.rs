//! Reads whether the node of a data directory required TLS, without opening its data.

use std::collections::BTreeSet;
use std::path::Path;

use tetrarch_consensus::membership::protection::Protection;
use tetrarch_storage::StorageError;
use tetrarch_storage::disk::OfflineDisk;

/// Returns the protection with which the node last ran; `None` if it has not run, or only before release 0.7.0.
///
/// # Errors
///
/// When the directory cannot be read.
pub fn last_protection(root: &Path) -> Result<Option<Protection>, StorageError> {
    Protection::read(&OfflineDisk::new(root, BTreeSet::new(), None))
}
