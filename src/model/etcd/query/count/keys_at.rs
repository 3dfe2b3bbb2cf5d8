//! Finds the keys of a span at a revision without reading their values: the current ones, corrected by the events
//! since then.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};

use super::events::Events;
use crate::apply::ApplyError;
use crate::etcd::range::after;
use crate::etcd::{PartitionReader, Span};
use crate::limits::{ETCD_CHUNK_ROWS, ETCD_COUNT_STEP_ROWS};
use crate::rows::split_data_key;

/// Reads keys at one revision, in steps.
pub(super) struct KeysAt<'a> {
    reader: PartitionReader<'a>,
    revision: u64,
    /// The later events; `None` if there are too many, so that the versions must be read.
    events: Option<Events<'a>>,
    /// The keys of the events so far, and whether each existed at the revision.
    changed: BTreeMap<Bytes, bool>,
    work: usize,
}

impl<'a> KeysAt<'a> {
    pub(super) fn new(reader: PartitionReader<'a>, revision: u64) -> Self {
        let events = Some(Events::after(reader, revision, None));
        Self { reader, revision, events, changed: BTreeMap::new(), work: 0 }
    }

    /// Returns the rows that were examined so far, a long one counted several times.
    pub(super) const fn work(&self) -> usize {
        self.work
    }

    /// Returns the first keys of a span, and the start of its rest.
    pub(super) fn first_of(
        &mut self,
        span: &Span,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), ApplyError> {
        if !span.is_single() && !span.is_empty() && self.events.is_some() {
            let (mut keys, end) = self.first_current(span)?;
            // After the keys, so that the events cover each change that these reflect.
            if self.read_events()? {
                let to = end.clone().or(span.to.clone());
                self.undo_changes(&Span { from: span.from.clone(), to }, &mut keys);
                return Ok((keys, end));
            }
        }
        let chunk = self.reader.first_keys(span, self.revision, ETCD_CHUNK_ROWS)?;
        self.work += 1 + chunk.work;
        Ok((
            chunk.keys.into_iter().map(|stored| stored.key).collect(),
            chunk.rest.map(|rest| rest.from),
        ))
    }

    /// Returns the first keys that a span has now, and the start of its rest.
    fn first_current(&mut self, span: &Span) -> Result<(Vec<Bytes>, Option<Bytes>), ApplyError> {
        let (from, to) = span.row_bounds(self.reader.id.namespace);
        let (mut keys, has_more) = self.reader.view.scan_keys(&from, &to, ETCD_COUNT_STEP_ROWS)?;
        self.work += 1 + keys.len();
        for row_key in &mut keys {
            // In place, since a slice would cost an allocation for each key.
            let key_bytes = split_data_key(row_key).map_or(0, |(_, key)| key.len());
            row_key.advance(row_key.len() - key_bytes);
        }
        let end = keys.last().filter(|_| has_more).map(|last| after(last));
        Ok((keys, end))
    }

    /// Turns the current keys of a span into those at the revision.
    fn undo_changes(&self, span: &Span, keys: &mut Vec<Bytes>) {
        let changed = self.changed.range(span.from.clone()..);
        let mut deleted = Vec::new();
        let mut created = Vec::new();
        for (key, existed) in changed.take_while(|(key, _)| span.contains(key)) {
            match (existed, keys.binary_search(key).is_ok()) {
                (true, false) => deleted.push(key.clone()),
                (false, true) => created.push(key),
                (true, true) | (false, false) => {}
            }
        }
        keys.retain(|key| created.binary_search(&key).is_err());
        if !deleted.is_empty() {
            keys.extend(deleted);
            keys.sort();
        }
    }

    /// Reads the new events. Returns whether it has all.
    fn read_events(&mut self) -> Result<bool, ApplyError> {
        let Some(events) = &mut self.events else { return Ok(false) };
        let mut work_left = ETCD_COUNT_STEP_ROWS;
        let has_all = events.read(&mut work_left, |_, event| {
            self.changed.entry(event.key).or_insert(event.past_bytes > 0);
        })?;
        self.work += ETCD_COUNT_STEP_ROWS - work_left;
        if !has_all {
            self.events = None;
        }
        Ok(has_all)
    }
}
