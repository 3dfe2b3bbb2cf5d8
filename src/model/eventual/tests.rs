//! Tests on one node and on pairs of replicas: values of each data type, lost writes, merges.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;

mod hidden;
mod laws;
mod resets;

/// A replica without a log: applies operations and merges to one key.
#[derive(Clone, Debug, Default)]
struct Replica {
    node: u64,
    vector: Vector,
    records_resets: bool,
    cells: BTreeMap<Field, Cell>,
}

impl CellReader for Replica {
    type Error = std::convert::Infallible;

    fn cell(&self, _key: &[u8], field: &Field) -> Result<Option<Cell>, Self::Error> {
        Ok(self.cells.get(field).cloned())
    }

    fn cells_of(&self, _key: &[u8]) -> Result<Vec<(Field, Cell)>, Self::Error> {
        Ok(self.all())
    }
}

impl Replica {
    fn new(node: u64) -> Self {
        Self { node, ..Self::default() }
    }

    fn all(&self) -> Vec<(Field, Cell)> {
        self.cells.iter().map(|(field, cell)| (field.clone(), cell.clone())).collect()
    }

    fn set(&mut self, field: Field, cell: Option<Cell>) {
        match cell {
            Some(cell) => drop(self.cells.insert(field, cell)),
            None => drop(self.cells.remove(&field)),
        }
    }

    fn write(&mut self, ty: DataType, change: KeyChange) -> Result<Op, OpRejection> {
        self.write_with(ty, change, None)
    }

    fn write_with(
        &mut self,
        ty: DataType,
        change: KeyChange,
        context: Option<Vec<Dot>>,
    ) -> Result<Op, OpRejection> {
        let write = KeyWrite {
            key: Bytes::new(),
            change,
            context,
            idempotency_key: None,
            value_bytes_max: 1000,
        };
        let actor = Actor { node: self.node, short_incarnation: 1, run: 1 };
        let origin =
            OpOrigin { records_resets: self.records_resets, ..OpOrigin::new(actor, &self.vector) };
        let kind = local(ty, self, origin, &write).map_err(|error| match error {
            LocalError::Refused(refusal) => refusal,
            LocalError::View(never) => match never {},
        })?;
        let counter = self.vector.of(actor) + 1;
        let op = Op { dot: Dot { actor, counter }, hlc: Hlc(counter * 10 + self.node), kind };
        self.take(&op);
        Ok(op)
    }

    fn take(&mut self, op: &Op) {
        self.vector.advance(op.dot);
        let OpKind::Write { changes, .. } = &op.kind else { return };
        for change in changes {
            let cell = self.cells.get(&change.field).cloned();
            self.set(change.field.clone(), apply(cell, op.dot, op.hlc, change));
        }
    }

    fn merge(&mut self, other: &Self) {
        let mut fields: Vec<Field> = self.cells.keys().chain(other.cells.keys()).cloned().collect();
        fields.dedup();
        for field in fields {
            let (mine, theirs) =
                (self.cells.get(&field).cloned(), other.cells.get(&field).cloned());
            let merged = merge_cell(mine, &self.vector, theirs, &other.vector);
            self.set(field, merged);
        }
        self.vector.join(&other.vector);
    }

    fn shown(&self, ty: DataType) -> String {
        match read(ty, &self.all()).content {
            KeyContent::Missing => "nothing".to_owned(),
            KeyContent::Value(one) => String::from_utf8_lossy(&one.value).into_owned(),
            KeyContent::Siblings(all) => {
                let texts = all.iter().map(|one| String::from_utf8_lossy(&one.value).into_owned());
                texts.collect::<Vec<_>>().join("|")
            }
            KeyContent::Text(text) => text,
            KeyContent::Json(text) => String::from_utf8_lossy(&text).into_owned(),
        }
    }
}

fn put(value: &'static str) -> KeyChange {
    KeyChange::Put { value: Bytes::from_static(value.as_bytes()), content_type: None }
}

fn edit(path: &str, edit: FieldEdit) -> KeyChange {
    let path = path.split('.').map(|name| Bytes::from(name.to_owned())).collect();
    KeyChange::Fields(vec![FieldChange { path, edit }])
}

fn patch(text: &'static str) -> KeyChange {
    KeyChange::Merge(Bytes::from_static(text.as_bytes()))
}

