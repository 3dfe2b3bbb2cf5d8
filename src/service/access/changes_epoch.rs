//! Records which catalog a node needs before it may send the changes that it has read for watches.
//!
//! Why it exists: a data group can reach a node again before the system group does. The node then has values
//! that were written after a revocation, and a catalog without the revocation. Promises:
//! [`EpochReader::min_epoch`] is no lower than the minimum epoch that a group had when it made a change that
//! was read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use tetrarch_model::{GroupId, OWNED_KEY, Ownership};
use tetrarch_runtime::{Instant, boxed};

use crate::local_groups::LocalGroups;
use crate::replica_read::{
    PageQuery, ReplicaQuery, ReplicaReadError, ReplicaReader, ReplicaResponse, RowFields, read_page,
};

/// A reader that records the minimum epochs of the groups whose changes it reads.
#[derive(Debug)]
pub(crate) struct EpochReader {
    reader: Arc<dyn ReplicaReader>,
    local_groups: Arc<dyn LocalGroups>,
    min_epoch: AtomicU64,
}

impl EpochReader {
    pub(crate) fn new(reader: Arc<dyn ReplicaReader>, local_groups: Arc<dyn LocalGroups>) -> Self {
        Self { reader, local_groups, min_epoch: AtomicU64::new(0) }
    }

    /// Returns the highest minimum epoch that was recorded.
    pub(crate) fn min_epoch(&self) -> u64 {
        self.min_epoch.load(Ordering::SeqCst)
    }

    /// Records the minimum epoch of the local replica; call it after reading changes of that replica. Returns
    /// the index of the replica, or `None` if there is none any more.
    pub(crate) fn note_local_replica(&self, group: GroupId) -> Option<u64> {
        let row = self.local_groups.get(group, OWNED_KEY).ok()?;
        let epoch = row.value.map_or(Ok(0), |bytes| Ownership::decode(&bytes).map(|own| own.epoch));
        self.note(epoch.ok()?);
        Some(row.index)
    }

    fn note(&self, epoch: u64) {
        // Many watches call this, and the value hardly ever changes.
        if epoch > self.min_epoch() {
            self.min_epoch.fetch_max(epoch, Ordering::SeqCst);
        }
    }
}

#[boxed]
impl ReplicaReader for EpochReader {
    async fn query(
        &self,
        group: GroupId,
        query: ReplicaQuery,
        deadline: Instant,
    ) -> Result<ReplicaResponse, ReplicaReadError> {
        let response = self.reader.query(group, query, deadline).await?;
        if let ReplicaResponse::Changes(found) = &response
            && !found.changes.is_empty()
            && self.note_local_replica(group).is_none_or(|index| index < found.upto)
        {
            let page =
                read_page(self.reader.as_ref(), group, no_rows(found.upto), deadline).await?;
            self.note(page.epoch);
        }
        Ok(response)
    }
}

/// Returns a query for a range without rows, in a state that has this index. Its response has the epoch.
fn no_rows(at_least: u64) -> ReplicaQuery {
    ReplicaQuery::Page(PageQuery {
        from: Bytes::from_static(&[u8::MAX]),
        to: Bytes::from_static(&[u8::MAX, 0]),
        reverse: false,
        at: None,
        at_least,
        limit: 1,
        bytes_max: 1,
        fields: RowFields::Keys,
        grouping: None,
    })
}
