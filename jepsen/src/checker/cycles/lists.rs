//! Checks the lists themselves, before the search for cycles.
//!
//! Promises: every finding is an anomaly under any interpretation of the history: each element is
//! appended at most once (which is checked), and lists grow only at their end, so that all reads of
//! a key are prefixes of one list. Relies on: completions follow their invocations.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::txns::{MicroOp, Txn, Txns};
use crate::checker::verdict::Anomaly;
use crate::history::{Kind, Value};

struct Read<'a> {
    txn: &'a Txn,
    list: Vec<&'a Value>,
}

struct Append<'a> {
    txn: &'a Txn,
    element: &'a Value,
}

/// The operations on one key, reads in the order of their invocations.
#[derive(Default)]
struct List<'a> {
    reads: Vec<Read<'a>>,
    appends: Vec<Append<'a>>,
}

/// Returns all anomalies of the lists.
pub(super) fn anomalies(txns: &Txns) -> Vec<Anomaly> {
    let mut lists: BTreeMap<&Value, List<'_>> = BTreeMap::new();
    for txn in &txns.all {
        for micro in &txn.micros {
            match micro {
                MicroOp::Append { key, element } => {
                    lists.entry(key).or_default().appends.push(Append { txn, element });
                }
                MicroOp::Read { key, list: Some(list) } if txn.kind == Kind::Ok => {
                    let list = list.iter().collect();
                    lists.entry(key).or_default().reads.push(Read { txn, list });
                }
                MicroOp::Read { .. } => {}
            }
        }
    }
    let mut found = Vec::new();
    for (key, list) in &lists {
        found.extend(list.repeated(key));
        found.extend(list.forked(key));
        found.extend(list.disordered(key));
        found.extend(list.invented(key));
        found.extend(list.lost(key));
    }
    found
}

fn anomaly(kind: &str, words: String, txns: &[&Txn]) -> Anomaly {
    let mut events: Vec<u64> = txns.iter().flat_map(|txn| txn.events()).collect();
    events.sort_unstable();
    events.dedup();
    Anomaly { kind: kind.to_owned(), words, events }
}

impl List<'_> {
    /// Finds an element that occurs twice in one list.
    fn repeated(&self, key: &Value) -> Option<Anomaly> {
        self.reads.iter().find_map(|read| {
            let mut seen = BTreeSet::new();
            let twice = read.list.iter().find(|element| !seen.insert(**element))?;
            let by = self.appends.iter().find(|append| append.element == *twice);
            let words = format!(
                "{} read {twice} of key {key} twice, which was appended once{}",
                read.txn.named(),
                by.map_or_else(String::new, |append| format!(", by {}", append.txn.named())),
            );
            let txns: Vec<&Txn> = std::iter::once(read.txn).chain(by.map(|by| by.txn)).collect();
            Some(anomaly("duplicate-elements", words, &txns))
        })
    }

    /// Finds two lists of which neither is a prefix of the other.
    fn forked(&self, key: &Value) -> Option<Anomaly> {
        let mut by_length: Vec<&Read<'_>> = self.reads.iter().collect();
        by_length.sort_by_key(|read| read.list.len());
        by_length.windows(2).find_map(|pair| {
            let [short, long] = pair else { return None };
            if long.list.starts_with(&short.list) {
                return None;
            }
            let index =
                short.list.iter().zip(&long.list).take_while(|(one, two)| one == two).count();
            let show = |read: &Read<'_>| {
                read.list.get(index).map_or_else(String::new, ToString::to_string)
            };
            let words = format!(
                "key {key} was read in two orders: at place {index} {} found {} and {} found {}",
                short.txn.named(),
                show(short),
                long.txn.named(),
                show(long),
            );
            Some(anomaly("incompatible-order", words, &[short.txn, long.txn]))
        })
    }

    /// Finds two appends of one transaction that are not adjacent and in its order. No cycle shows
    /// this, because the order is within the transaction.
    fn disordered(&self, key: &Value) -> Option<Anomaly> {
        let longest = self.reads.iter().max_by_key(|read| read.list.len())?;
        let indexes: HashMap<&Value, usize> =
            longest.list.iter().enumerate().map(|(index, element)| (*element, index)).collect();
        self.appends.windows(2).find_map(|pair| {
            let [first, second] = pair else { return None };
            if !std::ptr::eq(first.txn, second.txn) {
                return None;
            }
            let index = *indexes.get(second.element)?;
            if indexes.get(first.element).is_some_and(|before| before + 1 == index) {
                return None;
            }
            let words = format!(
                "{} appended {} and then {} to key {key}, and {} did not find them side by side",
                first.txn.named(),
                first.element,
                second.element,
                longest.txn.named(),
            );
            Some(anomaly("incompatible-order", words, &[first.txn, longest.txn]))
        })
    }

    /// Finds an element that no transaction appended.
    fn invented(&self, key: &Value) -> Option<Anomaly> {
        let known: BTreeSet<&Value> = self.appends.iter().map(|append| append.element).collect();
        self.reads.iter().find_map(|read| {
            let element = read.list.iter().find(|element| !known.contains(**element))?;
            let words = format!(
                "{} read {element} of key {key}, which was never appended",
                read.txn.named()
            );
            Some(anomaly("phantom-element", words, &[read.txn]))
        })
    }

    /// Finds an element that was certainly appended, and that a later read does not contain.
    fn lost(&self, key: &Value) -> Option<Anomaly> {
        let longest = self.reads.iter().max_by_key(|read| read.list.len())?;
        let indexes: HashMap<&Value, usize> =
            longest.list.iter().enumerate().map(|(index, element)| (*element, index)).collect();
        // For each read, the shortest list among it and all reads that began after it.
        let mut shortest: Vec<&Read<'_>> = Vec::with_capacity(self.reads.len());
        for read in self.reads.iter().rev() {
            let shorter = shortest.last().filter(|last| last.list.len() <= read.list.len());
            shortest.push(shorter.copied().unwrap_or(read));
        }
        shortest.reverse();
        let done = self.appends.iter().filter(|append| append.txn.kind == Kind::Ok);
        done.filter_map(|append| {
            let from = self.reads.partition_point(|read| read.txn.call < append.txn.ret);
            let read = shortest.get(from)?;
            let index = indexes.get(append.element);
            if index.is_some_and(|index| *index < read.list.len()) {
                return None;
            }
            let element = append.element;
            let (kind, fate) = match index {
                None => ("lost-element", "no read ever found it"),
                Some(_) => ("stale-read", "others found it"),
            };
            let words = format!(
                "{} appended {element} to key {key} and was done before {} began, which did not find it; {fate}",
                append.txn.named(),
                read.txn.named(),
            );
            Some(anomaly(kind, words, &[append.txn, read.txn]))
        })
        .min_by_key(|anomaly| anomaly.kind.clone())
    }
}