#[test]
fn later_concurrent_write_wins_and_loser_is_recorded() {
    let (mut a, mut b) = (Replica::new(1), Replica::new(2));
    let first = a.write(DataType::Lww, put("a")).unwrap();
    let second = b.write(DataType::Lww, put("b")).unwrap();
    a.take(&second);
    assert_eq!(a.shown(DataType::Lww), "b");
    let cell = a.cells[&Field::default()].clone();
    assert_eq!(cell.without_effect(), 1);
    let kind = (FieldKind::Register, true);
    let outranked = fate(first.dot, kind, Some(&cell), None, &a.vector);
    assert_eq!(outranked, (Fate::Lost { by: second.dot }, false));
    let third = a.write(DataType::Lww, put("c")).unwrap();
    let cell = &a.cells[&Field::default()];
    assert_eq!(cell.removed_unseen[&first.dot].by, third.dot);
    let is = |dot| fate(dot, kind, Some(cell), None, &a.vector).0;
    assert_eq!(is(second.dot), Fate::Superseded);
    assert_eq!(is(third.dot), Fate::Current);
    assert_eq!(is(Dot { counter: 9, ..second.dot }), Fate::Unknown);
    assert_eq!(cell.live[&third.dot].ancestor_writes, 2);
}

#[test]
fn write_with_old_context_is_concurrent() {
    let mut a = Replica::new(1);
    let first = a.write(DataType::Lww, put("1")).unwrap();
    let second = a.write(DataType::Lww, put("2")).unwrap();
    let third = a.write_with(DataType::Lww, put("3"), Some(vec![first.dot])).unwrap();
    let cell = &a.cells[&Field::default()];
    assert_eq!(cell.removed_unseen[&second.dot].by, third.dot);
}

#[test]
fn siblings_stay_until_a_write_brings_their_context() {
    let mut a = Replica::new(1);
    let first = a.write(DataType::Mv, put("1")).unwrap();
    a.write(DataType::Mv, put("2")).unwrap();
    assert_eq!(a.shown(DataType::Mv), "2|1");
    a.write_with(DataType::Mv, put("3"), Some(vec![first.dot])).unwrap();
    assert_eq!(a.shown(DataType::Mv), "3|2");
    let context = read(DataType::Mv, &a.all()).context;
    a.write_with(DataType::Mv, put("4"), Some(context)).unwrap();
    assert_eq!(a.shown(DataType::Mv), "4");
    a.write(DataType::Mv, KeyChange::Delete).unwrap();
    assert_eq!(a.shown(DataType::Mv), "nothing");
}

#[test]
fn too_many_siblings_are_refused() {
    let mut a = Replica::new(1);
    for _ in 0..limits::SIBLINGS_MAX {
        a.write(DataType::Mv, put("x")).unwrap();
    }
    assert_eq!(a.write(DataType::Mv, put("x")).unwrap_err().code(), "too_many_siblings");
    let context = read(DataType::Mv, &a.all()).context;
    assert!(a.write_with(DataType::Mv, put("x"), Some(context)).is_ok());
}

#[test]
fn counters_add_up_and_refuse_what_does_not_fit() {
    let (mut a, mut b) = (Replica::new(1), Replica::new(2));
    a.write(DataType::Counter, KeyChange::Add(5)).unwrap();
    b.write(DataType::Counter, KeyChange::Add(i64::MAX)).unwrap();
    a.write(DataType::Counter, KeyChange::Add(-7)).unwrap();
    a.merge(&b);
    b.merge(&a);
    let sum = (i128::from(i64::MAX) - 2).to_string();
    assert_eq!((a.shown(DataType::Counter), b.shown(DataType::Counter)), (sum.clone(), sum));
    assert_eq!(b.write(DataType::Counter, KeyChange::Add(1)), Err(OpRejection::Overflow));
    assert_eq!(a.write(DataType::Counter, put("3")).unwrap_err().code(), "mode_unsupported");
    a.write(DataType::Counter, KeyChange::Delete).unwrap();
    assert_eq!(a.shown(DataType::Counter), "nothing");
}

#[test]
fn set_add_wins_over_concurrent_remove() {
    let (mut a, mut b) = (Replica::new(1), Replica::new(2));
    a.write(DataType::Set, put("[\"x\",\"y\"]")).unwrap();
    b.merge(&a);
    let x = || vec![Bytes::from_static(b"x")];
    a.write(DataType::Set, KeyChange::SetEdit { add: Vec::new(), remove: x() }).unwrap();
    b.write(DataType::Set, KeyChange::SetEdit { add: x(), remove: Vec::new() }).unwrap();
    a.merge(&b);
    b.merge(&a);
    assert_eq!(
        (a.shown(DataType::Set), b.shown(DataType::Set)),
        ("[\"x\",\"y\"]".into(), "[\"x\",\"y\"]".into())
    );
    a.write(DataType::Set, put("[\"z\"]")).unwrap();
    assert_eq!(a.shown(DataType::Set), "[\"z\"]");
    for wrong in [put("{}"), put("[1]"), put("x")] {
        assert_eq!(a.write(DataType::Set, wrong).unwrap_err().code(), "patch_invalid");
    }
}

