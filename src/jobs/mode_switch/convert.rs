//! Converts the value of a key between a linearizable and an eventual namespace. Pure.
//!
//! | type | linearizable value | eventual value |
//! |---|---|---|
//! | `lww`, `mv` | the value with its media type | the same |
//! | `counter` | decimal text, `text/plain` | a sum within 64 bits |
//! | `set` | a JSON array of texts, sorted | the same, and not empty |
//! | `map` | a JSON document | an object |
//!
//! Promises: a value that cannot be converted is reported with a reason and never altered. The
//! operations that seed an eventual namespace are a function of its rows and of the switch, so they
//! are equal whichever node generates them. Relies on `model::eventual` for what a value is.

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::ttls::has_ttl;
use crate::limits::SWITCH_OP_BYTES_MAX;
use tetrarch_model::Row;
use tetrarch_model::eventual::{
    Actor, Cell, CellReader, DataType, Dot, Field, Hlc, KeyChange, KeyContent, KeyView, KeyWrite,
    Lifetime, LocalError, Op, OpKind, OpOrigin, Sibling, Ttl, Vector, apply, encode_op, local,
    read,
};
use tetrarch_placement::Siblings;

/// A key's value as bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlainValue {
    pub(super) value: Bytes,
    pub(super) content_type: Option<String>,
    /// When it expires.
    pub(super) lifetime: Option<Lifetime>,
}

/// Returns the contents of an eventual key as one value; `None` when there are none.
pub(super) fn to_plain_value(
    view: KeyView,
    siblings: Siblings,
) -> Result<Option<PlainValue>, String> {
    let typed = |value: Bytes, content_type: &str| PlainValue {
        value,
        content_type: Some(content_type.to_owned()),
        lifetime: None,
    };
    let one = |sibling: Sibling| PlainValue {
        value: sibling.value,
        content_type: sibling.content_type,
        lifetime: sibling
            .deadline_ms
            .map(|deadline_ms| Lifetime { deadline_ms, ttl_ms: sibling.ttl_ms }),
    };
    Ok(match view.content {
        KeyContent::Missing => None,
        KeyContent::Value(only) => Some(one(only)),
        KeyContent::Siblings(all) => {
            let count = all.len();
            match (siblings, all.into_iter().next()) {
                (Siblings::Latest, latest) => latest.map(one),
                (Siblings::Refuse, _) => {
                    return Err(format!("the key has {count} concurrent values"));
                }
            }
        }
        KeyContent::Text(sum) => Some(typed(sum.into(), "text/plain")),
        KeyContent::Json(json) => Some(typed(json, "application/json")),
    })
}

/// An eventual namespace without keys.
struct EmptyNamespace;

impl CellReader for EmptyNamespace {
    type Error = std::convert::Infallible;

    fn cell(&self, _: &[u8], _: &Field) -> Result<Option<Cell>, Self::Error> {
        Ok(None)
    }

    fn cells_of(&self, _: &[u8]) -> Result<Vec<(Field, Cell)>, Self::Error> {
        Ok(Vec::new())
    }
}

/// The parameters of seed operations.
#[derive(Clone, Copy, Debug)]
pub(super) struct SeedSettings {
    pub(super) actor: Actor,
    pub(super) data_type: DataType,
    pub(super) value_bytes_max: u64,
    pub(super) began_ms: u64,
}

impl SeedSettings {
    /// Returns the operation that creates the `nth` key, from 1. A key with a TTL needs its lifetime.
    pub(super) fn op(
        &self,
        nth: u64,
        key: Bytes,
        row: Row,
        lifetime: Option<Lifetime>,
    ) -> Result<Op, String> {
        if row.lease.is_some() && lifetime.is_none() {
            let reason = match has_ttl(&row) {
                true => "it has a time to live, which needs the type lww or mv",
                false => "it is attached to a lease",
            };
            return Err(reason.to_owned());
        }
        // The time of the origin is 0, so the time left is the deadline.
        let ttl = lifetime.map(|lifetime| Ttl::of_copy(lifetime.deadline_ms, lifetime.ttl_ms));
        let change = match self.data_type {
            DataType::Counter => KeyChange::Add(number(&row.value)?),
            _ => KeyChange::put(row.value, row.content_type, ttl),
        };
        let value_bytes_max = self.value_bytes_max;
        let write = KeyWrite { key, change, context: None, idempotency_key: None, value_bytes_max };
        let vector = Vector([(self.actor, nth.saturating_sub(1))].into());
        let origin = OpOrigin::new(self.actor, &vector);
        let kind = match local(self.data_type, &EmptyNamespace, origin, &write) {
            Ok(kind) => kind,
            Err(LocalError::Refused(rejection)) => return Err(rejection.to_string()),
            Err(LocalError::View(never)) => match never {},
        };
        if matches!(&kind, OpKind::Write { changes, .. } if changes.is_empty()) {
            return Err("an eventual namespace cannot hold an empty set".to_owned());
        }
        let dot = Dot { actor: self.actor, counter: nth };
        let op = Op { dot, hlc: Hlc::at_ms(self.began_ms), kind };
        let bytes = encode_op(&op).len();
        if bytes > SWITCH_OP_BYTES_MAX {
            return Err(format!(
                "its elements and fields would take {bytes} bytes as one write, and the limit is \
                 {SWITCH_OP_BYTES_MAX}"
            ));
        }
        Ok(op)
    }

    /// Returns the state of a key after this operation created it.
    pub(super) fn key_view(&self, op: &Op) -> KeyView {
        let OpKind::Write { changes, .. } = &op.kind else { return read(self.data_type, &[]) };
        let cells: Vec<(Field, Cell)> = changes
            .iter()
            .filter_map(|change| Some((change.field.clone(), apply(None, op.dot, op.hlc, change)?)))
            .collect();
        read(self.data_type, &cells)
    }
}

/// Parses the value of a counter.
fn number(value: &[u8]) -> Result<i64, String> {
    let text = std::str::from_utf8(value).ok().map(str::trim);
    let number = text.and_then(|text| text.parse().ok());
    number.ok_or_else(|| "it is not a 64-bit integer".to_owned())
}

/// A digest of keys and values in their order: equal for equal contents. It leaves out the keys
/// with a TTL, which may expire before they are read back.
#[derive(Clone, Default)]
pub(super) struct ContentDigest {
    /// The number of all keys.
    pub(super) keys: u64,
    expiring: u64,
    hash: Xxh3,
}

impl ContentDigest {
    /// Adds a key.
    pub(super) fn add(&mut self, key: &[u8], plain: &PlainValue) {
        self.keys += 1;
        if plain.lifetime.is_some() {
            self.expiring += 1;
            return;
        }
        let kind = plain.content_type.as_deref().unwrap_or_default();
        for part in [key, &plain.value, kind.as_bytes()] {
            self.hash.update(&part.len().to_le_bytes());
            self.hash.update(part);
        }
    }

    /// Returns the number of keys without a TTL, and their hash.
    pub(super) fn total(&self) -> (u64, u128) {
        (self.keys - self.expiring, self.hash.digest128())
    }
}

#[cfg(test)]
mod tests;
