//! Reads the replicas of a stopped node, and makes them the only replicas of a new cluster.
//!
//! Promises: the state is that of the running state machine, since it is computed by the same code.
//! Entries behind the known committed one are applied too: they may have been acknowledged. Relies on:
//! `storage::log::OfflineLog`, which returns no entry behind damage.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openraft::EmptyNode;
use tokio::sync::watch;

use super::codec::{self, AppliedState, CodecError, EncodedMembership};
use super::state_machine::StateMachine;
use super::types::{Entry, EntryPayload, LeaderId, LogId, Membership, StoredMembership, Vote};
use super::wire;
use crate::limits::APPLY_READ_BYTES_MAX;
use crate::maintenance::lease_table::LeaseTable;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::{CollectBTree, Tasks};
use tetrarch_storage::log::{EncodedLogId, Log, OfflineLog};
use tetrarch_storage::{Applied, Effect, State, StorageError};

/// The position of an entry: a later one has a greater leader, or the same leader and a greater index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    /// The term of the leader that has written it.
    pub term: u64,
    /// That leader.
    pub leader: NodeId,
    /// Its index in the group's log.
    pub index: u64,
}

impl From<LogId> for EntryId {
    fn from(id: LogId) -> Self {
        let LeaderId { term, node_id } = id.leader_id;
        Self { term, leader: NodeId(node_id), index: id.index }
    }
}

impl EntryId {
    fn log_id(self) -> LogId {
        codec::log_id(self.term, self.leader.0, self.index)
    }
}

/// The last vote of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastVote {
    /// The term.
    pub term: u64,
    /// The node for which it voted, or which it followed.
    pub leader: NodeId,
    /// Whether that node is known to have become the leader.
    pub is_elected: bool,
}

/// A replica as its directory has it.
#[derive(Clone, Debug)]
pub struct OfflineReplica {
    /// The group.
    pub group: GroupId,
    /// The last entry in the checkpoint.
    pub checkpoint: Option<EntryId>,
    /// The last entry that can be applied; `None` if nothing is readable.
    pub last: Option<EntryId>,
    /// The last entry that is known to be committed. Later ones may be, too.
    pub committed: Option<EntryId>,
    /// The last vote.
    pub vote: Option<LastVote>,
    /// The voters: one set, or two during a change of the members.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The first entry that is missing, although the directory had it.
    pub missing_entry: Option<u64>,
}

/// Why a replica cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// A file cannot be read or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// Stored bytes cannot be decoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// An entry cannot be applied.
    #[error("an entry cannot be applied")]
    Apply(#[source] io::Error),
}

impl OfflineReplica {
    /// Reads what a directory knows of a group: `state` has its checkpoint, and no entry was applied
    /// since.
    ///
    /// # Errors
    ///
    /// See [`OfflineError`].
    pub fn read(log: &OfflineLog, state: &State, group: GroupId) -> Result<Self, OfflineError> {
        let logged = log.state(group.0);
        let applied = state.applied(group.0);
        let applied: Option<AppliedState> = applied
            .map(|applied| codec::decode("applied log id", &applied.metadata))
            .transpose()?;
        let checkpoint = applied.as_ref().and_then(|applied| applied.log_id);
        let mut last = checkpoint;
        let mut membership =
            applied.map(|applied| applied.membership.membership().clone()).unwrap_or_default();
        for_each_portion(log, group, next_index(checkpoint), |entries| {
            for entry in entries {
                last = Some(entry.log_id);
                if let EntryPayload::Membership(new) = entry.payload {
                    membership = new;
                }
            }
            Ok(())
        })?;
        let committed: Option<LogId> =
            logged.committed.map(|bytes| wire::decode("log id", &bytes)).transpose()?;
        let vote: Option<Vote> =
            logged.vote.map(|bytes| wire::decode("vote", &bytes)).transpose()?;
        let logged_to = logged.last_index.or(logged.purged.map(|purged| purged.index));
        let next = next_index(last);
        let voters = membership.get_joint_config().iter();
        Ok(Self {
            group,
            checkpoint: checkpoint.map(EntryId::from),
            last: last.map(EntryId::from),
            // The committed log id is stored apart from the entries, and may be ahead of them.
            committed: committed.min(last).max(checkpoint).map(EntryId::from),
            vote: vote.map(|vote| LastVote {
                term: vote.leader_id.term,
                leader: NodeId(vote.leader_id.node_id),
                is_elected: vote.committed,
            }),
            voters: voters
                .map(|set| set.iter().map(|node| NodeId(*node)).collect_btree())
                .collect(),
            missing_entry: logged_to.filter(|logged_to| *logged_to >= next).map(|_| next),
        })
    }
}

/// Applies all entries of the log that the rows of `state` lack.
///
/// # Errors
///
/// See [`OfflineError`].
pub fn apply_log(log: &OfflineLog, state: &State, group: GroupId) -> Result<(), OfflineError> {
    apply_log_to(log, state, group, u64::MAX, None)
}

/// Returns the command to apply in place of the one at a log index; `None` to apply nothing. The state
/// has all earlier entries.
pub type Rewrite<'a> = dyn FnMut(u64, Bytes) -> Result<Option<Bytes>, StorageError> + 'a;

