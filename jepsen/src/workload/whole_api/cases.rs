//! Counts the operations, options and refusals that a run has had, for `coverage`.
//!
//! Promises: a case counts only if its request was answered, and the option of a request only if the
//! request was not refused before the option had a meaning.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;

use super::call::{
    self, Call, Change, Condition, Expiry, Get, Idempotency, Line, Op, Patch, Proof, Returns, Scan,
    Test, Txn, User, Write, YEAR_TTL, code, lines, status,
};
use super::draw::{COMPARISONS, NUMBERS, STEPS};
use super::model::refusals;
use super::{malformed, text};
use crate::history::History;

/// The length from which a value counts as large.
const LARGE_BYTES: usize = 65_536;

/// The cases that every run needs: each subject with each of its details.
const NEEDED: &[(&str, &str)] = &[
    ("namespace", "ordered, spread, no history, create, drop"),
    ("get", "200, 304, key_not_found, precondition_failed, envelope, large, binary key"),
    ("head", "200, key_not_found"),
    ("read", "linearizable, session, stale, bounded, with a session"),
    ("read if", "exists, missing, match, none match, weak, modified, unmodified"),
    ("put", "200, 201, 204, precondition_failed, lease_not_found, too_large, quota_exceeded"),
    ("put", "previous, representation, idempotency_mismatch"),
    ("delete", "200, 204, key_not_found, precondition_failed"),
    ("patch", "200, patch_conflict, precondition_failed"),
    ("write if", "exists, missing, match, none match"),
    ("write unmet", "exists, missing, match, none match, weak"),
    ("write", "large, binary, at the limit, content type, ttl, lease, lease of another group"),
    ("write", "add, max, min, append, merge, json"),
    ("txn", "then, else, patch_conflict, lease_not_found, duplicate_key, quota_exceeded"),
    ("txn", "too_large, refused after a write, read after a write"),
    ("txn if", "exists, etag, value"),
    ("batch", "200, 201, 204, key_not_found, precondition_failed, patch_conflict, partly refused"),
    ("scan", "key, meta, value, count, prefix, range, reverse, pages, delimiter, stream, stale"),
    ("delete-prefix", "200"),
    ("grant", "201"),
    ("renew", "200, lease_not_found"),
    ("read-lease", "200, lease_not_found"),
    ("revoke", "200, lease_not_found, with keys"),
    ("lease", "expired"),
    ("acquire", "200, lock_held, lease_not_found, ttl, lease, after waiting, waited in vain"),
    ("read-lock", "free, held"),
    ("release", "token, lease, lock_not_held"),
    ("repeat", "put, delete, patch, txn, batch, grant, acquire, release, refusal"),
    ("refusal", "key_too_long"),
    ("txn", "result_too_large"),
    ("write", "ttl of a year"),
];

/// The further cases of a secure cluster.
const NEEDED_WITH_USERS: &[(&str, &str)] = &[
    ("allowed", "Reader, Writer, Clerk"),
    ("forbidden", "Reader, Writer, Clerk, get, put, patch, txn, scan, acquire"),
    ("batch", "forbidden"),
    ("refusal", "unauthenticated"),
    ("lease of another user", "allowed, forbidden"),
    ("repeat", "key of another user"),
];

#[derive(Default)]
struct Counts(BTreeMap<String, u64>);

/// Returns how often each case occurred; a case that is needed and did not occur has 0.
pub(super) fn count(history: &History, has_users: bool) -> BTreeMap<String, u64> {
    let mut counts = Counts::default();
    let calls = call::recorded(history).unwrap_or_default();
    let with_users = if has_users { NEEDED_WITH_USERS } else { &[] };
    for (subject, details) in NEEDED.iter().chain(with_users) {
        counts.need(subject, details.split(", "));
    }
    counts.need("txn if", COMPARISONS.into_iter().chain(NUMBERS));
    counts.need("json patch", STEPS);
    counts.need("malformed", malformed::ALL.iter().map(|(name, _)| *name));
    let (mut revoked, mut keys) = (Vec::new(), BTreeSet::new());
    for recorded in &calls {
        let call = &recorded.call;
        if let Op::Revoke(lease) = &call.op {
            revoked.push(&lease.id);
        }
        let Some(answer) = &recorded.answer else { continue };
        counts.add_call(call, &answer.seen);
        if let Idempotency::New(key) = &call.idempotency {
            counts.add_if("repeat", [(!keys.insert(key), "key of another user")]);
        }
        let is_gone = code(&answer.seen) == "lease_not_found";
        let has_expired = is_gone && call.op.lease().is_some_and(|it| !revoked.contains(&&it.id));
        counts.add_if("lease", [(has_expired, "expired")]);
        let token = answer.seen.pointer("/body/token").and_then(Json::as_u64);
        let has_waited = token.zip(answer.position).is_some_and(|(token, at)| token < at.1);
        let waits = matches!(call.op, Op::Acquire { waits: true, .. });
        counts.add_if("acquire", [(waits && has_waited, "after waiting")]);
    }
    counts.0
}

