//! The simulation and its scenarios find planted bugs: `cargo test --test sim --features
//! planted-bugs planted`.
//!
//! The seeds are fixed, since not every seed exposes a bug. After a change of the code a seed may
//! have another course, so the next few seeds may detect the bug as well.

mod detections;

use self::detections::{Detection, FOUND_BY_SCENARIO, FOUND_BY_SCENARIO_OF_HOMES};
use crate::scenarios::run_in_child;
use crate::simulation::child::RunSpec;
use crate::simulation::plan::{FaultKind, Mix, Plan};
use crate::simulation::swarm::features::{COPY_ORACLE, ETCD_LARGE, HOMES, HOT_KEYS, SITES};
use crate::simulation::sweep::Sweep;

/// The number of seeds that may detect a bug.
const SEEDS_OF_A_BUG: u64 = 6;

/// The same for the runs with regions, which are not chosen to suit the bug.
const REGION_SEEDS_OF_A_BUG: u64 = 20;

/// Planted bugs with a seed of the random simulation that detects each.
const FOUND_BY_SEED: &[(&str, u64)] = &[
    ("ack-before-flush", 1),
    ("ack-before-commit", 1),
    ("skip-vote-fsync", 1),
    ("forget-vote", 1),
    ("lose-last-of-group-commit", 1),
    ("cas-old-value", 2),
    ("swapped-answers", 2),
    ("once-lost-on-failover", 3),
    ("replica-dropped-early", 7),
    ("voter-forgotten", 4),
];

