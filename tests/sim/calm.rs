//! Knows which nodes and links the faults disturb, so that a check can demand progress of all others.
//!
//! Some nodes are *calm* while each runs with an intact disk, and no fault affects one of them or a link between them.
//! Faults elsewhere do not count.
//!
//! Promises: no disturbance is missed, however short it is. Recording one draws no random number.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::sleep;

use super::plan::{FaultKind, Mix};
use super::world::World;

/// How long calm nodes may fail in a run with regions, also after all of them have restarted.
const RECOVERY_MAX: Duration = Duration::from_secs(5);

/// The same in other runs, whose nodes may still act on a full disk or a slow link that has recovered.
const RECOVERY_MAX_AFTER_ANY_FAULT: Duration = Duration::from_secs(7);

/// The pause before an attempt is repeated.
const RETRY: Duration = Duration::from_millis(200);

/// A sender and a receiver. A node itself is the link from it to it.
pub type Link = (u64, u64);

/// What the faults have disturbed.
#[derive(Debug, Default)]
pub struct Disturbances {
    /// The number of faults that are in force.
    lasting: BTreeMap<Link, usize>,
    /// When the last one began or ended.
    changed: BTreeMap<Link, Duration>,
}

impl Disturbances {
    /// Returns whether a fault affects a link now.
    pub fn affects(&self, link: Link) -> bool {
        self.lasting.get(&link).is_some_and(|count| *count > 0)
    }

    /// Returns when a fault last began or ended anywhere.
    pub fn last_change(&self) -> Option<Duration> {
        self.changed.values().max().copied()
    }
}

/// A disturbance, which ends when this is dropped.
#[must_use]
pub struct Disturbance<'a> {
    world: &'a World,
    links: Vec<Link>,
}

impl<'a> Disturbance<'a> {
    /// Begins a disturbance of some links.
    pub fn of_links(world: &'a World, links: Vec<Link>) -> Self {
        let disturbances = &mut world.activity.lock().disturbances;
        for link in &links {
            *disturbances.lasting.entry(*link).or_default() += 1;
            disturbances.changed.insert(*link, world.trace.now());
        }
        Self { world, links }
    }

    /// Begins a disturbance of some nodes.
    pub fn of_nodes(world: &'a World, nodes: impl IntoIterator<Item = u64>) -> Self {
        Self::of_links(world, nodes.into_iter().map(|node| (node, node)).collect())
    }

    /// Begins the disturbance that a fault causes.
    pub fn of_fault(world: &'a World, fault: &FaultKind) -> Self {
        match fault {
            FaultKind::Slow(from, to, _) => Self::of_links(world, vec![(*from, *to)]),
            FaultKind::Gray(_, target)
            | FaultKind::Crash(target, _)
            | FaultKind::Restart(target)
            | FaultKind::Death(target)
            | FaultKind::SlowSync(target, _)
            | FaultKind::FailSync(target)
            | FaultKind::FullDisk(target, _)
            | FaultKind::SmallDisk(target, _) => Self::of_nodes(world, world.resolve(*target)),
            FaultKind::Loss(_)
            | FaultKind::CrashAll(_)
            | FaultKind::OldCopy { .. }
            | FaultKind::TruncatedFile { .. }
            | FaultKind::MissingFile { .. } => Self::of_nodes(world, world.plan.ids()),
            // Each cut of a link records itself. Wrong clocks and the commands of an operator excuse nothing.
            _ => Self::of_links(world, Vec::new()),
        }
    }
}

impl Drop for Disturbance<'_> {
    fn drop(&mut self) {
        let disturbances = &mut self.world.activity.lock().disturbances;
        for link in &self.links {
            *disturbances.lasting.entry(*link).or_default() -= 1;
            disturbances.changed.insert(*link, self.world.trace.now());
        }
    }
}

/// Returns the numbers of the runs of these nodes, if they have been calm since a time.
fn calm_runs(world: &World, nodes: &BTreeSet<u64>, since: Duration) -> Option<Vec<u64>> {
    let mut runs = Vec::new();
    for node in nodes {
        let run = world.node_run(*node)?;
        if run.up().is_none() || world.lost_disk.lock().is_of(*node) {
            return None;
        }
        let disturbances = &world.activity.lock().disturbances;
        let is_disturbed = |link: Link| {
            disturbances.affects(link) || disturbances.changed.get(&link) > Some(&since)
        };
        if nodes.iter().any(|other| is_disturbed((*node, *other))) {
            return None;
        }
        runs.push(run.number);
    }
    Some(runs)
}

/// Returns whether these nodes are calm now.
pub fn are_calm(world: &World, nodes: &BTreeSet<u64>) -> bool {
    calm_runs(world, nodes, world.trace.now()).is_some()
}

/// Repeats an attempt for as long as some nodes are calm. Returns its result; `None` if they are disturbed first.
///
/// # Errors
///
/// The last failure, if the nodes have been calm for longer than they may take to recover.
pub async fn demand<T>(
    world: &World,
    nodes: &BTreeSet<u64>,
    attempt: impl AsyncFn() -> Result<T, String>,
) -> Result<Option<T>, String> {
    let began = world.trace.now();
    let Some(runs) = calm_runs(world, nodes, began) else { return Ok(None) };
    let is_regional = world.plan.mix == Mix::Regions;
    let bound = if is_regional { RECOVERY_MAX } else { RECOVERY_MAX_AFTER_ANY_FAULT };
    loop {
        let sent = world.trace.now();
        let why = match attempt().await {
            Ok(result) => return Ok(Some(result)),
            Err(why) => why,
        };
        world.trace.log(&format!("the calm nodes {nodes:?} fail: {why}"));
        if calm_runs(world, nodes, began).as_ref() != Some(&runs) {
            return Ok(None);
        }
        if sent >= began + bound {
            return Err(format!(
                "the nodes {nodes:?} ran and reached each other from {began:.1?} to {sent:.1?}, but {why}"
            ));
        }
        sleep(RETRY).await;
    }
}
