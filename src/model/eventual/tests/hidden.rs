//! Tests of content that another kind of content hides at the same path of a map.

use super::*;

const MAP: DataType = DataType::Map;

fn set_edit(add: &[&'static str], remove: &[&'static str]) -> FieldEdit {
    let names = |names: &[&'static str]| names.iter().copied().map(Bytes::from).collect();
    FieldEdit::SetEdit { add: names(add), remove: names(remove) }
}

fn hidden(replica: &Replica) -> Vec<Hidden> {
    let mut finder = HiddenFinder::default();
    replica.cells.iter().for_each(|(field, cell)| finder.add(field, cell));
    finder.finish()
}

fn lost(replica: &Replica) -> Vec<Dot> {
    let all = replica.cells.values().flat_map(|cell| fate::losses(true, cell));
    all.map(|loss| loss.loser).collect()
}

#[test]
fn removal_of_the_last_element_uncovers_nothing() {
    for below in [FieldEdit::Put("[\"admin\"]".into()), FieldEdit::Add(7)] {
        let (mut a, mut b) = (Replica::new(1), Replica::new(2));
        let first = a.write(MAP, edit("roles", below)).unwrap();
        let second = b.write(MAP, edit("roles", set_edit(&["guest"], &[]))).unwrap();
        assert_eq!(hidden(&a), []);
        a.take(&second);
        assert_eq!(hidden(&a), [Hidden { dot: first.dot, by: second.dot }]);
        a.write(MAP, edit("roles", set_edit(&[], &["guest"]))).unwrap();
        assert_eq!((a.shown(MAP), lost(&a)), ("{}".to_owned(), vec![first.dot]));
    }
}

#[test]
fn removal_of_the_last_member_uncovers_nothing() {
    let removals = [edit("o.m", FieldEdit::Delete), patch(r#"{"o":{"m":null}}"#)];
    for removal in removals {
        for below in [FieldEdit::Put("1".into()), set_edit(&["x"], &[])] {
            let (mut a, mut b) = (Replica::new(1), Replica::new(2));
            b.take(&a.write(MAP, put(r#"{"o":{}}"#)).unwrap());
            a.write(MAP, edit("o", FieldEdit::Delete)).unwrap();
            let first = a.write(MAP, edit("o", below)).unwrap();
            let second = b.write(MAP, patch(r#"{"o":{"m":2}}"#)).unwrap();
            a.take(&second);
            assert_eq!(hidden(&a), [Hidden { dot: first.dot, by: second.dot }]);
            a.write(MAP, removal.clone()).unwrap();
            assert_eq!((a.shown(MAP), lost(&a)), ("{}".to_owned(), vec![first.dot]));
        }
    }
}

#[test]
fn field_types_are_those_of_the_content_that_reads_return() {
    let (mut a, mut b) = (Replica::new(1), Replica::new(2));
    for path in ["object", "set", "nested.counter"] {
        a.write(MAP, edit(path, FieldEdit::Add(1))).unwrap();
    }
    a.take(&b.write(MAP, patch(r#"{"object":{"list":["x"]},"number":1}"#)).unwrap());
    a.take(&b.write(MAP, edit("set", set_edit(&["x"], &[]))).unwrap());
    let cells: Vec<(Field, Cell)> = a.cells.clone().into_iter().collect();
    let nested = FieldType::Object(vec![("counter".to_owned(), FieldType::Counter)]);
    let expected = [("nested".to_owned(), nested), ("set".to_owned(), FieldType::Set)];
    assert_eq!(read(MAP, &cells).field_types, expected);
}
