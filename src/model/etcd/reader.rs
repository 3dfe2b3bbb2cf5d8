//! Reads the keys of a partition as they were at a revision.
//!
//! A key has at a revision its current row, if that is not newer. Otherwise it has the first past version that a
//! later revision has replaced, unless that one is newer too.
//!
//! Promises: the result is right although entries are applied meanwhile, since a write moves a version from the
//! current rows to the past ones, and these are read in that order. Relies on the caller to check afterwards that
//! the history at the revision was not removed.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::range::after;
use super::rows::split_past_key;
use super::{KeyValue, Partition, PartitionId, Span};
use crate::apply::{ApplyError, View};
use crate::limits::{ETCD_BYTES_PER_ROW, ETCD_CHUNK_ROWS, ETCD_PAGE_BYTES};
use crate::row::Row;
use crate::rows::{ETCD_PAST, data_key, split_data_key};

/// Reads the rows of one partition.
#[derive(Clone, Copy)]
pub struct PartitionReader<'a> {
    /// The rows of its group.
    pub view: &'a dyn View,
    /// The partition.
    pub id: PartitionId,
    /// The floor of its namespace.
    pub floor: u64,
}

impl std::fmt::Debug for PartitionReader<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PartitionReader").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The first keys of a span.
#[derive(Debug, Default)]
pub(crate) struct Chunk {
    /// The keys, in their order.
    pub(crate) keys: Vec<KeyValue>,
    /// The rows that were examined, a long one counted several times.
    pub(crate) work: usize,
    /// The rest of the span.
    pub(crate) rest: Option<Span>,
}

/// What ends a chunk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bound {
    Rows,
    RowsAndBytes,
}

type Rows = Vec<(Bytes, Bytes)>;

fn work_of(rows: &[(Bytes, Bytes)]) -> usize {
    rows.iter().map(|(_, row)| 1 + row.len() / ETCD_BYTES_PER_ROW).sum()
}

