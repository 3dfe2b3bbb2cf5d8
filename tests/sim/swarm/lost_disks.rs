//! Faults that take durable data from a node, and the operator who deals with that node.
//!
//! Each is a sequence of steps that independent faults would hardly ever form. No other fault is in
//! force meanwhile, since an old copy is only recognized by a peer that remembers the original.
//!
//! Promises: the node must serve or stop. A log that has lost durable entries must not open, except that
//! of an old copy, which must not vote. A node that stops at each start is replaced, as
//! `docs/guides/membership.md` says.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tetrarch::storage::disk::SimDisk;
use tetrarch::storage::{Disk, OpenMode};
use tetrarch_recovery::NodeDirectory;
use tokio::time::sleep;

use super::user::{RETRY, User, Verdict};
use crate::simulation::faults::{isolate, stop_cleanly};
use crate::simulation::node_run::chain;
use crate::simulation::plan::{CrashKind, Fault, FaultKind, FileKind, pick};
use crate::simulation::request::{RequestOutcome, post, send};
use crate::simulation::run::eventually;
use crate::simulation::world::World;

/// The time in which the founders store their first catalog. Until then their logs have no marks.
const FOUNDING: Duration = Duration::from_millis(2_500);

/// How long the original of a copy goes on: all peers learn meanwhile that its log has grown.
const ORIGINAL_RUNS: Duration = Duration::from_millis(1_500);

/// How long a node is down before it starts again.
const DOWNTIME: Duration = Duration::from_millis(400);

/// How often a node may stop before the operator replaces it. It repairs a checkpoint at the start
/// after the one that has found the damage.
const STOPS_MAX: u32 = 2;

/// What is known about the one disk that a run may damage.
#[derive(Debug, Default)]
pub struct LostDisk {
    /// A node to which clients send eventual writes, and their longest pause.
    pub busy_site: Option<(u64, Duration)>,
    /// The node, and the time of the damage.
    damaged: Option<(u64, Duration)>,
    is_old_copy: bool,
    /// What the log of an old copy lacks.
    pub missing: Option<String>,
    /// Whether the node serves in spite of a damaged file. It must then have lost nothing.
    is_harmless: bool,
    stops: u32,
}

impl LostDisk {
    /// Returns whether the disk of this node was damaged.
    pub fn is_of(&self, node: u64) -> bool {
        self.damaged.is_some_and(|(damaged, _)| damaged == node)
    }

    /// Returns whether this node went back to an old copy.
    pub fn went_back(&self, node: u64) -> bool {
        self.is_of(node) && self.is_old_copy
    }

    /// Returns whether the log of this node lacks votes or entries that were durable.
    pub fn lacks_entries(&self, node: u64) -> bool {
        self.is_of(node) && self.missing.is_some()
    }

    /// Returns whether a write may be gone that only this node had at some time. After a rescue, those
    /// that an old copy has taken are not.
    pub fn took(&self, node: u64, at: Duration, is_rescued: bool) -> bool {
        let is_earlier = self.damaged.is_some_and(|(_, damaged)| at <= damaged);
        self.is_of(node) && !self.is_harmless && (is_earlier || !is_rescued)
    }
}

/// Returns the node whose disk is lost, once it is given up.
pub fn given_up(world: &World) -> Option<u64> {
    world.used().into_iter().find(|id| world.is_dead(*id))
}

/// Exports a namespace from a refused old copy, as `tetrarch inspect --export` does.
pub fn export_old_copy(user: &User, namespace: &str) -> Verdict<Option<Bytes>> {
    let node = given_up(&user.world).filter(|id| user.world.lost_disk.lock().went_back(*id));
    let Some(disk) = node.map(|id| user.world.disk(id)) else { return Ok(None) };
    let root = copy_to_directory(disk);
    let mut export = Vec::new();
    NodeDirectory::open(root.path(), &user.env())
        .and_then(|copy| copy.export(namespace, &mut |bytes| export.extend_from_slice(bytes)))
        .map_err(|error| format!("cannot export {namespace} of the old copy: {}", chain(&error)))?;
    Ok(Some(export.into()))
}

/// Copies the files of a disk to a real directory.
pub fn copy_to_directory(disk: &SimDisk) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for path in disk.paths() {
        std::fs::create_dir_all(root.path().join(path.parent().unwrap())).unwrap();
        std::fs::write(root.path().join(&path), read(disk, &path)).unwrap();
    }
    root
}

/// Copies the files of a real directory to a disk.
pub fn copy_from_directory(root: &Path, disk: &SimDisk) {
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(root.join(&directory)).unwrap() {
            let path = directory.join(entry.unwrap().file_name());
            if root.join(&path).is_dir() {
                disk.create_dir(&path).unwrap();
                directories.push(path);
            } else {
                let file = disk.open(&path, OpenMode::Create).unwrap();
                file.write_at(0, &std::fs::read(root.join(&path)).unwrap()).unwrap();
                file.sync().unwrap();
            }
        }
        disk.sync_dir(&directory).unwrap();
    }
}

fn read(disk: &SimDisk, path: &Path) -> Vec<u8> {
    let file = disk.open(path, OpenMode::Read).unwrap();
    let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
    file.read_at(0, &mut bytes).unwrap();
    bytes
}

