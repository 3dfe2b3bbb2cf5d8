//! Lets a data directory that a peer has refused ask its peers again.

use std::path::Path;

use super::RecoveryError;
use super::directory::lock;
use tetrarch_consensus::membership::identity::{Identity, IdentityError};
use tetrarch_storage::disk::RealDisk;

/// Removes the record of the refusal from a stopped node's directory; returns whether there was one.
///
/// # Errors
///
/// When the directory is in use, belongs to no node, or cannot be written.
pub fn readmit(root: &Path) -> Result<bool, RecoveryError> {
    let (disk, _lock) = (RealDisk::existing(root.to_owned()), lock(root)?);
    let Some(mut identity) = Identity::read(&disk)? else {
        let reason =
            "it has no file `identity`: give the --data-dir of the refused node".to_owned();
        return Err(RecoveryError::Unusable { path: root.to_owned(), reason });
    };
    let was_refused = identity.readmit();
    if was_refused {
        identity.save(&disk).map_err(IdentityError::from)?;
    }
    Ok(was_refused)
}
