//! Keeps long commands out of memory while they wait for the state machine.
//!
//! Why it exists: openraft reads up to 2,048 committed entries ahead, whatever their size. A follower that
//! applies more slowly than it appends would hold gigabytes. So a long command waits as an empty one, and is
//! read again in its turn, as a rule from the log's cache.
//!
//! Relies on: a committed entry stays in the log until it is applied.

use std::io;

use bytes::Bytes;

use super::LogStore;
use crate::limits::APPLY_AHEAD_COMMAND_BYTES_MAX;
use crate::raft::types::{CommandBytes, Entry, EntryPayload};

fn command_length(entry: &Entry) -> Option<usize> {
    match &entry.payload {
        EntryPayload::Normal(command) => Some(command.0.len()),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// Empties the long commands among the entries of one read.
pub(super) fn without_long_commands(mut entries: Vec<Entry>) -> Vec<Entry> {
    if entries.iter().any(|entry| command_length(entry) > Some(APPLY_AHEAD_COMMAND_BYTES_MAX)) {
        for entry in &mut entries {
            if let EntryPayload::Normal(CommandBytes(command, _)) = &mut entry.payload {
                // A short one is copied, since it may share its buffer with a long one.
                let is_long = command.len() > APPLY_AHEAD_COMMAND_BYTES_MAX;
                *command = if is_long { Bytes::new() } else { Bytes::copy_from_slice(command) };
            }
        }
    }
    entries
}

/// Returns an entry with its command. Without a log, the entry was not read ahead.
///
/// # Errors
///
/// When the log cannot be read, or no longer has that entry.
pub(in crate::raft) fn with_command(log: Option<&LogStore>, entry: Entry) -> io::Result<Entry> {
    let (Some(log), Some(0)) = (log, command_length(&entry)) else { return Ok(entry) };
    let index = entry.log_id.index;
    let whole = log.read(index, index + 1, usize::MAX)?.pop();
    whole.filter(|whole| whole.log_id == entry.log_id).ok_or_else(|| log.cannot_read(index))
}

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt;
    use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};

    use super::*;
    use crate::raft::codec::log_id;
    use crate::testing::{test_env, test_node_on};
    use tetrarch_model::{GroupId, NodeId};
    use tetrarch_peer::MemoryNetwork;
    use tetrarch_storage::disk::SimDisk;

    #[tokio::test(start_paused = true)]
    async fn long_commands_are_read_in_their_turn() {
        let network = MemoryNetwork::new(1);
        let (config, _rpc_server) = test_node_on(SimDisk::new(), &network, NodeId(1), test_env());
        let mut log = LogStore::new(config.log.clone(), GroupId(4));
        let most = APPLY_AHEAD_COMMAND_BYTES_MAX;
        let entry = |(index, length)| Entry {
            log_id: log_id(1, 1, index),
            payload: EntryPayload::Normal(CommandBytes(vec![7; length].into(), None)),
        };
        let written: Vec<Entry> = (0..).zip([most, most + 1, 0, 5]).map(entry).collect();
        log.blocking_append(written.clone()).await.unwrap();

        let ahead: Vec<Entry> = log.entries_stream(0..4).await.try_collect().await.unwrap();
        assert!(ahead.iter().filter_map(command_length).eq([most, 0, 0, 5]));
        let whole = ahead.iter().map(|entry| with_command(Some(&log), entry.clone()).unwrap());
        assert!(whole.eq(written));

        log.truncate_after(Some(log_id(1, 1, 0))).await.unwrap();
        with_command(Some(&log), ahead[1].clone()).unwrap_err();
    }
}
