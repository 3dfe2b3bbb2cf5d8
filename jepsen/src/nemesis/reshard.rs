//! Splits and merges of the groups, alone or with a fault at a random step.
//!
//! Promises: `installed` means that a split or merge has begun, and that the kill or partition of the
//! variant is in force. The split or merge continues after the end of the fault.

use std::time::Duration;

use fastrand::Rng;
use tetrarch_boxed::boxed;
use tokio::time::sleep;

use super::membership::effect;
use super::partition::Partition;
use super::processes::Kill;
use super::{Fault, FaultEffect, keyword, map, targets};
use crate::cluster::Cluster;
use crate::history::Value;

/// The name in plans.
pub const RESHARD: &str = "reshard";
/// The variant in which one node is cut off from all others.
pub const RESHARD_ISOLATED: &str = "isolated";
/// What happens meanwhile.
pub(super) const VARIANTS: &[&str] = &["plain", "kill", "partition", RESHARD_ISOLATED];

/// About how long an operation with the data of a test takes, in milliseconds.
const OPERATION_MS: u64 = 300;
/// The pause between two orders of the variant `plain`.
const ORDER_PAUSE: Duration = Duration::from_secs(2);

/// The change of the number of groups.
pub(super) struct Reshard {
    fixed: Option<&'static str>,
    meanwhile: Option<Box<dyn Fault>>,
}

impl Reshard {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, meanwhile: None }
    }
}

#[boxed]
impl Fault for Reshard {
    fn name(&self) -> &'static str {
        RESHARD
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let variant = targets::variant(self.fixed, VARIANTS, rng);
        let groups = match cluster.reshard(rng).await {
            Ok(groups) => i64::try_from(groups).unwrap_or(i64::MAX),
            Err(miss) => return effect(Value::Nil, Err(miss)),
        };
        self.meanwhile = match variant {
            "kill" => Some(Box::new(Kill::new(rng.choice(["one", "one", "all"])))),
            "partition" => Some(Box::new(Partition::new(None))),
            RESHARD_ISOLATED => Some(Box::new(Partition::new(Some("one")))),
            _ => None,
        };
        let value = map([("groups", groups.into()), ("with", keyword(variant))]);
        let Some(fault) = &mut self.meanwhile else { return FaultEffect::installed(value) };
        sleep(Duration::from_millis(rng.u64(..OPERATION_MS))).await;
        FaultEffect { value, outcome: fault.begin(cluster, rng).await.outcome }
    }

    async fn keep(&mut self, cluster: &Cluster, rng: &mut Rng) {
        match &mut self.meanwhile {
            Some(fault) => fault.keep(cluster, rng).await,
            None => loop {
                sleep(ORDER_PAUSE).await;
                drop(cluster.reshard(rng).await);
            },
        }
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        match self.meanwhile.take() {
            Some(mut fault) => fault.end(cluster).await,
            None => FaultEffect::installed(Value::Nil),
        }
    }
}
