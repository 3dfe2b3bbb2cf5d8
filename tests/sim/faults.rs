//! Begins and ends each fault of a plan at its time.
//!
//! Promises: when `run` returns, no fault is in force and every node has been started that is not
//! dead for good.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tetrarch::model::{GroupId, NodeId};
use tokio::time::{sleep, sleep_until};

use super::membership_faults;
use super::plan::{CrashKind, Fault, FaultKind, Target};
use super::world::World;

/// Runs all faults of the plan, then ends those that remain.
pub async fn run(world: &Arc<World>) {
    let begin = tokio::time::Instant::now();
    if let Some(after) = world.plan.replace_after {
        let world = Arc::clone(world);
        drop(tokio::spawn(async move { membership_faults::replace_after(&world, after).await }));
    }
    for fault in world.plan.faults.clone() {
        sleep_until(begin + fault.at).await;
        if world.over.is_cancelled() {
            return;
        }
        world.trace.log(&format!("fault {fault}"));
        let world = Arc::clone(world);
        drop(tokio::spawn(async move { inject(&world, &fault).await }));
    }
    // The last faults end when the plan ends.
    sleep_until(begin + world.plan.lasts + Duration::from_millis(200)).await;
    end_faults(world);
}

/// Ends every fault; tasks of faults that are still running do no harm later.
pub fn end_faults(world: &Arc<World>) {
    world.trace.log("all faults have ended");
    world.network.heal_all();
    world.limit_bandwidth();
    for id in world.used() {
        world.set_slow(id, None);
        world.disk(id).set_budget(None);
        world.start_node(id);
    }
}

async fn inject(world: &Arc<World>, fault: &Fault) {
    let lasts = fault.lasts;
    match &fault.kind {
        FaultKind::Partition(side) => {
            let ids = world.plan.ids().into_iter();
            let other: Vec<u64> = ids.filter(|id| !side.contains(id)).collect();
            let across = |from: &[u64], to: &[u64]| -> Vec<(u64, u64)> {
                from.iter().flat_map(|a| to.iter().map(move |b| (*a, *b))).collect()
            };
            let mut pairs = across(side, &other);
            pairs.extend(across(&other, side));
            cut(world, &pairs, lasts).await;
        }
        FaultKind::Isolate(target) => {
            let Some(id) = world.resolve(*target) else { return };
            let pairs = others(world, id).flat_map(|other| [(id, other), (other, id)]);
            cut(world, &pairs.collect::<Vec<_>>(), lasts).await;
        }
        FaultKind::OneWay(from, to) => cut(world, &[(*from, *to)], lasts).await,
        FaultKind::Mute(target) => {
            let Some(id) = world.resolve(*target) else { return };
            let pairs = others(world, id).map(|other| (id, other));
            cut(world, &pairs.collect::<Vec<_>>(), lasts).await;
        }
        FaultKind::Slow(from, to, time) => {
            let (from, to) = (NodeId(*from), NodeId(*to));
            world.network.set_slow(from, to, Some((*time / 2, *time)));
            sleep(lasts).await;
            world.network.set_slow(from, to, None);
        }
        FaultKind::Loss(per_million) => {
            world.network.set_loss(*per_million);
            sleep(lasts).await;
            world.network.set_loss(0);
        }
        FaultKind::TransferLeader(group, to) => transfer_leader(world, *group, *to).await,
        FaultKind::WallJump(id, ms) => world.wall_offset(*id).store(*ms, Ordering::Relaxed),
        FaultKind::Crash(..) | FaultKind::CrashAll(..) | FaultKind::Death(..) => {
            crash(world, fault).await;
        }
        FaultKind::SlowSync(..) | FaultKind::FailSync(..) | FaultKind::FullDisk(..) => {
            disk(world, fault).await;
        }
        FaultKind::Join(id) | FaultKind::JoinAsReader(id) => world.join(*id),
        FaultKind::Leave(..)
        | FaultKind::Replace(..)
        | FaultKind::Move(..)
        | FaultKind::Replicas(..)
        | FaultKind::CancelRemoval(..)
        | FaultKind::LeaderZone(..) => {
            membership_faults::inject(world, fault).await;
        }
    }
}

async fn crash(world: &Arc<World>, fault: &Fault) {
    match &fault.kind {
        FaultKind::Crash(target, crash_kind) => {
            let Some(id) = world.resolve(*target) else { return };
            world.crash(id, *crash_kind);
            sleep(fault.lasts).await;
            if matches!(crash_kind, CrashKind::MidWrite(_)) {
                // The write at which the power should fail may not have come; then this is a plain
                // power failure.
                world.crash(id, CrashKind::Power);
                world.disk(id).die_at_operation(u64::MAX);
                world.forbid_stop(id, "mid write");
                sleep(Duration::from_millis(50)).await;
            }
            world.start_node(id);
        }
        FaultKind::Death(target) => {
            let Some(id) = world.resolve(*target) else { return };
            world.kill_for_good(id);
        }
        FaultKind::CrashAll(crash_kind) => {
            for id in world.used() {
                world.crash(id, *crash_kind);
            }
            sleep(fault.lasts).await;
            for id in world.used() {
                world.start_node(id);
            }
        }
        _ => {}
    }
}

async fn disk(world: &Arc<World>, fault: &Fault) {
    match &fault.kind {
        FaultKind::SlowSync(target, time) => {
            let Some(id) = world.resolve(*target) else { return };
            world.set_slow(id, Some(*time));
            sleep(fault.lasts).await;
            world.set_slow(id, None);
        }
        FaultKind::FailSync(target) => {
            let Some(id) = world.resolve(*target) else { return };
            world.allow_stop(id, "failing sync");
            let disk = world.disk(id);
            disk.fail_sync(disk.syncs() + 1);
            sleep(fault.lasts).await;
            disk.fail_sync(u64::MAX);
            world.forbid_stop(id, "failing sync");
            world.start_node(id);
        }
        FaultKind::FullDisk(target, bytes) => {
            let Some(id) = world.resolve(*target) else { return };
            world.allow_stop(id, "full disk");
            world.disk(id).set_budget(Some(*bytes));
            sleep(fault.lasts).await;
            world.disk(id).set_budget(None);
            world.forbid_stop(id, "full disk");
            world.start_node(id);
        }
        _ => {}
    }
}

fn others(world: &World, id: u64) -> impl Iterator<Item = u64> {
    world.plan.ids().into_iter().filter(move |other| *other != id)
}

async fn cut(world: &World, pairs: &[(u64, u64)], lasts: Duration) {
    for (from, to) in pairs {
        world.network.cut(NodeId(*from), NodeId(*to));
    }
    sleep(lasts).await;
    for (from, to) in pairs {
        world.network.heal(NodeId(*from), NodeId(*to));
    }
}

async fn transfer_leader(world: &World, group: u64, to: u64) {
    let Some(leader) = world.resolve(Target::LeaderOf(group)) else { return };
    let Some(node) = world.node_run(leader).and_then(|node_run| node_run.up()) else { return };
    let Some(group) = node.groups().group(GroupId(group)) else { return };
    let taken = group.transfer_leader(NodeId(to)).await;
    world.trace.log(&format!("group {} handed to node {to}: {taken}", group.id()));
}
