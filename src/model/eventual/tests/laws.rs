//! Properties that hold for all histories: merging, encoding, digests, final losses.

use super::*;

/// One step of a history of three replicas and one key.
#[derive(Clone, Debug)]
enum Step {
    Write { at: usize, choice: u8 },
    Merge { from: usize, to: usize },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        (0..3_usize, any::<u8>()).prop_map(|(at, choice)| Step::Write { at, choice }),
        (0..3_usize, 0..3_usize).prop_map(|(from, to)| Step::Merge { from, to }),
    ];
    proptest::collection::vec(step, 0..30)
}

fn types() -> impl Strategy<Value = DataType> {
    prop_oneof![
        Just(DataType::Lww),
        Just(DataType::Mv),
        Just(DataType::Counter),
        Just(DataType::Set),
        Just(DataType::Map),
    ]
}

fn change(ty: DataType, choice: u8) -> KeyChange {
    match (ty, choice % 6) {
        (_, 0) => KeyChange::Delete,
        (DataType::Lww | DataType::Mv, number) => {
            KeyChange::Put { value: Bytes::from(vec![b'0' + number]), content_type: None }
        }
        (DataType::Counter, number) => KeyChange::Add(i64::from(number) - 2),
        (DataType::Set, 1) => put("[\"x\"]"),
        (DataType::Set, 2) => {
            KeyChange::SetEdit { add: Vec::new(), remove: vec![Bytes::from_static(b"y")] }
        }
        (DataType::Set, _) => {
            KeyChange::SetEdit { add: vec![Bytes::from_static(b"y")], remove: Vec::new() }
        }
        (DataType::Map, 1) => put("{\"a\":{\"b\":1}}"),
        (DataType::Map, 2) => patch("{\"a\":2}"),
        (DataType::Map, 3) => patch("{\"a\":{\"c\":3}}"),
        (DataType::Map, 4) => patch("{\"a\":null}"),
        (DataType::Map, _) => field_edits(&[("n", FieldEdit::Add(1))]),
    }
}

fn replicas(ty: DataType, steps: Vec<Step>) -> [Replica; 3] {
    let mut replicas = [Replica::new(1), Replica::new(2), Replica::new(3)];
    for step in steps {
        match step {
            Step::Write { at, choice } => drop(replicas[at].write(ty, change(ty, choice)).unwrap()),
            Step::Merge { from, to } => {
                let source = replicas[from].clone();
                replicas[to].merge(&source);
            }
        }
    }
    replicas
}

fn joined(a: &Replica, b: &Replica) -> Replica {
    let mut joined = a.clone();
    joined.merge(b);
    joined.node = 0;
    joined
}

/// Returns what must be equal: live versions, versions removed unseen, and the vector. Counts of
/// writes end with their row, and may differ where a client deletes.
fn comparable_state(replica: &Replica) -> (Vec<(Field, Cell)>, Vector) {
    let bare = |(field, cell): (Field, Cell)| (field, Cell { writes: BTreeMap::new(), ..cell });
    (replica.all().into_iter().map(bare).collect(), replica.vector.clone())
}

