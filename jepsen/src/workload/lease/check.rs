//! Checks how long leases and their attached keys lived.
//!
//! Promises: only certain responses count, and each for the shortest life that it proves: an
//! answered grant or renewal proves that the lease lives at least for its ttl from the moment when
//! the request was *sent*. A lease must not be missing within that time, must not reappear, and
//! must have ended after the faults; the same holds for its keys.

use std::collections::BTreeMap;

use serde_json::json;

use crate::checker::anomalies::{Findings, at, shows, text};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::history::{History, Kind, Operation, Value};

const NANOS_PER_MS: u64 = 1_000_000;

/// The checker of `lease` histories.
#[derive(Debug)]
pub(super) struct LeaseChecker;

/// The events of one lease.
#[derive(Debug, Default)]
struct LeaseHistory<'a> {
    ttl: u64,
    /// Answered grants and renewals.
    renewed: Vec<Operation<'a>>,
    /// Responses that show that the lease existed.
    alive: Vec<Operation<'a>>,
    /// Responses that show that it did not exist.
    gone: Vec<Operation<'a>>,
    /// Requests that may have ended it.
    ends: Vec<Operation<'a>>,
    keys: BTreeMap<String, AttachedKey<'a>>,
    /// The response at the end, and whether the lease still existed.
    settled: Option<(Operation<'a>, bool)>,
}

/// The events of one key.
#[derive(Debug, Default)]
struct AttachedKey<'a> {
    attached: Option<Operation<'a>>,
    there: Vec<Operation<'a>>,
    absent: Vec<Operation<'a>>,
}

impl Checker for LeaseChecker {
    fn name(&self) -> &'static str {
        "lease"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let operations = history.operations();
        let (records, leftovers) = by_lease(&operations);
        let mut findings = Findings::default();
        for (lease, record) in &records {
            record.judge(lease, &mut findings);
        }
        if let Some(leftovers) = leftovers.and_then(|operation| operation.complete) {
            for key in leftovers.value.as_list().unwrap_or_default() {
                let lease = records.iter().find(|(_, record)| {
                    key.as_text().is_some_and(|key| record.keys.contains_key(key))
                });
                let words = format!("key {key} of {:?} never vanished", lease.map(|(id, _)| id));
                findings.add("orphan-key", words, [leftovers.index]);
            }
        }
        let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        let figures = json!({
            "leases": records.len(),
            "renewals": records.values().map(|record| record.renewed.len()).sum::<usize>(),
            "keys": records.values().map(|record| record.keys.len()).sum::<usize>(),
            "seen_gone": records.values().map(|record| record.gone.len()).sum::<usize>(),
            "settled": leftovers.is_some(),
        });
        let judged = if leftovers.is_some() { count(records.len()) } else { 0 };
        let fine = "no lease ended early, outlived its time or came back, and no key did";
        findings.verdict(self.name(), judged, fine, figures)
    }
}

/// Sorts the responses by lease.
fn by_lease<'a>(
    operations: &[Operation<'a>],
) -> (BTreeMap<String, LeaseHistory<'a>>, Option<Operation<'a>>) {
    let mut records: BTreeMap<String, LeaseHistory<'a>> = BTreeMap::new();
    let mut leftovers = None;
    for operation in operations.iter().copied() {
        let asked = &operation.invoke.value;
        let lease = asked.as_text().or_else(|| text(asked, 0)).unwrap_or_default().to_owned();
        let not_found = operation.kind() == Kind::Fail
            && operation.complete.and_then(|event| event.error.as_deref())
                == Some("lease_not_found");
        let ok = operation.kind() == Kind::Ok;
        let answer = operation.complete.map_or(&Value::Nil, |event| &event.value);
        match operation.invoke.f.as_str() {
            "grant" if ok => {
                let record = records.entry(text(answer, 0).unwrap_or_default().into()).or_default();
                record.ttl = crate::checker::anomalies::number(answer, 1).unwrap_or(0);
                record.renewed.push(operation);
                record.alive.push(operation);
            }
            "renew" if ok => {
                let record = records.entry(lease).or_default();
                record.renewed.push(operation);
                record.alive.push(operation);
            }
            "renew" if not_found => records.entry(lease).or_default().gone.push(operation),
            "end" => {
                let record = records.entry(lease).or_default();
                if ok || not_found {
                    record.gone.push(operation);
                }
                if operation.kind() != Kind::Fail {
                    record.ends.push(operation);
                }
            }
            "look" if ok => {
                let record = records.entry(lease).or_default();
                let there = *at(answer, 1) == Value::Bool(true);
                if there { &mut record.alive } else { &mut record.gone }.push(operation);
            }
            "attach" if ok || not_found => {
                let record = records.entry(lease).or_default();
                if not_found {
                    record.gone.push(operation);
                } else {
                    record.alive.push(operation);
                    let key = text(asked, 1).unwrap_or_default().to_owned();
                    record.keys.entry(key).or_default().attached = Some(operation);
                }
            }
            "read" if ok => {
                let record = records.entry(lease).or_default();
                let key = record.keys.entry(text(asked, 1).unwrap_or_default().into()).or_default();
                let there = *at(answer, 2) == Value::Bool(true);
                if there { &mut key.there } else { &mut key.absent }.push(operation);
            }
            "settle" if ok => {
                for item in answer.as_list().unwrap_or_default() {
                    let record =
                        records.entry(text(item, 0).unwrap_or_default().into()).or_default();
                    record.settled = Some((operation, *at(item, 1) == Value::Bool(true)));
                }
            }
            "leftovers" if ok => leftovers = Some(operation),
            _ => {}
        }
    }
    (records, leftovers)
}

