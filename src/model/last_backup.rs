//! The last backup of the cluster, as a row of the system group.
//!
//! Why it exists: an archive reports a backup every minute. In the catalog, each report would cost a new epoch,
//! a copy of the catalog and a checkpoint at every node. Promises: the last report in the log counts, whatever
//! its time, so the next report corrects the time of a node with a wrong clock.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::apply::Outcome;
use super::codec::{self, CodecError};
use super::id::ClusterId;
use super::reply::Reply;
use super::rows::LAST_BACKUP_KEY;
use tetrarch_runtime::Effect;

/// A complete backup, or a moment of an archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// The cluster of the backup. A recovered cluster has the row of its predecessor, and another id.
    pub cluster: ClusterId,
    /// The wall clock of the node that accepted the report, in milliseconds since 1970.
    pub at_ms: u64,
    /// Where the backup is kept.
    pub place: String,
    /// The seconds after which the next backup is expected, if the client has named them.
    pub every_s: Option<u64>,
}

impl LastBackup {
    /// Decodes the row.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::decode_whole("last backup", bytes)
    }

    /// Replaces the row.
    pub(crate) fn store(&self) -> Outcome {
        let row =
            Effect::plain(Bytes::from_static(LAST_BACKUP_KEY), Some(codec::encode(self, &[])));
        Outcome { reply: Reply::None, effects: vec![row], leases: Vec::new() }
    }
}