/// Injects a fault, and waits until its node serves or is given up. Returns whether it was injected.
pub async fn inject(world: &Arc<World>, fault: &Fault) -> bool {
    let all_serve = || world.members().into_iter().all(|id| runs_replicas(world, id));
    if !eventually(all_serve).await {
        world.fail("liveness: a node does not start between two faults".to_owned());
    }
    sleep(FOUNDING.saturating_sub(world.trace.now())).await;
    let (node, is_injected) = match fault.kind {
        FaultKind::OldCopy { node, is_clean, restarts } => {
            let copy = outdated_copy(world, node, is_clean).await;
            run_offline(world, node, &copy, fault.lasts, restarts).await;
            (node, true)
        }
        FaultKind::TruncatedFile { node, file, all_crash }
        | FaultKind::MissingFile { node, file, all_crash } => {
            // Nodes that crash may forget how far the logs of their peers were.
            let crashed = if all_crash { world.members() } else { vec![node] };
            crashed.iter().for_each(|id| world.crash(*id, CrashKind::Kill));
            let removes = matches!(fault.kind, FaultKind::MissingFile { .. });
            let is_injected = damage_file(world, node, file, removes).is_some();
            sleep(DOWNTIME).await;
            crashed.iter().for_each(|id| world.start_node(*id));
            (node, is_injected)
        }
        _ => return false,
    };
    if !eventually(|| world.is_dead(node) || runs_replicas(world, node)).await {
        world.fail(format!("liveness: node {node} neither uses nor refuses its directory"));
    }
    let mut lost = world.lost_disk.lock();
    lost.is_harmless = !lost.is_old_copy && !world.is_dead(node);
    is_injected
}

fn runs_replicas(world: &World, id: u64) -> bool {
    let node = world.node_run(id).and_then(|run| run.up());
    node.is_some_and(|node| !node.groups().all().is_empty())
}

/// Copies a node's directory, lets the node go on, and kills it.
async fn outdated_copy(world: &Arc<World>, node: u64, is_clean: bool) -> SimDisk {
    let copy = SimDisk::new();
    world.lost_disk.lock().busy_site = Some((node, RETRY / 2));
    sleep(RETRY).await;
    if is_clean {
        stop_cleanly(world, node).await;
    }
    copy.copy_from(world.disk(node));
    world.start_node(node);
    eventually(|| runs_replicas(world, node)).await;
    sleep(ORIGINAL_RUNS).await;
    world.crash(node, CrashKind::Kill);
    copy
}

/// Starts a node from a copy while it is cut off, and lets it take many eventual writes.
async fn run_offline(
    world: &Arc<World>,
    node: u64,
    copy: &SimDisk,
    lasts: Duration,
    restarts: bool,
) {
    world.trace.log(&format!("node {node} goes back to its copy"));
    world.disk(node).copy_from(copy);
    world.lost_disk.lock().damaged = Some((node, world.trace.now()));
    world.lost_disk.lock().is_old_copy = true;
    let offline = async {
        world.start_node(node);
        world.lost_disk.lock().busy_site = Some((node, Duration::from_millis(2)));
        sleep(lasts).await;
        world.lost_disk.lock().busy_site = None;
        if restarts {
            stop_cleanly(world, node).await;
            world.start_node(node);
        }
    };
    isolate(world, node, offline).await;
}

/// Removes a file, or cuts it within its data. Returns `None` if there is no such file.
fn damage_file(world: &World, node: u64, kind: FileKind, removes: bool) -> Option<()> {
    let mut rng = fastrand::Rng::with_seed(world.random_below(u64::MAX));
    let disk = world.disk(node);
    let named = |prefix: &str| -> Vec<PathBuf> {
        disk.paths().into_iter().filter(|it| it.to_string_lossy().starts_with(prefix)).collect()
    };
    let path = match kind {
        FileKind::NewestSegment => named("log/segment-").pop(),
        FileKind::Checkpoint => rng.choice(named("checkpoints/")),
        FileKind::Any => rng.choice(named("")),
    }?;
    if removes {
        disk.remove(&path).and_then(|()| disk.sync_dir(path.parent().unwrap())).unwrap();
        world.trace.log(&format!("node {node} loses {}", path.display()));
    } else {
        let file = disk.open(&path, OpenMode::ReadWrite).unwrap();
        let length = rng.usize(0..=read(disk, &path).iter().rposition(|byte| *byte != 0)?);
        // A file system loses whole blocks, and an interrupted copy ends anywhere.
        let length = length - length % pick(&mut rng, &[1, 512, 4096]);
        file.set_len(length as u64).and_then(|()| file.sync()).unwrap();
        world.trace.log(&format!("node {node} keeps {length} bytes of {}", path.display()));
    }
    world.lost_disk.lock().damaged = Some((node, world.trace.now()));
    Some(())
}

/// Fails if the node whose log went back in time takes part in a group.
pub fn check_votes(world: &World) {
    let lost = world.lost_disk.lock();
    if let (Some((node, _)), Some(missing)) = (lost.damaged, &lost.missing)
        && runs_replicas(world, node)
    {
        world.fail(format!("a disk that went back never votes: node {node} does; {missing}"));
    }
}

/// Starts the node with the damaged disk again after it has stopped by itself, or replaces it.
pub async fn restart_or_replace(world: Arc<World>, node: u64) {
    world.lost_disk.lock().stops += 1;
    if world.lost_disk.lock().stops < STOPS_MAX {
        sleep(DOWNTIME).await;
        return world.start_node(node);
    }
    let spare = world.plan.spare.expect("a plan that loses a disk has a spare node");
    world.lost_disk.lock().is_harmless = false;
    world.kill_for_good(node);
    world.join(spare);
    let order = json!({"old": node, "new": spare, "drop_writes": true}).to_string();
    while world.members().contains(&node) {
        sleep(RETRY).await;
        let Some(member) = world.any_member(spare) else { continue };
        let outcome = send(&world, member, post("/v1/cluster/replace", &order)).await;
        world.trace.log(&format!("node {member} is asked for {order}: {outcome:?}"));
        if matches!(outcome, RequestOutcome::Applied(_)) {
            return;
        }
    }
}
