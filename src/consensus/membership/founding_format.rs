//! The newest catalog format that a founding member knew when it stored its bootstrap record: the
//! file `founded`, and the request for its content.
//!
//! Why it exists: a catalog in the oldest format does not show whether a founder ran an older
//! release or was only slow, and the founder may have been upgraded before it is heard.
//!
//! Promises: a node reports a format only for the cluster that it has founded. A missing or damaged
//! file reports none, which never finalizes anything. Older releases ignore the file and reject the
//! request.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{checked_file, node_report};
use crate::limits::NODE_REPORT_MAX;
use crate::rpc_channels::FOUNDING_FORMAT;
use tetrarch_model::{ClusterId, NodeId};
use tetrarch_peer::{PeerError, Rejected, Transport};
use tetrarch_placement::CATALOG_FORMAT;
use tetrarch_storage::{Disk, StorageError};

const FILE: &str = "founded";

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct Founded {
    cluster: ClusterId,
    format: u64,
}

/// The file `founded` of this node.
#[derive(Clone, Debug)]
pub struct FoundingFormatFile {
    disk: Arc<dyn Disk>,
}

impl FoundingFormatFile {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk }
    }

    /// Records durably that this release founds a cluster.
    pub(super) fn write(&self, cluster: ClusterId) -> Result<(), StorageError> {
        checked_file::write(&*self.disk, FILE, &Founded { cluster, format: CATALOG_FORMAT })
    }

    /// Returns the format that this node knew when it founded a cluster, if that is recorded.
    pub(super) fn read(&self, cluster: ClusterId) -> Result<Option<u64>, StorageError> {
        let bytes = checked_file::read(&*self.disk, FILE)?;
        let founded = bytes.and_then(|bytes| checked_file::decode::<Founded>(FILE, &bytes).ok());
        Ok(founded.filter(|founded| founded.cluster == cluster).map(|founded| founded.format))
    }

    /// Deletes the file durably.
    pub(super) fn remove(&self) -> Result<(), StorageError> {
        checked_file::remove(&*self.disk, FILE)
    }

    /// Answers the request of another node for the format.
    pub(crate) fn answer(&self, cluster: ClusterId) -> Result<Option<u64>, Rejected> {
        self.read(cluster).map_err(|error| Rejected::new(error.to_string()))
    }
}

/// Requests the format that another node knew when it founded a cluster; `None` if it has no record
/// of that, or does not know the request.
pub(super) async fn request(
    transport: &dyn Transport,
    node: NodeId,
    cluster: ClusterId,
) -> Result<Option<u64>, PeerError> {
    match FOUNDING_FORMAT.call_at_any_distance(transport, node, &cluster, NODE_REPORT_MAX).await {
        Err(error) if node_report::is_from_older_release(&error) => Ok(None),
        result => result,
    }
}
