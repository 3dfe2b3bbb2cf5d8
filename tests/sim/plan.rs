//! The plan of a simulation: the shape of the cluster, its times and limits, and the faults, all
//! from the seed.
//!
//! Why it exists: a mix of all faults at once hides what a single one would reveal, so each seed
//! draws its own mix (swarm testing), its own sizes and its own times. The whole plan is drawn
//! before the run, so that faults can be left out of it one by one when a failure is shrunk.
//!
//! Promises: the same seed gives the same plan.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use super::availability::Sickness;
use super::draw::{draw_faults, draw_gray_failure, draw_membership_faults};
use super::old_format::OldFormat;
use super::regions::faults::CatalogChange;
use super::sites::Sites;

/// The kind of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mix {
    /// Faults of all kinds, which all end.
    Faults,
    /// Commands of an operator while nodes are dead, some of them for good.
    DeadNodes,
    /// Any features under any faults, which may cost one disk.
    Swarm,
    /// Homes under outages of their regions.
    Regions,
}

impl Mix {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Faults, Self::DeadNodes, Self::Swarm, Self::Regions];

    /// Returns the name by which a replay chooses it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Faults => "faults",
            Self::DeadNodes => "dead-nodes",
            Self::Swarm => "swarm",
            Self::Regions => "regions",
        }
    }
}

/// The plan of a simulation.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed of all random choices.
    pub seed: u64,
    /// The kind of the run.
    pub mix: Mix,
    /// The number of founding nodes.
    pub nodes: u64,
    /// The number of data groups.
    pub groups: u64,
    /// Whether that number stays, as with `--groups`. Otherwise it follows the nodes.
    pub has_fixed_groups: bool,
    /// The number of replicas of each.
    pub replicas: u64,
    /// The time after which a silent node is replaced; `None` leaves the default.
    pub replace_after: Option<Duration>,
    /// The zones of the nodes from id 0 on, repeated as often as needed; empty if they name none.
    pub zones: Vec<u64>,
    /// Whether these zones are regions, in which each node has a narrower zone of its own.
    pub has_racks: bool,
    /// The time between two heartbeats.
    pub heartbeat: Duration,
    /// The time after which an unused group quiesces.
    pub quiesce: Option<Duration>,
    /// The size of a log segment.
    pub segment_bytes: u64,
    /// The size of the live log above which a group writes a checkpoint.
    pub checkpoint_after_bytes: u64,
    /// The number of entries retained after a checkpoint.
    pub keep_entries: u64,
    /// The most bytes of log that a node keeps of an eventual namespace.
    pub eventual_log_bytes: u64,
    /// The size of the memtables above which rows go to the working index.
    pub memtable_bytes: usize,
    /// The range of the delay of a message.
    pub delay: (Duration, Duration),
    /// What distant sites add to the delays and the syncs.
    pub sites: Sites,
    /// The bytes that each link carries in a second; `None` for no limit.
    pub bandwidth: Option<u64>,
    /// Whether a client writes to an eventual namespace.
    pub has_eventual_namespace: bool,
    /// The range of the duration of a sync.
    pub sync: (Duration, Duration),
    /// The number of clients.
    pub clients: u64,
    /// The maximum pause of a client between two requests.
    pub think: Duration,
    /// The number of keys of each kind.
    pub keys: u64,
    /// The time during which there are faults.
    pub lasts: Duration,
    /// The features that are used besides single keys.
    pub features: Vec<&'static str>,
    /// The node that replaces one whose disk is lost.
    pub spare: Option<u64>,
    /// The old format in which the cluster is founded; `None` for the newest.
    pub old_format: Option<OldFormat>,
    /// The faults, in the order of time.
    pub faults: Vec<Fault>,
}

/// A fault.
#[derive(Clone, Debug)]
pub struct Fault {
    /// Its number in the plan, which identifies it in a replay.
    pub number: usize,
    /// When it begins, relative to the bootstrap.
    pub at: Duration,
    /// How long it lasts.
    pub lasts: Duration,
    /// Its kind.
    pub kind: FaultKind,
}

/// The node that a fault affects.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// This node.
    Node(u64),
    /// The node that leads this group at that time.
    LeaderOf(u64),
    /// One of the members at that time, chosen by this number.
    Member(usize),
    /// One of the members that do not run.
    Down(usize),
    /// One of the members that are being removed or replaced.
    Leaving(usize),
    /// One of the running members without which the system group keeps its majority.
    Spare(usize),
}

/// How a node is stopped.
#[derive(Clone, Copy, Debug)]
pub enum CrashKind {
    /// The process ends; all written data stays.
    Kill,
    /// The power fails; unsynced data is lost, in part or completely.
    Power,
    /// The power fails during a write to the disk, after so many operations.
    MidWrite(u64),
}

/// The file that a fault damages.
#[derive(Clone, Copy, Debug)]
pub enum FileKind {
    /// The segment to which the log appends.
    NewestSegment,
    /// A file of a checkpoint.
    Checkpoint,
    /// Any file of the data directory.
    Any,
}

