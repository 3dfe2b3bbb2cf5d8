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
use crate::limits::{ETCD_BYTES_PER_ROW, ETCD_CHUNK_ROWS};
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
        if current.is_some() || self.state()?.revision <= revision {
            return Ok(current);
        }
        let (from, to) = (self.id.past_key(key, revision + 1), self.id.past_key(key, u64::MAX));
        alive(self.view.scan(&from, &to, 1)?.first().map(|(_, row)| row))
    }

    /// Returns the first keys of a span at a revision.
    pub(crate) fn chunk(&self, span: &Span, revision: u64) -> Result<Chunk, ApplyError> {
        if span.is_single() {
            let found = self.get(&span.from, revision)?;
            let work = 1 + found.as_ref().map_or(0, |it| it.value.len() / ETCD_BYTES_PER_ROW);
            return Ok(Chunk { keys: found.into_iter().collect(), work, rest: None });
        }
        if span.is_empty() {
            return Ok(Chunk::default());
        }
        let (from, to) = span.row_bounds(self.id.namespace);
        let rows = self.view.scan(&from, &to, ETCD_CHUNK_ROWS)?;
        let (mut found, mut end) = (BTreeMap::new(), None);
        for (number, (row_key, bytes)) in (1..).zip(&rows) {
            let Some((_, key)) = split_data_key(row_key) else { continue };
            end = (number == ETCD_CHUNK_ROWS).then(|| after(key));
            let row = Row::decode(bytes)?;
            if row.revision <= revision {
                found.insert(row_key.slice_ref(key), row);
            }
        }
        let mut work = work_of(&rows);
        if self.state()?.revision > revision {
            let covered = Span { from: span.from.clone(), to: end.clone().or(span.to.clone()) };
            let (past, earlier_end) = self.add_past(&covered, revision, &mut found)?;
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
        found: &mut BTreeMap<Bytes, Row>,
    ) -> Result<(usize, Option<Bytes>), ApplyError> {
        let mut from = self.id.past_key(&span.from, revision + 1);
        let to = span
            .to
            .as_ref()
            .map_or_else(|| self.id.end_of(ETCD_PAST), |to| self.id.past_key(to, 0));
        let (mut keys, mut work, mut last, mut is_decided) = (0, 0, None, false);
        loop {
            let rows = self.view.scan(&from, &to, ETCD_CHUNK_ROWS)?;
            work += work_of(&rows);
            for (row_key, bytes) in &rows {
                let Some((key, replaced)) = split_past_key(row_key) else { continue };
                if last.as_ref() != Some(&key) {
                    if keys == ETCD_CHUNK_ROWS {
                        return Ok((work, Some(key)));
                    }
                    (keys, last, is_decided) = (keys + 1, Some(key.clone()), false);
                }
                if !is_decided && replaced > revision {
                    is_decided = true;
                    let row = Row::decode(bytes)?;
                    found.extend((row.revision <= revision).then_some((key, row)));
                }
            }
            // The other versions of the last key are skipped.
            let Some(last) = last.as_ref().filter(|_| rows.len() == ETCD_CHUNK_ROWS) else {
                return Ok((work, None));
            };
            from = self.id.past_key(last, if is_decided { u64::MAX } else { revision + 1 });
        }
    }
}
