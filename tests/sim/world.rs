//! The simulated machines: nodes, disks, network, and the state that all parts of the simulation
//! share.
//!
//! Promises: each node has at most one run at a time; the next run of a node must have everything
//! that its log reported as durable. The first violation ends the simulation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tetrarch::model::{GroupId, NodeId};
use tetrarch::peer::{HandshakeRejection, MemoryNetwork};
use tetrarch::placement::{Catalog, NodeState};
use tetrarch::storage::disk::SimDisk;
use tetrarch::storage::log::Log;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::copies::Moved;
use super::members::Members;
use super::mirror::{Fingerprint, Mirror};
use super::node_run::{self, NodeRun};
use super::plan::{CrashKind, Plan, Target};
use super::swarm::coverage::Activity;
use super::swarm::lost_disks::{self, LostDisk};
use super::timeline::CheckedTimeline;
use super::trace::Trace;
use super::voters::Voters;

/// The state of a simulation.
pub struct World {
    /// The plan.
    pub plan: Plan,
    /// The network.
    pub network: MemoryNetwork,
    /// When it began.
    pub start: Instant,
    /// The trace.
    pub trace: Trace,
    /// Cancelled by the first violation.
    pub over: CancellationToken,
    /// When faults were in force and features were used.
    pub activity: Mutex<Activity>,
    /// The disk that has lost durable data.
    pub lost_disk: Mutex<LostDisk>,
    /// The nodes that have new addresses, in a copy of a cluster.
    pub moved: Moved,
    /// The setting `founding-wait`; zero unless members of an earlier cluster may be left.
    pub founding_wait: Duration,
    machines: BTreeMap<u64, Machine>,
    node_runs: Mutex<BTreeMap<u64, Arc<NodeRun>>>,
    mirrors: Mutex<(BTreeMap<u64, Mirror>, Voters)>,
    members: Mutex<Members>,
    /// Per node and group, the last entry that the node knew to be committed.
    committed: Mutex<BTreeMap<u64, BTreeMap<u64, u64>>>,
    violation: Mutex<Option<String>>,
    rng: Mutex<fastrand::Rng>,
    numbers: AtomicU64,
}

struct Machine {
    /// Whether its node is a founding member or has been told to join.
    is_used: AtomicBool,
    /// Whether its node does not start again when the faults end.
    is_dead: AtomicBool,
    disk: SimDisk,
    timeline: Arc<CheckedTimeline>,
    wall_offset_ms: Arc<AtomicI64>,
    /// The duration of a sync while the disk is slow.
    slow: Mutex<Option<Duration>>,
    /// Faults of the disk for which the node may stop by itself, and the number of each.
    stop_reasons: Mutex<BTreeMap<&'static str, u32>>,
    /// Whether the last run ended during a write.
    was_cut: Mutex<bool>,
}

impl World {
    /// Creates the machines, without nodes.
    pub fn new(plan: Plan, trace: Trace) -> Arc<Self> {
        let machine = |id| {
            let machine = Machine {
                is_used: AtomicBool::new(id <= plan.nodes),
                is_dead: AtomicBool::new(false),
                disk: SimDisk::new(),
                timeline: Arc::default(),
                wall_offset_ms: Arc::default(),
                slow: Mutex::default(),
                stop_reasons: Mutex::default(),
                was_cut: Mutex::new(false),
            };
            (id, machine)
        };
        let network = MemoryNetwork::new(plan.seed);
        network.set_delay(plan.delay.0, plan.delay.1);
        Arc::new(Self {
            machines: plan.ids().into_iter().map(machine).collect(),
            network,
            start: Instant::now(),
            trace,
            over: CancellationToken::new(),
            activity: Mutex::default(),
            lost_disk: Mutex::default(),
            moved: Moved::default(),
            founding_wait: Duration::ZERO,
            node_runs: Mutex::default(),
            mirrors: Mutex::default(),
            members: Mutex::default(),
            committed: Mutex::default(),
            violation: Mutex::default(),
            rng: Mutex::new(fastrand::Rng::with_seed(plan.seed ^ 0x5151)),
            numbers: AtomicU64::new(0),
            plan,
        })
    }

