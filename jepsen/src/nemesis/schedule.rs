//! Schedules faults: periods without faults, with one, or with several.
//!
//! Promises: a quarter of the periods has no faults, the others have a random part of the plan;
//! every fault that begins also ends in the history, in reverse order; after the plan, the cluster
//! is healed, or the run says why not. Every fault of the plan is in force once before the first
//! period without faults, and before clients pause.
//!
//! With a [`Pacing`], clients pause before the faults of every third period, so that faults meet
//! quiesced groups. In another third, and before the first period, threads of leaders stall now and
//! then, or disks and links are slow. Bursts of clients arrive before a fault, while it is in
//! force, and just before it ends.
//!
//! A plan with a [`Goal`] ends after the period in which the goal is reached. Its periods become
//! longer, so that a slow machine also completes elections and operations within one. Those of a
//! plan whose faults all end at once do not.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::membership::{JOIN, MOVING};
use super::slow::{LATENCY, Slow};
use super::{Deadline, Fault, FaultEffect, FaultKind, FaultRequirements};
use crate::cluster::{Cluster, ClusterError};
use crate::history::{History, Recorder, Value};
use crate::pacing::{Pacing, Readers};

/// One period in so many has no faults.
const FAULTLESS_ONE_IN: u8 = 4;
/// The maximum number of concurrent faults: more of them mostly prevent each other.
const TOGETHER_MAX: usize = 4;
/// The part of a period over which its faults begin.
const BEGIN_WITHIN: u32 = 4;
/// The part of a period for which its faults last at least, however long they took to begin.
const LAST_AT_LEAST: u32 = 4;
/// How long clients pause before a fault: groups quiesce after 2 s without requests.
const SILENCE: Duration = Duration::from_millis(3_600);
/// How long the pause continues if no fault follows.
const PAUSE_AFTER: Duration = Duration::from_millis(100);
/// The maximum time for which the pause continues during the faults, in milliseconds.
const PAUSE_OVERLAP_MS: u64 = 1_000;
/// How long before a fault a burst of clients starts, in milliseconds.
const BURST_LEAD_MS: std::ops::Range<u64> = 50..600;
/// How long before the end of a fault bursts of clients start: a paused leader finds their reads
/// when it continues, and the other nodes have accepted writes meanwhile.
const BEFORE_END: Duration = Duration::from_millis(400);
/// The number of bursts before the end of a fault.
const BURSTS_BEFORE_END: u32 = 4;

/// How many times longer than the first period the periods of a plan with a goal become at most.
const GROWTH_MAX: u32 = 8;

/// The fault that also occurs when the plan does not name it.
pub const SLOW: &str = "slow";
/// The variant of many faults that affects the node that leads most groups.
const LEADERS: &str = "leaders";

/// One kind of fault of a plan.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlannedFault {
    pub(super) kind: &'static FaultKind,
    pub(super) variant: Option<&'static str>,
}

/// The faults to inject.
#[derive(Clone, Debug)]
pub struct Plan {
    planned_faults: Vec<PlannedFault>,
    /// The pacing of the clients. Without it, clients have an even rate and nodes are not slowed
    /// down.
    pacing: Option<Arc<Pacing>>,
}

/// Returns whether the history so far is enough.
pub type Goal<'a> = &'a (dyn Fn(&History) -> bool + Sync);

/// The length of the periods of a plan, and its end.
pub struct Timing<'a> {
    /// The approximate length of a period.
    pub interval: Duration,
    /// The latest end.
    pub until: Deadline,
    /// The condition that ends the plan before its deadline; it is checked after each period.
    pub goal: Option<Goal<'a>>,
}

impl std::fmt::Debug for Timing<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = f.debug_struct("Timing");
        fields.field("interval", &self.interval).field("until", &self.until).finish_non_exhaustive()
    }
}

impl Timing<'_> {
    /// Returns the length of a period: with a goal, each one adds a quarter of the first.
    fn interval_of(&self, number: usize) -> Duration {
        let quarters = self.goal.map_or(0, |_| u32::try_from(number).unwrap_or(u32::MAX));
        self.interval + self.interval / 4 * quarters.min(4 * (GROWTH_MAX - 1))
    }

    fn is_over(&self, recorder: &Recorder) -> bool {
        self.until.left().is_none() || self.goal.is_some_and(|goal| goal(&recorder.snapshot()))
    }
}

