//! Decides whether the writes of an export keep their dots, get new ones, or are refused.
//!
//! They keep them wherever that is safe, so that they meet their originals as the same writes. Where the file and
//! the namespace have an actor of a release up to 0.3.0 in common, the first section of the file is compared with
//! what the namespace has under the same dots.
//!
//! Promises: the decision comes before anything is applied, and a repeated import gives the same dots.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::export::format::{ExportHeader, ExportSection, NamespaceOrigin};
use crate::limits::{IMPORT_EQUAL_WRITES_ENOUGH, IMPORT_SOURCES_MAX, SNAPSHOT_PAGE_BYTES};
use crate::shard::types::{LogUnavailable, ReadError, SnapshotPage};
use crate::{Shard, decode_op};
use tetrarch_model::eventual::identity::{Doubling, ambiguous_actors, would_double};
use tetrarch_model::eventual::{Actor, Dot, Hlc, Member, Op, OpKind, Renaming, Vector};
use tetrarch_runtime::CollectBTree;

/// What the client of an import says about the writes of the file.
#[derive(Clone, Copy, Debug, Default)]
pub struct ImportOptions {
    /// They may be of another namespace of this cluster, and get new dots if theirs are taken.
    pub as_new: bool,
    /// Equal dots stand for equal writes, even if nothing shows that.
    pub is_same: bool,
    /// Equal dots stand for different writes, unless something shows the opposite.
    pub is_different: bool,
}

/// Why the writes of a file cannot be merged under their dots.
#[derive(Debug, thiserror::Error)]
pub enum NameConflict {
    /// The file is of another namespace of the same cluster.
    #[error(
        "it is an export of another namespace of this cluster ({0:?}): to import its writes as new ones, add new=1 \
         (--as-new). Counters that a mode switch has rewritten in one of the two are then added twice"
    )]
    SameCluster(String),
    /// One dot stands for two writes.
    #[error(
        "it has another write under the name {0} than this namespace, so keys would be lost: releases up to 0.3.0 \
         repeat names in different namespaces. To add all of its writes as new ones, import a complete export with \
         new=1 (`tetrarch ns import --as-new`)"
    )]
    Different(Dot),
    /// Nothing shows whether equal dots stand for equal writes.
    #[error(
        "its writes have names that this namespace knows, and nothing shows that they are the same writes: releases \
         up to 0.3.0 repeat names in different namespaces. If its source was merged with this namespace before, \
         import it with same=1 (`tetrarch ns import --same-source`); if not, import a complete export with \
         different=1 (--different-source)"
    )]
    Ambiguous,
    /// An earlier import has given writes of this source new dots.
    #[error(
        "writes of its source were imported here under new names: import it with new=1 (--as-new) too"
    )]
    Renamed,
    /// A copy of this very namespace has another write under one of its dots.
    #[error(
        "it has another write under the name {0} than this namespace, since a release up to 0.3.0 has run on an old \
         copy of a data directory: take the keys from `tetrarch inspect DIR --ns NAME --json` instead"
    )]
    Forked(Dot),
    /// The same writes have other dots here.
    #[error(transparent)]
    Doubling(#[from] Doubling),
}

/// The namespaces whose writes this process has merged under their own dots, with their vectors. Their later
/// exports need no proof.
#[derive(Debug, Default)]
pub(crate) struct MergedSources(Mutex<VecDeque<(NamespaceOrigin, Vector)>>);

impl MergedSources {
    pub(crate) fn insert(&self, source: NamespaceOrigin, vector: Vector) {
        let mut sources = self.0.lock();
        sources.retain(|(known, _)| *known != source);
        sources.push_front((source, vector));
        sources.truncate(IMPORT_SOURCES_MAX);
    }

    fn contains(&self, source: NamespaceOrigin, actors: &BTreeSet<Actor>) -> bool {
        let has_all = |vector: &Vector| actors.iter().all(|actor| vector.of(*actor) > 0);
        self.0.lock().iter().any(|(known, vector)| *known == source && has_all(vector))
    }
}

/// The new dots of a file's writes, if they need any.
pub(crate) type Naming = Result<Option<Renaming>, NameConflict>;

/// The time and the key of an operation; the key of a stability ack is empty.
type Fingerprint = (Hlc, Bytes);

