//! Divides the calls of a namespace into the atomic steps of the model.
//!
//! Promises: a step of a call with an unknown outcome may happen at any time after the call was sent,
//! or never. A weak read may happen before it was sent, as far as its age allows.

use serde_json::{Value as Json, json};

use crate::workload::whole_api::call::{
    Expiry, KEYS, Lease, Line, Op, Recorded, User, code, index_of, lines, status,
};
use crate::workload::whole_api::model::{ANY, Action, refusals};
use crate::workload::whole_api::send::is_transient;

/// What the clocks of two nodes and the rounding may take from an age, in milliseconds.
const AGE_SLACK: u64 = 50;

/// An atomic part of a call.
#[derive(Clone, Debug)]
pub(super) struct Step<'a> {
    pub(super) of: &'a Recorded<'a>,
    pub(super) action: Action,
    /// The lease that it names or creates.
    pub(super) lease: Lease,
    /// Its result; `None` if it may not have happened.
    pub(super) seen: Option<Json>,
    /// The group and the index of its entry, or of the state that it has read.
    pub(super) position: Option<(u64, u64)>,
    /// Whether it certainly changed nothing.
    pub(super) is_read: bool,
    /// The earliest and the latest time at which it happened.
    pub(super) begin: u64,
    pub(super) end: u64,
    /// The steps of the same call that happened before it.
    pub(super) after: Vec<usize>,
}

/// The steps of a namespace.
#[derive(Debug, Default)]
pub(super) struct Steps<'a>(pub(super) Vec<Step<'a>>);

impl<'a> Step<'a> {
    /// Returns the step for a whole call.
    fn whole(of: &'a Recorded<'a>) -> Self {
        let (op, answer) = (&of.call.op, of.answer.as_ref());
        let seen = answer.map(|answer| answer.seen.clone());
        let position = answer.and_then(|answer| answer.position);
        let text = |path| seen.as_ref()?.pointer(path)?.as_str().map(str::to_owned);
        let id = text("/body/id").or_else(|| text("/body/lease"));
        let lease = op.lease().cloned().unwrap_or_else(|| Lease {
            id: id.unwrap_or_else(|| format!("{ANY}{}", of.operation.invoke.index)),
            group: match (op, position) {
                (Op::Grant { is_near: false, .. }, Some((group, _))) => group,
                _ => of.call.space.group,
            },
            is_far: op.is_far(),
        });
        let sent = of.operation.invoke.time;
        let begin = match op {
            Op::Get(get) if get.read.as_deref().is_some_and(|read| read != "linearizable") => {
                let age = answer.and_then(|answer| answer.age);
                age.map_or(0, |age| {
                    sent.saturating_sub((age + AGE_SLACK).saturating_mul(1_000_000))
                })
            }
            Op::Scan(scan) if scan.is_stale => 0,
            _ => sent,
        };
        let end = of.operation.complete.filter(|_| seen.is_some()).map_or(u64::MAX, |it| it.time);
        let is_read = op.is_read() || seen.as_ref().is_some_and(|seen| status(seen) >= 400);
        let action = Action::Op(op.clone());
        Self { of, action, lease, seen, position, is_read, begin, end, after: Vec::new() }
    }

    /// Returns its key, if it reads or writes a single one.
    pub(super) fn key(&self) -> Option<&str> {
        match &self.action {
            Action::Line(line) => Some(line.key()),
            Action::Op(Op::Get(get)) => Some(&get.key),
            Action::Op(Op::Write(write, _)) => Some(&write.key),
            _ => None,
        }
    }

    /// Returns whether it has succeeded in attaching something to its lease.
    fn has_attached(&self) -> bool {
        let Some(seen) = self.seen.as_ref().filter(|seen| code(seen).is_empty()) else {
            return false;
        };
        let Action::Op(Op::Txn(txn)) = &self.action else { return true };
        let has_succeeded = seen.pointer("/body/succeeded") == Some(&Json::Bool(true));
        let branch = if has_succeeded { &txn.then } else { &txn.otherwise };
        branch.iter().filter_map(Line::write).any(|write| write.lease().is_some())
    }

    /// Returns another step of the same call, which has no position and changes something.
    fn part(&self, action: Action, after: Vec<usize>) -> Self {
        let seen = self.seen.as_ref().map(|_| Json::Null);
        Self { action, seen, position: None, is_read: false, after, ..self.clone() }
    }

    /// Returns another step of the same call, which has read this.
    fn reading(&self, action: Action, seen: Json, after: Vec<usize>) -> Self {
        Self { seen: Some(seen), is_read: true, ..self.part(action, after) }
    }
}

impl<'a> Steps<'a> {
    fn push(&mut self, step: Step<'a>) -> usize {
        self.0.push(step);
        self.0.len() - 1
    }

