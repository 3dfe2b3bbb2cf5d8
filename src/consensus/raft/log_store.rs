//! openraft's log storage over the node's one shared log.
//!
//! Promises: an entry is readable when `append` returns, unless the log is poisoned. It is reported as
//! flushed only when it is durable, strictly in the order of the log; votes use the same queue. The
//! committed log id is written without a sync of its own and may be behind after a power failure, which is
//! why a restarted leader must be elected again (`enable_leader_restore` is off).
//! Relies on: `storage::log`, whose writer completes in queue order and poisons itself on failure.

mod invariants;
pub(super) mod read_ahead;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{Stream, stream};
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::{LogState, OptionalSend};
use tokio::sync::oneshot;

use super::catch_up::command_bytes;
use super::types::{Entry, LogId, TypeConfig, Vote};
use super::{codec, wire};
use crate::follower_commit::leader::FlushNotices;
use crate::limits;
use crate::reads::vote_tracker::VoteTracker;
use tetrarch_model::GroupId;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_storage::log::{EncodedLogId, Entry as Record, FlushCallback, Log};
use tetrarch_storage::{State, StorageError};

/// The log of one group.
#[derive(Clone, Debug)]
pub struct LogStore {
    log: Log,
    group: GroupId,
    vote_tracker: VoteTracker,
    /// The bytes of the commands that were appended since the start.
    pub(super) appended: Arc<AtomicU64>,
    /// Set when the replica starts.
    pub(super) flush_notices: Option<FlushNotices>,
    /// The state against which truncations and purges are checked. Set when the replica starts.
    pub(super) state: Option<State>,
    /// The last commit index that was saved since the start.
    committed_index: u64,
}

impl LogStore {
    /// Returns the log of `group` inside the node's log.
    pub fn new(log: Log, group: GroupId) -> Self {
        if planted::active(Bug::TruncateCommitted)
            && group != GroupId::SYSTEM
            && let Some(last) = log.state(group.0).last_index
        {
            log.truncate_after(group.0, Some(last.saturating_sub(4)));
        }
        Self {
            log,
            group,
            vote_tracker: VoteTracker::default(),
            appended: Arc::default(),
            flush_notices: None,
            state: None,
            committed_index: 0,
        }
    }

    /// The newest vote of the replica.
    pub(crate) fn vote_tracker(&self) -> VoteTracker {
        self.vote_tracker.clone()
    }

    async fn flush(&self) -> Result<(), io::Error> {
        let (done, flushed) = completion();
        self.log.flush(done);
        durable(flushed).await
    }

    fn last_log_id(&self) -> Result<Option<LogId>, io::Error> {
        let state = self.log.state(self.group.0);
        let Some(last) = state.last_index else {
            return state.purged.map(|purged| decode_log_id(&purged.bytes)).transpose();
        };
        let entries = self.log.read(self.group.0, last, last + 1, usize::MAX)?;
        let entry = entries.first().ok_or_else(|| missing(self.group, last))?;
        codec::decode_entry_log_id(&entry.bytes).map(Some).map_err(invalid)
    }

    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Entry>, io::Error> {
        let records = self.log.read(self.group.0, from, to, bytes_max)?;
        let mut entries = Vec::with_capacity(records.len());
        for record in records {
            entries.push(codec::decode_entry(&record.bytes).map_err(invalid)?);
        }
        Ok(entries)
    }

    /// Returns why an entry that Raft has appended is not in the log. A poisoned log drops new entries, and
    /// Raft may read one that other nodes have committed before it handles the failure of the append.
    fn cannot_read(&self, index: u64) -> io::Error {
        match self.log.poisoned() {
            Some(reason) => io::Error::other(format!("the log is poisoned: {reason}")),
            None => missing(self.group, index),
        }
    }

    fn bounds(&self, range: &impl RangeBounds<u64>) -> (u64, u64) {
        let from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => self.log.state(self.group.0).first_index.unwrap_or(0),
        };
        let to = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => self.log.state(self.group.0).last_index.map_or(0, |last| last + 1),
        };
        (from, to)
    }
}

type Durable = Result<(), Arc<StorageError>>;

fn completion() -> (FlushCallback, oneshot::Receiver<Durable>) {
    let (done, flushed) = oneshot::channel();
    // The receiver is dropped only when the group stops; no task waits for the flush then.
    (Box::new(move |result| drop(done.send(result))), flushed)
}

async fn durable(flushed: oneshot::Receiver<Durable>) -> Result<(), io::Error> {
    match flushed.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(from_shared(&error)),
        Err(_closed) => Err(io::Error::other("the log writer has stopped")),
    }
}

fn decode_log_id(bytes: &[u8]) -> Result<LogId, io::Error> {
    wire::decode("log id", bytes).map_err(invalid)
}

fn invalid(error: codec::CodecError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn missing(group: GroupId, index: u64) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("group {group}: entry {index} is missing in the log"),
    )
}

