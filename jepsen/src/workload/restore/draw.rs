//! Chooses the operations of the workload `restore`.
//!
//! An *abandoned* key is never written again. `list` lists the restore points of the backup, `history` switches the
//! recording of a namespace's changes off or on, and `move` puts a key under a new lease.
//!
//! Promises: a key is reserved from the choice of an operation until its end, except for a read. A key whose
//! operation has an unknown outcome is abandoned. Other keys are abandoned at random, so that old values stay and
//! TTLs run out. At most one `list` and one `history` are under way.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;

use super::{HISTORY_OFF, HISTORY_ON, LAYOUTS, ORDERED, task};
use crate::checker::anomalies::{at, text};
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;
use crate::workload::Task;
use crate::workload::ttl_keys::{RecentKeys, random_ttl_ms};

/// A new key is made while fewer keys of its kind are free.
const FREE_KEYS: usize = 3;
/// A chosen key is abandoned with a chance of 1 in this number.
const ABANDON_ONE_IN: u32 = 5;
/// A `move` is directly followed by another one of its key, except with a chance of 1 in this number.
const LAST_MOVE_ONE_IN: i64 = 4;
/// The pause between two lists of the restore points.
const LIST_EVERY: Duration = Duration::from_millis(300);
/// The time for which the history of the ordered namespace stays on.
const HISTORY_STAYS: Duration = Duration::from_secs(12);

/// How a key is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyKind {
    Permanent,
    /// Together with a second key, in one transaction.
    Twins,
    Ttl,
    Leased,
}

/// A key that may be written again.
#[derive(Debug)]
struct Key {
    kind: KeyKind,
    is_free: bool,
    /// The value of its last acknowledged write; nil after a deletion.
    value: Value,
    /// The value before that write.
    previous: Value,
}

/// The state from which the next operation is chosen.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    keys: BTreeMap<String, Key>,
    /// The keys with a TTL or a lease.
    readable: RecentKeys,
    /// The last number that was used for a key or a value.
    number: i64,
    /// When the next `list` is due.
    list_due: Duration,
    /// When the next `history` is due; `None` before the first operation.
    history_due: Option<Duration>,
    may_history_be_off: bool,
}

impl Tasks {
    /// Returns the next operation.
    pub(super) fn next(&mut self, now: Duration, rng: &mut Rng) -> Option<Task> {
        if now >= self.list_due {
            self.list_due = Duration::MAX;
            return Some(task("list", Value::Nil));
        }
        if now >= *self.history_due.get_or_insert(now + HISTORY_STAYS / 2) {
            return Some(self.switch_history());
        }
        let kind = match rng.u32(..100) {
            0..20 => KeyKind::Permanent,
            20..30 => KeyKind::Twins,
            30..55 => KeyKind::Ttl,
            55..65 => KeyKind::Leased,
            _ => return Some(task("read", vec![self.readable.choose(now, rng)?])),
        };
        let name = self.reserve(kind, now, rng)?;
        self.use_key(&name, rng)
    }

    /// Returns the operation that directly follows a successful one.
    pub(super) fn after(&mut self, done: &Task) -> Option<Task> {
        match done.f.as_str() {
            // No client writes this key again, so every later restore point must have this value.
            "history" if done.value.as_text() == Some(HISTORY_OFF) => {
                let name = self.new_name(ORDERED);
                Some(task("put", vec![name.into(), self.new_value()]))
            }
            "rollback" => Some(task("read", vec![at(&done.value, 0).clone()])),
            // Leases that live only briefly may end while a restore point is taken.
            "move" if at(&done.value, 1).as_int()? % LAST_MOVE_ONE_IN != 0 => {
                let name = text(&done.value, 0)?;
                self.keys.get_mut(name).filter(|key| key.is_free)?.is_free = false;
                let ttl = at(&done.value, 2).clone();
                Some(task("move", vec![name.into(), self.new_value(), ttl]))
            }
            _ => None,
        }
    }

