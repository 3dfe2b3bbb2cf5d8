//! The list of all kinds of faults, and the parser of plans.

use super::clocks::Clock;
use super::disks::{Disk, Files, Power};
use super::flapping_region::{self, FlappingRegion};
use super::gray::{self, GRAY, Gray};
use super::homes::{HOME, MoveHome};
use super::membership::{Join, Leave, Move, Replace};
use super::packet::Packet;
use super::partition::Partition;
use super::processes::{Kill, Pause, Restarts, Transfer};
use super::replies::Replies;
use super::reshard::{self, RESHARD, Reshard};
use super::schedule::{Plan, PlannedFault};
use super::slow::Slow;
use super::upgrade::{UPGRADE, UPGRADES, Upgrade};
use super::{Fault, clocks, disks, membership, packet, partition, processes, slow};
use crate::cluster::DAMAGES;

/// The options with which the cluster must have been started for a fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultRequirements {
    /// Whether each node needs its own file system, which requires root.
    pub own_disks: bool,
    /// Whether each node needs the fault shim, which requires a C compiler.
    pub shim: bool,
    /// Whether further nodes must be able to join.
    pub more_nodes: bool,
}

/// A kind of fault that a plan can name.
#[derive(Clone, Copy, Debug)]
pub struct FaultKind {
    /// The name in plans.
    pub name: &'static str,
    /// A description in one line.
    pub what: &'static str,
    /// The required options of the cluster.
    pub requirements: FaultRequirements,
    /// The variants; if the plan names none, one is chosen at random each time.
    pub variants: &'static [&'static str],
    make: fn(Option<&'static str>) -> Box<dyn Fault>,
}

impl FaultKind {
    /// Creates a fault of this kind, with a fixed variant or a random one each time.
    pub fn make(&self, variant: Option<&'static str>) -> Box<dyn Fault> {
        (self.make)(variant)
    }
}

const NOTHING: FaultRequirements =
    FaultRequirements { own_disks: false, shim: false, more_nodes: false };
const MORE_NODES: FaultRequirements = FaultRequirements { more_nodes: true, ..NOTHING };

