//! `GET /v1/cluster/timeline`: the recent events of the cluster, and its load over time.
//!
//! Promises: the response names no namespace, so it is the same for all users.

use std::collections::BTreeSet;

use axum::extract::Request;
use axum::response::Response;

use super::admin::answer;
use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::parameters::query::RANGE;
use crate::request::parameters::sets;
use crate::request::parse::Query;
use tetrarch_admin::timeline::{Event, HomeStep, NamespaceChange, TimedEvent, Window};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::NodeState;
use tetrarch_wire::{ClusterEvent, LoadPoint, TimelineView};

/// Returns the recent events of the cluster, and its load over up to a day.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster/timeline", operation_id = "get_timeline", tag = "cluster",
    responses((status = 200, description = "The events and the load", body = TimelineView))))]
pub(crate) async fn timeline(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let range = Query::of(request.uri().query(), sets::TIMELINE.names())?.get(&RANGE)?;
    let _permit = state.permits.overview(&request_ctx.access)?;
    let timeline = state.admin.timeline(range.unwrap_or_default()).await?;
    let rounded = |rate: f64| (rate * 1e3).round() / 1e3;
    let load = timeline.load.iter().map(|(at_ms, rates)| LoadPoint {
        at_ms: *at_ms,
        reads_per_s: rounded(rates.reads),
        writes_per_s: rounded(rates.writes),
        failures_per_s: rounded(rates.failures),
        p99_seconds: rates.p99,
    });
    let Window { from_ms, to_ms, step_ms } = timeline.window;
    let shown = timeline.events.iter().filter(|(one, _)| match &one.event {
        Event::Namespace(name, _) | Event::Home { name, .. } => {
            request_ctx.access.knows_namespace(name)
        }
        Event::Access => request_ctx.access.allows_cluster(),
        _ => true,
    });
    let view = TimelineView {
        from_ms,
        to_ms,
        step_ms,
        missing_nodes: timeline.missing.iter().map(|node| node.0).collect(),
        load: load.collect(),
        events: shown.map(|(one, seen_by)| event(one, seen_by)).collect(),
    };
    Ok(answer(state, request_ctx, view))
}

fn event(timed: &TimedEvent, seen_by: &BTreeSet<NodeId>) -> ClusterEvent {
    let of_node =
        |kind, NodeId(id), what: &str| (kind, Some(id), None, format!("node {id} {what}"));
    let name = |group| match group {
        GroupId::SYSTEM => "the system group".to_owned(),
        GroupId(id) => format!("group {id}"),
    };
    let resharding = |kind, groups: u64, what: &str| {
        let plural = if groups == 1 { "" } else { "s" };
        (kind, None, None, format!("resharding to {groups} group{plural} {what}"))
    };
    let (kind, node, group, text) = match timed.event {
        Event::Started(node) => of_node("node_started", node, "started"),
        Event::Stopped(node) => of_node("node_stopped", node, "shut down"),
        Event::Unreachable(node) => of_node("node_unreachable", node, "is unreachable"),
        Event::Reachable(node) => of_node("node_reachable", node, "is reachable again"),
        Event::State(node, state) => of_node("membership_changed", node, &membership(state)),
        Event::Leader(group, Some(NodeId(id))) => {
            ("leader_elected", Some(id), Some(group.0), format!("node {id} leads {}", name(group)))
        }
        Event::Leader(group, None) => {
            ("leader_lost", None, Some(group.0), format!("{} has no leader", name(group)))
        }
        Event::Resharding(groups) => resharding("resharding_started", groups, "started"),
        Event::Resharded(groups) => resharding("resharding_finished", groups, "finished"),
        Event::Backup => ("backup_finished", None, None, "a backup is complete".to_owned()),
        Event::Access => {
            ("access_changed", None, None, "users, roles or tokens were changed".to_owned())
        }
        Event::Namespace(ref name, change) => {
            let (kind, what) = namespace_change(change);
            (kind, None, None, format!("namespace {name} {what}"))
        }
        Event::Home { ref name, ref zone, step } => {
            let (kind, what) = home_step(step);
            (kind, None, None, format!("namespace {name} {what} zone {zone}"))
        }
    };
    let previous = timed.previous.map(|NodeId(id)| format!(" (was node {id})"));
    ClusterEvent {
        at_ms: timed.at_ms,
        kind: kind.to_owned(),
        node,
        group,
        text: text + previous.as_deref().unwrap_or_default(),
        seen_by: seen_by.iter().map(|node| node.0).collect(),
    }
}

const fn namespace_change(change: NamespaceChange) -> (&'static str, &'static str) {
    match change {
        NamespaceChange::Created => ("namespace_created", "was created"),
        NamespaceChange::Changed => ("namespace_changed", "has new settings"),
        NamespaceChange::Deleted => ("namespace_deleted", "was deleted"),
        NamespaceChange::RestoreStarted => ("restore_started", "is being restored"),
        NamespaceChange::Restored => ("restore_finished", "was restored"),
        NamespaceChange::RestoreAborted => ("restore_aborted", "is no longer being restored"),
    }
}

const fn home_step(step: HomeStep) -> (&'static str, &'static str) {
    match step {
        HomeStep::Created => ("home_created", "has its home in"),
        HomeStep::MoveStarted => ("home_move_started", "is moving to"),
        HomeStep::MoveFinished => ("home_move_finished", "has moved to"),
    }
}

fn membership(state: NodeState) -> String {
    match state {
        NodeState::Joining => "is joining the cluster".to_owned(),
        NodeState::Active => "is an active member".to_owned(),
        NodeState::Replaced { by } => format!("is being replaced by node {}", by.0),
        NodeState::Leaving => "is leaving the cluster".to_owned(),
        NodeState::Removed => "was removed".to_owned(),
    }
}
