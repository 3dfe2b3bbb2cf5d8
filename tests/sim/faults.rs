//! Begins and ends each fault of a plan at its time.
//!
//! Promises: when `run` returns, no fault is in force and every node has been started that is not
//! dead for good.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tetrarch::model::{GroupId, NodeId};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::calm::Disturbance;
use super::membership_faults;
use super::plan::{CrashKind, Fault, FaultKind, Target};
use super::regions::faults::{change_catalog, cut_at_change, flap};
use super::swarm::lost_disks;
use super::world::World;

/// The virtual time within which a node stops cleanly.
const STOP_MAX: Duration = Duration::from_secs(30);

/// Runs all faults of the plan, then ends those that remain.
pub async fn run(world: &Arc<World>) {
    let (mut begin, mut running) = (Instant::now(), Vec::new());
    world.activity.lock().has_faults = true;
    if let Some(after) = world.plan.replace_after {
        let world = Arc::clone(world);
        drop(tokio::spawn(async move { membership_faults::replace_after(&world, after).await }));
    }
    for fault in world.plan.faults.clone() {
        sleep_until(begin + fault.at).await;
        if world.over.is_cancelled() {
            return;
        }
        if fault.kind.loses_disk() {
            // It runs alone, and the rest of the plan waits for it.
            join_all(running.drain(..)).await;
            let at = fault.at;
            inject_and_note(Arc::clone(world), fault).await;
            begin = Instant::now() - at;
        } else {
            running.push(tokio::spawn(inject_and_note(Arc::clone(world), fault)));
        }
    }
    // The last faults end when the plan ends.
    sleep_until(begin + world.plan.lasts + Duration::from_millis(200)).await;
    end_faults(world);
}

/// Ends every fault; tasks of faults that are still running do no harm later.
pub fn end_faults(world: &Arc<World>) {
    world.trace.log("all faults have ended");
    world.activity.lock().has_faults = false;
    world.network.heal_all();
    world.reset_links();
    for id in world.used() {
        world.set_slow(id, None);
        world.disk(id).set_budget(None);
        world.wall_offset(id).store(0, Ordering::Relaxed);
        world.start_node(id);
    }
}

async fn inject_and_note(world: Arc<World>, fault: Fault) {
    world.trace.log(&format!("fault {fault}"));
    let began = world.trace.now();
    let is_of_disk = fault.kind.loses_disk()
        || matches!(fault.kind, FaultKind::SmallDisk(..) | FaultKind::FullDisk(..));
    let note_end = |end: Duration| {
        if is_of_disk {
            world.activity.lock().disk_faults.insert(fault.number, end);
        }
    };
    note_end(Duration::MAX);
    let disturbance = Disturbance::of_fault(&world, &fault.kind);
    let injected = inject(&world, &fault).await;
    drop(disturbance);
    note_end(world.trace.now());
    if injected.is_some() {
        // A command or a join has its effects after it has returned.
        let ended = world.trace.now().max(began + fault.lasts);
        world.activity.lock().note_fault(&fault.kind, began..=ended);
    }
}

/// Begins and ends a fault. Returns `None` if it had no target, or was refused.
async fn inject(world: &Arc<World>, fault: &Fault) -> Option<()> {
    let lasts = fault.lasts;
    match &fault.kind {
        FaultKind::Partition(side) => cut(world, &links_across(world, side), sleep(lasts)).await,
        FaultKind::CutOffZone(zone) => cut_off_zone(world, zone, sleep(lasts)).await,
        FaultKind::FlapZone(zone) => flap(world, zone, fault).await,
        FaultKind::CutAtChange(zone, change) => cut_at_change(world, zone, *change, fault).await,
        FaultKind::ChangeCatalog(zone, change) => change_catalog(world, zone, *change, fault).await,
        FaultKind::Isolate(target) => isolate(world, world.resolve(*target)?, sleep(lasts)).await,
        FaultKind::OneWay(from, to) => cut(world, &[(*from, *to)], sleep(lasts)).await,
        FaultKind::Mute(target) => {
            let id = world.resolve(*target)?;
            let pairs = others(world, id).map(|other| (id, other));
            cut(world, &pairs.collect::<Vec<_>>(), sleep(lasts)).await;
        }
        FaultKind::Slow(from, to, time) => {
            let (from, to) = (NodeId(*from), NodeId(*to));
            world.network.set_slow(from, to, Some((*time / 2, *time)));
            sleep(lasts).await;
            world.reset_delay(from.0, to.0);
        }
        FaultKind::Gray(sickness, target) => {
            let id = world.resolve(*target)?;
            sickness.set(world, id, true);
            sleep(lasts).await;
            sickness.set(world, id, false);
        }
        FaultKind::Loss(per_million) => {
            world.network.set_loss(*per_million);
            sleep(lasts).await;
            world.network.set_loss(0);
        }
        FaultKind::TransferLeader(group, to) => transfer_leader(world, *group, *to).await?,
        FaultKind::WallJump(id, ms) => world.wall_offset(*id).store(*ms, Ordering::Relaxed),
        FaultKind::WrongYear(id, ms) => {
            world.wall_offset(*id).store(*ms, Ordering::Relaxed);
            sleep(lasts).await;
            world.wall_offset(*id).store(0, Ordering::Relaxed);
        }
        FaultKind::OldCopy { .. }
        | FaultKind::TruncatedFile { .. }
        | FaultKind::MissingFile { .. } => {
            lost_disks::inject(world, fault).await.then_some(())?;
        }
        FaultKind::Crash(..)
        | FaultKind::Restart(..)
        | FaultKind::CrashAll(..)
        | FaultKind::Death(..) => {
            crash(world, fault).await?;
        }
        FaultKind::SlowSync(..)
        | FaultKind::FailSync(..)
        | FaultKind::FullDisk(..)
        | FaultKind::SmallDisk(..) => {
            disk(world, fault).await?;
        }
        FaultKind::Join(id) | FaultKind::JoinAsReader(id) => world.join(*id),
        FaultKind::Leave(..)
        | FaultKind::Replace(..)
        | FaultKind::Move(..)
        | FaultKind::Replicas(..)
        | FaultKind::CancelRemoval(..)
        | FaultKind::LeaderZone(..) => {
            membership_faults::inject(world, fault).await.then_some(())?;
        }
    }
    Some(())
}

