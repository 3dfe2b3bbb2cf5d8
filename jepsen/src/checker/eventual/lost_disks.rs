//! Determines which acknowledged writes a lost disk may have removed.
//!
//! Why it exists: a write to an eventual namespace is acknowledged when it is on the disk of one
//! node. If that disk is removed, or one of its files is damaged, before another node has received
//! the write, the write may be lost, which the guarantees allow. Promises: only operations that
//! such a node had acknowledged before are affected; they count as `info`.

use std::collections::BTreeMap;

use crate::checker::anomalies::ended;
use crate::history::faults::windows;
use crate::history::{History, Kind, Operation, Value};

/// Faults that remove a disk or a part of it.
const TAKING: &[&str] = &["replace", "files"];

/// For each node, the time until which its acknowledgements are uncertain.
#[derive(Debug, Default)]
pub(super) struct LostDisks(BTreeMap<i64, u64>);

impl LostDisks {
    /// Returns the lost disks of a history.
    pub(super) fn of(history: &History) -> Self {
        let mut until: BTreeMap<i64, u64> = BTreeMap::new();
        let taken = windows(history).into_iter().filter(|window| {
            // A fault that failed halfway may still have removed the disk.
            let began =
                window.has_effect() || window.outcome == crate::history::faults::Outcome::Failed;
            began && TAKING.contains(&window.name.as_str())
        });
        for window in taken {
            for node in nodes(&window.value) {
                let end = until.entry(node).or_default();
                *end = (*end).max(window.end);
            }
        }
        Self(until)
    }

    /// Returns how an operation ended, as far as it is certain.
    pub(super) fn kind(&self, operation: &Operation<'_>) -> Kind {
        let node = operation.complete.and_then(|event| event.node).map(i64::from);
        let until = node.and_then(|node| self.0.get(&node)).copied().unwrap_or(0);
        match operation.kind() {
            Kind::Ok if ended(operation) <= until => Kind::Info,
            kind => kind,
        }
    }

    /// Returns the nodes that may have lost what they had at a time or later.
    pub(super) fn since(&self, time: u64) -> Vec<i64> {
        self.0.iter().filter(|(_, until)| **until >= time).map(|(node, _)| *node).collect()
    }

    /// Returns whether no disk was lost.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Returns the nodes that a fault names.
pub(super) fn nodes(value: &Value) -> Vec<i64> {
    match value {
        Value::List(items) => items.iter().filter_map(Value::as_int).collect(),
        Value::Map(pairs) => {
            let node = pairs.iter().filter(|(name, _)| name.as_text() == Some("node"));
            node.filter_map(|(_, value)| value.as_int()).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Process;
    use crate::history::test_script::Script;

    #[test]
    fn only_writes_on_a_lost_disk_are_uncertain() {
        let mut script = Script::default();
        script.operation("add", 1, Kind::Ok, 1).node = Some(1);
        script.operation("add", 2, Kind::Ok, 2).node = Some(2);
        let replaced = script.event(0, Kind::Info, "replace", vec![2_i64].into());
        replaced.process = Process::Nemesis;
        replaced.extra.insert("effect".into(), Value::Keyword("installed".into()));
        script.operation("add", 3, Kind::Ok, 3).node = Some(2);
        let history = script.history();
        let lost_disks = LostDisks::of(&history);
        let kinds: Vec<Kind> =
            history.operations().iter().map(|operation| lost_disks.kind(operation)).collect();
        assert_eq!(kinds, [Kind::Ok, Kind::Info, Kind::Ok]);
    }
}
