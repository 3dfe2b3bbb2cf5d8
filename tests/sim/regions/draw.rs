//! Draws the plan of a run with regions: two outages of a region that has homes.
//!
//! Promises: after the last restart of an outage, the region stays cut off for longer than its homes may take to recover.

use std::time::Duration;

use fastrand::Rng;

use super::faults::CatalogChange;
use crate::simulation::plan::{CrashKind, Fault, FaultKind, Mix, Plan, Target, pick};
use crate::simulation::sites::Sites;
use crate::simulation::swarm::features::{OF_REGIONS, access};

/// The time of a message between two regions.
pub const DISTANCE: Duration = Duration::from_millis(40);

const OUTAGES: usize = 2;

/// How long the links flap before some outages.
const FLAPPING: Duration = Duration::from_secs(4);

/// How long a region is cut off.
const OUTAGE: Duration = Duration::from_secs(11);

/// Returns the plan of a seed.
pub fn plan(seed: u64) -> Plan {
    let mut rng = Rng::with_seed(seed ^ 0x4e61_0000_0000);
    let ms = Duration::from_millis;
    // Of seven nodes in three regions, one region has enough for a home; of eight, two.
    let nodes = *pick(&mut rng, &[7, 7, 7, 8]);
    let plan = Plan {
        mix: Mix::Regions,
        groups: 2,
        has_fixed_groups: true,
        has_racks: true,
        replace_after: None,
        quiesce: pick(&mut rng, &[Some(400), Some(2_000), None]).map(ms),
        segment_bytes: 512 << 10,
        memtable_bytes: 1 << 20,
        delay: (ms(0), ms(2)),
        sync: (ms(3), ms(15)),
        clients: 1,
        think: ms(800),
        keys: 1,
        features: OF_REGIONS.iter().map(|(name, _)| *name).chain([access::NAME]).collect(),
        lasts: Duration::ZERO,
        faults: Vec::new(),
        ..Plan::draw(seed, nodes, rng.fork())
    };
    let mut plan = plan.at(Sites::apart(|| DISTANCE));
    for _ in 0..OUTAGES {
        plan.lasts += ms(rng.u64(1_000..3_000));
        add_outage(&mut plan, &mut rng);
    }
    plan.faults.sort_by_key(|fault| (fault.at, fault.number));
    plan
}

/// Appends an outage to a plan.
fn add_outage(plan: &mut Plan, rng: &mut Rng) {
    let region = pick(rng, &plan.home_zones()).clone();
    let cut = if rng.u8(0..3) == 0 {
        add(plan, Duration::ZERO, FLAPPING, FaultKind::FlapZone(region.clone()));
        for _ in 0..3 {
            let change = FaultKind::ChangeCatalog(region.clone(), *pick(rng, &CatalogChange::ALL));
            add(plan, FLAPPING.mul_f64(rng.f64()), Duration::ZERO, change);
        }
        // The end of the flapping heals the links, so the cut comes later.
        plan.lasts += FLAPPING + Duration::from_millis(rng.u64(10..400));
        FaultKind::CutOffZone(region.clone())
    } else {
        FaultKind::CutAtChange(region.clone(), *pick(rng, &CatalogChange::ALL))
    };
    add(plan, Duration::ZERO, OUTAGE, cut);
    add_restarts(plan, &region, rng);
    plan.lasts += OUTAGE;
}

/// Restarts none, some or all nodes of a region early in an outage, at once or one after the other.
fn add_restarts(plan: &mut Plan, region: &str, rng: &mut Rng) {
    let mut nodes: Vec<u64> =
        (1..=plan.nodes).filter(|node| plan.region(*node) == region).collect();
    rng.shuffle(&mut nodes);
    nodes.truncate(*pick(rng, &[0, 0, 1, 2, 3, 3]));
    let draw_offset = |rng: &mut Rng| Duration::from_millis(rng.u64(100..3_000));
    let shared_offset = rng.bool().then(|| draw_offset(rng));
    for node in nodes {
        let target = Target::Node(node);
        let kind = match rng.u8(0..5) {
            0 => FaultKind::Restart(target),
            1 | 2 => FaultKind::Crash(target, CrashKind::Kill),
            _ => FaultKind::Crash(target, CrashKind::Power),
        };
        let offset = shared_offset.unwrap_or_else(|| draw_offset(rng));
        add(plan, offset, Duration::from_millis(rng.u64(50..1_000)), kind);
    }
}

/// Adds a fault that begins some time after the present end of the plan.
fn add(plan: &mut Plan, offset: Duration, lasts: Duration, kind: FaultKind) {
    plan.faults.push(Fault { number: plan.faults.len(), at: plan.lasts + offset, lasts, kind });
}