/// Returns the links between `side` and the other nodes, in both directions.
fn links_across(world: &World, side: &[u64]) -> Vec<(u64, u64)> {
    let ids = world.plan.ids().into_iter();
    let other: Vec<u64> = ids.filter(|id| !side.contains(id)).collect();
    let across = |from: &[u64], to: &[u64]| -> Vec<(u64, u64)> {
        from.iter().flat_map(|a| to.iter().map(move |b| (*a, *b))).collect()
    };
    [across(side, &other), across(&other, side)].concat()
}

async fn crash(world: &Arc<World>, fault: &Fault) -> Option<()> {
    match &fault.kind {
        FaultKind::Crash(target, crash_kind) => {
            let id = world.resolve(*target)?;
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
        FaultKind::Restart(target) => {
            let id = world.resolve(*target)?;
            tokio::join!(stop_cleanly(world, id), sleep(fault.lasts));
            world.start_node(id);
        }
        FaultKind::Death(target) => {
            let id = world.resolve(*target)?;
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
    Some(())
}

async fn disk(world: &Arc<World>, fault: &Fault) -> Option<()> {
    match &fault.kind {
        FaultKind::SlowSync(target, time) => {
            let id = world.resolve(*target)?;
            world.set_slow(id, Some(*time));
            sleep(fault.lasts).await;
            world.set_slow(id, None);
        }
        FaultKind::FailSync(target) => {
            let id = world.resolve(*target)?;
            world.allow_stop(id, "failing sync");
            let disk = world.disk(id);
            let failing = disk.syncs() + 1;
            disk.fail_sync(failing);
            sleep(fault.lasts).await;
            disk.fail_sync(u64::MAX);
            // A node that is shutting down reports the failure only at its end.
            let stopping = world.node_run(id).filter(|it| it.stopping.is_cancelled());
            if let Some(node_run) = stopping.filter(|_| disk.syncs() >= failing) {
                node_run.ended.cancelled().await;
            }
            world.forbid_stop(id, "failing sync");
            world.start_node(id);
        }
        FaultKind::SmallDisk(target, bytes) => {
            let id = world.resolve(*target)?;
            world.disk(id).set_capacity(Some(world.disk(id).used_bytes() + bytes));
            sleep(fault.lasts).await;
            world.disk(id).set_capacity(None);
        }
        FaultKind::FullDisk(target, bytes) => {
            let id = world.resolve(*target)?;
            world.disk(id).set_budget(Some(*bytes));
            sleep(fault.lasts).await;
            world.disk(id).set_budget(None);
        }
        _ => {}
    }
    Some(())
}

fn others(world: &World, id: u64) -> impl Iterator<Item = u64> {
    world.plan.ids().into_iter().filter(move |other| *other != id)
}

/// Stops a node as a signal does, and waits for its end.
pub async fn stop_cleanly(world: &World, id: u64) {
    let Some(node_run) = world.node_run(id) else { return };
    node_run.stopping.cancel();
    if timeout(STOP_MAX, node_run.ended.cancelled()).await.is_err() {
        world.fail(format!("liveness: node {id} does not stop"));
    }
}

/// Disconnects a node from all others while some work runs.
pub async fn isolate<T>(world: &World, id: u64, work: impl Future<Output = T>) -> T {
    let pairs = others(world, id).flat_map(|other| [(id, other), (other, id)]);
    cut(world, &pairs.collect::<Vec<_>>(), work).await
}

/// Disconnects the nodes of a zone from all others while some work runs.
pub async fn cut_off_zone<T>(world: &World, zone: &str, work: impl Future<Output = T>) -> T {
    let side: Vec<u64> =
        world.plan.ids().into_iter().filter(|id| world.plan.region(*id) == zone).collect();
    cut(world, &links_across(world, &side), Box::pin(work)).await
}

/// Cuts links while some work runs.
pub async fn cut<T>(world: &World, pairs: &[(u64, u64)], work: impl Future<Output = T>) -> T {
    let _disturbance = Disturbance::of_links(world, pairs.to_vec());
    for (from, to) in pairs {
        world.network.cut(NodeId(*from), NodeId(*to));
    }
    let result = work.await;
    for (from, to) in pairs {
        world.network.heal(NodeId(*from), NodeId(*to));
    }
    result
}

/// Hands a group to a node. Returns `None` if it has no leader, or that refuses.
pub async fn transfer_leader(world: &World, group: u64, to: u64) -> Option<()> {
    let leader = world.resolve(Target::LeaderOf(group))?;
    let node = world.node_run(leader).and_then(|node_run| node_run.up())?;
    let group = node.groups().group(GroupId(group))?;
    let taken = group.transfer_leader(NodeId(to)).await;
    world.trace.log(&format!("group {} handed to node {to}: {taken}", group.id()));
    taken.then_some(())
}
