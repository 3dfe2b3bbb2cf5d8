//! Shows other parts of the program, at any node, what the driver of replica changes knows.
//!
//! The driver runs at the leader of the system group. Promises: a node that does not lead it rejects
//! the request, so the answer is never older than a change of leader.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::finalization::PendingUpgrade;
use crate::limits::NODE_REPORT_MAX;
use crate::raft::groups::Groups;
use crate::rpc_channels::PLACEMENT_VIEW;
use tetrarch_model::{GroupId, codec};
use tetrarch_peer::{Encoding, Rejected};
use tetrarch_placement::ClusterFacts;
use tetrarch_runtime::boxed;

/// What the driver knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementReport {
    /// The facts from which it plans.
    pub facts: ClusterFacts,
    /// The upgrade that is not finalized, if there is one.
    pub upgrade: Option<PendingUpgrade>,
    /// What each running change does at the moment.
    pub steps: BTreeMap<GroupId, String>,
    /// The average duration of the last changes, in milliseconds; 0 if there was none.
    pub change_ms: u64,
}

impl PlacementReport {
    /// The fields, and then the sizes of the histories if there are any.
    pub(crate) const ENCODING: Encoding<Self> = Encoding::new(
        |report| match report.facts.history_bytes.is_empty() {
            true => codec::encode(report, &[]),
            false => codec::encode(report, &[&codec::encode(&report.facts.history_bytes, &[])]),
        },
        |bytes| {
            let (mut report, rest): (Self, _) = codec::decode("placement report", bytes)?;
            if !rest.is_empty() {
                report.facts.history_bytes = codec::decode("placement report", &rest)?.0;
            }
            Ok(report)
        },
    );
}

/// The last report of the driver on this node.
#[derive(Debug, Default)]
pub struct PlacementView {
    report: Mutex<Option<PlacementReport>>,
}

impl PlacementView {
    /// Returns the facts of the last report.
    pub(crate) fn facts(&self) -> ClusterFacts {
        self.report.lock().as_ref().map(|report| report.facts.clone()).unwrap_or_default()
    }

    /// Replaces the report; `None` when this node no longer leads the system group.
    pub(super) fn publish(&self, report: Option<PlacementReport>) {
        *self.report.lock() = report;
    }
}

/// Answers a request to the driver.
///
/// # Errors
///
/// When the driver does not run here.
pub fn answer(groups: &Groups) -> Result<PlacementReport, Rejected> {
    let report = groups.placement_view().report.lock().clone();
    report.ok_or_else(|| Rejected::new("this node does not lead the system group"))
}

/// Asks the driver, wherever it runs; `None` if it does not answer.
#[boxed]
pub async fn ask(groups: &Groups) -> Option<PlacementReport> {
    let leader = groups.leader(GroupId::SYSTEM)?;
    if leader == groups.node() {
        return answer(groups).ok();
    }
    PLACEMENT_VIEW.call_at_any_distance(groups.detours(), leader, &(), NODE_REPORT_MAX).await.ok()
}
