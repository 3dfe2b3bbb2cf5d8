//! The copies of a bank that the threads of `bank-watch` keep by long polls with `units=1`, and their checker.
//!
//! A read often drops the end of a response, so that the next poll resumes within a unit, perhaps at another node.
//!
//! Promises: a read returns the first state at the end of a unit that has a wrong total, or else the last such state.
//! So the checker of the bank judges every unit.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::Method;
use serde_json::{Value as Json, json};
use tokio::time::Instant;

use super::{ACCOUNTS, Keys, START};
use crate::api::{Api, Outcome, Request};
use crate::checker::anomalies::{Findings, at};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::completion::{Completion, OperationOutcome};
use crate::history::{History, Kind, Value};
use crate::workload::requests;

/// The final task, whose value is `[bank [mirrored stored]]`.
pub(super) const COMPARE: &str = "mirror";
/// The time after which a read starts no further poll.
const READ_FOR: Duration = Duration::from_millis(50);
/// The time in which a mirror must catch up after the faults.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(30);
/// One read in so many begins again with the initial state.
const RELOAD_ONE_IN: u32 = 50;

/// The mirrors that are not in use, by thread.
#[derive(Debug, Default)]
pub(super) struct Mirrors(Mutex<BTreeMap<u64, (Mirror, fastrand::Rng)>>);

#[derive(Debug, Default)]
struct Mirror {
    cursor: Option<String>,
    /// Balance and version by account.
    accounts: BTreeMap<i64, (i64, u64)>,
}

/// What one operation has seen.
#[derive(Default)]
struct Seen {
    /// The balances to report.
    state: Option<Value>,
    is_wrong: bool,
    units: i64,
    /// The first event that does not continue the versions of its account.
    gap: Option<String>,
}

/// One operation on a mirror.
struct Follower<'a> {
    api: &'a Api,
    node: u32,
    keys: &'a Keys,
    mirror: Mirror,
    seen: Seen,
}

impl Mirrors {
    /// Executes a read or the final comparison.
    pub(super) async fn invoke(
        &self,
        api: &Api,
        node: u32,
        keys: &Keys,
        thread: u64,
        f: &str,
    ) -> Completion {
        let known = self.0.lock().remove(&thread);
        let (mirror, mut rng) =
            known.unwrap_or_else(|| (Mirror::default(), fastrand::Rng::with_seed(thread)));
        let mut follower = Follower { api, node, keys, mirror, seen: Seen::default() };
        let result =
            if f == COMPARE { follower.compare().await } else { follower.read(&mut rng).await };
        let Follower { mirror, seen, .. } = follower;
        self.0.lock().insert(thread, (mirror, rng));
        let mut extra = BTreeMap::from([("units".to_owned(), Value::Int(seen.units))]);
        extra.extend(seen.gap.map(|gap| ("version-gap".to_owned(), Value::from(gap))));
        extra.extend(seen.state.filter(|_| seen.is_wrong).map(|it| ("half-a-unit".to_owned(), it)));
        match result {
            Ok(value) => Completion {
                outcome: OperationOutcome::Ok,
                value,
                node: Some(node),
                log_position: None,
                extra,
            },
            Err(why) => Completion { extra, ..requests::refused(node, &why) },
        }
    }
}

impl Follower<'_> {
    async fn read(&mut self, rng: &mut fastrand::Rng) -> Result<Value, String> {
        if rng.u32(..RELOAD_ONE_IN) == 0 {
            self.mirror = Mirror::default();
        }
        let until = Instant::now() + READ_FOR;
        let why = loop {
            let dropped = if rng.bool() { 0 } else { rng.usize(1..=4) };
            match self.poll(dropped).await {
                Ok(_) if Instant::now() < until => {}
                Ok(_) => break "no-unit".to_owned(),
                Err(why) => break why,
            }
        };
        self.seen.state.clone().ok_or(why)
    }

    /// Follows the watch until it is quiet and the mirror equals a scan, or the time is over.
    async fn compare(&mut self) -> Result<Value, String> {
        let until = Instant::now() + CATCH_UP_WITHIN;
        loop {
            let (is_busy, is_late) = (self.poll(0).await?, Instant::now() >= until);
            if !is_busy {
                let stored = super::scans::snapshot(self.api, self.node, self.keys).await;
                if stored.outcome != OperationOutcome::Ok {
                    return Err("no-scan".to_owned());
                } else if is_late || stored.value == self.mirror.balances() {
                    return Ok(Value::list([self.mirror.balances(), stored.value]));
                }
            } else if is_late {
                return Err("mirror-behind".to_owned());
            }
        }
    }

    /// Polls once, and applies all but the last `dropped` events. Returns whether it has applied a change.
    async fn poll(&mut self, dropped: usize) -> Result<bool, String> {
        let start = self
            .mirror
            .cursor
            .as_ref()
            .map_or_else(|| "initial=1".to_owned(), |it| format!("since={it}"));
        let Keys { space, prefix, .. } = self.keys;
        let path = format!("/v1/ns/{space}/watch?prefix={prefix}a&units=1&{start}");
        let reply = self
            .api
            .send(self.node, Request::new(Method::GET, path).header("prefer", "wait=1"))
            .await;
        if reply.status == 410 {
            self.mirror = Mirror::default();
        }
        if reply.outcome != Outcome::Applied {
            return Err(reply.error.unwrap_or_default());
        }
        let (page, mut has_changed) = (reply.json(), false);
        let events =
            page.get("events").and_then(Json::as_array).map(Vec::as_slice).unwrap_or_default();
        for event in events.iter().take(events.len().saturating_sub(dropped).max(1)) {
            if let Some(reason) = text(event, "reason") {
                return Err(reason.to_owned());
            }
            has_changed |= event.get("key").is_some();
            self.mirror.apply(event, &mut self.seen);
        }
        if dropped == 0
            && let Some(cursor) = text(&page, "cursor").or(reply.header("kv-cursor"))
        {
            self.mirror.cursor = Some(cursor.to_owned());
        }
        Ok(has_changed)
    }
}

