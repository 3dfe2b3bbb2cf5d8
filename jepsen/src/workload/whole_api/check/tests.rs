//! Tests of the checker: each right history has a wrong one that differs in one response.

use std::cell::Cell;

use serde_json::{Value as Json, json};

use super::ModelChecker;
use crate::checker::verdict::Validity;
use crate::history::test_script::Script;
use crate::history::{Kind, Process, Value};
use crate::workload::whole_api::call::{
    Answer, Call, Change, Condition, Expiry, FOLDER, Get, Idempotency, KEYS, LONG_TTL, Lease, Line,
    Op, Patch, Proof, Returns, SHORT_TTL, Space, Test, Txn, User, Write, encode,
};
use crate::workload::whole_api::cases;
use crate::workload::whole_api::model::{refusal, with};

const A: &str = KEYS[0];
const B: &str = KEYS[1];
/// The most prefixes that the search may visit for a history of these tests.
const PREFIXES_MAX: u32 = 2_000;

/// A history of one namespace in group 1.
#[derive(Default)]
struct Run {
    script: Script,
    is_ordered: bool,
    /// Milliseconds that have passed before events.
    pauses: Vec<(usize, u64)>,
}

impl Run {
    fn call(&self, op: Op) -> Call {
        let space = Space {
            name: "n".into(),
            is_ordered: self.is_ordered,
            group: 1,
            founding_groups: 2,
            is_resharded: false,
            value_bytes: 200,
            quota: Some(100),
            has_history: true,
        };
        Call { space, user: User::Owner, idempotency: Idempotency::None, op }
    }

    fn answered(&mut self, call: &Call, answer: &Answer) {
        self.script.operation(call.op.name(), encode(call), Kind::Ok, encode(answer));
    }

    /// Adds a request with its response; the index 0 stands for none.
    fn ok(&mut self, op: Op, index: u64, seen: Json) {
        let position = (index > 0).then_some((1, index));
        self.answered(&self.call(op), &Answer { seen, position, ..Answer::default() });
    }

    fn lost(&mut self, op: Op, kind: Kind) {
        let call = encode(&self.call(op));
        self.script.operation("write", call.clone(), kind, call);
    }

    fn create(&mut self, key: &str, value: &str, expiry: Expiry, index: u64) {
        self.ok(alone(put(key, value, expiry)), index, tagged(201, index));
    }

    /// Adds a read of the first version of a key, or of no key.
    fn read(&mut self, key: &str, index: u64, found: Option<(&str, u64)>) {
        let seen = found.map_or(refusal("key_not_found"), |(value, written)| raw(value, written));
        let get = Get { key: key.into(), ..Get::default() };
        self.ok(Op::Get(get), index, with(seen, "read", "linearizable"));
    }

    fn grant(&mut self, index: u64) -> Lease {
        let seen = json!({ "status": 201, "body": { "id": "l", "ttl_ms": LONG_TTL } });
        self.ok(Op::Grant { ttl: LONG_TTL, is_near: true }, index, seen);
        Lease { id: "l".into(), group: 1, is_far: false }
    }

    /// Grants a lease without `near` in group 2.
    fn grant_far(&mut self) -> Lease {
        let seen = json!({ "status": 201, "body": { "id": "abc", "ttl_ms": LONG_TTL } });
        self.ok_at(Op::Grant { ttl: LONG_TTL, is_near: false }, (2, 4), seen);
        Lease { id: "abc".into(), group: 2, is_far: true }
    }

    fn ok_at(&mut self, op: Op, position: (u64, u64), seen: Json) {
        let answer = Answer { seen, position: Some(position), ..Answer::default() };
        self.answered(&self.call(op), &answer);
    }

    fn reshard(&mut self) {
        self.script.event(0, Kind::Info, "start-reshard", Value::Nil).process = Process::Nemesis;
    }

    fn wait(&mut self, millis: u64) {
        self.pauses.push((self.script.history().events.len(), millis));
    }

    fn kinds(&self) -> Vec<String> {
        let mut history = self.script.history();
        for (from, millis) in &self.pauses {
            history.events[*from..].iter_mut().for_each(|event| event.time += millis * 1_000_000);
        }
        let visited = Cell::new(0);
        let is_late = || visited.replace(visited.get() + 1) >= PREFIXES_MAX;
        let verdict = ModelChecker::check_until(&history, &is_late);
        assert!(visited.get() <= PREFIXES_MAX, "the search visits too many prefixes");
        assert_ne!(verdict.validity, Validity::Unknown, "{}", verdict.reason);
        verdict.anomalies.into_iter().map(|anomaly| anomaly.kind).collect()
    }
}