proptest! {
    #[test]
    fn merging_is_commutative_associative_and_idempotent(ty in types(), steps in steps()) {
        let [a, b, c] = replicas(ty, steps);
        prop_assert_eq!(comparable_state(&joined(&a, &b)), comparable_state(&joined(&b, &a)));
        let remaining = joined(&joined(&a, &b), &c);
        prop_assert_eq!(comparable_state(&remaining), comparable_state(&joined(&a, &joined(&b, &c))));
        prop_assert_eq!(comparable_state(&joined(&remaining, &a)), comparable_state(&remaining));
        prop_assert_eq!(comparable_state(&joined(&a, &a)), comparable_state(&a));
    }

    #[test]
    fn cells_and_records_read_back(ty in types(), steps in steps()) {
        let [mut a, b, _] = replicas(ty, steps);
        let op = a.write(ty, change(ty, 5)).unwrap();
        let bytes = encode_op(&op);
        prop_assert_eq!(dot_of(&bytes), Some(op.dot));
        prop_assert_eq!(Record::decode(&bytes), Ok(Record::Op(op.clone())));
        prop_assert_eq!(Op::decode(&op.encode()), Ok(op.clone()));
        let cells = a.all().into_iter().map(|(field, cell)| (Bytes::new(), field, Some(cell)));
        let merge = Record::Merge(MergedCells { vector: Default::default(), cells: cells.collect(), lost: Vec::new() });
        let encoded = merge.encode();
        prop_assert_eq!(dot_of(&encoded), None);
        prop_assert_eq!(Record::decode(&encoded), Ok(merge));
        let ack = StabilityAck { dot: op.dot, hlc: op.hlc, vector: b.vector.clone(), members: 3 };
        let mut head = Head { vector: a.vector.clone(), ..Head::default() };
        record_ack(&mut head.stability_acks, ack);
        prop_assert_eq!(Head::decode(&head.encode()), Ok(head));
    }

    #[test]
    fn equal_cells_have_equal_digests_and_others_do_not(ty in types(), steps in steps()) {
        let [a, b, _] = replicas(ty, steps);
        for (field, cell) in a.all() {
            let digest = |cell: &Cell| digest::cell_digest(b"key", &field, cell);
            let same = b.cells.get(&field).map(|other| digest(other) == digest(&cell));
            let equal = b.cells.get(&field).map(|other| other.live == cell.live);
            prop_assert_eq!(same, equal);
            let other = Field { path: vec![Bytes::from_static(b"other")], ..field.clone() };
            let moved = digest::cell_digest(b"key", &other, &cell);
            prop_assert!(cell.live.is_empty() || moved != digest(&cell));
        }
    }

    #[test]
    fn texts_read_back(node: u64, incarnation: u32, run: u32, counter: u64, ty in types(), steps in steps()) {
        let dot = Dot { actor: Actor { node, short_incarnation: incarnation, run }, counter };
        prop_assert_eq!(dot.to_string().parse(), Ok(dot));
        let [a, ..] = replicas(ty, steps);
        prop_assert_eq!(a.vector.to_string().parse(), Ok(a.vector.clone()));
        let context = Context { namespace: crate::NamespaceId(node), dots: vec![dot] };
        let text = context.to_string();
        prop_assert_eq!(text.parse(), Ok(context));
        let cut = &text[..text.len() - 1];
        prop_assert!(cut.parse::<Context>().is_err());
    }

    #[test]
    fn any_text_is_a_receipt_or_none(text: String) {
        if let Ok(dot) = text.parse::<Dot>() {
            prop_assert_eq!(&dot.to_string(), &text);
        }
        prop_assert!(text.parse::<Context>().is_err());
    }
}

fn member(node: u64) -> Member {
    Member { node, short_incarnation: 1 }
}

#[test]
fn stability_needs_the_ack_of_every_member() {
    let actor = |node| Actor { node, short_incarnation: 1, run: 1 };
    let dot = |node, counter| Dot { actor: actor(node), counter };
    let mut own = Vector(BTreeMap::from([(actor(1), 5), (actor(2), 4)]));
    let members = Members { version: 3, all: [member(1), member(2)].into() };
    let ack = |node, counter, known: &[(Actor, u64)], members| StabilityAck {
        dot: dot(node, counter),
        hlc: Hlc(1),
        vector: Vector(known.iter().copied().collect()),
        members,
    };
    let mut stability_acks = BTreeMap::new();
    record_ack(&mut stability_acks, ack(1, 5, &[(actor(1), 4), (actor(2), 3)], 3));
    assert_eq!(stable(&own, &stability_acks, &members), None, "node 2 has sent no ack");
    record_ack(&mut stability_acks, ack(2, 3, &[(actor(1), 2), (actor(2), 2)], 2));
    assert_eq!(stable(&own, &stability_acks, &members), None, "node 2 used another member list");
    record_ack(&mut stability_acks, ack(2, 4, &[(actor(1), 3), (actor(2), 3), (actor(7), 1)], 3));
    assert_eq!(
        stable(&own, &stability_acks, &members),
        None,
        "an operation of an actor that is no member's is missing"
    );
    own.0.insert(actor(7), 1);
    let least = stable(&own, &stability_acks, &members).unwrap();
    assert_eq!(least, Vector(BTreeMap::from([(actor(1), 3), (actor(2), 3)])));
    record_ack(&mut stability_acks, ack(2, 3, &[], 3));
    assert_eq!(stable(&own, &stability_acks, &members), Some(least), "older acks are ignored");
}

#[test]
fn ack_of_a_lower_run_replaces_one_that_it_covers() {
    let dot = |run| Dot { actor: Actor { node: 1, short_incarnation: 1, run }, counter: 1 };
    let ack = |dot, known: &[Dot]| StabilityAck {
        dot,
        hlc: Hlc(1),
        vector: Vector(known.iter().map(|dot| (dot.actor, dot.counter)).collect()),
        members: 3,
    };
    let (original, copy) = (ack(dot(9), &[]), ack(dot(4), &[dot(9)]));
    for acks in [[original.clone(), copy.clone()], [copy.clone(), original]] {
        let mut stability_acks = BTreeMap::new();
        acks.into_iter().for_each(|ack| record_ack(&mut stability_acks, ack));
        assert_eq!(stability_acks[&member(1)], copy);
    }
}