#[test]
fn two_writers_of_different_fields_do_not_conflict() {
    let (mut a, mut b) = (Replica::new(1), Replica::new(2));
    a.write(DataType::Map, put("{\"n\":1.50,\"o\":{},\"l\":[1,{\"x\":null}]}")).unwrap();
    b.merge(&a);
    a.write(DataType::Map, patch("{\"o\":{\"a\":true}}")).unwrap();
    b.write(DataType::Map, patch("{\"o\":{\"b\":\"t\"},\"l\":null}")).unwrap();
    a.merge(&b);
    b.merge(&a);
    assert_eq!(a.shown(DataType::Map), "{\"n\":1.50,\"o\":{\"a\":true,\"b\":\"t\"}}");
    assert_eq!(a.cells, b.cells);
    a.write(DataType::Map, put("{\"only\":0}")).unwrap();
    assert_eq!(a.shown(DataType::Map), "{\"only\":0}");
}

#[test]
fn field_concurrent_with_delete_survives_as_partial() {
    let (mut a, mut b) = (Replica::new(1), Replica::new(2));
    a.write(DataType::Map, put("{\"x\":1,\"y\":2}")).unwrap();
    b.merge(&a);
    a.write(DataType::Map, KeyChange::Delete).unwrap();
    assert_eq!(a.shown(DataType::Map), "nothing");
    b.write(DataType::Map, patch("{\"y\":3}")).unwrap();
    a.merge(&b);
    let shown = read(DataType::Map, &a.all());
    assert_eq!(
        (shown.content, shown.partial),
        (KeyContent::Json(Bytes::from_static(b"{\"y\":3}")), true)
    );
    a.write(DataType::Map, put("{}")).unwrap();
    let shown = read(DataType::Map, &a.all());
    assert_eq!(
        (shown.content, shown.partial),
        (KeyContent::Json(Bytes::from_static(b"{}")), false)
    );
}

/// Returns a change of fields, whose paths are separated by dots.
fn field_edits(edits: &[(&'static str, FieldEdit)]) -> KeyChange {
    let changes = edits
        .iter()
        .cloned()
        .map(|(path, edit)| FieldChange { path: path.split('.').map(Bytes::from).collect(), edit });
    KeyChange::Fields(changes.collect())
}

#[test]
fn fields_may_be_counters_and_sets_and_keep_their_kind() {
    let mut a = Replica::new(1);
    let (add, put) = (FieldEdit::Add, |text: &'static str| FieldEdit::Put(text.into()));
    for (by, element) in [(2, "x"), (3, "w")] {
        let insert = FieldEdit::SetEdit { add: vec![element.into()], remove: Vec::new() };
        a.write(DataType::Map, field_edits(&[("a.n", add(by)), ("t", insert)])).unwrap();
    }
    assert_eq!(a.shown(DataType::Map), "{\"a\":{\"n\":5},\"t\":[\"w\",\"x\"]}");
    for (path, wrong) in [("t", add(1)), ("a", add(1)), ("t.x", put("1"))] {
        let refused = a.write(DataType::Map, field_edits(&[(path, wrong)])).unwrap_err();
        assert_eq!(refused.code(), "patch_conflict", "{path}");
    }
    let twice = field_edits(&[("a", put("1")), ("a.n", add(1))]);
    assert_eq!(a.write(DataType::Map, twice).unwrap_err().code(), "patch_invalid");
    a.write(DataType::Map, field_edits(&[("a", put("7")), ("t", FieldEdit::Delete)])).unwrap();
    assert_eq!(a.shown(DataType::Map), "{\"a\":7}");
}

#[test]
fn writes_above_the_limits_are_refused() {
    let mut a = Replica::new(1);
    let long = Bytes::from(vec![b'x'; 1001]);
    let value = KeyChange::Put { value: long.clone(), content_type: None };
    assert_eq!(a.write(DataType::Lww, value).unwrap_err().code(), "value_too_large");
    let element = Bytes::from(vec![b'x'; 2000]);
    let edit = KeyChange::SetEdit { add: vec![element], remove: Vec::new() };
    assert_eq!(a.write(DataType::Set, edit).unwrap_err().code(), "value_too_large");
    let many = KeyChange::SetEdit { add: vec![Bytes::new(); 20_000], remove: Vec::new() };
    assert_eq!(a.write(DataType::Set, many).unwrap_err().code(), "too_many_fields");
}

#[test]
fn length_of_a_map_counts_each_name_once() {
    let (mut a, mut b) = (Replica::new(1), Replica::new(2));
    a.write(DataType::Map, put(r#"{"o":{"x":{"y":12}},"v":3}"#)).unwrap();
    let elements = FieldEdit::SetEdit { add: vec!["x".into(), "z".into()], remove: Vec::new() };
    b.write(DataType::Map, field_edits(&[("o", elements.clone()), ("s", elements)])).unwrap();
    a.merge(&b);
    let Ok(summary) = MapSummary::measure(&a, b"", |_, _| {});
    assert_eq!(summary.bytes, 5 * r#""o":,"#.len() + 4 * r#""x","#.len() + "123".len());
}
