//! Draws the faults of a seed.
//!
//! Promises: the same random numbers give the same faults; a quarter of the seeds has few of them,
//! so that a nearly healthy cluster is tested as well. A third of the seeds keeps its members.

use std::time::Duration;

use super::availability::Sickness;
use super::plan::{CrashKind, Fault, FaultKind, Plan, Target, pick};

/// The number of kinds of faults.
const KINDS: usize = 13;

/// Returns the faults of a run.
pub fn draw_faults(plan: &Plan, rng: &mut fastrand::Rng) -> Vec<Fault> {
    let mut on: Vec<usize> = (0..KINDS).filter(|_| rng.u8(0..10) < 4).collect();
    if on.is_empty() {
        on.push(rng.usize(0..KINDS));
    }
    let apart = *pick(rng, &[400, 900, 1_800, 4_000]);
    let mut faults = Vec::new();
    let mut at = Duration::from_millis(500);
    while at < plan.lasts {
        let lasts = Duration::from_millis(match rng.u8(0..10) {
            0..=4 => rng.u64(50..800),
            5..=8 => rng.u64(800..3_000),
            _ => rng.u64(3_000..7_000),
        });
        // All faults end before the final phase.
        let lasts = lasts.min(plan.lasts - at);
        let kind = draw(plan, *pick(rng, &on), rng);
        faults.push(Fault { number: faults.len(), at, lasts, kind });
        at += Duration::from_millis(rng.u64(1..2 * apart));
    }
    faults
}

fn draw(plan: &Plan, which: usize, rng: &mut fastrand::Rng) -> FaultKind {
    let node = |rng: &mut fastrand::Rng| rng.u64(1..=plan.nodes);
    let pair = |rng: &mut fastrand::Rng| {
        let from = rng.u64(1..=plan.nodes);
        (from, (from + rng.u64(1..plan.nodes) - 1) % plan.nodes + 1)
    };
    match which {
        0 => {
            let mut all: Vec<u64> = (1..=plan.nodes).collect();
            rng.shuffle(&mut all);
            all.truncate(rng.usize(1..all.len()));
            all.sort_unstable();
            FaultKind::Partition(all)
        }
        1 => FaultKind::Isolate(target(plan, rng)),
        2 => {
            let (from, to) = pair(rng);
            FaultKind::OneWay(from, to)
        }
        3 => FaultKind::Mute(target(plan, rng)),
        4 => {
            let (from, to) = pair(rng);
            FaultKind::Slow(from, to, Duration::from_millis(rng.u64(20..800)))
        }
        5 => FaultKind::Loss(*pick(rng, &[200, 2_000, 20_000])),
        6 => FaultKind::Crash(target(plan, rng), CrashKind::Kill),
        7 => FaultKind::Crash(target(plan, rng), crash_kind(rng)),
        8 => FaultKind::CrashAll(*pick(rng, &[CrashKind::Kill, CrashKind::Power])),
        9 => FaultKind::SlowSync(target(plan, rng), Duration::from_millis(rng.u64(20..600))),
        10 => FaultKind::FailSync(target(plan, rng)),
        11 => FaultKind::FullDisk(target(plan, rng), rng.u64(0..60_000)),
        _ if rng.bool() => FaultKind::TransferLeader(rng.u64(0..=plan.groups), node(rng)),
        _ => FaultKind::WallJump(node(rng), rng.i64(-100_000..100_000)),
    }
}

fn target(plan: &Plan, rng: &mut fastrand::Rng) -> Target {
    if rng.bool() {
        Target::Node(rng.u64(1..=plan.nodes))
    } else {
        Target::LeaderOf(rng.u64(0..=plan.groups))
    }
}

fn crash_kind(rng: &mut fastrand::Rng) -> CrashKind {
    if rng.bool() { CrashKind::Power } else { CrashKind::MidWrite(rng.u64(1..40)) }
}

/// Adds a gray failure to a third of the seeds. It lasts for most of the run, since slowness takes seconds to be found.
pub fn draw_gray_failure(plan: &mut Plan, rng: &mut fastrand::Rng) {
    if rng.u8(0..3) == 0 {
        let at = Duration::from_millis(rng.u64(600..2_000));
        let kind = FaultKind::Gray(*pick(rng, &Sickness::ALL), target(plan, rng));
        plan.faults.push(Fault { number: plan.faults.len(), at, lasts: plan.lasts - at, kind });
        plan.faults.sort_by_key(|fault| (fault.at, fault.number));
    }
}

/// The number of kinds of membership faults.
const MEMBERSHIP_KINDS: usize = 6;

/// Most nodes that join in one run.
const JOINS_MAX: u64 = 3;

/// The time after which a silent node is replaced, in the seeds in which that happens.
const REPLACE_AFTER: Duration = Duration::from_secs(10);

/// How much longer than that a node is silent.
const SILENT_MORE: Duration = Duration::from_secs(8);

/// Adds faults that change the membership, and crashes of the nodes that have joined. They come from
/// a separate source of random numbers, so that the other faults of a seed do not change.
pub fn draw_membership_faults(plan: &mut Plan, rng: &mut fastrand::Rng) {
    if rng.u8(0..3) == 0 {
        return;
    }
    let mut on: Vec<usize> = (0..MEMBERSHIP_KINDS).filter(|_| rng.bool()).collect();
    if on.is_empty() {
        on.push(rng.usize(0..MEMBERSHIP_KINDS));
    }
    let apart = *pick(rng, &[700, 2_000, 4_000]);
    let mut add = |at, lasts, kind| {
        let number = plan.faults.len();
        plan.faults.push(Fault { number, at, lasts, kind });
    };
    let mut last = plan.nodes;
    let mut at = Duration::from_millis(rng.u64(100..3_000));
    while at < plan.lasts {
        let lasts = Duration::from_millis(rng.u64(50..3_000)).min(plan.lasts - at);
        let any = if rng.bool() {
            Target::Node(rng.u64(1..=last))
        } else {
            Target::LeaderOf(rng.u64(0..=plan.groups))
        };
        let kind = match *pick(rng, &on) {
            0 if last < plan.nodes + JOINS_MAX => {
                last += 1;
                if rng.u8(0..5) == 0 {
                    FaultKind::JoinAsReader(last)
                } else {
                    FaultKind::Join(last)
                }
            }
            0 | 1 => FaultKind::Leave(any),
            2 => FaultKind::Replace(any, if rng.bool() { last } else { rng.u64(1..=last) }),
            3 => FaultKind::Move(rng.u64(0..=plan.groups), rng.usize(0..60), rng.usize(0..60)),
            4 => FaultKind::Replicas(rng.u64(1..=5)),
            _ if rng.bool() => FaultKind::Isolate(any),
            _ => FaultKind::Crash(any, crash_kind(rng)),
        };
        add(at, lasts, kind);
        at += Duration::from_millis(rng.u64(1..2 * apart));
    }
    plan.zones = (0..*pick(rng, &[0, 0, 0, 2, 3])).collect();
    if rng.u8(0..4) == 0 {
        let lasts = REPLACE_AFTER + SILENT_MORE;
        let at = Duration::from_millis(rng.u64(100..6_000));
        add(at, lasts, FaultKind::Crash(Target::Node(rng.u64(1..=plan.nodes)), CrashKind::Kill));
        plan.replace_after = Some(REPLACE_AFTER);
        plan.lasts = plan.lasts.max(at + lasts);
    }
    plan.faults.sort_by_key(|fault| (fault.at, fault.number));
}