fn from_shared(error: &Arc<StorageError>) -> io::Error {
    io::Error::other(Arc::clone(error))
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = self.bounds(&range);
        let store = self.clone();
        // Only the state machine reads this way. In parts, since the range can exceed the memory.
        let chunks = stream::unfold(Some(from), move |next| {
            let chunk = next.filter(|from| *from < to).map(|from| {
                match store.read(from, to, limits::APPLY_READ_BYTES_MAX) {
                    Ok(entries) if entries.is_empty() => (vec![Err(store.cannot_read(from))], None),
                    Ok(entries) => {
                        let next = from + entries.len() as u64;
                        let entries = read_ahead::without_long_commands(entries);
                        (entries.into_iter().map(Ok).collect(), Some(next))
                    }
                    Err(error) => (vec![Err(error)], None),
                }
            });
            std::future::ready(chunk)
        });
        Box::pin(futures_util::StreamExt::flat_map(chunks, stream::iter))
    }

    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (mut from, to) = self.bounds(&range);
        let mut all = Vec::new();
        while from < to {
            let entries = self.read(from, to, usize::MAX)?;
            if entries.is_empty() {
                break;
            }
            from += entries.len() as u64;
            all.extend(entries);
        }
        Ok(all)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let entries = self.read(start, end, limits::APPEND_BYTES_MAX)?;
        // A purge may have happened in between: entries that begin at a later index must not be
        // returned as the requested ones.
        let starts_there = entries.first().is_some_and(|entry| entry.log_id.index == start);
        Ok(if starts_there { entries } else { Vec::new() })
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let vote = self.log.state(self.group.0).vote.filter(|_| !planted::active(Bug::ForgetVote));
        let vote: Option<Vote> =
            vote.map(|bytes| wire::decode("vote", &bytes).map_err(invalid)).transpose()?;
        if let Some(vote) = &vote {
            self.vote_tracker.record_vote(vote.leader_id);
        }
        Ok(vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let purged = self.log.state(self.group.0).purged;
        let last_purged_log_id = purged.map(|purged| decode_log_id(&purged.bytes)).transpose()?;
        let start = last_purged_log_id.map_or(0, |id| id.index + 1);
        if let Some(first) = self.log.state(self.group.0).first_index
            && first != start
        {
            return Err(missing(self.group, start));
        }
        Ok(LogState { last_purged_log_id, last_log_id: self.last_log_id()? })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.check_vote(vote);
        // Recorded first: no node may learn of this vote while this node still confirms the leader
        // of the previous one.
        self.vote_tracker.record_vote(vote.leader_id);
        let (done, flushed) = completion();
        self.log.save_vote(self.group.0, wire::encode(vote), done);
        durable(flushed).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.check_commit(committed);
            self.log.save_committed(self.group.0, wire::encode(&committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let state = self.log.state(self.group.0);
        let committed = state.committed.map(|bytes| decode_log_id(&bytes)).transpose()?;
        // The committed log id is stored separately from the entries; it must never exceed the end
        // of the log.
        Ok(committed.min(self.last_log_id()?))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.appended.fetch_add(command_bytes(&entries) as u64, Ordering::Relaxed);
        let encoded = entries.iter().zip(codec::encode_entries(&entries));
        let records =
            encoded.map(|(entry, bytes)| Record { index: entry.log_id.index, bytes }).collect();
        let vote = self.vote_tracker.latest_vote();
        let notify = self.flush_notices.as_ref().and_then(|it| it.on_append(vote, &entries));
        let done = Box::new(move |result: Result<(), Arc<StorageError>>| {
            if let (Ok(()), Some(notify)) = (&result, notify) {
                notify();
            }
            callback.io_completed(result.map_err(|error| from_shared(&error)));
        });
        self.log.append(self.group.0, records, done);
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.check_truncation(last_log_id);
        self.log.truncate_after(self.group.0, last_log_id.map(|id| id.index));
        // Awaited: an installed checkpoint, or applied entries, may become durable before the log's
        // next batch. A log that still ended in the old term would then contradict them.
        self.flush().await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.check_purge(log_id);
        let up_to = EncodedLogId { index: log_id.index, bytes: wire::encode(&log_id) };
        // Not awaited: if a crash undoes the purge, the entries that reappear are covered by a
        // durable checkpoint and are harmless.
        self.log.purge(self.group.0, up_to, Box::new(|_result| {}));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;
    use crate::testing::{test_env, test_node_on};
    use tetrarch_model::NodeId;
    use tetrarch_peer::MemoryNetwork;
    use tetrarch_storage::disk::SimDisk;

    #[tokio::test(start_paused = true)]
    async fn entry_that_a_poisoned_log_dropped_is_not_reported_as_missing() {
        let (disk, network) = (SimDisk::new(), MemoryNetwork::new(1));
        let (config, _rpc_server) = test_node_on(disk.clone(), &network, NodeId(1), test_env());
        let mut store = LogStore::new(config.log.clone(), GroupId(4));
        let error_of = async |store: &mut LogStore| {
            let entries: Vec<_> = store.entries_stream(0..1).await.collect().await;
            entries[0].as_ref().unwrap_err().to_string()
        };
        assert!(error_of(&mut store).await.contains("entry 0 is missing in the log"));

        disk.fail_sync(disk.syncs() + 1);
        for group in [5, 4] {
            let (done, flushed) = completion();
            config.log.append(group, vec![Record { index: 0, bytes: "entry".into() }], done);
            assert!(durable(flushed).await.is_err());
        }
        let error = error_of(&mut store).await;
        assert!(error.starts_with("the log is poisoned: cannot sync"), "{error}");
    }
}
