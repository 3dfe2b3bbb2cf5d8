//! The lineage of a cluster's backups, as a row of the system group.
//!
//! Why it exists: after all disks go back to a snapshot, or in a copy of the cluster, the cluster id, the terms and the
//! log indexes repeat with other data. So a backup ends by adding a *mark* to the log: the random id of the process
//! that proposes it, with the index of the entry. A process runs in only one history, so one index for each process
//! says which marks a history has, as in a version vector.
//!
//! Promises: a cluster that has the mark of a backup has all that was committed before it.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::apply::{ApplyError, Outcome, View};
use super::codec::{self, CodecError};
use super::id::ClusterId;
use super::last_backup::LastBackup;
use super::limits::LINEAGE_MARKS_MAX;
use super::reply::Reply;
use super::rows::{BACKUP_LINEAGE_KEY, LAST_BACKUP_KEY};
use tetrarch_runtime::Effect;

/// Which backups belong to the history of a cluster. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupLineage {
    /// A recovered cluster has the row of its predecessor, and another id.
    cluster: ClusterId,
    /// The index of the last mark of each process.
    pub marks: BTreeMap<u64, u64>,
    /// When the last backup without a mark was recorded, as releases up to 0.4.0 make them.
    pub unmarked_until_ms: u64,
    /// Whether such a release has recorded one since the cluster has had a lineage.
    pub has_unmarked_writer: bool,
    /// A backup location in which another history of this cluster was found, and when.
    pub forked_location: Option<(String, u64)>,
}

/// A change of the lineage. Applying it twice is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LineageChange {
    /// Adds a mark.
    Mark {
        /// The cluster.
        cluster: ClusterId,
        /// The process that proposes it.
        process: u64,
        /// Its wall clock.
        at_ms: u64,
    },
    /// Records a backup, and whether its location has several histories; `None` for a backup without a mark.
    Record(LastBackup, Option<bool>),
}

impl BackupLineage {
    /// Decodes the row. Without one, the lineage begins at the row of the last backup, or else now.
    pub fn of(
        row: Option<&Bytes>,
        last_backup: Option<&Bytes>,
        cluster: ClusterId,
        now_ms: u64,
    ) -> Result<Self, CodecError> {
        let stored =
            row.map(|row| codec::decode_whole::<Self>("backup lineage", row)).transpose()?;
        let last =
            last_backup.map(LastBackup::decode).transpose()?.filter(|it| it.cluster == cluster);
        Ok(stored.filter(|it| it.cluster == cluster).unwrap_or(Self {
            cluster,
            marks: BTreeMap::new(),
            unmarked_until_ms: last.map_or(now_ms, |last| last.at_ms),
            has_unmarked_writer: false,
            forked_location: None,
        }))
    }

    fn mark(&mut self, process: u64, index: u64) {
        self.marks.insert(process, index);
        if self.marks.len() > LINEAGE_MARKS_MAX {
            let oldest = self.marks.values().copied().min();
            self.marks.retain(|_, index| Some(*index) > oldest);
        }
    }

    fn record(&mut self, last: &LastBackup, is_forked: Option<bool>) {
        match is_forked {
            Some(true) => self.forked_location = Some((last.place.clone(), last.at_ms)),
            Some(false) => drop(self.forked_location.take_if(|(place, _)| *place == last.place)),
            None => {
                self.unmarked_until_ms = self.unmarked_until_ms.max(last.at_ms);
                self.has_unmarked_writer = true;
            }
        }
    }
}

impl LineageChange {
    pub(crate) fn apply(&self, view: &dyn View, index: u64) -> Result<Outcome, ApplyError> {
        let (Self::Mark { cluster, at_ms, .. }
        | Self::Record(LastBackup { cluster, at_ms, .. }, _)) = *self;
        let (row, last) = (view.get(BACKUP_LINEAGE_KEY)?, view.get(LAST_BACKUP_KEY)?);
        let mut lineage = BackupLineage::of(row.as_ref(), last.as_ref(), cluster, at_ms)?;
        let mut effects = Vec::new();
        match self {
            Self::Mark { process, .. } => lineage.mark(*process, index),
            Self::Record(last, is_forked) => {
                lineage.record(last, *is_forked);
                effects = last.store().effects;
            }
        }
        effects.push(Effect::plain(
            Bytes::from_static(BACKUP_LINEAGE_KEY),
            Some(codec::encode(&lineage, &[])),
        ));
        Ok(Outcome { reply: Reply::None, effects, leases: Vec::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_bounded_and_a_recovered_cluster_has_none() {
        let mut lineage = BackupLineage::of(None, None, ClusterId(1), 5).unwrap();
        (1..=LINEAGE_MARKS_MAX as u64 + 2).for_each(|index| lineage.mark(!index, index));
        assert_eq!(
            (lineage.marks.len(), lineage.marks.values().min()),
            (LINEAGE_MARKS_MAX, Some(&3))
        );
        let read = |id| {
            BackupLineage::of(Some(&codec::encode(&lineage, &[])), None, ClusterId(id), 9).unwrap()
        };
        assert_eq!(read(1), lineage);
        assert!(read(2).marks.is_empty());
    }
}
