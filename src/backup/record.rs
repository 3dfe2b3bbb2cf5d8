//! Tells a cluster that a backup of it is complete, so that it can show the time and warn if none follows.
//!
//! Promises: no credentials from the address of the place are sent, and no time of this machine. Relies on the
//! caller to report only what is durable, and to treat an error as a warning: the backup itself is good.

use std::time::Duration;

use tetrarch_client::{Client, ClientError, ExpectedCluster};
use tetrarch_wire::{BackupMade, public_place};

use super::place::Place;

/// Why the cluster does not know of a good backup.
#[derive(Debug, thiserror::Error)]
pub enum NotRecorded {
    /// The node does not know the request.
    #[error(
        "the backup is complete, but a cluster of release 0.2.0 cannot record that: watch the age of \
         its backups with `tetrarch backup list`"
    )]
    OldRelease,
    /// The request failed.
    #[error("the backup is complete, but the cluster may go on showing an older one as its last")]
    Failed(#[source] ClientError),
}

/// Records in the cluster with this id that a backup of it is complete. `every` is the time after which the next
/// one is expected.
///
/// # Errors
///
/// When the cluster does not confirm it.
pub async fn record_backup(
    client: &Client,
    cluster: Option<&str>,
    place: &Place,
    every: Option<Duration>,
) -> Result<(), NotRecorded> {
    let place = match place {
        // The reader of the record does not know the working directory.
        Place::Directory(path) => {
            Place::Directory(std::path::absolute(path).unwrap_or_else(|_unknown| path.clone()))
        }
        Place::Bucket(_) => place.clone(),
    };
    let made = BackupMade {
        cluster: cluster.unwrap_or_default().to_owned(),
        place: public_place(&place.to_string()),
        every_s: every.map(|every| every.as_secs().max(1)),
    };
    let client = client.clone().expecting(ExpectedCluster::new(&made.cluster));
    match client.record_backup(&made).await {
        Ok(_) => Ok(()),
        Err(error) if error.code() == Some("not_found") => Err(NotRecorded::OldRelease),
        Err(error) => Err(NotRecorded::Failed(error)),
    }
}
