//! Generates the writes of the model's clients.
//!
//! Promises: they include every type, every kind of write, and new, old and missing contexts.

use bytes::Bytes;
use tetrarch::model::eventual::{DataType, Dot, FieldChange, FieldEdit, KeyChange, KeyWrite};

/// The keys: two of each type, so that there are many conflicts.
const KEYS: [&str; 10] = ["l1", "l2", "m1", "m2", "c1", "c2", "s1", "s2", "d1", "d2"];

/// Returns the type of a key of the model.
pub fn type_of(key: &[u8]) -> DataType {
    match key.first() {
        Some(b'l') => DataType::Lww,
        Some(b'm') => DataType::Mv,
        Some(b'c') => DataType::Counter,
        Some(b's') => DataType::Set,
        _ => DataType::Map,
    }
}

fn text(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

/// Returns a random write. `seen` has the contexts of earlier reads, the newest last.
pub fn draw(rng: &mut fastrand::Rng, number: u64, seen: &[(Bytes, Vec<Dot>)]) -> KeyWrite {
    let key = text(KEYS[rng.usize(..KEYS.len())]);
    let known: Vec<_> = seen.iter().filter(|(at, _)| *at == key).map(|(_, dots)| dots).collect();
    let context = match rng.u8(..4) {
        0 => known.last().map(|dots| (*dots).clone()),
        1 if !known.is_empty() => Some(known[rng.usize(..known.len())].clone()),
        _ => None,
    };
    let change = match type_of(&key) {
        DataType::Lww | DataType::Mv => register(rng, number),
        DataType::Counter if rng.u8(..7) == 0 => KeyChange::Delete,
        DataType::Counter => KeyChange::Add(rng.i64(-3..6)),
        DataType::Set => set(rng),
        DataType::Map => document(rng, number),
    };
    KeyWrite { key, change, context, idempotency_key: None, value_bytes_max: 10_000 }
}

fn register(rng: &mut fastrand::Rng, number: u64) -> KeyChange {
    if rng.u8(..7) == 0 {
        return KeyChange::Delete;
    }
    KeyChange::Put { value: Bytes::from(number.to_string()), content_type: None }
}

fn element(rng: &mut fastrand::Rng) -> Bytes {
    text(["x", "y", "z"][rng.usize(..3)])
}

fn set(rng: &mut fastrand::Rng) -> KeyChange {
    match rng.u8(..10) {
        0 => KeyChange::Delete,
        1 => KeyChange::Put { value: text("[\"x\",\"w\"]"), content_type: None },
        2..=4 => KeyChange::SetEdit { add: Vec::new(), remove: vec![element(rng)] },
        5 => KeyChange::SetEdit { add: vec![element(rng)], remove: vec![element(rng)] },
        _ => KeyChange::SetEdit { add: vec![element(rng)], remove: Vec::new() },
    }
}

fn document(rng: &mut fastrand::Rng, number: u64) -> KeyChange {
    let name = ["a", "b"][rng.usize(..2)];
    match rng.u8(..12) {
        0 => KeyChange::Delete,
        1 => KeyChange::Put {
            value: format!("{{\"a\":{number},\"o\":{{}}}}").into(),
            content_type: None,
        },
        2 => KeyChange::Merge(format!("{{\"{name}\":null}}").into()),
        3 => KeyChange::Merge(format!("{{\"o\":{{\"{name}\":{number}}}}}").into()),
        4 => KeyChange::Merge(format!("{{\"o\":{number}}}").into()),
        5..=7 => KeyChange::Merge(format!("{{\"{name}\":{number}}}").into()),
        8 => field("n", FieldEdit::Add(rng.i64(-2..5))),
        9 => {
            let (add, remove) = (vec![element(rng)], vec![element(rng)]);
            field("t", FieldEdit::SetEdit { add, remove })
        }
        10 => field(["n", "t", "o"][rng.usize(..3)], FieldEdit::Delete),
        _ => field(["n", "t", "a"][rng.usize(..3)], FieldEdit::Put(number.to_string().into())),
    }
}

fn field(name: &'static str, edit: FieldEdit) -> KeyChange {
    KeyChange::Fields(vec![FieldChange { path: vec![text(name)], edit }])
}