    /// Adds the steps of a call that is refused for no reason of [`refusals`].
    pub(super) fn add(&mut self, of: &'a Recorded<'a>) {
        let mut whole = Step::whole(of);
        let is_unknown = whole.seen.is_none();
        if let (Some(seen), Some(_)) = (&whole.seen, of.call.op.lease())
            && of.call.user != User::Owner
        {
            let action = match of.call.op {
                Op::Revoke(_) => Action::MayEnd,
                _ => Action::HasRights(of.call.user),
            };
            if code(seen) == "forbidden" {
                self.push(whole.reading(action, false.into(), Vec::new()));
                return;
            } else if code(seen).is_empty() {
                // A node may remember that the user had the rights, or find them in its own replica.
                let check = Step { begin: 0, ..whole.reading(action, true.into(), Vec::new()) };
                whole.after.push(self.push(check));
            }
        }
        match &of.call.op {
            // No other call knows the lease, or depends on the later end of it.
            Op::Grant { .. } | Op::Renew(_) | Op::Drop if is_unknown => {}
            Op::Batch(all) => self.add_batch(&whole, all),
            Op::DeletePrefix(prefix) => {
                let view = self.push(whole.part(Action::View(prefix.clone()), Vec::new()));
                let keys = KEYS.iter().filter(|key| key.starts_with(prefix));
                let delete =
                    |key: &&str| whole.part(Action::DeleteViewed((*key).into()), vec![view]);
                let after = keys.map(|key| self.push(delete(key))).collect();
                if !is_unknown {
                    self.push(Step {
                        seen: whole.seen.clone(),
                        ..whole.part(Action::CountDeleted, after)
                    });
                }
            }
            Op::Acquire { name, expiry: Expiry::Ttl(ttl), owner, waits: true } => {
                let enqueue =
                    Action::Enqueue { name: name.clone(), owner: owner.clone(), ttl: *ttl };
                self.add_wait(&whole, name, enqueue);
            }
            Op::Acquire { name, .. } if is_unknown => {
                // The node removes the place of a request whose outcome it does not know.
                self.push(whole.part(Action::Leave(name.clone()), Vec::new()));
                self.push(whole);
            }
            // The node counts the keys of another group first, if that group responds in time.
            Op::Revoke(lease) if !of.call.space.holds(lease) => {
                let keys = whole.seen.as_ref().and_then(|seen| seen.pointer("/body/keys"));
                if let Some(keys) = keys.filter(|keys| **keys != 0).cloned() {
                    let count = whole.reading(Action::CountAttached, keys, Vec::new());
                    whole.after.push(self.push(count));
                }
                self.push(whole);
            }
            Op::Write(..) | Op::Txn(_) | Op::Acquire { .. } => drop(self.add_attaching(whole)),
            _ => drop(self.push(whole)),
        }
    }

    /// Adds a step that may attach something to a lease. The node reads a lease of another group
    /// first, and the group of the keys does not check it again. While the lease shares their group,
    /// another refusal may come first, and a branch that is not taken does not need the lease.
    fn add_attaching(&mut self, mut step: Step<'a>) -> usize {
        let space = &step.of.call.space;
        if !space.holds(&step.lease)
            && let Some(seen) = &step.seen
            && (!space.may_part_from(&step.lease)
                || code(seen) == "lease_not_found"
                || step.has_attached())
        {
            let is_alive = code(seen) != "lease_not_found";
            let action = Action::IsAlive(step.lease.clone());
            let read = self.push(step.reading(action, is_alive.into(), step.after.clone()));
            if !is_alive {
                return read;
            }
            step.after.push(read);
        }
        self.push(step)
    }

    fn add_wait(&mut self, whole: &Step<'a>, name: &str, enqueue: Action) {
        let member = |path| whole.seen.as_ref().and_then(|seen| seen.pointer(path));
        let token = member("/body/token").and_then(Json::as_u64);
        let position = token.map(|token| (whole.of.call.space.group, token));
        let mut last = self.push(Step { position, ..whole.part(enqueue, Vec::new()) });
        if let Some(seen) = &whole.seen {
            let own = || json!({ "lease": whole.lease.id, "token": token, "owner": member("/body/owner") });
            let holder = match code(seen) {
                "" => own(),
                "lock_held" => member("/holder").cloned().unwrap_or_default(),
                _ => seen.clone(),
            };
            last = self.push(whole.reading(Action::Holder(name.to_owned()), holder, vec![last]));
        }
        if token.is_none() {
            self.push(whole.part(Action::Leave(name.to_owned()), vec![last]));
        }
    }

    fn add_batch(&mut self, whole: &Step<'a>, all: &'a [Line]) {
        let space = &whole.of.call.space;
        let mut earlier: Vec<(&str, usize)> = Vec::new();
        for (number, line) in all.iter().enumerate() {
            let result = whole.seen.as_ref().and_then(|seen| lines(seen).get(number));
            let seen = result.filter(|result| !is_transient(status(result)));
            let has_failed =
                result.and_then(|it| it.get("outcome")).is_some_and(|it| it == "not_applied");
            let is_harmless = seen.is_none() && (has_failed || line.write().is_none());
            if is_harmless || !refusals::of_line(&whole.of.call, line).is_empty() {
                continue;
            }
            let is_read = line.write().is_none() || seen.is_some_and(|seen| status(seen) >= 400);
            let index = seen.filter(|_| !is_read).and_then(|seen| match seen.get("etag") {
                Some(etag) => index_of(etag.as_str()?),
                None => seen.get("revision").filter(|_| !space.is_ordered)?.as_u64(),
            });
            let after = earlier.iter().filter(|(key, _)| *key == line.key()).map(|it| it.1);
            let step = Step {
                lease: line.write().and_then(|it| it.lease()).unwrap_or(&whole.lease).clone(),
                seen: seen.cloned(),
                position: index.map(|index| (space.group, index)),
                is_read,
                end: if seen.is_some() { whole.end } else { u64::MAX },
                ..whole.part(Action::Line(line.clone()), after.collect())
            };
            let place = self.add_attaching(step);
            earlier.extend(seen.map(|_| (line.key(), place)));
        }
    }
}
