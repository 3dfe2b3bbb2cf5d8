//! Stops client writes to a shard while its namespace is switched to the other mode.
//!
//! The switch must copy every write that was ever acknowledged. The catalog says that writes have
//! ended, but a node that crashes may restart with an older catalog than it had. So each node
//! records in the shard's own log that it has closed the shard, before it reports so.
//!
//! Promises: after [`Shard::fence_writes`] has returned, each vector returned later covers every
//! write that is ever acknowledged here. This holds until the node has a catalog that is newer than
//! the fence and permits writes. Behind a sealed fence reads are refused, too. Operations of other
//! nodes are always accepted. Relies on `Shards` for the catalog's settings, and on the worker to
//! check the fence before each write.

mod record_pages;

use super::commit_batch::CommitBatch;
use super::types::{ReadError, ShardStopped, WriteError};
use super::worker::ShardCommand;
use super::write_batch::WriteBatch;
use super::{Shard, ShardSettings};
use tetrarch_model::eventual::{Record, WriteFence};
use tetrarch_runtime::boxed;

/// What clients may do with a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AccessMode {
    /// Read and write.
    #[default]
    ReadWrite,
    /// Read only.
    ReadOnly,
    /// Neither read nor write.
    Closed,
}

/// Returns the access mode that applies: that of the catalog, unless the fence is newer than the
/// catalog.
pub(crate) fn access_mode(mode: AccessMode, epoch: u64, fence: Option<WriteFence>) -> AccessMode {
    match fence.filter(|fence| fence.epoch > epoch) {
        Some(fence) if fence.sealed => AccessMode::Closed,
        Some(_) => AccessMode::ReadOnly,
        None => mode,
    }
}

impl WriteBatch {
    /// Refuses a client's write on a read replica, while the node joins or leaves the cluster, while
    /// the namespace is switched to the other mode, and of a key that is too long.
    pub(crate) fn check_write(
        &self,
        settings: &ShardSettings,
        key: &[u8],
    ) -> Result<(), WriteError> {
        if settings.is_reader {
            return Err(WriteError::Reader);
        }
        settings.replica_state.check_write()?;
        match access_mode(settings.access_mode, settings.epoch, self.local_head.fence) {
            AccessMode::ReadWrite => {}
            AccessMode::ReadOnly | AccessMode::Closed => return Err(WriteError::Switching),
        }
        let (bytes, max) = (key.len() as u64, settings.limits.key_bytes_max);
        if bytes > max {
            return Err(WriteError::TooLarge { what: "the key", bytes, max });
        }
        Ok(())
    }
}

impl CommitBatch {
    /// Records a fence, unless one of the same or a newer catalog epoch is there.
    pub(crate) fn fence(&mut self, fence: WriteFence) -> Result<(), ReadError> {
        match self.writes.local_head.fence {
            Some(known) if known.epoch >= fence.epoch => Ok(()),
            _ => self.record(&Record::Gate(fence)),
        }
    }
}

impl Shard {
    /// Returns what clients may do now.
    pub fn access_mode(&self) -> AccessMode {
        let fence = self.inner.live.read().local_head.fence;
        let settings = self.inner.settings.read();
        access_mode(settings.access_mode, settings.epoch, fence)
    }

    /// Records that the shard is closed as of a catalog epoch. Returns when that is flushed, and
    /// with it every write that was accepted before.
    ///
    /// # Errors
    ///
    /// When the shard has stopped.
    ///
    /// # Panics
    ///
    /// If the fence is not visible afterwards: a mode switch would then miss writes.
    #[boxed]
    pub async fn fence_writes(&self, fence: WriteFence) -> Result<(), ShardStopped> {
        self.request(|answer| ShardCommand::FenceWrites(fence, answer)).await?;
        let visible = self.inner.live.read().local_head.fence;
        assert!(
            visible.is_some_and(|visible| visible.epoch >= fence.epoch),
            "{fence:?} is confirmed, and the shard has {visible:?}"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_applies_until_a_newer_catalog_is_known() {
        let fence = |sealed| Some(WriteFence { epoch: 7, sealed });
        assert_eq!(
            access_mode(AccessMode::ReadWrite, 6, fence(false)),
            AccessMode::ReadOnly,
            "an old catalog"
        );
        assert_eq!(access_mode(AccessMode::ReadWrite, 6, fence(true)), AccessMode::Closed);
        assert_eq!(
            access_mode(AccessMode::ReadOnly, 7, fence(true)),
            AccessMode::ReadOnly,
            "stopped and begun anew"
        );
        assert_eq!(
            access_mode(AccessMode::ReadWrite, 8, fence(true)),
            AccessMode::ReadWrite,
            "given up"
        );
        assert_eq!(access_mode(AccessMode::ReadOnly, 8, None), AccessMode::ReadOnly);
    }
}