/// Returns what an export may leave out for a receiver with this vector. A receiver that may have its dots from
/// another namespace gets everything once, so that it can compare.
pub(crate) fn proven_since(shard: &Shard, since: Vector) -> Vector {
    let vector = shard.vector();
    let ambiguous = ambiguous_actors(&vector, &since);
    // Without a random actor, the next export would be as ambiguous.
    let settles = vector.0.keys().any(|actor| actor.is_random());
    if !ambiguous.is_empty() && settles { Vector::default() } else { since }
}

/// Returns whether an actor has the name of a present or former member of the namespace.
fn is_own(shard: &Shard, actor: Actor) -> bool {
    let (settings, member) = (shard.inner.settings.read(), Member::from(actor));
    settings.members.all.contains(&member) || settings.removed.contains(&member)
}

fn has_own_actors(shard: &Shard, head: &ExportHeader) -> bool {
    head.vector.0.keys().any(|actor| is_own(shard, *actor))
}

/// Decides by the header of a file; `None` if that needs [`by_content`].
pub(crate) fn by_header(
    shard: &Shard,
    cluster: u64,
    head: &ExportHeader,
    options: ImportOptions,
) -> Option<Naming> {
    let (ours, renaming) =
        (shard.vector(), Renaming::new(head.origin.namespace, shard.namespace()));
    let is_foreign = head.origin.cluster != cluster;
    let is_sibling = !is_foreign && head.origin.namespace != shard.namespace();
    let may_rename = options.as_new || options.is_different;
    if head.vector.0.keys().any(|actor| ours.of(renaming.actor(*actor)) > 0) {
        return Some(if may_rename { Ok(Some(renaming)) } else { Err(NameConflict::Renamed) });
    }
    // Namespaces from before catalog format 4 have the same members.
    let shares_members = is_sibling && is_own(shard, head.source);
    if may_rename {
        if shares_members {
            return Some(Ok(Some(renaming)));
        }
    } else if shares_members || (is_sibling && !options.is_same) {
        return Some(Err(NameConflict::SameCluster(head.namespace.clone())));
    } else if is_foreign && let Some(doubling) = doubling(shard, head) {
        return Some(Err(doubling.into()));
    }
    (options.is_same || ambiguous_actors(&head.vector, &ours).is_empty()).then_some(Ok(None))
}

/// Compares the two vectors together with the members that have not written yet, as just after a mode switch.
fn doubling(shard: &Shard, head: &ExportHeader) -> Option<Doubling> {
    let (mut theirs, mut ours) = (head.vector.clone(), Vector::clone(&shard.vector()));
    // Equal runs on both sides would look like renamed writes.
    let (their_run, run) = (u32::MAX, u32::MAX - 1);
    theirs.0.entry(Actor { run: their_run, ..head.source }).or_default();
    for &Member { node, short_incarnation } in &shard.inner.settings.read().members.all {
        ours.0.entry(Actor { node, short_incarnation, run }).or_default();
    }
    would_double(&theirs, &ours)
}

/// Decides by the first section after the header.
pub(crate) async fn by_content(
    shard: &Shard,
    head: &ExportHeader,
    first: &ExportSection,
    sources: &MergedSources,
    options: ImportOptions,
) -> Result<Naming, ReadError> {
    let ours = shard.vector();
    let ambiguous = ambiguous_actors(&head.vector, &ours);
    let mut theirs: BTreeMap<Dot, Fingerprint> = match first {
        ExportSection::Ops(ops) => ops.iter().map(of_op).collect_btree(),
        ExportSection::Page(page) => of_page(page).collect_btree(),
        ExportSection::Head(_) | ExportSection::Requests(_) | ExportSection::End => BTreeMap::new(),
    };
    theirs.retain(|dot, _| ambiguous.contains(&dot.actor) && ours.covers(*dot));
    let mut comparison = Comparison { theirs, equal: 0, different: None };
    comparison.with_shard(shard).await?;
    let is_own_file = head.origin.namespace == shard.namespace() && is_own(shard, head.source);
    let conflict = match comparison {
        Comparison { different: Some(dot), .. } if is_own_file => {
            return Ok(Err(NameConflict::Forked(dot)));
        }
        Comparison { different: Some(dot), .. } => NameConflict::Different(dot),
        Comparison { equal: 0, .. } if has_contradicting_counters(shard, head, &ambiguous) => {
            NameConflict::Ambiguous
        }
        // The source has imported from this namespace, as that of a running bridge has.
        _ if has_own_actors(shard, head) => return Ok(Ok(None)),
        _ if lacks_earlier_run(&ours, &head.vector, &ambiguous) => NameConflict::Ambiguous,
        Comparison { equal: 1.., .. } => return Ok(Ok(None)),
        _ if sources.contains(head.origin, &ambiguous) => {
            return Ok(Ok(None));
        }
        _ => NameConflict::Ambiguous,
    };
    let renaming = Renaming::new(head.origin.namespace, shard.namespace());
    let is_proven = matches!(conflict, NameConflict::Different(_));
    Ok(if options.is_different || (options.as_new && is_proven) {
        Ok(Some(renaming))
    } else {
        Err(conflict)
    })
}

