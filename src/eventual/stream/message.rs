//! The messages on a replication stream, and their encoding.
//!
//! ```text
//!   subscriber                                    source
//!      | Subscribe{namespace, vector, options} --> |   the stream's header
//!      | <-------------------------- Ops, Ops, …   |
//!      | Credit{bytes, reached} -----------------> |   also reports what is flushed
//!      | State{vector, digests} -----------------> |   every second while something changes
//!      | <----------------------------- LogTrimmed |   the log does not reach back:
//!      | Rows -----------------------------------> |   a state sync follows
//!      | <------ OfferRows{vector, group digests}  |
//!      | Differ{groups} -------------------------> |
//!      | <---------------- Buckets{bucket digests} |
//!      | RequestBuckets{buckets} ----------------> |
//!      | <-------------------------- Page, Page, … |   a long page in parts
//!      | <------------ Requests, Requests, …, Done |   idempotency records
//! ```
//!
//! Promises: a version byte comes first. New kinds of messages go to the end. Operations are slices
//! of the message in which they arrived. Relies on `model::codec` for the envelope.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::shard::types::{BucketSet, SnapshotPage, SyncHeads};
use tetrarch_model::NamespaceId;
use tetrarch_model::codec::{self, CodecError};
use tetrarch_model::eventual::{Actor, KeyedRequest, Vector};

/// A subscriber's request for a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Subscribe {
    /// The namespace.
    pub namespace: NamespaceId,
    /// What the subscriber has flushed and applied.
    pub vector: Vector,
    /// How the source is to send.
    pub options: StreamOptions,
}

/// The options of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StreamOptions {
    /// Whether the source sends other nodes' writes at once, too.
    pub all: bool,
    /// Whether the stream ends when the subscriber has what the source had at its start.
    pub pass: bool,
    /// Whether the source reports its vector: the subscriber does not learn it any other way.
    pub report_vectors: bool,
    /// The bytes per second that the source may send.
    pub pace: Option<u64>,
    /// The bytes that the source may send before the subscriber has taken the first of them.
    pub window: u64,
    /// The number of sources that relay missing operations before this one does.
    pub rank: u32,
}

/// A later message of the subscriber. New variants go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SubscriberMessage {
    /// The subscriber has taken a message off the stream.
    Credit {
        /// The bytes of the message.
        bytes: u64,
        /// What the subscriber has of the actors in the message.
        reached: Vec<(Actor, u64)>,
        /// Actors whose operations arrive in time from another source.
        pruned: Vec<Actor>,
    },
    /// What the subscriber has.
    State(ReplicaDigest),
    /// The subscriber is ready for rows.
    Rows,
    /// The groups of buckets that differ.
    Differ(Vec<u16>),
    /// The buckets that differ, whose rows the subscriber requests.
    RequestBuckets(BucketSet),
}

/// What a replica has, with its digests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplicaDigest {
    /// The replica's vector.
    pub vector: Vector,
    /// The digests of its rows and losses at that moment; `None` during a state sync.
    pub root: Option<(u128, u128)>,
}

/// A message of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SourceMessage {
    /// Operations as recorded in the source's log, in its order.
    Ops(Vec<Bytes>),
    /// What the source has.
    State(ReplicaDigest),
    /// The log does not reach back to what the subscriber has.
    LogTrimmed,
    /// The vector of a state sync, with the digests of the bucket groups.
    OfferRows(Vector, Vec<u128>),
    /// The digests of the buckets in the requested groups.
    Buckets(Vec<(u16, u128)>),
    /// The requested rows of a range. A row that is not among them does not exist at the source.
    Page(Box<SnapshotPage>),
    /// All requested rows were sent.
    Done(Vector, Box<SyncHeads>),
    /// The subscriber was sent all that the source had at the start of the stream.
    Passed,
    /// The next part of a message that is too long for the network, and how many parts follow.
    Part { left: u32, bytes: Bytes },
    /// Idempotency records of the writes in the rows. Needs catalog format 7.
    Requests(Vec<KeyedRequest>),
}

#[derive(Serialize, Deserialize)]
enum SourceMessageBytes {
    Ops(Vec<u32>),
    State(ReplicaDigest),
    Short,
    Offer(Vector, Vec<u128>),
    Buckets(Vec<(u16, u128)>),
    Page(Box<SnapshotPage>),
    Done(Vector, Box<SyncHeads>),
    Passed,
    Part(u32),
    Requests(Vec<KeyedRequest>),
}

impl SubscriberMessage {
    /// Encodes the message.
    pub(super) fn encode(&self) -> Bytes {
        codec::encode(self, &[])
    }

    /// Decodes a message.
    pub(super) fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        plain("subscriber's message", bytes)
    }
}

const SAID: &str = "source's message";