/// What happens in a period besides the faults of the plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoadPattern {
    /// Clients pause before the faults.
    Paused,
    /// Threads of leaders stall now and then, or disks and links are slow.
    SlowNodes,
    /// Nothing.
    Steady,
}

/// The periods go through these in turn, from a random one on.
const LOAD_PATTERNS: [LoadPattern; 3] =
    [LoadPattern::SlowNodes, LoadPattern::Paused, LoadPattern::Steady];

impl Plan {
    pub(super) fn new(planned_faults: Vec<PlannedFault>) -> Self {
        Self { planned_faults, pacing: None }
    }

    /// Sets the pacing of the clients, which the plan controls.
    #[must_use]
    pub fn with_pacing(self, pacing: Arc<Pacing>) -> Self {
        Self { pacing: Some(pacing), ..self }
    }

    /// Sets the variant of a kind of fault, unless the plan names one.
    pub fn prefer(&mut self, name: &str, variant: &'static str) {
        for planned in self.planned_faults.iter_mut().filter(|it| it.kind.name == name) {
            planned.variant.get_or_insert(variant);
        }
    }

    /// Returns the options that the cluster needs for all faults of the plan.
    pub fn requirements(&self) -> FaultRequirements {
        FaultRequirements {
            own_disks: self
                .planned_faults
                .iter()
                .any(|planned| planned.kind.requirements.own_disks),
            shim: self.planned_faults.iter().any(|planned| planned.kind.requirements.shim),
            more_nodes: self
                .planned_faults
                .iter()
                .any(|planned| planned.kind.requirements.more_nodes),
        }
    }

    /// Returns the names of the faults, as in the plan's text.
    pub fn names(&self) -> Vec<String> {
        let name = |planned: &PlannedFault| match planned.variant {
            None => planned.kind.name.to_owned(),
            Some(variant) => format!("{}:{variant}", planned.kind.name),
        };
        self.planned_faults.iter().map(name).collect()
    }

    /// Returns whether the plan has no faults.
    pub fn is_empty(&self) -> bool {
        self.planned_faults.is_empty()
    }

    /// Injects faults until the deadline or the goal, records them, and heals the cluster.
    ///
    /// # Errors
    ///
    /// When the cluster does not recover after all faults are over.
    pub async fn run(
        &self,
        cluster: &Cluster,
        recorder: &Recorder,
        rng: &mut Rng,
        timing: &Timing<'_>,
    ) -> Result<(), ClusterError> {
        let (interval, until) = (timing.interval, &timing.until);
        let pacing = self.pacing.as_deref();
        // The clients get some time to start.
        sleep_within(until, interval / if pacing.is_some() { 4 } else { 2 }).await;
        let seen = Mutex::<SeenFaults>::default();
        let period = |interval| Period { cluster, recorder, pacing, interval, until, seen: &seen };
        if pacing.is_some() {
            period(interval / 2).run(self.slow_leaders(), &mut rng.fork()).await;
        }
        let turn = rng.usize(..LOAD_PATTERNS.len());
        for (number, pattern) in LOAD_PATTERNS.into_iter().cycle().skip(turn).enumerate() {
            // Even a short run has one period, however late this process gets the processor.
            if number > 0 && timing.is_over(recorder) {
                break;
            }
            let interval = self.interval_of(timing, number);
            let is_faultless = rng.u8(..FAULTLESS_ONE_IN) == 0;
            let missing = self.missing(&seen.lock().in_force);
            let untried = self.missing(&seen.lock().tried);
            // Few faults begin in a silence, and clients may return only after them. A short run may
            // end after this period.
            let pattern = match self.supported(pattern) {
                LoadPattern::Paused if !untried.is_empty() => LoadPattern::Steady,
                pattern => pattern,
            };
            let mut faults = self.choose(rng, &missing, pattern);
            let mut own = rng.fork();
            // A short run must not consist of periods without faults.
            if is_faultless && missing.is_empty() {
                faults.clear();
            }
            if pattern == LoadPattern::SlowNodes && faults.iter().all(|fault| fault.name() != SLOW)
            {
                let asked = self.planned_faults.iter().find(|planned| planned.kind.name == SLOW);
                let any = if faults.is_empty() { LEADERS } else { LATENCY };
                let variant = asked.and_then(|planned| planned.variant).unwrap_or(any);
                faults.insert(0, Box::new(Slow::new(Some(variant))));
            }
            let silence = pacing.filter(|_| pattern == LoadPattern::Paused);
            if let Some(pacing) = silence {
                pacing.hold();
                recorder.record(FaultEffect::installed(Value::Nil).event("start-silence"));
                sleep_within(until, SILENCE).await;
            }
            // An election takes longer in such a period.
            let interval = interval
                + if pattern == LoadPattern::SlowNodes { interval / 2 } else { PAUSE_AFTER };
            let interval =
                if faults.is_empty() && silence.is_some() { PAUSE_AFTER } else { interval };
            period(interval).run(faults, &mut own).await;
            sleep_within(until, interval / 4).await;
            cluster.restart_failed_nodes().await;
        }
        let healed = cluster.heal().await;
        if !self.is_empty() {
            let effect = match &healed {
                Ok(()) => FaultEffect::installed(Value::Nil),
                Err(error) => FaultEffect::failed(Value::Nil, error.to_string()),
            };
            recorder.record(effect.event("heal"));
        }
        healed
    }

