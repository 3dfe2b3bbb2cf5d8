//! The reads that a replica executes for a node: pages of keys, of events and of leases.
//!
//! Promises: a page is bounded in bytes and in work. It is complete up to the position that it names, or refused:
//! the removal of compacted rows never shortens it in silence.

mod count;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::rows::{EventRow, named_lease, split_event_key, split_lease_key};
use super::{KeyValue, Partition, PartitionId, PartitionReader, Refusal, Span};
use crate::apply::{ApplyError, View};
use crate::codec::CodecError;
use crate::lease::LeaseId;
use crate::limits::{ETCD_PAGE_BYTES, ETCD_PAGE_EVENTS, ETCD_PAGE_ROWS};
use crate::row::Row;
use crate::rows::ETCD_LEASE;

pub use count::{CountCache, Counted};

/// A read of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The partition.
    pub partition: PartitionId,
    /// The floor of its namespace.
    pub floor: u64,
    /// What is read besides its state.
    pub wanted: Wanted,
}

/// What a [`Query`] reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wanted {
    /// Nothing.
    State,
    /// A page of keys.
    Keys(KeysQuery),
    /// A page of events.
    Events(EventsQuery),
    /// The leases with these ids.
    Leases(Vec<i64>),
    /// A page of all leases, from this id on. Negative ids come last.
    AllLeases(i64),
}

/// A query for the first keys of a span.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysQuery {
    /// The keys.
    pub span: Span,
    /// The revision; 0 for the current one.
    pub revision: u64,
    /// Whether an earlier page was read at the revision. A compaction since then matters only once it has removed
    /// rows.
    pub is_continued: bool,
    /// Most keys to return. Further ones are only counted.
    pub limit: usize,
    /// Whether the keys have their values.
    pub has_values: bool,
}

/// A query for events. It gets those of a compacted revision too, until their rows are removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsQuery {
    /// The keys.
    pub span: Span,
    /// The first event.
    pub from: EventPosition,
    /// The last revision.
    pub until: u64,
    /// Whether each event has the version before it.
    pub has_previous: bool,
}

/// The place of an event in the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPosition {
    /// Its revision.
    pub revision: u64,
    /// Its number within the revision, from 0.
    pub number: u32,
}

impl EventPosition {
    /// Returns the position of the first event of a revision.
    pub const fn first_of(revision: u64) -> Self {
        Self { revision, number: 0 }
    }
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The new version. That of a deletion has only the key and the revision.
    pub current: KeyValue,
    /// The version before, unless there was none, it was not requested, or a compaction has removed it.
    pub previous: Option<KeyValue>,
}

impl Event {
    /// Returns whether the key was deleted.
    pub const fn is_delete(&self) -> bool {
        self.current.version == 0
    }

    /// Returns its size in memory.
    pub fn bytes(&self) -> usize {
        self.current.bytes() + self.previous.as_ref().map_or(0, KeyValue::bytes)
    }
}

/// The result of a [`Query`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The state of the partition when the read began.
    pub state: Partition,
    /// The keys.
    pub keys: Vec<KeyValue>,
    /// The number of keys after those that were only counted.
    pub counted: u64,
    /// The keys that the page does not cover.
    pub rest: Option<Span>,
    /// The events.
    pub events: Vec<Event>,
    /// The first event that the page does not cover, if it ends early.
    pub next_event: Option<EventPosition>,
    /// The leases, with their native ids.
    pub leases: Vec<(i64, LeaseId)>,
}

impl Query {
    /// Returns whether it reads so few rows that the caller need not expect to be blocked.
    pub fn is_short(&self) -> bool {
        match &self.wanted {
            Wanted::State => true,
            Wanted::Keys(keys) => keys.span.is_single(),
            Wanted::Leases(ids) => ids.len() <= 1,
            Wanted::Events(_) | Wanted::AllLeases(_) => false,
        }
    }

    /// Executes the query. Entries may be applied meanwhile.
    pub fn run(
        &self,
        view: &dyn View,
        counts: &mut dyn CountCache,
    ) -> Result<Result<Answer, Refusal>, ApplyError> {
        let reader = PartitionReader { view, id: self.partition, floor: self.floor };
        let mut answer = Answer { state: reader.state()?, ..Answer::default() };
        match &self.wanted {
            Wanted::State => {}
            Wanted::Keys(query) => return keys(reader, query, counts, answer),
            Wanted::Events(query) => return events(reader, query, answer),
            Wanted::Leases(ids) => {
                for id in ids {
                    let row = view.get(&reader.id.lease_key(*id))?;
                    answer.leases.extend(Some(*id).zip(row.as_ref().map(named_lease).transpose()?));
                }
            }
            Wanted::AllLeases(first) => {
                let (from, to) = (reader.id.lease_key(*first), reader.id.end_of(ETCD_LEASE));
                for (row_key, row) in view.scan(&from, &to, ETCD_PAGE_ROWS)? {
                    answer.leases.extend(split_lease_key(&row_key).zip(Some(named_lease(&row)?)));
                }
            }
        }
        Ok(Ok(answer))
    }
}

