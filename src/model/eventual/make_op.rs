//! Creates the operation for a client's write.
//!
//! Only the node that receives a write decides which versions it removes; every other node just
//! applies the result. Four rules ensure the promises about lost writes:
//!
//! * R3: an operation removes only versions that the node's own vector covers. Others, from a state
//!   sync that is not complete, stay beside a new one; a write that would only remove them is refused.
//! * R5: a write to a register of which only the winner is shown removes all other versions too.
//!   They are lost, and recorded as such.
//! * A version counts as seen if a read here returns it at this moment. It also counts as seen if
//!   the client names it and no member can have called its loss final yet, because no stability ack
//!   of this node covers it. A client may name a version that was removed or outranked here
//!   already. To count it as seen any later could contradict a final loss (rule R6).
//! * R9: a removal is tracked, and a write removes the open markers of the cells that it changes.
//!
//! Promises: the result depends on the arguments alone. Relies on its caller to give the operation
//! the next dot of the actor, and a timestamp above all that the node has observed.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::cell::{Cell, Content};
use super::cell_reader::CellReader;
use super::deletion::delete_all;
use super::document;
use super::dot::Dot;
use super::op::{Field, FieldKind, OpKind, Removed};
use super::op_builder::OpBuilder;
use super::request::{DataType, KeyChange, KeyWrite, LocalError, OpOrigin, OpRejection};
use crate::eventual::limits::{FIELD_BYTES_MAX, OP_CELLS_MAX, SIBLINGS_BYTES_MAX, SIBLINGS_MAX};
use crate::json::Json;
use crate::limits::JSON_DEPTH_MAX;

/// Returns the operation for a write. It may change nothing, for example when the element to be
/// removed does not exist.
///
/// # Errors
///
/// When the namespace's type or limits do not allow the write, or the cells cannot be read.
pub fn local<V: CellReader>(
    ty: DataType,
    view: &V,
    origin: OpOrigin<'_>,
    write: &KeyWrite,
) -> Result<OpKind, LocalError<V::Error>> {
    let mut builder = OpBuilder::new(origin, write);
    match ty {
        DataType::Lww | DataType::Mv => register(ty, view, &mut builder)?,
        _ if matches!(write.change, KeyChange::PutWithTtl { .. }) => {
            return Err(unsupported(ty, "only keys of the types lww and mv have a ttl").into());
        }
        DataType::Counter => counter(view, &mut builder)?,
        DataType::Set => set(view, &mut builder)?,
        DataType::Map => document::change(view, &mut builder)?,
    }
    let kind = builder.finish(ty, view)?;
    assert_removes_only_known(&kind, origin);
    Ok(kind)
}

/// Panics if an operation breaks rule R3: other replicas might wait forever for what it removes. An addition replaces
/// the subtotal of its own actor in any case.
fn assert_removes_only_known(kind: &OpKind, origin: OpOrigin<'_>) {
    let OpKind::Write { changes, .. } = kind else { return };
    for Removed { dot, .. } in changes.iter().flat_map(|change| &change.removes) {
        assert!(
            origin.vector.covers(*dot) || dot.actor == origin.actor,
            "a write removes {dot}, which the vector {} does not cover",
            origin.vector
        );
    }
}

