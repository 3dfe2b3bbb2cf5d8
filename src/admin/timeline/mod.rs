//! The timeline of the cluster: its recent events, and its load during the last day.
//!
//! ```text
//!   each node:   Observer ---> Records <---> SideStore
//!                                 |
//!   viewer ---> any node ---> TIMELINE of all nodes ---> Timeline
//! ```
//!
//! Promises: nodes exchange nothing while nobody asks, and requests of clients do no work for it. All viewers of a
//! range share one computation. A node that does not respond is named, since its part is missing.

pub mod limits;
mod observer;
mod recorder;
mod records;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;

use crate::Admin;
use crate::limits::STATUS_TIMEOUT;
use crate::overview::pause_after;
use crate::rpc_server::TIMELINE;
use limits::{
    COARSE_STEP_MS, EVENTS_MAX, FINE_STEP_MS, OBSERVE_EVERY, SAME_EVENT_WITHIN_MS,
    STEP_SHOWN_AFTER_MS,
};
use records::{Load, Records};
use tetrarch_model::NodeId;
use tetrarch_runtime::{CollectBTree, Instant, boxed};
use tetrarch_service::limits::REQUEST_TIMEOUT_MAX;
use tetrarch_service::request_counts::bucket_ends;
use tetrarch_service::{ServiceError, no_catalog};

pub use recorder::Recorder;
pub(crate) use records::NodeTimeline;
pub use records::{Event, HomeStep, NamespaceChange, TimedEvent, Window};

/// How far a graph goes back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimeRange {
    /// Five minutes.
    #[default]
    FiveMinutes,
    /// An hour.
    Hour,
    /// Six hours.
    SixHours,
    /// A day.
    Day,
}

impl TimeRange {
    const fn window(self, now_ms: u64) -> Window {
        let (steps, step_ms) = match self {
            Self::FiveMinutes => (60, FINE_STEP_MS),
            Self::Hour => (360, 2 * FINE_STEP_MS),
            Self::SixHours => (360, COARSE_STEP_MS),
            Self::Day => (360, 4 * COARSE_STEP_MS),
        };
        let to_ms = now_ms.saturating_sub(STEP_SHOWN_AFTER_MS).next_multiple_of(step_ms);
        Window { from_ms: to_ms.saturating_sub(steps * step_ms), to_ms, step_ms }
    }
}

/// The events and the load of all nodes that have responded.
#[derive(Debug)]
pub struct Timeline {
    /// The steps of the load.
    pub window: Window,
    /// The load by the start of the step, without the steps in which no node has recorded any.
    pub load: BTreeMap<u64, Rates>,
    /// The events, the newest first, each with the nodes that have observed it.
    pub events: Vec<(TimedEvent, BTreeSet<NodeId>)>,
    /// The members whose records are missing.
    pub missing: Vec<NodeId>,
}

/// The requests of clients during a step.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rates {
    /// Reads per second.
    pub reads: f64,
    /// Writes per second.
    pub writes: f64,
    /// Failed requests per second.
    pub failures: f64,
    /// The upper end of the bucket with the 99th percentile of the latency, in seconds.
    pub p99: Option<f64>,
}

/// The records of this node, and the merged timelines with the moments until which they are served.
#[derive(Debug, Default)]
pub(crate) struct TimelineState {
    records: Mutex<Records>,
    merged: tokio::sync::Mutex<BTreeMap<TimeRange, (Instant, Arc<Timeline>)>>,
}

impl TimelineState {
    pub(crate) fn report(&self, window: Window) -> NodeTimeline {
        self.records.lock().report(window)
    }
}

