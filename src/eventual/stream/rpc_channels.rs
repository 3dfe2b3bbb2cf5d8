//! The channels of the eventual module, each with the types of its messages.

use bytes::Bytes;

use super::convergence_check::ReplicaStatus;
use super::message::{ReplicaDigest, Subscribe};
use super::site_rows::LocalRows;
use tetrarch_model::NamespaceId;
use tetrarch_model::codec::{self, CodecError};
use tetrarch_model::eventual::Vector;
use tetrarch_peer::Priority::Data;
use tetrarch_peer::{CallChannel, Channel, Encoding, StreamChannel};

/// Returns whether a number is one of those that the eventual module may use.
pub(super) const fn is_own(channel: Channel) -> bool {
    matches!(channel.0, 32..=39)
}

/// The operations of one namespace, from one node to another.
pub(super) const CONVERGE_STREAM: StreamChannel<Subscribe> =
    StreamChannel::new(32, Encoding::POSTCARD_EXACT);
/// A node's wall clock in milliseconds.
pub(super) const WALL_CLOCK: CallChannel<(), u64> =
    CallChannel::new(33, Data, Encoding::tagged::<0>(), Encoding::POSTCARD);
/// The vector and the digests of a node's replica, and its status.
pub(super) const REPLICA_STATE: CallChannel<NamespaceId, (ReplicaDigest, ReplicaStatus)> =
    CallChannel::new(33, Data, Encoding::tagged::<1>(), Encoding::new(encode_state, decode_state));
/// The digests of all buckets of a node's replica.
pub(super) const BUCKET_DIGESTS: CallChannel<NamespaceId, Vec<u128>> =
    CallChannel::new(33, Data, Encoding::tagged::<2>(), Encoding::POSTCARD);
/// For each of these vectors, the age of the oldest operation that a node has and the vector lacks.
pub(super) const OLDEST_MISSING: CallChannel<(NamespaceId, Vec<Vector>), Vec<Option<u64>>> =
    CallChannel::new(33, Data, Encoding::tagged::<3>(), Encoding::POSTCARD);
/// Whether a node of the same site has rows for a replica with this vector. Only the topology `zones` uses it.
pub(super) const LOCAL_ROWS: CallChannel<(NamespaceId, Vector), LocalRows> =
    CallChannel::new(33, Data, Encoding::tagged::<4>(), Encoding::POSTCARD);

fn encode_state((digest, status): &(ReplicaDigest, ReplicaStatus)) -> Bytes {
    let row_bytes = codec::encode(&status.row_bytes, &[]);
    codec::encode(digest, &[&codec::encode(status, &[&row_bytes])])
}

fn decode_state(bytes: &Bytes) -> Result<(ReplicaDigest, ReplicaStatus), CodecError> {
    let (digest, rest) = codec::decode("digest of a replica", bytes)?;
    let (mut status, rest) = codec::decode::<ReplicaStatus>("status of a replica", &rest)?;
    if !rest.is_empty() {
        status.row_bytes = codec::decode("size of a replica", &rest)?.0;
    }
    Ok((digest, status))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_have_the_bytes_that_released_nodes_send() {
        let namespace = NamespaceId(5);
        assert_eq!(WALL_CLOCK.encode_request(&()).into_bytes(), [1, 0][..]);
        assert_eq!(REPLICA_STATE.encode_request(&namespace).into_bytes(), [1, 1, 5][..]);
        assert_eq!(BUCKET_DIGESTS.encode_request(&namespace).into_bytes(), [1, 2, 5][..]);
        let oldest = OLDEST_MISSING.encode_request(&(namespace, Vec::new()));
        assert_eq!(oldest.into_bytes(), [1, 3, 5, 0][..]);
    }
}
