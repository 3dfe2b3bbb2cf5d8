//! Batches of transactions in two groups, compared with the same transactions one after the other in one group.

mod control_records;
mod fencing;

use super::*;
use crate::NodeId;
use crate::op::{Cmp, Compare, NumberOp, RowTest, Txn, TxnOp};
use crate::transaction::batch::{Batch, Candidate, Decide, Member, Verdict};
use crate::transaction::{Commit, Prepare, Settle, TxnId, TxnPart, TxnStatus};
use tetrarch_runtime::Rng;

/// The keys of the primary, and those of the participant.
const KEYS: [[&str; 2]; 2] = [["a", "b"], ["x", "y"]];

fn id(position: usize) -> TxnId {
    TxnId([u8::try_from(position).unwrap(); 16])
}

fn key_of(position: usize) -> ScopedIdempotencyKey {
    ScopedIdempotencyKey {
        space: spread().id,
        key: position.to_string().into(),
        fingerprint: [1; 16],
    }
}

fn command(idempotency_key: Option<ScopedIdempotencyKey>, action: Action) -> Command {
    proposal(Request { epoch: 1, at_ms: 7, idempotency_key, action })
}

fn part(position: usize, txn: Txn) -> TxnPart {
    TxnPart { id: id(position), coordinator: NodeId(1), txn, positions: Default::default() }
}

fn batch(parts: impl IntoIterator<Item = Txn>, decide: Option<Decide>) -> Command {
    let member = |(position, txn)| Member {
        position,
        part: part(position, txn),
        slot: slot(3),
        idempotency_key: Some(key_of(position)),
        user: None,
        quoted_key: None,
    };
    let members = parts.into_iter().enumerate().map(member).collect();
    let asked = Batch { primary: slot(0), waits: true, known_index: 0, members, decide };
    command(None, Action::Batch(spread(), Box::new(asked)))
}

fn verdicts(group: &mut Group, command: &Command) -> Vec<Verdict> {
    match group.run(command) {
        Reply::TxnStatus(TxnStatus::Batch(verdicts)) => verdicts,
        other => panic!("{other:?}"),
    }
}

fn add(key: &str) -> KeyOp {
    on(key, WriteOp::Patch { patch: Patch::Number(NumberOp::Add("1".parse().unwrap())) })
}

fn only(op: KeyOp) -> Txn {
    Txn { compare: Vec::new(), then: vec![TxnOp::Write(op)], or_else: Vec::new() }
}

fn finish(position: usize, intent: u64, succeeded: bool) -> Command {
    Command::Settle(Settle::Finish { id: id(position), intent, outcome: succeeded.into() })
}

fn prepare(position: usize, txn: Txn) -> Command {
    let asked = Prepare { part: part(position, txn), primary: slot(0), waits: true };
    command(None, Action::Prepare(spread(), Box::new(asked)))
}

