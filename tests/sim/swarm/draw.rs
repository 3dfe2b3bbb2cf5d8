//! Draws the features of a swarm run, and adds further faults to those of a random run.
//!
//! Promises: a plan stays within the fault tolerance. It loses at most one disk, and then keeps three
//! copies of each group.

use std::cmp::min_by_key;
use std::time::Duration;

use fastrand::Rng;

use super::features::{self, BATCHES, ETCD_LARGE, HOMES, HOT_KEYS, LARGE_KEYS, SITES, access};
use crate::simulation::plan::{Fault, FaultKind, FileKind, Mix, Plan, Target, pick};
use crate::simulation::sites::Sites;

const YEAR_MS: i64 = 365 * 24 * 60 * 60 * 1000;

/// The feature that stops the writes of all others for a while, and so is drawn less often.
const FULL_DISKS: &str = "full_disks";

/// The features that [`plan`] draws last, each by a rule of its own.
const DRAWN_LAST: &[&str] = &[
    FULL_DISKS,
    access::NAME,
    features::HISTORY,
    features::EVENTUAL_TTLS,
    features::feeds::NAME,
    features::siblings::NAME,
    features::late_batches::NAME,
    features::successors::NAME,
    features::long_readers::NAME,
    features::DRAINS,
    features::OVERLOAD,
    features::COPIES,
    features::COPY_ORACLE,
    features::QUOTAS,
    SITES,
    HOT_KEYS,
    ETCD_LARGE,
    BATCHES,
    LARGE_KEYS,
    HOMES,
];

/// The first draws of a seed, which cost much less than its plan.
struct FirstDraws {
    rng: Rng,
    /// The probability of a feature.
    share: f64,
    other_seed: u64,
    features: Vec<&'static str>,
}

impl FirstDraws {
    fn of(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed ^ 0x5a4a_0000_0000);
        let share = *pick(&mut rng, &[0.3, 0.5, 0.8]);
        let other_seed = rng.u64(..);
        let all = features::ALL.iter().map(|it| it.0);
        let features = all.filter(|it| !DRAWN_LAST.contains(it) && rng.f64() < share).collect();
        Self { rng, share, other_seed, features }
    }
}

/// Returns false for most seeds whose plan lacks a feature, without drawing the plan.
pub fn may_have_all_features(seed: u64) -> bool {
    FirstDraws::of(seed).features.len() + DRAWN_LAST.len() == features::ALL.len()
}

/// Returns the plan of a seed.
pub fn plan(seed: u64) -> Plan {
    // A separate source, so that the other seeds keep their plans.
    let mut rng = Rng::with_seed(seed ^ 0x403e_0000_0000);
    if rng.u8(0..3) > 0 {
        // Few nodes, clients, heartbeats and syncs leave the processor to the features.
        let other = Plan::of(FirstDraws::of(seed).other_seed);
        return with_features(seed, min_by_key(Plan::of(seed), other, |plan| plan.nodes));
    }
    // Two zones need three nodes each: of six nodes, or of eight that are at three sites in turn.
    let mut plan = with_features(seed, Plan::draw(seed, 6, rng.clone()));
    if plan.features.contains(&SITES) {
        plan = with_features(seed, Plan::draw(seed, 8, rng.clone()));
    }
    add_homes(&mut plan, &mut rng);
    plan
}

/// Adds homes to a plan, the zones that they need, and partitions between these.
fn add_homes(plan: &mut Plan, rng: &mut Rng) {
    plan.features.push(HOMES);
    if !plan.features.contains(&SITES) {
        plan.zones = vec![0, 1];
    }
    plan.groups = plan.groups.min(3);
    plan.has_fixed_groups = true;
    // Only a node in the same zone can replace a voter of a home.
    let lost = plan.faults.iter().find_map(|fault| match fault.kind {
        FaultKind::OldCopy { node, .. }
        | FaultKind::TruncatedFile { node, .. }
        | FaultKind::MissingFile { node, .. } => Some(node),
        _ => None,
    });
    if let (Some(lost), Some(spare)) = (lost, plan.spare) {
        plan.spare = (spare..).find(|spare| plan.zone(*spare) == plan.zone(lost));
    }
    for _ in 0..*pick(rng, &[0, 1, 1, 2]) {
        let zone = plan.zone(rng.u64(1..=plan.nodes));
        add(plan, FaultKind::CutOffZone(zone), rng);
    }
    if rng.u8(0..3) == 0 {
        // It lasts for longer than a home may stall.
        let zone = plan.zone(rng.u64(1..=plan.nodes));
        let kind = if rng.bool() { FaultKind::FlapZone(zone) } else { FaultKind::CutOffZone(zone) };
        let number = plan.faults.iter().map(|fault| fault.number + 1).max().unwrap_or(0);
        let at = Duration::from_millis(rng.u64(200..1_000));
        plan.faults.push(Fault { number, at, lasts: plan.lasts - at, kind });
    }
    plan.faults.sort_by_key(|fault| (fault.at, fault.number));
}

