//! Encodes recorded changes as rows: for history files, for the end of a whole checkpoint, and for the
//! file of a clean stop.
//!
//! ```text
//! floor   key: prefix | 0x80                            value: floor u64
//! change  key: prefix | 0x81 | index u64 | number u32   value: note u8 | flags u8 (1: before, 2: after) | key length u32 | before length u32 | key | before | after
//! ```
//!
//! Integers are big-endian. The prefix is empty in a checkpoint. A clean stop writes
//! `state.history` before its marker. That file has the format of a checkpoint without rows. Its
//! prefix is 0x80 and the group id, and it has only the changes that are not in the group's
//! checkpoint.
//!
//! Promises: the history that is read has all recorded changes after its floor. After an unclean
//! stop it is that of the checkpoint, and applying the log again adds the rest.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::group::Layers;
use super::history::{Change, Chunk, History};
use crate::checkpoint::{Applied, HISTORY, Table, Writer};
use crate::{Disk, GroupId, StorageError};

const FILE: &str = "state.history";
const TEMPORARY: &str = "state.history.tmp";
const CHANGE: u8 = HISTORY + 1;
const BEFORE: u8 = 1;
const AFTER: u8 = 2;

/// An immutable copy of a history, by reference.
#[derive(Debug)]
pub(super) struct FrozenHistory {
    pub(super) floor: u64,
    pub(super) chunks: Vec<Arc<Chunk>>,
}

impl FrozenHistory {
    pub(super) fn of(history: &mut History) -> Self {
        Self { floor: history.floor(), chunks: history.freeze() }
    }

    /// Writes the changes after the index `after` and up to `up_to`.
    pub(super) fn write(
        &self,
        writer: &mut Writer,
        prefix: &[u8],
        after: u64,
        up_to: u64,
    ) -> Result<(), StorageError> {
        let mut key = BytesMut::new();
        let mut value = BytesMut::new();
        key.put_slice(prefix);
        key.put_u8(HISTORY);
        writer.push_history(&key, &self.floor.to_be_bytes())?;
        let after = after.max(self.floor);
        let changes = self.chunks.iter().flat_map(|chunk| chunk.since(after));
        for change in changes.take_while(|change| change.index <= up_to) {
            key.truncate(prefix.len());
            key.put_slice(&change_key(change.index, change.seq));
            encode(change, &mut value);
            writer.push_history(&key, &value)?;
        }
        Ok(())
    }
}

/// Returns the key of a change's row, without a prefix.
pub(super) fn change_key(index: u64, seq: u32) -> [u8; 13] {
    let mut key = [CHANGE; 13];
    let [_, rest @ ..] = &mut key;
    let mut rest = &mut rest[..];
    rest.put_u64(index);
    rest.put_u32(seq);
    key
}

/// Returns the changes in a block of a history file.
pub(super) fn changes_of(table: &Table, number: usize) -> Result<Vec<Change>, StorageError> {
    let change = |(key, value): (Bytes, Bytes)| match decode(&key, value) {
        Some(HistoryRow::Change(change)) => Ok(change),
        _ => Err(table.corrupt(number, "a row of the history is not valid")),
    };
    table.block(number)?.into_iter().map(change).collect()
}

/// Encodes the value of a change's row.
pub(super) fn encode(change: &Change, out: &mut BytesMut) {
    let length = |len: usize| u32::try_from(len).expect("keys and values are far below 4 GiB");
    let (before, after) = (change.before.as_deref(), change.after.as_deref());
    let flag = |part: Option<&[u8]>, flag| if part.is_some() { flag } else { 0 };
    out.clear();
    out.put_u8(change.change_kind);
    out.put_u8(flag(before, BEFORE) | flag(after, AFTER));
    out.put_u32(length(change.key.len()));
    out.put_u32(length(before.map_or(0, <[u8]>::len)));
    out.put_slice(&change.key);
    out.put_slice(before.unwrap_or_default());
    out.put_slice(after.unwrap_or_default());
}

/// A decoded row of a history.
enum HistoryRow {
    Floor(u64),
    Change(Change),
}

/// Decodes a row whose key has no prefix any more; returns `None` if it is not valid.
fn decode(mut key: &[u8], mut value: Bytes) -> Option<HistoryRow> {
    match key.try_get_u8().ok()? {
        HISTORY => Some(HistoryRow::Floor(value.try_get_u64().ok()?)),
        CHANGE => {
            let (index, seq) = (key.try_get_u64().ok()?, key.try_get_u32().ok()?);
            let (change_kind, flags) = (value.try_get_u8().ok()?, value.try_get_u8().ok()?);
            let mut length = || usize::try_from(value.try_get_u32().ok()?).ok();
            let (key_len, before_len) = (length()?, length()?);
            if value.len() < key_len.checked_add(before_len)? {
                return None;
            }
            let (key, before) = (value.split_to(key_len), value.split_to(before_len));
            let part = |bytes, flag| (flags & flag != 0).then_some(bytes);
            let (before, after) = (part(before, BEFORE), part(value, AFTER));
            Some(HistoryRow::Change(Change { index, seq, key, before, after, change_kind }))
        }
        _ => None,
    }
}

