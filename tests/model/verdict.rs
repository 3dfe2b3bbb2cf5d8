//! Checks the replicas at the end of a history, against an oracle that knows all operations.
//!
//! The oracle is a set equation over the operations that survived: a version is visible if it was
//! written and never removed; a ranked value is lost if no client removed it after reading it, and
//! reads do not return it. It uses neither vectors nor merging nor removed-unseen versions. A
//! tracked removal is lost if no client saw its effect, and a write stays that did not know of it.

use std::collections::{BTreeMap, BTreeSet};

use tetrarch::model::eventual::{
    Actor, Content, CounterReset, Dot, Fate, Field, FieldKind, Hlc, KeyContent, LostRecord,
    Members, Op, OpKind, Removed, Vector, fate, read,
};

use super::history::World;
use super::replica::{CellKey, State};
use super::writes::type_of;

/// The result of the checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Replicas with the same operations have different rows.
    pub diverged: bool,
    /// The rows differ from those of the oracle.
    pub wrong_rows: bool,
    /// The losses differ from those of the oracle, or a final one was withdrawn.
    pub wrong_fates: bool,
    /// A description of the first error.
    pub why: Option<String>,
}

impl Verdict {
    /// Returns whether there are no errors.
    pub fn is_right(&self) -> bool {
        self.why.is_none()
    }

    fn note(&mut self, why: impl FnOnce() -> String) {
        if self.why.is_none() {
            self.why = Some(why());
        }
    }
}

type Live = BTreeMap<CellKey, BTreeMap<Dot, (Hlc, Content)>>;

/// The state that the oracle expects.
struct Expected {
    live: Live,
    lost: BTreeSet<(CellKey, Dot)>,
}

pub fn check(world: &World) -> Verdict {
    let mut verdict = Verdict::default();
    let staying = world.staying();
    let mut known = Vector::default();
    for at in &staying {
        known.join(&world.replicas[*at].state.head.vector);
    }
    let ops = || world.ops.values().filter(|op| known.covers(op.dot));
    let mut expected = expect(ops());
    let removals = lost_removals(world, &ops().collect::<Vec<_>>(), &expected.live, &mut verdict);
    expected.lost.extend(removals);
    let first = &world.replicas[staying[0]].state;
    for at in &staying {
        let replica = &world.replicas[*at];
        let node = replica.actor.node;
        let state = &replica.state;
        let audit = replica.audit();
        rows(state, &expected, world.clash, &mut verdict);
        if state.head.vector != known || state.sums != first.sums || live(state) != live(first) {
            verdict.diverged = true;
            verdict.note(|| format!("node {node} differs from the first one"));
        }
        if audit != state.sums {
            verdict.wrong_rows = true;
            verdict
                .note(|| format!("node {node}: digests that were kept are not those of its rows"));
        }
        losses(state, first, &expected, &mut verdict);
        leftovers(state, &replica.members, &mut verdict);
    }
    for (key, sum) in super::counters::exact_values(world, &known) {
        let exact = sum.map_or(KeyContent::Missing, |sum| KeyContent::Text(sum.to_string()));
        let found = read(type_of(&key), &first.fields(&key)).content;
        if found != exact {
            verdict.wrong_rows = true;
            verdict.note(|| format!("counter {key:?} is {found:?}, not {exact:?}"));
        }
    }
    for final_loss in world.finals.iter().filter(|(_, dot)| known.covers(*dot)) {
        if !expected.lost.contains(final_loss) {
            verdict.wrong_fates = true;
            verdict.note(|| format!("{final_loss:?} was called lost for good"));
        }
    }
    verdict
}

fn expect<'a>(ops: impl Iterator<Item = &'a Op>) -> Expected {
    let mut put: Live = BTreeMap::new();
    let (mut removed, mut seen) = (BTreeSet::new(), BTreeSet::new());
    for op in ops {
        let OpKind::Write { key, changes, .. } = &op.kind else { continue };
        for change in changes {
            let cell_key = (key.clone(), change.field.clone());
            for gone in &change.removes {
                removed.insert((cell_key.clone(), gone.dot));
                if gone.seen {
                    seen.insert((cell_key.clone(), gone.dot));
                }
            }
            if let Some(new) = change.put.as_ref().filter(|_| change.adds_version()) {
                put.entry(cell_key).or_default().insert(op.dot, (op.hlc, new.content.clone()));
            }
        }
    }
    let mut lost = BTreeSet::new();
    for (cell_key, versions) in &mut put {
        let written: Vec<Dot> = versions.keys().copied().collect();
        versions.retain(|dot, _| !removed.contains(&(cell_key.clone(), *dot)));
        let shown =
            versions.iter().max_by_key(|(dot, (hlc, _))| (*hlc, **dot)).map(|(dot, _)| *dot);
        if type_of(&cell_key.0).ranks() && cell_key.1.kind == FieldKind::Register {
            let is_lost =
                |dot: &Dot| Some(*dot) != shown && !seen.contains(&(cell_key.clone(), *dot));
            lost.extend(written.into_iter().filter(is_lost).map(|dot| (cell_key.clone(), dot)));
        } else {
            // A counter or an element that was removed while other content of its field hid it.
            let removed_versions = written.into_iter().map(|dot| (cell_key.clone(), dot));
            lost.extend(
                removed_versions.filter(|one| removed.contains(one) && !seen.contains(one)),
            );
        }
    }
    put.retain(|_, versions| !versions.is_empty());
    Expected { live: put, lost }
}

