//! Logs with transactions across groups, and the end of those that are open.

use super::*;
use crate::transactions::OpenTransactions;
use crate::{GroupLoss, Missing};
use tetrarch_model::apply::transaction::intents;
use tetrarch_model::transaction::batch::{Batch, Candidate, Decide, Member};
use tetrarch_model::transaction::{Commit, Prepare, Settle, TxnId, TxnPart, Vote};

fn part(id: TxnId, tested: u8, written: KeyOp) -> TxnPart {
    let compare =
        vec![Compare { slot: SLOT, key: vec![tested].into(), test: RowTest::Exists(true) }];
    let txn = Txn { compare, then: vec![TxnOp::Write(written)], or_else: Vec::new() };
    TxnPart { id, coordinator: NodeId(1), txn, positions: [vec![0], Vec::new()] }
}

pub(super) fn version_2(action: Action) -> Command {
    let (request, user, quoted_key) = (request(action), None, None);
    let (known_index, floor, rules) = (0, 0, tetrarch_model::RequestRules::default());
    Command::RequestV2(RequestV2 {
        request,
        user,
        slot: SLOT,
        known_index,
        quoted_key,
        floor,
        rules,
    })
}

fn prepare_of(space: NamespaceSpec, part: TxnPart) -> Command {
    version_2(Action::Prepare(space, Box::new(Prepare { part, primary: SLOT, waits: true })))
}

fn commit_of(space: NamespaceSpec, part: TxnPart, intents: Vec<(Slot, u64)>) -> Command {
    let (vote, forget) = (Some(Vote::default()), Vec::new());
    version_2(Action::Commit(
        space,
        Box::new(Commit { part, known_index: 0, vote, intents, forget }),
    ))
}

fn with_transactions(
    rng: &Rng,
    space: NamespaceSpec,
    whole: &Replica,
    log: &[(u64, Command)],
) -> Command {
    let key = || b'a' + u8::try_from(rng.below(KEYS.into())).unwrap();
    let op = if rng.below(2) == 0 { append() } else { put("new", KeyExpiry::None) };
    let part = part(
        TxnId(u128::from(rng.next()).to_be_bytes()),
        key(),
        key_op(&[key()], Precondition::None, op),
    );
    let open = intents(&whole.rows()).unwrap().into_iter().min_by_key(|intent| intent.index);
    let open = open.map(|intent| (intent.prepared().unwrap().1.part.id, intent.index));
    match (rng.below(12), open) {
        (0 | 1, _) if log.len() < 95 => prepare_of(space, part),
        (2, _) => commit_of(space, part, Vec::new()),
        (3, Some((id, _))) => Command::Settle(Settle::Release(id)),
        (draw, Some((id, intent))) if draw < 6 || log.len() >= 95 => {
            Command::Settle(Settle::Finish { id, intent, outcome: true.into() })
        }
        _ => random_command(rng, space, whole, log),
    }
}

#[test]
fn keys_that_are_not_named_are_right_beside_intents() {
    random_logs(0..150, with_transactions, u64::from(KEYS) / 4);
}

fn loss_of(missing: Missing, kept_to: Option<u64>) -> GroupLoss {
    let (complete_to, node, reason) = (None, None, String::new());
    GroupLoss {
        group: GROUP.0,
        home: None,
        missing,
        complete_to,
        kept_to,
        node,
        keys: 5,
        reason,
        lost: None,
    }
}

#[test]
fn open_transactions_are_ended_and_named_if_in_doubt() {
    let catalog = catalog(Layout::Spread);
    let (space, (replica, _)) = (space(&catalog), five_keys(&catalog, "1"));
    let change =
        |id: u8, key: u8| part(TxnId([id; 16]), key, key_op(&[key], Precondition::None, append()));
    replica.apply(3, &prepare_of(space, change(1, b'a')));
    replica.apply(4, &prepare_of(space, change(2, b'b')));
    replica.apply(5, &commit_of(space, change(1, b'c'), vec![(SLOT, 3)]));
    replica.apply(6, &commit_of(space, change(3, b'd'), vec![(SLOT, 90)]));
    let mut open = OpenTransactions::default();
    open.add(replica.rows()).unwrap();
    let named = |missing, kept_to| {
        open.losses(&catalog, &[loss_of(missing, kept_to)])
            .iter()
            .map(|loss| loss.to_string().split_off(45))
            .collect::<Vec<_>>()
    };
    assert_eq!(named(Missing::Nothing, Some(90)), [""; 0]);
    assert_eq!(
        named(Missing::Later, Some(6)),
        [
            "may have committed, but its decision is lost: its part in group 1 is left out (namespace default, keys \"b\")",
            "is committed, but its part in group 1 may be missing"
        ]
    );
    for effect in open.settle(&catalog, replica.rows(), 7).unwrap() {
        replica.rows().put(&effect.key, effect.value).unwrap();
    }
    assert_eq!(values(&replica), ["a=1+", "b=1", "c=1+", "d=1+", "e=1"]);
    assert!(intents(&replica.rows()).unwrap().is_empty());
    assert_eq!(replica.rows().row(keys::LOCKS_KEY).unwrap(), None);
    check_consistent(&replica, space.id);
}

