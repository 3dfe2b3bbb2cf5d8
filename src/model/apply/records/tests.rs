//! Tests of idempotency records of version 2, and of the size of results.

mod many;

use super::*;
use crate::apply::maintenance::namespace_has_rows;
use crate::apply::tests::{
    Group, background, in_format, on, own, put, request, request_once, slot, spread,
};
use crate::limits::{
    IDEMPOTENCY_RECORDS_MAX, LARGE_REPLIES_BYTES_MAX, RECORD_LISTS_AT_ONCE, RESULT_BYTES_MAX,
};
use crate::rows::{LARGE_REPLY, RECORD, RECORD_COUNTS, RECORD_LIST};
use crate::{
    Action, KeyOp, Maintenance, MaintenanceReply, NamespaceId, NamespaceSpec, NumberOp, Patch,
    Precondition, Txn, TxnOp, WriteOp, apply,
};

const MIB: usize = 1024 * 1024;

fn space(id: u64) -> NamespaceSpec {
    NamespaceSpec { id: NamespaceId(id), value_bytes_max: MIB as u64, ..spread() }
}

fn add() -> Action {
    let patch = Patch::Number(NumberOp::Add("1".parse().unwrap()));
    Action::Key(space(1), on("sum", WriteOp::Patch { patch }))
}

fn append(key: &str) -> KeyOp {
    on(key, WriteOp::Patch { patch: Patch::Append(Bytes::from_static(b"y")) })
}

fn get(key: &'static str) -> TxnOp {
    TxnOp::Get { slot: slot(3), key: Bytes::from_static(key.as_bytes()) }
}

fn txn(then: Vec<TxnOp>) -> Action {
    Action::Txn(space(1), Txn { compare: Vec::new(), then, or_else: Vec::new() })
}

fn without_key(action: Action) -> RequestV2 {
    let Command::RequestV2(asked) = request(action) else { panic!("another version") };
    asked
}

fn keyed(key: &str, action: Action) -> RequestV2 {
    let space = if let Action::Key(space, _) = &action { space.id } else { NamespaceId(1) };
    let mut asked = without_key(action);
    let key = Bytes::copy_from_slice(key.as_bytes());
    asked.request.idempotency_key = Some(ScopedIdempotencyKey { space, key, fingerprint: [1; 16] });
    asked
}

fn by(user: &'static str, asked: RequestV2) -> RequestV2 {
    RequestV2 { user: Some(Bytes::from_static(user.as_bytes())), ..asked }
}

fn other_request(mut asked: RequestV2) -> RequestV2 {
    asked.request.idempotency_key.as_mut().unwrap().fingerprint = [2; 16];
    asked
}

impl Group {
    fn ask(&mut self, asked: RequestV2) -> Reply {
        let reply = self.run(&Command::RequestV2(asked));
        assert_eq!(Reply::decode(&reply.encode()).as_ref(), Ok(&reply));
        reply
    }

    fn replays(&mut self, asked: RequestV2) -> bool {
        matches!(self.ask(asked), Reply::Replayed { .. })
    }

    fn sum(&self) -> String {
        self.value(&space(1), "sum").unwrap_or_default()
    }

    fn put_large(&mut self, namespace: u64, key: &str) {
        self.key(&space(namespace), put(key, &"x".repeat(MIB - 1000)));
    }

    /// Stores more large replies of a namespace than are kept.
    fn fill_large_replies(&mut self, namespace: u64) {
        self.put_large(namespace, "doc");
        for n in 0..70 {
            self.ask(keyed(&format!("edit-{n}"), Action::Key(space(namespace), append("doc"))));
        }
    }

    fn maintain(&mut self, work: Maintenance) -> MaintenanceReply {
        let Reply::Maintenance(reply) = self.run(&background(work)) else { panic!() };
        reply
    }

    fn expire(&mut self, idempotency_up_to: u64) -> MaintenanceReply {
        self.maintain(Maintenance { idempotency_up_to, ..Maintenance::default() })
    }

    fn rows_of(&self, kind: u8) -> impl Iterator<Item = &Bytes> {
        self.rows.rows.iter().filter(move |(key, _)| key[0] == kind).map(|(_, row)| row)
    }

