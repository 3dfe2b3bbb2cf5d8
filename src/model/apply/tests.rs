//! Tests of `apply`: a group in memory, the effect of each command, and invariants.

mod batches;
mod bounds;
mod floors;
mod lease_log;
mod lease_reserve;
mod leases;
mod load;
mod model;
mod prefetch;
mod quota;
mod replay;
mod scenarios;
mod time_control_records;
pub(super) mod ttl_index;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;

use super::maintenance::namespace_has_rows;
use super::*;
use crate::lease::{LeaseId, LeaseState};
use crate::lease_log::CHANGE_LEASE_END;
use crate::op::{KeyExpiry, KeyOp, NamespaceSpec, Precondition, ReturnRow, WriteOp};
use crate::rejection::WriteRejection;
use crate::reply::KeyReply;
use crate::row::Row;
use crate::rows::data_key;
use crate::{Maintenance, NamespaceId, RequestFacts, ScopedIdempotencyKey, SlotRange};

pub(crate) use replay::in_format;

/// Rows in memory whose reads can be made to fail.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rows {
    pub(super) rows: BTreeMap<Bytes, Bytes>,
    broken: Cell<bool>,
    /// The start keys of scans.
    pub(super) scans: Scans,
}

/// The start keys of scans. Ignored when two groups are compared.
#[derive(Clone, Debug, Default)]
pub(super) struct Scans(pub(super) RefCell<Vec<Bytes>>);

impl PartialEq for Scans {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl Eq for Scans {}

impl View for Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if self.broken.get() {
            return Err(ViewError("the disk is gone".to_owned()));
        }
        Ok(self.rows.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        self.scans.0.borrow_mut().push(Bytes::copy_from_slice(from));
        let range = Bytes::copy_from_slice(from)..Bytes::copy_from_slice(to);
        let rows = self.rows.range(range).take(limit);
        Ok(rows.map(|(key, value)| (key.clone(), value.clone())).collect())
    }
}

impl Rows {
    pub(super) fn put(&mut self, effects: Vec<Effect>) {
        let effects = effects.into_iter().filter(|effect| !effect.is_control_record());
        for Effect { key, value, history: recorded } in effects {
            if let Some(recorded) = recorded.filter(|change| change.change_kind != CHANGE_LEASE_END)
            {
                assert_eq!(recorded.before, self.rows.get(&key).cloned(), "before, in the record");
            }
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
    }
}

/// A group that owns the slots below 100.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) rows: Rows,
    pub(super) index: u64,
    pub(super) leases: BTreeMap<LeaseId, LeaseState>,
}

impl Group {
    pub(super) fn new() -> Self {
        let mut group = Self { rows: Rows::default(), index: 0, leases: BTreeMap::new() };
        assert_eq!(group.run(&own(0, 99, 1)), Reply::Owned);
        group
    }

    pub(super) fn run(&mut self, command: &Command) -> Reply {
        self.outcome(command).reply
    }

    pub(super) fn outcome(&mut self, command: &Command) -> Outcome {
        self.index += 1;
        let mut metadata = MetadataCache::default();
        let command = Command::decode(&command.encode()).unwrap();
        let outcome = apply(&mut metadata, &self.rows, self.index, &command).unwrap();
        self.rows.put(outcome.effects.clone());
        self.rows.put(metadata.flush());
        for event in &outcome.leases {
            match event {
                LeaseEvent::Renewed(lease) => self.leases.insert(lease.id, *lease),
                LeaseEvent::Ended(id) => self.leases.remove(id),
            };
        }
        outcome
    }

    /// Applies an action, and returns the reply to its write of one key.
    pub(super) fn key(&mut self, space: &NamespaceSpec, op: KeyOp) -> KeyReply {
        match self.run(&request(Action::Key(*space, op))) {
            Reply::Key(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn row(&self, space: &NamespaceSpec, key: &str) -> Option<Row> {
        let bytes = self.rows.rows.get(&data_key(space.id, key.as_bytes()))?;
        Some(Row::decode(bytes).unwrap())
    }

    pub(super) fn value(&self, space: &NamespaceSpec, key: &str) -> Option<String> {
        self.row(space, key).map(|row| String::from_utf8_lossy(&row.value).into_owned())
    }
}

pub(super) fn slot(number: u16) -> Slot {
    Slot::new(number).unwrap()
}

pub(super) fn own(first: u16, last: u16, epoch: u64) -> Command {
    Command::SetOwnership {
        ranges: vec![SlotRange { first: slot(first), last: slot(last) }],
        epoch,
    }
}

pub(super) fn spread() -> NamespaceSpec {
    let (quota, value_bytes_max) = (None, 64);
    NamespaceSpec { id: NamespaceId(1), ordered: false, recorded: true, quota, value_bytes_max }
}

pub(super) fn ordered() -> NamespaceSpec {
    NamespaceSpec { id: NamespaceId(2), ordered: true, recorded: false, ..spread() }
}

/// Returns the command that a node proposes for a request, which no expired idempotency record holds up.
pub(super) fn proposal(request: Request) -> Command {
    let facts = RequestFacts { known_index: u64::MAX, ..RequestFacts::default() };
    Command::for_request(request, slot(3), facts)
}

pub(super) fn request(action: Action) -> Command {
    proposal(Request { epoch: 1, at_ms: 7, idempotency_key: None, action })
}

pub(super) fn request_with(facts: RequestFacts, action: Action) -> Command {
    let request = Request { epoch: 1, at_ms: 7, idempotency_key: None, action };
    Command::for_request(request, slot(3), facts)
}

pub(super) fn request_once(key: &str, fingerprint: u8, action: Action) -> Command {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let idempotency_key =
        Some(ScopedIdempotencyKey { space: NamespaceId(1), key, fingerprint: [fingerprint; 16] });
    proposal(Request { epoch: 1, at_ms: 7, idempotency_key, action })
}

/// Returns the command that a leader proposes for background work.
pub(super) fn background(work: Maintenance) -> Command {
    Command::for_maintenance(work, 9)
}

pub(super) fn on(key: &str, op: WriteOp) -> KeyOp {
    let key = Bytes::copy_from_slice(key.as_bytes());
    KeyOp {
        slot: slot(3),
        key,
        precondition: Precondition::None,
        op,
        return_row: ReturnRow::Nothing,
    }
}

pub(super) fn put(key: &str, value: &str) -> KeyOp {
    put_on(key, value, KeyExpiry::None)
}

pub(super) fn put_on(key: &str, value: &str, expiry: KeyExpiry) -> KeyOp {
    let value = Bytes::copy_from_slice(value.as_bytes());
    on(key, WriteOp::Put { value, content_type: None, expiry })
}

pub(super) fn delete(key: &str) -> KeyOp {
    on(key, WriteOp::Delete)
}