/// Returns when an operation with a completion ended.
fn complete_time(operation: &Operation<'_>) -> u64 {
    crate::checker::anomalies::ended(operation)
}

impl<'a> LeaseHistory<'a> {
    fn judge(&self, lease: &str, findings: &mut Findings) {
        for gone in &self.gone {
            self.too_early(lease, "the lease", gone, findings);
            if let Some(back) = later(&self.alive, gone) {
                let words = format!("lease {lease} was missing, and existed again later");
                findings.add("came-back", words, shows([gone, back]));
            }
        }
        for (name, key) in &self.keys {
            self.judge_key(lease, name, key, findings);
        }
        if let Some((settled, true)) = &self.settled {
            let words = format!("lease {lease} never ended, long after its last renewal");
            findings.add("outlived", words, shows([settled]));
        }
    }

    fn judge_key(&self, lease: &str, name: &str, key: &AttachedKey<'a>, findings: &mut Findings) {
        for absent in &key.absent {
            let after = |operation: &&Operation<'a>| complete_time(operation) < absent.invoke.time;
            // A missing key proves nothing before the key certainly existed.
            let surely = key.attached.as_ref().filter(after);
            let surely = surely.or_else(|| key.there.iter().find(after));
            let Some(surely) = surely else { continue };
            self.too_early(lease, &format!("key {name}"), absent, findings);
            if let Some(back) = later(&key.there, absent) {
                let words = format!("key {name} of lease {lease} vanished and came back");
                findings.add("resurrected", words, shows([surely, absent, back]));
            }
        }
    }

    /// Checks whether a lease or key was missing at a time at which the lease certainly had to
    /// exist.
    fn too_early(&self, lease: &str, what: &str, gone: &Operation<'a>, findings: &mut Findings) {
        let seen = complete_time(gone);
        if self.ends.iter().any(|end| end.invoke.time < seen) {
            return;
        }
        let broken = self.renewed.iter().find(|renewal| {
            let until = renewal.invoke.time + self.ttl * NANOS_PER_MS;
            renewal.invoke.time < seen && seen < until
        });
        if let Some(renewal) = broken {
            let after = (seen - renewal.invoke.time) / NANOS_PER_MS;
            let words = format!(
                "{what} of lease {lease} was gone {after} ms after a renewal was asked for that was \
                 answered; its ttl is {} ms",
                self.ttl
            );
            findings.add("ended-early", words, shows([renewal, gone]));
        }
    }
}