    fn set_records(&mut self, namespace: u64, records: u64) {
        let mut metadata = MetadataCache::default();
        metadata.records.namespace(&self.rows, NamespaceId(namespace)).unwrap().records = records;
        self.rows.put(metadata.flush());
    }
}

#[test]
fn small_reply_outlasts_the_large_replies_of_others() {
    let mut group = Group::new();
    let reply = Box::new(group.ask(keyed("pay", add())));
    group.fill_large_replies(1);
    assert_eq!(group.ask(keyed("pay", add())), Reply::Replayed { index: 2, reply });
    assert_eq!(group.sum(), "1");
}

#[test]
#[ignore = "long: more writes than version 1 has records"]
fn record_outlasts_any_number_of_newer_records() {
    let mut group = Group::new();
    let writes = IDEMPOTENCY_RECORDS_MAX + 5000;
    for is_repeated in [false, true] {
        assert!((0..writes).all(|n| group.replays(keyed(&n.to_string(), add())) == is_repeated));
    }
    assert_eq!(group.sum(), writes.to_string());
}

#[test]
fn dropped_reply_tells_whether_the_request_changed_a_key() {
    let mut group = Group::new();
    group.put_large(1, "a");
    group.put_large(2, "a");
    let write = |id| keyed("write", Action::Key(space(id), append("a")));
    let read = || keyed("read", txn(vec![get("a")]));
    let failing = KeyOp { precondition: Precondition::Missing, ..append("a") };
    let rejected = || keyed("rejected", txn(vec![get("a"), TxnOp::Write(failing.clone())]));
    let first = [write(1), read(), rejected(), write(2)].map(|asked| Box::new(group.ask(asked)));
    assert_eq!(group.ask(write(1)), Reply::Replayed { index: 4, reply: first[0].clone() });
    group.fill_large_replies(1);
    assert_eq!(group.ask(write(1)), Reply::ResultNotKept { index: 4, changed: true });
    assert_eq!(group.ask(read()), Reply::ResultNotKept { index: 5, changed: false });
    assert_eq!(group.ask(rejected()), Reply::Replayed { index: 6, reply: first[2].clone() });
    assert_eq!(group.ask(other_request(write(1))), Reply::IdempotencyMismatch);
    assert!(group.replays(write(2)), "another namespace has its own room");
    assert_eq!(group.row(&space(1), "a").unwrap().version, 2);
    let bytes: usize = group.rows_of(LARGE_REPLY).map(Bytes::len).sum();
    assert!(bytes as u64 <= LARGE_REPLIES_BYTES_MAX + MIB as u64);
    assert_eq!(group.expire(group.index).forgotten, 74);
    assert_eq!(group.rows_of(LARGE_REPLY).count(), 0);
}

#[test]
fn keys_belong_to_their_users() {
    let mut group = Group::new();
    for is_repeated in [false, true] {
        assert_eq!(group.replays(by("ann", keyed("k", add()))), is_repeated);
        assert_eq!(group.replays(by("bob", keyed("k", add()))), is_repeated);
    }
    assert_eq!(group.ask(by("bob", other_request(keyed("k", add())))), Reply::IdempotencyMismatch);
    assert!(matches!(group.ask(by("eve", other_request(keyed("k", add())))), Reply::Key(_)));
    assert_eq!(group.sum(), "3");
}

#[test]
fn repetition_is_found_after_authentication_is_switched() {
    let mut group = Group::new();
    group.ask(keyed("open", add()));
    assert!(group.replays(by("ann", keyed("open", add()))));
    group.ask(by("ann", keyed("required", add())));
    assert!(group.replays(keyed("required", add())));
    assert_eq!(group.sum(), "2");
    assert!(matches!(group.ask(by("bob", other_request(keyed("open", add())))), Reply::Key(_)));
}

#[test]
fn request_without_a_user_gets_no_result_of_several_users() {
    let mut group = Group::new();
    group.ask(by("ann", keyed("k", add())));
    group.ask(by("eve", other_request(keyed("k", add()))));
    assert!(group.replays(keyed("k", add())), "one record is of this request");
    group.ask(by("bob", keyed("k", add())));
    assert_eq!((group.ask(keyed("k", add())), group.sum()), (Reply::SeveralRecords, "3".into()));
}

