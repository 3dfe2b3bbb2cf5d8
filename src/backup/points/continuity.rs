//! Decides whether a restore point can follow the last one of an archive, and says why a full backup is needed if not.

use tetrarch_runtime::planted::{self, Bug};
use tetrarch_wire::NamespaceView;

use super::{Archive, marked};
use crate::choice::present_end_ms;
use crate::create::BackupReader;
use crate::error::BackupError;
use crate::homes::SavedHome;
use crate::manifest::is_recorded;

/// Fails with the reason for a full backup, if that applies.
pub(super) fn needs_full_backup_if(applies: bool, reason: &str) -> Result<(), BackupError> {
    if applies { Err(BackupError::NeedsFullBackup(reason.to_owned())) } else { Ok(()) }
}

impl Archive {
    /// Checks that the cluster continues the history of the last point, in the same format.
    pub(super) fn check_cluster(&self, reader: &BackupReader<'_>) -> Result<(), BackupError> {
        let is_continued = match (marked(reader.nodes.lineage.clone())?, &self.lineage) {
            _ if planted::active(Bug::ArchiveIgnoresLineage) => true,
            (Some(now), Some(last)) => last.is_current && now.continues(last),
            _ => false,
        };
        needs_full_backup_if(!self.has_lease_log, "an upgrade of the cluster was finalized")?;
        needs_full_backup_if(
            !is_continued || reader.nodes.view.cluster != self.cluster,
            "the last restore point may be of another history of the cluster",
        )
    }

    /// Checks that a point of this time can follow the last one.
    pub(super) fn check_time(&self, wall_ms: u64) -> Result<(), BackupError> {
        // All further points would be dated in the future too.
        needs_full_backup_if(
            self.last_ms() > present_end_ms(wall_ms),
            "the last restore point is dated in the future",
        )
    }

    /// Checks that the points have either all writes of each namespace or none, as it has a history or not.
    pub(super) fn check_histories(&self, namespaces: &[NamespaceView]) -> Result<(), BackupError> {
        for new in namespaces {
            let is_back = |home: &SavedHome| {
                home.namespace == new.id && self.indexes.contains_key(&home.group)
            };
            let reason = match self.namespaces.iter().find(|old| old.id == new.id) {
                Some(old) if old.mode != new.mode => "has another mode",
                Some(old) if is_recorded(old) != is_recorded(new) => {
                    "had its history turned on or off"
                }
                // It may have had a history when it was last read.
                None if !is_recorded(new) && self.homes.iter().any(is_back) => {
                    "is back, and has no history"
                }
                _ => continue,
            };
            return Err(BackupError::NeedsFullBackup(format!(
                "the namespace {} {reason}",
                new.name
            )));
        }
        Ok(())
    }
}