fn put(key: &str, value: &str, expiry: Expiry) -> Write {
    let change = Change::Put { value: value.into(), content_type: None, expiry };
    Write { key: key.into(), change, condition: Condition::None }
}

fn add(key: &str) -> Write {
    let change = Change::Patch(Patch::Number("add".into(), "1".into()));
    Write { key: key.into(), change, condition: Condition::None }
}

fn alone(write: Write) -> Op {
    Op::Write(write, Returns::Nothing)
}

fn tagged(status: u16, index: u64) -> Json {
    json!({ "status": status, "etag": format!("1-{index}"), "revision": index })
}

fn raw(value: &str, index: u64) -> Json {
    let seen = with(with(tagged(200, index), "value", value), "version", 1);
    with(seen, "content_type", "application/octet-stream")
}

/// Checks that the history is valid with `false`, and has this anomaly with `true`.
fn check(kind: &str, history: impl Fn(&mut Run, bool)) {
    for is_wrong in [false, true] {
        let mut run = Run::default();
        history(&mut run, is_wrong);
        assert_eq!(run.kinds(), Vec::from_iter(is_wrong.then_some(kind)), "wrong: {is_wrong}");
    }
}

#[test]
fn a_read_shows_the_state_at_its_index() {
    check("wrong-response", |run, is_wrong| {
        run.create(A, "x", Expiry::Never, 5);
        run.read(A, 6, (!is_wrong).then_some(("x", 5)));
    });
}

#[test]
fn only_a_weak_read_may_name_an_old_index() {
    check("wrong-order", |run, is_wrong| {
        run.create(A, "x", Expiry::Never, 5);
        let read = if is_wrong { "linearizable" } else { "stale" };
        let get = Get { key: A.into(), read: Some(read.into()), ..Get::default() };
        run.ok(Op::Get(get), 4, with(refusal("key_not_found"), "read", read));
    });
}

#[test]
fn a_read_is_not_older_than_its_session() {
    check("behind-session", |run, is_wrong| {
        let session = Some((String::new(), if is_wrong { 5 } else { 4 }));
        let get = Get { key: A.into(), read: Some("session".into()), session, ..Get::default() };
        run.ok(Op::Get(get), 4, with(refusal("key_not_found"), "read", "session"));
    });
}

#[test]
fn a_refusal_needs_its_reason() {
    check("wrong-response", |run, is_wrong| {
        run.create(A, if is_wrong { "7" } else { "x" }, Expiry::Never, 5);
        run.ok(alone(add(A)), 0, refusal("patch_conflict"));
    });
}

#[test]
fn a_write_beyond_the_quota_is_refused() {
    check("wrong-response", |run, is_wrong| {
        run.create(A, if is_wrong { "~97~" } else { "~96~" }, Expiry::Never, 5);
    });
}

#[test]
fn a_refused_transaction_changes_nothing() {
    check("wrong-response", |run, is_wrong| {
        run.create(A, "x", Expiry::Never, 5);
        let then = vec![Line::Write(put(B, "y", Expiry::Never)), Line::Write(add(A))];
        run.ok(Op::Txn(Txn { then, ..Txn::default() }), 0, refusal("patch_conflict"));
        run.read(B, 7, is_wrong.then_some(("y", 6)));
    });
}

#[test]
fn a_comparison_chooses_the_branch() {
    check("wrong-response", |run, is_wrong| {
        run.create(A, "x", Expiry::Never, 5);
        let op = if is_wrong { "lt" } else { "le" };
        let tests = vec![(A.into(), Test::Number(op.into(), "created".into(), 5))];
        let body =
            json!({ "succeeded": true, "results": [], "revision": 6, "group": 1, "index": 6 });
        let seen = json!({ "status": 200, "revision": 6, "body": body });
        run.ok(Op::Txn(Txn { tests, ..Txn::default() }), 6, seen);
    });
}

#[test]
fn an_ordered_namespace_counts_its_revisions() {
    check("wrong-response", |run, is_wrong| {
        run.is_ordered = true;
        run.ok(alone(put(A, "x", Expiry::Never)), 5, with(tagged(201, 5), "revision", 1));
        let revision = if is_wrong { 3 } else { 2 };
        run.ok(alone(put(B, "x", Expiry::Never)), 9, with(tagged(201, 9), "revision", revision));
    });
}

#[test]
fn an_unknown_write_may_happen_late_but_a_failed_one_never() {
    check("wrong-response", |run, is_wrong| {
        run.lost(alone(add(A)), if is_wrong { Kind::Fail } else { Kind::Info });
        run.read(A, 5, None);
        run.read(A, 9, Some(("1", 7)));
    });
}