    /// Returns the length of a period. It does not grow if all faults end as soon as they have begun:
    /// longer periods would only make these faults, and the operations that meet them, rarer.
    fn interval_of(&self, timing: &Timing<'_>, number: usize) -> Duration {
        // A replacement chooses only at its beginning whether it lasts.
        let is_one_shot = |planned: &PlannedFault| {
            !MOVING.contains(&planned.kind.name) && planned.kind.make(planned.variant).is_one_shot()
        };
        let grows = self.is_empty() || !self.planned_faults.iter().all(is_one_shot);
        timing.interval_of(if grows { number } else { 0 })
    }

    /// Returns the slowness faults that the plan does not name; none if clients have an even rate.
    fn slow_leaders(&self) -> Vec<Box<dyn Fault>> {
        let slow = || Box::new(Slow::new(Some(LEADERS))) as Box<dyn Fault>;
        self.pacing.iter().map(|_| slow()).collect()
    }

    /// Returns what happens in a period, as far as the cluster supports it.
    fn supported(&self, pattern: LoadPattern) -> LoadPattern {
        // Threads of quiesced nodes do not run, and hence cannot stall.
        let is_slow = |planned: &PlannedFault| planned.kind.name == SLOW;
        match pattern {
            _ if self.pacing.is_none() => LoadPattern::Steady,
            LoadPattern::Paused if !self.is_empty() && self.planned_faults.iter().all(is_slow) => {
                LoadPattern::SlowNodes
            }
            pattern => pattern,
        }
    }

    /// Returns the kinds of faults that are not among those.
    fn missing(&self, seen: &BTreeSet<&'static str>) -> BTreeSet<&'static str> {
        let names = self.planned_faults.iter().map(|planned| planned.kind.name);
        names.filter(|name| !seen.contains(name)).collect()
    }

    /// Chooses a random part of the plan, in random order, but the missing kinds first, while all
    /// nodes are healthy. Faults that were not in force yet, and those of a period with a pause or
    /// with slow nodes, affect leaders unless the plan says otherwise.
    fn choose(
        &self,
        rng: &mut Rng,
        missing: &BTreeSet<&'static str>,
        pattern: LoadPattern,
    ) -> Vec<Box<dyn Fault>> {
        let mut planned_faults = self.planned_faults.clone();
        rng.shuffle(&mut planned_faults);
        let is_idle =
            |planned: &PlannedFault| pattern == LoadPattern::Paused && planned.kind.name == SLOW;
        planned_faults
            .sort_by_key(|planned| (is_idle(planned), !missing.contains(planned.kind.name)));
        let together = rng.usize(1..=TOGETHER_MAX).max(missing.len()).min(TOGETHER_MAX);
        // One fault, so that quiesced groups can react to it; with several, too few nodes are left.
        planned_faults.truncate(if pattern == LoadPattern::Paused { 1 } else { together });
        // Slow nodes have more requests in flight when another fault begins. The faults after a
        // change of the nodes meet replicas that move.
        planned_faults.sort_by_key(|planned| match planned.kind.name {
            SLOW => 0,
            // A node can leave only if enough others are left.
            JOIN => 1,
            name if name == super::RESHARD || MOVING.contains(&name) => 2,
            _ => 3,
        });
        let make = |planned: &PlannedFault| {
            let is_aimed = pattern != LoadPattern::Steady || missing.contains(planned.kind.name);
            let mut variants = planned.kind.variants.iter().copied();
            let leaders = variants.find(|variant| is_aimed && *variant == LEADERS);
            planned.kind.make(planned.variant.or(leaders))
        };
        planned_faults.iter().map(make).collect()
    }
}

async fn sleep_within(until: &Deadline, time: Duration) {
    if let Some(left) = until.left() {
        sleep(left.min(time)).await;
    }
}

/// One period: all faults begin within its first part, last until it is over, and end.
struct Period<'a> {
    cluster: &'a Cluster,
    recorder: &'a Recorder,
    pacing: Option<&'a Pacing>,
    interval: Duration,
    until: &'a Deadline,
    seen: &'a Mutex<SeenFaults>,
}