    /// Returns a node's disk.
    pub fn disk(&self, id: u64) -> &SimDisk {
        &self.machines[&id].disk
    }

    /// Returns the store of a node's timeline.
    pub fn timeline(&self, id: u64) -> Arc<CheckedTimeline> {
        Arc::clone(&self.machines[&id].timeline)
    }

    /// Returns the offset of a node's wall clock.
    pub fn wall_offset(&self, id: u64) -> Arc<AtomicI64> {
        Arc::clone(&self.machines[&id].wall_offset_ms)
    }

    /// Makes a node's syncs slow, or ends that.
    pub fn set_slow(&self, id: u64, slow: Option<Duration>) {
        *self.machines[&id].slow.lock() = slow;
    }

    /// Allows a node to stop by itself, for this reason.
    pub fn allow_stop(&self, id: u64, why: &'static str) {
        *self.machines[&id].stop_reasons.lock().entry(why).or_default() += 1;
    }

    /// Withdraws that.
    pub fn forbid_stop(&self, id: u64, why: &'static str) {
        let mut stop_reasons = self.machines[&id].stop_reasons.lock();
        if let Some(count) = stop_reasons.get_mut(why) {
            *count -= 1;
        }
        stop_reasons.retain(|_, count| *count > 0);
    }

    /// Returns a random number below a limit.
    pub fn random_below(&self, below: u64) -> u64 {
        self.rng.lock().u64(0..below)
    }

    /// Returns the duration of a node's next sync.
    pub fn sync_time(&self, id: u64) -> Duration {
        let (shortest, longest) = self.plan.sync;
        if let Some(slow) = *self.machines[&id].slow.lock() {
            return slow / 2 + slow.mul_f64(self.rng.lock().f64() / 2.0);
        }
        let spread = (longest - shortest).mul_f64(self.rng.lock().f64());
        (shortest + spread + self.plan.sites.sync(id)).max(Duration::from_millis(1))
    }

    /// Returns the present runs, by node.
    pub fn node_runs(&self) -> Vec<Arc<NodeRun>> {
        self.node_runs.lock().values().cloned().collect()
    }

    /// Returns the present run of a node, if it has one.
    pub fn node_run(&self, id: u64) -> Option<Arc<NodeRun>> {
        self.node_runs.lock().get(&id).cloned()
    }

    /// Returns the founding members and the nodes that have been told to join, except those that are
    /// known to be removed.
    pub fn members(&self) -> Vec<u64> {
        let members = self.members.lock();
        self.used().into_iter().filter(|id| !members.is_removed(*id)).collect()
    }

    /// Returns the members that are not dead for good.
    pub fn living_members(&self) -> Vec<u64> {
        self.members().into_iter().filter(|id| !self.is_dead(*id)).collect()
    }

    /// Returns whether a node is dead for good.
    pub fn is_dead(&self, id: u64) -> bool {
        self.machines[&id].is_dead.load(Ordering::Relaxed)
    }

    /// Returns whether most of these nodes are not dead for good.
    pub fn has_living_majority(&self, nodes: &BTreeSet<u64>) -> bool {
        let living = self.living_members();
        nodes.iter().filter(|id| living.contains(id)).count() * 2 > nodes.len()
    }

    /// Returns the founding members and the nodes that have been told to join.
    pub fn used(&self) -> Vec<u64> {
        let used = self.machines.iter().filter(|(_, m)| m.is_used.load(Ordering::Relaxed));
        used.map(|(id, _)| *id).collect()
    }

    /// Returns a random running node, if there is one other than this.
    pub fn any_member(&self, except: u64) -> Option<u64> {
        let running = self.node_runs().into_iter().filter(|run| run.id != except);
        let running: Vec<u64> =
            running.filter(|run| run.up().is_some()).map(|run| run.id).collect();
        self.rng.lock().choice(running)
    }

