//! Reads the state of all running nodes, for the invariants.
//!
//! Why it exists: clients notice bugs late, if at all; most bugs first appear as two replicas that
//! differ. So status, log and state of all nodes are read many times a second.
//!
//! Promises: the state is that of one moment, because nothing else runs meanwhile.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tetrarch::consensus::GroupStatus;
use tetrarch::consensus::raft::group::Group;
use tetrarch::consensus::raft::types::LogId;
use tetrarch::model::{OWNED_KEY, Ownership};
use tetrarch::storage::log::Log;
use tetrarch::storage::state::State;
use xxhash_rust::xxh3::Xxh3;

use super::invariants::homes::Homes;
use super::invariants::{self, Invariant};
use super::mirror::{Fingerprint, Mirror, entries_from};
use super::swarm::lost_disks;
use super::tolerance;
use super::voters::Voters;
use super::world::World;

/// The rows are read only in one check of so many, because that is the most expensive part.
pub const DIGEST_EVERY: u64 = 4;

/// The present state of a replica.
pub struct Replica {
    /// The node.
    pub node: u64,
    /// The run of the node.
    pub node_run: u64,
    /// The number of this replica, over all nodes. A replica that was removed and made again, and that
    /// of the next run, have others.
    pub number: u64,
    /// The status that the replica reports.
    pub status: GroupStatus,
    /// The log of its node.
    pub log: Log,
    /// The state of its node.
    pub state: State,
    /// Entries that it has learnt to be committed since the last check.
    pub commits: Vec<Fingerprint>,
    /// Its rows, if they were read.
    pub digest: Option<Digest>,
}

/// The rows of a replica at one applied index.
#[derive(Clone, Debug)]
pub struct Digest {
    /// The applied index.
    pub applied: u64,
    /// The hash of all rows in their order.
    pub hash: u64,
    /// The number of rows.
    pub rows: usize,
    /// The slots that it owns.
    pub owned: Option<Ownership>,
}

/// The state of all nodes at one moment.
pub struct View<'a> {
    /// All replicas of running nodes, by node and group.
    pub replicas: Vec<Replica>,
    /// The durable entries of all nodes, including stopped ones.
    pub mirrors: &'a BTreeMap<u64, Mirror>,
    /// The voters of all groups.
    pub voters: &'a Voters,
}

impl Replica {
    /// Returns the group.
    pub fn group(&self) -> u64 {
        self.status.group.0
    }

    /// Returns the entry at an index, whether flushed or not.
    pub fn entry(&self, index: u64) -> Option<LogId> {
        let entries = self.log.read(self.group(), index, index + 1, usize::MAX).ok()?;
        entries.first().map(|entry| super::mirror::fingerprint(entry).0)
    }

    /// Returns a name for messages.
    pub fn name(&self) -> String {
        format!("node {} (run {}), group {}", self.node, self.node_run, self.group())
    }
}

/// Checks the invariants periodically.
pub struct Observer {
    world: Arc<World>,
    invariants: Vec<Box<dyn Invariant>>,
    homes: Homes,
    checks: u64,
    /// By run and group: the replica and its number.
    known: BTreeMap<(u64, u64), (Weak<Group>, u64)>,
    /// By replica: the last commit index, and the applied index of the last digest.
    seen: BTreeMap<u64, (u64, Option<u64>)>,
    replicas: u64,
}

impl Observer {
    /// Creates a checker without any observations.
    pub fn new(world: Arc<World>) -> Self {
        Self {
            world,
            invariants: invariants::all(),
            homes: Homes::default(),
            checks: 0,
            known: BTreeMap::new(),
            seen: BTreeMap::new(),
            replicas: 0,
        }
    }

    /// Checks until the simulation is over.
    pub async fn run(mut self, interval: Duration) {
        while !self.world.over.is_cancelled() {
            self.check();
            tokio::time::sleep(interval).await;
        }
    }

    fn check(&mut self) {
        self.checks += 1;
        self.world.observe_members();
        self.world.observe_voters();
        lost_disks::check_votes(&self.world);
        let replicas = self.replicas();
        if self.checks.is_multiple_of(DIGEST_EVERY) {
            self.world.trace.log(&summary(&replicas));
        }
        let world = Arc::clone(&self.world);
        let violation = world.with_mirrors(|mirrors, voters| {
            let view = View { replicas, mirrors, voters };
            self.invariants.iter_mut().find_map(|invariant| {
                let what = invariant.check(&view).err()?;
                Some(format!("{}: {what}", invariant.name()))
            })
        });
        let violation = violation.or_else(|| self.homes.check(&world).err());
        let violation = violation.or_else(|| self.check_tolerance());
        if let Some(what) = violation.or_else(|| alarm(&world)) {
            self.world.fail(what);
        }
    }

