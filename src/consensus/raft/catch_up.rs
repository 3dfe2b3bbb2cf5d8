//! Decides what a follower that is behind is sent, and how fast.
//!
//! Promises: entries go to voters without a limit. Entries to learners and checkpoints count against the
//! copy limit, except for a checkpoint that a commit needs, and for the system group, without which a node
//! can do nothing. A copy may exceed the limit by what its group writes meanwhile, as every replica
//! receives that: so the limit decides how long a follower takes to catch up, and not whether it does.
//! Relies on: `copy_pace`, `followers`.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};

use super::network::{Network, NetworkFactory};
use super::types::{AppendError, AppendRequest, AppendResponse, Entry, EntryPayload, LogId};
use super::wire::conflict;
use crate::limits::APPEND_UNCHECKED_BYTES;
use tetrarch_model::{GroupId, NodeId};

/// Returns the bytes of the commands in these entries.
pub(super) fn command_bytes(entries: &[Entry]) -> usize {
    let bytes = |entry: &Entry| match &entry.payload {
        EntryPayload::Normal(command) => command.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    entries.iter().map(bytes).sum()
}

/// One stream of entries, or one checkpoint, to a follower.
struct Transfer {
    factory: NetworkFactory,
    follower: NodeId,
    /// The appended bytes of the group up to which this copy has used them.
    used: u64,
}

impl Transfer {
    fn new(factory: &NetworkFactory, follower: NodeId) -> Self {
        Self { factory: factory.clone(), follower, used: factory.followers.appended_bytes() }
    }

    /// Returns how many of these bytes exceed what the group has written since the copy began.
    fn excess(&mut self, bytes: usize) -> usize {
        let written = self.factory.followers.appended_bytes() - self.used;
        let free = bytes.min(usize::try_from(written).unwrap_or(usize::MAX));
        self.used += free as u64;
        if self.factory.group == GroupId::SYSTEM { 0 } else { bytes - free }
    }
}

/// Holds back the requests to a learner as the copy limit requires.
pub(super) fn paced_entries<S>(
    factory: &NetworkFactory,
    follower: NodeId,
    input: S,
) -> impl Stream<Item = AppendRequest> + Send + Unpin + use<S>
where
    S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
{
    if factory.followers.is_voter(follower) {
        return input.left_stream();
    }
    let next = |(mut copy, mut input): (Transfer, S)| async move {
        let request = input.next().await?;
        let excess = copy.excess(command_bytes(&request.entries));
        if excess > 0 {
            tokio::select! {
                biased;
                () = copy.factory.followers.promoted(copy.follower) => {}
                () = copy.factory.pace.wait_for_entries(excess) => {}
            }
        }
        Some((request, (copy, input)))
    };
    stream::unfold((Transfer::new(factory, follower), input), next).boxed().right_stream()
}

/// Holds back the chunks of a checkpoint as the copy limit requires.
pub(super) fn paced_chunks(
    factory: &NetworkFactory,
    follower: NodeId,
    chunks: BoxStream<'static, io::Result<Bytes>>,
) -> BoxStream<'static, io::Result<Bytes>> {
    let start = (Transfer::new(factory, follower), chunks);
    let paced = stream::unfold(start, |(mut copy, mut chunks)| async move {
        let chunk = chunks.next().await?;
        let excess = copy.excess(chunk.as_ref().map_or(0, Bytes::len));
        if excess > 0 && !copy.factory.followers.is_needed(copy.follower) {
            copy.factory.pace.wait(excess).await;
        }
        Some((chunk, (copy, chunks)))
    });
    paced.boxed()
}

/// Holds back the files of a checkpoint for a while. The follower decides by the manifest, so a refusal costs no more.
pub(super) fn pausing_after_manifest(
    chunks: BoxStream<'static, io::Result<Bytes>>,
    pause: Duration,
) -> BoxStream<'static, io::Result<Bytes>> {
    let paused = stream::unfold((chunks, 0_u64), move |(mut chunks, sent)| async move {
        if sent == 1 {
            tokio::time::sleep(pause).await;
        }
        let chunk = chunks.next().await?;
        Some((chunk, (chunks, sent + 1)))
    });
    paused.boxed()
}

/// Removes the entries that the follower has from the first request of a stream. Returns the result of the
/// request if that is known without sending it.
///
/// openraft searches for the end of a follower's log with full requests, and after a broken stream it
/// repeats all that was not acknowledged. Requests without entries find the same at the cost of round trips.
pub(super) async fn trim(network: &Network, request: &mut AppendRequest) -> Option<AppendResponse> {
    if command_bytes(&request.entries) <= APPEND_UNCHECKED_BYTES {
        return None;
    }
    let (prev, last) = (request.prev_log_id, request.entries.last().map(|entry| entry.log_id));
    let (has_prev, has_last) =
        tokio::join!(has(network, request, prev), has(network, request, last));
    if has_last? {
        return Some(Ok(last));
    }
    if !has_prev? {
        return prev.map(|prev| Err(conflict(prev)));
    }
    // The follower has the entries before `held`, and lacks the one at `lacked`.
    let (mut held, mut lacked) = (0, request.entries.len() - 1);
    while command_bytes(request.entries.get(held..lacked)?) > APPEND_UNCHECKED_BYTES {
        // A follower that is behind has none of them as a rule.
        let middle = if held == 0 { 0 } else { held.midpoint(lacked) };
        if has(network, request, Some(request.entries.get(middle)?.log_id)).await? {
            held = middle + 1;
        } else {
            lacked = middle;
        }
    }
    request.prev_log_id =
        request.entries.drain(..held).next_back().map(|entry| entry.log_id).or(prev);
    None
}

/// Returns whether the follower has an entry; `None` if it does not say.
async fn has(network: &Network, request: &AppendRequest, entry: Option<LogId>) -> Option<bool> {
    let (vote, leader_commit) = (request.vote, request.leader_commit);
    let empty = AppendRequest { vote, prev_log_id: entry, entries: Vec::new(), leader_commit };
    match network.append_once(empty).await {
        Ok(Ok(_)) => Some(true),
        Ok(Err(AppendError::Conflict { .. })) => Some(false),
        Ok(Err(AppendError::HigherVote(_))) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests;