fn register<V: CellReader>(
    ty: DataType,
    view: &V,
    builder: &mut OpBuilder<'_>,
) -> Result<(), LocalError<V::Error>> {
    let write = builder.write;
    let field = Field::default();
    let cell = view.cell(&write.key, &field).map_err(LocalError::View)?;
    let value = match &write.change {
        KeyChange::Put { value, content_type } => {
            builder.fits("value", value.len())?;
            Some(Content::Value { value: value.clone(), content_type: content_type.clone() })
        }
        KeyChange::PutWithTtl { value, content_type, ttl } => {
            builder.fits("value", value.len())?;
            let (value, content_type) = (value.clone(), content_type.clone());
            Some(match ttl.lifetime(ty, cell.as_ref(), builder.origin.now_ms) {
                Some(lifetime) => Content::expiring(value, content_type, lifetime),
                None => Content::Value { value, content_type },
            })
        }
        KeyChange::Delete => None,
        _ => return Err(unsupported(ty, "put and delete whole values").into()),
    };
    let known = |dot: Dot| write.context.as_ref().is_none_or(|dots| dots.contains(&dot));
    if let Some(cell) = &cell {
        if ty.ranks() {
            let shown = cell.winner().map(|(dot, _)| dot);
            let origin = builder.origin;
            let late = |dot: Dot| {
                let is_named = write.context.as_ref().is_some_and(|dots| dots.contains(&dot));
                is_named && origin.observed.is_some_and(|observed| !observed.covers(dot))
            };
            // No client can read an expired value, and its end is no loss.
            let certain_ms = origin.now_ms.saturating_sub(origin.lead_ms);
            let has_expired = !cell.expired(ty, certain_ms).is_empty();
            let is_seen = |dot| (Some(dot) == shown && (known(dot) || has_expired)) || late(dot);
            builder.remove(&field, cell, is_seen);
            builder.clear_checkpoints(&field, cell, late);
        } else if write.context.is_some() || value.is_none() {
            let vector = builder.origin.vector;
            if cell.live.keys().any(|dot| known(*dot) && !vector.covers(*dot)) {
                builder.incomplete.insert(field.clone());
            }
            builder.clear(&field, cell, |_| true);
            builder.change(&field).removes.retain(|removed| known(removed.dot));
        }
    }
    if let Some(content) = value {
        if let (Some(cell), false) = (&cell, ty.ranks()) {
            let removes = builder.changes.get(&field).map_or(&[][..], |change| &change.removes);
            capacity_beside(cell, removes, &content)?;
        }
        builder.put(&field, cell.as_ref(), content);
    }
    Ok(())
}

/// Rejects a further sibling if there are too many or too long ones.
fn capacity_beside(cell: &Cell, removes: &[Removed], content: &Content) -> Result<(), OpRejection> {
    let stays = |dot: &Dot| removes.iter().all(|removed| removed.dot != *dot);
    let beside: Vec<usize> = cell
        .live
        .iter()
        .filter(|(dot, _)| stays(dot))
        .map(|(_, version)| version.content.value_bytes())
        .collect();
    if beside.len() >= SIBLINGS_MAX {
        return Err(OpRejection::TooManySiblings { limit: SIBLINGS_MAX });
    }
    let bytes = beside.iter().sum::<usize>().saturating_add(content.value_bytes());
    if !beside.is_empty() && bytes > SIBLINGS_BYTES_MAX {
        return Err(OpRejection::SiblingsTooLarge { limit: SIBLINGS_BYTES_MAX });
    }
    Ok(())
}

fn counter<V: CellReader>(
    view: &V,
    builder: &mut OpBuilder<'_>,
) -> Result<(), LocalError<V::Error>> {
    let field = Field { path: Vec::new(), kind: FieldKind::Counter };
    let cell = view.cell(&builder.write.key, &field).map_err(LocalError::View)?;
    match (&builder.write.change, &cell) {
        (KeyChange::Add(by), cell) => builder.add(&field, cell.as_ref(), *by)?,
        (KeyChange::Delete, Some(cell)) => builder.remove(&field, cell, |_| true),
        (KeyChange::Delete, None) => {}
        _ => return Err(unsupported(DataType::Counter, "add to it, or delete it").into()),
    }
    Ok(())
}