#[test]
fn repetition_straddles_the_finalization_in_both_directions() {
    let mut group = Group::new();
    group.run(&in_format(1, request_once("old", 1, add())));
    group.run(&in_format(1, request_once("\"quoted\"", 1, add())));
    assert!(group.replays(by("ann", keyed("old", add()))));
    let quoted_key = Some(Bytes::from_static(b"\"quoted\""));
    assert!(group.replays(RequestV2 { quoted_key, ..keyed("quoted", add()) }));
    group.ask(by("ann", keyed("new", add())));
    assert_eq!(
        group.run(&in_format(1, request_once("new", 1, add()))),
        Reply::NotOwner { epoch: 2 }
    );
    assert_eq!((group.sum().as_str(), count(&group.rows)), ("3", Ok(3)));
    assert!(
        matches!(group.run(&in_format(1, request(add()))), Reply::Key(_)),
        "a write without a key passes"
    );
}

#[test]
fn full_namespace_refuses_new_keys_and_keeps_the_old() {
    let mut group = Group::new();
    group.ask(keyed("first", add()));
    group.set_records(1, NAMESPACE_RECORDS_MIN);
    let refused = group.outcome(&Command::RequestV2(keyed("second", add())));
    assert_eq!(refused.reply, Reply::RecordsFull { limit: NAMESPACE_RECORDS_MIN });
    assert!(refused.effects.is_empty() && group.replays(keyed("first", add())));
    assert!(matches!(group.ask(keyed("k", Action::Key(space(2), put("a", "1")))), Reply::Key(_)));
    group.expire(2);
    assert!(matches!(group.ask(keyed("second", add())), Reply::Key(_)));
}

#[test]
fn user_of_a_full_namespace_gets_half_of_the_free_reserve() {
    let mut group = Group::new();
    group.ask(keyed("first", add()));
    group.set_records(1, NAMESPACE_RECORDS_MIN + crate::limits::NAMESPACE_RECORDS_RESERVE - 8);
    let accepted = |group: &mut Group, user, has_reserve| {
        let is_accepted = |_: &u8| {
            let mut asked = by(user, keyed(&group.index.to_string(), add()));
            asked.rules.has_lease_reserve = has_reserve;
            matches!(group.ask(asked), Reply::Key(_))
        };
        (0..10).filter(is_accepted).count()
    };
    assert_eq!(accepted(&mut group, "ann", false), 0);
    assert_eq!(["ann", "bob", "ann"].map(|user| accepted(&mut group, user, true)), [4, 2, 0]);
    group.expire(group.index);
    assert_eq!(accepted(&mut group, "ann", true), 5);
}

#[test]
fn limit_lasts_for_the_promised_rate_with_any_number_of_groups() {
    for groups in [1, 4, 16, 1024, 16_384] {
        let Command::SetOwnership { ranges, epoch } = own(0, 16_384 / groups - 1, 1) else {
            panic!()
        };
        let limit = records_max(&Ownership { ranges, epoch });
        assert!(limit >= 2 * 10_000 * 15 * 60, "all writes in one slot of {groups} groups");
        assert!(
            limit * u64::from(groups) >= NAMESPACE_RECORDS_PER_SLOT * 16_384,
            "{groups} groups"
        );
    }
}

#[test]
fn expiry_removes_exactly_the_records_up_to_its_index() {
    let mut group = Group::new();
    let at_once = RECORD_LISTS_AT_ONCE as u64 * RECORD_LIST_INDEXES;
    let (newest, up_to) = (at_once + 100, at_once + 50);
    for index in 2..=newest {
        group.ask(keyed(&index.to_string(), add()));
    }
    let (first, second) = (group.expire(up_to), group.expire(up_to));
    assert_eq!((first.forgotten, first.more), (at_once - 2, true));
    assert_eq!((second.forgotten, second.more), (51, false));
    assert_eq!(oldest(&group.rows), Ok(Some(up_to + 1)));
    assert!((up_to + 1..=newest).all(|index| group.replays(keyed(&index.to_string(), add()))));
    assert!(!group.replays(keyed(&up_to.to_string(), add())));
    assert_eq!(group.expire(u64::MAX).forgotten, 51);
    assert_eq!([RECORD, RECORD_LIST, RECORD_COUNTS].map(|k| group.rows_of(k).count()), [0, 0, 1]);
    assert_eq!((oldest(&group.rows), count(&group.rows)), (Ok(None), Ok(0)));
}

