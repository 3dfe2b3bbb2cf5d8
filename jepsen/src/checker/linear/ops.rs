//! The operations of a register, as input of the three algorithms.
//!
//! Why it exists: the algorithms need small numbers and few operations. Promises: [`simplified`]
//! changes no verdict: its result is linearizable exactly when its input is. Relies on: calls have
//! different positions in the history.

use std::collections::HashMap;

use crate::history::{Event, History, Kind, LogPosition, Process, Value};

/// The number of a value of one key.
pub(super) type ValueId = u32;
/// The number for absence, the initial state of every key.
pub(super) const NIL: ValueId = 0;
/// The number for any value that no later operation reads.
pub(super) const JUNK: ValueId = u32::MAX;
/// The return of an operation that may take effect at any later time, or never.
pub(super) const OPEN: usize = usize::MAX;

/// The effect of an operation on the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Reads this value.
    Read(ValueId),
    /// Writes this value.
    Write(ValueId),
    /// Replaces the first value by the second.
    Cas(ValueId, ValueId),
}

impl Action {
    /// Returns the next state, if the operation is possible in this state.
    pub(super) fn apply(self, state: ValueId) -> Option<ValueId> {
        match self {
            Self::Read(value) => (value == state).then_some(state),
            Self::Write(value) => Some(value),
            Self::Cas(old, new) => (old == state).then_some(new),
        }
    }

    /// Returns the value that it reads.
    pub(super) fn observes(self) -> Option<ValueId> {
        match self {
            Self::Read(value) | Self::Cas(value, _) => Some(value),
            Self::Write(_) => None,
        }
    }

    /// Returns the value that it writes, if that may differ from the state before.
    pub(super) fn produces(self) -> Option<ValueId> {
        match self {
            Self::Read(_) => None,
            Self::Write(value) | Self::Cas(_, value) => Some(value),
        }
    }

    /// Returns whether it can change the state.
    pub(super) fn changes(self) -> bool {
        match self {
            Self::Read(_) => false,
            Self::Write(_) => true,
            Self::Cas(old, new) => old != new,
        }
    }
}

/// An operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Op {
    /// The position of its invocation in the history.
    pub(super) call: usize,
    /// The position by which it must have taken effect, or [`OPEN`].
    pub(super) ret: usize,
    /// Its effect.
    pub(super) action: Action,
    /// The log position in the server's response.
    pub(super) log_position: Option<LogPosition>,
    /// The position of its completion in the history, whatever its outcome.
    pub(super) end: Option<usize>,
}

/// All operations on one key, in the order of their invocations.
#[derive(Debug, Default)]
pub(super) struct Register {
    /// The key; nil if the history has only one register.
    pub(super) key: Value,
    /// Operations that took effect, or may have.
    pub(super) ops: Vec<Op>,
    /// Operations that certainly had no effect, to explain values that must not have been read.
    pub(super) failed: Vec<Op>,
    /// The values by their numbers.
    pub(super) values: Vec<Value>,
}

impl Register {
    /// Returns a value as text.
    pub(super) fn show(&self, value: ValueId) -> String {
        let found = usize::try_from(value).ok().and_then(|position| self.values.get(position));
        found.map_or_else(|| "something".to_owned(), Value::to_string)
    }
}

/// Returns the registers of a history, in the order in which their keys appear; the error says why
/// the history has another form.
pub(super) fn registers(history: &History) -> Result<Vec<Register>, String> {
    let keyed = is_keyed(history);
    let mut taken = ParsedRegisters::default();
    let mut open: HashMap<Process, usize> = HashMap::new();
    for (position, event) in history.events.iter().enumerate() {
        if event.process == Process::Nemesis {
            continue;
        }
        if event.kind == Kind::Invoke {
            if let Some(before) = open.insert(event.process, position) {
                taken.take(history, keyed, before, None)?;
            }
        } else if let Some(invoke) = open.remove(&event.process) {
            taken.take(history, keyed, invoke, Some(position))?;
        } else if event.kind == Kind::Ok {
            return Err(format!(
                "event {} completes an operation without an invocation",
                event.index
            ));
        }
    }
    for invoke in open.into_values() {
        taken.take(history, keyed, invoke, None)?;
    }
    let mut registers = taken.registers;
    for register in &mut registers {
        register.ops.sort_by_key(|op| op.call);
        register.failed.sort_by_key(|op| op.call);
    }
    registers.sort_by_key(|register| {
        let first = |ops: &[Op]| ops.first().map_or(OPEN, |op| op.call);
        first(&register.ops).min(first(&register.failed))
    });
    Ok(registers)
}

/// Returns whether the values are `[key value]`. A `cas` does not show it: its argument is always a
/// pair.
fn is_keyed(history: &History) -> bool {
    let mut invoked = history
        .events
        .iter()
        .filter(|event| event.kind == Kind::Invoke && event.process != Process::Nemesis)
        .peekable();
    invoked.peek().is_some()
        && invoked.all(|event| match event.value.as_keyed() {
            Some((_, value)) => event.f != "cas" || value.as_keyed().is_some(),
            None => false,
        })
}

#[derive(Default)]
struct ParsedRegisters {
    registers: Vec<Register>,
    by_key: HashMap<Value, usize>,
    numbers: Vec<HashMap<Value, ValueId>>,
}