/// The kinds of faults.
#[derive(Clone, Debug)]
pub enum FaultKind {
    /// These nodes and the others are disconnected.
    Partition(Vec<u64>),
    /// The nodes of this zone and the others are disconnected.
    CutOffZone(String),
    /// The links between these nodes and the others fail and return again and again.
    FlapZone(String),
    /// These links fail one by one, during a change of the catalog.
    CutAtChange(String, CatalogChange),
    /// A node outside this zone changes the catalog.
    ChangeCatalog(String, CatalogChange),
    /// The node is disconnected from all others.
    Isolate(Target),
    /// Nothing is delivered from the first node to the second.
    OneWay(u64, u64),
    /// Nothing that the node sends is delivered, but it receives messages.
    Mute(Target),
    /// Messages from the first node to the second take this long.
    Slow(u64, u64, Duration),
    /// The node is degraded.
    Gray(Sickness, Target),
    /// So many of a million messages are lost.
    Loss(u64),
    /// The node is stopped, and starts again at the end.
    Crash(Target, CrashKind),
    /// The node is killed for good, unless it is the last one.
    Death(Target),
    /// All nodes are stopped at once, and start again at the end.
    CrashAll(CrashKind),
    /// The node's syncs take this long.
    SlowSync(Target, Duration),
    /// A sync fails; the node stops by itself, and starts again at the end.
    FailSync(Target),
    /// The node's disk has space for only so many more bytes.
    FullDisk(Target, u64),
    /// The group's leader transfers the leadership to this node.
    TransferLeader(u64, u64),
    /// The node's wall clock is wrong by so many milliseconds.
    WallJump(u64, i64),
    /// A new node with this id and an empty disk joins.
    Join(u64),
    /// The same, and the node holds learners only.
    JoinAsReader(u64),
    /// The node is removed from the cluster.
    Leave(Target),
    /// The first node is replaced by the second.
    Replace(Target, u64),
    /// A replica of the group moves to another node. The numbers choose the node that has a replica
    /// and the one that gets it.
    Move(u64, usize, usize),
    /// Each group should have so many replicas.
    Replicas(u64),
    /// The removal or replacement of the node is cancelled.
    CancelRemoval(Target),
    /// Groups should be led in this zone.
    LeaderZone(String),
    /// The node stops cleanly, and starts again at the end.
    Restart(Target),
    /// The node's disk is only so many bytes larger than its files. Removing files makes room.
    SmallDisk(Target, u64),
    /// The node's wall clock is wrong by so many milliseconds, and is corrected at the end.
    WrongYear(u64, i64),
    /// The node goes back to a copy of its directory, made after a clean stop or while it ran. It is
    /// cut off at first, and may restart once before it meets its peers.
    OldCopy { node: u64, is_clean: bool, restarts: bool },
    /// A file of the node loses its end, while the node or the whole cluster is down.
    TruncatedFile { node: u64, file: FileKind, all_crash: bool },
    /// The same, and the file is gone.
    MissingFile { node: u64, file: FileKind, all_crash: bool },
}

impl FaultKind {
    /// Returns whether it takes durable data from a node.
    pub fn loses_disk(&self) -> bool {
        matches!(self, Self::OldCopy { .. } | Self::TruncatedFile { .. } | Self::MissingFile { .. })
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, at, lasts, kind } = self;
        write!(f, "#{number} at {at:?} for {lasts:?}: {kind:?}")
    }
}

impl Plan {
    /// Returns the plan of a seed.
    pub fn of(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let nodes = if rng.u8(0..10) < 6 { 3 } else { 5 };
        Self::draw(seed, nodes, rng)
    }