/// Returns a batch whose members write one key, and have ids from `first` on.
fn batch_of(space: NamespaceSpec, first: u8, key: u8, ops: [WriteOp; 2], decides: bool) -> Command {
    let member = |(position, (id, op))| Member {
        position,
        part: part(TxnId([id; 16]), key, key_op(&[key], Precondition::None, op)),
        slot: SLOT,
        idempotency_key: None,
        user: None,
        quoted_key: None,
    };
    let members: Vec<_> = (first..).zip(ops).enumerate().map(member).collect();
    let candidate =
        |it: &Member| Candidate { id: it.part.id, may_commit: true, ballots: Vec::new() };
    let candidates = members.iter().map(candidate).collect();
    let decide =
        decides.then_some(Decide { coordinator: NodeId(1), candidates, forget: Vec::new() });
    let batch = Batch { primary: SLOT, waits: true, known_index: 0, members, decide };
    version_2(Action::Batch(space, Box::new(batch)))
}

fn with_batches(
    rng: &Rng,
    space: NamespaceSpec,
    whole: &Replica,
    log: &[(u64, Command)],
) -> Command {
    match (rng.below(12), pick(rng, intents(&whole.rows()).unwrap())) {
        (0, _) => {
            let key = b'a' + u8::try_from(rng.below(KEYS.into())).unwrap();
            let op = |()| if rng.below(2) == 0 { append() } else { put("new", KeyExpiry::None) };
            let first = u8::try_from(2 * log.len()).unwrap();
            batch_of(space, first, key, [(); 2].map(op), rng.below(2) == 0)
        }
        (1..=4, Some(open)) => {
            let id = open.prepared().unwrap().1.part.id;
            Command::Settle(Settle::Finish { id, intent: open.index, outcome: true.into() })
        }
        _ => random_command(rng, space, whole, log),
    }
}

#[test]
fn keys_that_are_not_named_are_right_beside_batches() {
    random_logs(0..100, with_batches, u64::from(KEYS) / 8);
}

#[test]
fn finish_out_of_turn_keeps_the_intent_of_a_lost_key() {
    let catalog = catalog(Layout::Spread);
    let (space, (replica, lost)) = (space(&catalog), five_keys(&catalog, "1"));
    replica.apply(3, &batch_of(space, 1, b'b', [put("new", KeyExpiry::None), append()], false));
    let end = |id| {
        Command::Settle(Settle::Finish { id: TxnId([id; 16]), intent: 3, outcome: true.into() })
    };
    let log: Vec<_> = (4..).zip([2, 1, 2].map(end)).collect();
    replica.salvage(Context { catalog: Some(&catalog), wall_ms: 0 }, &lost, &log);
    assert_eq!(values(&replica), ["a=1", "b=new+", "e=1"]);
}

#[test]
fn member_after_one_that_is_left_out_is_named() {
    for (forgotten, named) in [(1, &[false, true][..]), (2, &[false])] {
        let catalog = catalog(Layout::Spread);
        let (space, (replica, _)) = (space(&catalog), five_keys(&catalog, "1"));
        replica.apply(3, &batch_of(space, 1, b'b', [append(), append()], true));
        replica.apply(4, &Command::Settle(Settle::Forget(vec![TxnId([forgotten; 16])])));
        let mut open = OpenTransactions::default();
        open.add(replica.rows()).unwrap();
        assert!(open.losses(&catalog, &[loss_of(Missing::Nothing, Some(4))]).is_empty());
        let losses = open.losses(&catalog, &[loss_of(Missing::Later, Some(4))]);
        assert!(losses.iter().map(|loss| &loss.is_committed).eq(named), "{losses:?}");
    }
}
