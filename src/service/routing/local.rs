//! Executes a request on the local replica: the last step, whether the request came from a client
//! or from another node.
//!
//! Promises: a proposal runs to its end even when no caller waits for it any more, since a client
//! that disconnects must not leave a half-known write behind. A read is rejected when the group
//! does not own the slot or requires a newer catalog, so an old route can never read the wrong
//! group or a deleted namespace. Never forwards a request.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::forward::{
    ForwardError, GroupRequest, GroupResponse, LockWaitRequest, RowRead, StalenessBound, ceil_ms,
};
use super::peer_memory::PeerMemory;
use crate::Coordinator;
use crate::limits::{LOCK_WAIT_STEP, SESSION_WAIT_MAX, TTL_LOOKUPS_MAX};
use crate::local_groups::LocalRow;
use tetrarch_consensus::{CommandBytes, ProposeError, ReadError, Ticket};
use tetrarch_model::ttl_control_record::ttl_lease_of;
use tetrarch_model::{GroupId, LeaseId, LockRow, OWNED_KEY, Slot, lease_key, split_data_key};
use tetrarch_runtime::Instant;
use tetrarch_runtime::planted::{self, Bug};

/// The group, the epoch of the catalog that routed the request, and the deadline.
#[derive(Clone, Copy, Debug)]
pub struct LocalExecution<'a> {
    /// This node.
    pub coordinator: &'a Coordinator,
    /// The group.
    pub group: GroupId,
    /// The epoch of the catalog that has routed the request.
    pub epoch: u64,
    /// The deadline of the request.
    pub deadline: Instant,
    /// The ticket of the follower that has forwarded a proposal.
    pub ticket: Option<&'a Ticket>,
}

/// Executes the request on this node; `memory` is that of a forwarded one. Cancel-safe: a dropped proposal continues by itself.
pub(crate) async fn execute_local(
    execution: LocalExecution<'_>,
    request: &GroupRequest,
    memory: Option<&mut PeerMemory<'_>>,
) -> Result<GroupResponse, ForwardError> {
    match request {
        GroupRequest::Propose(command) => execution.propose(command, memory).await,
        GroupRequest::Read(row_read) => execution.read(row_read).await,
        GroupRequest::ReadIndex | GroupRequest::ReadIndexByVote(_) => {
            if let GroupRequest::ReadIndexByVote(vote) = request
                && let Some(index) =
                    execution.coordinator.groups.read_index_by_vote(execution.group, *vote)
            {
                return Ok(GroupResponse::ReadIndex { index });
            }
            let index =
                execution.coordinator.groups.read_index(execution.group, execution.deadline).await;
            Ok(GroupResponse::ReadIndex { index: index.map_err(read_rejection)? })
        }
        // Boxed, because they are rare, and would make the future of every request larger.
        GroupRequest::LockWait(wait) => execution.lock_wait(wait).boxed().await,
        GroupRequest::Settle(all) => execution.settle_in_order(all).boxed().await,
        GroupRequest::Lease(id) => execution.lease(*id).boxed().await,
        GroupRequest::Etcd(read) => execution.etcd_read(read).boxed().await,
        GroupRequest::Clock => {
            let coordinator = execution.coordinator;
            Ok(GroupResponse::Clock(coordinator.process_clock.now(&coordinator.env)))
        }
        GroupRequest::IsCoordinated(id) => {
            Ok(GroupResponse::IsCoordinated(execution.coordinator.transactions.is_running(*id)))
        }
    }
}