impl Mirror {
    fn apply(&mut self, event: &Json, seen: &mut Seen) {
        let kind = text(event, "type");
        if matches!(kind, Some("commit" | "synced")) && !seen.is_wrong {
            let total: i64 = self.accounts.values().map(|(balance, _)| balance).sum();
            (seen.state, seen.is_wrong) = (Some(self.balances()), total != START * ACCOUNTS);
            seen.units += i64::from(kind == Some("commit"));
        } else if event.get("key").is_some() && self.put(event) != Some(true) {
            seen.gap.get_or_insert_with(|| event.to_string());
        }
        if let Some(cursor) = text(event, "cursor") {
            self.cursor = Some(cursor.to_owned());
        }
    }

    /// Returns whether a change is the next one of its account; `None` if it is no put of a balance.
    fn put(&mut self, event: &Json) -> Option<bool> {
        let account: i64 = text(event, "key")?.rsplit_once('a')?.1.parse().ok()?;
        let balance: i64 = text(event, "value")?.parse().ok()?;
        let version = event.get("version")?.as_u64()?;
        Some(
            self.accounts
                .insert(account, (balance, version))
                .is_none_or(|(_, before)| version == before + 1),
        )
    }

    fn balances(&self) -> Value {
        let pairs = self
            .accounts
            .iter()
            .map(|(account, (balance, _))| (Value::Int(*account), Value::Int(*balance)));
        Value::Map(pairs.collect())
    }
}

fn text<'a>(object: &'a Json, field: &str) -> Option<&'a str> {
    object.get(field)?.as_str()
}

/// Checks that each mirror got every version once and only whole transfers, and equals the bank at the end.
#[derive(Clone, Copy, Debug)]
pub(super) struct MirrorChecker;

impl Checker for MirrorChecker {
    fn name(&self) -> &'static str {
        "mirror"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let (mut findings, mut units) = (Findings::default(), 0_u64);
        for event in &history.events {
            let index = event.index;
            units += event.extra.get("units").and_then(Value::as_int).map_or(0, i64::unsigned_abs);
            for (kind, what) in [
                ("version-gap", "a change out of sequence"),
                ("half-a-unit", "a wrong total after a unit"),
            ] {
                if let Some(found) = event.extra.get(kind) {
                    findings.add(
                        kind,
                        format!("the mirror at event {index} had {what}: {found}"),
                        [index],
                    );
                }
            }
            let [mirrored, stored] = [0, 1].map(|side| at(at(&event.value, 1), side));
            if event.f == COMPARE && event.kind == Kind::Ok && mirrored != stored {
                let words =
                    format!("the mirror at event {index} stays at {mirrored}, not {stored}");
                findings.add("mirror-differs", words, [index]);
            }
        }
        findings.verdict(
            "mirror",
            units,
            format!("{units} units were whole and in order"),
            json!({}),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;
    use crate::history::test_script::Script;

    #[test]
    fn a_mirror_notices_half_a_transfer_and_a_missing_version() {
        let put = |account: i64, balance: i64, version: u64| json!({"key": format!("b0/a{account}"), "value": balance.to_string(), "version": version});
        let commit = || json!({"type": "commit"});
        for (events, expected) in [
            (vec![put(0, 90, 2), put(1, 110, 2), commit(), put(0, 80, 3)], (false, false)),
            (vec![put(0, 90, 2), commit(), put(1, 110, 2), commit()], (true, false)),
            (vec![put(0, 100, 3), commit()], (false, true)),
        ] {
            let (mut mirror, mut seen) = (Mirror::default(), Seen::default());
            for event in (0..ACCOUNTS).map(|account| put(account, START, 1)).chain(events) {
                mirror.apply(&event, &mut seen);
            }
            assert_eq!((seen.is_wrong, seen.gap.is_some()), expected);
        }
    }

    #[test]
    fn a_mirror_must_have_units_and_end_as_the_bank() {
        for (stored, extra, expected) in [
            (1, "units", Validity::Valid),
            (2, "units", Validity::Invalid),
            (1, "version-gap", Validity::Invalid),
            (1, "other", Validity::Unknown),
        ] {
            let mut script = Script::default();
            let value = Value::keyed(0, Value::list([Value::Int(1), Value::Int(stored)]));
            script.operation(COMPARE, Value::Nil, Kind::Ok, value).with(extra, Value::Int(1));
            assert_eq!(
                MirrorChecker.check(&script.history(), Budget::default()).validity,
                expected
            );
        }
    }
}