impl PartitionReader<'_> {
    /// Returns the state of the partition.
    pub fn state(&self) -> Result<Partition, ApplyError> {
        Partition::read(self.view, self.id, self.floor)
    }

    /// Returns the version of a key at a revision.
    pub(crate) fn get(&self, key: &Bytes, revision: u64) -> Result<Option<KeyValue>, ApplyError> {
        let alive = |bytes: Option<&Bytes>| -> Result<_, ApplyError> {
            let row = bytes.map(Row::decode).transpose()?.filter(|row| row.revision <= revision);
            Ok(row.map(|row| KeyValue::of(key.clone(), row)))
        };
        let current = alive(self.view.get(&data_key(self.id.namespace, key))?.as_ref())?;
        if current.is_some() || !self.state()?.has_changes_after(revision) {
            return Ok(current);
        }
        let (from, to) = (self.id.past_key(key, revision + 1), self.id.past_key(key, u64::MAX));
        alive(self.view.scan(&from, &to, 1)?.first().map(|(_, row)| row))
    }

    /// Returns the first keys of a span at a revision, for a log entry.
    pub(crate) fn chunk(&self, span: &Span, revision: u64) -> Result<Chunk, ApplyError> {
        // The work decides whether an entry is refused, so it must be that of release 0.3.0. For a past revision it
        // depends on where the chunks end.
        let is_past = !span.is_single() && self.state()?.revision > revision;
        self.read(
            span,
            revision,
            ETCD_CHUNK_ROWS,
            if is_past { Bound::Rows } else { Bound::RowsAndBytes },
        )
    }

    /// Returns the first keys of a span at a revision, from at most `limit` current rows and a bounded number of bytes.
    pub(crate) fn first_keys(
        &self,
        span: &Span,
        revision: u64,
        limit: usize,
    ) -> Result<Chunk, ApplyError> {
        let end = self.end_among_deleted(span, revision)?;
        let start = Span { from: span.from.clone(), to: end.clone().or(span.to.clone()) };
        let chunk = self.read(&start, revision, limit.min(ETCD_CHUNK_ROWS), Bound::RowsAndBytes)?;
        let next = chunk.rest.map(|rest| rest.from).or(end);
        Ok(Chunk { rest: next.map(|from| Span { from, to: span.to.clone() }), ..chunk })
    }

    /// Returns an early end for a chunk among deleted keys. Otherwise each such chunk would pass the tombstones of all
    /// of them, in search of a current row.
    fn end_among_deleted(&self, span: &Span, revision: u64) -> Result<Option<Bytes>, ApplyError> {
        if span.is_single() || span.is_empty() || !self.state()?.has_changes_after(revision) {
            return Ok(None);
        }
        // Such a chunk begins at a deleted key or right after one. A search for a later one would pass the tombstones
        // of all compacted versions instead.
        let before = span.from.trim_suffix(&[0]);
        let (from, to) = (self.id.past_key(before, 0), self.id.past_key(&span.from, u64::MAX));
        let (rows, _) = self.view.scan_keys(&from, &to, 1)?;
        let Some((first, _)) = rows.first().and_then(|row| split_past_key(row)) else {
            return Ok(None);
        };
        let current = data_key(self.id.namespace, &first);
        if !self.view.scan_keys(&current, &after(&current), 1)?.0.is_empty() {
            return Ok(None);
        }
        let (from, to) = (self.id.past_key(&span.from, 0), self.past_end(span));
        let (rows, has_more) = self.view.scan_keys(&from, &to, ETCD_CHUNK_ROWS)?;
        let last = rows.last().filter(|_| has_more).and_then(|row| split_past_key(row));
        Ok(last.map(|(last, _)| after(&last)))
    }

    /// Returns the row key after the past versions of a span.
    fn past_end(&self, span: &Span) -> Bytes {
        span.to.as_ref().map_or_else(|| self.id.end_of(ETCD_PAST), |to| self.id.past_key(to, 0))
    }

    /// Returns the first rows of a range, and whether more may follow.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        bound: Bound,
    ) -> Result<(Rows, bool), ApplyError> {
        if bound == Bound::RowsAndBytes {
            return Ok(self.view.scan_step(from, to, limit)?);
        }
        let rows = self.view.scan(from, to, limit)?;
        let has_more = rows.len() == limit;
        Ok((rows, has_more))
    }

    fn read(
        &self,
        span: &Span,
        revision: u64,
        limit: usize,
        bound: Bound,
    ) -> Result<Chunk, ApplyError> {
        if span.is_single() {
            let found = self.get(&span.from, revision)?;
            let work = 1 + found.as_ref().map_or(0, |it| it.value.len() / ETCD_BYTES_PER_ROW);
            return Ok(Chunk { keys: found.into_iter().collect(), work, rest: None });
        }
        if span.is_empty() {
            return Ok(Chunk::default());
        }
        let (from, to) = span.row_bounds(self.id.namespace);
        let (rows, has_more) = self.scan(&from, &to, limit, bound)?;
        let (mut found, mut end) = (BTreeMap::new(), None);
        for (number, (row_key, bytes)) in (1..).zip(&rows) {
            let Some((_, key)) = split_data_key(row_key) else { continue };
            end = (has_more && number == rows.len()).then(|| after(key));
            let row = Row::decode(bytes)?;
            if row.revision <= revision {
                found.insert(row_key.slice_ref(key), row);
            }
        }
        let mut work = work_of(&rows);
        if self.state()?.has_changes_after(revision) {
            let covered = Span { from: span.from.clone(), to: end.clone().or(span.to.clone()) };
            let (past, earlier_end) = self.add_past(&covered, revision, bound, &mut found)?;
            (work, end) = (work + past, earlier_end.or(end));
        }
        let is_covered = |(key, _): &(Bytes, Row)| end.as_ref().is_none_or(|end| key < end);
        let keys =
            found.into_iter().take_while(is_covered).map(|(key, row)| KeyValue::of(key, row));
        Ok(Chunk {
            keys: keys.collect(),
            work,
            rest: end.map(|from| Span { from, to: span.to.clone() }),
        })
    }

    /// Adds the past versions that the first keys of a span had at a revision. Returns the work,
    /// and the first key that it has left out.
    fn add_past(
        &self,
        span: &Span,
        revision: u64,
        bound: Bound,
        found: &mut BTreeMap<Bytes, Row>,
    ) -> Result<(usize, Option<Bytes>), ApplyError> {
        let mut from = self.id.past_key(&span.from, revision + 1);
        let to = self.past_end(span);
        let (mut keys, mut work, mut last, mut is_decided) = (0, 0, None, false);
        let mut kept = 0;
        loop {
            let (rows, has_more) = self.scan(&from, &to, ETCD_CHUNK_ROWS, bound)?;
            work += work_of(&rows);
            for (row_key, bytes) in &rows {
                let Some((key, replaced)) = split_past_key(row_key) else { continue };
                if last.as_ref() != Some(&key) {
                    if keys == ETCD_CHUNK_ROWS
                        || (bound == Bound::RowsAndBytes && kept >= ETCD_PAGE_BYTES / 2)
                    {
                        return Ok((work, Some(key)));
                    }
                    (keys, last, is_decided) = (keys + 1, Some(key.clone()), false);
                }
                if !is_decided && replaced > revision {
                    (is_decided, kept) = (true, kept + bytes.len());
                    let row = Row::decode(bytes)?;
                    found.extend((row.revision <= revision).then_some((key, row)));
                }
            }
            // The other versions of the last key are skipped.
            let Some(last) = last.as_ref().filter(|_| has_more) else {
                return Ok((work, None));
            };
            from = self.id.past_key(last, if is_decided { u64::MAX } else { revision + 1 });
        }
    }
}
