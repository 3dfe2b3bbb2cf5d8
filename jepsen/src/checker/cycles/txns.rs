//! Parses the list-append transactions of a history, and converts them for `adya`.
//!
//! Promises: an unanswered transaction has the micro-operations of its invocation, and its reads
//! have no results; an invocation without completion counts as `info`. Relies on: `txn` values of
//! the form `[[:append k v] [:r k list-or-nil]]`.

use std::collections::{BTreeSet, HashMap};

use adya::history::{Interner, Mop, Op, OpType, ReadValue, Scalar};

use crate::history::{Event, History, Kind, Process, Value};

/// An operation of a transaction.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum MicroOp {
    /// `[:append key element]`.
    Append {
        /// The key of the list.
        key: Value,
        /// The appended element.
        element: Value,
    },
    /// `[:r key list]`.
    Read {
        /// The key of the list.
        key: Value,
        /// The content of the list; `None` if it is not known.
        list: Option<Vec<Value>>,
    },
}

/// A transaction.
#[derive(Clone, Debug)]
pub(super) struct Txn {
    /// The index of its invocation.
    pub(super) invoke: u64,
    /// The index of its completion.
    pub(super) complete: Option<u64>,
    /// The position of its invocation in the history.
    pub(super) call: usize,
    /// The position of its completion, or the end of the history.
    pub(super) ret: usize,
    /// How it ended.
    pub(super) kind: Kind,
    /// The process.
    pub(super) process: u64,
    /// The times of invocation and completion, where known.
    pub(super) times: (u64, u64),
    /// Its micro-operations.
    pub(super) micros: Vec<MicroOp>,
}

impl Txn {
    /// Returns the indexes of its events.
    pub(super) fn events(&self) -> impl Iterator<Item = u64> + use<> {
        std::iter::once(self.invoke).chain(self.complete)
    }

    /// Returns its name in the text of an anomaly.
    pub(super) fn named(&self) -> String {
        let end = self.complete.map_or_else(String::new, |index| format!("-{index}"));
        format!("the transaction of process {} (events {}{end})", self.process, self.invoke)
    }
}

/// All transactions of a history in the order of their invocations.
#[derive(Debug, Default)]
pub(super) struct Txns {
    /// The transactions.
    pub(super) all: Vec<Txn>,
}

impl Txns {
    /// Parses the transactions; the error says why this is no list-append history.
    pub(super) fn of(history: &History) -> Result<Self, String> {
        let mut all: Vec<Txn> = Vec::new();
        let mut open: HashMap<u64, usize> = HashMap::new();
        let mut appended: BTreeSet<(Value, Value)> = BTreeSet::new();
        for (position, event) in history.events.iter().enumerate() {
            let Process::Client(process) = event.process else { continue };
            if event.f != "txn" {
                return Err(format!("{:?} is no transaction (event {})", event.f, event.index));
            }
            if event.kind == Kind::Invoke {
                let micros = micros(event)?;
                for micro in &micros {
                    if let MicroOp::Append { key, element } = micro
                        && !appended.insert((key.clone(), element.clone()))
                    {
                        return Err(format!("{element} is appended to key {key} more than once"));
                    }
                }
                open.insert(process, all.len());
                let (invoke, times) = (event.index, (event.time, event.time));
                let (ret, kind) = (usize::MAX, Kind::Info);
                let complete = None;
                all.push(Txn {
                    invoke,
                    complete,
                    call: position,
                    ret,
                    kind,
                    process,
                    times,
                    micros,
                });
            } else if let Some(txn) = open.remove(&process).and_then(|at| all.get_mut(at)) {
                txn.complete = Some(event.index);
                txn.ret = position;
                txn.kind = event.kind;
                txn.times.1 = event.time;
                if event.kind == Kind::Ok {
                    let answered = micros(event)?;
                    if !same_shape(&txn.micros, &answered) {
                        return Err(format!("event {} does not match its invocation", event.index));
                    }
                    txn.micros = answered;
                }
            } else if event.kind == Kind::Ok {
                return Err(format!(
                    "event {} completes an operation without an invocation",
                    event.index
                ));
            }
        }
        Ok(Self { all })
    }

