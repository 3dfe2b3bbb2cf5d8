//! The states through which a namespace has gone, and the comparison of a copy with them.
//!
//! All times are virtual times of the client. The model knows when a request was sent, which bounds a deadline from
//! below. The time that a lease was given bounds its time left from above.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use super::Stop;
use crate::simulation::swarm::user::User;

/// The shortest TTL, which a copy gives a key whose time is over.
const TTL_MIN: Duration = Duration::from_secs(1);

/// A granted lease, or the TTL of one key.
#[derive(Clone, Debug)]
pub(super) struct Lease {
    /// The time that a renewal gives.
    pub(super) ttl: Duration,
    /// The time that it had left after its grant or last renewal.
    pub(super) given: Duration,
    /// When that request was sent.
    pub(super) started: Duration,
    pub(super) is_revoked: bool,
}

impl Lease {
    /// Returns whether it may have ended before a time.
    pub(super) fn may_end_by(&self, time: Duration) -> bool {
        self.is_revoked || self.started + self.given <= time
    }
}

/// A value of a key. No two are equal.
#[derive(Clone, Debug)]
pub(super) struct Version {
    pub(super) value: String,
    /// The position of its lease in [`State::leases`].
    pub(super) lease: Option<usize>,
}

/// A namespace after one write.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    /// The keys, also those that may have expired.
    pub(super) keys: BTreeMap<String, Version>,
    pub(super) leases: Vec<Lease>,
    /// When the write was sent.
    pub(super) sent: Duration,
    /// When it was acknowledged.
    pub(super) acknowledged: Duration,
}

/// A key of a copy.
#[derive(Clone, Debug)]
pub(super) struct CopiedKey {
    pub(super) value: String,
    pub(super) expiry: Option<CopiedExpiry>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct CopiedExpiry {
    /// The deadline is at least this late.
    pub(super) earliest: Duration,
    /// The deadline is at most this late.
    pub(super) latest: Duration,
    /// The time that a renewal gives.
    pub(super) ttl: Option<Duration>,
}

/// What a copy promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Promise {
    /// Keys and leases are those of one state.
    OneState,
    /// The keys are those of one state. Their deadlines may have later renewals.
    KeysOfOneState,
    /// As before, but each key may be of another state.
    EachKey,
    /// The values are those of one state, and no deadline is known.
    ValuesOnly,
}

/// The keys that a backup, an export, a rollback or a mode switch has produced.
#[derive(Debug)]
pub(super) struct Copy {
    pub(super) what: &'static str,
    pub(super) keys: BTreeMap<String, CopiedKey>,
    pub(super) promise: Promise,
    /// The time within which its position is.
    pub(super) period: RangeInclusive<Duration>,
    /// At least how long its TTLs stood still, as they do in a backup.
    pub(super) paused: Duration,
    /// When its keys were read.
    pub(super) read: Duration,
}

/// By how much the times of a copy may be wrong.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    pub(super) early: Duration,
    late: Duration,
}

impl Tolerance {
    /// A clock that is wrong by a few seconds can belong to the majority that agrees.
    pub(super) fn of(user: &User) -> Self {
        let early = if user.has_right_clocks() { 10 } else { 5_500 };
        Self { early: Duration::from_millis(early), late: Duration::from_millis(early + 5_000) }
    }
}

/// All states, the oldest first.
#[derive(Debug)]
pub(super) struct Model(Vec<State>);

impl Default for Model {
    fn default() -> Self {
        Self(vec![State::default()])
    }
}

impl Model {
    pub(super) fn present(&self) -> &State {
        self.0.last().expect("there is a first state")
    }

    pub(super) fn push(&mut self, state: State) {
        self.0.push(state);
    }

    /// Returns the states that may have been the present one at some time of a period.
    fn within(&self, period: &RangeInclusive<Duration>) -> &[State] {
        let first = self.0.partition_point(|state| state.acknowledged < *period.start());
        let end = self.0.partition_point(|state| state.sent <= *period.end());
        &self.0[first.saturating_sub(1)..end]
    }

    /// Checks that a copy keeps its promise.
    pub(super) fn check(&self, copy: &Copy, tolerance: Tolerance) -> Result<(), Stop> {
        let states = self.within(&copy.period);
        let keys = states.iter().flat_map(|state| state.keys.keys()).chain(copy.keys.keys());
        let keys = Vec::from_iter(BTreeSet::from_iter(keys));
        let together = if copy.promise == Promise::EachKey { 1 } else { keys.len().max(1) };
        for keys in keys.chunks(together) {
            let differences = (0..states.len()).map(|first| {
                let of_key = |key: &&String| difference(copy, key, &states[first..], tolerance);
                Vec::from_iter(keys.iter().filter_map(of_key))
            });
            let fewest = differences.min_by_key(Vec::len).expect("a period has a state");
            if !fewest.is_empty() {
                let (what, period, fewest) = (copy.what, &copy.period, fewest.join("; "));
                let text = format!("{what} of {period:?} differs from the closest state: {fewest}");
                return Err(Stop::Violation(text));
            }
        }
        Ok(())
    }
}

/// Describes how a key differs from the first of some states.
fn difference(copy: &Copy, key: &str, states: &[State], tolerance: Tolerance) -> Option<String> {
    let (expected, found) = (states[0].keys.get(key), copy.keys.get(key));
    let with_leases = if copy.promise == Promise::OneState { &states[..1] } else { states };
    let lease = expected.and_then(|version| version.lease);
    let mut leases = with_leases.iter().filter_map(|state| state.leases.get(lease?));
    let is_right = match (expected, found) {
        (None, None) => true,
        (Some(_), None) => {
            let until = (copy.read + tolerance.early).saturating_sub(copy.paused);
            states[0]
                .leases
                .get(lease.unwrap_or(usize::MAX))
                .is_some_and(|lease| lease.may_end_by(until))
        }
        (Some(expected), Some(found)) if expected.value == found.value => match found.expiry {
            None => lease.is_none(),
            Some(_) if copy.promise == Promise::ValuesOnly => lease.is_some(),
            Some(expiry) => leases.any(|lease| is_expiry_of(lease, expiry, copy, tolerance)),
        },
        _ => false,
    };
    let lease = lease.map(|position| &states[0].leases[position]);
    (!is_right).then(|| format!("{key} is {found:?} instead of {expected:?} with {lease:?}"))
}

fn is_expiry_of(lease: &Lease, found: CopiedExpiry, copy: &Copy, tolerance: Tolerance) -> bool {
    let is_late = found.earliest > copy.read + lease.given.max(TTL_MIN) + tolerance.late;
    if lease.is_revoked {
        return !is_late;
    }
    let is_early = found.latest + tolerance.early < lease.started + lease.given + copy.paused;
    let has_ttl =
        found.ttl.is_some_and(|ttl| (lease.ttl..=lease.ttl + tolerance.late).contains(&ttl));
    // The length of a TTL that has run out is not kept.
    let may_have_ended =
        lease.may_end_by((copy.read + tolerance.early).saturating_sub(copy.paused));
    !is_early && !is_late && (has_ttl || may_have_ended)
}