impl Admin {
    /// Returns the timeline of the cluster. It needs no quorum.
    ///
    /// # Errors
    ///
    /// `Unavailable` without a catalog: the node knows neither the members nor who may read its records.
    #[boxed]
    pub async fn timeline(&self, range: TimeRange) -> Result<Arc<Timeline>, ServiceError> {
        let catalog = self.service.catalog().ok_or_else(no_catalog)?;
        let (node, clock) = (&self.coordinator, Arc::clone(&self.service.env().clock));
        let asked_at = clock.now();
        let mut merged = self.state.timeline.merged.lock().await;
        if let Some((_, known)) = merged.get(&range).filter(|(until, _)| asked_at < *until) {
            return Ok(Arc::clone(known));
        }
        let window = range.window(clock.wall_ms());
        let ask = |other| async move {
            let call = TIMELINE.call_at_any_distance(
                &node.leaders.detours,
                other,
                &window,
                STATUS_TIMEOUT,
            );
            (other, call.await.ok())
        };
        let others: Vec<NodeId> =
            catalog.present_nodes().map(|(id, _)| id).filter(|id| *id != node.node).collect();
        let mut reports = join_all(others.into_iter().map(ask)).await;
        reports.push((node.node, Some(self.state.timeline.report(window))));
        let compute = move || {
            let began = clock.now();
            let timeline = Arc::new(merge(window, &reports));
            let pause = OBSERVE_EVERY.max(pause_after(clock.now().since(began)));
            (began + pause, timeline)
        };
        let (until, timeline) = node.env.tasks.blocking(compute).await;
        merged.insert(range, (until, Arc::clone(&timeline)));
        Ok(timeline)
    }
}

fn merge(window: Window, reports: &[(NodeId, Option<NodeTimeline>)]) -> Timeline {
    let (mut events, mut missing) = (Vec::new(), Vec::new());
    let mut steps = BTreeMap::<u64, Vec<&Load>>::new();
    for (node, report) in reports {
        let Some(report) = report else {
            missing.push(*node);
            continue;
        };
        events.extend(report.events.iter().map(|event| (event.clone(), *node)));
        report.load.iter().for_each(|(at_ms, load)| steps.entry(*at_ms).or_default().push(load));
    }
    let load = steps.into_iter().map(|(at_ms, nodes)| (at_ms, rates(&nodes))).collect_btree();
    Timeline { window, load, events: merge_events(events), missing }
}

fn rates(nodes: &[&Load]) -> Rates {
    let rate = |count: fn(&Load) -> u64| {
        nodes.iter().map(|it| count(it) as f64 * 1e3 / it.measured_ms.max(1) as f64).sum()
    };
    let mut sum = Load::default();
    nodes.iter().for_each(|load| sum.add(load));
    let (all, mut seen) = (sum.reads + sum.writes, 0);
    let bucket = sum.buckets.iter().position(|count| {
        seen += count;
        seen > 0 && seen >= all - all / 100
    });
    Rates {
        reads: rate(|load| load.reads),
        writes: rate(|load| load.writes),
        failures: rate(|load| load.failures),
        p99: bucket.map(|at| bucket_ends().nth(at).unwrap_or(REQUEST_TIMEOUT_MAX.as_secs_f64())),
    }
}

/// Makes one event of what several nodes have observed.
fn merge_events(mut observed: Vec<(TimedEvent, NodeId)>) -> Vec<(TimedEvent, BTreeSet<NodeId>)> {
    observed.sort_by_key(|(one, _)| one.at_ms);
    let mut merged: Vec<(TimedEvent, BTreeSet<NodeId>)> = Vec::new();
    for (one, node) in observed {
        let recent = merged.iter_mut().rev().take(2 * EVENTS_MAX);
        let same = recent
            .take_while(|(first, _)| one.at_ms - first.at_ms <= SAME_EVENT_WITHIN_MS)
            // The order in which this node saw the changes of a group or a connection is kept.
            .take_while(|(it, nodes)| !(one.event.supersedes(&it.event) && nodes.contains(&node)))
            .find(|(first, _)| first.event == one.event);
        match same {
            Some((first, nodes)) if !nodes.contains(&node) => {
                first.previous = first.previous.or(one.previous);
                nodes.insert(node);
            }
            _ => merged.push((one, [node].into())),
        }
    }
    let mut counts = BTreeMap::new();
    merged.reverse();
    merged.retain(|(one, _)| {
        let count = counts.entry(one.event.class()).or_insert(0);
        *count += 1;
        *count <= EVENTS_MAX
    });
    merged
}
