//! Transfers the encoded catalog from one node to another, in parts that each fit into a reply.
//!
//! Promises: all parts of a transfer are of one epoch. The sender encodes each epoch once, however many nodes ask.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::limits::{CATALOG_COPY_BYTES_MAX, CATALOG_PART_BYTES, CATALOG_PART_WAIT_MAX};
use crate::raft::groups::Groups;
use crate::rpc_channels::CATALOG_PART;
use tetrarch_model::NodeId;
use tetrarch_model::codec::CodecError;
use tetrarch_peer::{PeerError, Rejected};
use tetrarch_placement::Catalog;

/// An encoded catalog, or a part of it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Part {
    epoch: u64,
    bytes: Bytes,
    is_last: bool,
}

impl Part {
    /// Returns the part of a whole catalog that begins at an offset.
    fn starting_at(&self, offset: usize) -> Self {
        let start = offset.min(self.bytes.len());
        let end = (start + CATALOG_PART_BYTES).min(self.bytes.len());
        let bytes = self.bytes.slice(start..end);
        Self { epoch: self.epoch, bytes, is_last: end == self.bytes.len() }
    }
}

/// Why a transfer has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Malformed(#[from] CodecError),
    #[error("the catalog has changed during the transfer")]
    Changed,
    #[error("the catalog has more than {CATALOG_COPY_BYTES_MAX} bytes")]
    TooLarge,
}

/// Answers the request for the part at an offset. A new transfer gets the newest catalog.
pub(crate) fn answer(groups: &Groups, offset: usize) -> Result<Part, Rejected> {
    let copies = &groups.catalog_copies;
    let catalog = copies.shared().ok_or_else(|| Rejected::new("this node shares no catalog"))?;
    let mut offered = copies.offered.lock();
    if offset == 0 && offered.epoch != catalog.epoch {
        *offered = Part { epoch: catalog.epoch, bytes: catalog.encode(), is_last: true };
    }
    Ok(offered.starting_at(offset))
}

/// Fetches the catalog of another node.
pub(super) async fn fetch(groups: &Groups, node: NodeId) -> Result<Catalog, FetchError> {
    let (mut received, mut first_epoch) = (BytesMut::new(), None);
    loop {
        let offset = received.len();
        let part = CATALOG_PART
            .call_at_any_distance(groups.detours(), node, &offset, CATALOG_PART_WAIT_MAX)
            .await?;
        if *first_epoch.get_or_insert(part.epoch) != part.epoch {
            return Err(FetchError::Changed);
        }
        received.extend_from_slice(&part.bytes);
        if received.len() as u64 > CATALOG_COPY_BYTES_MAX {
            return Err(FetchError::TooLarge);
        }
        if part.is_last {
            return Ok(Catalog::decode(&received.freeze())?);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_cover_a_large_catalog_once() {
        let bytes = Bytes::from(vec![0; 2 * CATALOG_PART_BYTES + 1]);
        let whole = Part { epoch: 3, bytes, is_last: true };
        let part_at = |offset| {
            let part = whole.starting_at(offset);
            (part.bytes.len(), part.is_last)
        };
        assert_eq!(part_at(0), (CATALOG_PART_BYTES, false));
        assert_eq!(part_at(CATALOG_PART_BYTES), (CATALOG_PART_BYTES, false));
        assert_eq!(part_at(2 * CATALOG_PART_BYTES), (1, true));
        assert_eq!(part_at(usize::MAX), (0, true));
    }
}