impl LocalExecution<'_> {
    async fn propose(
        &self,
        command: &Bytes,
        memory: Option<&mut PeerMemory<'_>>,
    ) -> Result<GroupResponse, ForwardError> {
        // When the client disconnects, this future is dropped and a submitted write is still executed.
        let (reply, index) = self.propose_behind_locks(command, memory).await?;
        Ok(GroupResponse::Applied { index, reply })
    }

    /// Proposes the request's command once. The follower that has forwarded it may answer with any reply but `Locked`.
    pub(crate) fn submit(
        &self,
        command: &Bytes,
    ) -> BoxFuture<'_, Result<(Bytes, u64), ProposeError>> {
        let command = CommandBytes(command.clone(), self.ticket.copied());
        self.coordinator.groups.propose(self.group, command, self.deadline)
    }

    pub(crate) async fn barrier(&self) -> Result<u64, ForwardError> {
        self.coordinator.groups.barrier(self.group, self.deadline).await.map_err(read_rejection)
    }

    async fn read(&self, row_read: &RowRead) -> Result<GroupResponse, ForwardError> {
        if row_read.min_index > 0 {
            self.wait_applied(row_read.min_index, SESSION_WAIT_MAX).await?;
        }
        let clock = &self.coordinator.env.clock;
        // The age is taken before the read, so the row is at least as new as the age says.
        let read_age = || (clock.now(), self.coordinator.groups.staleness(self.group));
        match row_read.staleness {
            StalenessBound::Linearizable => {
                self.barrier().await?;
                self.committed_row(row_read, None).await
            }
            StalenessBound::Stale => {
                let (started, age) = read_age();
                // The row may lack a transaction that has committed at any time.
                let is_locked = self.writer_of(&row_read.key)?.is_some();
                let response = self.stale_row(row_read, age.filter(|_| !is_locked))?;
                Ok(add_elapsed(response, clock.now().since(started)))
            }
            StalenessBound::BoundedStaleness(bound_ms) => {
                let (started, age) = read_age();
                let bound = Duration::from_millis(bound_ms);
                if age.is_some_and(|age| age <= bound) {
                    let response = self.committed_row(row_read, age).await?;
                    let response = add_elapsed(response, clock.now().since(started));
                    if matches!(response, GroupResponse::Read { age: Some(age), .. } if age <= bound)
                    {
                        return Ok(response);
                    }
                }
                if self.coordinator.groups.leader(self.group) != Some(self.coordinator.node) {
                    return Err(ForwardError::TooStale);
                }
                self.barrier().await?;
                self.committed_row(row_read, Some(Duration::ZERO)).await
            }
        }
    }

    /// Returns the row after the transaction that has locked it, which may have committed at its primary. A later
    /// intent is of a transaction that commits after this call began.
    pub(crate) async fn committed_row(
        &self,
        row_read: &RowRead,
        age: Option<Duration>,
    ) -> Result<GroupResponse, ForwardError> {
        let early = planted::active(Bug::LockCheckedAfterRead).then(|| self.row(row_read, age));
        if let Some(intent) = self.writer_of(&row_read.key)?
            && !planted::active(Bug::ReadIgnoresLock)
        {
            self.wait_for_intent(intent).boxed().await?;
        }
        early.unwrap_or_else(|| self.row(row_read, age))
    }

    /// Returns the row as the local replica has it.
    pub(crate) fn row(
        &self,
        row_read: &RowRead,
        age: Option<Duration>,
    ) -> Result<GroupResponse, ForwardError> {
        let (row, expires_in_ms) = self.row_with_ttl(&row_read.key)?;
        // Checked after the row was read: a group that has lost the slot since then has lost the
        // row with it.
        self.check_ownership(row_read.slot)?;
        Ok(GroupResponse::Read { index: row.index, row: row.value, age, expires_in_ms })
    }

    /// Returns a row, and its remaining time if it is of a key with a TTL.
    pub(crate) fn row_with_ttl(
        &self,
        row_key: &[u8],
    ) -> Result<(LocalRow, Option<u64>), ForwardError> {
        let groups = &self.coordinator.groups;
        let mut row = groups.get(self.group, row_key).map_err(read_rejection)?;
        for _ in 0..TTL_LOOKUPS_MAX {
            let lease = split_data_key(row_key).and(row.value.as_ref()).and_then(ttl_lease_of);
            let Some(id) = lease else { break };
            if let Some(remaining) = groups.lease_remaining(self.group, id) {
                return Ok((row, Some(ceil_ms(remaining))));
            }
            // A write since the read has ended the lease, so the newer row is taken.
            row = groups.get(self.group, row_key).map_err(read_rejection)?;
        }
        Ok((row, None))
    }

    /// Refuses a slot that the group does not own, and an old catalog. Returns the index of the replica.
    pub(crate) fn check_ownership(&self, slot: Slot) -> Result<u64, ForwardError> {
        if self.group == GroupId::SYSTEM || planted::active(Bug::OldEpochRoute) {
            return Ok(0);
        }
        let owned = self.coordinator.groups.get(self.group, OWNED_KEY).map_err(read_rejection)?;
        let ownership = self
            .coordinator
            .ownership
            .of(self.group, owned.value, |group| self.coordinator.groups.hosts(group))
            .map_err(|error| internal_error(&error))?;
        if self.epoch < ownership.epoch || !ownership.owns(slot) {
            return Err(ForwardError::NotOwner { epoch: ownership.epoch });
        }
        Ok(owned.index)
    }

    /// Waits until the local replica has applied an index, but no longer than `timeout`.
    pub(crate) async fn wait_applied(
        &self,
        index: u64,
        timeout: Duration,
    ) -> Result<(), ForwardError> {
        let until = self.deadline.min(self.coordinator.env.clock.now() + timeout);
        match self.coordinator.groups.wait_applied(self.group, index, until).await {
            Ok(()) => Ok(()),
            Err(ReadError::TimedOut) => Err(ForwardError::NotCaughtUp),
            Err(error) => Err(read_rejection(error)),
        }
    }

    async fn lock_wait(&self, wait: &LockWaitRequest) -> Result<GroupResponse, ForwardError> {
        self.wait_applied(wait.min_index, LOCK_WAIT_STEP).await?;
        let clock = &self.coordinator.env.clock;
        let until = self.deadline.min(clock.now() + LOCK_WAIT_STEP);
        let row_read = RowRead {
            slot: wait.slot,
            key: wait.key.clone(),
            staleness: StalenessBound::Stale,
            min_index: 0,
        };
        loop {
            let response = self.row(&row_read, None)?;
            let GroupResponse::Read { index, row, .. } = &response else {
                return Err(ForwardError::Internal {
                    reason: "a read returned a response of another kind".into(),
                });
            };
            let lock =
                row.as_ref().map(LockRow::decode).transpose().map_err(|e| internal_error(&e))?;
            if !is_waiting(lock.as_ref(), wait.token) || clock.now() >= until {
                return Ok(response);
            }
            match self.coordinator.groups.wait_applied(self.group, index + 1, until).await {
                // After the time limit the current state of the lock is returned.
                Ok(()) | Err(ReadError::TimedOut) => {}
                Err(error) => return Err(read_rejection(error)),
            }
        }
    }

    async fn lease(&self, id: LeaseId) -> Result<GroupResponse, ForwardError> {
        self.barrier().await?;
        let read =
            self.coordinator.groups.get(self.group, &lease_key(id)).map_err(read_rejection)?;
        self.check_ownership(id.slot())?;
        let remaining = self.coordinator.groups.lease_remaining(self.group, id);
        Ok(GroupResponse::Lease { index: read.index, row: read.value, remaining })
    }
}

