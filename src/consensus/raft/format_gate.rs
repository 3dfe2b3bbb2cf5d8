//! Keeps commands out of the logs that a node of an older release could not read.
//!
//! Promises: until an upgrade is finalized, the format of every proposal is checked. So a caller
//! that forgets a check gets an error, and no replica stops.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use crate::error::ProposeError;
use crate::limits::FORMAT_WAIT_MAX;
use tetrarch_model::Command;
use tetrarch_placement::{CATALOG_FORMAT, Catalog, min_format_of};

/// Returns the format of the catalog; the oldest while there is none.
pub(super) fn format(catalog: Option<&Catalog>) -> u64 {
    catalog.map_or(1, Catalog::format)
}

/// Returns whether a catalog of this format allows a command.
pub(super) fn allows(format: u64, command: &Bytes) -> bool {
    format >= CATALOG_FORMAT || format >= min_format(command)
}

fn min_format(command: &Bytes) -> u64 {
    // Bytes that are no command are not a matter of formats.
    Command::decode(command).map_or(1, |command| min_format_of(&command))
}

/// Returns the format of the catalog if it allows the command. The proposer may have learned of the
/// finalization before this node, so it waits a moment for that.
pub(super) async fn check(
    mut catalog: watch::Receiver<Option<Arc<Catalog>>>,
    command: &Bytes,
    remaining: Duration,
) -> Result<u64, ProposeError> {
    let min_format = min_format(command);
    let allowed = catalog.wait_for(|catalog| format(catalog.as_deref()) >= min_format);
    match tokio::time::timeout(remaining.min(FORMAT_WAIT_MAX), allowed).await {
        Ok(Ok(catalog)) => Ok(format(catalog.as_deref())),
        Ok(Err(_)) | Err(_) => Err(ProposeError::NotFinalized { min_format }),
    }
}
