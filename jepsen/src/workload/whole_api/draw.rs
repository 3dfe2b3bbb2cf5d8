//! Draws random operations.
//!
//! Promises: ETags, revisions, tokens and leases come from earlier responses of the same namespace,
//! so that conditions often hold, and so that the checker knows the write that each of them names.

use std::collections::BTreeMap;

use fastrand::Rng;
use serde_json::Value as Json;

use super::call::{
    Answer, Call, Change, Condition, Expiry, FOLDER, Get, KEYS, LOCKS, LONG_TTL, Lease, Line, Op,
    Patch, PatchStep, Proof, Returns, SHORT_TTL, Scan, Space, Test, Txn, User, Write, YEAR_TTL,
    lines, walk,
};
use super::{malformed, text};

/// The size of a large value.
const LARGE_BYTES: usize = 70_000;
/// The number of the newest leases that operations use.
const LEASES: usize = 3;
/// A key that is one byte too long.
const LONG_KEY: &str = "{t}b/2-longest+";
const MEMBERS: [&str; 3] = ["p", "q", "r"];
pub(super) const COMPARISONS: [&str; 6] = ["eq", "ne", "lt", "le", "gt", "ge"];
pub(super) const NUMBERS: [&str; 3] = ["revision", "version", "created"];
pub(super) const STEPS: [&str; 6] = ["add", "remove", "replace", "move", "copy", "test"];

/// What the responses of a namespace have shown.
#[derive(Debug, Default)]
pub(super) struct Hints {
    /// For each key, the newest of each member of an envelope.
    rows: BTreeMap<String, BTreeMap<&'static str, Json>>,
    leases: Vec<Lease>,
    /// For each lock, the token and the lease with which it was acquired last.
    holders: BTreeMap<String, (u64, Lease)>,
    /// A session, and the index that it has seen.
    pub(super) session: Option<(String, u64)>,
}

impl Hints {
    /// Takes note of a response.
    pub(super) fn learn(&mut self, call: &Call, answer: &Answer) {
        let seen = &answer.seen;
        if let Op::Write(Write { key, change: Change::Put { value, .. }, .. }, _) = &call.op {
            self.rows.entry(key.clone()).or_default().insert("value", value.as_str().into());
        }
        match &call.op {
            Op::Get(Get { key, is_envelope: false, .. }) | Op::Write(Write { key, .. }, _) => {
                self.learn_row(key, seen);
            }
            Op::Batch(all) => {
                all.iter()
                    .zip(lines(seen))
                    .for_each(|(line, seen)| self.learn_row(line.key(), seen));
            }
            _ => walk(seen, &mut |object| {
                let key = object.get("key").and_then(Json::as_str);
                key.into_iter().for_each(|key| self.learn_row(key, object));
            }),
        }
        let id = seen.pointer("/body/id").or(seen.pointer("/body/lease")).and_then(Json::as_str);
        let (Some(id), Some((group, _))) = (id, answer.position) else { return };
        if call.user != User::Owner && call.op.lease().is_none() {
            return;
        }
        let is_far = call.op.is_far();
        let group = if is_far { group } else { call.space.group };
        let lease = call.op.lease().cloned().unwrap_or(Lease { id: id.to_owned(), group, is_far });
        if let Op::Acquire { name, .. } = &call.op {
            let token = seen.pointer("/body/token").and_then(Json::as_u64).unwrap_or_default();
            self.holders.insert(name.clone(), (token, lease.clone()));
        }
        if matches!(call.op, Op::Grant { .. } | Op::Acquire { .. }) && !self.leases.contains(&lease)
        {
            self.leases.insert(0, lease);
            self.leases.truncate(LEASES);
        }
    }

    fn learn_row(&mut self, key: &str, object: &Json) {
        if object.get("etag").is_some() {
            let row = self.rows.entry(key.to_owned()).or_default();
            for name in ["etag", "value", "revision", "version", "created"] {
                row.extend(object.get(name).map(|value| (name, value.clone())));
            }
        }
    }
}

/// Draws the operations of one namespace.
pub(super) struct Draw<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) space: &'a Space,
    pub(super) hints: &'a Hints,
    /// A number that no other operation has.
    pub(super) number: u64,
    /// The number of malformed requests so far; they are sent in turn.
    pub(super) malformed: &'a mut usize,
}

