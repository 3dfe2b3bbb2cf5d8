//! Tests of digests: equal for equal rows in any layers, different if one row differs.

use super::fixture::{Fixture, flush_all, put};
use crate::state::{Digest, State};
use tetrarch_runtime::Moment;

const LATE: Moment = Moment(u64::MAX);

fn digest(state: &State) -> Digest {
    state.digest(1, LATE).unwrap().unwrap()
}

/// Applies the same five entries, with a chore after each: nothing, flush, checkpoint or digest.
fn state_of(fixture: &Fixture, actions: [usize; 5]) -> State {
    let state = fixture.open();
    let entries =
        [("a", Some("1")), ("b", Some("2")), ("a", Some("3")), ("b", None), ("c", Some("4"))];
    for (index, ((key, value), action)) in (1..).zip(entries.into_iter().zip(actions)) {
        put(&state, 1, index, key, value);
        match action {
            1 => flush_all(&state),
            2 => drop(state.checkpoint(1).unwrap()),
            3 => assert_eq!(digest(&state).applied, index),
            _ => {}
        }
    }
    state
}

#[test]
fn digest_is_independent_of_layers() {
    let seed = 7;
    let mut rng = fastrand::Rng::with_seed(seed);
    let expected = digest(&state_of(&Fixture::in_memory(), [0; 5]));
    assert_eq!((expected.applied, expected.rows), (5, 2));
    for _ in 0..40 {
        let actions = [(); 5].map(|()| rng.usize(0..4));
        let state = state_of(&Fixture::in_memory(), actions);
        assert_eq!(digest(&state), expected, "seed {seed}, chores {actions:?}");
    }
    let sled = Fixture::on_sled();
    assert_eq!(digest(&state_of(&sled, [2, 0, 1, 0, 3])), expected);
}

#[test]
fn a_replica_that_differs_in_one_row_has_another_digest() {
    let fixture = Fixture::in_memory();
    let state = state_of(&fixture, [2, 0, 1, 0, 0]);
    let before = digest(&state);
    put(&state, 1, 6, "b", Some(""));
    let other = state_of(&Fixture::in_memory(), [0; 5]);
    put(&other, 1, 6, "d", Some(""));
    let (one, two) = (digest(&state), digest(&other));
    assert_eq!((one.applied, one.rows), (two.applied, two.rows));
    assert!(one.digest != two.digest && one.digest != before.digest);
}

#[test]
fn digest_ends_at_deadline_with_few_frozen_tables() {
    let fixture = Fixture::in_memory();
    let state = fixture.open();
    for index in 1..=2000 {
        put(&state, 1, index, &format!("{index}"), Some("v"));
    }
    assert_eq!(state.digest(1, Moment(0)).unwrap(), None);
    for index in 2001..=2100 {
        put(&state, 1, index, &format!("{index}"), Some("v"));
        assert_eq!(digest(&state).rows, index);
    }
    let found = state.0.inner.find(1).unwrap();
    assert!(found.layers.read().frozen.len() <= crate::limits::DIGEST_FROZEN_MAX);
    assert_eq!(state.digest(9, LATE).unwrap().unwrap().rows, 0, "nothing is known of this group");
}
