//! Finds out whether the backups of a schedule depend on the disk of one node.
//!
//! Promises: a backup counts as missing only by a listing that began after the cluster had recorded it.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use tetrarch_model::LastBackup;
use tetrarch_runtime::public_location;

use crate::limits::SCHEDULE_RECORD_DELAY_MAX;
use crate::location::Location;

/// The time at which the cluster last recorded a backup in the location, in seconds since 1970; 0 if never.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Recorded(u64);

impl Recorded {
    /// Takes the cluster's record if it is of a backup in this location; returns whether it is new.
    pub(super) fn update(&mut self, last: Option<LastBackup>, location: &Location) -> bool {
        let is_here = |last: &LastBackup| match location {
            Location::Directory(path) => Path::new(&last.place) == path,
            Location::Bucket(_) => last.place == public_location(&location.to_string()),
        };
        // An archive names its interval, and records restore points that are no backups.
        let last = last.filter(|last| last.every_s.is_none() && is_here(last));
        last.map(|last| last.at_ms / 1_000)
            .is_some_and(|at| std::mem::replace(&mut self.0, at) != at)
    }

    /// Returns whether a location lacks the backup, if its newest one has this time.
    pub(super) fn is_missing(self, newest: i64) -> bool {
        self.0.saturating_sub(newest.unsigned_abs()) > SCHEDULE_RECORD_DELAY_MAX.as_secs()
    }
}

/// Returns whether a location is on the file system of a directory. Blocks.
pub(super) fn is_on_disk_of(location: &Location, directory: &Path) -> bool {
    let Location::Directory(location) = location else { return false };
    matches!((location.metadata(), directory.metadata()), (Ok(one), Ok(other)) if one.dev() == other.dev())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_backup_in_the_same_location_is_missed() {
        for (own, every_s, newest, expected) in [
            ("/mnt/backups", None, 0, true),
            ("/mnt/backups", None, 5_000, true),
            ("/mnt/backups/", None, 0, true),
            ("/mnt/backups", None, 8_990, false),
            ("/mnt/backups", None, 20_000, false),
            ("/mnt/backups", Some(60), 0, false),
            ("/backups", None, 0, false),
        ] {
            let (cluster, location) = (tetrarch_model::ClusterId(1), "/mnt/backups".to_owned());
            let last = Some(LastBackup { cluster, at_ms: 9_000_000, place: location, every_s });
            let (mut recorded, location) = (Recorded::default(), Location::Directory(own.into()));
            recorded.update(last.clone(), &location);
            assert!(!recorded.update(last, &location));
            assert_eq!(recorded.is_missing(newest), expected, "{own}, {newest}");
        }
    }
}
