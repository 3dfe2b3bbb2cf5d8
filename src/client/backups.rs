//! The report of a complete backup to its cluster, the lineage of that cluster, and a cut that may lack homes.

use hyper::Method;

use super::call::{Call, Repeat};
use super::{Client, ClientError};
use tetrarch_wire::{
    BackupMade, BackupRecorded, BackupReport, CutDetails, LAST_BACKUP_PATH, LINEAGE_PATH, Lineage,
};

impl Client {
    /// Does what [`Self::cut_at_known_time`] does, but names the homes that do not respond instead of failing.
    ///
    /// # Errors
    ///
    /// Those of [`Self::cut_at_known_time`].
    pub async fn partial_cut(&self) -> Result<CutDetails, ClientError> {
        self.call(self.cut_call("?known_time=1&missing_homes=1")).await?.json()
    }

    /// Tells the cluster that a backup of it is complete.
    ///
    /// # Errors
    ///
    /// When no endpoint answered, the backup is of another cluster, or the cluster runs release 0.2.0 or can
    /// still go back to it.
    pub async fn record_backup(&self, made: &BackupMade) -> Result<BackupRecorded, ClientError> {
        let BackupMade { cluster, place, every_s } = made.clone();
        self.report_backup(&BackupReport { cluster, place, every_s, forked: None }).await
    }

    /// Does the same for a backup that may have a lineage.
    ///
    /// # Errors
    ///
    /// As [`Client::record_backup`].
    pub async fn report_backup(
        &self,
        report: &BackupReport,
    ) -> Result<BackupRecorded, ClientError> {
        let call = Call::new(Method::PUT, LAST_BACKUP_PATH.to_owned(), Repeat::Free);
        self.call(call.json(report)).await?.json()
    }

    /// Returns the lineage of the cluster; `None` until its upgrade from release 0.4.0 is finalized.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn lineage(&self) -> Result<Option<Lineage>, ClientError> {
        self.call_lineage(Method::GET).await
    }

    /// Adds a mark, which no copy of the cluster has, and returns the lineage with it.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn mark_lineage(&self) -> Result<Option<Lineage>, ClientError> {
        self.call_lineage(Method::POST).await
    }

    async fn call_lineage(&self, method: Method) -> Result<Option<Lineage>, ClientError> {
        match self.call(Call::new(method, LINEAGE_PATH.to_owned(), Repeat::Free)).await {
            Err(error) if matches!(error.code(), Some("not_found" | "refused")) => Ok(None),
            answer => answer?.json().map(Some),
        }
    }
}
