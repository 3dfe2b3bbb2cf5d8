//! Notes the actors whose operations arrive with timestamps in the future, for the log and a metric.
//!
//! Such operations are applied like all others. A timestamp only ranks concurrent writes, and every
//! write that is made while an operation waits would be concurrent with it: a delay would cause more
//! losses, not fewer. Promises: an actor is forgotten when it is within bounds again, or silent.

use std::collections::BTreeMap;

use crate::limits::MAX_DRIFT_MS;
use crate::stream::limits::SKEW_KEPT;
use tetrarch_model::eventual::{Actor, Op};
use tetrarch_runtime::Instant;

/// The actors of one namespace whose clocks are ahead of this node's.
#[derive(Debug, Default)]
pub(super) struct ClockSkew {
    /// When the last operation of each has arrived.
    ahead: BTreeMap<Actor, Instant>,
}

impl ClockSkew {
    /// Notes an operation that has arrived.
    pub(super) fn record(&mut self, op: &Op, now: Instant, wall_ms: u64) {
        let (actor, ahead_ms) = (op.dot.actor, op.hlc.ms().saturating_sub(wall_ms));
        if ahead_ms <= MAX_DRIFT_MS {
            self.ahead.remove(&actor);
        } else if self.ahead.insert(actor, now).is_none() {
            tracing::warn!(
                %actor, ahead_ms,
                "writes arrive with future timestamps: the clock of their node was ahead, or this \
                 node's is behind"
            );
        }
    }

    /// Returns the number of actors whose clocks are ahead.
    pub(super) fn count(&mut self, now: Instant) -> usize {
        self.ahead.retain(|_, last| now.since(*last) < SKEW_KEPT);
        self.ahead.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::eventual::{Dot, Hlc, OpKind, Vector};

    fn op(stamp_ms: u64) -> Op {
        Op {
            dot: Dot { actor: Actor::default(), counter: 1 },
            hlc: Hlc::at_ms(stamp_ms),
            kind: OpKind::StabilityAck { vector: Vector::default(), members: 0 },
        }
    }

    #[test]
    fn actor_counts_until_it_is_within_bounds_or_silent() {
        let (mut skew, now) = (ClockSkew::default(), Instant(0));
        skew.record(&op(6_000), now, 1_000);
        assert_eq!(skew.count(now), 1);
        skew.record(&op(1_000 + MAX_DRIFT_MS), now, 1_000);
        assert_eq!(skew.count(now), 0);
        skew.record(&op(6_000), now, 1_000);
        assert_eq!(skew.count(now + SKEW_KEPT), 0);
    }
}
