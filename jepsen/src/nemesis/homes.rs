//! The fault `move:home`, which moves a home to another region. A *home* is a namespace with a Raft group of its own,
//! whose voters are in one region.
//!
//! Promises: the fault is reported as `installed` (in force) once the group has gained a voter in the new region.
//! Ending the fault neither undoes the move nor waits for it, so later faults can hit the rest of the move.

use fastrand::Rng;
use tetrarch_boxed::boxed;

use super::membership::effect;
use super::{Fault, FaultEffect, keyword, map};
use crate::cluster::{Cluster, HomeMove};
use crate::history::Value;

/// The variant of `move`.
pub(super) const HOME: &str = "home";
/// Its name in plans.
pub const MOVE_HOME: &str = "move:home";

/// The fault that moves a home to another region.
#[derive(Debug, Default)]
pub(super) struct MoveHome {
    order: Option<HomeMove>,
}

#[boxed]
impl Fault for MoveHome {
    fn name(&self) -> &'static str {
        "move"
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        match cluster.move_home(rng).await {
            Ok(order) => FaultEffect::installed(value(self.order.insert(order), None)),
            Err(miss) => effect(Value::Nil, Err(miss)),
        }
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        let Some(order) = self.order.take() else {
            return FaultEffect::skipped(Value::Nil, "it was not there");
        };
        let then = if cluster.has_home_moved(&order).await { "complete" } else { "continues" };
        FaultEffect::installed(value(&order, Some(then)))
    }
}

fn value(order: &HomeMove, then: Option<&str>) -> Value {
    let group = i64::try_from(order.group).unwrap_or(i64::MAX);
    let fields = [("group", group.into()), ("home", keyword(&order.to))];
    map(fields.into_iter().chain(then.map(|then| ("then", keyword(then)))))
}
