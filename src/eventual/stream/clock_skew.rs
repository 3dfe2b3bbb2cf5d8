//! Delays operations of actors whose clocks seem to be ahead.
//!
//! A write with a future timestamp would win against every concurrent one. Such operations wait
//! until their time has come, or until an operator has had time to learn of them. They are never
//! dropped, since that would be divergence. Promises: an actor that is within bounds again starts
//! anew. Timestamps only rank writes: an operation that is applied too early wins against
//! concurrent writes, and each of those is recorded as lost.

use std::collections::BTreeMap;

use crate::limits::MAX_DRIFT_MS;
use crate::stream::limits::SKEW_PAUSE_MAX;
use tetrarch_model::eventual::{Actor, Op};
use tetrarch_runtime::Moment;

/// An actor whose clock is ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SkewedActor {
    /// Since when its operations wait.
    pub since: Moment,
    /// By how many milliseconds its newest operation is ahead.
    pub ahead_ms: u64,
    /// Whether its operations are applied nevertheless.
    pub passes: bool,
}

/// The actors of one namespace whose clocks are ahead.
#[derive(Debug, Default)]
pub(super) struct ClockSkew {
    ahead: BTreeMap<Actor, SkewedActor>,
}

impl ClockSkew {
    /// Returns whether an operation must wait.
    pub(super) fn must_wait(&mut self, op: &Op, now: Moment, wall_ms: u64) -> bool {
        let actor = op.dot.actor;
        let ahead_ms = (op.hlc.ms()).saturating_sub(wall_ms);
        if ahead_ms <= MAX_DRIFT_MS {
            self.ahead.remove(&actor);
            return false;
        }
        let skewed = self.ahead.entry(actor).or_insert_with(|| {
            tracing::warn!(%actor, ahead_ms, "delaying writes with future timestamps");
            SkewedActor { since: now, ahead_ms, passes: false }
        });
        skewed.ahead_ms = ahead_ms;
        if !skewed.passes && now.since(skewed.since) >= SKEW_PAUSE_MAX {
            tracing::warn!(%actor, ahead_ms, "no longer delaying writes with future timestamps");
            skewed.passes = true;
        }
        !skewed.passes
    }

    /// Returns the actors whose clocks are ahead.
    pub(super) const fn ahead(&self) -> &BTreeMap<Actor, SkewedActor> {
        &self.ahead
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tetrarch_model::eventual::{Dot, Hlc, OpKind, Vector};

    fn op(stamp_ms: u64) -> Op {
        let dot = Dot { actor: Actor::default(), counter: 1 };
        Op {
            dot,
            hlc: Hlc(stamp_ms << 16),
            kind: OpKind::StabilityAck { vector: Vector::default(), members: 0 },
        }
    }

    #[test]
    fn future_operation_waits_for_its_time() {
        let mut skew = ClockSkew::default();
        let now = Moment(0);
        assert!(!skew.must_wait(&op(1_000 + MAX_DRIFT_MS), now, 1_000));
        assert!(skew.must_wait(&op(6_000), now, 1_000));
        assert_eq!(skew.ahead().len(), 1);
        assert!(!skew.must_wait(&op(6_000), now, 5_500));
        assert!(skew.ahead().is_empty());
    }

    #[test]
    fn future_operation_passes_after_maximum_wait() {
        let mut skew = ClockSkew::default();
        let hour = op(3_600_000);
        assert!(skew.must_wait(&hour, Moment(0), 0));
        assert!(skew.must_wait(&hour, Moment(0) + (SKEW_PAUSE_MAX - Duration::from_nanos(1)), 0));
        assert!(!skew.must_wait(&hour, Moment(0) + SKEW_PAUSE_MAX, 0));
        assert!(!skew.must_wait(&op(1), Moment(0) + SKEW_PAUSE_MAX, 0));
        assert!(skew.must_wait(&hour, Moment(0) + SKEW_PAUSE_MAX, 0), "it starts anew");
    }
}