impl ParsedRegisters {
    fn take(
        &mut self,
        history: &History,
        keyed: bool,
        call: usize,
        end: Option<usize>,
    ) -> Result<(), String> {
        let at = |position: usize| history.events.get(position);
        let Some(invoke) = at(call) else { return Ok(()) };
        let complete = end.and_then(at);
        let kind = complete.map_or(Kind::Info, |event| event.kind);
        let (key, asked) = split(invoke, keyed)?;
        let answered = complete.map(|event| split(event, keyed)).transpose();
        let position = self.register(key);
        let action = match invoke.f.as_str() {
            // An unanswered read has no result.
            "read" if kind != Kind::Ok => return Ok(()),
            "read" => {
                let (answered_key, value) = answered?.unwrap_or((key, &Value::Nil));
                if answered_key != key {
                    return Err(format!(
                        "event {} has another key than its invocation",
                        invoke.index
                    ));
                }
                Action::Read(self.number(position, value))
            }
            "write" => Action::Write(self.number(position, asked)),
            "delete" => Action::Write(NIL),
            "cas" => {
                let Some((old, new)) = asked.as_keyed() else {
                    return Err(format!("event {}: a cas wants [old new]", invoke.index));
                };
                Action::Cas(self.number(position, old), self.number(position, new))
            }
            other => return Err(format!("{other:?} is no operation of a register")),
        };
        let ret = if kind == Kind::Ok { end.unwrap_or(OPEN) } else { OPEN };
        let log_position =
            complete.and_then(|event| event.log_position).filter(|_| kind == Kind::Ok);
        if let Some(register) = self.registers.get_mut(position) {
            let ops = if kind == Kind::Fail { &mut register.failed } else { &mut register.ops };
            ops.push(Op { call, ret, action, log_position, end });
        }
        Ok(())
    }

    fn register(&mut self, key: &Value) -> usize {
        if let Some(position) = self.by_key.get(key) {
            return *position;
        }
        let position = self.registers.len();
        self.by_key.insert(key.clone(), position);
        let values = vec![Value::Nil];
        self.registers.push(Register { key: key.clone(), values, ..Register::default() });
        self.numbers.push(HashMap::from([(Value::Nil, NIL)]));
        position
    }

    fn number(&mut self, position: usize, value: &Value) -> ValueId {
        let (Some(numbers), Some(register)) =
            (self.numbers.get_mut(position), self.registers.get_mut(position))
        else {
            return JUNK;
        };
        if let Some(number) = numbers.get(value) {
            return *number;
        }
        let number = ValueId::try_from(register.values.len()).unwrap_or(JUNK);
        assert!(number < JUNK, "a register's history holds fewer than 2^32 values");
        numbers.insert(value.clone(), number);
        register.values.push(value.clone());
        number
    }
}

fn split(event: &Event, keyed: bool) -> Result<(&Value, &Value), String> {
    if !keyed {
        return Ok((&Value::Nil, &event.value));
    }
    match event.value.as_keyed() {
        Some(pair) => Ok(pair),
        // A completion without a value belongs to the key of its invocation; the value is not used.
        None if event.kind != Kind::Ok => Ok((&Value::Nil, &Value::Nil)),
        None => Err(format!("event {} has no [key value]", event.index)),
    }
}

/// Returns the operations that matter for the verdict. An open operation whose value no other read
/// is removed: it may as well not have happened. If an open operation is the only possible writer
/// of a value that was read, it took effect before the first such read returned: it gets that
/// return. All values that no operation read become one value.
pub(super) fn simplified(ops: &[Op]) -> Vec<Op> {
    let mut ops = ops.to_vec();
    loop {
        let seen = Seen::of(&ops);
        let before = ops.len();
        ops.retain(|op| op.ret != OPEN || op.action.produces().is_some_and(|v| seen.is_seen(v)));
        let mut tightened = false;
        for op in &mut ops {
            if op.ret == OPEN
                && let Some(first) = op.action.produces().and_then(|value| seen.proof(value))
            {
                op.ret = first;
                tightened = true;
            }
        }
        if !tightened && ops.len() == before {
            break;
        }
    }
    let seen = Seen::of(&ops);
    let known = |value| if seen.is_seen(value) { value } else { JUNK };
    for op in &mut ops {
        op.action = match op.action {
            Action::Write(value) => Action::Write(known(value)),
            Action::Cas(old, new) => Action::Cas(old, known(new)),
            read @ Action::Read(_) => read,
        };
    }
    ops
}

#[derive(Clone, Copy)]
struct ValueObservation {
    /// The number of operations that wrote it.
    producers: u32,
    /// The first return of an operation that read it.
    first: usize,
    /// Whether any operation read it.
    seen: bool,
}

/// For each value, the operations that wrote and read it.
struct Seen(HashMap<ValueId, ValueObservation, super::search::Fast>);

impl Seen {
    fn of(ops: &[Op]) -> Self {
        let mut values: HashMap<ValueId, ValueObservation, super::search::Fast> =
            HashMap::default();
        let none = ValueObservation { producers: 0, first: OPEN, seen: false };
        for op in ops {
            if let Some(value) = op.action.produces() {
                values.entry(value).or_insert(none).producers += 1;
            }
            if let Some(value) = op.action.observes() {
                let sight = values.entry(value).or_insert(none);
                sight.seen = true;
                sight.first = sight.first.min(op.ret);
            }
        }
        Self(values)
    }

    fn is_seen(&self, value: ValueId) -> bool {
        self.0.get(&value).is_some_and(|sight| sight.seen)
    }

    /// Returns when the only writer of this value must have taken effect.
    fn proof(&self, value: ValueId) -> Option<usize> {
        let sight = self.0.get(&value)?;
        (value != NIL && sight.producers == 1 && sight.first != OPEN).then_some(sight.first)
    }
}
