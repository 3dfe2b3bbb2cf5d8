//! Tells a cluster that a backup of it is complete, so that it can show the time and warn if none follows.
//!
//! Promises: no credentials from the address of the location are sent, and no time of this machine. Relies on the
//! caller to report only what is durable, and to treat an error as a warning: the backup itself is good.

use std::time::Duration;

use super::error::BackupError;
use super::location::Location;
use super::repository::Repository;
use tetrarch_client::{Client, ClientError, ExpectedCluster};
use tetrarch_runtime::{Env, boxed, public_location};
use tetrarch_wire::BackupMade;

/// Why the cluster does not know of a good backup.
#[derive(Debug, thiserror::Error)]
pub enum NotRecorded {
    /// The other backups of the location could not be read.
    #[error(
        "the backup is complete, but the cluster goes on showing an older one as its last, since the location \
         cannot be checked for backups of a copy of the cluster"
    )]
    Unexamined(#[source] BackupError),
    /// The request failed.
    #[error("the backup is complete, but the cluster may go on showing an older one as its last")]
    Failed(#[source] ClientError),
}

/// Reports the backups in one location to their cluster.
#[derive(Debug, Default)]
pub struct Recorder {
    /// The ids of all backups when the location was last examined.
    ids: Vec<String>,
    is_forked: bool,
}

impl Recorder {
    /// Records that a backup is complete. `of` is the id of its cluster, and whether it has a lineage. `every` is the
    /// time after which the next one is expected.
    ///
    /// # Errors
    ///
    /// When the cluster does not confirm it.
    #[boxed]
    pub async fn record(
        &mut self,
        client: &Client,
        of: (Option<&str>, bool),
        location: &Location,
        every: Option<Duration>,
        env: &Env,
    ) -> Result<(), NotRecorded> {
        let (cluster, has_lineage) = (of.0.unwrap_or_default(), of.1);
        // A report says whether the location has another history, and would end the warning of one.
        if has_lineage {
            self.examine(cluster, location, env).await.map_err(NotRecorded::Unexamined)?;
        }
        report(client, cluster, location, every, has_lineage.then_some(self.is_forked)).await
    }

    /// A history begins with a full backup, so restore points need no new look.
    async fn examine(
        &mut self,
        cluster: &str,
        location: &Location,
        env: &Env,
    ) -> Result<(), BackupError> {
        let repository = Repository::open(location)?;
        let ids = repository.ids().await?;
        if ids != self.ids {
            self.is_forked = repository.branches(cluster, env.clock.wall_ms()).await?.len() > 1;
            self.ids = ids;
        }
        Ok(())
    }
}

async fn report(
    client: &Client,
    cluster: &str,
    location: &Location,
    every: Option<Duration>,
    forked: Option<bool>,
) -> Result<(), NotRecorded> {
    let location = match location {
        // The reader of the record does not know the working directory.
        Location::Directory(path) => {
            Location::Directory(std::path::absolute(path).unwrap_or_else(|_unknown| path.clone()))
        }
        Location::Bucket(_) => location.clone(),
    };
    let mut made = BackupMade::default();
    cluster.clone_into(&mut made.cluster);
    made.place = public_location(&location.to_string());
    made.every_s = every.map(|every| every.as_secs().max(1));
    made.forked = forked;
    let client = client.clone().expecting(ExpectedCluster::new(&made.cluster));
    client.record_backup(&made).await.map(drop).map_err(NotRecorded::Failed)
}
