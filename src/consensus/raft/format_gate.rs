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
use tetrarch_model::{Command, GroupId};
use tetrarch_placement::{CATALOG_FORMAT, Catalog, SERVING_FORMAT_MIN, min_format_of};

/// Returns the format that all replicas of a group know. Only the system group is open before the nodes serve.
pub(super) fn format(group: GroupId, catalog: Option<&Catalog>) -> u64 {
    let format = catalog.map_or(1, Catalog::format);
    if group == GroupId::SYSTEM { format } else { format.max(SERVING_FORMAT_MIN) }
}

/// Returns whether a catalog of this format allows a command.
pub(super) fn allows(format: u64, command: &Bytes) -> bool {
    format >= CATALOG_FORMAT || format >= min_format(command)
}

fn min_format(command: &Bytes) -> u64 {
    // Bytes that are no command are not a matter of formats.
    Command::decode(command).map_or(1, |command| min_format_of(&command))
}

/// Checks that the catalog allows the command. The proposer may have learned of the
/// finalization before this node, so it waits a moment for that.
pub(super) async fn check(
    group: GroupId,
    mut catalog: watch::Receiver<Option<Arc<Catalog>>>,
    command: &Bytes,
    remaining: Duration,
) -> Result<(), ProposeError> {
    let min_format = min_format(command);
    let allowed = catalog.wait_for(|catalog| format(group, catalog.as_deref()) >= min_format);
    match tokio::time::timeout(remaining.min(FORMAT_WAIT_MAX), allowed).await {
        Ok(Ok(_allowing)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(ProposeError::NotFinalized { min_format }),
    }
}