#[test]
fn random_seeds_find_planted_bugs() {
    let sweep = Sweep::new(crate::command);
    let mut missed = Vec::new();
    for (bug, first) in FOUND_BY_SEED {
        let found = (*first..first + SEEDS_OF_A_BUG).any(|seed| {
            let outcome = sweep.one(&RunSpec { bug: Some(bug), ..RunSpec::of(seed) });
            println!("{bug}, seed {seed}: {}", outcome.violation.as_deref().unwrap_or("not found"));
            outcome.violation.is_some()
        });
        if !found {
            missed.push(bug);
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}

/// Fails unless one of the first swarm runs that have a fault and eventual writes violates a guarantee
/// with this message.
fn swarm_finds(bug: &'static str, is_needed: fn(&FaultKind) -> bool, message: &str) {
    feature_finds("eventual", bug, is_needed, message);
}

/// Does the same with the runs of any feature.
fn feature_finds(
    feature: &str,
    bug: &'static str,
    is_needed: fn(&FaultKind) -> bool,
    message: &str,
) {
    plans_find(feature, bug, |plan| plan.faults.iter().any(|it| is_needed(&it.kind)), message);
}

/// Does the same with the runs of a feature whose plans suit the bug.
fn plans_find(feature: &str, bug: &'static str, suits: impl Fn(&Plan) -> bool, message: &str) {
    let sweep = Sweep { mix: Mix::Swarm, ..Sweep::new(crate::command) };
    let specs = (1..).map(|seed| RunSpec { bug: Some(bug), ..sweep.spec(seed) }).filter(|spec| {
        let plan = spec.plan();
        // A run that fills its disks takes several times as long.
        let is_slow = feature != "full_disks" && plan.features.contains(&"full_disks");
        !is_slow
            && !plan.features.contains(&ETCD_LARGE)
            && !plan.features.contains(&HOMES)
            && plan.features.contains(&feature)
            && suits(&plan)
    });
    let found = specs.zip(0..SEEDS_OF_A_BUG).any(|(spec, _)| {
        let violation = sweep.one(&spec).violation.unwrap_or_else(|| "not found".to_owned());
        println!("{bug}, seed {}: {violation}", spec.seed);
        violation.contains(message)
    });
    assert!(found, "not found: {bug}");
}

#[test]
fn swarm_finds_a_short_log() {
    let is_needed = |kind: &FaultKind| matches!(kind, FaultKind::TruncatedFile { .. });
    swarm_finds("short-log-accepted", is_needed, "flushed survives");
}

#[test]
fn swarm_finds_an_old_copy_that_reuses_identities() {
    let is_needed = |kind: &FaultKind| matches!(kind, FaultKind::OldCopy { .. });
    swarm_finds("actor-reused", is_needed, "two writes have the identity");
}

#[test]
fn swarm_finds_an_old_copy_that_votes() {
    let is_needed = |kind: &FaultKind| matches!(kind, FaultKind::OldCopy { .. });
    swarm_finds("offline-batches-count", is_needed, "a disk that went back never votes");
}

#[test]
fn swarm_finds_a_clock_that_stays_ahead() {
    let is_needed = |kind: &FaultKind| matches!(kind, FaultKind::WrongYear(_, 1..));
    swarm_finds("clock-stays-ahead", is_needed, "an earlier write of node");
}

#[test]
fn swarm_finds_a_batch_that_is_executed_late() {
    feature_finds("late_batches", "batch-deadline-ignored", |_| true, "a late batch");
}

#[test]
fn swarm_finds_an_event_that_is_lost_in_a_joined_frame() {
    feature_finds("watches", "watch-frame-overwritten", |_| true, "a stream");
}

#[test]
fn swarm_finds_an_expiry_by_one_wrong_clock() {
    let is_needed = |kind: &FaultKind| matches!(kind, FaultKind::WrongYear(_, 1..));
    feature_finds("eventual_ttls", "expiry-trusts-clock", is_needed, "has expired early");
}

#[test]
fn swarm_finds_a_scan_with_half_a_transfer() {
    feature_finds("transactions", "scan-tears-transactions", |_| true, "half a transfer");
}

#[test]
fn swarm_finds_a_key_that_expires_early() {
    feature_finds("ttls", "ttl-indexed-early", |_| true, "ended before");
}

#[test]
fn swarm_finds_a_wrong_row_that_health_reports() {
    swarm_finds("wrong-row", |_| true, "health reports it");
}

#[test]
fn swarm_finds_a_lease_that_ends_on_a_full_disk() {
    feature_finds("full_disks", "renewal-needs-space", |_| true, "a renewed lease has ended");
}

#[test]
fn swarm_finds_a_line_of_a_batch_that_counts_twice() {
    feature_finds("batches", "counter-doubled", |_| true, "counts wrongly");
}

#[test]
fn swarm_finds_wrong_conditions_in_a_batch() {
    for bug in ["batch-ignores-earlier", "batch-trusts-votes"] {
        feature_finds(HOT_KEYS, bug, |_| true, "hot_keys: ");
    }
}

#[test]
fn swarm_finds_swapped_answers_of_forwarded_writes() {
    // Only near nodes forward batches.
    let is_near = |plan: &Plan| plan.delay.1.as_millis() <= 2 && !plan.features.contains(&SITES);
    plans_find(HOT_KEYS, "batch-answers-swapped", is_near, "the answer of another write");
}

/// Returns whether the copy oracle makes many steps in a plan. Most other features make an archive begin again.
fn is_quiet_and_long(plan: &Plan) -> bool {
    plan.features.len() <= 3 && plan.lasts.as_secs() >= 15
}

#[test]
fn swarm_finds_a_backup_with_the_leases_of_another_moment() {
    for bug in ["backup-reads-leases-late", "renewals-not-logged"] {
        plans_find(COPY_ORACLE, bug, is_quiet_and_long, "differs from the closest state");
    }
}

#[test]
fn swarm_finds_a_copy_with_a_shorter_ttl() {
    plans_find(
        COPY_ORACLE,
        "copy-shortens-ttl",
        is_quiet_and_long,
        "differs from the closest state",
    );
}

#[test]
fn swarm_finds_positions_of_another_history() {
    plans_find(
        COPY_ORACLE,
        "version-ids-repeat",
        is_quiet_and_long,
        "a version from before a switch",
    );
}

#[test]
fn swarm_finds_a_deadline_by_one_wrong_clock() {
    let has_wrong_clock = |plan: &Plan| (1..=plan.nodes).any(|node| plan.has_wrong_clock(node));
    let suits = |plan: &Plan| is_quiet_and_long(plan) && has_wrong_clock(plan);
    plans_find(COPY_ORACLE, "own-clock-decides", suits, "copy_oracle: Variant");
}

/// Fails unless one of the first runs with regions violates a guarantee with this message.
fn regions_find(bug: &'static str, message: &str) {
    let sweep = Sweep { mix: Mix::Regions, ..Sweep::new(crate::command) };
    let found = (1..=REGION_SEEDS_OF_A_BUG).any(|seed| {
        let outcome = sweep.one(&RunSpec { bug: Some(bug), ..sweep.spec(seed) });
        let violation = outcome.violation.unwrap_or_else(|| "not found".to_owned());
        println!("{bug}, seed {seed}: {violation}");
        violation.contains(message)
    });
    assert!(found, "not found: {bug}");
}

#[test]
fn regions_find_a_fence_without_its_catalog() {
    regions_find("fence-without-catalog", "progress of homes");
}

#[test]
fn regions_find_a_restart_that_waits_for_other_regions() {
    regions_find("home-awaits-system-group", "progress of homes");
}

#[test]
fn regions_find_a_stale_read_that_leaves_its_region() {
    regions_find("zones-compared-whole", "a stale read leaves the region");
}

#[test]
fn regions_find_a_ceiling_that_forgets_a_silent_home() {
    regions_find("silent-group-uses-nothing", "the ceiling is exceeded");
}

#[test]
fn scenarios_find_planted_bugs() {
    scenarios_find(FOUND_BY_SCENARIO);
}

#[test]
fn scenarios_of_homes_find_planted_bugs() {
    scenarios_find(FOUND_BY_SCENARIO_OF_HOMES);
}

fn scenarios_find(detections: &[Detection]) {
    let mut missed = Vec::new();
    for Detection { bug, scenario, message } in detections {
        let found = (1..=SEEDS_OF_A_BUG).any(|seed| {
            let failure = run_in_child(&format!("scenarios::{scenario}"), seed, Some(bug)).err();
            let failure = failure.unwrap_or_else(|| "not found".to_owned());
            let line = failure.lines().find(|line| line.contains(message));
            println!("{bug}, {scenario}, seed {seed}: {}", line.unwrap_or(&failure));
            line.is_some()
        });
        if !found {
            missed.push((bug, scenario));
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
fn swarm_finds_falling_tokens_and_lost_settings() {
    plans_find("successors", "successor-lacks-floor", |_| true, "the fencing token");
    plans_find("switches", "switch-drops-settings", |_| true, "a setting is lost");
}
