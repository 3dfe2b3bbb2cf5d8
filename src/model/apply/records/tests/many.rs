//! Tests of log entries whose writes have an idempotency key each.

use super::*;
use crate::WriteKey;

/// Returns a write whose idempotency key is its key.
fn alone(op: &KeyOp) -> RequestV2 {
    keyed(std::str::from_utf8(&op.key).unwrap(), Action::Key(space(1), op.clone()))
}

fn together(space: NamespaceSpec, ops: &[KeyOp]) -> RequestV2 {
    let key = |op| WriteKey { scoped: alone(op).request.idempotency_key.unwrap(), quoted: None };
    without_key(Action::KeyedMany(space, ops.to_vec(), ops.iter().map(key).collect()))
}

fn puts(keys: std::ops::Range<u64>) -> Vec<KeyOp> {
    keys.map(|key| put(&key.to_string(), "v")).collect()
}

impl Group {
    fn ask_many(&mut self, asked: RequestV2) -> Vec<Reply> {
        let command = Command::RequestV2(asked.clone());
        assert_eq!(Command::decode(&command.encode()), Ok(command));
        let Reply::KeyedMany(replies) = self.ask(asked) else { panic!("another reply") };
        replies.iter().map(|reply| Reply::decode(reply).unwrap()).collect()
    }

    fn replays_each(&mut self, ops: &[KeyOp]) -> Vec<bool> {
        let replies = self.ask_many(together(space(1), ops));
        replies.iter().map(|reply| matches!(reply, Reply::Replayed { .. })).collect()
    }

    fn has_no_records(&self) -> bool {
        let kinds = [RECORD, LARGE_REPLY, RECORD_LIST];
        count(&self.rows) == Ok(0) && kinds.iter().all(|kind| self.rows_of(*kind).count() == 0)
    }
}

#[test]
fn write_finds_its_record_in_any_division() {
    let (mut group, ops) = (Group::new(), puts(0..5));
    group.run(&Command::Request(alone(&ops[0]).request));
    group.ask(alone(&ops[2]));
    assert_eq!(group.replays_each(&ops[..4]), [true, false, true, false]);
    assert_eq!(group.replays_each(&ops[1..]), [true, true, true, false]);
    assert!(ops.iter().all(|op| group.replays(alone(op))));
    assert_eq!(group.ask(other_request(alone(&ops[1]))), Reply::IdempotencyMismatch);
    assert_eq!(group.replays_each(&[put("twice", "v"), put("twice", "v")]), [false]);
}

#[test]
fn records_of_an_entry_expire_together() {
    let mut group = Group::new();
    group.ask_many(by("ann", together(space(1), &puts(0..5))));
    group.ask(keyed("pay", add()));
    group.replays_each(&puts(5..8));
    assert_eq!((group.expire(2).forgotten, oldest(&group.rows)), (5, Ok(Some(3))));
    let late = group.ask_many(RequestV2 { known_index: 1, ..together(space(1), &puts(4..6)) });
    assert!(matches!(late[..], [Reply::RecordsExpired, Reply::Replayed { index: 4, .. }]));
    assert_eq!(group.expire(group.index).forgotten, 4);
    assert!(group.has_no_records());
}

#[test]
fn entry_ends_with_its_first_large_reply() {
    let (mut group, ops) = (Group::new(), [put("small", "v"), append("a"), append("b")]);
    group.put_large(1, "a");
    group.put_large(1, "b");
    assert_eq!(group.replays_each(&ops), [false, false]);
    assert_eq!(group.replays_each(&ops), [true, true, false]);
    assert_eq!(group.expire(group.index).forgotten, 3);
    assert!(group.has_no_records());
}

#[test]
fn quota_and_limit_of_records_count_each_write() {
    let (mut group, ops) = (Group::new(), puts(0..3));
    let replies = group.ask_many(together(NamespaceSpec { quota: Some(2), ..space(1) }, &ops));
    assert_eq!(replies.iter().map(Reply::is_over_quota).collect::<Vec<_>>(), [false, true, true]);
    group.set_records(1, NAMESPACE_RECORDS_MIN - 1);
    assert!(matches!(
        group.ask_many(together(space(1), &ops))[..],
        [Reply::Replayed { .. }, Reply::Key(_), Reply::RecordsFull { .. }]
    ));
}