/// Returns whether the entry is in the lock queue, but not at its head.
fn is_waiting(lock: Option<&LockRow>, token: u64) -> bool {
    lock.is_some_and(|lock| lock.queue.iter().skip(1).any(|waiter| waiter.token == token))
}

fn add_elapsed(response: GroupResponse, spent: Duration) -> GroupResponse {
    match response {
        GroupResponse::Read { index, row, age, expires_in_ms } => GroupResponse::Read {
            index,
            row,
            age: age.map(|age| age.saturating_add(spent)),
            expires_in_ms,
        },
        other => other,
    }
}

fn internal_error(error: &dyn std::fmt::Display) -> ForwardError {
    ForwardError::Internal { reason: error.to_string() }
}

pub(crate) fn propose_rejection(error: ProposeError) -> ForwardError {
    match error {
        ProposeError::NotHere => ForwardError::NotHere,
        ProposeError::NotLeader { leader } => ForwardError::NotLeader { leader },
        ProposeError::Overloaded | ProposeError::DiskFull => ForwardError::Overloaded,
        ProposeError::TooLarge { max, .. } => ForwardError::too_large(max),
        ProposeError::NotFinalized { .. } => ForwardError::Stopped { reason: error.to_string() },
        ProposeError::TimedOut => ForwardError::TimedOut,
        ProposeError::Unknown { reason } => ForwardError::Unknown { reason },
        ProposeError::Stopped { reason } => ForwardError::Stopped { reason },
    }
}

pub(crate) fn read_rejection(error: ReadError) -> ForwardError {
    match error {
        ReadError::NotHere => ForwardError::NotHere,
        ReadError::NotLeader { leader } => ForwardError::NotLeader { leader },
        ReadError::Overloaded => ForwardError::Overloaded,
        ReadError::TimedOut => ForwardError::TimedOut,
        ReadError::Stopped { reason } => ForwardError::Stopped { reason },
    }
}
