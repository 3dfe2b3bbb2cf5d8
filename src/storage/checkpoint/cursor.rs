//! Reads the rows of a checkpoint's files in one ordered pass; the newest file wins.
//!
//! Promises: each key of the window is returned once, in order, and a removed row as `None`. Memory holds
//! one small block of each file: a large value is read only when it is returned. The files stay as long as the cursor.

use std::sync::Arc;

use bytes::Bytes;

use super::block_index::BlockEntry;
use super::{RowsFile, Table};
use crate::StorageError;
use crate::changed_row::{Layered, untag};
use crate::window::Window;

/// A pass over the rows of one file.
#[derive(Debug)]
pub(crate) struct TableCursor {
    table: Arc<Table>,
    window: Window,
    next_block: NextBlock,
    /// The rest of the present block in a forward pass, with the block's offset.
    payload: (u64, Bytes),
    /// The rest of the present block in a backward pass.
    rows: Vec<(Bytes, Bytes)>,
}

#[derive(Clone, Copy, Debug)]
enum NextBlock {
    /// The one in which the window begins.
    First,
    Number(usize),
    /// The pass has ended.
    None,
}

impl TableCursor {
    pub(crate) const fn new(table: Arc<Table>, window: Window) -> Self {
        let next_block = NextBlock::First;
        Self { table, window, next_block, payload: (0, Bytes::new()), rows: Vec::new() }
    }

    /// Returns the next block, without passing it.
    fn peek_block(&self) -> Result<Option<BlockEntry>, StorageError> {
        let Self { table, window, .. } = self;
        let numbered = |number| (number < table.blocks()).then(|| table.entry(number)).transpose();
        match (self.next_block, &window.to) {
            (NextBlock::None, _) => Ok(None),
            (NextBlock::Number(number), _) => numbered(number),
            (NextBlock::First, _) if !window.reverse => match table.entry_of(&window.from)? {
                None => numbered(0),
                block => Ok(block),
            },
            (NextBlock::First, Some(to)) => table.entry_of(to),
            (NextBlock::First, None) => table.last_entry(),
        }
    }

    /// Returns the block that follows one in the direction of the pass.
    fn block_after(&self, block: &BlockEntry) -> NextBlock {
        match self.window.reverse {
            true => block.number.checked_sub(1).map_or(NextBlock::None, NextBlock::Number),
            false => NextBlock::Number(block.number + 1),
        }
    }

    /// Returns the next row of the window.
    pub(crate) fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, StorageError> {
        while self.payload.1.is_empty() && self.rows.is_empty() {
            let Some(block) = self.peek_block()? else { return Ok(None) };
            self.read_block(&block)?;
        }
        let row = match self.rows.pop() {
            Some(row) => row,
            None => self.table.take_row(self.payload.0, &mut self.payload.1)?,
        };
        Ok(self.window.contains(&row.0).then_some(row))
    }

    /// Returns the next row of the window, and leaves a large value in the file.
    fn next_unread(&mut self) -> Result<Option<(Bytes, Value)>, StorageError> {
        while self.payload.1.is_empty()
            && self.rows.is_empty()
            && let Some(block) = self.peek_block()?
        {
            if block.has_large_value() && self.window.contains(&block.first_key) {
                self.next_block = self.block_after(&block);
                return Ok(Some((Bytes::copy_from_slice(&block.first_key), Value::InBlock(block))));
            }
            self.read_block(&block)?;
        }
        Ok(self.next()?.map(|(key, value)| (key, Value::Read(value))))
    }

    /// Reads a block without the rows before the window, unless the index shows that it has none of it.
    fn read_block(&mut self, block: &BlockEntry) -> Result<(), StorageError> {
        let (table, window) = (&self.table, &self.window);
        let is_above = window.to.as_ref().is_some_and(|to| block.first_key >= to);
        let starts_below = block.first_key < window.from;
        let is_last = if window.reverse { starts_below } else { is_above };
        self.next_block = if is_last { NextBlock::None } else { self.block_after(block) };
        if is_above || (starts_below && block.has_one_large_row()) {
            return Ok(());
        }
        if window.reverse {
            self.rows = table.rows_of(block)?;
            self.rows.retain(|(key, _)| window.to.as_ref().is_none_or(|to| key < to));
        } else {
            self.payload = (block.at, table.payload_from(block, &window.from)?);
        }
        Ok(())
    }
}

/// A pass over the rows of several files.
#[derive(Debug)]
pub(crate) struct Cursor {
    /// The files that have more rows, newest first.
    files: Vec<FilePosition>,
    is_reverse: bool,
    /// Whether large values are returned as empty ones.
    skips_large_values: bool,
    /// Whether a deletion vector has the row that was returned last.
    was_deleted: bool,
}

