//! The report of a complete backup to its cluster, the lineage of that cluster, a cut, and the holds on changes.

use hyper::Method;

use super::call::{Call, Repeat};
use super::{Client, ClientError};
use tetrarch_wire::{
    BackupMade, BackupRecorded, CutView, GroupIndex, HISTORY_HOLDS_PATH, HistoryHeld, HistoryHolds,
    LAST_BACKUP_PATH, LINEAGE_PATH, Lineage,
};

impl Client {
    /// Does what [`Self::cut`] does, but only at an endpoint that knows the cluster time. It names the homes that do not
    /// respond instead of failing.
    ///
    /// # Errors
    ///
    /// Those of [`Self::cut`]; also when no endpoint knows the cluster time.
    pub async fn partial_cut(&self) -> Result<CutView, ClientError> {
        self.call(self.cut_call("?known_time=1&missing_homes=1")).await?.json()
    }

    /// Lets the nodes keep the changes of groups after these indexes for the next minutes, although they expire.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn hold_history(&self, groups: Vec<GroupIndex>) -> Result<HistoryHeld, ClientError> {
        let mut holds = HistoryHolds::default();
        holds.groups = groups;
        let call = Call::new(Method::POST, HISTORY_HOLDS_PATH.to_owned(), Repeat::Free);
        self.call(call.json(&holds)).await?.json()
    }

    /// Tells the cluster that a backup of it is complete.
    ///
    /// # Errors
    ///
    /// When no endpoint answered, or the backup is of another cluster.
    pub async fn record_backup(&self, report: &BackupMade) -> Result<BackupRecorded, ClientError> {
        let call = Call::new(Method::PUT, LAST_BACKUP_PATH.to_owned(), Repeat::Free);
        self.call(call.json(report)).await?.json()
    }

    /// Returns the lineage of the cluster.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn lineage(&self) -> Result<Lineage, ClientError> {
        self.call(Call::new(Method::GET, LINEAGE_PATH.to_owned(), Repeat::Free)).await?.json()
    }

    /// Adds a mark, which no copy of the cluster has, and returns the lineage with it.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn mark_lineage(&self) -> Result<Lineage, ClientError> {
        self.call(Call::new(Method::POST, LINEAGE_PATH.to_owned(), Repeat::Free)).await?.json()
    }
}
