//! Answers the commands for which the disks of a group have no room.
//!
//! A transaction that only reads is usually an entry of the log. Here the leader executes it on its rows instead,
//! after a read barrier.
//!
//! Promises: such a transaction sees the rows of one applied index, and respects locks and ownership as an entry does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::forward::ForwardError;
use super::local::{LocalExecution, propose_rejection, read_rejection};
use crate::etcd::replica::ReplicaRows;
use crate::limits::{FULL_DISK_WAIT_MAX, UNLOGGED_READ_TRIES};
use tetrarch_consensus::ProposeError;
use tetrarch_model::etcd::{EtcdOp, Step};
use tetrarch_model::{Action, Command, GroupId, MetadataCache, OWNED_KEY, Reply, apply};
use tetrarch_runtime::Instant;

/// Until when the log entries of one request wait for each group with a full disk. If each waited until its own
/// deadline, the client would give up before it learns the reason.
#[derive(Debug, Default)]
pub struct FullDiskWaits(Mutex<BTreeMap<GroupId, Instant>>);

impl FullDiskWaits {
    /// Returns how long the request may still wait for a group that has refused an entry.
    pub(super) fn remaining(&self, group: GroupId, now: Instant, deadline: Instant) -> Duration {
        let wait = (deadline.since(now) / 2).min(FULL_DISK_WAIT_MAX);
        let until = *self.0.lock().entry(group).or_insert(now + wait);
        until.since(now)
    }

    /// Records that a group has taken an entry.
    pub(super) fn end(&self, group: GroupId) {
        self.0.lock().remove(&group);
    }
}

impl LocalExecution<'_> {
    /// Returns the rejection for a failed proposal, or the reply and its index if the command needs no entry.
    pub(crate) async fn answer_refused(
        &self,
        command: &Bytes,
        error: ProposeError,
    ) -> Result<(Bytes, u64), ForwardError> {
        if !matches!(error, ProposeError::DiskFull) {
            return Err(propose_rejection(error));
        }
        let Self { coordinator, group, .. } = *self;
        let leader = coordinator.groups.leader(group);
        if leader.is_some_and(|leader| leader != coordinator.node) {
            return Err(ForwardError::NotLeader { leader });
        }
        let Some(command) = Command::decode(command).ok().filter(only_reads) else {
            return Err(ForwardError::DiskFull);
        };
        self.barrier().await?;
        let groups = Arc::clone(&coordinator.groups);
        let execute = move || read(&ReplicaRows { groups: &*groups, group }, &command);
        coordinator.env.tasks.blocking(execute).await?.ok_or(ForwardError::DiskFull)
    }
}

/// Returns whether an operation of etcd's API is a transaction that cannot write.
pub fn is_etcd_read(op: &EtcdOp) -> bool {
    let reads = |step: &Step| matches!(step, Step::Range(_) | Step::Txn(_));
    matches!(op, EtcdOp::Txn(txn) if txn.all_steps().into_iter().all(reads))
}

fn only_reads(command: &Command) -> bool {
    let request = command.request().filter(|request| request.idempotency_key.is_none());
    request.is_some_and(|request| match &request.action {
        Action::Txn(..) => request.action.writes().next().is_none(),
        Action::Etcd(asked) => is_etcd_read(&asked.op),
        _ => false,
    })
}

/// Executes a command as if it were the next entry, and again if an entry was applied meanwhile; `None` if that
/// happened each time. Blocks.
fn read(rows: &ReplicaRows<'_>, command: &Command) -> Result<Option<(Bytes, u64)>, ForwardError> {
    let applied =
        || rows.groups.get(rows.group, OWNED_KEY).map(|row| row.index).map_err(read_rejection);
    for _ in 0..UNLOGGED_READ_TRIES {
        let index = applied()?;
        let outcome = apply(&mut MetadataCache::default(), rows, index + 1, command);
        if applied()? != index {
            continue;
        }
        let mut reply =
            outcome.map_err(|error| ForwardError::Stopped { reason: error.to_string() })?.reply;
        if let Reply::Txn(reply) = &mut reply
            && let Some((space, _)) = command.request().and_then(|request| request.action.txn())
        {
            // The next index, and in a spread namespace its revision, will belong to another command.
            reply.at = index;
            reply.revision -= u64::from(!space.ordered);
        }
        return Ok(Some((reply.encode(), index)));
    }
    Ok(None)
}
