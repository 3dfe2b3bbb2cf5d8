//! The file `starts`: the processes that have run in this data directory, each with the batch at which it began.
//!
//! Why it exists: two copies of a directory use the same batch numbers. Which process wrote a batch tells them apart,
//! however much each has written.
//!
//! Promises: no process that may have written is missing between the first one in the file and the present one. So the
//! file begins only when no older release can run here any more, and begins anew after a failure.

use super::checked_file;
use crate::limits::STARTS_KEPT_MAX;
use tetrarch_model::Incarnation;
use tetrarch_peer::handshake::hello::FlushedBatch;
use tetrarch_storage::{Disk, StorageError};

const FILE: &str = "starts";

/// Returns the contents of the file; `None` if it is missing or damaged.
///
/// # Errors
///
/// When it cannot be read.
pub fn read_starts(
    disk: &dyn Disk,
) -> Result<Option<(Incarnation, Vec<FlushedBatch>)>, StorageError> {
    Ok(checked_file::read(disk, FILE)?.and_then(|bytes| checked_file::decode(FILE, &bytes).ok()))
}

/// Returns the process that has written a batch, if the list reaches back to it.
pub(super) fn writer_of(starts: &[FlushedBatch], lsn: u64) -> Option<u64> {
    starts.iter().rfind(|start| start.lsn < lsn).map(|start| start.process_id)
}

/// Adds this process to the file, or creates the file if that is allowed. Returns the earlier processes.
///
/// # Errors
///
/// When the file can neither be written nor removed.
pub fn record_start(
    disk: &dyn Disk,
    incarnation: Incarnation,
    start: FlushedBatch,
    may_create: bool,
) -> Result<Vec<FlushedBatch>, StorageError> {
    let mut starts = match read_starts(disk)? {
        Some((own, starts)) if own == incarnation => starts,
        _ if may_create => Vec::new(),
        _ => return Ok(Vec::new()),
    };
    // A process that wrote nothing is left out, so that a crash loop displaces no other.
    starts.retain(|earlier| earlier.lsn < start.lsn);
    starts.drain(..starts.len().saturating_sub(STARTS_KEPT_MAX));
    let all = [&starts[..], &[start]].concat();
    if let Err(error) = checked_file::write(disk, FILE, &(incarnation, all)) {
        tracing::warn!(%error, "cannot record this start: the earlier ones are forgotten");
        checked_file::remove(disk, FILE)?;
    }
    Ok(starts)
}

#[cfg(test)]
mod tests {
    use tetrarch_storage::disk::SimDisk;

    use super::*;

    #[test]
    fn no_process_is_missing_between_the_recorded_ones() {
        let disk = SimDisk::new();
        let start = |process_id, lsn, may_create| {
            let earlier =
                record_start(&disk, Incarnation(7), FlushedBatch { process_id, lsn }, may_create);
            earlier.unwrap().iter().map(|it| it.process_id.to_string()).collect::<String>()
        };
        assert_eq!([start(1, 0, false), start(2, 10, true), start(3, 20, true)], ["", "", "2"]);
        assert_eq!([start(4, 20, false), start(5, 30, true)], ["2", "24"]);
        disk.set_budget(Some(0));
        assert_eq!(start(6, 40, true), "245");
        disk.set_budget(None);
        assert_eq!(start(7, 50, true), "");
    }
}
