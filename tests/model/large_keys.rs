//! Treats the small sets and maps of a history as a shard treats large ones.
//!
//! They are deleted in parts of a cell or two, between which anything may happen. Each patch of a map is
//! also made from a summary and some of the cells, which must give the same as from all cells.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tetrarch::model::eventual::{
    Cell, CellReader, DataType, Field, FieldChange, FieldEdit, FieldKind, KeyChange, KeyWrite,
    MapSummary, Op, OpKind, OpOrigin, PartLimits, deletion_part, local,
};

use super::replica::Replica;
use super::writes::type_of;

/// What one replica remembers of large keys.
#[derive(Default)]
pub struct LargeKeys {
    /// An unfinished deletion, and the path at which it continues.
    deletion: Option<(KeyWrite, Vec<Bytes>)>,
    maps: BTreeMap<Bytes, Summarized>,
}

/// A map that is never read whole while it has a summary.
#[derive(Default)]
struct Summarized {
    cells: BTreeMap<Field, Cell>,
    summary: RefCell<Option<MapSummary>>,
}

impl CellReader for Summarized {
    type Error = !;

    const SMALL_CELLS_MAX: usize = 0;

    fn cell(&self, _: &[u8], field: &Field) -> Result<Option<Cell>, !> {
        Ok(self.cells.get(field).cloned())
    }

    fn cells_of(&self, _: &[u8]) -> Result<Vec<(Field, Cell)>, !> {
        Ok(self.cells.clone().into_iter().collect())
    }

    fn summary(&self, _: &[u8]) -> Option<MapSummary> {
        self.summary.borrow().clone()
    }

    fn keep_summary(&self, _: &[u8], summary: MapSummary) {
        self.summary.replace(Some(summary));
    }
}

impl LargeKeys {
    /// Often replaces a write by the rest of a deletion, or by a nested change. Makes and returns a
    /// part, if the write is then a deletion that has one.
    pub fn before_write(
        &mut self,
        replica: &mut Replica,
        write: &mut KeyWrite,
        rng: &mut fastrand::Rng,
        wall_ms: u64,
    ) -> Option<Op> {
        let mut from = Vec::new();
        if let Some(unfinished) = self.deletion.take_if(|_| rng.bool()) {
            (*write, from) = unfinished;
        } else if rng.bool() {
            (write.key, write.change) = (Bytes::from_static(b"d1"), nested_change(rng));
        }
        let (ty, state) = (type_of(&write.key), &replica.state);
        let origin = OpOrigin {
            tracks_removals: replica.tracks_removals,
            records_resets: replica.records_resets,
            ..OpOrigin::new(replica.actor, &state.head.vector)
        };
        if ty == DataType::Map {
            let map = self.maps.entry(write.key.clone()).or_default();
            map.replace_cells(state.cells.get(&write.key).cloned().unwrap_or_default());
            let tight = KeyWrite { value_bytes_max: rng.u64(..50), ..write.clone() };
            let other = KeyWrite { change: nested_change(rng), ..write.clone() };
            for write in [&*write, &tight, &other] {
                let (partly, wholly) =
                    (local(ty, &*map, origin, write), local(ty, state, origin, write));
                assert_eq!(partly, wholly, "{write:?}");
            }
        }
        let limits = PartLimits { cells: rng.usize(1..=2), bytes: usize::MAX };
        let part = deletion_part(ty, state, origin, write, &from, limits).ok()??;
        let whole = local(ty, state, OpOrigin { tracks_removals: false, ..origin }, write);
        if let (OpKind::Write { changes, .. }, Ok(OpKind::Write { changes: all, .. })) =
            (&part.kind, whole)
        {
            for change in changes {
                let same = all.iter().find(|it| it.field == change.field).unwrap();
                // A part does not read on to the members that hide an element.
                let is_element = change.field.kind == FieldKind::Element;
                let agrees = change.removes.iter().all(|of_part| {
                    let whole = same.removes.iter().find(|whole| whole.dot == of_part.dot);
                    whole.is_some_and(|whole| is_element || whole.seen == of_part.seen)
                });
                assert!(agrees, "a part has {change:?}, and the whole deletion {same:?}");
            }
        }
        self.deletion = Some((write.clone(), part.next));
        Some(replica.next_op(part.kind, wall_ms))
    }
}

impl Summarized {
    fn replace_cells(&mut self, cells: BTreeMap<Field, Cell>) {
        if let Some(summary) = self.summary.get_mut() {
            for field in self.cells.keys().chain(cells.keys()).collect::<BTreeSet<_>>() {
                summary.update(field, self.cells.get(field), cells.get(field));
            }
        }
        self.cells = cells;
    }
}

/// Returns a change of a map whose few names serve for all kinds of content, and for elements.
fn nested_change(rng: &mut fastrand::Rng) -> KeyChange {
    let [a, b, c] = [(); 3].map(|()| ["o", "t"][rng.usize(..2)]);
    let edit = match rng.u8(..10) {
        0 => return KeyChange::Delete,
        1 => return KeyChange::Merge(format!(r#"{{"{a}":{{"{b}":null}}}}"#).into()),
        2 => FieldEdit::Delete,
        3 => FieldEdit::Add(1),
        4..=6 => FieldEdit::Put("1".repeat(rng.usize(1..9)).into()),
        _ => FieldEdit::SetEdit { add: vec![c.into()], remove: vec![b.into()] },
    };
    let path = [a, b].into_iter().take(rng.usize(1..=2)).map(Bytes::from).collect();
    KeyChange::Fields(vec![FieldChange { path, edit }])
}