/// Returns the first of these operations that began after another one had ended.
fn later<'b, 'a>(
    operations: &'b [Operation<'a>],
    than: &Operation<'a>,
) -> Option<&'b Operation<'a>> {
    operations.iter().find(|operation| operation.invoke.time > complete_time(than))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;
    use crate::history::test_builder::{BuiltOperation, HistoryBuilder, list};

    /// A lease of two seconds from 0 that is renewed at 1000.
    fn lease() -> HistoryBuilder {
        let mut builder = HistoryBuilder::default();
        let key = || list(["L".into(), "k1".into()]);
        builder
            .op((0, 5), 0, "grant", Value::Nil, BuiltOperation::ok(Value::keyed("L", 2000)))
            .op((10, 15), 0, "attach", key(), BuiltOperation::ok(key()))
            .op((1000, 1005), 0, "renew", "L".into(), BuiltOperation::ok("L".into()));
        builder
    }

    fn read(builder: &mut HistoryBuilder, from: u64, there: bool) {
        let asked = list(["L".into(), "k1".into()]);
        let answer = list(["L".into(), "k1".into(), there.into()]);
        builder.op((from, from + 5), 1, "read", asked, BuiltOperation::ok(answer));
    }

    fn look(builder: &mut HistoryBuilder, from: u64, there: bool) {
        let answer = list(["L".into(), there.into()]);
        builder.op((from, from + 5), 2, "look", "L".into(), BuiltOperation::ok(answer));
    }

    fn verdict(mut builder: HistoryBuilder, there: bool, left: &[&str]) -> Verdict {
        let leases = list([list(["L".into(), there.into()])]);
        builder.op((60_000, 60_005), 0, "settle", Value::Nil, BuiltOperation::ok(leases));
        let left = list(left.iter().map(|key| Value::from(*key)));
        builder.op((60_010, 60_015), 0, "leftovers", Value::Nil, BuiltOperation::ok(left));
        LeaseChecker.check(&builder.history(), Budget::default())
    }

    fn kinds(verdict: &Verdict) -> Vec<&str> {
        verdict.anomalies.iter().map(|anomaly| anomaly.kind.as_str()).collect()
    }

    #[test]
    fn a_lease_that_ends_after_its_time_is_fine() {
        let mut builder = lease();
        read(&mut builder, 2900, true);
        read(&mut builder, 3100, false);
        look(&mut builder, 3200, false);
        let verdict = verdict(builder, false, &[]);
        assert_eq!(verdict.validity, Validity::Valid, "{verdict:?}");
    }

    #[test]
    fn key_deleted_before_lease_expiry_is_found() {
        let mut builder = lease();
        read(&mut builder, 2900, false);
        assert_eq!(kinds(&verdict(builder, false, &[])), ["ended-early"]);
    }

    #[test]
    fn a_lease_that_is_gone_early_is_found() {
        let mut builder = lease();
        look(&mut builder, 2900, false);
        assert_eq!(kinds(&verdict(builder, false, &[])), ["ended-early"]);
    }

    #[test]
    fn revoked_lease_may_be_gone() {
        let mut builder = lease();
        builder.op((2000, 2005), 3, "end", "L".into(), BuiltOperation::info());
        read(&mut builder, 2900, false);
        assert_eq!(verdict(builder, false, &[]).validity, Validity::Valid);
    }

    #[test]
    fn an_unanswered_renewal_proves_nothing() {
        let mut builder = lease();
        builder.op((2500, 2505), 3, "renew", "L".into(), BuiltOperation::info());
        look(&mut builder, 3100, false);
        assert_eq!(verdict(builder, false, &[]).validity, Validity::Valid);
    }

    #[test]
    fn a_lease_that_comes_back_is_found() {
        let mut builder = lease();
        look(&mut builder, 3100, false);
        builder.op((3200, 3205), 3, "renew", "L".into(), BuiltOperation::ok("L".into()));
        assert!(kinds(&verdict(builder, false, &[])).contains(&"came-back"));
    }

    #[test]
    fn a_key_that_comes_back_is_found() {
        let mut builder = lease();
        read(&mut builder, 3100, false);
        read(&mut builder, 3200, true);
        assert_eq!(kinds(&verdict(builder, false, &[])), ["resurrected"]);
    }

    #[test]
    fn a_lease_that_never_ends_is_found() {
        assert_eq!(kinds(&verdict(lease(), true, &[])), ["outlived"]);
    }

    #[test]
    fn a_key_that_stays_without_its_lease_is_found() {
        assert_eq!(kinds(&verdict(lease(), false, &["k1"])), ["orphan-key"]);
    }

    #[test]
    fn run_without_final_reads_is_unknown() {
        let verdict = LeaseChecker.check(&lease().history(), Budget::default());
        assert_eq!(verdict.validity, Validity::Unknown);
    }
}
