//! Encodes recorded changes as rows: for history files, for the end of a whole checkpoint, and for the
//! file of a clean stop.
//!
//! ```text
//! floor   key: prefix | 0x80                            value: floor u64 | optional: its time u64
//! change  key: prefix | 0x81 | index u64 | number u32   value: note u8 | flags u8 (1: before, 2: after) | key length u32 | before length u32 | key | before | after
//! ```
//!
//! In a history file the flag 4 says that `before` is index u64 | number u32 of an earlier change in that
//! file, whose `after` is the value.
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

use super::chunk::{ChangeRef, Chunk};
use super::group::Layers;
use super::history::{Change, History};
use crate::checkpoint::{Applied, HISTORY, Table, Writer};
use crate::{Disk, GroupId, StorageError};
use tetrarch_runtime::CollectBTree;

const FILE: &str = "state.history";
const TEMPORARY: &str = "state.history.tmp";
const CHANGE: u8 = HISTORY + 1;
const BEFORE: u8 = 1;
const AFTER: u8 = 2;
const REFERS: u8 = 4;

/// An immutable copy of a history, by reference.
#[derive(Debug)]
pub(super) struct FrozenHistory {
    pub(super) floor: u64,
    /// The time of the floor, if it is known and may be stored.
    pub(super) floor_ms: Option<u64>,
    pub(super) chunks: Vec<Arc<Chunk>>,
}

impl FrozenHistory {
    pub(super) fn of(history: &mut History, has_times: bool) -> Self {
        let floor_ms = history.floor_ms().filter(|_| has_times);
        Self { floor: history.floor(), floor_ms, chunks: history.freeze() }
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
        key.put_slice(prefix);
        key.put_u8(HISTORY);
        let floor = std::iter::once(self.floor).chain(self.floor_ms);
        let floor: Vec<u8> = floor.flat_map(u64::to_be_bytes).collect();
        writer.push_history(&key, &[floor.as_slice()])?;
        let after = after.max(self.floor);
        let changes = self.chunks.iter().flat_map(|chunk| chunk.since(after));
        for change in changes.take_while(|change| change.index() <= up_to) {
            key.truncate(prefix.len());
            key.put_slice(&change_key(change.position()));
            write_change(writer, &key, change, None)?;
        }
        Ok(())
    }
}

/// Returns the key of a change's row, without a prefix.
pub(super) fn change_key((index, seq): Position) -> [u8; 13] {
    let mut key = [CHANGE; 13];
    let [_, rest @ ..] = &mut key;
    let mut rest = &mut rest[..];
    rest.put_u64(index);
    rest.put_u32(seq);
    key
}

/// The index of a change, and its number in that entry.
pub(super) type Position = (u64, u32);

/// Removes a position from the front of some bytes.
pub(super) fn take_position(bytes: &mut Bytes) -> Option<Position> {
    bytes.try_get_u64().ok().zip(bytes.try_get_u32().ok())
}

/// A change as a history file has it.
#[derive(Debug)]
pub(super) struct StoredChange {
    /// Without its old value if `earlier` is set.
    pub(super) change: Change,
    /// The change in the same file whose new value this one replaces, if it does not have the value itself.
    earlier: Option<Position>,
}

impl StoredChange {
    fn decode(
        table: &Table,
        number: usize,
        key: &[u8],
        value: Bytes,
    ) -> Result<Self, StorageError> {
        match decode(key, value) {
            Some(HistoryRow::Change(change)) => Ok(Self { change, earlier: None }),
            Some(HistoryRow::Referring(change, at)) => Ok(Self { change, earlier: Some(at) }),
            _ => Err(table.corrupt(number, "a row of the history is not valid")),
        }
    }

    /// Reads the changes in a block of a history file.
    pub(super) fn of_block(table: &Table, number: usize) -> Result<Vec<Self>, StorageError> {
        let rows = table.block(number)?.into_iter();
        rows.map(|(key, value)| Self::decode(table, number, &key, value)).collect()
    }

    /// Reads a change that a history file must have.
    pub(super) fn at(table: &Table, position: Position) -> Result<Self, StorageError> {
        let key = change_key(position);
        let number = table.history_block_of(&key)?;
        let value = table.get_in(number, &key)?;
        let value = value.ok_or_else(|| table.corrupt(number, "a change is missing"))?;
        Self::decode(table, number, &key, value)
    }