/// Adds the features of a seed, and further faults, to the plan of a random run.
fn with_features(seed: u64, random_run: Plan) -> Plan {
    let FirstDraws { mut rng, share, features, .. } = FirstDraws::of(seed);
    let ms = Duration::from_millis;
    let mut plan = Plan {
        seed,
        mix: Mix::Swarm,
        features,
        heartbeat: ms(*pick(&mut rng, &[150, 300])),
        quiesce: pick(&mut rng, &[Some(100), Some(400), Some(2_000), None]).map(ms),
        segment_bytes: *pick(&mut rng, &[128 << 10, 512 << 10]),
        sync: (ms(3), ms(15)),
        clients: 2,
        think: ms(400),
        keys: 2,
        ..random_run
    };
    let kinds: [fn(u64, &mut Rng) -> FaultKind; 3] = [
        |node, _| FaultKind::Restart(Target::Node(node)),
        |node, rng| FaultKind::SmallDisk(Target::Node(node), rng.u64(0..1 << 20)),
        |node, rng| FaultKind::WrongYear(node, *pick(rng, &[YEAR_MS, YEAR_MS, -YEAR_MS])),
    ];
    for kind in kinds {
        for _ in 0..*pick(&mut rng, &[0, 0, 1, 2]) {
            let kind = kind(rng.u64(1..=plan.nodes), &mut rng);
            add(&mut plan, kind, &mut rng);
        }
    }
    if rng.bool() {
        lose_disk(&mut plan, &mut rng);
    }
    if rng.u8(0..4) == 0 {
        plan.features.push(FULL_DISKS);
        plan.segment_bytes = 128 << 10;
    }
    if rng.u8(0..3) == 0 {
        plan.features.push(access::NAME);
    }
    if rng.f64() < share {
        plan.features.push(HOT_KEYS);
    }
    if rng.u8(0..3) == 0 {
        plan.features.push(SITES);
        plan = plan.at(Sites::draw(&mut rng));
    }
    if rng.u8(0..20) == 0 {
        plan.features.retain(|it| ![FULL_DISKS, "etcd"].contains(it));
        plan.features.push(ETCD_LARGE);
        (plan.checkpoint_after_bytes, plan.memtable_bytes) = (1 << 20, 1 << 20);
        // Smaller segments, which no user can configure, would divide each portion of a resharding into many imports.
        plan.segment_bytes = 9 << 20;
    }
    if rng.f64() < share {
        plan.features.push(BATCHES);
    }
    if rng.u8(0..6) == 0 {
        plan.features.push(LARGE_KEYS);
    }
    if plan.has_right_majority() {
        if plan.features.contains(&"ttls") {
            plan.features.push(features::EVENTUAL_TTLS);
        }
        if rng.f64() < share && !plan.features.contains(&ETCD_LARGE) {
            plan.features.push(features::COPY_ORACLE);
        }
    }
    add_companions(&mut plan);
    plan.faults.sort_by_key(|fault| (fault.at, fault.number));
    plan
}

/// Adds the features that a plan has whenever it has a certain other one.
fn add_companions(plan: &mut Plan) {
    for (feature, companion) in [
        ("verify", features::DRAINS),
        ("locks", features::OVERLOAD),
        ("locks", features::successors::NAME),
        ("exports", features::COPIES),
        ("switches", features::QUOTAS),
        ("scans", features::HISTORY),
        ("backups", features::long_readers::NAME),
        ("watches", features::feeds::NAME),
        ("eventual", features::siblings::NAME),
        (BATCHES, features::late_batches::NAME),
    ] {
        if plan.features.contains(&feature) {
            plan.features.push(companion);
        }
    }
}

fn add(plan: &mut Plan, kind: FaultKind, rng: &mut Rng) {
    let lasts = Duration::from_millis(rng.u64(500..6_000));
    let at = (plan.lasts - lasts).mul_f64(rng.f64());
    let number = plan.faults.iter().map(|fault| fault.number + 1).max().unwrap_or(0);
    plan.faults.push(Fault { number, at, lasts, kind });
}

fn lose_disk(plan: &mut Plan, rng: &mut Rng) {
    let (node, all_crash) = (rng.u64(1..=plan.nodes), rng.bool());
    let files =
        [FileKind::NewestSegment, FileKind::NewestSegment, FileKind::Checkpoint, FileKind::Any];
    let file = *pick(rng, &files);
    let kind = match rng.u8(0..5) {
        0 | 1 => {
            FaultKind::OldCopy { node, is_clean: rng.u8(0..4) > 0, restarts: rng.u8(0..4) > 0 }
        }
        2 | 3 => FaultKind::TruncatedFile { node, file, all_crash },
        _ => FaultKind::MissingFile { node, file, all_crash },
    };
    add(plan, kind, rng);
    plan.spare = plan.ids().last().map(|last| last + 1);
    plan.faults.retain(|fault| {
        !matches!(
            fault.kind,
            FaultKind::Leave(_) | FaultKind::Replace(..) | FaultKind::Replicas(..3)
        )
    });
}
