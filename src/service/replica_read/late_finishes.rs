//! Reads the rows of a replica at one log index, with the writes of some later entries on top.
//!
//! Those entries are *late finishes*: they apply this group's parts of transactions that another group has committed
//! within the view of a scan (see [`crate::causal_cut`]). Their keys were locked in between, so each of their writes
//! replaces the row of the view.
//!
//! Promises: a page has a row unless the range has none, and holds at most its bytes and one entry.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::local_groups::LocalGroups;
use crate::scan::range::after;
use tetrarch_consensus::ReadError;
use tetrarch_model::GroupId;
use tetrarch_storage::state::{Change, HistoryTrimmed, Page, PageRows};

/// Returns a page of rows. `late` has the indexes of the late finishes, ascending, and the replica has applied them.
pub(super) fn page_with_finishes(
    groups: &dyn LocalGroups,
    group: GroupId,
    mut page: Page,
    late: &[u64],
) -> Result<Result<PageRows, HistoryTrimmed>, ReadError> {
    if late.is_empty() {
        return groups.page(group, page);
    }
    loop {
        let mut portion = match groups.page(group, page.clone())? {
            Ok(rows) => Portion::of(page.clone(), rows),
            trimmed @ Err(_) => return Ok(trimmed),
        };
        if let Err(trimmed) = portion.apply_finishes(groups, group, late)? {
            return Ok(Err(trimmed));
        }
        if !portion.rows.is_empty() || !portion.has_more {
            return Ok(Ok(portion.into_rows()));
        }
        // The finishes have deleted all rows of the portion.
        if page.reverse {
            page.to = Some(portion.range.from);
        } else {
            page.from = portion.range.to.expect("a portion with a rest has an end");
        }
    }
}

/// All rows of the first part of a range.
struct Portion {
    /// The query, narrowed to that part.
    range: Page,
    rows: BTreeMap<Bytes, Bytes>,
    at: u64,
    has_more: bool,
}

impl Portion {
    fn of(mut range: Page, found: PageRows) -> Self {
        if let Some((last, _)) = found.rows.last().filter(|_| found.more) {
            if range.reverse {
                range.from = last.clone();
            } else {
                range.to = Some(after(last));
            }
        }
        let has_more = found.more && !found.rows.is_empty();
        Self { range, rows: found.rows.into_iter().collect(), at: found.at, has_more }
    }

    fn apply_finishes(
        &mut self,
        groups: &dyn LocalGroups,
        group: GroupId,
        late: &[u64],
    ) -> Result<Result<(), HistoryTrimmed>, ReadError> {
        let mut searched = self.at;
        while let Some(next) = late.iter().find(|index| **index > searched) {
            let within = (&self.range.from[..], self.range.to.as_deref());
            let found = match groups.held_changes(group, next - 1, within, 1)? {
                Ok(found) => found,
                Err(trimmed) => return Ok(Err(trimmed)),
            };
            if found.upto < *next {
                // The replica was removed meanwhile.
                return Err(ReadError::NotHere);
            }
            for change in found.changes {
                if late.contains(&change.index) && !change.is_control_record() {
                    self.apply(change);
                }
            }
            self.shorten();
            searched = found.upto;
        }
        Ok(Ok(()))
    }

    fn apply(&mut self, change: Change) {
        match change.after {
            Some(_) if self.range.keys_only => {
                self.rows.insert(Bytes::copy_from_slice(&change.key), Bytes::new())
            }
            Some(row) => self.rows.insert(change.key, row),
            None => self.rows.remove(&change.key),
        };
    }

    /// Leaves the last rows to the next page, while there are too many bytes.
    fn shorten(&mut self) {
        let mut bytes: usize = self.rows.iter().map(|(key, row)| key.len() + row.len()).sum();
        while bytes > self.range.bytes_max && self.rows.len() > 1 {
            let last =
                if self.range.reverse { self.rows.pop_first() } else { self.rows.pop_last() };
            let (key, row) = last.expect("the portion has two rows");
            bytes -= key.len() + row.len();
            self.has_more = true;
            if self.range.reverse {
                self.range.from = after(&key);
            } else {
                self.range.to = Some(key);
            }
        }
    }

    fn into_rows(self) -> PageRows {
        let ascending = self.rows.into_iter();
        let rows = if self.range.reverse { ascending.rev().collect() } else { ascending.collect() };
        PageRows { rows, at: self.at, more: self.has_more }
    }
}