fn random_part(rng: &Rng, keys: [&'static str; 2]) -> Txn {
    let key = || keys[usize::from(rng.below(2) == 0)];
    let steps = || match rng.below(10) {
        0 | 1 => vec![],
        2 => vec![TxnOp::Get { slot: slot(3), key: key().into() }],
        3 => vec![TxnOp::Write(put(key(), "no number"))],
        4 | 5 => vec![TxnOp::Write(delete(key()))],
        _ => vec![TxnOp::Write(add(key()))],
    };
    let test =
        Compare { slot: slot(3), key: key().into(), test: RowTest::Version(Cmp::Le, rng.below(3)) };
    Txn {
        compare: Vec::from_iter((rng.below(2) == 0).then_some(test)),
        then: steps(),
        or_else: steps(),
    }
}

/// Prepares and decides transactions, of which some are withdrawn or aborted in between.
fn decide(rng: &Rng, [primary, other]: &mut [Group; 2], txns: &[[Txn; 2]]) -> Vec<Verdict> {
    let votes = verdicts(other, &batch(txns.iter().map(|it| it[1].clone()), None));
    let candidate = |(position, verdict)| {
        let Verdict::Prepared(ballot) = verdict else { panic!("{verdict:?}") };
        Candidate {
            id: id(position),
            may_commit: position != 6,
            ballots: vec![(slot(50), *ballot)],
        }
    };
    let candidates = votes.into_iter().enumerate().map(candidate).collect();
    let aborted = 1 + usize::try_from(rng.below(9)).unwrap();
    primary.run(&Command::Settle(Settle::Resolve(id(aborted))));
    let decide = Decide { coordinator: NodeId(1), candidates, forget: Vec::new() };
    let decided = verdicts(primary, &batch(txns.iter().map(|it| it[0].clone()), Some(decide)));
    assert_eq!([&decided[6], &decided[aborted]], [&Verdict::Later; 2]);
    assert_ne!(decided[0], Verdict::Later, "the first member depends on none");
    decided
}

#[test]
fn committed_members_do_what_they_would_do_one_after_the_other() {
    let (first, mut committed) = (tetrarch_testkit::seed(), 0);
    for seed in (0..300).map(|offset| first.wrapping_add(offset)) {
        let (rng, mut groups, mut serial) =
            (Rng::seeded(seed), [Group::new(), Group::new()], Group::new());
        let txns: Vec<_> = (0..10).map(|_| KEYS.map(|keys| random_part(&rng, keys))).collect();
        let decided = decide(&rng, &mut groups, &txns);
        let intents = groups.each_ref().map(|group| group.index);
        for (position, ([one, other], verdict)) in txns.into_iter().zip(decided).enumerate() {
            let Verdict::Committed { succeeded } = verdict else {
                groups[1].run(&Command::Settle(Settle::Release(id(position))));
                continue;
            };
            committed += 1;
            let whole = Txn {
                compare: [one.compare, other.compare].concat(),
                then: [one.then, other.then].concat(),
                or_else: [one.or_else, other.or_else].concat(),
            };
            let mut replies = vec![serial.run(&request(Action::Txn(spread(), whole)))];
            for ((group, intent), keys) in groups.iter_mut().zip(intents).zip(KEYS) {
                replies.push(group.run(&finish(position, intent, succeeded)));
                let values = |group: &Group| keys.map(|key| group.value(&spread(), key));
                assert_eq!(values(group), values(&serial), "seed {seed}");
            }
            let is_right = |reply: &Reply| matches!(reply, Reply::Txn(it) if it.succeeded == succeeded && it.failed.is_none());
            assert!(replies.iter().all(is_right), "seed {seed}: {replies:?}");
        }
    }
    assert!(committed > 900, "{committed}");
}

#[test]
fn members_with_a_common_key_are_finished_in_their_order() {
    let mut group = Group::new();
    verdicts(&mut group, &batch(["a", "a", "b"].map(add).map(only), None));
    let intent = group.index;
    assert_eq!(group.run(&finish(1, intent, true)), Reply::TxnStatus(TxnStatus::OutOfTurn));
    for position in [2, 0, 1] {
        assert_eq!(group.run(&request(Action::Key(spread(), add("a")))), Reply::Locked);
        assert!(matches!(group.run(&finish(position, intent, true)), Reply::Txn(_)));
    }
    assert_eq!(group.value(&spread(), "a").unwrap(), "2");
}

#[test]
fn recovery_applies_all_members_in_one_entry() {
    let mut group = Group::new();
    verdicts(&mut group, &batch([put("a", "5"), add("a"), add("a")].map(only), None));
    let effects = transaction::settle_all(&group.rows, group.index + 1, |_, _| Some(true));
    group.rows.put(effects.unwrap());
    assert_eq!(group.value(&spread(), "a").unwrap(), "7");
}

#[test]
fn member_whose_trial_could_mislead_is_left_alone() {
    let test = Compare { slot: slot(3), key: "a".into(), test: RowTest::Revision(Cmp::Le, 2) };
    for parts in [
        [only(add("a")), Txn { compare: vec![test], ..only(add("b")) }],
        [only(put_on("a", "1", KeyExpiry::Ttl(1))), only(add("a"))],
    ] {
        let found = verdicts(&mut Group::new(), &batch(parts, None));
        assert!(matches!(found[..], [Verdict::Prepared(_), Verdict::Alone]), "{found:?}");
    }
}

#[test]
fn repetition_waits_for_the_record_of_a_member() {
    let (mut group, first) = (Group::new(), batch([only(add("a"))], None));
    verdicts(&mut group, &first);
    let (intent, part) = (group.index, part(9, only(add("a"))));
    let asked =
        Commit { part, known_index: 0, vote: None, intents: Vec::new(), forget: Vec::new() };
    let question = command(Some(key_of(0)), Action::Commit(spread(), Box::new(asked)));
    assert_eq!(group.run(&question), Reply::Locked);
    group.run(&finish(0, intent, true));
    assert!(matches!(group.run(&question), Reply::Replayed { .. }));
    assert_eq!(verdicts(&mut group, &first), [Verdict::Alone]);
}

#[test]
fn only_commands_of_transactions_hold_locks() {
    let write = Action::Key(spread(), add("a"));
    let kind = |it: Command| (Command::holds_locks(&it.encode()), Command::is_batch(&it.encode()));
    assert_eq!(kind(batch([], None)), (true, true));
    assert_eq!(kind(finish(0, 1, true)), (true, false));
    assert_eq!(kind(Command::Settle(Settle::Forget(Vec::new()))), (false, false));
    assert_eq!(kind(request(write.clone())), (false, false));
    let part = part(0, only(add("a")));
    let prepare = Prepare { part: part.clone(), primary: slot(0), waits: true };
    let commit =
        Commit { part, known_index: 0, vote: None, intents: Vec::new(), forget: Vec::new() };
    for (action, holds) in [
        (write, false),
        (Action::Prepare(spread(), Box::new(prepare)), true),
        (Action::Commit(spread(), Box::new(commit)), true),
    ] {
        for key in [None, Some(key_of(0))] {
            assert_eq!(kind(command(key, action.clone())), (holds, false));
        }
    }
}

#[test]
fn lock_holds_up_only_the_new_keyed_writes_of_its_key() {
    let mut group = Group::new();
    let keyed = |lines: &[(usize, &'static str)]| {
        let write = |&(line, key): &(usize, &'static str)| {
            (add(key), crate::WriteKey { scoped: key_of(line), quoted: None })
        };
        let (ops, keys) = lines.iter().map(write).unzip();
        command(None, Action::KeyedMany(spread(), ops, keys))
    };
    group.run(&keyed(&[(10, "a")]));
    verdicts(&mut group, &batch(["a", "b"].map(add).map(only), None));
    let reply = group.run(&keyed(&[(10, "a"), (11, "b"), (12, "c")]));
    let Reply::KeyedMany(replies) = reply else { panic!("{reply:?}") };
    let replies: Vec<_> = replies.iter().map(|reply| Reply::decode(reply).unwrap()).collect();
    assert!(matches!(replies[..], [Reply::Replayed { .. }, Reply::Locked, Reply::Key(_)]));
    assert_eq!(group.run(&keyed(&[(11, "b")])), Reply::Locked);
}