/// Returns the error code of a response, or its status.
fn result(seen: &Json) -> String {
    if code(seen).is_empty() { status(seen).to_string() } else { code(seen).to_owned() }
}

const fn condition_name(condition: &Condition) -> &'static str {
    match condition {
        Condition::None => "none",
        Condition::Exists => "exists",
        Condition::Missing => "missing",
        Condition::Match(_) => "match",
        Condition::NoneMatch(_) => "none match",
        Condition::WeakMatch(_) => "weak",
        Condition::ModifiedSince { .. } => "modified",
        Condition::UnmodifiedSince { .. } => "unmodified",
    }
}

impl Counts {
    fn need<'a>(&mut self, subject: &str, details: impl IntoIterator<Item = &'a str>) {
        self.0.extend(details.into_iter().map(|detail| (format!("{subject}: {detail}"), 0)));
    }

    fn add(&mut self, subject: &str, detail: &str) {
        *self.0.entry(format!("{subject}: {detail}")).or_default() += 1;
    }

    fn add_if<const N: usize>(&mut self, subject: &str, details: [(bool, &str); N]) {
        details.into_iter().filter(|it| it.0).for_each(|(_, detail)| self.add(subject, detail));
    }

    fn add_call(&mut self, call: &Call, seen: &Json) {
        let (name, is_ok, user) = (call.op.name(), status(seen) < 400, format!("{:?}", call.user));
        if matches!(call.idempotency, Idempotency::Repeat(_)) {
            return self.add_if("repeat", [(true, name), (!is_ok, "refusal")]);
        }
        self.add(name, &result(seen));
        self.add_if("refusal", [(!is_ok, code(seen))]);
        self.add_if("allowed", [(is_ok && call.user != User::Owner, &user)]);
        let is_forbidden = code(seen) == "forbidden";
        self.add_if("forbidden", [(is_forbidden, &user), (is_forbidden, name)]);
        if let Op::Malformed(name) = &call.op {
            self.add("malformed", name);
        }
        if !refusals::of_call(call).is_empty() {
            return;
        }
        if call.user != User::Owner && call.op.lease().is_some() {
            self.add_if("lease of another user", [(is_ok, "allowed"), (is_forbidden, "forbidden")]);
        }
        let layout = if call.space.is_ordered { "ordered" } else { "spread" };
        self.add_if("namespace", [(true, layout), (!call.space.has_history, "no history")]);
        let body = |name: &str| seen.get("body").and_then(|body| body.get(name));
        match &call.op {
            Op::Get(get) => self.add_get(get, seen),
            Op::Write(write, returns) => {
                self.add_write(call, write, seen);
                let is = |wanted| is_ok && *returns == wanted;
                self.add_if(
                    name,
                    [
                        (is(Returns::Previous), "previous"),
                        (is(Returns::Representation), "representation"),
                    ],
                );
            }
            Op::Txn(txn) => self.add_txn(call, txn, seen),
            Op::Batch(all) => {
                for (line, seen) in all.iter().zip(lines(seen)) {
                    self.add(name, &result(seen));
                    line.write().into_iter().for_each(|write| self.add_write(call, write, seen));
                }
                let refused = lines(seen).iter().filter(|line| status(line) >= 400).count();
                self.add_if(name, [(0 < refused && refused < all.len(), "partly refused")]);
            }
            Op::Scan(scan) => self.add_scan(scan, seen),
            Op::Revoke(_) => {
                self.add_if(name, [(body("keys").is_some_and(|it| it != 0), "with keys")]);
            }
            Op::Acquire { expiry, waits, .. } => {
                let by = if matches!(expiry, Expiry::Ttl(_)) { "ttl" } else { "lease" };
                self.add_if(name, [(is_ok, by), (*waits && !is_ok, "waited in vain")]);
            }
            Op::ReadLock(_) => {
                self.add(name, if body("holder").is_some() { "held" } else { "free" });
            }
            Op::Release(_, proof) if is_ok => {
                self.add(name, if matches!(proof, Proof::Token(_)) { "token" } else { "lease" });
            }
            Op::Create | Op::Drop => self.add("namespace", name),
            _ => {}
        }
    }

    fn add_get(&mut self, get: &Get, seen: &Json) {
        let read = get.read.as_deref().unwrap_or("linearizable");
        self.add_if("read", [(true, read), (get.session.is_some(), "with a session")]);
        if status(seen) != 404 {
            self.add("read if", condition_name(&get.condition));
            let value = seen.get("value").or(seen.pointer("/body/value")).and_then(Json::as_str);
            let is_large = value.is_some_and(|value| text::length(value) >= LARGE_BYTES);
            let is_binary = !get.key.is_ascii();
            self.add_if(
                "get",
                [(get.is_envelope, "envelope"), (is_large, "large"), (is_binary, "binary key")],
            );
        }
    }

    fn add_write(&mut self, call: &Call, write: &Write, seen: &Json) {
        let condition = condition_name(&write.condition);
        self.add_if("write unmet", [(status(seen) == 412, condition)]);
        if status(seen) >= 400 {
            return;
        }
        self.add("write if", condition);
        match &write.change {
            Change::Put { value, content_type, expiry } => {
                let is_remote = write.lease().map(|lease| lease.group != call.space.group);
                let details = [
                    (text::length(value) >= LARGE_BYTES, "large"),
                    (text::length(value) == call.space.value_bytes, "at the limit"),
                    (!value.is_ascii(), "binary"),
                    (content_type.is_some(), "content type"),
                    (matches!(expiry, Expiry::Ttl(_)), "ttl"),
                    (*expiry == Expiry::Ttl(YEAR_TTL), "ttl of a year"),
                    (is_remote == Some(false), "lease"),
                    (is_remote == Some(true), "lease of another group"),
                ];
                self.add_if("write", details);
            }
            Change::Delete => {}
            Change::Patch(Patch::Number(op, _)) => self.add("write", op),
            Change::Patch(Patch::Append(_)) => self.add("write", "append"),
            Change::Patch(Patch::Merge(_)) => self.add("write", "merge"),
            Change::Patch(Patch::Json(steps)) => {
                self.add("write", "json");
                steps.iter().for_each(|step| self.add("json patch", &step.op));
            }
        }
    }

    fn add_txn(&mut self, call: &Call, txn: &Txn, seen: &Json) {
        let Some(succeeded) = seen.pointer("/body/succeeded").and_then(Json::as_bool) else {
            // Only a patch has this refusal, so a put before the first patch was undone.
            let is_late = |branch: &[Line]| {
                let first = branch.iter().find_map(Line::write);
                first.is_none_or(|write| matches!(write.change, Change::Put { .. }))
            };
            let is_late =
                code(seen) == "patch_conflict" && is_late(&txn.then) && is_late(&txn.otherwise);
            return self.add_if("txn", [(is_late, "refused after a write")]);
        };
        for (_, test) in &txn.tests {
            match test {
                Test::Exists(_) => self.add("txn if", "exists"),
                Test::Etag(_) => self.add("txn if", "etag"),
                Test::Value(op, _) => self.add_if("txn if", [(true, op), (true, "value")]),
                Test::Number(op, member, _) => self.add_if("txn if", [(true, op), (true, member)]),
            }
        }
        let (branch, name) = if succeeded { (&txn.then, "then") } else { (&txn.otherwise, "else") };
        self.add("txn", name);
        let mut written = Vec::new();
        for line in branch {
            match line {
                Line::Get(key) => {
                    self.add_if("txn", [(written.contains(&key), "read after a write")]);
                }
                Line::Write(write) => {
                    written.push(&write.key);
                    self.add_write(call, write, seen);
                }
            }
        }
    }

    fn add_scan(&mut self, scan: &Scan, seen: &Json) {
        let items = seen.get("items").and_then(Json::as_array).map_or(0, Vec::len);
        let details = [
            (true, scan.fields.as_str()),
            (scan.prefix.is_some(), "prefix"),
            (scan.start.is_some() || scan.end.is_some(), "range"),
            (scan.is_reverse && items > 1, "reverse"),
            (scan.limit.is_some_and(|limit| limit < items), "pages"),
            (scan.has_delimiter, "delimiter"),
            (scan.is_stream, "stream"),
            (scan.is_stale, "stale"),
        ];
        self.add_if("scan", details);
    }
}
