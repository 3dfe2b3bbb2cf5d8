//! Tests of resets of counters beside concurrent additions.

use super::*;

/// Returns two replicas, of which the second has made these writes and the first has received them.
fn pair(ty: DataType, writes: [KeyChange; 2]) -> (Replica, Replica) {
    let [mut a, mut b] = [1, 2].map(|node| Replica { records_resets: true, ..Replica::new(node) });
    for write in writes {
        a.take(&b.write(ty, write).unwrap());
    }
    (a, b)
}

/// Leaves what an export without the records of resets has.
fn drop_records(replica: &mut Replica) {
    for cell in replica.cells.values_mut() {
        cell.removed_unseen.retain(|_, mark| mark.version.content.reset().is_none());
    }
}

#[test]
fn deletion_removes_exactly_the_additions_that_it_saw() {
    let ty = DataType::Counter;
    for (records_resets, expected) in [(true, "1"), (false, "1001")] {
        let (mut a, mut b) = pair(ty, [KeyChange::Add(400), KeyChange::Add(600)]);
        a.records_resets = records_resets;
        let reset = a.write(ty, KeyChange::Delete).unwrap();
        assert_eq!(a.shown(ty), "nothing");
        let added = b.write(ty, KeyChange::Add(1)).unwrap();
        let mut by_rows = a.clone();
        by_rows.merge(&b);
        a.take(&added);
        b.take(&reset);
        assert_eq!([a.shown(ty), b.shown(ty), by_rows.shown(ty)], [expected; 3]);
    }
}

