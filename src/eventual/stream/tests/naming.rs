//! Imports from namespaces in which a release up to 0.3.0 has given different writes the same dots.

use bytes::Bytes;
use futures_util::stream;

use super::copies::export;
use super::for_seeds;
use super::world::{SPACE, World};
use crate::export::{self, ImportErrorKind, ImportOptions, NameConflict};
use tetrarch_model::eventual::{
    Actor, CellChange, Content, DataType, Dot, Field, FieldKind, Hlc, KeyChange, Op, OpKind, Put,
    Vector,
};
use tetrarch_placement::Topology;

const PLAIN: ImportOptions = ImportOptions { as_new: false, is_same: false, is_different: false };
const AS_NEW: ImportOptions = ImportOptions { as_new: true, ..PLAIN };

async fn cluster(seed: u64, homes: u32) -> World {
    World::apart(seed, 1, homes, DataType::Counter, Topology::Mesh).await
}

/// Returns a namespace in which an older release has set a counter to 10, and its export.
async fn released(seed: u64, homes: u32, key: &'static str, by_rows: bool) -> (World, Vec<Bytes>) {
    let world = cluster(seed, homes).await;
    let dot = Dot { actor: Actor { run: 1_780_000_000, ..world.shard(1).actor() }, counter: 1 };
    let change = CellChange {
        field: Field { path: Vec::new(), kind: FieldKind::Counter },
        removes: Vec::new(),
        put: Some(Put { content: Content::Counter(10), lineage: 1, write_count: 0 }),
    };
    let kind = OpKind::Write { key: key.into(), changes: vec![change], idempotency_key: None };
    world.shard(1).receive(vec![Op { dot, hlc: Hlc(1), kind }]).await.unwrap();
    if by_rows {
        world.trim(1);
    }
    let copy = export(&world, 1, &Vector::default()).await;
    assert_eq!(world.shard(1).vector().0.len(), 1, "the export has no random actor");
    (world, copy)
}

/// Returns why an import is refused, if it is.
async fn refusal(world: &World, copy: &[Bytes], options: ImportOptions) -> Option<NameConflict> {
    let sync = world.run(1).streams.namespace_sync(SPACE).unwrap();
    let pieces = stream::iter(copy.iter().cloned().map(Ok));
    let error = export::import(&sync, world.homes(), options, pieces).await.err()?;
    match error.why {
        ImportErrorKind::Names(conflict) if !error.partially_applied => Some(conflict),
        other => panic!("{other}"),
    }
}

#[test]
fn different_writes_with_one_dot_are_refused_or_renamed() {
    for_seeds(0..1, |seed| async move {
        for (north_by_rows, south_by_rows) in
            [(false, false), (false, true), (true, false), (true, true)]
        {
            let (_, north) = released(seed, 0, "north", north_by_rows).await;
            let (source, south) = released(seed + 1, 0, "south", south_by_rows).await;
            let all = cluster(seed + 2, 100).await;
            assert!(refusal(&all, &north, PLAIN).await.is_none());
            source.add(1, "south", 1).await;
            let rest = export(&source, 1, &all.shard(1).vector()).await;
            for copy in [&south, &rest] {
                assert!(matches!(
                    refusal(&all, copy, PLAIN).await,
                    Some(NameConflict::Different(_))
                ));
            }
            for (copy, options) in
                [(&north, PLAIN), (&south, AS_NEW), (&rest, AS_NEW), (&south, AS_NEW)]
            {
                assert!(refusal(&all, copy, options).await.is_none());
            }
            assert!(matches!(refusal(&all, &south, PLAIN).await, Some(NameConflict::Renamed)));
            assert_eq!(["north", "south"].map(|key| all.value(1, key).unwrap()), ["10", "11"]);
        }
    });
}

#[test]
fn writes_that_cannot_be_compared_need_a_confirmation() {
    for_seeds(0..1, |seed| async move {
        let ((_, copy), mut all) =
            (released(seed, 0, "k", true).await, cluster(seed + 1, 100).await);
        assert!(refusal(&all, &copy, PLAIN).await.is_none());
        all.write(1, "k", KeyChange::Delete).await.unwrap();
        assert!(refusal(&all, &copy, PLAIN).await.is_none(), "this process knows the source");
        all.kill(1).await;
        all.start(1).await;
        for options in [PLAIN, AS_NEW] {
            assert!(matches!(refusal(&all, &copy, options).await, Some(NameConflict::Ambiguous)));
        }
        assert!(refusal(&all, &copy, ImportOptions { is_same: true, ..PLAIN }).await.is_none());
        assert_eq!(all.value(1, "k"), None);
        all.kill(1).await;
        all.start(1).await;
        assert!(
            refusal(&all, &copy, ImportOptions { is_different: true, ..PLAIN }).await.is_none()
        );
        assert_eq!(all.value(1, "k").unwrap(), "10");
    });
}

#[test]
fn partial_export_of_an_older_release_needs_a_known_source() {
    for_seeds(0..1, |seed| async move {
        let (source, copy) = released(seed, 0, "k", false).await;
        let partial = export(&source, 1, &source.shard(1).vector()).await;
        let mut all = cluster(seed + 1, 100).await;
        assert!(refusal(&all, &copy, PLAIN).await.is_none());
        assert!(refusal(&all, &partial, PLAIN).await.is_none());
        all.kill(1).await;
        all.start(1).await;
        assert!(matches!(refusal(&all, &partial, PLAIN).await, Some(NameConflict::Ambiguous)));
        assert!(refusal(&all, &partial, ImportOptions { is_same: true, ..PLAIN }).await.is_none());
        assert!(refusal(&all, &partial, PLAIN).await.is_none());
    });
}

#[test]
fn source_that_lacks_its_own_writes_is_another_one() {
    for_seeds(0..1, |seed| async move {
        let (source, copy) = released(seed, 0, "k", false).await;
        let mut ahead = Vector::clone(&source.shard(1).vector());
        ahead.0.values_mut().for_each(|counter| *counter += 1);
        let partial = export(&source, 1, &ahead).await;
        let all = cluster(seed + 1, 100).await;
        assert!(refusal(&all, &copy, PLAIN).await.is_none());
        assert!(matches!(refusal(&all, &partial, PLAIN).await, Some(NameConflict::Ambiguous)));
    });
}

#[test]
fn renamed_writes_do_not_meet_their_originals() {
    for_seeds(0..1, |seed| async move {
        let (original, _) = released(seed, 0, "k", false).await;
        let (_, renamed) = released(seed + 1, 100, "k", false).await;
        assert!(matches!(
            refusal(&original, &renamed, PLAIN).await,
            Some(NameConflict::Doubling(_))
        ));
        assert_eq!(original.value(1, "k").unwrap(), "10");
        assert!(refusal(&original, &renamed, AS_NEW).await.is_none());
        assert!(refusal(&original, &renamed, PLAIN).await.is_none());
        assert_eq!(original.value(1, "k").unwrap(), "20");
    });
}

#[test]
fn file_of_the_same_namespace_is_never_renamed() {
    for_seeds(0..1, |seed| async move {
        let (original, _) = released(seed, 0, "before", false).await;
        let (_, old_copy) = released(seed + 1, 0, "after", true).await;
        assert!(matches!(
            refusal(&original, &old_copy, AS_NEW).await,
            Some(NameConflict::Forked(_))
        ));
    });
}