/// Returns whether one side has more writes of an actor than the node that made them on the other side.
fn has_contradicting_counters(
    shard: &Shard,
    head: &ExportHeader,
    common: &BTreeSet<Actor>,
) -> bool {
    let exceeds = |copy: &Vector, original: &Vector, writer: Actor| {
        let mut actors = common.iter().filter(|one| Member::from(**one) == Member::from(writer));
        actors.any(|actor| copy.of(*actor) > original.of(*actor))
    };
    // An export of this very namespace may be of an old copy.
    !is_own(shard, head.source)
        && (exceeds(&head.since, &head.vector, head.source)
            || exceeds(&head.vector, &shard.vector(), shard.actor()))
}

/// Returns whether `ours` has a common actor without one that came before it in `theirs`.
fn lacks_earlier_run(ours: &Vector, theirs: &Vector, common: &BTreeSet<Actor>) -> bool {
    let mut lacking = theirs.0.keys().filter(|actor| ours.of(**actor) == 0);
    lacking.any(|early| {
        common.range(early..).next().is_some_and(|late| Member::from(*late) == Member::from(*early))
    })
}

fn of_op(op: &Op) -> (Dot, Fingerprint) {
    match &op.kind {
        OpKind::Write { key, .. } => (op.dot, (op.hlc, key.clone())),
        OpKind::StabilityAck { .. } => (op.dot, (op.hlc, Bytes::new())),
    }
}

fn of_page(page: &SnapshotPage) -> impl Iterator<Item = (Dot, Fingerprint)> {
    page.entries.iter().flat_map(|(key, _, cell)| {
        cell.live.iter().map(|(dot, version)| (*dot, (version.hlc, key.clone())))
    })
}

/// Compares operations of a file with those that have the same dots here.
struct Comparison {
    /// Those that were not found yet.
    theirs: BTreeMap<Dot, Fingerprint>,
    equal: usize,
    different: Option<Dot>,
}

impl Comparison {
    async fn with_shard(&mut self, shard: &Shard) -> Result<(), ReadError> {
        let (mut next, last) = (shard.base().index + 1, shard.log_tail());
        while next <= last && !self.is_decided() {
            let reader = shard.clone();
            let page = match shard
                .tasks()
                .blocking(move || reader.read_ops(next, SNAPSHOT_PAGE_BYTES))
                .await
            {
                Ok(page) if page.next > next => page,
                Ok(_) | Err(LogUnavailable::Trimmed) => break,
                Err(error) => return Err(ReadError { reason: error.to_string() }),
            };
            for op in &page.ops {
                if self.theirs.contains_key(&op.dot) {
                    self.add(of_op(&decode_op(&op.bytes)?));
                }
            }
            next = page.next;
        }
        let mut from = None;
        while !self.is_decided() {
            let page = shard.snapshot_page(from, None, SNAPSHOT_PAGE_BYTES).await?;
            of_page(&page).for_each(|ours| self.add(ours));
            let Some(to) = page.to else { break };
            from = Some(to);
        }
        Ok(())
    }

    fn add(&mut self, (dot, ours): (Dot, Fingerprint)) {
        match self.theirs.remove(&dot) {
            Some(theirs) if theirs == ours => self.equal += 1,
            Some(_) => self.different = self.different.or(Some(dot)),
            None => {}
        }
    }

    fn is_decided(&self) -> bool {
        self.theirs.is_empty()
            || self.different.is_some()
            || self.equal >= IMPORT_EQUAL_WRITES_ENOUGH
    }
}