impl Draw<'_> {
    fn one_in(&mut self, count: u32) -> bool {
        self.rng.u32(..count) == 0
    }

    fn one_of(&mut self, texts: &[&str]) -> String {
        self.rng.choice(texts).map(|text| (*text).to_owned()).unwrap_or_default()
    }

    fn key(&mut self) -> String {
        if self.one_in(150) { LONG_KEY.to_owned() } else { self.one_of(&KEYS) }
    }

    /// Returns a member of the envelope of a key, sometimes that of another key.
    fn hint(&mut self, key: &str, name: &str) -> Option<&Json> {
        let key = if self.one_in(5) { self.key() } else { key.to_owned() };
        self.hints.rows.get(&key)?.get(name)
    }

    fn etag(&mut self, key: &str) -> String {
        let (is_foreign, group) = (self.one_in(20), self.space.group);
        match self.hint(key, "etag").and_then(Json::as_str) {
            // The right index in another group.
            Some(etag) if is_foreign => {
                etag.replacen(&group.to_string(), &(group + 1).to_string(), 1)
            }
            Some(etag) => etag.to_owned(),
            None => format!("{group}-1"),
        }
    }

    fn lease(&mut self) -> Option<Lease> {
        self.rng.choice(&self.hints.leases).cloned()
    }

    fn ttl(&mut self) -> u64 {
        match self.rng.u32(..6) {
            0..3 => SHORT_TTL,
            3 => YEAR_TTL,
            _ => LONG_TTL,
        }
    }

    /// Returns any operation.
    pub(super) fn any(&mut self) -> Op {
        match self.rng.u32(..100) {
            0..21 => self.read(),
            21..50 => {
                let lease = self.lease();
                let mut write = self.write(lease.as_ref(), true);
                write.condition = self.condition(&write.key, 2);
                let returns = match (&write.change, self.rng.u32(..4)) {
                    (Change::Put { .. } | Change::Delete, 0) => Returns::Previous,
                    (Change::Put { .. }, 1) => Returns::Representation,
                    _ => Returns::Nothing,
                };
                Op::Write(write, returns)
            }
            50 if self.space.value_bytes > LARGE_BYTES => self.large_result(),
            50..70 => Op::Txn(self.txn()),
            70..76 => self.batch(),
            76 => Op::DeletePrefix(self.one_of(&[FOLDER, FOLDER, "{t}"])),
            77..85 => self.lease_op(),
            85..96 => self.lock_op(),
            _ => match malformed::ALL.get(*self.malformed % malformed::ALL.len()) {
                Some((name, code)) if *code != "cross_group" || !self.space.is_ordered => {
                    *self.malformed += 1;
                    Op::Malformed((*name).to_owned())
                }
                _ => self.read(),
            },
        }
    }

    /// Returns an operation that is interesting only directly after the given one.
    pub(super) fn after(&mut self, last: &Op) -> Option<Op> {
        match last {
            Op::Acquire { name, waits: true, .. } if !self.one_in(3) => {
                Some(Op::Release(name.clone(), Proof::Token(self.hints.holders.get(name)?.0)))
            }
            Op::Write(Write { key, change: Change::Put { value, .. }, .. }, _) => {
                let key = key.clone();
                if value.ends_with('}') {
                    let change = Change::Patch(Patch::Json(vec![self.patch_step()]));
                    Some(Op::Write(
                        Write { key, change, condition: Condition::None },
                        Returns::Nothing,
                    ))
                } else {
                    (text::length(value) >= LARGE_BYTES)
                        .then(|| Op::Get(Get { key, ..Get::default() }))
                }
            }
            _ => None,
        }
    }

    /// Returns an operation that changes nothing.
    pub(super) fn read(&mut self) -> Op {
        match (self.rng.u32(..20), self.lease()) {
            (0..5, _) => Op::Scan(self.scan()),
            (5 | 6, _) => Op::ReadLock(self.one_of(&LOCKS)),
            (7 | 8, Some(lease)) => Op::ReadLease(lease),
            _ => Op::Get(self.get()),
        }
    }

    fn get(&mut self) -> Get {
        let (key, form) = (self.key(), self.rng.u32(..5));
        let condition = match self.rng.u32(..12) {
            0 => Condition::ModifiedSince { is_future: self.rng.bool() },
            1 => Condition::UnmodifiedSince { is_future: self.rng.bool() },
            _ => self.condition(&key, 2),
        };
        let read =
            self.one_in(3).then(|| self.one_of(&["linearizable", "session", "stale", "bounded"]));
        let has_session = read.as_deref() == Some("session") || self.one_in(4);
        let session = self.hints.session.clone().filter(|_| has_session);
        Get { key, is_head: form == 0, is_envelope: form > 2, condition, read, session }
    }

    fn scan(&mut self) -> Scan {
        let mut scan =
            Scan { fields: self.one_of(&["key", "meta", "value", "count"]), ..Scan::default() };
        match self.rng.u32(..3) {
            0 => scan.prefix = Some(self.one_of(&[FOLDER, "{t}", KEYS[0]])),
            1 => {
                scan.start = self.rng.bool().then(|| self.one_of(&[KEYS[0], FOLDER, KEYS[1]]));
                scan.end = self.rng.bool().then(|| self.one_of(&[KEYS[2], KEYS[3]]));
            }
            _ => {}
        }
        scan.is_stale = self.one_in(8);
        if scan.fields != "count" {
            (scan.is_reverse, scan.has_delimiter) = (self.one_in(3), self.one_in(4));
            scan.is_stream = self.one_in(4);
            // Without a history, pages are not of one view.
            let has_pages = self.space.has_history && !scan.is_stream && self.rng.bool();
            scan.limit = has_pages.then(|| self.rng.usize(1..3));
        }
        scan
    }

    /// Returns a condition with at most so many ETags.
    fn condition(&mut self, key: &str, most: usize) -> Condition {
        let etags = (0..self.rng.usize(1..=most)).map(|_| self.etag(key)).collect();
        match self.rng.u32(..20) {
            0 | 1 => Condition::Exists,
            2 | 3 => Condition::Missing,
            4..7 => Condition::Match(etags),
            7 | 8 if most > 1 => Condition::NoneMatch(etags),
            9 if most > 1 => Condition::WeakMatch(self.etag(key)),
            _ => Condition::None,
        }
    }

    /// Returns a value. Only a request for one key can carry the largest ones.
    fn value(&mut self, is_alone: bool) -> String {
        let (limit, end) = (self.space.value_bytes, format!("v{}", self.number));
        let is_small = limit < LARGE_BYTES;
        match self.rng.u32(..40) {
            0..12 => self.rng.i64(-9..20).to_string(),
            12 | 13 => format!("{}.50", self.rng.u32(..9)),
            14..24 => format!(r#"{{"q":{},"p":{}}}"#, self.rng.u32(..2), self.rng.u32(..2)),
            24 => String::new(),
            25 | 26 => format!("\u{ff}{end}"),
            27..36 if is_small => {
                let length = self.rng.choice([limit - 1, limit, limit, limit + 1]);
                text::filled(length.unwrap_or(limit), &end)
            }
            27 if is_alone => text::filled(limit + self.rng.usize(..2), &end),
            28..34 => text::filled(LARGE_BYTES, &end),
            _ => end,
        }
    }

    fn patch(&mut self, key: &str) -> Patch {
        let value = self.hint(key, "value").and_then(Json::as_str);
        let is_object = value.is_some_and(|value| value.ends_with('}'));
        match self.rng.u32(if is_object { 5..20 } else { 0..9 }) {
            0..4 => {
                let operand = self.one_of(&["1", "-3", "7", "0.25", "-1.50"]);
                Patch::Number(self.one_of(&["add", "add", "max", "min"]), operand)
            }
            4 | 5 => Patch::Append(self.one_of(&["x", "yz"])),
            6 | 7 => {
                // The members are sorted, since not every JSON library keeps their order.
                let members = MEMBERS.iter().skip(self.rng.usize(..3)).take(2);
                let value = |rng: &mut Rng| (rng.u32(..3) > 0).then(|| rng.i64(0..2));
                Patch::Merge(members.map(|name| ((*name).to_owned(), value(self.rng))).collect())
            }
            _ => Patch::Json((0..self.rng.u32(1..3)).map(|_| self.patch_step()).collect()),
        }
    }

    fn patch_step(&mut self) -> PatchStep {
        // A put writes the first two members.
        let pairs = [("p", "q"), ("q", "p"), ("q", "p"), ("r", "q"), ("p", "r")];
        let (member, from) = self.rng.choice(pairs).unwrap_or_default();
        let (member, from) = (member.to_owned(), from.to_owned());
        PatchStep { op: self.one_of(&STEPS), member, from, value: self.rng.i64(0..2) }
    }

    fn write(&mut self, lease: Option<&Lease>, is_alone: bool) -> Write {
        let key = self.key();
        let change = match self.rng.u32(..20) {
            0..11 => Change::Put {
                value: self.value(is_alone),
                content_type: self.one_in(3).then(|| "text/plain".to_owned()),
                expiry: match (self.rng.u32(..6), lease) {
                    (0, _) => Expiry::Ttl(self.ttl()),
                    (1 | 2, Some(lease)) => Expiry::Lease(lease.clone()),
                    _ => Expiry::Never,
                },
            },
            11..15 => Change::Delete,
            _ => Change::Patch(self.patch(&key)),
        };
        Write { key, change, condition: Condition::None }
    }

    fn line(&mut self, lease: Option<&Lease>) -> Line {
        if self.one_in(3) { Line::Get(self.key()) } else { Line::Write(self.write(lease, false)) }
    }

    fn batch(&mut self) -> Op {
        let count = self.rng.u32(2..5);
        let line = |_| {
            let lease = self.lease();
            let mut line = self.line(lease.as_ref());
            if let Line::Write(write) = &mut line {
                write.condition = self.condition(&write.key, 1);
            }
            line
        };
        Op::Batch((0..count).map(line).collect())
    }

    fn branch(&mut self, lease: Option<&Lease>, least: usize) -> Vec<Line> {
        let mut lines: Vec<Line> = Vec::new();
        for _ in 0..self.rng.usize(least..6) {
            let line = self.line(lease);
            let is_written = |it: &Line| it.write().is_some() && it.key() == line.key();
            let is_duplicate = line.write().is_some() && lines.iter().any(is_written);
            let is_kept = !is_duplicate || self.one_in(20);
            lines.push(if is_kept { line } else { Line::Get(line.key().to_owned()) });
        }
        lines
    }

    fn txn(&mut self) -> Txn {
        let count = self.rng.choice([0, 1, 1, 1, 2, 3]).unwrap_or_default();
        let tests = (0..count).map(|_| self.test()).collect();
        let lease = self.lease();
        Txn {
            tests,
            then: self.branch(lease.as_ref(), 1),
            otherwise: self.branch(lease.as_ref(), 0),
        }
    }

    /// Returns the last write of a namespace: a transaction that gives each key a time to live of its
    /// own, short and long ones in turn. Earlier keys are mostly written again before they expire.
    pub(super) fn last(&mut self) -> Op {
        let ttls = [SHORT_TTL, LONG_TTL].into_iter().cycle().skip(self.rng.usize(..2));
        let puts = KEYS.into_iter().zip(ttls).map(|(key, ttl)| {
            let expiry = Expiry::Ttl(ttl);
            let change = Change::Put { value: "last".into(), content_type: None, expiry };
            Line::Write(Write { key: key.into(), change, condition: Condition::None })
        });
        Op::Txn(Txn { then: puts.collect(), ..Txn::default() })
    }

    /// Returns a transaction that writes a large value, and reads it too often.
    fn large_result(&mut self) -> Op {
        let (key, value) = (self.one_of(&KEYS), text::filled(LARGE_BYTES, "result"));
        let mut then = vec![Line::Get(key.clone()); 120];
        let change = Change::Put { value, content_type: None, expiry: Expiry::Never };
        then.insert(0, Line::Write(Write { key, change, condition: Condition::None }));
        Op::Txn(Txn { then, ..Txn::default() })
    }

    fn test(&mut self) -> (String, Test) {
        let (key, op) = (self.key(), self.one_of(&COMPARISONS));
        let test = match self.rng.u32(..10) {
            0 => Test::Exists(self.rng.bool()),
            1 => Test::Etag(self.etag(&key)),
            2 | 3 => {
                let value = self.hint(&key, "value").and_then(Json::as_str);
                let value = value.filter(|value| text::length(value) <= LARGE_BYTES);
                Test::Value(op, value.unwrap_or("5").to_owned())
            }
            _ => {
                let (member, is_zero) = (self.one_of(&NUMBERS), self.one_in(6));
                let given = self.hint(&key, &member).and_then(Json::as_u64).filter(|_| !is_zero);
                Test::Number(op, member, given.unwrap_or(0))
            }
        };
        (key, test)
    }

    fn lease_op(&mut self) -> Op {
        match (self.rng.u32(..8), self.lease()) {
            (0..3, Some(lease)) => Op::Renew(lease),
            (3 | 4, Some(lease)) => Op::Revoke(lease),
            _ => Op::Grant { ttl: self.ttl(), is_near: !self.one_in(3) },
        }
    }

    fn lock_op(&mut self) -> Op {
        let (name, owner) = (self.one_of(&LOCKS), format!("o{}", self.number));
        let holder = self.hints.holders.get(&name).cloned();
        let (expiry, waits) = match (self.rng.u32(..12), holder, self.lease()) {
            (0..3, Some((token, _)), _) => return Op::Release(name, Proof::Token(token)),
            (3 | 4, Some((_, lease)), _) | (5, _, Some(lease)) => {
                return Op::Release(name, Proof::Lease(lease));
            }
            (6, Some((_, lease)), _) | (7 | 8, _, Some(lease)) => (Expiry::Lease(lease), false),
            (9 | 10, ..) => (Expiry::Ttl(LONG_TTL), true),
            _ => (Expiry::Ttl(self.ttl()), false),
        };
        Op::Acquire { name, expiry, owner, waits }
    }
}