#[test]
fn an_unknown_write_happens_at_most_once() {
    check("wrong-response", |run, is_wrong| {
        run.lost(alone(add(A)), Kind::Info);
        run.read(A, 9, Some((if is_wrong { "2" } else { "1" }, 7)));
    });
}

#[test]
fn an_unknown_write_explains_a_state_without_showing_its_index() {
    check("wrong-response", |run, is_wrong| {
        run.lost(alone(put(if is_wrong { B } else { A }, "x", Expiry::Never)), Kind::Info);
        run.ok(alone(put(A, "y", Expiry::Never)), 9, tagged(204, 9));
    });
}

#[test]
fn a_key_does_not_expire_early() {
    check("wrong-response", |run, is_wrong| {
        run.create(A, "x", Expiry::Ttl(SHORT_TTL), 5);
        run.wait(if is_wrong { SHORT_TTL - 10 } else { SHORT_TTL });
        run.read(A, 9, None);
    });
}

#[test]
fn a_key_ends_with_its_lease() {
    check("wrong-response", |run, is_wrong| {
        let lease = run.grant(4);
        run.create(A, "x", Expiry::Lease(lease.clone()), 5);
        run.ok(Op::Revoke(lease), 6, json!({ "status": 200, "body": { "keys": 1 } }));
        run.read(A, 6, is_wrong.then_some(("x", 5)));
    });
}

#[test]
fn another_user_renews_a_lease_only_with_the_rights_to_its_keys() {
    check("wrong-response", |run, is_wrong| {
        let lease = run.grant(4);
        run.create(if is_wrong { A } else { B }, "x", Expiry::Lease(lease.clone()), 5);
        let call = Call { user: User::Clerk, ..run.call(Op::Renew(lease)) };
        let seen = json!({ "status": 200, "body": { "id": "l", "ttl_ms": LONG_TTL } });
        run.answered(&call, &Answer { seen, position: Some((1, 6)), ..Answer::default() });
    });
}

#[test]
fn the_rights_to_its_keys_do_not_end_the_lease_of_another_user() {
    check("wrong-response", |run, is_wrong| {
        let lease = run.grant(4);
        run.create(B, "x", Expiry::Lease(lease.clone()), 5);
        let call = Call { user: User::Clerk, ..run.call(Op::Revoke(lease)) };
        let ended = json!({ "status": 200, "body": { "keys": 1 } });
        let seen = if is_wrong { ended } else { refusal("forbidden") };
        let position = is_wrong.then_some((1, 6));
        run.answered(&call, &Answer { seen, position, ..Answer::default() });
    });
}

#[test]
fn only_the_token_of_the_holder_releases_a_lock() {
    check("wrong-response", |run, is_wrong| {
        let expiry = Expiry::Lease(run.grant(4));
        let body = json!({ "name": A, "token": 5, "lease": "l", "owner": "o" });
        let acquire = Op::Acquire { name: A.into(), expiry, owner: "o".into(), waits: false };
        run.ok(acquire, 5, json!({ "status": 200, "body": body }));
        let release = Op::Release(A.into(), Proof::Token(if is_wrong { 4 } else { 5 }));
        run.ok(release, 6, json!({ "status": 200, "body": { "name": A, "released": true } }));
    });
}

#[test]
fn the_lines_of_a_batch_on_one_key_keep_their_order() {
    check("wrong-response", |run, is_wrong| {
        let lines = vec![Line::Write(put(A, "x", Expiry::Never)), Line::Get(A.into())];
        let read =
            if is_wrong { refusal("key_not_found") } else { with(tagged(200, 5), "value", "x") };
        run.ok(Op::Batch(lines), 0, json!({ "status": 200, "lines": [tagged(201, 5), read] }));
    });
}

#[test]
fn a_deletion_by_prefix_leaves_other_keys() {
    check("wrong-response", |run, is_wrong| {
        run.create(A, "x", Expiry::Never, 5);
        run.create(B, "x", Expiry::Never, 6);
        let deleted = json!({ "status": 200, "body": { "deleted": 1 } });
        run.ok(Op::DeletePrefix(FOLDER.into()), 0, deleted);
        run.read(B, 9, None);
        run.read(A, 9, (!is_wrong).then_some(("x", 5)));
    });
}

#[test]
fn a_repetition_gets_the_first_response() {
    check("wrong-repeat", |run, is_wrong| {
        let call = run.call(alone(add(A)));
        let first = Answer { seen: raw("1", 5), position: Some((1, 5)), ..Answer::default() };
        run.answered(&Call { idempotency: Idempotency::New("k".into()), ..call.clone() }, &first);
        let seen = if is_wrong { raw("2", 6) } else { first.seen.clone() };
        let again = Answer { seen, is_replayed: true, ..first };
        run.answered(&Call { idempotency: Idempotency::Repeat("k".into()), ..call }, &again);
    });
}

