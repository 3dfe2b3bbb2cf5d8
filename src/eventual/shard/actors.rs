//! Who wrote an operation: the runs of a data directory, and the order of their operations.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use tetrarch_model::eventual::{Actor, Member, Op, OpKind, Vector};
use tetrarch_runtime::Env;

/// The first step between two runs takes at most this fraction of the free numbers.
const STEP_DIVISOR_MIN: u64 = 32;

/// Returns whether an operation can be applied next: no gap precedes it, and all that it removes is
/// known.
pub(crate) fn is_applicable(vector: &Vector, op: &Op) -> bool {
    let is_next = op.dot.counter == vector.of(op.dot.actor) + 1;
    let knows = match &op.kind {
        OpKind::Write { changes, .. } => changes
            .iter()
            .flat_map(|change| &change.removes)
            .all(|removed| vector.covers(removed.dot)),
        OpKind::StabilityAck { .. } => true,
    };
    is_next && knows
}

/// Returns the actor with the highest run that a member has in a vector.
pub(crate) fn latest_actor(vector: &Vector, member: Member) -> Option<Actor> {
    vector.0.keys().filter(|actor| Member::from(**actor) == member).max().copied()
}

/// Returns a new run of the same data directory, which no namespace has heard of. That holds for an
/// old copy of the directory too, whatever its clock says.
///
/// The run is higher than all that the vector has, so that the highest is the latest, by a random
/// step. That is one of 2^26 at first, and one of 2^23 after 100 runs: the steps shrink so that the
/// numbers last for millions of runs.
pub(crate) fn next_actor(vector: &Vector, actor: Actor, env: &Env) -> Actor {
    let member = Member::from(actor);
    let mine = || vector.0.keys().filter(|known| Member::from(**known) == member);
    let last = mine().map(|known| known.run).fold(actor.run, u32::max);
    // A clock that was set beyond the year 2106 has left no higher number.
    let last = if last == u32::MAX { 0 } else { last }.max(Actor::FIRST_RANDOM_RUN);
    let steps = u64::from(u32::MAX - last) / (STEP_DIVISOR_MIN + mine().count() as u64);
    loop {
        // A virtual machine that is resumed from a snapshot repeats its random numbers, but not its time.
        let random = xxh3_64_with_seed(&env.clock.wall_ms().to_le_bytes(), env.rng.next());
        let step = u32::try_from(random % steps.max(1)).expect("it is below a 32-bit number");
        let next = Actor { run: last + 1 + step, ..actor };
        if next != actor && !vector.0.contains_key(&next) {
            return next;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use tetrarch_runtime::clock::ManualClock;
    use tetrarch_runtime::{Rng, Tasks};

    const RELEASED: Actor = Actor { node: 1, short_incarnation: 7, run: 1_780_000_000 };

    /// Returns an environment whose clock stands still.
    fn env(seed: u64) -> Env {
        let clock = Arc::new(ManualClock::default());
        Env { clock, rng: Arc::new(Rng::seeded(seed)), tasks: Tasks::inline() }
    }

    #[test]
    fn starts_of_one_copy_at_the_same_time_get_different_actors() {
        let vector = Vector([(RELEASED, 5)].into());
        let actors: BTreeSet<_> =
            (0..200).map(|seed| next_actor(&vector, RELEASED, &env(seed))).collect();
        assert_eq!(actors.len(), 200);
        assert!(actors.iter().all(|actor| actor.is_random() && *actor > RELEASED));
    }

    #[test]
    fn runs_rise_and_leave_space_after_thousands_of_starts() {
        let (env, mut vector, mut actor) = (env(1), Vector::default(), RELEASED);
        for _ in 0..2_000 {
            let next = next_actor(&vector, actor, &env);
            assert!(next > actor && Member::from(next) == Member::from(actor));
            vector.0.insert(next, 1);
            actor = next;
        }
        assert!(u32::MAX - actor.run > 1 << 27, "{actor}");
    }

    #[test]
    fn highest_run_is_not_used_again() {
        let highest = Actor { run: u32::MAX, ..RELEASED };
        let next = next_actor(&Vector([(highest, 1)].into()), highest, &env(1));
        assert!(next.is_random() && next != highest);
    }
}