    /// Prepares [`Self::complete`] for a reader that goes on with the next changes.
    pub(super) fn read_ahead(&self, table: &Table) {
        if let Some(earlier) = self.earlier {
            table.read_ahead(&change_key(earlier));
        }
    }

    pub(super) const fn position(&self) -> Position {
        (self.change.index, self.change.seq)
    }

    /// Returns the change with both its values.
    pub(super) fn complete(self, table: &Table) -> Result<Change, StorageError> {
        let Some(earlier) = self.earlier else { return Ok(self.change) };
        // A copy does not keep the rest of that change in memory.
        let before = Self::at(table, earlier)?.change.after.as_deref().map(Bytes::copy_from_slice);
        Ok(Change { before, ..self.change })
    }
}

/// Writes the row of a change. With `earlier`, that position takes the place of the old value.
pub(super) fn write_change(
    writer: &mut Writer,
    key: &[u8],
    change: ChangeRef<'_>,
    earlier: Option<Position>,
) -> Result<(), StorageError> {
    let length = |len: usize| u32::try_from(len).expect("keys and values are far below 4 GiB");
    let reference = earlier.map(change_key);
    let reference = reference.as_ref().map(|[_, position @ ..]| &position[..]);
    let (before, after) = (reference.or(change.before()), change.after());
    let flag = |part: Option<&[u8]>, flag| if part.is_some() { flag } else { 0 };
    let mut head = [0; 10];
    let mut out = &mut head[..];
    out.put_u8(change.change_kind());
    out.put_u8(flag(before, BEFORE) | flag(after, AFTER) | flag(reference, REFERS));
    out.put_u32(length(change.key().len()));
    out.put_u32(length(before.map_or(0, <[u8]>::len)));
    writer.push_history(
        key,
        &[&head, change.key(), before.unwrap_or_default(), after.unwrap_or_default()],
    )
}

/// A decoded row of a history.
enum HistoryRow {
    /// The floor, and its time.
    Floor(u64, Option<u64>),
    Change(Change),
    /// A change without its old value, and the change that has it.
    Referring(Change, Position),
}

/// Decodes a row whose key has no prefix any more; returns `None` if it is not valid.
fn decode(mut key: &[u8], mut value: Bytes) -> Option<HistoryRow> {
    match key.try_get_u8().ok()? {
        HISTORY => Some(HistoryRow::Floor(value.try_get_u64().ok()?, value.try_get_u64().ok())),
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
            let mut change = Change { index, seq, key, before, after, change_kind };
            if flags & REFERS == 0 {
                return Some(HistoryRow::Change(change));
            }
            let earlier = take_position(&mut change.before.take()?)?;
            Some(HistoryRow::Referring(change, earlier))
        }
        _ => None,
    }
}

/// Reads the history of a checkpoint; drops the oldest changes if it has more than `bytes_max`.
pub(super) fn of_checkpoint(table: &Table, bytes_max: usize) -> Result<History, StorageError> {
    let applied = table.applied().index;
    // A file without a row for the floor has no history.
    let mut history = History::starting_at(applied, None);
    for number in table.history_blocks() {
        for (key, value) in table.block(number)? {
            let wrong = || table.corrupt(number, "a row of the history is not valid");
            match decode(&key, value).ok_or_else(wrong)? {
                HistoryRow::Floor(floor, ms) => {
                    history = History::starting_at(floor.min(applied), ms);
                }
                HistoryRow::Change(change) => history.push(&change),
                HistoryRow::Referring(..) => return Err(wrong()),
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
    let io = |e| StorageError::write("write history file", FILE, e);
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
        groups.iter().map(|(group, layers)| (*group, layers.index())).collect_btree();
    let read = Table::open(disk, Path::new(FILE))
        .and_then(|table| read_stop(&table, groups, &mut missing, bytes_max));
    if let Err(error) = read {
        tracing::warn!(%error, "cannot read the history of the last clean stop: watches and reads at an earlier index cannot go back to it");
        // The error may have left the history of any group incomplete.
        missing = groups.iter().map(|(group, layers)| (*group, layers.index())).collect_btree();
    }
    for (group, applied) in missing {
        if let Some(layers) = groups.get_mut(&group) {
            layers.history = History::starting_at(applied, None);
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
                HistoryRow::Floor(floor, ms) => {
                    missing.remove(&group);
                    drop(layers.history.trim(floor, ms));
                }
                HistoryRow::Change(change) => layers.history.push(&change),
                HistoryRow::Referring(..) => return Err(wrong()),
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