fn set<V: CellReader>(view: &V, builder: &mut OpBuilder<'_>) -> Result<(), LocalError<V::Error>> {
    let write = builder.write;
    match &write.change {
        KeyChange::SetEdit { add, remove } => {
            if add.len() + remove.len() > OP_CELLS_MAX {
                return Err(OpRejection::TooMany { limit: OP_CELLS_MAX }.into());
            }
            for name in remove {
                let field = element(&[], name)?;
                if let Some(cell) = view.cell(&write.key, &field).map_err(LocalError::View)? {
                    builder.remove(&field, &cell, |_| true);
                }
            }
            for name in add {
                let field = element(&[], name)?;
                let cell = view.cell(&write.key, &field).map_err(LocalError::View)?;
                builder.present(&field, cell.as_ref());
            }
        }
        KeyChange::Put { value, .. } => {
            builder.fits("value", value.len())?;
            let mut wanted = BTreeMap::new();
            for name in elements(value)? {
                wanted.insert(element(&[], &name)?, None);
            }
            for (field, cell) in view.cells_of(&write.key).map_err(LocalError::View)? {
                match wanted.get_mut(&field) {
                    Some(removed) if cell.live.is_empty() => *removed = Some(cell),
                    // Elements that exist already stay as they are.
                    Some(_) => drop(wanted.remove(&field)),
                    None => builder.remove(&field, &cell, |_| true),
                }
            }
            for (field, cell) in &wanted {
                builder.present(field, cell.as_ref());
            }
        }
        KeyChange::Delete => delete_all(view, builder)?,
        _ => return Err(unsupported(DataType::Set, "add and remove elements, or put all").into()),
    }
    Ok(())
}

pub(super) const fn unsupported(ty: DataType, instead: &'static str) -> OpRejection {
    OpRejection::Unsupported { ty: ty.name(), instead }
}

/// Returns the field of an element of the set at a path.
pub(super) fn element(path: &[Bytes], name: &Bytes) -> Result<Field, OpRejection> {
    let path: Vec<Bytes> = path.iter().chain([name]).cloned().collect();
    if std::str::from_utf8(name).is_err() {
        return Err(OpRejection::Malformed {
            reason: "an element of a set must be UTF-8 text".to_owned(),
        });
    }
    bounded(&path)?;
    Ok(Field { path, kind: FieldKind::Element })
}

/// Rejects a path that is too long for a row key.
pub(super) fn bounded(path: &[Bytes]) -> Result<(), OpRejection> {
    let bytes: usize = path.iter().map(|name| name.len() + 1).sum();
    if bytes > FIELD_BYTES_MAX {
        return Err(OpRejection::TooLarge {
            what: "element or path",
            limit: FIELD_BYTES_MAX as u64,
        });
    }
    if path.len() > JSON_DEPTH_MAX {
        return Err(OpRejection::Malformed { reason: "the field is nested too deeply".to_owned() });
    }
    Ok(())
}

/// Parses a JSON array of elements.
fn elements(text: &[u8]) -> Result<Vec<Bytes>, OpRejection> {
    let malformed = |reason: String| OpRejection::Malformed { reason };
    let listed = Json::parse(text).map_err(|error| malformed(format!("invalid JSON: {error}")))?;
    texts(&listed).ok_or_else(|| malformed("a set must be a JSON array of strings".to_owned()))
}

/// Returns the texts in an array; `None` if it has other items.
fn texts(listed: &Json) -> Option<Vec<Bytes>> {
    let Json::Array(items) = listed else { return None };
    let text = |item: &Json| match item {
        Json::Text(text) => Some(Bytes::from(text.clone())),
        _ => None,
    };
    items.iter().map(text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::eventual::{Actor, Hlc, Version};

    fn value(bytes: usize) -> Content {
        Content::Value { value: vec![0; bytes].into(), content_type: None }
    }

    #[test]
    fn siblings_too_long_together_are_refused() {
        let dot = Dot { actor: Actor { node: 1, short_incarnation: 1, run: 1 }, counter: 1 };
        let version =
            Version { hlc: Hlc(1), ancestor_writes: 1, content: value(SIBLINGS_BYTES_MAX) };
        let cell = Cell { live: [(dot, version)].into(), ..Cell::default() };
        let limit = SIBLINGS_BYTES_MAX;
        let refused = capacity_beside(&cell, &[], &value(1)).unwrap_err();
        assert_eq!(refused, OpRejection::SiblingsTooLarge { limit });
        let seen = [Removed { dot, seen: true }];
        assert_eq!(capacity_beside(&cell, &seen, &value(limit + 1)), Ok(()), "it takes its place");
        assert_eq!(capacity_beside(&Cell::default(), &[], &value(limit + 1)), Ok(()));
    }
}
