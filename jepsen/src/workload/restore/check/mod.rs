//! The checkers of the workload `restore`, and the cases that a run must cover.
//!
//! The workload writes keys during a continuous backup, and then restores several *restore points*, the states that the
//! backup has saved. All checkers compare an observed value with the *versions* of its key, one for each write that may
//! have taken effect (`writes`). The key must have had the value at some time in a *window*: while the read was open,
//! or while the restore point can have been taken (`points`).

mod gaps;
mod key_histories;
mod points;
mod reads;
mod restores;
mod span;
#[cfg(test)]
mod tests;
mod time_left;
mod writes;

use std::collections::BTreeMap;

pub(super) use key_histories::KeyHistories;
pub(super) use reads::Reads;
pub(super) use restores::Restores;

use super::HISTORY_OFF;
use crate::checker::anomalies::{at, text};
use crate::history::{History, Kind, Operation, Value};
use points::PointWindows;
use span::{SECOND, Span, acknowledged};
use writes::{KeyWrites, Version, Writes};

/// The age at which a TTL has outlasted some faults.
const OLD_TTL: u64 = 15 * SECOND;

/// Returns the successful operations of a kind, each with its result.
fn ok_results<'a, 'b>(
    operations: &'b [Operation<'a>],
    f: &'b str,
) -> impl Iterator<Item = (&'b Operation<'a>, &'a Value)> {
    let ok = operations.iter().filter(|operation| operation.kind() == Kind::Ok);
    let of_kind = ok.filter(move |operation| operation.invoke.f == f);
    of_kind.filter_map(|operation| Some((operation, &operation.complete?.value)))
}

/// Returns the kind of the anomaly, if a key cannot have had a value within a window; a key whose TTL had at most
/// `margin` left may be missing.
fn wrong_value(
    key: &KeyWrites<'_>,
    value: &Value,
    window: Span,
    margin: u64,
) -> Option<&'static str> {
    let spans = key.spans_of(value, margin);
    if spans.iter().any(|span| span.overlap(window).is_some()) {
        None
    } else if *value == Value::Nil {
        Some("missing-key")
    } else if spans.is_empty() {
        Some("unwritten-value")
    } else if spans.iter().any(|span| span.until < window.from) {
        Some("lost-write")
    } else {
        Some("later-write")
    }
}

/// Returns how often each case occurred. The restores are final tasks, which must all succeed.
pub(super) fn cases(history: &History) -> BTreeMap<String, u64> {
    let operations = history.operations();
    let writes = writes::by_key(&operations);
    let versions = writes.values().flat_map(|key| &key.versions);
    let reads: Vec<_> = ok_results(&operations, "read").map(|(read, _)| read).collect();
    let counts = [
        ("restore point after a gap in the history", points_after_gap(&operations)),
        ("rollback to a version with a TTL", versions.filter(|one| is_ttl_rollback(one)).count()),
        ("read of an old TTL", reads.iter().filter(|read| reads_old_ttl(read, &writes)).count()),
        ("read of an expired key", reads.iter().filter(|read| reads_expiry(read, &writes)).count()),
    ];
    counts.into_iter().map(|(case, count)| (case.to_owned(), count as u64)).collect()
}

/// Returns the number of points that were taken after the history had been switched off and on again.
fn points_after_gap(operations: &[Operation<'_>]) -> usize {
    let changes = ok_results(operations, "history");
    let mut since_off = changes.skip_while(|(_, length)| length.as_text() != Some(HISTORY_OFF));
    let on = since_off.find(|(_, length)| length.as_text() != Some(HISTORY_OFF));
    let Some((on, _)) = on else { return 0 };
    let windows = PointWindows::of(operations).0;
    windows.values().filter(|window| window.from > acknowledged(on)).count()
}

fn is_ttl_rollback(version: &Version<'_>) -> bool {
    version.ttl.is_some() && !version.rollbacks.is_empty() && version.write.kind() == Kind::Ok
}

/// Returns the last version whose write was acknowledged before a read began, and the value that the read returned.
fn version_before<'a, 'b>(
    read: &Operation<'a>,
    writes: &'b Writes<'a>,
) -> Option<(&'b Version<'a>, &'a Value)> {
    let versions = &writes.get(text(&read.invoke.value, 0)?)?.versions;
    let last = versions.iter().rfind(|version| acknowledged(&version.write) < read.invoke.time)?;
    Some((last, at(&read.complete?.value, 1)))
}

fn reads_old_ttl<'a>(read: &Operation<'a>, writes: &Writes<'a>) -> bool {
    version_before(read, writes).is_some_and(|(version, value)| {
        let is_old = read.invoke.time > version.span.from + OLD_TTL;
        version.ttl.is_some() && version.value == value && is_old
    })
}

fn reads_expiry<'a>(read: &Operation<'a>, writes: &Writes<'a>) -> bool {
    version_before(read, writes)
        .is_some_and(|(version, value)| version.ttl.is_some() && *value == Value::Nil)
}