    /// Returns a plan with so many founders.
    pub fn draw(seed: u64, nodes: u64, mut rng: fastrand::Rng) -> Self {
        let ms = Duration::from_millis;
        let groups = rng.u64(2..=6);
        let replicas = if nodes == 5 && rng.bool() { 5 } else { 3 };
        let slowest = *pick(&mut rng, &[2, 5, 10, 25]);
        let sync_slowest = *pick(&mut rng, &[1, 3, 10]);
        let lasts = Duration::from_secs(rng.u64(8..=16));
        let mut plan = Self {
            seed,
            mix: Mix::Faults,
            nodes,
            groups,
            has_fixed_groups: false,
            replicas,
            replace_after: None,
            zones: Vec::new(),
            has_racks: false,
            heartbeat: ms(*pick(&mut rng, &[60, 100, 150, 300])),
            quiesce: None,
            segment_bytes: *pick(&mut rng, &[64 << 10, 128 << 10, 512 << 10]),
            checkpoint_after_bytes: *pick(&mut rng, &[4 << 10, 16 << 10, 64 << 10, 1 << 20]),
            keep_entries: *pick(&mut rng, &[0, 4, 20, 200]),
            eventual_log_bytes: 64 << 20,
            memtable_bytes: *pick(&mut rng, &[4 << 10, 32 << 10, 1 << 20]),
            delay: (ms(0), ms(slowest)),
            sites: Sites::default(),
            bandwidth: None,
            has_eventual_namespace: false,
            sync: (ms(0), ms(sync_slowest)),
            clients: rng.u64(3..=8),
            think: ms(*pick(&mut rng, &[20, 60, 150])),
            keys: rng.u64(2..=8),
            lasts,
            features: Vec::new(),
            spare: None,
            old_format: None,
            faults: Vec::new(),
        };
        plan.faults = draw_faults(&plan, &mut rng);
        // Drawn last and from a separate source, so that the other choices of a seed do not change.
        // Often so short that groups quiesce and unquiesce all the time.
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x5113);
        plan.quiesce = pick(&mut rng, &[Some(1), Some(20), Some(100), Some(400), None]).map(ms);
        draw_membership_faults(&mut plan, &mut fastrand::Rng::with_seed(seed ^ 0x301e));
        draw_gray_failure(&mut plan, &mut fastrand::Rng::with_seed(seed ^ 0x64a1_0000_0000));
        plan
    }

    /// Returns the ids of all nodes that the cluster ever has.
    pub fn ids(&self) -> BTreeSet<u64> {
        let joining = self.faults.iter().filter_map(|fault| match fault.kind {
            FaultKind::Join(id) | FaultKind::JoinAsReader(id) => Some(id),
            _ => None,
        });
        (1..=self.nodes).chain(joining).chain(self.spare).collect()
    }

    /// Returns the zone of a node.
    pub fn zone(&self, node: u64) -> String {
        let region = self.region(node);
        if self.has_racks { format!("{region}/rack-{node}") } else { region }
    }

    /// Returns the widest part of that zone.
    pub fn region(&self, node: u64) -> String {
        let zone = self.zones.iter().cycle().nth(usize::try_from(node).unwrap());
        zone.map(|zone| format!("zone-{zone}")).unwrap_or_default()
    }

    /// Returns the zones that have enough founders for a home.
    pub fn home_zones(&self) -> Vec<String> {
        let mut founders: BTreeMap<String, u64> = BTreeMap::new();
        for node in 1..=self.nodes {
            *founders.entry(self.region(node)).or_default() += 1;
        }
        founders.retain(|zone, count| !zone.is_empty() && *count >= self.replicas);
        founders.into_keys().collect()
    }

    /// Returns whether a node holds learners only.
    pub fn is_reader(&self, node: u64) -> bool {
        let joins = |fault: &Fault| matches!(fault.kind, FaultKind::JoinAsReader(id) if id == node);
        self.faults.iter().any(joins)
    }

    /// Returns whether a node's wall clock is ever wrong.
    pub fn has_wrong_clock(&self, node: u64) -> bool {
        self.faults.iter().any(|fault| {
            matches!(fault.kind, FaultKind::WallJump(id, _) | FaultKind::WrongYear(id, _) if id == node)
        })
    }

    /// Returns whether wrong clocks never become a majority, so that the cluster time is never wrong.
    pub fn has_right_majority(&self) -> bool {
        let wrong = (1..=self.nodes).filter(|node| self.has_wrong_clock(*node)).count();
        wrong <= usize::from(self.nodes >= 3)
    }

    /// Returns the lowest replication factor of the run.
    pub fn fewest_replicas(&self) -> u64 {
        self.faults.iter().fold(self.replicas, |fewest, fault| match fault.kind {
            FaultKind::Replicas(count) => fewest.min(count),
            _ => fewest,
        })
    }

    /// Returns the plan with these faults only.
    pub fn only(mut self, numbers: &[usize]) -> Self {
        self.faults.retain(|fault| numbers.contains(&fault.number));
        self
    }
}

/// Returns a random item.
pub fn pick<'a, T>(rng: &mut fastrand::Rng, some: &'a [T]) -> &'a T {
    &some[rng.usize(0..some.len())]
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "seed {}: {} nodes, {} groups of {}, heartbeat {:?}, quiet after {:?}, segments of {}, checkpoints \
             after {}, {} entries kept, memtables of {}, messages {:?}, syncs {:?}, {} clients, {} keys of \
             a kind, zones {:?}, silent nodes replaced after {:?}, bandwidth {:?}, eventual writes: {}, {:?}",
            self.seed,
            self.nodes,
            self.groups,
            self.replicas,
            self.heartbeat,
            self.quiesce,
            self.segment_bytes,
            self.checkpoint_after_bytes,
            self.keep_entries,
            self.memtable_bytes,
            self.delay,
            self.sync,
            self.clients,
            self.keys,
            self.zones,
            self.replace_after,
            self.bandwidth,
            self.has_eventual_namespace,
            self.lasts,
        )?;
        writeln!(f, "  {:?}", self.sites)?;
        if let Some(old_format) = self.old_format {
            writeln!(f, "  {old_format:?}")?;
        }
        if self.mix == Mix::Swarm {
            writeln!(f, "  features: {}", self.features.join(","))?;
        }
        for fault in &self.faults {
            writeln!(f, "  {fault}")?;
        }
        Ok(())
    }
}
