//! Where replicas lie and move: the state, the explanation of one group, and what operators change.
//!
//! Promises: as [`nodes`](super::nodes). Relies on the driver at the leader of the system group for facts.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::resharding::ReshardingInfo;
use super::upgrade::UpgradeInfo;
use super::waits::ChangeWait;
use crate::Admin;
use crate::limits::START_UNOBSERVED_MAX;
use tetrarch_consensus::PlacementReport;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::limits::CHANGES_MAX;
use tetrarch_placement::planner::estimate::{WorkLeft, work_left};
use tetrarch_placement::planner::explain::{Explanation, describe_change, explain_with_leader};
use tetrarch_placement::waits::{reported_waits, waits};
use tetrarch_placement::{
    Catalog, CatalogCommand, ClusterFacts, PlacementCommand, PlacementSettings, RejectionCode,
    ReplicaChange,
};
use tetrarch_runtime::boxed;
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::request::Context;
use tetrarch_service::{CatalogChange, no_catalog};

/// The moves of replicas, as the driver sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementInfo {
    /// The changes that are planned, and what each does at the moment.
    pub changes: Vec<(GroupId, ReplicaChange, String)>,
    /// What is left to move until the cluster is at rest.
    pub left: WorkLeft,
    /// About how long this takes; `None` if no replica was moved lately, or a change waits.
    pub time_left: Option<Duration>,
    /// Why replicas cannot move, or a node cannot leave.
    pub waits_for: Option<String>,
    /// What the unfinished changes wait for.
    pub waits: Vec<ChangeWait>,
    /// How long it took to compute what is left: in a large cluster this takes many plans.
    pub planning: Duration,
    /// The number of groups, and how it changes.
    pub resharding: ReshardingInfo,
}

impl PlacementInfo {
    /// Returns the same without the details of the waits, which name namespaces; `None` if they have no details.
    pub fn without_namespace_names(&self) -> Option<Self> {
        let mut hidden = self.clone();
        for wait in &mut hidden.waits {
            let cause = wait.cause.to_string();
            let steps = hidden.changes.iter_mut().map(|(_, _, step)| step);
            for text in steps.chain(&mut hidden.waits_for) {
                *text = text.replace(&wait.text, &cause);
            }
            wait.text = cause;
        }
        (hidden != *self).then_some(hidden)
    }
}

/// The settings of the cluster that decide about replicas and leaders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    /// The number of replicas of each group, if there are enough nodes.
    pub replicas: u64,
    /// The others.
    pub placement: PlacementSettings,
}

/// Changes of these settings. Settings that are `None` stay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsChange {
    /// The number of replicas of each group.
    pub replicas: Option<u64>,
    /// How long a node may be silent before it is replaced; `Some(None)` for ever.
    pub replace_after: Option<Option<Duration>>,
    /// The zone in which groups should be led; `Some(None)` for any.
    pub leader_zone: Option<Option<String>>,
    /// The bytes of replicas that each node sends in a second; `Some(None)` for no limit.
    pub copy_bytes_per_s: Option<Option<u64>>,
}

impl Admin {
    /// Begins to remove a node. Its replicas move to other nodes, and [`Admin::cluster`] shows how many
    /// are left. Repeating it is harmless.
    ///
    /// # Errors
    ///
    /// `Refused` when too few answering nodes would be left.
    #[boxed]
    pub async fn remove_node(
        &self,
        node: NodeId,
        context: Context,
    ) -> Result<CatalogChange, ServiceError> {
        self.change_placement(PlacementCommand::RemoveNode { node }, &context).await
    }

    /// Moves one replica of a group to another node. Repeating it is harmless while it moves.
    ///
    /// # Errors
    ///
    /// `Refused` when the group cannot change so now.
    #[boxed]
    pub async fn move_replica(
        &self,
        group: GroupId,
        from: NodeId,
        to: NodeId,
        context: Context,
    ) -> Result<CatalogChange, ServiceError> {
        let change = ReplicaChange::new(Some(to), Some(from));
        self.change_placement(PlacementCommand::PlanChange { group, change }, &context).await
    }

    /// Keeps leadership off a node, or undoes that. Repeating it is harmless.
    ///
    /// # Errors
    ///
    /// `Refused` when the cluster has no such node.
    #[boxed]
    pub async fn set_drained(
        &self,
        node: NodeId,
        is_drained: bool,
        context: Context,
    ) -> Result<CatalogChange, ServiceError> {
        let command = CatalogCommand::Placement(PlacementCommand::SetDrained { node, is_drained });
        self.service.change(&command, &context).await
    }

    /// Changes the settings that decide about replicas and leaders.
    ///
    /// # Errors
    ///
    /// `Refused` when a value is invalid.
    #[boxed]
    pub async fn change_settings(
        &self,
        change: SettingsChange,
        context: Context,
    ) -> Result<CatalogChange, ServiceError> {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let command = PlacementCommand::Configure {
            replicas: change.replicas,
            replace_after_ms: change.replace_after.map(|after| after.map(ms)),
            leader_zone: change.leader_zone,
            copy_bytes_per_s: change.copy_bytes_per_s,
        };
        self.change_placement(command, &context).await
    }

    pub(super) async fn change_placement(
        &self,
        command: PlacementCommand,
        context: &Context,
    ) -> Result<CatalogChange, ServiceError> {
        let is_checked = !matches!(command, PlacementCommand::Configure { replicas: None, .. });
        let command = CatalogCommand::Placement(command);
        if is_checked {
            self.check_can_end(&command, context).await?;
        }
        self.service.change(&command, context).await
    }

