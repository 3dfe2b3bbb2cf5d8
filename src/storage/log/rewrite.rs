//! Reads the live records of an old segment, so that the writer can write them again.
//!
//! Why it exists: a rarely written group would keep old segments on disk for ever. Its few live
//! records are copied to the newest segment, and the old file returns to the pool.
//!
//! Promises: reading the files does not block readers of the log. Relies on: being called by the
//! writer, which alone changes the index.

use std::collections::VecDeque;

use parking_lot::Mutex;

use super::format::Record;
use super::index::{LiveItem, LogIndex};
use super::read::{self, EntryRun};
use crate::{GroupId, StorageError};

/// A record to rewrite, or entries that must be read first.
enum RewriteItem {
    Small(Record),
    Entries(GroupId, EntryRun),
}

/// Takes items from the front until they add up to `max` bytes, and skips those that are removed or
/// in another segment by now. Returns the records and their bytes.
pub(super) fn next(
    log_index: &Mutex<LogIndex>,
    seq: u64,
    items: &mut VecDeque<LiveItem>,
    max: usize,
) -> Result<(Vec<Record>, usize), StorageError> {
    let (parts, bytes) = plan(&log_index.lock(), seq, items, max);
    let mut records = Vec::with_capacity(parts.len());
    for part in parts {
        records.push(match part {
            RewriteItem::Small(record) => record,
            RewriteItem::Entries(group, run) => {
                let entries = read::read_run(&run.segment, run.first, &run.locations)?;
                assert_eq!(
                    entries.len(),
                    run.locations.len(),
                    "group {group}: a rewrite copies every live entry"
                );
                let entries = entries.into_iter().map(|entry| entry.bytes).collect();
                Record::Entries { group, first: run.first, entries }
            }
        });
    }
    Ok((records, bytes))
}

fn plan(
    log_index: &LogIndex,
    seq: u64,
    items: &mut VecDeque<LiveItem>,
    max: usize,
) -> (Vec<RewriteItem>, usize) {
    let mut parts = Vec::new();
    let mut bytes = 0;
    while bytes < max
        && let Some(item) = items.pop_front()
    {
        let LiveItem::Entry(id, index) = item else {
            if let Some(record) = small(log_index, item, seq) {
                bytes += record.encoded_len();
                parts.push(RewriteItem::Small(record));
            }
            continue;
        };
        let location = log_index.groups.get(&id).and_then(|group| group.location(index));
        let Some(location) = location.filter(|location| location.seq == seq) else { continue };
        let Some(segment) = log_index.segments.get(&seq) else { continue };
        bytes += location.len as usize + Record::ENTRY_OVERHEAD;
        match parts.last_mut() {
            Some(RewriteItem::Entries(group, run))
                if *group == id && run.joins(index, location) =>
            {
                run.locations.push(location);
            }
            _ => {
                bytes += Record::ENTRIES_HEAD;
                parts.push(RewriteItem::Entries(id, EntryRun::new(segment, index, location)));
            }
        }
    }
    (parts, bytes)
}

/// Returns the record of a vote, log id or note if it is still in that segment.
fn small(log_index: &LogIndex, item: LiveItem, seq: u64) -> Option<Record> {
    let group = |id: GroupId| log_index.groups.get(&id);
    match item {
        LiveItem::Entry(..) => None,
        LiveItem::Vote(id) => {
            let (vote, _) = group(id)?.vote.as_ref().filter(|stored| stored.1 == seq)?;
            Some(Record::Vote { group: id, vote: vote.clone() })
        }
        LiveItem::Committed(id) => {
            let (committed, _) = group(id)?.committed.as_ref().filter(|stored| stored.1 == seq)?;
            Some(Record::Committed { group: id, committed: committed.clone() })
        }
        LiveItem::Purged(id) => {
            let (log_id, _) = group(id)?.purged.as_ref().filter(|stored| stored.1 == seq)?;
            Some(Record::Purge { group: id, index: log_id.index, log_id: log_id.bytes.clone() })
        }
        LiveItem::Note(key) => {
            let (value, _) = log_index.notes.get(&key).filter(|stored| stored.1 == seq)?;
            Some(Record::Note { key, value: value.clone() })
        }
    }
}
