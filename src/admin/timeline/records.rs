//! The events and the samples of the load that one node keeps, and their stored form. Pure.
//!
//! Promises: records are numbered as they are made, and only their number decides which ones are dropped. So a jump
//! of the wall clock deletes nothing. Rates come from the monotonic clock.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use tetrarch_model::{GroupId, NodeId, codec};
use tetrarch_placement::NodeState;
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::engine::SideRows;

use super::limits::{
    COARSE_SAMPLES_MAX, COARSE_STEP_MS, EVENTS_MAX, FINE_SAMPLES_MAX, FINE_STEP_MS,
};

/// Something that a node has observed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// The node has started.
    Started(NodeId),
    /// The node has shut down.
    Stopped(NodeId),
    /// The connection to the node was lost.
    Unreachable(NodeId),
    /// That connection is back.
    Reachable(NodeId),
    /// The node has a new state in the cluster.
    State(NodeId, NodeState),
    /// The group has this leader now, or none.
    Leader(GroupId, Option<NodeId>),
    /// A resharding to this number of groups has begun.
    Resharding(u64),
    /// A resharding has ended with this number of groups.
    Resharded(u64),
    /// A backup is complete.
    Backup,
    /// The namespace with this name has changed. Only users who know it may see that.
    Namespace(String, NamespaceChange),
    /// Users, roles or tokens have changed.
    Access,
    /// The home of a namespace has changed. Only users who know the namespace may see that.
    Home {
        /// The name of the namespace.
        name: String,
        /// The zone of the home from now on.
        zone: String,
        /// What has happened.
        step: HomeStep,
    },
}

/// What has happened to a home.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HomeStep {
    /// It has got its group.
    Created,
    /// It was given another zone.
    MoveStarted,
    /// Its last voter has arrived in its zone.
    MoveFinished,
}

/// What has happened to a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NamespaceChange {
    /// It was created.
    Created,
    /// It has other settings, or another mode.
    Changed,
    /// It was deleted.
    Deleted,
    /// Its restore has begun.
    RestoreStarted,
    /// Its restore is complete.
    Restored,
    /// Its restore was given up.
    RestoreAborted,
}

/// The events that share a limit, so that frequent ones displace no others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EventClass {
    Members,
    Leaders,
    Administration,
}

impl Event {
    pub(super) const fn class(&self) -> EventClass {
        match self {
            Self::Leader(..) => EventClass::Leaders,
            Self::Backup | Self::Namespace(..) | Self::Access | Self::Home { .. } => {
                EventClass::Administration
            }
            _ => EventClass::Members,
        }
    }

    /// Returns whether both are about the leader of one group, or about the connection to one node.
    pub(super) fn supersedes(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Leader(group, _), Self::Leader(other, _)) => group == other,
            (Self::Reachable(node), Self::Unreachable(other))
            | (Self::Unreachable(node), Self::Reachable(other)) => node == other,
            _ => false,
        }
    }
}

/// An event with its time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimedEvent {
    /// The wall clock of the observer, in milliseconds since 1970.
    pub at_ms: u64,
    /// What has happened.
    pub event: Event,
    /// For a change of the leader: the one before, if the observer knew it.
    pub previous: Option<NodeId>,
}

/// The requests of clients at one node during some time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(super) measured_ms: u64,
    pub(super) reads: u64,
    pub(super) writes: u64,
    pub(super) failures: u64,
    /// The requests in each bucket of latency; empty if there were none.
    pub(super) buckets: Vec<u64>,
}

impl Load {
    pub(super) fn add(&mut self, other: &Self) {
        self.measured_ms += other.measured_ms;
        self.reads += other.reads;
        self.writes += other.writes;
        self.failures += other.failures;
        self.buckets.resize(self.buckets.len().max(other.buckets.len()), 0);
        self.buckets.iter_mut().zip(&other.buckets).for_each(|(sum, count)| *sum += count);
    }
}

/// The steps of a graph, in milliseconds of the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    /// The start of the first step.
    pub from_ms: u64,
    /// The end of the last step.
    pub to_ms: u64,
    /// The length of a step.
    pub step_ms: u64,
}