    /// Notes the end of an operation.
    pub(super) fn end(&mut self, done: &Task, completion: &Completion, now: Duration) {
        match done.f.as_str() {
            "list" => self.list_due = now + LIST_EVERY,
            "history" => {
                let is_on = done.value.as_text() == Some(HISTORY_ON)
                    && completion.outcome == OperationOutcome::Ok;
                self.may_history_be_off = !is_on;
                let stays = if is_on { HISTORY_STAYS } else { Duration::from_millis(200) };
                self.history_due = Some(now + stays);
            }
            "read" | "restore" => {}
            _ => self.release(done, completion),
        }
    }

    fn switch_history(&mut self) -> Task {
        self.history_due = Some(Duration::MAX);
        task("history", if self.may_history_be_off { HISTORY_ON } else { HISTORY_OFF })
    }

    /// Reserves a free or new key, and returns its name.
    fn reserve(&mut self, kind: KeyKind, now: Duration, rng: &mut Rng) -> Option<String> {
        let free = self.keys.iter().filter(|(_, key)| key.kind == kind && key.is_free);
        let free: Vec<String> = free.map(|(name, _)| name.clone()).collect();
        if free.len() >= FREE_KEYS {
            let name = rng.choice(free)?;
            if rng.u32(..ABANDON_ONE_IN) != 0 {
                self.keys.get_mut(&name)?.is_free = false;
                return Some(name);
            }
            self.keys.remove(&name);
        }
        let name = self.new_name(rng.choice(LAYOUTS)?);
        let key = Key { kind, is_free: false, value: Value::Nil, previous: Value::Nil };
        self.keys.insert(name.clone(), key);
        if matches!(kind, KeyKind::Ttl | KeyKind::Leased) {
            self.readable.add(name.as_str().into(), now);
        }
        Some(name)
    }

    /// Returns an operation on a reserved key.
    fn use_key(&mut self, name: &str, rng: &mut Rng) -> Option<Task> {
        let value = self.new_value();
        let ttl = Value::Int(random_ttl_ms(rng));
        let key = self.keys.get(name)?;
        let exists = key.value != Value::Nil;
        let can_roll_back = key.previous != Value::Nil;
        let name = Value::from(name);
        Some(match (key.kind, rng.u32(..10)) {
            (KeyKind::Twins, 0) if exists => task("transact", vec![name]),
            (KeyKind::Twins, _) => task("transact", vec![name, value]),
            (_, 0) => task("versions", vec![name]),
            (KeyKind::Permanent | KeyKind::Ttl, 1..3) if can_roll_back => {
                task("rollback", vec![name, key.previous.clone()])
            }
            (KeyKind::Permanent, 3..5) if exists => task("delete", vec![name]),
            (KeyKind::Permanent, _) => task("put", vec![name, value]),
            (_, 3..6) if exists => task("renew", vec![name]),
            (KeyKind::Ttl, _) => task("put", vec![name, value, ttl]),
            (KeyKind::Leased, _) => task("move", vec![name, value, ttl]),
        })
    }

    fn release(&mut self, done: &Task, completion: &Completion) {
        let Some(name) = text(&done.value, 0) else { return };
        if matches!(completion.outcome, OperationOutcome::Info(_)) {
            self.keys.remove(name);
        }
        let Some(key) = self.keys.get_mut(name) else { return };
        key.is_free = true;
        let is_write = !["renew", "versions"].contains(&done.f.as_str());
        let is_expired = completion.extra.get("expired") == Some(&Value::Bool(true));
        if is_write && !is_expired && completion.outcome == OperationOutcome::Ok {
            key.previous = std::mem::replace(&mut key.value, at(&done.value, 1).clone());
        }
    }

    fn new_name(&mut self, layout: &str) -> String {
        self.number += 1;
        format!("{layout}-{}", self.number)
    }

    fn new_value(&mut self) -> Value {
        self.number += 1;
        Value::Int(self.number)
    }
}