impl Partition {
    /// Returns the revision that a read means, unless it is in the future or compacted.
    pub const fn readable(&self, revision: u64) -> Result<u64, Refusal> {
        match revision {
            0 => Ok(self.revision),
            _ if revision > self.revision => Err(Refusal::FutureRevision),
            _ if revision < self.compacted => Err(Refusal::Compacted(self.compacted)),
            _ => Ok(revision),
        }
    }
}

fn keys(
    reader: PartitionReader<'_>,
    query: &KeysQuery,
    counts: &mut dyn CountCache,
    mut answer: Answer,
) -> Result<Result<Answer, Refusal>, ApplyError> {
    let revision = match answer.state.readable(query.revision) {
        Ok(revision) => revision,
        Err(Refusal::Compacted(_)) if query.is_continued => query.revision,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let (mut bytes, mut work, mut chunks) = (0, 0, 0);
    answer.rest = Some(query.span.clone());
    // A chunk begins only if it will probably fit, since the rest of it would be read again.
    while let Some(span) =
        answer.rest.take_if(|_| bytes < ETCD_PAGE_BYTES / 2 && work < ETCD_PAGE_ROWS)
    {
        if answer.keys.len() >= query.limit {
            let (counted, rest) = count::count(reader, span, revision, counts)?;
            (answer.counted, answer.rest) = (answer.counted + counted, rest);
            break;
        }
        // Rows may be newer than the revision, so a query that has found too few reads more at a time.
        let limit = (query.limit - answer.keys.len()).max(chunks);
        let chunk = reader.first_keys(&span, revision, limit)?;
        chunks += 1;
        (answer.rest, work) = (chunk.rest, work + chunk.work);
        for mut found in chunk.keys {
            if answer.keys.len() >= query.limit {
                answer.counted += 1;
                continue;
            }
            if bytes >= ETCD_PAGE_BYTES {
                answer.rest = Some(Span { from: found.key, to: span.to });
                break;
            }
            if !query.has_values {
                // A copy, since the key may keep the values of its block in memory.
                (found.key, found.value) = (Bytes::copy_from_slice(&found.key), Bytes::new());
            }
            bytes += found.bytes();
            answer.keys.push(found);
        }
    }
    // A version that was found is right in any case.
    if !query.span.is_single() || answer.keys.is_empty() {
        let now = reader.state()?;
        if revision < now.trimmed.revision {
            return Ok(Err(Refusal::Compacted(now.compacted)));
        }
    }
    Ok(Ok(answer))
}

fn events(
    reader: PartitionReader<'_>,
    query: &EventsQuery,
    mut answer: Answer,
) -> Result<Result<Answer, Refusal>, ApplyError> {
    let end = EventPosition::first_of(query.until.min(answer.state.revision) + 1);
    let (from, to) = (reader.id.event_key(query.from), reader.id.event_key(end));
    let (mut rows, mut has_more) = (Vec::<(Bytes, Bytes)>::new(), from < to);
    // The last row may serve only as the start of the next page.
    while has_more && rows.len() < 2 {
        let from = rows.last().map_or_else(|| from.clone(), |(last, _)| super::range::after(last));
        let found;
        (found, has_more) = reader.view.scan_step(&from, &to, ETCD_PAGE_EVENTS + 1 - rows.len())?;
        rows.extend(found);
    }
    let (mut bytes, mut is_complete) = (0, true);
    for (number, (row_key, row)) in (1..).zip(&rows) {
        let Some(position) = split_event_key(row_key) else { continue };
        if (has_more && number == rows.len()) || bytes >= ETCD_PAGE_BYTES {
            answer.next_event = Some(position);
            break;
        }
        let (row, revision) = (EventRow::decode(row)?, position.revision);
        if !query.span.contains(&row.key) {
            continue;
        }
        let current = match row.is_delete {
            true => Some(KeyValue { key: row.key.clone(), revision, ..KeyValue::default() }),
            false => reader.get(&row.key, revision)?.filter(|found| found.revision == revision),
        };
        let Some(current) = current else {
            is_complete = false;
            break;
        };
        let previous = match query.has_previous && row.past_bytes > 0 {
            true => reader.view.get(&reader.id.past_key(&row.key, revision))?,
            false => None,
        };
        let previous = previous.as_ref().map(Row::decode).transpose()?;
        let event = Event { current, previous: previous.map(|it| KeyValue::of(row.key, it)) };
        bytes += event.bytes();
        answer.events.push(event);
    }
    let now = reader.state()?;
    if query.from.revision <= now.removed {
        return Ok(Err(Refusal::Compacted(now.compacted)));
    }
    if !is_complete {
        let reason = "the version that it has written is missing".to_owned();
        return Err(CodecError::Malformed { what: "event", reason }.into());
    }
    Ok(Ok(answer))
}