/// Reads the history of a checkpoint; drops the oldest changes if it has more than `bytes_max`.
pub(super) fn of_checkpoint(table: &Table, bytes_max: usize) -> Result<History, StorageError> {
    let applied = table.applied().index;
    // A file without a row for the floor has no history.
    let mut history = History::starting_at(applied);
    for number in table.history_blocks() {
        for (key, value) in table.block(number)? {
            let wrong = || table.corrupt(number, "a row of the history is not valid");
            match decode(&key, value).ok_or_else(wrong)? {
                HistoryRow::Floor(floor) => history = History::starting_at(floor.min(applied)),
                HistoryRow::Change(change) => history.push(change),
            }
        }
        while history.bytes() > bytes_max && history.forget_oldest().is_some() {}
    }
    Ok(history)
}

/// Writes the changes that are not in the groups' checkpoints; they are durable when it returns.
/// Each group comes with the applied index of its checkpoint and its own applied index.
pub(super) fn write_stop(
    disk: &dyn Disk,
    groups: &[(GroupId, FrozenHistory, (u64, u64))],
) -> Result<(), StorageError> {
    let none = Applied { index: 0, metadata: Bytes::new() };
    let mut writer = Writer::create(disk, TEMPORARY.into(), 0, none)?;
    // Groups are in the order of their ids, so keys ascend.
    for (group, history, (after, up_to)) in groups {
        history.write(&mut writer, &prefix(*group), *after, *up_to)?;
    }
    writer.finish()?;
    let io = |e| StorageError::io("write history file", FILE, e);
    disk.rename(Path::new(TEMPORARY), Path::new(FILE)).map_err(io)?;
    disk.sync_dir(Path::new("")).map_err(io)
}

const PREFIX_BYTES: usize = 9;

fn prefix(group: GroupId) -> Vec<u8> {
    let mut prefix = vec![HISTORY];
    prefix.put_u64(group);
    prefix
}

/// Adds the changes that the clean stop wrote to the groups' histories. A group that is not in the
/// file, or cannot be read from it, gets an empty history that starts at its applied index.
pub(super) fn add_stop(disk: &dyn Disk, groups: &mut BTreeMap<GroupId, Layers>, bytes_max: usize) {
    let mut missing: BTreeMap<GroupId, u64> =
        groups.iter().map(|(group, layers)| (*group, layers.index())).collect();
    let read = Table::open(disk, Path::new(FILE))
        .and_then(|table| read_stop(&table, groups, &mut missing, bytes_max));
    if let Err(error) = read {
        tracing::warn!(%error, "cannot read the history of the last clean stop: watches and reads at an earlier index cannot go back to it");
        // The error may have left the history of any group incomplete.
        missing = groups.iter().map(|(group, layers)| (*group, layers.index())).collect();
    }
    for (group, applied) in missing {
        if let Some(layers) = groups.get_mut(&group) {
            layers.history = History::starting_at(applied);
        }
    }
}

fn read_stop(
    table: &Table,
    groups: &mut BTreeMap<GroupId, Layers>,
    missing: &mut BTreeMap<GroupId, u64>,
    bytes_max: usize,
) -> Result<(), StorageError> {
    for number in table.history_blocks() {
        for (key, value) in table.block(number)? {
            let wrong = || table.corrupt(number, "a row of the history is not valid");
            let (prefix, key) = key.split_at_checked(PREFIX_BYTES).ok_or_else(wrong)?;
            let mut group = prefix;
            group.advance(1);
            let group = group.get_u64();
            let kept = decode(key, value).ok_or_else(wrong)?;
            let Some(layers) = groups.get_mut(&group) else { continue };
            match kept {
                HistoryRow::Floor(floor) => {
                    missing.remove(&group);
                    drop(layers.history.trim(floor));
                }
                HistoryRow::Change(change) => layers.history.push(change),
            }
            while layers.history.bytes() > bytes_max && layers.history.forget_oldest().is_some() {}
        }
    }
    Ok(())
}

/// Removes the file of the last stop, which was read or is outdated.
pub(super) fn remove_stop(disk: &dyn Disk) -> Result<(), StorageError> {
    for name in [FILE, TEMPORARY] {
        let path = Path::new(name);
        let io = |e| StorageError::io("remove history file", path, e);
        if disk.exists(path).map_err(io)? {
            disk.remove(path).map_err(io)?;
        }
    }
    Ok(())
}