    /// Converts the transactions for `adya`, which identifies them by the indexes of their
    /// completions; one without a completion gets an index after the history.
    pub(super) fn for_adya(&self) -> Result<(adya::History, HashMap<u64, usize>), String> {
        let mut interner = Interner::default();
        let mut by_index = HashMap::new();
        let mut ops: Vec<((bool, usize), Op)> = Vec::with_capacity(self.all.len() * 2);
        let mut beyond = self.all.iter().flat_map(Txn::events).max().unwrap_or(0);
        for (position, txn) in self.all.iter().enumerate() {
            let mut value = Vec::with_capacity(txn.micros.len());
            for micro in &txn.micros {
                value.push(mop(&mut interner, micro)?);
            }
            // Each transaction gets its own process, so that a process that continues after `info`
            // causes no error.
            let process = i64::try_from(position).ok();
            let time = |nanoseconds: u64| i64::try_from(nanoseconds).ok();
            let index = txn.complete.unwrap_or_else(|| {
                beyond += 1;
                beyond
            });
            by_index.insert(index, position);
            let asked = Op {
                index: txn.invoke,
                kind: OpType::Invoke,
                process,
                value: value.clone(),
                time: time(txn.times.0),
            };
            let kind = match txn.kind {
                Kind::Ok => OpType::Ok,
                Kind::Fail => OpType::Fail,
                Kind::Info | Kind::Invoke => OpType::Info,
            };
            let done = Op { index, kind, process, value, time: time(txn.times.1) };
            ops.push(((false, txn.call), asked));
            ops.push(((txn.complete.is_none(), txn.ret.min(usize::MAX - 1)), done));
        }
        ops.sort_by_key(|(position, _)| *position);
        let ops = ops.into_iter().map(|(_, op)| op).collect();
        Ok((adya::History::from_ops(ops, interner), by_index))
    }
}

fn mop(interner: &mut Interner, micro: &MicroOp) -> Result<Mop, String> {
    let mut id = |value: &Value| {
        let scalar = match value {
            Value::Int(number) => Scalar::Int(*number),
            Value::Text(text) | Value::Keyword(text) => Scalar::Str(text.clone()),
            other => return Err(format!("{other} is neither a number nor a text")),
        };
        Ok(interner.intern(scalar))
    };
    Ok(match micro {
        MicroOp::Append { key, element } => Mop::Append { key: id(key)?, value: id(element)? },
        MicroOp::Read { key, list: None } => Mop::Read { key: id(key)?, value: ReadValue::Nil },
        MicroOp::Read { key, list: Some(list) } => {
            let value = ReadValue::List(list.iter().map(&mut id).collect::<Result<_, _>>()?);
            Mop::Read { key: id(key)?, value }
        }
    })
}

fn micros(event: &Event) -> Result<Vec<MicroOp>, String> {
    let wrong = || format!("event {}: {} is no list-append", event.index, event.value);
    let items = event.value.as_list().ok_or_else(wrong)?;
    let one = |item: &Value| {
        let Some([f, key, value]) = item.as_list() else { return Err(wrong()) };
        match f.as_text() {
            Some("append") => Ok(MicroOp::Append { key: key.clone(), element: value.clone() }),
            Some("r") => {
                let list = match value {
                    // An unanswered read has no result, whatever its value is.
                    _ if event.kind != Kind::Ok => None,
                    // In a completion, nil is the empty list.
                    Value::Nil => Some(Vec::new()),
                    list => Some(list.as_list().ok_or_else(wrong)?.to_vec()),
                };
                Ok(MicroOp::Read { key: key.clone(), list })
            }
            _ => Err(wrong()),
        }
    };
    items.iter().map(one).collect()
}

/// Returns whether a completion has the micro-operations of its invocation.
fn same_shape(asked: &[MicroOp], answered: &[MicroOp]) -> bool {
    asked.len() == answered.len()
        && asked.iter().zip(answered).all(|pair| match pair {
            (MicroOp::Read { key: one, .. }, MicroOp::Read { key: two, .. }) => one == two,
            (one, two) => one == two,
        })
}