static FAULTS: &[FaultKind] = &[
    FaultKind {
        name: "partition",
        what: "cuts links between nodes: one node, halves, bridge, ring, one way, flapping, leaders, a region",
        requirements: NOTHING,
        variants: partition::VARIANTS,
        make: |variant| match variant {
            Some(flapping_region::VARIANT) => Box::new(FlappingRegion::new()),
            _ => Box::new(Partition::new(variant)),
        },
    },
    FaultKind {
        name: "packet",
        what: "delays, drops, duplicates and reorders packets, limits the bandwidth",
        requirements: NOTHING,
        variants: packet::VARIANTS,
        make: |variant| Replies::named(variant).unwrap_or_else(|| Box::new(Packet::new(variant))),
    },
    FaultKind {
        name: "kill",
        what: "kill -9 of one node, a minority, a majority, all, leaders, one just elected",
        requirements: NOTHING,
        variants: processes::KILLS,
        make: |variant| Box::new(Kill::new(variant)),
    },
    FaultKind {
        name: "pause",
        what: "pauses nodes (SIGSTOP) for longer than an election takes",
        requirements: NOTHING,
        variants: processes::PAUSES,
        make: |variant| Box::new(Pause::new(variant)),
    },
    FaultKind {
        name: "slow",
        what: "stalls single threads of nodes, or loads all processors",
        requirements: FaultRequirements { shim: true, ..NOTHING },
        variants: slow::VARIANTS,
        make: |variant| Box::new(Slow::new(variant)),
    },
    FaultKind {
        name: GRAY,
        what: "lets a minority half work: one-way connections, a broken or slow link, little CPU, slow syncs",
        requirements: FaultRequirements { shim: true, ..NOTHING },
        variants: gray::VARIANTS,
        make: |variant| Box::new(Gray::new(variant)),
    },
    FaultKind {
        name: "restarts",
        what: "kills and starts one node repeatedly",
        requirements: NOTHING,
        variants: processes::RESTARTS,
        make: |variant| Box::new(Restarts::new(variant)),
    },
    FaultKind {
        name: "transfer",
        what: "stops a node as planned: it transfers its leaders, which return after its start",
        requirements: NOTHING,
        variants: processes::TRANSFERS,
        make: |variant| Box::new(Transfer::new(variant)),
    },
    FaultKind {
        name: UPGRADE,
        what: "changes the release of one node, of leaders, or of all, one after the other, and back",
        requirements: NOTHING,
        variants: UPGRADES,
        make: |variant| Box::new(Upgrade::new(variant)),
    },
    FaultKind {
        name: "clock",
        what: "lets wall clocks jump, oscillate and drift, differently on each node",
        requirements: FaultRequirements { shim: true, ..NOTHING },
        variants: clocks::VARIANTS,
        make: |variant| Box::new(Clock::new(variant)),
    },
    FaultKind {
        name: "disk",
        what: "fills a disk, or makes its syncs and writes fail or slow",
        requirements: FaultRequirements { shim: true, own_disks: true, ..NOTHING },
        variants: disks::DISKS,
        make: |variant| Box::new(Disk::new(variant)),
    },
    FaultKind {
        name: "power",
        what: "cuts the power of one node, some or all: unsynced data is lost",
        requirements: FaultRequirements { own_disks: true, ..NOTHING },
        variants: disks::POWERS,
        make: |variant| Box::new(Power::new(variant)),
    },
    FaultKind {
        name: "files",
        what: "truncates or tears a file of one stopped node, or flips a bit",
        requirements: NOTHING,
        variants: DAMAGES,
        make: |variant| Box::new(Files::new(variant)),
    },
    FaultKind {
        name: "replace",
        what: "replaces a node by a new one: a node that lost its disk, or one that runs",
        requirements: MORE_NODES,
        variants: membership::REPLACEMENTS,
        make: |variant| Box::new(Replace::new(variant)),
    },
    FaultKind {
        name: "join",
        what: "lets a new node join, which gets its share of the replicas",
        requirements: MORE_NODES,
        variants: membership::JOINS,
        make: |variant| Box::new(Join::new(variant)),
    },
    FaultKind {
        name: "leave",
        what: "removes a node that runs from the cluster",
        requirements: NOTHING,
        variants: membership::LEAVES,
        make: |variant| Box::new(Leave::new(variant)),
    },
    FaultKind {
        name: "move",
        what: "moves a replica of a random group to another node, or a home to another region",
        requirements: NOTHING,
        variants: &[HOME],
        make: |variant| match variant {
            Some(HOME) => Box::new(MoveHome::default()),
            _ => Box::new(Move::default()),
        },
    },
    FaultKind {
        name: RESHARD,
        what: "splits and merges the groups: alone, or with a kill or partition at a random step",
        requirements: NOTHING,
        variants: reshard::VARIANTS,
        make: |variant| Box::new(Reshard::new(variant)),
    },
];

/// Returns all kinds of faults.
pub fn faults() -> &'static [FaultKind] {
    FAULTS
}

/// Parses a plan: names separated by commas, each with an optional `:variant`; or `all`; or `none`.
///
/// # Errors
///
/// A message that says what is wrong and what is allowed.
pub fn parse(spec: &str) -> Result<Plan, String> {
    let mut planned_faults: Vec<PlannedFault> = Vec::new();
    for part in spec.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        match part {
            "none" => {}
            "all" => {
                planned_faults
                    .extend(FAULTS.iter().map(|kind| PlannedFault { kind, variant: None }));
            }
            named => planned_faults.push(parse_fault(named)?),
        }
    }
    if spec.trim().is_empty() {
        return Err(format!("no nemesis is named; give none, all, or some of {}", names()));
    }
    Ok(Plan::new(planned_faults))
}

fn parse_fault(text: &str) -> Result<PlannedFault, String> {
    let (name, variant) = match text.split_once(':') {
        Some((name, variant)) => (name, Some(variant)),
        None => (text, None),
    };
    let kind = FAULTS.iter().find(|kind| kind.name == name);
    let kind = kind.ok_or_else(|| format!("there is no nemesis {name}; use {}", names()))?;
    let variant = match variant {
        None => None,
        Some(wanted) => {
            Some(*kind.variants.iter().find(|known| **known == wanted).ok_or_else(|| {
                format!("{name} has no variant {wanted}; use {}", kind.variants.join(", "))
            })?)
        }
    };
    Ok(PlannedFault { kind, variant })
}

fn names() -> String {
    FAULTS.iter().map(|kind| kind.name).collect::<Vec<_>>().join(", ")
}
