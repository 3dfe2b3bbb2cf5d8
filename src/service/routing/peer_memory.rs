//! The memory that work for other nodes needs, from their request until its response is sent.
//!
//! Promises: a write is refused for lack of memory only before it is proposed. Small requests and
//! responses need no reservation.

use std::time::Duration;

use bytes::Bytes;

use tetrarch_consensus::raft::request_counters::writes_of;
use tetrarch_model::Command;

use super::forward::{GroupRequest, GroupResponse};
use crate::limits::{MEMORY_PEER_WAIT_MAX, MEMORY_UNRESERVED_BYTES, SCAN_PAGE_BYTES_MAX};
use crate::memory::{MemoryBudget, MemoryExhausted, Purpose, Reservation, command_result_bytes};
use crate::replica_read::ReplicaQuery;

/// The memory of one call of another node.
#[derive(Debug)]
pub(crate) struct PeerMemory<'a> {
    budget: &'a MemoryBudget,
    reservation: Option<Reservation>,
}

impl<'a> PeerMemory<'a> {
    pub(crate) const fn new(budget: &'a MemoryBudget) -> Self {
        Self { budget, reservation: None }
    }

    /// Replaces the reservation by one of this many bytes; waits for at most half of `remaining`.
    pub(crate) async fn reserve(
        &mut self,
        bytes: usize,
        remaining: Duration,
    ) -> Result<(), MemoryExhausted> {
        self.reservation = None;
        if bytes > MEMORY_UNRESERVED_BYTES {
            let wait = MEMORY_PEER_WAIT_MAX.min(remaining / 2);
            self.reservation = Some(self.budget.reserve_for(Purpose::Peer, bytes, wait).await?);
        }
        Ok(())
    }

    /// Reserves the memory of a relayed write, without waiting. The relay then waits for the leader's budget, so it
    /// counts as a client's request, and never holds what work for a leader needs. Its own clients have precedence.
    pub(super) fn reserve_as_relay(&mut self, bytes: usize) -> Result<(), MemoryExhausted> {
        if self.budget.is_crowded_by(&[Purpose::SmallResult, Purpose::LargeResult]) {
            return Err(MemoryExhausted { bytes, limit: self.budget.limit() });
        }
        self.reservation = Some(self.budget.try_reserve(bytes)?);
        Ok(())
    }

    /// Keeps at most so many bytes reserved; returns how many were.
    pub(crate) fn shrink_to(&mut self, bytes: usize) -> usize {
        let Some(reserved) = &mut self.reservation else { return 0 };
        let before = reserved.bytes();
        reserved.shrink_to(bytes);
        before
    }

    /// Reserves the row of a read without waiting. Returns its length if there is no room for it.
    pub(super) fn lacks_capacity_for(&mut self, response: &GroupResponse) -> Option<usize> {
        let bytes = match response {
            GroupResponse::Read { row: Some(row), .. } => row.len(),
            GroupResponse::Etcd(answer) => answer.first_value_bytes(),
            _ => 0,
        };
        if bytes <= MEMORY_UNRESERVED_BYTES {
            return None;
        }
        let budget = self.budget;
        let reserved = self.reservation.get_or_insert_with(|| budget.charge_for(Purpose::Peer, 0));
        (!reserved.try_grow_to(bytes)).then_some(bytes)
    }

    /// Returns a response that keeps its memory reserved until it is sent.
    pub(crate) fn hold(self, response: Bytes) -> Bytes {
        if response.len() <= MEMORY_UNRESERVED_BYTES {
            return response;
        }
        let mut reserved =
            self.reservation.unwrap_or_else(|| self.budget.charge_for(Purpose::Peer, 0));
        reserved.resize(response.len());
        reserved.attach(response)
    }
}

/// What a forwarded request needs of the node that executes it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RequestSize {
    /// The bytes of a write and of its longest reply, or of a page of a partition; 0 for other requests.
    pub(super) bytes: usize,
    /// As how many small writes it counts in the load of its group.
    pub(super) load: u64,
}

impl RequestSize {
    /// Returns the size of a command whose encoding has this length.
    pub(super) fn of(command: &Command, bytes: usize) -> Self {
        Self { bytes: bytes + command_result_bytes(command), load: writes_of(command, bytes) }
    }
}

/// Returns the size of a request.
pub(super) fn request_size(request: &GroupRequest) -> RequestSize {
    let only = |bytes| RequestSize { bytes, load: 0 };
    match request {
        GroupRequest::Etcd(read) if !read.query.is_short() => only(SCAN_PAGE_BYTES_MAX),
        GroupRequest::Propose(bytes) => {
            Command::decode(bytes).map_or(only(bytes.len()), |it| RequestSize::of(&it, bytes.len()))
        }
        _ => only(0),
    }
}

/// Returns the most bytes of the rows that a query reads. A query for changes counts as nothing: it
/// waits most of the time, and the changes are in memory already.
pub(super) fn query_bytes(query: &ReplicaQuery) -> usize {
    match query {
        ReplicaQuery::Page(page) | ReplicaQuery::PageWithFinishes(page, _) => page.read_bytes_max(),
        ReplicaQuery::Count(_) | ReplicaQuery::CountWithFinishes(..) => SCAN_PAGE_BYTES_MAX,
        ReplicaQuery::KeyChanges { .. } => crate::history::limits::HISTORY_RESPONSE_BYTES,
        _ => 0,
    }
}
