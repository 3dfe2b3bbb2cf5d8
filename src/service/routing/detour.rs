//! Takes a call around a broken link, through a third node that reaches both of its ends.
//!
//! ```text
//!   node 3 --x--> node 1, which leads          node 3 ---> node 2 ---> node 1
//! ```
//!
//! The relay passes the bytes on unread, so this serves writes, reads, renewals, scans and etcd's API alike.
//! `shortcut` instead relays a write in order to answer it from the relay's own replica.
//!
//! Promises: the result means the same as that of a direct call: it is `NotSent` or `Refused` only if the target did
//! nothing. A relay makes one direct call, to the node that the sender has named. Relies on `consensus::fitness` to
//! name the relay, which is never a node of a release without this channel.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use tetrarch_model::codec::{self, CodecError};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{Channel, Encoding, PeerError, Rejected};

use super::leaders::RemoteAttempt;
use super::peer_memory::PeerMemory;
use crate::Coordinator;
use crate::rpc_channels::{DETOUR, FIRST_PAGES, FORWARD, FORWARD_BATCH, REPLICA_READ};

const WHAT: &str = "relayed call";

/// The calls that a node passes on.
const RELAYED: [Channel; 4] =
    [FORWARD.number(), FORWARD_BATCH.number(), REPLICA_READ.number(), FIRST_PAGES.number()];

/// The call that a relay makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Detour {
    to: NodeId,
    channel: u8,
    group: GroupId,
    is_repeatable: bool,
    timeout: Duration,
}

/// The reply of the target, or why its outcome is unknown.
pub(crate) type DetourReply = Result<Bytes, String>;

/// The call, followed by its request.
pub(crate) const REQUEST: Encoding<(Detour, Bytes)> =
    Encoding::new(|(detour, body)| codec::seal(detour, &[body]), |bytes| codec::open(WHAT, bytes));

/// The reason for an unknown outcome, or else the reply.
pub(crate) const REPLY: Encoding<DetourReply> = Encoding::new(
    |reply| codec::seal(&reply.as_ref().err(), &[reply.as_deref().unwrap_or_default()]),
    decode_reply,
);

fn decode_reply(bytes: &Bytes) -> Result<DetourReply, CodecError> {
    let (unknown, reply): (Option<String>, _) = codec::open(WHAT, bytes)?;
    Ok(unknown.map_or(Ok(reply), Err))
}

impl Detour {
    pub(super) const fn of(attempt: RemoteAttempt, channel: Channel) -> Self {
        let RemoteAttempt { node: to, group, is_repeatable, timeout, .. } = attempt;
        Self { to, channel: channel.0, group, is_repeatable, timeout }
    }

    /// Makes the call for another node. Cancel-safe.
    pub(super) async fn serve(self, node: &Coordinator, body: Bytes) -> Result<Bytes, Rejected> {
        let Self { to, channel, group, is_repeatable, timeout } = self;
        if !RELAYED.contains(&Channel(channel)) {
            return Err(Rejected::new(format!("channel {channel} is not relayed")));
        }
        // It must not wait for memory, which requests may hold that wait for this one.
        let mut memory = PeerMemory::new(&node.memory);
        let reserved = memory.reserve(body.len(), Duration::ZERO).await;
        reserved.map_err(|exhausted| Rejected::new(exhausted.to_string()))?;
        let leader = node.leaders.known(group);
        let attempt = RemoteAttempt { node: to, group, leader, is_repeatable, timeout };
        node.metrics.detours.inc();
        let reply = match node.leaders.call_directly(attempt, Channel(channel), body).await {
            Ok(reply) => Ok(reply),
            Err(PeerError::Unknown { reason }) => Err(reason),
            Err(error @ (PeerError::NotSent { .. } | PeerError::Refused { .. })) => {
                return Err(Rejected::new(format!("node {} as a relay: {error}", node.node)));
            }
        };
        Ok(memory.hold(DETOUR.encode_reply(&reply)))
    }
}