impl SourceMessage {
    /// Encodes the message.
    pub(super) fn encode(self) -> Bytes {
        let message_bytes = match self {
            Self::Ops(ops) => {
                let lengths = ops.iter().map(|op| u32::try_from(op.len()).unwrap_or(u32::MAX));
                let message_bytes = SourceMessageBytes::Ops(lengths.collect());
                let tails: Vec<&[u8]> = ops.iter().map(|op| &op[..]).collect();
                return codec::encode(&message_bytes, &tails);
            }
            Self::State(state) => SourceMessageBytes::State(state),
            Self::LogTrimmed => SourceMessageBytes::Short,
            Self::OfferRows(vector, sums) => SourceMessageBytes::Offer(vector, sums),
            Self::Buckets(sums) => SourceMessageBytes::Buckets(sums),
            Self::Page(page) => SourceMessageBytes::Page(page),
            Self::Done(vector, heads) => SourceMessageBytes::Done(vector, heads),
            Self::Requests(requests) => SourceMessageBytes::Requests(requests),
            Self::Passed => SourceMessageBytes::Passed,
            Self::Part { left: remaining, bytes } => {
                return codec::encode(&SourceMessageBytes::Part(remaining), &[&bytes]);
            }
        };
        codec::encode(&message_bytes, &[])
    }

    /// Decodes a message.
    pub(super) fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let (message_bytes, mut tail) = codec::decode::<SourceMessageBytes>(SAID, bytes)?;
        let message = match message_bytes {
            SourceMessageBytes::Ops(lengths) => {
                let mut ops = Vec::with_capacity(lengths.len());
                for length in lengths {
                    let length = usize::try_from(length).unwrap_or(usize::MAX);
                    if length > tail.len() {
                        let found = tail.len();
                        return Err(CodecError::Length { what: SAID, expected: length, found });
                    }
                    ops.push(tail.split_to(length));
                }
                Self::Ops(ops)
            }
            SourceMessageBytes::State(state) => Self::State(state),
            SourceMessageBytes::Short => Self::LogTrimmed,
            SourceMessageBytes::Offer(vector, sums) => Self::OfferRows(vector, sums),
            SourceMessageBytes::Buckets(sums) => Self::Buckets(sums),
            SourceMessageBytes::Page(page) => Self::Page(page),
            SourceMessageBytes::Done(vector, heads) => Self::Done(vector, heads),
            SourceMessageBytes::Requests(requests) => Self::Requests(requests),
            SourceMessageBytes::Passed => Self::Passed,
            SourceMessageBytes::Part(remaining) => {
                let bytes = std::mem::take(&mut tail);
                Self::Part { left: remaining, bytes }
            }
        };
        codec::no_tail(SAID, &tail)?;
        Ok(message)
    }
}

fn plain<T: for<'a> Deserialize<'a>>(what: &'static str, bytes: &Bytes) -> Result<T, CodecError> {
    let (value, tail) = codec::decode(what, bytes)?;
    codec::no_tail(what, &tail)?;
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream::rpc_channels::CONVERGE_STREAM;

    fn vector() -> Vector {
        Vector([(Actor { node: 3, short_incarnation: 9, run: 1 }, 12)].into())
    }

    #[test]
    fn messages_round_trip() {
        let options = StreamOptions {
            all: true,
            pace: Some(5),
            window: 9,
            rank: 1,
            ..StreamOptions::default()
        };
        let subscribe = Subscribe { namespace: NamespaceId(4), vector: vector(), options };
        assert_eq!(
            CONVERGE_STREAM.decode_header(&CONVERGE_STREAM.encode_header(&subscribe)),
            Ok(subscribe)
        );
        let actor = Actor::default();
        let state = ReplicaDigest { vector: vector(), root: Some((3, 4)) };
        for asked in [
            SubscriberMessage::Credit { bytes: 7, reached: vec![(actor, 2)], pruned: vec![actor] },
            SubscriberMessage::State(state.clone()),
            SubscriberMessage::Rows,
            SubscriberMessage::Differ(vec![1, 63]),
            SubscriberMessage::RequestBuckets(BucketSet::default()),
        ] {
            assert_eq!(SubscriberMessage::decode(&asked.encode()), Ok(asked));
        }
        for message in [
            SourceMessage::Ops(vec![
                Bytes::from_static(b"one"),
                Bytes::new(),
                Bytes::from_static(b"3"),
            ]),
            SourceMessage::State(state),
            SourceMessage::LogTrimmed,
            SourceMessage::OfferRows(vector(), vec![1, u128::MAX]),
            SourceMessage::Buckets(vec![(7, 8)]),
            SourceMessage::Passed,
            SourceMessage::Part { left: 3, bytes: Bytes::from_static(b"of something") },
        ] {
            assert_eq!(SourceMessage::decode(&message.clone().encode()), Ok(message));
        }
    }

    #[test]
    fn operations_with_wrong_lengths_are_refused() {
        for length in [3, 5] {
            let bytes = codec::encode(&SourceMessageBytes::Ops(vec![length]), &[b"four"]);
            assert!(SourceMessage::decode(&bytes).is_err());
        }
        let many = codec::encode(&SourceMessageBytes::Ops(vec![u32::MAX; 9]), &[b"four"]);
        assert!(SourceMessage::decode(&many).is_err());
    }
}
