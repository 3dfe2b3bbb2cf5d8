//! The report of a complete backup to its cluster.

use reqwest::Method;

use super::call::{Call, Repeat};
use super::{Client, ClientError};
use tetrarch_wire::{BackupMade, BackupRecorded, LAST_BACKUP_PATH};

impl Client {
    /// Tells the cluster that a backup of it is complete.
    ///
    /// # Errors
    ///
    /// When no endpoint answered, the backup is of another cluster, or the cluster runs release 0.2.0 or can
    /// still go back to it.
    pub async fn record_backup(&self, made: &BackupMade) -> Result<BackupRecorded, ClientError> {
        let call = Call::new(Method::PUT, LAST_BACKUP_PATH.to_owned(), Repeat::Free);
        self.call(call.json(made)).await?.json()
    }
}