/// The kinds of faults that the run has had.
#[derive(Debug, Default)]
struct SeenFaults {
    tried: BTreeSet<&'static str>,
    in_force: BTreeSet<&'static str>,
}

impl Period<'_> {
    async fn run(&self, faults: Vec<Box<dyn Fault>>, rng: &mut Rng) {
        let (mut lasting, ends) = self.begin(faults, rng).await;
        let paused_node = lasting.iter().find_map(|(fault, _)| fault.paused_node());
        // Clients continue during the faults, or at the moment at which these end. A paused node
        // must miss writes: otherwise it has no stale state to return.
        let (on, resumes) = (rng.u64(..PAUSE_OVERLAP_MS), rng.u8(..3) > 0);
        if (resumes || paused_node.is_some()) && self.are_clients_paused() {
            sleep_within(&ends, Duration::from_millis(on)).await;
            self.resume_clients();
        }
        let pacing = self.pacing.filter(|_| !lasting.is_empty());
        let busy_node = lasting.iter().find_map(|(fault, _)| fault.busy_node());
        let _aimed = pacing.map(|pacing| pacing.aim(busy_node));
        if let Some(left) = ends.left() {
            let keeping = lasting.iter_mut().map(|(fault, own)| fault.keep(self.cluster, own));
            // A fault that has nothing more to do must not end the others.
            let keeping = async {
                join_all(keeping).await;
                std::future::pending::<()>().await;
            };
            let asking = async {
                sleep(left.saturating_sub(BEFORE_END)).await;
                for _ in 0..BURSTS_BEFORE_END {
                    pacing.into_iter().for_each(|pacing| match paused_node {
                        Some(node) => pacing.read(Readers::At(node)),
                        None => pacing.burst(),
                    });
                    sleep(BEFORE_END / BURSTS_BEFORE_END).await;
                }
            };
            drop(timeout(left, async { tokio::join!(keeping, asking) }).await);
        }
        for (mut fault, _) in lasting.into_iter().rev() {
            let effect = fault.end(self.cluster).await;
            self.recorder.record(effect.event(format!("stop-{}", fault.name())));
        }
        self.resume_clients();
    }

    /// Returns the end of a period that lasts for this time from now.
    fn end_after(&self, time: Duration) -> Deadline {
        Deadline::after(self.until.left().unwrap_or_default().min(time))
    }

    /// Begins the faults one after the other; returns those that last, and the end of the period.
    async fn begin(
        &self,
        faults: Vec<Box<dyn Fault>>,
        rng: &mut Rng,
    ) -> (Vec<(Box<dyn Fault>, Rng)>, Deadline) {
        let mut ends = self.end_after(self.interval);
        let apart = u64::try_from((self.interval / BEGIN_WITHIN).as_millis()).unwrap_or(u64::MAX);
        let mut lasting: Vec<(Box<dyn Fault>, Rng)> = Vec::new();
        for mut fault in faults {
            let pause = rng.u64(..apart.max(1));
            let mut own = rng.fork();
            if !lasting.is_empty() {
                sleep_within(&ends, Duration::from_millis(pause)).await;
            }
            // A burst of requests is in flight when the fault begins, and another one follows
            // directly after.
            if let Some(pacing) = self.pacing.filter(|_| !self.are_clients_paused()) {
                pacing.burst();
                sleep(Duration::from_millis(own.u64(BURST_LEAD_MS))).await;
            }
            let began = Instant::now();
            let effect = fault.begin(self.cluster, &mut own).await;
            let is_installed = effect.is_installed();
            let is_over = fault.is_one_shot();
            let name = fault.name();
            // It takes some seconds until replicas move; only then does the period begin.
            if MOVING.contains(&name) {
                ends = self.end_after(self.interval);
            }
            let f = if is_over { name.to_owned() } else { format!("start-{name}") };
            let mut event = effect.event(f);
            let took = i64::try_from(began.elapsed().as_millis()).unwrap_or(i64::MAX);
            event.extra.insert("took-ms".to_owned(), took.into());
            self.recorder.record(event);
            self.seen.lock().tried.insert(name);
            if is_installed {
                self.seen.lock().in_force.insert(name);
                self.pacing.into_iter().for_each(|pacing| pacing.read(Readers::Everywhere));
            }
            if is_installed && !is_over {
                lasting.push((fault, own));
            }
        }
        let left = ends.left().unwrap_or_default().max(self.interval / LAST_AT_LEAST);
        (lasting, self.end_after(left))
    }

    fn are_clients_paused(&self) -> bool {
        self.pacing.is_some_and(|pacing| pacing.now().is_paused)
    }

    /// Ends the pause of the clients, if there is one.
    fn resume_clients(&self) {
        if let Some(pacing) = self.pacing.filter(|_| self.are_clients_paused()) {
            self.recorder.record(FaultEffect::installed(Value::Nil).event("stop-silence"));
            pacing.resume();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_grow_only_with_a_goal_and_not_for_power_cuts_alone() {
        let (interval, until) = (Duration::from_secs(4), Deadline::after(Duration::MAX));
        let seconds = |timing: &Timing<'_>| [0, 1, 4, 99].map(|n| timing.interval_of(n).as_secs());
        let timing = Timing { interval, until, goal: None };
        assert_eq!(seconds(&timing), [4; 4]);
        let timing = Timing { goal: Some(&|_| false), ..timing };
        assert_eq!(seconds(&timing), [4, 5, 8, 32]);
        let longest =
            |plan| crate::nemesis::parse(plan).unwrap().interval_of(&timing, 99).as_secs();
        assert_eq!(["power", "power,kill", "replace", "none"].map(longest), [4, 32, 32, 32]);
    }

    #[test]
    fn goal_or_deadline_ends_the_plan() {
        let (interval, until) = (Duration::from_secs(4), Deadline::after(Duration::MAX));
        let timing = Timing { interval, until, goal: Some(&|history| !history.events.is_empty()) };
        let recorder = Recorder::new(crate::clock::Clock::default());
        assert!(!timing.is_over(&recorder));
        recorder.record(FaultEffect::installed(Value::Nil).event("start-kill"));
        assert!(timing.is_over(&recorder));
        let late = Timing { interval, until: Deadline::after(Duration::ZERO), goal: None };
        assert!(late.is_over(&recorder));
    }

    #[test]
    fn slow_and_missing_faults_are_chosen_first() {
        let plan = crate::nemesis::parse("partition,kill,pause,slow").unwrap();
        let names = |faults: Vec<Box<dyn Fault>>| -> Vec<&str> {
            faults.iter().map(|fault| fault.name()).collect()
        };
        for seed in 0..100 {
            let mut rng = Rng::with_seed(seed);
            let missing = BTreeSet::from(["pause"]);
            let chosen = names(plan.choose(&mut rng, &missing, LoadPattern::Steady));
            let others = chosen.strip_prefix(&[SLOW]).unwrap_or(&chosen);
            assert_eq!(others.first(), Some(&"pause"), "seed {seed}");
            assert!(!others.contains(&SLOW), "seed {seed}: {chosen:?}");
            let silent = names(plan.choose(&mut rng, &BTreeSet::new(), LoadPattern::Paused));
            assert!(silent.len() == 1 && silent != [SLOW], "seed {seed}: {silent:?}");
        }
    }
}