/// Applies the entries up to the index `last` that the rows of `state` lack, each as `rewrite` returns
/// it.
///
/// # Errors
///
/// See [`OfflineError`].
pub fn apply_log_to(
    log: &OfflineLog,
    state: &State,
    group: GroupId,
    last: u64,
    mut rewrite: Option<&mut Rewrite<'_>>,
) -> Result<(), OfflineError> {
    let catalog = (group == GroupId::SYSTEM).then(|| Arc::new(watch::Sender::new(None)));
    let (tasks, leases) = (Tasks::default(), Arc::new(LeaseTable::default()));
    let machine = StateMachine::open(group, state.clone(), tasks, catalog, leases);
    let mut machine = machine.map_err(OfflineError::Apply)?;
    let mut apply = |entries: &[Entry]| {
        machine.apply_batch(entries, |_| false).map_err(OfflineError::Apply).map(drop)
    };
    let from = state.applied(group.0).map_or(0, |applied| applied.index + 1);
    for_each_portion(log, group, from, |mut entries| {
        entries.retain(|entry| entry.log_id.index <= last);
        let Some(rewrite) = &mut rewrite else {
            return entries.split_inclusive(super::batch_end::ends_batch).try_for_each(&mut apply);
        };
        for mut entry in entries {
            if let EntryPayload::Normal(payload) = &mut entry.payload {
                match rewrite(entry.log_id.index, payload.0.clone())? {
                    Some(command) => payload.0 = command,
                    None => entry.payload = EntryPayload::Blank,
                }
            }
            apply(&[entry])?;
        }
        Ok(())
    })
}

/// Returns the id of the entry at an index; `None` if the log does not have that entry.
pub fn entry_at(log: &OfflineLog, group: GroupId, index: u64) -> Option<EntryId> {
    let records = log.read(group.0, index..index + 1, 1).ok()?;
    Some(codec::decode_entry(&records.first()?.bytes).ok()?.log_id.into())
}

/// Returns the metadata for a checkpoint at an index whose header is lost. It has no members, and the
/// leader that the log knows at that index or before it.
pub fn metadata_at(log: &OfflineLog, group: GroupId, index: u64) -> Bytes {
    let purged = log.state(group.0).purged.filter(|purged| purged.index <= index);
    let purged = purged.and_then(|purged| wire::decode::<LogId>("log id", &purged.bytes).ok());
    let known = entry_at(log, group, index).or(purged.map(EntryId::from));
    let (term, leader) = known.map_or((0, 0), |entry| (entry.term, entry.leader.0));
    let nobody = EncodedMembership::new(StoredMembership::default());
    codec::encode_applied_state(Some(codec::log_id(term, leader, index)), &nobody, &[])
}

/// Sets the first entry of the only replica of a new cluster: `voter` alone is its member, and
/// `effects` change its rows.
///
/// # Errors
///
/// When the state cannot be written.
pub fn start_over(
    state: &State,
    group: GroupId,
    first: EntryId,
    effects: Vec<Effect>,
) -> Result<(), StorageError> {
    let voter = first.leader.0;
    let members = BTreeMap::from([(voter, EmptyNode {})]);
    let membership =
        Membership::new_with_defaults(vec![BTreeSet::from([voter])], members.into_keys());
    let log_id = Some(first.log_id());
    let membership = EncodedMembership::new(StoredMembership::new(log_id, membership));
    let metadata = codec::encode_applied_state(log_id, &membership, &[]);
    state.apply(group.0, |applying| {
        applying.put_effects(first.index, effects);
        applying.set_applied(Applied { index: first.index, metadata });
        Ok(())
    })
}

/// Gives a replica without a state an empty one at an index, with these voters and no leader.
///
/// # Errors
///
/// When the state cannot be written.
pub fn seed(
    state: &State,
    group: GroupId,
    index: u64,
    voters: &[NodeId],
) -> Result<(), StorageError> {
    let voters: BTreeSet<u64> = voters.iter().map(|node| node.0).collect_btree();
    let membership = Membership::new_with_defaults(vec![voters.clone()], voters);
    let log_id = Some(codec::log_id(0, 0, index));
    let membership = EncodedMembership::new(StoredMembership::new(log_id, membership));
    let metadata = codec::encode_applied_state(log_id, &membership, &[]);
    state.apply(group.0, |applying| {
        let applied = applying.applied().map(|applied| applied.index);
        assert_eq!(applied, None, "group {group}: only a replica without a state is seeded");
        applying.set_applied(Applied { index, metadata });
        Ok(())
    })
}

/// Begins a group's log behind the entry that [`start_over`] has set. Durable once the log is closed.
pub fn begin_log(log: &Log, group: GroupId, first: EntryId) {
    let log_id = first.log_id();
    let vote = Vote { leader_id: log_id.leader_id, committed: true };
    log.save_vote(group.0, wire::encode(&vote), Box::new(|_result| {}));
    let up_to = EncodedLogId { index: first.index, bytes: wire::encode(&log_id) };
    log.purge(group.0, up_to, Box::new(|_result| {}));
}

fn next_index(last: Option<LogId>) -> u64 {
    last.map_or(0, |last| last.index + 1)
}

/// Reads the entries from an index on, up to the first that is missing.
fn for_each_portion(
    log: &OfflineLog,
    group: GroupId,
    from: u64,
    mut f: impl FnMut(Vec<Entry>) -> Result<(), OfflineError>,
) -> Result<(), OfflineError> {
    let mut next = from;
    loop {
        let records = log.read(group.0, next..u64::MAX, APPLY_READ_BYTES_MAX)?;
        let Some(last) = records.last() else { return Ok(()) };
        next = last.index + 1;
        let entries = records.iter().map(|record| codec::decode_entry(&record.bytes));
        f(entries.collect::<Result<_, _>>()?)?;
    }
}
