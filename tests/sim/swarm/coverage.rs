//! Counts which features have met which faults.
//!
//! Promises: a pair counts only if the fault was injected, and a step of the feature that ran during
//! the fault's time has succeeded and was checked. Being in the same plan is not enough.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::features;
use crate::simulation::calm::Disturbances;
use crate::simulation::counters::Counters;
use crate::simulation::plan::FaultKind;

/// The number of plans that together have every kind of fault.
const SAMPLE_PLANS: u64 = 500;

type Period = RangeInclusive<Duration>;

/// The names of a fault and of a feature.
pub type Pair = (String, String);

/// What has happened in a run, and when.
#[derive(Debug, Default)]
pub struct Activity {
    /// Whether the faults have begun and not all ended.
    pub has_faults: bool,
    /// What the nodes have counted during the faults.
    pub counters: Counters,
    /// When each fault that fills or damages a disk has ended, by its number; `Duration::MAX` while it lasts.
    pub disk_faults: BTreeMap<usize, Duration>,
    /// The nodes and links that faults affect.
    pub disturbances: Disturbances,
    steps: Vec<(&'static str, Period)>,
    faults: Vec<(String, Period)>,
}

impl Activity {
    /// Adds 1 to a counter.
    pub fn count(&mut self, counter: &str) {
        *self.counters.entry(counter.to_owned()).or_default() += 1;
    }

    /// Records a successful step of a feature.
    pub fn note_step(&mut self, feature: &'static str, period: Period) {
        self.steps.push((feature, period));
    }

    /// Records a fault that was injected.
    pub fn note_fault(&mut self, fault: &FaultKind, period: Period) {
        self.faults.push((name(fault), period));
    }

    /// Returns the pairs that have met.
    pub fn pairs(&self) -> BTreeSet<Pair> {
        let mut pairs = BTreeSet::new();
        for (fault, during) in &self.faults {
            let meets = |step: &Period| step.start() < during.end() && during.start() < step.end();
            let met = self.steps.iter().filter(|(_, step)| meets(step));
            pairs.extend(met.map(|(feature, _)| (fault.clone(), (*feature).to_owned())));
        }
        pairs
    }
}

fn name(fault: &FaultKind) -> String {
    if let FaultKind::Gray(sickness, _) = fault {
        return format!("{sickness:?}");
    }
    format!("{fault:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}

/// The number of runs in which each pair has met; displayed as a table.
#[derive(Debug, Default)]
pub struct Coverage(pub BTreeMap<Pair, u64>);

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let drawn = (0..SAMPLE_PLANS).flat_map(|seed| super::draw::plan(seed).faults);
        let faults: BTreeSet<String> = drawn.map(|fault| name(&fault.kind)).collect();
        let features: Vec<&str> = features::ALL.iter().map(|(name, _)| *name).collect();
        writeln!(f, "{:14} {}", "runs", features.join(" "))?;
        for fault in &faults {
            write!(f, "{fault:14}")?;
            for feature in &features {
                let runs = self.0.get(&(fault.clone(), (*feature).to_owned()));
                write!(f, " {:>1$}", runs.map_or("-".to_owned(), u64::to_string), feature.len())?;
            }
            writeln!(f)?;
        }
        let (met, all) = (self.0.len(), faults.len() * features.len());
        write!(f, "{met} of {all} pairs of fault and feature were exercised")
    }
}

#[test]
fn pair_counts_only_if_step_and_fault_overlap() {
    let period = |from, to| Duration::from_secs(from)..=Duration::from_secs(to);
    let mut activity = Activity::default();
    activity.note_fault(&FaultKind::Loss(1), period(2, 4));
    activity.note_step("before", period(1, 2));
    activity.note_step("across", period(1, 5));
    activity.note_step("after", period(4, 5));
    assert_eq!(activity.pairs(), [("Loss".to_owned(), "across".to_owned())].into());
}