#[test]
fn proposal_that_outlives_its_record_is_not_applied_again() {
    let mut group = Group::new();
    let asked = RequestV2 { known_index: group.index, ..keyed("k", add()) };
    group.ask(asked.clone());
    group.expire(group.index);
    assert_eq!(group.ask(asked), Reply::RecordsExpired);
    assert_eq!(group.sum(), "1");
    let fresh = RequestV2 { known_index: group.index, ..keyed("next", add()) };
    assert!(matches!(group.ask(fresh), Reply::Key(_)));
}

#[test]
fn deleted_namespace_loses_its_records_and_large_replies() {
    let mut group = Group::new();
    group.put_large(1, "a");
    group.ask(keyed("large", Action::Key(space(1), append("a"))));
    group.ask(keyed("small", add()));
    let other = || keyed("small", Action::Key(space(2), put("a", "1")));
    group.ask(other());
    let purge = Maintenance { purge: Some((NamespaceId(1), 2)), ..Maintenance::default() };
    assert!((0..10).any(|_| group.maintain(purge.clone()).purged_all));
    assert_eq!(namespace_has_rows(&group.rows, NamespaceId(1)), Ok(false));
    assert_eq!([RECORD, LARGE_REPLY, RECORD_COUNTS].map(|k| group.rows_of(k).count()), [1, 0, 2]);
    group.expire(4);
    assert!(group.replays(other()));
    assert_eq!(count(&group.rows), Ok(1));
}

#[test]
fn rows_do_not_depend_on_the_batches_of_entries() {
    let (mut single, mut batched) = (Group::new(), Group::new());
    let mut metadata = MetadataCache::default();
    for n in 0..200_u64 {
        let command = match n % 23 {
            22 => background(Maintenance { idempotency_up_to: n - 9, ..Default::default() }),
            _ => Command::RequestV2(by("ann", keyed(&(n % 17).to_string(), add()))),
        };
        let reply = single.run(&command);
        let outcome = apply(&mut metadata, &batched.rows, single.index, &command).unwrap();
        assert_eq!(outcome.reply, reply);
        batched.rows.put(outcome.effects);
    }
    batched.rows.put(metadata.flush());
    assert_eq!(single.rows, batched.rows);
}

#[test]
fn transaction_with_too_large_a_result_changes_nothing() {
    let mut group = Group::new();
    group.put_large(1, "a");
    let steps = |gets| [vec![TxnOp::Write(put("b", "1"))], vec![get("a"); gets]].concat();
    let Reply::Txn(refused) = group.ask(without_key(txn(steps(20)))) else { panic!() };
    let rejection = WriteRejection::ResultTooLarge { limit: RESULT_BYTES_MAX as u64 };
    assert_eq!((refused.failed, group.value(&space(1), "b")), (Some((8, rejection)), None));
    assert_eq!(group.ask(without_key(txn(steps(7)))).key_replies().len(), 8);
    assert_eq!(
        group.run(&in_format(1, request(txn(steps(9))))).key_replies().len(),
        10,
        "version 1 has no limit"
    );
}

#[test]
fn writes_of_one_entry_stop_before_the_reply_is_too_large() {
    let mut group = Group::new();
    let keys: Vec<String> = (0..9).map(|n| n.to_string()).collect();
    keys.iter().for_each(|key| group.put_large(1, key));
    let ops = keys.iter().map(|key| append(key)).collect();
    let reply = group.ask(without_key(Action::Many(space(1), ops)));
    let made = reply.key_replies().len();
    assert!(made > 0 && reply.encode().len() < RESULT_BYTES_MAX);
    for (n, key) in keys.iter().enumerate() {
        assert_eq!(group.row(&space(1), key).unwrap().version, if n < made { 2 } else { 1 });
    }
}

#[test]
fn long_reason_is_shortened_between_characters() {
    let patch = |reason| WriteRejection::Patch { fault: crate::PatchError::Invalid, reason };
    let mut reply = Reply::Key(KeyReply::Rejected(patch("€".repeat(1000))));
    shorten_reasons(&mut reply);
    let kept = "€".repeat(REJECTION_REASON_BYTES_MAX / 3);
    assert_eq!(reply, Reply::Key(KeyReply::Rejected(patch(kept))));
}