/// What a node contributes to the timeline of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeTimeline {
    /// All its events.
    pub(super) events: Vec<TimedEvent>,
    /// Its load, by the start of the step.
    pub(super) load: BTreeMap<u64, Load>,
}

/// The newest `MAX` records by their numbers. The keys of their rows begin with `TAG`.
#[derive(Debug, PartialEq, Eq)]
struct Series<T, const TAG: u8, const MAX: usize>(BTreeMap<u64, T>);

impl<T, const TAG: u8, const MAX: usize> Default for Series<T, TAG, MAX> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Serialize + DeserializeOwned, const TAG: u8, const MAX: usize> Series<T, TAG, MAX> {
    fn push(&mut self, record: T) {
        let number = self.0.last_key_value().map_or(0, |(last, _)| last.saturating_add(1));
        self.0.insert(number, record);
        if self.0.len() > MAX {
            self.0.pop_first();
        }
    }

    /// Skips the rows that it cannot decode, such as those of a later release.
    fn from_rows(rows: &SideRows) -> Self {
        let records = rows.iter().rev().filter_map(|(key, value)| {
            let number = u64::from_be_bytes(key.strip_prefix(&[TAG])?.try_into().ok()?);
            Some((number, codec::decode("timeline record", value).ok()?.0))
        });
        Self(records.take(MAX).collect_btree())
    }

    fn write(&self, rows: &mut SideRows) {
        for (number, record) in &self.0 {
            let key = [&[TAG][..], &number.to_be_bytes()].concat();
            rows.insert(key.into(), codec::encode(record, &[]));
        }
    }
}

impl<const TAG: u8, const MAX: usize> Series<(u64, Load), TAG, MAX> {
    fn add(&mut self, start_ms: u64, load: &Load) {
        match self.0.values_mut().next_back() {
            Some((last_ms, sum)) if *last_ms == start_ms => sum.add(load),
            _ => self.push((start_ms, load.clone())),
        }
    }
}

/// All records of a node.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Records {
    events: Series<TimedEvent, b'e', EVENTS_MAX>,
    leaders: Series<TimedEvent, b'l', EVENTS_MAX>,
    administration: Series<TimedEvent, b'a', EVENTS_MAX>,
    fine: Series<(u64, Load), b'f', FINE_SAMPLES_MAX>,
    coarse: Series<(u64, Load), b'c', COARSE_SAMPLES_MAX>,
}

impl Records {
    pub(super) fn from_rows(rows: &SideRows) -> Self {
        Self {
            events: Series::from_rows(rows),
            leaders: Series::from_rows(rows),
            administration: Series::from_rows(rows),
            fine: Series::from_rows(rows),
            coarse: Series::from_rows(rows),
        }
    }

    pub(super) fn to_rows(&self) -> SideRows {
        let mut rows = SideRows::new();
        self.events.write(&mut rows);
        self.leaders.write(&mut rows);
        self.administration.write(&mut rows);
        self.fine.write(&mut rows);
        self.coarse.write(&mut rows);
        rows
    }

    pub(super) fn add_event(&mut self, event: TimedEvent) {
        match event.event.class() {
            EventClass::Members => self.events.push(event),
            EventClass::Leaders => self.leaders.push(event),
            EventClass::Administration => self.administration.push(event),
        }
    }

    pub(super) fn add_load(&mut self, at_ms: u64, load: &Load) {
        self.fine.add(at_ms - at_ms % FINE_STEP_MS, load);
        self.coarse.add(at_ms - at_ms % COARSE_STEP_MS, load);
    }

    pub(super) fn report(&self, window: Window) -> NodeTimeline {
        let samples = if window.step_ms < COARSE_STEP_MS { &self.fine.0 } else { &self.coarse.0 };
        let mut load = BTreeMap::<u64, Load>::new();
        for (at_ms, sample) in samples.values() {
            if (window.from_ms..window.to_ms).contains(at_ms) {
                load.entry(at_ms - at_ms % window.step_ms.max(1)).or_default().add(sample);
            }
        }
        let events = self
            .events
            .0
            .values()
            .chain(self.leaders.0.values())
            .chain(self.administration.0.values())
            .cloned()
            .collect();
        NodeTimeline { events, load }
    }
}