#[test]
fn a_user_without_the_right_is_refused() {
    check("not-refused", |run, is_wrong| {
        let call = run.call(alone(put(if is_wrong { A } else { B }, "x", Expiry::Never)));
        let answer = Answer { seen: tagged(201, 5), position: Some((1, 5)), ..Answer::default() };
        run.answered(&Call { user: User::Clerk, ..call }, &answer);
    });
}

#[test]
fn a_child_has_the_keys_only_in_a_run_with_reshardings() {
    check("behind-session", |run, is_wrong| {
        if !is_wrong {
            run.reshard();
        }
        let get = Op::Get(Get { key: A.into(), ..Get::default() });
        run.ok_at(get, (3, 90), with(refusal("key_not_found"), "read", "linearizable"));
    });
}

#[test]
fn the_etags_of_a_child_name_the_founding_group() {
    check("wrong-response", |run, is_wrong| {
        run.reshard();
        let seen = with(tagged(201, 90), "etag", if is_wrong { "3-90" } else { "1-90" });
        run.ok_at(alone(put(A, "x", Expiry::Never)), (3, 90), seen);
    });
}

#[test]
fn a_parent_takes_no_write_after_its_child() {
    check("wrong-order", |run, is_wrong| {
        run.reshard();
        run.ok_at(alone(put(A, "x", Expiry::Never)), (3, 90), tagged(201, 90));
        let (group, index) = if is_wrong { (1, 5) } else { (4, 200) };
        run.ok_at(alone(put(B, "x", Expiry::Never)), (group, index), tagged(201, index));
    });
}

#[test]
fn a_revocation_counts_the_keys_of_another_group_once() {
    check("wrong-response", |run, is_wrong| {
        run.reshard();
        let lease = run.grant_far();
        run.create(A, "x", Expiry::Lease(lease.clone()), 5);
        let keys = if is_wrong { 2 } else { 1 };
        run.ok_at(Op::Revoke(lease), (3, 90), json!({ "status": 200, "body": { "keys": keys } }));
        run.read(A, 91, Some(("x", 5)));
    });
}

#[test]
fn an_ended_lease_gets_no_keys_after_a_resharding() {
    check("wrong-response", |run, is_wrong| {
        run.reshard();
        let lease = run.grant_far();
        let revoked = json!({ "status": 200, "body": { "keys": 0 } });
        run.ok_at(Op::Revoke(lease.clone()), (3, 90), revoked);
        let seen = if is_wrong { tagged(201, 91) } else { refusal("lease_not_found") };
        run.ok(alone(put(A, "x", Expiry::Lease(lease))), if is_wrong { 91 } else { 0 }, seen);
    });
}

#[test]
fn cases_count_only_answered_requests() {
    let mut run = Run::default();
    run.create(A, "x", Expiry::Ttl(LONG_TTL), 5);
    run.lost(alone(add(A)), Kind::Info);
    let counts = cases::count(&run.script.history(), false);
    assert_eq!(["put: 201", "write: ttl", "write: add"].map(|case| counts[case]), [1, 1, 0]);
    assert!(!counts.contains_key("forbidden: get"));
    assert_eq!(cases::count(&run.script.history(), true)["forbidden: get"], 0);
}

#[test]
fn many_unknown_writes_do_not_hide_a_wrong_read() {
    for (value, kinds) in [("v", vec![]), ("w", vec!["wrong-response"])] {
        let mut run = Run::default();
        for _ in 0..40 {
            // In a transaction, the deletion of a missing key succeeds, so every subset may have happened.
            let delete = Write { change: Change::Delete, ..put(B, "", Expiry::Never) };
            run.lost(
                Op::Txn(Txn { then: vec![Line::Write(delete)], ..Txn::default() }),
                Kind::Info,
            );
        }
        run.create(A, "v", Expiry::Never, 5);
        run.create(B, "v", Expiry::Never, 6);
        run.read(A, 9, Some((value, 5)));
        assert_eq!(run.kinds(), kinds);
    }
}

#[test]
fn order_of_many_unknown_writes_is_found() {
    let mut run = Run::default();
    let keys: Vec<String> = (0..14).map(|number| format!("k{number}")).collect();
    for key in &keys {
        run.lost(alone(put(key, "v", Expiry::Never)), Kind::Info);
    }
    run.create(A, "v", Expiry::Never, 30);
    for (number, key) in (0..).zip(&keys) {
        run.read(key, 30, Some(("v", 10 + number * 5 % 14)));
    }
    assert!(run.kinds().is_empty());
}