    /// Checks the fault tolerance in random runs. In a scenario, a copy of a node may answer in its place.
    fn check_tolerance(&self) -> Option<String> {
        let is_due = !self.world.plan.faults.is_empty() && self.checks.is_multiple_of(DIGEST_EVERY);
        if is_due { tolerance::counts_dead_voter(&self.world) } else { None }
    }

    fn replicas(&mut self) -> Vec<Replica> {
        let mut replicas = Vec::new();
        for node_run in self.world.node_runs() {
            let Some(node) = node_run.up() else { continue };
            let groups = node.groups();
            // Other nodes have deleted their replicas of a group that the catalog has dropped.
            let is_kept =
                |group: &Arc<Group>| !self.world.member_history().is_dropped(group.id().0);
            for group in groups.all().into_iter().filter(is_kept).collect::<Vec<_>>() {
                let (log, state) = (groups.log().clone(), groups.state().clone());
                let status = group.status();
                let mut replica = Replica {
                    node: node_run.id,
                    node_run: node_run.number,
                    number: self.number(node_run.number, &group),
                    status,
                    log,
                    state,
                    commits: Vec::new(),
                    digest: None,
                };
                self.fill(&mut replica);
                replicas.push(replica);
            }
        }
        replicas
    }

    /// Returns the number of a replica.
    fn number(&mut self, node_run: u64, group: &Arc<Group>) -> u64 {
        let key = (node_run, group.id().0);
        let known = self.known.get(&key);
        // The weak reference keeps the address from being used again.
        if let Some((_, number)) = known.filter(|(known, _)| known.as_ptr() == Arc::as_ptr(group)) {
            return *number;
        }
        self.replicas += 1;
        self.known.insert(key, (Arc::downgrade(group), self.replicas));
        self.replicas
    }

    fn fill(&mut self, replica: &mut Replica) {
        let group = replica.group();
        let seen = self.seen.entry(replica.number).or_default();
        let committed = replica.status.committed.unwrap_or(0);
        if committed > seen.0 {
            let entries = entries_from(&replica.log, group, seen.0 + 1);
            let new = entries.into_iter().take_while(|(index, _)| *index <= committed);
            replica.commits = new.map(|(_, fingerprint)| fingerprint).collect();
            seen.0 = committed;
            self.world.knows_committed(replica.node, group, committed, &replica.commits);
        }
        if self.checks.is_multiple_of(DIGEST_EVERY) {
            let applied = replica.state.applied(group).map(|applied| applied.index);
            if applied != seen.1 {
                replica.digest = digest(&replica.state, group);
                seen.1 = applied;
            }
        }
    }
}

/// Returns a divergence that a node has found by itself, although no invariant is violated.
fn alarm(world: &World) -> Option<String> {
    world.node_runs().into_iter().find_map(|node_run| {
        let finding = node_run.up()?.groups().findings().pop_first()?;
        Some(format!("no false alarm: node {} reports {finding:?}", node_run.id))
    })
}

/// Returns the hash of a group's rows.
pub fn digest(state: &State, group: u64) -> Option<Digest> {
    let all = (Bound::Unbounded, Bound::Unbounded);
    let (rows, applied) = state.scan(group, all.0, all.1, usize::MAX).ok()?;
    let mut hash = Xxh3::new();
    let mut owned = None;
    for (key, value) in &rows {
        let mut piece = |bytes: &Bytes| {
            hash.update(&bytes.len().to_le_bytes());
            hash.update(bytes);
        };
        piece(key);
        piece(value);
        if key == OWNED_KEY {
            owned = Ownership::decode(value).ok();
        }
    }
    Some(Digest { applied, hash: hash.digest(), rows: rows.len(), owned })
}

fn summary(replicas: &[Replica]) -> String {
    let of = |replica: &Replica| {
        let s = &replica.status;
        let digest = replica.digest.as_ref().map_or(0, |digest| digest.hash);
        format!(
            "{}/{}:{:?}:t{}:l{}:c{}:a{}:{digest:x}",
            replica.node,
            replica.group(),
            s.role,
            s.term,
            s.last.unwrap_or(0),
            s.committed.unwrap_or(0),
            s.applied.unwrap_or(0)
        )
    };
    let all: Vec<String> = replicas.iter().map(of).collect();
    format!("look {}", all.join(" "))
}