    /// Returns the settings that decide about replicas and leaders, with every change that was
    /// acknowledged before.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the system group does not respond in time.
    #[boxed]
    pub async fn settings(&self, context: &Context) -> Result<ClusterSettings, ServiceError> {
        let catalog = &self.service.newest_routes(context).await?.catalog;
        let placement = catalog.placement.as_ref().map(|placement| placement.settings.clone());
        Ok(ClusterSettings { replicas: catalog.replicas, placement: placement.unwrap_or_default() })
    }

    /// Explains why a group lies and is led where it is.
    ///
    /// # Errors
    ///
    /// When there is no such group, or no catalog is known.
    #[boxed]
    pub async fn explain(
        &self,
        group: GroupId,
    ) -> Result<(Explanation, Option<NodeId>), ServiceError> {
        let catalog = self.service.catalog().ok_or_else(no_catalog)?;
        if catalog.retired(group).is_some() {
            let reason = format!(
                "group {group} was replaced in a split or merge, and only keeps history; the \
                 cluster's status says when its replicas move or wait"
            );
            return Err(ErrorKind::Refused { code: RejectionCode::UnknownGroup, reason }.into());
        }
        let view = self.nodes_and_groups().await;
        let leader = view.groups.iter().find(|info| info.id == group).and_then(|info| info.leader);
        let report = self.coordinator.groups.placement().await;
        let facts = report.unwrap_or_default().facts;
        let tasks = &self.coordinator.env.tasks;
        let explained =
            tasks.blocking(move || explain_with_leader(&catalog, &facts, group, leader)).await;
        let Some(explained) = explained else {
            let reason =
                format!("there is no group {group}; the cluster's status lists all groups");
            return Err(ErrorKind::Refused { code: RejectionCode::UnknownGroup, reason }.into());
        };
        Ok((explained, leader))
    }

    /// Returns what moves, and the upgrade that is not finalized.
    pub(super) async fn placement(&self) -> (Option<PlacementInfo>, Option<UpgradeInfo>) {
        let Some(catalog) = self.service.catalog() else { return (None, None) };
        let report = self.coordinator.groups.placement().await;
        let upgrade = self.upgrade(&catalog, report.as_ref()).await;
        let info = match report {
            Some(report) => Some(moves(self, catalog, report).await),
            None => None,
        };
        (info, upgrade)
    }

    /// Removes the silence of the nodes that have just started from the driver's facts, which are some seconds
    /// old. Any other silence stays although the node answers here: the driver may be unable to reach it.
    async fn without_started_nodes(&self, mut facts: ClusterFacts) -> ClusterFacts {
        let (here, transport) = (self.coordinator.node, &self.coordinator.transport);
        let ask = |node| async move {
            if node == here {
                return Some((node, self.report()));
            }
            let may_answer = transport.is_connected(node) && transport.suspicion(node).is_none();
            if may_answer { self.fetch_report(node).await } else { None }
        };
        let silent: Vec<NodeId> =
            facts.nodes.keys().copied().filter(|node| facts.silent_ms(*node) > 0).collect();
        for (node, report) in join_all(silent.into_iter().map(ask)).await.into_iter().flatten() {
            if Duration::from_millis(report.uptime_ms) < START_UNOBSERVED_MAX {
                // No change waits for a node without facts.
                facts.nodes.remove(&node);
            }
        }
        facts
    }
}

/// Returns what moves, and how much is left.
async fn moves(admin: &Admin, catalog: Arc<Catalog>, report: PlacementReport) -> PlacementInfo {
    let planned_from = Arc::clone(&catalog);
    let facts = admin.without_started_nodes(report.facts).await;
    let tasks = &admin.coordinator.env.tasks;
    let clock = Arc::clone(&admin.coordinator.env.clock);
    let plan = move || {
        let began = clock.now();
        let (left, causes) = (work_left(&planned_from, &facts), waits(&planned_from, &facts));
        (left, causes, facts, clock.now().since(began))
    };
    let (left, mut causes, facts, planning) = tasks.blocking(plan).await;
    causes.extend(reported_waits(&catalog, &report.steps));
    let waits = admin.describe_waits(&catalog, &facts, causes).await;
    let texts: Vec<&str> = waits.iter().map(|wait| wait.text.as_str()).collect();
    let waits_for = (!texts.is_empty()).then(|| texts.join("; "));
    let planned = catalog.placement.iter().flat_map(|placement| &placement.changes);
    let changes = planned.map(|(group, change)| {
        let step = report.steps.get(group).map_or("it begins", String::as_str);
        let step = waits.iter().find(|wait| wait.holds_up(*group)).map_or(step, |wait| &wait.text);
        (*group, *change, format!("{}: {step}", describe_change(*change)))
    });
    let rounds = left.changes.div_ceil(CHANGES_MAX as u64);
    let time = Duration::from_millis(report.change_ms.saturating_mul(rounds));
    let changes = changes.collect();
    PlacementInfo {
        changes,
        left,
        time_left: (left.changes > 0 && report.change_ms > 0 && waits_for.is_none())
            .then_some(time),
        waits_for,
        waits,
        planning,
        resharding: admin.resharding_in(&catalog).await,
    }
}
