//! The control records that transactions and batches leave in the history.

use super::*;
use crate::control_record::{Committed, DecidedPart, TxnControlRecord};
use crate::transaction::Vote;

/// Applies a command, and returns its last recorded change if that is a control record.
fn control_record_of(group: &mut Group, command: &Command) -> Option<TxnControlRecord> {
    let last = group.outcome(command).effects.into_iter().rfind(|it| it.history.is_some());
    Some(
        TxnControlRecord::decode(&last.filter(Effect::is_control_record)?.history?.before?)
            .unwrap(),
    )
}

#[test]
fn a_decision_and_its_finish_name_each_other_from_format_4_on() {
    for is_new in [false, true] {
        let logged = |command| if is_new { command } else { in_format(3, command) };
        let (mut primary, mut other) = (Group::new(), Group::new());
        other.key(&spread(), put("x", "1"));
        assert_eq!(control_record_of(&mut other, &logged(prepare(0, only(add("x"))))), None);
        let intent = other.index;
        let asked = Commit {
            part: part(0, only(add("a"))),
            known_index: 0,
            vote: Some(Vote::default()),
            intents: vec![(slot(50), intent)],
            forget: Vec::new(),
        };
        let commit = logged(command(None, Action::Commit(spread(), Box::new(asked))));
        let parts = vec![DecidedPart { slot: slot(50), intent, finishes: 1 }];
        assert_eq!(
            control_record_of(&mut primary, &commit),
            is_new.then_some(TxnControlRecord::Decided { at_ms: 7, parts, open_from: 2 })
        );
        let decided_at = is_new.then_some(primary.index);
        let outcome = Committed { succeeded: true, decided_at };
        let stored = primary.run(&Command::Settle(Settle::Resolve(id(0))));
        assert!(
            matches!(stored, Reply::TxnStatus(TxnStatus::Committed(it)) if it.outcome == outcome)
        );
        let finish = Command::Settle(Settle::Finish { id: id(0), intent, outcome });
        let mark = TxnControlRecord::Finished {
            at_ms: 7,
            primary: slot(0),
            intent,
            decided_at,
            is_recorded: true,
            open_from: intent + 1,
        };
        assert_eq!(control_record_of(&mut other, &finish), is_new.then_some(mark));
        assert_eq!(control_record_of(&mut other, &finish), None, "a retry");
    }
}

#[test]
fn the_mark_of_a_batch_counts_its_committed_members() {
    let candidate = |at| Candidate { id: id(at), may_commit: at != 1, ballots: Vec::new() };
    let candidates = (0..3).map(candidate).collect();
    let decide = Decide { coordinator: NodeId(1), candidates, forget: Vec::new() };
    let mut primary = Group::new();
    primary.run(&prepare(9, only(add("b"))));
    let open_from = primary.index;
    let mark = control_record_of(&mut primary, &batch(["a"; 3].map(add).map(only), Some(decide)));
    let parts = vec![DecidedPart { slot: slot(0), intent: primary.index, finishes: 2 }];
    assert_eq!(mark, Some(TxnControlRecord::Decided { at_ms: 7, parts, open_from }));
}