#[derive(Debug)]
enum Value {
    Read(Bytes),
    /// It is the only one in this block.
    InBlock(BlockEntry),
}

#[derive(Debug)]
struct FilePosition {
    rows: TableCursor,
    is_increment: bool,
    next: (Bytes, Value),
    /// `None` if the file has no deletion vector.
    deleted: Option<Box<DeletedKeys>>,
}

/// The keys in a file's deletion vector, read for one block at a time.
#[derive(Debug)]
struct DeletedKeys {
    file: RowsFile,
    /// The number of the block that `keys` are of.
    block: Option<usize>,
    keys: Vec<Bytes>,
}

impl DeletedKeys {
    fn of(file: &RowsFile) -> Box<Self> {
        Box::new(Self { file: file.clone(), block: None, keys: Vec::new() })
    }

    fn contains(&mut self, key: &Bytes) -> Result<bool, StorageError> {
        let Some(block) = self.file.table.entry_of(key)? else { return Ok(false) };
        if self.block != Some(block.number) {
            self.keys = self.file.deleted_keys(&block)?;
            self.block = Some(block.number);
        }
        Ok(self.keys.binary_search(key).is_ok())
    }
}

impl FilePosition {
    /// Returns whether the deletion vector has the next row.
    fn is_deleted(&mut self) -> Result<bool, StorageError> {
        self.deleted.as_mut().map_or(Ok(false), |deleted| deleted.contains(&self.next.0))
    }

    /// Returns the value of the next row; `None` if the row was removed.
    fn value(&self, skips_large: bool) -> Result<Option<Bytes>, StorageError> {
        let table = &self.rows.table;
        let stored = match self.next.1 {
            Value::Read(ref stored) => stored.clone(),
            Value::InBlock(_) if skips_large => return Ok(Some(Bytes::new())),
            Value::InBlock(ref block) => {
                table.take_row(block.at, &mut table.payload_from(block, &[])?)?.1
            }
        };
        if self.is_increment { untag(&stored) } else { Ok(Some(stored)) }
    }
}

impl Cursor {
    /// Starts a pass over files, which are given oldest first.
    pub(crate) fn new(files: &[RowsFile], window: &Window) -> Result<Self, StorageError> {
        let mut positions = Vec::with_capacity(files.len());
        for file in files.iter().rev() {
            let mut rows = TableCursor::new(Arc::clone(&file.table), window.clone());
            if let Some(next) = rows.next_unread()? {
                let is_increment = file.is_increment();
                let deleted = file.has_vector().then(|| DeletedKeys::of(file));
                positions.push(FilePosition { rows, is_increment, next, deleted });
            }
        }
        Ok(Self {
            files: positions,
            is_reverse: window.reverse,
            skips_large_values: false,
            was_deleted: false,
        })
    }

    /// Sets whether the pass returns large values as empty ones, without reading them.
    pub(crate) fn skipping_large_values(self, skips_large_values: bool) -> Self {
        Self { skips_large_values, ..self }
    }

    /// Returns the next key of any file, with its value, or with `None` if the row was removed.
    pub(crate) fn next(&mut self) -> Result<Option<Layered>, StorageError> {
        // Of equal keys, both calls return that of the newest file.
        let files = self.files.iter().enumerate();
        let first = match self.is_reverse {
            true => files.rev().max_by_key(|(_, file)| &file.next.0),
            false => files.min_by_key(|(_, file)| &file.next.0),
        };
        let Some((newest, _)) = first else { return Ok(None) };
        let file = self.files.get_mut(newest).expect("the number is that of a file");
        let key = file.next.0.clone();
        self.was_deleted = file.is_deleted()?;
        let value = if self.was_deleted { None } else { file.value(self.skips_large_values)? };
        for at in (newest..self.files.len()).rev() {
            let Some(file) = self.files.get_mut(at).filter(|file| file.next.0 == key) else {
                continue;
            };
            match file.rows.next_unread()? {
                Some(next) => file.next = next,
                None => drop(self.files.remove(at)),
            }
        }
        Ok(Some((key, value)))
    }

    /// Returns the next row or tombstone that a merge of the files must keep: one that no deletion vector has.
    pub(crate) fn next_to_merge(&mut self) -> Result<Option<Layered>, StorageError> {
        loop {
            let row = self.next()?;
            if row.is_none() || !self.was_deleted {
                return Ok(row);
            }
        }
    }

    /// Returns the next row that exists.
    pub(crate) fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, StorageError> {
        while let Some((key, value)) = self.next()? {
            if let Some(value) = value {
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }
}
