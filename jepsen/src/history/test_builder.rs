//! Builds histories for the tests of checkers. Times are in milliseconds.

use std::collections::BTreeMap;

use crate::history::{Event, History, Kind, LogPosition, Process, Value};

/// How an operation of a test history ended.
#[derive(Clone, Debug)]
pub(crate) struct BuiltOperation {
    kind: Kind,
    value: Value,
    log_position: Option<LogPosition>,
    error: Option<String>,
    extra: BTreeMap<String, Value>,
}

impl BuiltOperation {
    fn of(kind: Kind, value: Value, error: Option<&str>) -> Self {
        Self {
            kind,
            value,
            log_position: None,
            error: error.map(str::to_owned),
            extra: BTreeMap::new(),
        }
    }

    /// The operation took effect.
    pub(crate) fn ok(value: Value) -> Self {
        Self::of(Kind::Ok, value, None)
    }

    /// The operation had no effect.
    pub(crate) fn fail(error: &str) -> Self {
        Self::of(Kind::Fail, Value::Nil, Some(error))
    }

    /// The outcome is unknown.
    pub(crate) fn info() -> Self {
        Self::of(Kind::Info, Value::Nil, Some("timeout"))
    }

    /// Sets the log position.
    pub(crate) fn at(mut self, group: u64, index: u64) -> Self {
        self.log_position = Some(LogPosition { group, index });
        self
    }

    /// Adds an extra value.
    pub(crate) fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.extra.insert(name.to_owned(), value.into());
        self
    }
}

/// Collects operations in any order.
#[derive(Debug, Default)]
pub(crate) struct HistoryBuilder {
    events: Vec<Event>,
}

impl HistoryBuilder {
    /// Adds an operation with the times of its invocation and its completion.
    pub(crate) fn op(
        &mut self,
        (from, to): (u64, u64),
        process: u64,
        f: &str,
        value: Value,
        operation: BuiltOperation,
    ) -> &mut Self {
        let event = |time: u64, kind, value| Event {
            index: 0,
            time: time * 1_000_000,
            kind,
            process: Process::Client(process),
            f: f.to_owned(),
            value,
            node: None,
            log_position: None,
            error: None,
            extra: BTreeMap::new(),
        };
        self.events.push(event(from, Kind::Invoke, value));
        let mut complete = event(to, operation.kind, operation.value);
        complete.node = Some(1);
        complete.log_position = operation.log_position;
        complete.error = operation.error;
        complete.extra = operation.extra;
        self.events.push(complete);
        self
    }

    /// Adds a fault with the times of its beginning and its end.
    pub(crate) fn fault(&mut self, (from, to): (u64, u64), name: &str, value: &Value) -> &mut Self {
        for (time, edge) in [(from, "start"), (to, "stop")] {
            self.events.push(Event {
                index: 0,
                time: time * 1_000_000,
                kind: Kind::Info,
                process: Process::Nemesis,
                f: format!("{edge}-{name}"),
                value: value.clone(),
                node: None,
                log_position: None,
                error: None,
                extra: [("effect".into(), Value::Keyword("installed".into()))].into(),
            });
        }
        self
    }

    /// Returns the history in the order of time.
    pub(crate) fn history(&self) -> History {
        let mut events = self.events.clone();
        events.sort_by_key(|event| event.time);
        for (index, event) in (0..).zip(&mut events) {
            event.index = index;
        }
        History { events }
    }
}

/// Creates a list of values.
pub(crate) fn list(items: impl IntoIterator<Item = Value>) -> Value {
    Value::list(items)
}