    /// Returns the newest catalog of a running node.
    pub fn catalog(&self) -> Option<Arc<Catalog>> {
        let of = |run: Arc<NodeRun>| run.up()?.groups().catalog().borrow().clone();
        self.node_runs().into_iter().filter_map(of).max_by_key(|catalog| catalog.epoch)
    }

    /// Records the changes of the members that the newest catalog shows.
    pub fn observe_members(&self) {
        if let Some(catalog) = self.catalog() {
            self.members.lock().observe(&catalog);
        }
    }

    /// Returns what the catalogs have shown so far.
    pub fn member_history(&self) -> MutexGuard<'_, Members> {
        self.members.lock()
    }

    /// Passes on the durable entries of all disks, and the voters of all groups.
    pub fn with_mirrors<T>(&self, f: impl FnOnce(&BTreeMap<u64, Mirror>, &Voters) -> T) -> T {
        let mirrors = self.mirrors.lock();
        f(&mirrors.0, &mirrors.1)
    }

    /// Ends the simulation after a violation.
    pub fn fail(&self, what: String) {
        self.trace.log(&format!("BROKEN {what}"));
        self.violation.lock().get_or_insert(what);
        self.over.cancel();
    }

    /// Returns the first violation.
    pub fn violation(&self) -> Option<String> {
        self.violation.lock().clone()
    }

    /// Starts a new node, which joins the cluster.
    pub fn join(self: &Arc<Self>, id: u64) {
        self.machines[&id].is_used.store(true, Ordering::Relaxed);
        self.start_node(id);
    }

    /// Kills a node for good, unless it is the last member that lives.
    pub fn kill_for_good(self: &Arc<Self>, id: u64) {
        if self.living_members().iter().any(|other| *other != id) {
            self.machines[&id].is_dead.store(true, Ordering::Relaxed);
            self.end(id, false, "died");
        }
    }

    /// Starts the nodes that were dead for good.
    pub fn revive(self: &Arc<Self>) {
        for (id, machine) in &self.machines {
            if machine.is_dead.swap(false, Ordering::Relaxed) {
                self.start_node(*id);
            }
        }
    }

    /// Starts a node, unless it runs, is dead for good or has not been told to join.
    pub fn start_node(self: &Arc<Self>, id: u64) {
        if !self.machines[&id].is_used.load(Ordering::Relaxed) || self.is_dead(id) {
            return;
        }
        let mut node_runs = self.node_runs.lock();
        if node_runs.contains_key(&id) {
            return;
        }
        let number = self.numbers.fetch_add(1, Ordering::Relaxed) + 1;
        let node_run = Arc::new(NodeRun::new(self, id, number));
        node_runs.insert(id, Arc::clone(&node_run));
        drop(node_runs);
        self.trace.log(&format!("start node {id}"));
        drop(tokio::spawn(node_run::execute(Arc::clone(self), node_run)));
    }

    /// Stops a node, if it runs. `MidWrite` only schedules the power failure.
    pub fn crash(self: &Arc<Self>, id: u64, crash_kind: CrashKind) {
        match crash_kind {
            CrashKind::Kill => self.end(id, false, "killed"),
            CrashKind::Power => self.end(id, true, "lost power"),
            CrashKind::MidWrite(operations) => {
                let disk = self.disk(id);
                self.allow_stop(id, "mid write");
                disk.die_at_operation(disk.operations() + operations);
            }
        }
    }

    /// Ends the run of a node, with or without a power failure.
    pub fn end(self: &Arc<Self>, id: u64, power: bool, how: &str) {
        self.observe_members();
        self.observe_committed_voters();
        let Some(node_run) = self.node_runs.lock().remove(&id) else { return };
        self.trace.log(&format!("node {id} {how}"));
        node_run.ended.cancel();
        node_run.env.tasks.stop();
        self.network.detach(NodeId(id));
        let machine = &self.machines[&id];
        let log = node_run.node.get().map(|node| node.groups().log().clone());
        if log.is_some_and(|log| log.poisoned().is_some()) {
            *machine.was_cut.lock() = true;
        }
        if power {
            machine.disk.power_cut(self.random_below(u64::MAX));
        } else {
            machine.disk.kill();
        }
        drop(tokio::spawn(async move { node_run::end_tasks(&node_run).await }));
    }

    /// Handles a run that ended by itself.
    pub fn ended(self: &Arc<Self>, node_run: &NodeRun, reason: &str) {
        let machine = &self.machines[&node_run.id];
        let stop_reasons = machine.stop_reasons.lock().clone();
        self.observe_members();
        let is_removed = self.members.lock().is_removed(node_run.id);
        if is_removed && reason.contains(&HandshakeRejection::Removed.to_string()) {
            self.end(node_run.id, false, "ended, since it was removed");
            return;
        }
        let may_refuse = self.lost_disk.lock().is_of(node_run.id) && !reason.contains("panicked");
        if stop_reasons.is_empty() && may_refuse {
            self.end(node_run.id, false, &format!("refuses its directory: {reason}"));
            drop(tokio::spawn(lost_disks::restart_or_replace(Arc::clone(self), node_run.id)));
            return;
        }
        if stop_reasons.is_empty() {
            // A leader stops when a follower's log goes back, perhaps before the observer has seen that follower.
            lost_disks::check_votes(self);
            self.fail(format!("node {} stopped by itself: {reason}", node_run.id));
            return;
        }
        *machine.was_cut.lock() = true;
        let power = stop_reasons.contains_key("mid write");
        self.trace.log(&format!("node {} stops: {reason}", node_run.id));
        self.end(node_run.id, power, "ended by its disk");
    }

    /// Checks that a log that was opened has everything that it reported as durable.
    pub fn opened(&self, node_run: &NodeRun, log: &Log) {
        let was_cut = std::mem::take(&mut *self.machines[&node_run.id].was_cut.lock());
        let mut mirrors = self.mirrors.lock();
        let (mirrors, voters) = &mut *mirrors;
        let mirror = mirrors.entry(node_run.id).or_default();
        let committed = self.committed.lock().get(&node_run.id).cloned().unwrap_or_default();
        let removable = self.members.lock().given_up(node_run.id);
        let kept = mirror.is_kept_by(log, was_cut, &committed, &removable);
        if kept.is_err() && self.lost_disk.lock().went_back(node_run.id) {
            // The record stays: earlier commits have rightly counted on this disk.
            self.lost_disk.lock().missing = kept.err();
            return;
        }
        *mirror = Mirror::default();
        // Nothing can be missing in a new record.
        drop(mirror.refresh(log, voters));
        if let Err(lost) = kept {
            self.fail(format!("flushed survives: node {}: {lost}", node_run.id));
        }
    }

    /// Records that a node's log was written and synced. A voter must not have deleted its log.
    pub fn driven(&self, node_run: &NodeRun, log: &Log) {
        let id = node_run.id;
        if self.lost_disk.lock().lacks_entries(id) {
            return;
        }
        let mut deleted = {
            let (mirrors, voters) = &mut *self.mirrors.lock();
            mirrors.entry(id).or_default().refresh(log, voters)
        };
        if !deleted.is_empty() {
            self.observe_committed_voters();
            self.observe_members();
            deleted.retain(|group| !self.members.lock().is_dropped(*group));
        }
        let voters = &self.mirrors.lock().1;
        if let Some(group) = deleted.into_iter().find(|group| voters.is_voter(*group, id)) {
            self.fail(format!("voters keep their logs: node {id} deleted that of group {group}"));
        }
    }

    /// Records that a node knows these entries, and all before the index, to be committed.
    pub fn knows_committed(&self, id: u64, group: u64, index: u64, entries: &[Fingerprint]) {
        let voters = &mut self.mirrors.lock().1;
        for (entry, _) in entries {
            voters.commit(group, *entry);
        }
        let mut committed = self.committed.lock();
        let known = committed.entry(id).or_default().entry(group).or_default();
        *known = index.max(*known);
    }

    /// Records the voters that the replicas use. A leader counts new voters as soon as it has proposed
    /// them, before any disk has the entry. A reader must never be one of them.
    pub fn observe_voters(&self) {
        let runs = self.node_runs();
        let voters = &mut self.mirrors.lock().1;
        for node in runs.iter().filter_map(|run| run.up()) {
            for group in node.groups().all() {
                let Some((id, sets)) = group.voter_sets() else { continue };
                if let Some(node) = sets.iter().flatten().find(|node| self.plan.is_reader(**node)) {
                    self.fail(format!("readers never vote: node {node} in group {}", group.id()));
                }
                voters.set(group.id().0, id, sets);
            }
        }
    }

    /// Records which of these voters are committed. The observer misses an entry that is purged between
    /// two of its checks.
    fn observe_committed_voters(&self) {
        self.observe_voters();
        let runs = self.node_runs();
        let voters = &mut self.mirrors.lock().1;
        for group in runs.iter().filter_map(|run| run.up()).flat_map(|node| node.groups().all()) {
            let Some((id, _)) = group.voter_sets() else { continue };
            if group.status().committed >= Some(id.index) {
                voters.commit(group.id().0, id);
            }
        }
    }

    /// Checks an entry that was acknowledged to a client: it must be durable on a majority now.
    pub fn acknowledged(&self, group: u64, index: u64) {
        self.observe_voters();
        let durable = self.with_mirrors(|mirrors, voters| {
            voters.check_quorum(group, index, |node| {
                let kept = mirrors.get(&node).and_then(|mirror| mirror.groups.get(&group));
                kept.is_some_and(|kept| kept.has_index(index))
            })
        });
        if let Err(few) = durable {
            self.fail(format!(
                "acknowledged is durable: group {group}, entry {index} was acknowledged and is on {few} \
                 disks"
            ));
        }
    }

    /// Returns the node of a target.
    pub fn resolve(&self, target: Target) -> Option<u64> {
        match target {
            // A plan with fewer faults may lack the one by which the node joins.
            Target::Node(id) => self.machines.contains_key(&id).then_some(id),
            Target::LeaderOf(group) => self.leader(group).or(Some(1)),
            Target::Member(number) => self.choose(number, |_, _| true),
            Target::Down(number) => self.choose(number, |_, id| self.node_run(id.0).is_none()),
            Target::Leaving(number) => self.choose(number, |catalog, id| {
                matches!(catalog.nodes[&id].state, NodeState::Leaving | NodeState::Replaced { .. })
            }),
            Target::Spare(number) => self.choose(number, |catalog, id| {
                let runs = |node: &NodeId| self.node_run(node.0).is_some();
                let voters = &catalog.groups[&GroupId::SYSTEM].replicas;
                let others = voters.iter().filter(|node| **node != id && runs(node));
                runs(&id) && others.count() * 2 > voters.len()
            }),
        }
    }

    /// Returns one of the members in the newest catalog that meet a condition.
    fn choose(&self, number: usize, fits: impl Fn(&Catalog, NodeId) -> bool) -> Option<u64> {
        let catalog = self.catalog()?;
        let members = catalog.present_nodes().map(|(id, _)| id);
        let fitting: Vec<NodeId> = members.filter(|id| fits(&catalog, *id)).collect();
        fitting.get(number % fitting.len().max(1)).map(|id| id.0)
    }

    /// Returns the leader of a group, according to the newest leader itself.
    pub fn leader(&self, group: u64) -> Option<u64> {
        let group = GroupId(group);
        let leading = self.node_runs().into_iter().filter_map(|node_run| {
            let node = node_run.up()?;
            let term = node.groups().group(group)?.leader_term()?;
            Some((term, node_run.id))
        });
        leading.max().map(|(_, id)| id)
    }
}