#[test]
fn put_of_an_integer_counts_on_with_concurrent_additions() {
    let ty = DataType::Map;
    let add = |by| edit("n", FieldEdit::Add(by));
    let (mut a, mut b) = pair(ty, [add(10), add(20)]);
    let replaced = a.write(ty, put(r#"{"n":30}"#)).unwrap();
    a.take(&b.write(ty, add(1)).unwrap());
    b.take(&replaced);
    assert_eq!([a.shown(ty), b.shown(ty)], [r#"{"n":31}"#; 2]);

    a.write(ty, add(1)).unwrap();
    assert_eq!(a.shown(ty), r#"{"n":32}"#);
    assert!(
        a.cells.values().all(|cell| fate::losses(true, cell).count() == 0),
        "the put is no loss"
    );
}

#[test]
fn deletion_after_a_put_ends_its_base() {
    let ty = DataType::Map;
    let add = |by| edit("n", FieldEdit::Add(by));
    let (mut a, mut b) = pair(ty, [add(10), add(20)]);
    a.write(ty, put(r#"{"n":30}"#)).unwrap();
    a.write(ty, KeyChange::Delete).unwrap();
    a.take(&b.write(ty, add(1)).unwrap());
    assert_eq!(a.shown(ty), r#"{"n":1}"#);
}

#[test]
fn import_without_records_leaves_those_of_the_importer() {
    let ty = DataType::Counter;
    let (mut a, mut b) = pair(ty, [KeyChange::Add(400), KeyChange::Add(600)]);
    a.write(ty, KeyChange::Delete).unwrap();
    a.take(&b.write(ty, KeyChange::Add(1)).unwrap());
    let mut file = a.clone();
    drop_records(&mut file);
    assert_eq!(file.shown(ty), "1001");
    let (field, cell) = file.all().remove(0);
    file.set(field.clone(), a.cells[&field].lend_resets(Some(cell)));
    a.merge(&file);
    assert_eq!(a.shown(ty), "1");
}

#[test]
fn import_with_another_record_leaves_that_of_the_importer() {
    let ty = DataType::Counter;
    let (mut a, mut b) = pair(ty, [KeyChange::Add(400), KeyChange::Add(600)]);
    a.write(ty, KeyChange::Delete).unwrap();
    let mut file = Replica { node: 3, ..a.clone() };
    drop_records(&mut file);
    file.write(ty, KeyChange::Add(5)).unwrap();
    file.write(ty, KeyChange::Delete).unwrap();
    let (field, cell) = file.all().remove(0);
    file.set(field.clone(), a.cells[&field].lend_resets(Some(cell)));
    a.merge(&file);
    a.take(&b.write(ty, KeyChange::Add(1)).unwrap());
    assert_eq!(a.shown(ty), "1");
}

#[test]
fn import_of_rows_ends_a_base_that_no_addition_needs() {
    let ty = DataType::Map;
    let add = |by| edit("n", FieldEdit::Add(by));
    let (mut a, _) = pair(ty, [add(10), add(20)]);
    a.write(ty, put(r#"{"n":30}"#)).unwrap();
    let with_base = a.cells.values().find(|cell| cell.base().is_some()).unwrap();
    assert_eq!(with_base.lend_resets(None), None);
}

/// Returns whether a replica that is alone in its cluster removes a record, given the acks of these replicas.
fn removes_record(replica: &Replica, acknowledged: &[&Replica]) -> bool {
    let actor = |node| Actor { node, short_incarnation: 1, run: 1 };
    let mut head = Head { vector: replica.vector.clone(), ..Head::default() };
    for other in acknowledged.iter().chain([&replica]) {
        let dot = Dot { actor: actor(other.node), counter: other.vector.of(actor(other.node)) + 1 };
        let ack = StabilityAck { dot, hlc: Hlc(0), vector: other.vector.clone(), members: 1 };
        record_ack(&mut head.stability_acks, ack);
    }
    let me = Member::from(actor(replica.node));
    let members = Members { version: 1, all: [me].into() };
    replica.cells.iter().any(|(field, cell)| {
        let Ok(found) =
            stable_removals(replica, (b"", field), cell, &head.vector, (me, &members), &head);
        found.held.is_some()
    })
}

#[test]
fn record_waits_for_the_ack_and_the_additions_of_its_actors() {
    let ty = DataType::Counter;
    let (mut a, mut b) = pair(ty, [KeyChange::Add(1), KeyChange::Add(2)]);
    let reset = a.write(ty, KeyChange::Delete).unwrap();
    assert!(!removes_record(&a, &[]));
    assert!(!removes_record(&a, &[&b]), "the ack is older than the reset");
    let mut adding = b.clone();
    adding.write(ty, KeyChange::Add(1)).unwrap();
    adding.take(&reset);
    assert!(!removes_record(&a, &[&adding]), "an addition is on its way");
    b.take(&reset);
    assert!(removes_record(&a, &[&b]));
}

#[test]
fn base_waits_for_actors_that_have_not_added_yet() {
    let ty = DataType::Map;
    let other_field = || edit("other", FieldEdit::Add(1));
    let (mut a, mut b) = pair(ty, [other_field(), other_field()]);
    b.take(&a.write(ty, edit("n", FieldEdit::Add(1))).unwrap());
    let replaced = a.write(ty, patch(r#"{"n":30}"#)).unwrap();
    assert!(!removes_record(&a, &[&b]));
    b.take(&replaced);
    assert!(removes_record(&a, &[&b]));
}

#[test]
fn value_is_exact_beyond_the_limit_of_a_subtotal() {
    let ty = DataType::Counter;
    let (mut a, mut b) = pair(ty, [KeyChange::Add(i64::MAX - 1), KeyChange::Add(1)]);
    assert_eq!(b.write(ty, KeyChange::Add(1)), Err(OpRejection::Overflow));
    b.take(&a.write(ty, KeyChange::Add(i64::MAX)).unwrap());
    assert_eq!(b.shown(ty), (2 * i128::from(i64::MAX)).to_string());

    let reset = a.write(ty, KeyChange::Delete).unwrap();
    b.write(ty, KeyChange::Add(i64::MIN)).unwrap();
    b.write(ty, KeyChange::Add(-5)).unwrap();
    b.take(&reset);
    assert_eq!(b.shown(ty), (i128::from(i64::MIN) - 5).to_string());

    b.write(ty, KeyChange::Delete).unwrap();
    b.write(ty, KeyChange::Add(i64::MIN)).unwrap();
    assert_eq!(b.shown(ty), i64::MIN.to_string(), "a delete begins a new subtotal");
}