/// Returns the tracked removals that are lost.
fn lost_removals(
    world: &World,
    ops: &[&Op],
    live: &Live,
    verdict: &mut Verdict,
) -> Vec<(CellKey, Dot)> {
    let mut changes = Vec::new();
    for op in ops {
        if let OpKind::Write { key, changes: of_op, .. } = &op.kind {
            changes.extend(of_op.iter().map(|it| ((key.clone(), it.field.clone()), op.dot, it)));
        }
    }
    let mut lost = Vec::new();
    for (at, removal, _) in changes.iter().filter(|(_, _, change)| change.is_tracked()) {
        let rivals: Vec<_> = changes
            .iter()
            .filter(|(other, _, _)| other == at || (other.0 == at.0 && at.1 == Field::whole_key()))
            .filter(|(_, dot, it)| it.adds_version() && !world.knew[dot].covers(*removal))
            .collect();
        let named = |seen| {
            let entry = Removed { dot: *removal, seen };
            let naming = changes
                .iter()
                .filter(move |(other, _, it)| other == at && it.removes.contains(&entry));
            naming.map(|(_, dot, _)| *dot)
        };
        let was_seen = named(true).any(|dot| world.knew.contains_key(&dot));
        let was_swept = named(false).count() > 0 && named(true).count() == 0;
        let stays = rivals
            .iter()
            .any(|(other, dot, _)| live.get(other).is_some_and(|cell| cell.contains_key(dot)));
        if was_swept && rivals.is_empty() {
            verdict.wrong_fates = true;
            verdict.note(|| format!("{removal} of {at:?} is lost without a concurrent write"));
        }
        if was_swept || (stays && !was_seen) {
            lost.push((at.clone(), *removal));
        }
    }
    lost
}

fn live(state: &State) -> Live {
    let mut live = Live::new();
    for (key, fields) in &state.cells {
        for (field, cell) in fields {
            let versions = cell.live.iter().map(|(dot, v)| (*dot, (v.hlc, v.content.clone())));
            live.insert((key.clone(), field.clone()), versions.collect());
        }
    }
    live.retain(|_, versions: &mut BTreeMap<_, _>| !versions.is_empty());
    live
}

fn rows(state: &State, expected: &Expected, clash: bool, verdict: &mut Verdict) {
    let live = live(state);
    if live != expected.live {
        verdict.wrong_rows = true;
        let differ = live
            .keys()
            .chain(expected.live.keys())
            .find(|cell_key| live.get(cell_key) != expected.live.get(cell_key));
        let of = |from: &Live| differ.and_then(|cell_key| from.get(cell_key)).cloned();
        let (is, not) = (of(&live), of(&expected.live));
        verdict.note(|| {
            format!(
                "{differ:?} holds {is:?}, not {not:?} on {:?}",
                state.ops.first().map(|o| o.dot)
            )
        });
    }
    if clash {
        verdict.wrong_rows = true;
        verdict.note(|| "one dot was given to two operations".to_owned());
    }
}

fn losses(state: &State, first: &State, expected: &Expected, verdict: &mut Verdict) {
    let records = |state: &State| -> Vec<LostRecord> {
        state.lost.values().flat_map(|lost| lost.values().cloned()).collect()
    };
    let id = |lost: LostRecord| ((lost.key, lost.field), lost.dot);
    let named: BTreeSet<(CellKey, Dot)> = records(state).into_iter().map(id).collect();
    if named != expected.lost {
        verdict.wrong_fates = true;
        let differ: Vec<_> = named.symmetric_difference(&expected.lost).collect();
        verdict.note(|| format!("losses differ by {differ:?}"));
    }
    for ((key, field), dot) in &expected.lost {
        let kind = (field.kind, type_of(key).ranks());
        let of = |state: &State| {
            let cell = state.cells.get(key).and_then(|fields| fields.get(field)).cloned();
            fate(*dot, kind, cell.as_ref(), state.record(key, field, *dot), &state.head.vector)
        };
        let (mine, theirs) = (of(state), of(first));
        if !matches!(mine, (Fate::Lost { .. }, true)) || mine != theirs {
            verdict.wrong_fates = true;
            verdict.note(|| format!("{dot} is {mine:?} here and {theirs:?} there"));
        }
    }
}

/// Checks that no marker or record of a reset stays without a reason.
fn leftovers(state: &State, members: &Members, verdict: &mut Verdict) {
    let has_left = |actor: &Actor| !members.all.contains(&(*actor).into());
    // The directory of a node that has left may have further additions, for an import.
    let awaits_import = |reset: &CounterReset| match reset.base {
        Some(_) => state.head.vector.0.keys().any(has_left),
        None => reset.subtotals.iter().any(|(seen, _)| has_left(&seen.actor)),
    };
    for (key, fields) in &state.cells {
        for (field, cell) in fields {
            // The marker of a lost removal stays until the next write, like an outranked value.
            let lost = cell.open_removals().filter(|dot| state.record(key, field, *dot).is_some());
            let awaiting = cell.unused_resets().filter(|(_, reset)| awaits_import(reset));
            let needed_resets = cell.used_resets().count() + awaiting.count();
            if cell.removed_unseen.len() > lost.count() + needed_resets {
                verdict.wrong_fates = true;
                verdict
                    .note(|| format!("{key:?} {field:?} keeps marks: {:?}", cell.removed_unseen));
            }
        }
    }
}
