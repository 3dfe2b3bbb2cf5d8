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
    file.cells.values_mut().for_each(Cell::downgrade);
    assert_eq!(file.shown(ty), "1001");
    let (field, cell) = file.all().remove(0);
    file.set(field.clone(), a.cells[&field].lend_resets(Some(cell)));
    a.merge(&file);
    assert_eq!(a.shown(ty), "1");
}

#[test]
fn recent_record_waits_for_the_additions_of_another_cluster() {
    let ty = DataType::Counter;
    let (mut a, _) = pair(ty, [KeyChange::Add(1), KeyChange::Add(2)]);
    let reset = a.write(ty, KeyChange::Delete).unwrap();
    let (field, cell) = a.all().remove(0);
    let me = Member::from(reset.dot.actor);
    let members = Members { version: 1, all: [me].into() };
    let is_removed = |kept_from| {
        let Ok(found) =
            stable_removals(&a, (b"", &field), &cell, &a.vector, (me, &members), kept_from);
        found.held.is_some()
    };
    assert!(!is_removed(reset.hlc));
    assert!(is_removed(Hlc(reset.hlc.0 + 1)));
}
