//! Records, outside of a node, which entries its log has reported as durable.
//!
//! Why it exists: after a crash, a node must have everything that its log called durable before.
//! The log of a simulated node is written only when the simulation drives it, so directly after
//! that all its entries are durable, and are recorded here. If a batch waits for room, only those on the disk are.
//!
//! Relies on: entries with the same log id are the same (which `invariants::log_matching` checks),
//! so that only entries after the last known one are read again.

use std::collections::{BTreeMap, BTreeSet};

use tetrarch::consensus::raft::codec;
use tetrarch::consensus::raft::types::{LogId, Vote};
use tetrarch::consensus::raft::wire;
use tetrarch::runtime::limits::EVENTUAL_GROUP_BASE;
use tetrarch::storage::log::{Entry, GroupState, Log};
use xxhash_rust::xxh3::xxh3_64;

use super::voters::Voters;

/// An entry's log id and the hash of its bytes.
pub type Fingerprint = (LogId, u64);

/// All groups of a node.
#[derive(Clone, Debug, Default)]
pub struct Mirror {
    /// By group.
    pub groups: BTreeMap<u64, DurableLog>,
}

/// The log of one group.
#[derive(Clone, Debug, Default)]
pub struct DurableLog {
    /// The vote.
    pub vote: Option<Vote>,
    /// The last purged entry.
    pub purged: Option<LogId>,
    /// The entries.
    pub entries: BTreeMap<u64, Fingerprint>,
}

impl DurableLog {
    /// Returns whether there are no entries, and never were any.
    fn is_empty(&self) -> bool {
        self.purged.is_none() && self.entries.is_empty()
    }

    /// Returns whether the entry exists, or was purged after a checkpoint.
    pub fn has(&self, id: LogId) -> bool {
        self.purged.is_some_and(|purged| purged.index >= id.index)
            || self.entries.get(&id.index).is_some_and(|(own, _)| *own == id)
    }

    /// Returns the same for an index.
    pub fn has_index(&self, index: u64) -> bool {
        self.purged.is_some_and(|purged| purged.index >= index) || self.entries.contains_key(&index)
    }
}

/// Returns log id and hash of an entry.
pub fn fingerprint(entry: &Entry) -> Fingerprint {
    let id = codec::decode_entry_log_id(&entry.bytes).expect("the log holds what it was given");
    (id, xxh3_64(&entry.bytes))
}

/// Returns the entries of a group from an index on.
pub fn entries_from(log: &Log, group: u64, from: u64) -> Vec<(u64, Fingerprint)> {
    read_from(log, group, from).iter().map(|entry| (entry.index, fingerprint(entry))).collect()
}

fn read_from(log: &Log, group: u64, from: u64) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut next = from;
    loop {
        // If a file cannot be read, the node itself will stop.
        let Ok(more) = log.read(group, next, u64::MAX, usize::MAX) else { return entries };
        let Some(last) = more.last() else { return entries };
        next = last.index + 1;
        entries.extend(more);
    }
}

impl DurableLog {
    /// Updates the record of one group, and that of its voters.
    fn refresh(&mut self, log: &Log, group: u64, state: GroupState, voters: &mut Voters) {
        self.vote = state.vote.map(|bytes| wire::decode("vote", &bytes).expect("a vote is a vote"));
        self.purged =
            state.purged.map(|m| wire::decode("mark", &m.bytes).expect("a mark is a log id"));
        let (Some(first), Some(last)) = (state.first_index, state.last_index) else {
            self.entries.clear();
            return;
        };
        self.entries = self.entries.split_off(&first);
        self.entries.split_off(&(last + 1));
        // From the newest entry backwards, until one has not changed.
        let mut from = last.max(first);
        while from > first && !self.knows(log, group, from) {
            from = from.saturating_sub(8).max(first);
        }
        let entries = match log.is_waiting() {
            true => log.read_durable(group, from..last + 1, usize::MAX).unwrap_or_default(),
            false => read_from(log, group, from),
        };
        for entry in entries {
            voters.note(group, &entry);
            self.entries.insert(entry.index, fingerprint(&entry));
        }
    }

    fn knows(&self, log: &Log, group: u64, index: u64) -> bool {
        let read = match log.is_waiting() {
            true => log.read_durable(group, index..index + 1, usize::MAX),
            false => log.read(group, index, index + 1, usize::MAX),
        };
        let now = read.unwrap_or_default().first().map(fingerprint);
        now.is_some() && self.entries.get(&index).copied() == now
    }
}

impl Mirror {
    /// Updates the record, and that of the voters, directly after the log was driven. Returns the
    /// groups of which everything but the vote was deleted.
    pub fn refresh(&mut self, log: &Log, voters: &mut Voters) -> Vec<u64> {
        let held = self.groups.iter().filter(|(_, kept)| !kept.is_empty());
        let held: Vec<u64> = held.map(|(group, _)| *group).collect();
        let mut present = log.durable_states();
        // Eventual namespaces have logs of another form.
        present.split_off(&EVENTUAL_GROUP_BASE);
        self.groups.retain(|group, _| present.contains_key(group));
        for (group, state) in present {
            self.groups.entry(group).or_default().refresh(log, group, state, voters);
        }
        let is_deleted = |group: &u64| self.groups.get(group).is_none_or(DurableLog::is_empty);
        held.into_iter().filter(is_deleted).collect()
    }

    /// Checks that a log that was just opened has all recorded entries. After a write that was
    /// interrupted, which may have removed entries, only committed ones are required; those of a
    /// group in `removable` may all have been removed.
    ///
    /// # Errors
    ///
    /// A description of the missing entries.
    pub fn is_kept_by(
        &self,
        log: &Log,
        was_cut: bool,
        committed: &BTreeMap<u64, u64>,
        removable: &BTreeSet<u64>,
    ) -> Result<(), String> {
        for (group, before) in &self.groups {
            let mut found = DurableLog::default();
            found.refresh(log, *group, log.state(*group), &mut Voters::default());
            if found.vote.is_none() && before.vote.is_some() || found.vote < before.vote {
                let (was, is) = (before.vote, found.vote);
                return Err(format!("group {group}: the vote was {was:?} and is {is:?}"));
            }
            if found.is_empty() && was_cut && removable.contains(group) {
                continue;
            }
            let committed = committed.get(group).copied().unwrap_or(0);
            for (index, (id, hash)) in &before.entries {
                let is_behind = found.purged.is_some_and(|purged| purged.index >= *index);
                if is_behind || was_cut && *index > committed {
                    continue;
                }
                if found.entries.get(index) != Some(&(*id, *hash)) {
                    let is = found.entries.get(index).map(|(id, _)| id);
                    return Err(format!("group {group}: entry {index} was {id} and is {is:?}"));
                }
            }
        }
        Ok(())
    }
}
