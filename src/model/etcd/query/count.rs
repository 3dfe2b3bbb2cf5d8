//! Counts the keys of a span at a revision, without their values.
//!
//! Each page of a paginated list reports the number of all remaining keys. That number never changes for a revision,
//! so it is cached in parts, and later pages only add these up.
//!
//! Relies on the caller to check afterwards that the history at the revision was not removed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::EventPosition;
use crate::apply::ApplyError;
use crate::etcd::range::after;
use crate::etcd::rows::EventRow;
use crate::etcd::{PartitionReader, Span};
use crate::limits::{
    ETCD_BYTES_PER_ROW, ETCD_CHUNK_ROWS, ETCD_COUNT_STEP_ROWS, ETCD_COUNTED_KEYS, ETCD_PAGE_ROWS,
};
use crate::rows::{ETCD_EVENT, split_data_key};

/// The number of keys in `[from, to)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counted {
    /// The start of the keys.
    pub from: Bytes,
    /// Their end.
    pub to: Bytes,
    /// Their number.
    pub keys: u64,
}

/// The cached counts of one partition.
pub trait CountCache {
    /// Returns the first count at a revision that starts at this key or later.
    fn first_from(&self, revision: u64, key: &Bytes) -> Option<Counted>;

    /// Offers a count. It is right only if the query succeeds.
    fn offer(&mut self, revision: u64, counted: Counted);
}

/// Counts the first keys of a span. Returns their number, and the rest of the span.
pub(super) fn count(
    reader: PartitionReader<'_>,
    mut span: Span,
    revision: u64,
    cache: &mut dyn CountCache,
) -> Result<(u64, Option<Span>), ApplyError> {
    let next_event = Some(reader.id.event_key(EventPosition::first_of(revision + 1)));
    let mut keys = KeysAt { reader, revision, next_event, changed: BTreeMap::new(), work: 0 };
    let mut count = 0;
    while keys.work < ETCD_PAGE_ROWS {
        let is_inside = |it: &Counted| span.to.as_ref().is_none_or(|to| it.to <= to);
        let known_from = match cache.first_from(revision, &span.from).filter(is_inside) {
            Some(known) if known.from == span.from => {
                (count, span.from, keys.work) = (count + known.keys, known.to, keys.work + 1);
                continue;
            }
            known => known.map(|known| known.from),
        };
        let unknown = Span { from: span.from.clone(), to: known_from.clone().or(span.to.clone()) };
        let (found, end) = keys.first_of(&unknown)?;
        count += found.len() as u64;
        // A short count is not worth caching.
        if end.is_some() || found.len() >= ETCD_COUNTED_KEYS {
            let mut from = Bytes::copy_from_slice(&span.from);
            for part in found.chunks(ETCD_COUNTED_KEYS) {
                let Some(to) = part.last().map(|last| after(last)) else { continue };
                let from = std::mem::replace(&mut from, to.clone());
                cache.offer(revision, Counted { from, to, keys: part.len() as u64 });
            }
        }
        let Some(next) = end.or(known_from) else { return Ok((count, None)) };
        span.from = next;
    }
    Ok((count, Some(span)))
}

/// Finds the keys at a revision: the current ones, corrected by the events since then.
struct KeysAt<'a> {
    reader: PartitionReader<'a>,
    revision: u64,
    /// The row key of the first unread event; `None` if there are too many, so that the versions must be read.
    next_event: Option<Bytes>,
    /// The keys of the events so far, and whether each existed at the revision.
    changed: BTreeMap<Bytes, bool>,
    work: usize,
}

impl KeysAt<'_> {
    /// Returns the first keys of a span, and the start of its rest.
    fn first_of(&mut self, span: &Span) -> Result<(Vec<Bytes>, Option<Bytes>), ApplyError> {
        if !span.is_single() && !span.is_empty() && self.read_events()? {
            let (from, to) = span.row_bounds(self.reader.id.namespace);
            let (rows, has_more) = self.reader.view.scan_keys(&from, &to, ETCD_COUNT_STEP_ROWS)?;
            self.work += 1 + rows.len();
            // Again after the keys, so that the events cover each change that these reflect.
            if self.read_events()? {
                let key_of = |row: &Bytes| Some(row.slice_ref(split_data_key(row)?.1));
                let mut keys: BTreeSet<_> = rows.iter().filter_map(key_of).collect();
                let end = keys.last().filter(|_| has_more).map(|last| after(last));
                let covered = Span { from: span.from.clone(), to: end.clone().or(span.to.clone()) };
                let changed = self.changed.range(span.from.clone()..);
                for (key, existed) in changed.take_while(|(key, _)| covered.contains(key)) {
                    keys.remove(key);
                    keys.extend(existed.then(|| key.clone()));
                }
                return Ok((keys.into_iter().collect(), end));
            }
        }
        let chunk = self.reader.first_keys(span, self.revision, ETCD_CHUNK_ROWS)?;
        self.work += 1 + chunk.work;
        Ok((chunk.keys.into_iter().map(|it| it.key).collect(), chunk.rest.map(|rest| rest.from)))
    }

    /// Reads the new events. Returns whether it has all.
    fn read_events(&mut self) -> Result<bool, ApplyError> {
        let (mut left, to) = (ETCD_COUNT_STEP_ROWS, self.reader.id.end_of(ETCD_EVENT));
        while let Some(from) = self.next_event.take().filter(|_| left > 0) {
            let (rows, has_more) = self.reader.view.scan_step(&from, &to, left)?;
            for (_, row) in &rows {
                let event = EventRow::decode(row)?;
                let work = 1 + row.len() / ETCD_BYTES_PER_ROW;
                (left, self.work) = (left.saturating_sub(work), self.work + work);
                self.changed.entry(event.key).or_insert(event.past_bytes > 0);
            }
            self.next_event = Some(rows.last().map_or(from, |(last, _)| after(last)));
            if !has_more {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
