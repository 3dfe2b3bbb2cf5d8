//! What the names of actors say about two namespaces that are to be merged.
//!
//! A merge takes operations with equal dots for the same, and all others for different ones. Three
//! things break that, and each leaves traces in the two vectors:
//!
//! * Releases up to 0.3.0 give the namespaces of a node the same actor if they open them in the
//!   same second ([`ambiguous_actors`]).
//! * A [`Renaming`](super::Renaming) gives the same writes a second name ([`would_double`]).
//! * A switch to the other mode and back writes all values anew ([`would_double`] too).

use std::collections::BTreeSet;

use super::dot::{Actor, Vector};
use super::fate::Member;
use crate::NamespaceId;
use tetrarch_runtime::CollectBTree;

/// The distance between the names that a directory has in two consecutive namespaces. It is odd, so
/// that 2^32 namespaces get different names.
const NAMESPACE_STEP: u32 = 0x9e37_79b1;

/// Turns a multiple of [`NAMESPACE_STEP`] into the number of steps.
const NAMESPACE_STEP_INVERSE: u32 = 0x0e8b_2f51;

const _: () = assert!(NAMESPACE_STEP.wrapping_mul(NAMESPACE_STEP_INVERSE) == 1);

impl Member {
    /// Returns the name that a data directory has in this namespace and no other. It is stored.
    #[must_use]
    pub const fn in_namespace(self, namespace: NamespaceId) -> Self {
        #[allow(clippy::cast_possible_truncation, reason = "the sum wraps as well")]
        let offset = (namespace.0 as u32).wrapping_mul(NAMESPACE_STEP);
        Self { short_incarnation: self.short_incarnation.wrapping_add(offset), ..self }
    }
}

/// Returns whether an actor has made the writes of a mode switch. Its run is the id of the namespace.
pub(super) const fn is_seed(actor: Actor) -> bool {
    actor.node == 0
}

/// Returns the actors of both vectors that may stand for different writes in the two. There are none once the
/// namespaces share a random actor, since the import that brought it has compared them.
pub fn ambiguous_actors(one: &Vector, other: &Vector) -> BTreeSet<Actor> {
    let common = one.0.keys().copied().filter(|actor| other.of(*actor) > 0 && !is_seed(*actor));
    if common.clone().any(Actor::is_random) { BTreeSet::new() } else { common.collect_btree() }
}

/// Why two namespaces seem to have the same writes under different names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a merge would count additions twice and bring deleted keys back, since one of the two namespaces {0}; \
     replace one by an empty namespace, and fill that from the other. If they have no writes in common, \
     import an export once with new=1 (`tetrarch ns import --as-new`)"
)]
pub struct Doubling(&'static str);

/// Returns why a merge of two namespaces would take writes that both have for different ones.
pub fn would_double(one: &Vector, other: &Vector) -> Option<Doubling> {
    // A renaming keeps node and run.
    let only_in = |this: &Vector, that: &Vector| -> BTreeSet<(u64, u32)> {
        let actors = this.0.keys().filter(|actor| that.of(**actor) == 0 && !is_seed(**actor));
        actors.map(|actor| (actor.node, actor.run)).collect_btree()
    };
    if !only_in(one, other).is_disjoint(&only_in(other, one)) {
        return Some(Doubling(
            "seems to have writes of the other under new names, from a restore or an import",
        ));
    }
    (replaces_writes_of(one, other) || replaces_writes_of(other, one))
        .then_some(Doubling("has written its values anew in a mode switch"))
}

/// Returns whether `switched` has the writes of a mode switch that `other` lacks, and `other` has writes
/// that one of the same data directories made in an earlier namespace, which may be the one before the switch.
fn replaces_writes_of(switched: &Vector, other: &Vector) -> bool {
    let seeds = switched.0.keys().filter(|actor| is_seed(**actor) && other.of(**actor) == 0);
    let Some(namespace) = seeds.map(|seed| seed.run).max() else { return false };
    let common = other.0.keys().filter(|actor| switched.of(**actor) > 0);
    let common: BTreeSet<Member> = common.map(|actor| Member::from(*actor)).collect_btree();
    let mut unknown =
        other.0.keys().filter(|old| !is_seed(**old) && !common.contains(&Member::from(**old)));
    unknown.any(|old| {
        switched.0.keys().filter(|new| new.node == old.node).any(|new| {
            let distance = new.short_incarnation.wrapping_sub(old.short_incarnation);
            distance.wrapping_mul(NAMESPACE_STEP_INVERSE) <= namespace
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIRECTORY: Member = Member { node: 1, short_incarnation: 7 };

    fn actor(Member { node, short_incarnation }: Member, run: u32) -> Actor {
        Actor { node, short_incarnation, run }
    }

    fn vector(actors: &[Actor]) -> Vector {
        Vector(actors.iter().map(|actor| (*actor, 1)).collect())
    }

    #[test]
    fn directory_has_another_name_in_each_namespace() {
        let names = (1..=10_000).map(|id| DIRECTORY.in_namespace(NamespaceId(id)));
        assert_eq!(names.chain([DIRECTORY]).collect::<BTreeSet<_>>().len(), 10_001);
        // The names are stored: a change would make a node a stranger to its own writes.
        assert_eq!(DIRECTORY.in_namespace(NamespaceId(2)).short_incarnation, 0x3c6e_f369);
    }

    #[test]
    fn renamed_copy_would_double_until_one_side_has_both_names() {
        let original = actor(DIRECTORY, 5);
        let renamed = super::super::Renaming::new(NamespaceId(1), NamespaceId(2)).actor(original);
        let doubles =
            |other: &[Actor]| would_double(&vector(&[original]), &vector(other)).is_some();
        assert!(doubles(&[renamed]));
        assert!(!doubles(&[original, renamed]) && !doubles(&[Actor { run: 6, ..renamed }]));
    }

    #[test]
    fn switch_replaces_only_earlier_namespaces_of_its_directories() {
        let seed = Actor { node: 0, short_incarnation: 3, run: 9 };
        let of = |id, run| actor(DIRECTORY.in_namespace(NamespaceId(id)), run);
        let (switched, released) =
            (vector(&[seed, of(9, 5)]), vector(&[seed, actor(DIRECTORY, 5)]));
        assert!(replaces_writes_of(&switched, &vector(&[of(4, 1)])));
        assert!(replaces_writes_of(&switched, &vector(&[actor(DIRECTORY, 1)])));
        assert!(replaces_writes_of(&released, &vector(&[actor(DIRECTORY, 1)])));
        assert!(!replaces_writes_of(&switched, &vector(&[of(10, 1)])), "a later namespace");
        assert!(!replaces_writes_of(&switched, &vector(&[seed, of(4, 1)])), "merged before");
        let stranger = Member { short_incarnation: 8, ..DIRECTORY };
        let (first, second) = (actor(stranger, 1), actor(stranger, 2));
        assert!(!replaces_writes_of(&switched, &vector(&[first])));
        let imported = vector(&[seed, of(9, 5), first]);
        assert!(!replaces_writes_of(&imported, &vector(&[first, second])), "a later import");
    }
}
