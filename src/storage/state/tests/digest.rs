//! Tests of digests: equal for equal rows in any layers, different if one row differs.

use bytes::Bytes;

use super::fixture::{Fixture, flush_all, put};
use crate::state::digest::Step;
use crate::state::{Digest, DigestRange, State};
use tetrarch_runtime::Instant;

const LATE: Instant = Instant(u64::MAX);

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
fn digest_ends_at_deadline() {
    let fixture = Fixture::in_memory();
    let state = fixture.open();
    for index in 1..=2000 {
        put(&state, 1, index, &format!("{index}"), Some("v"));
    }
    assert_eq!(state.digest(1, Instant(0)).unwrap(), None);
    assert_eq!(digest(&state).rows, 2000);
    assert_eq!(state.digest(9, LATE).unwrap().unwrap().rows, 0, "nothing is known of this group");
}

fn range(from: &'static str, to: Option<&'static str>, keys_max: usize) -> DigestRange {
    DigestRange { from: from.into(), to: to.map(Bytes::from), keys_max, bytes_max: usize::MAX }
}

#[test]
fn running_digest_follows_writes_during_and_after_its_steps() {
    let mut rng = fastrand::Rng::with_seed(11);
    let fixture = Fixture::in_memory();
    let state = fixture.open();
    let mut index = 0;
    let mut write = |count| {
        for _ in 0..count {
            index += 1;
            let value = (rng.u8(..4) > 0).then(|| rng.u32(..).to_string());
            put(&state, 1, index, &format!("{:04}", rng.u32(..3_000)), value.as_deref());
        }
        match rng.u8(..4) {
            0 => flush_all(&state),
            1 => drop(state.checkpoint(1).unwrap()),
            _ => {}
        }
        index
    };
    write(4_000);
    let range = range("0100", Some("2900"), usize::MAX);
    let (mut running, mut steps) = (state.begin_digest(1, &range).unwrap(), 0);
    while state.continue_digest(1, &range, &mut running).unwrap() == Step::More {
        assert_eq!(running.values_from(0, 1), [], "a part of the rows has no value");
        write(200);
        steps += 1;
    }
    assert!(steps > 2, "{steps} steps");
    let mut expected = Vec::new();
    for _ in 0..10 {
        let index = write(20);
        let fresh = state.running_digest(1, &range, LATE).unwrap().unwrap();
        expected.push((index, fresh.values_from(0, 1)));
    }
    for (index, fresh) in expected {
        assert_eq!(running.values_from(index, 1), fresh, "at index {index}");
    }
}

#[test]
fn running_digest_ends_at_its_limit_and_with_its_state() {
    let fixture = Fixture::in_memory();
    let state = state_of(&fixture, [0; 5]);
    let first = state.running_digest(1, &range("", None, 2), LATE).unwrap().unwrap();
    // The removed row counts for the limit.
    assert_eq!((first.to.as_deref(), first.values_from(0, 1)[0].rows), (Some(&b"b\0"[..]), 1));

    let all = range("", None, usize::MAX);
    let mut begun = state.begin_digest(1, &all).unwrap();
    state.drop_group(1).unwrap();
    put(&state, 1, 9, "a", Some("5"));
    assert_eq!(state.continue_digest(1, &all, &mut begun).unwrap(), Step::Replaced);
    assert_eq!(first.values_from(6, 1), []);
}
