//! Draws a plan in which an operator changes the members while nodes are dead.
//!
//! Promises: the same seed gives the same plan. A cluster has 1 to 12 nodes. Most deaths leave the system
//! group its majority, since no command is accepted without it.

use std::time::Duration;

use fastrand::Rng;

use crate::simulation::plan::{CrashKind, Fault, FaultKind, Mix, Plan, Target, pick};

/// Most nodes that a cluster ever has.
const NODES_MAX: u64 = 12;

/// The time after which a silent node is replaced, in the seeds in which that happens.
const REPLACE_AFTER: Duration = Duration::from_secs(10);

/// The time in which a node that has joined gets its replicas.
const GROWTH_MS: u64 = 7_000;

/// The time during which the operator gives commands.
const COMMANDS_MS: u64 = 12_000;

/// The time for which the operator repeats a command that gets no clear answer.
const COMMAND_MAX: Duration = Duration::from_secs(3);

/// Returns the plan of a seed.
pub fn plan(seed: u64) -> Plan {
    let mut rng = Rng::with_seed(seed ^ 0xdead);
    let ms = Duration::from_millis;
    let mut plan = Plan {
        mix: Mix::DeadNodes,
        nodes: *pick(&mut rng, &[1, 1, 2, 3, 3, 4, 4, 5, 5, 5, 6, 7, 9, NODES_MAX]),
        groups: *pick(&mut rng, &[2, 3, 4, 6, 10]),
        replicas: *pick(&mut rng, &[1, 2, 3, 3, 3, 3, 3, 5]),
        replace_after: (rng.u8(0..3) > 0).then_some(REPLACE_AFTER),
        zones: uneven_zones(&mut rng),
        heartbeat: ms(*pick(&mut rng, &[150, 300])),
        quiesce: pick(&mut rng, &[Some(400), Some(400), Some(2_000), None]).map(ms),
        segment_bytes: 512 << 10,
        sync: (ms(5), ms(20)),
        bandwidth: *pick(&mut rng, &[None, Some(1_000_000), Some(125_000)]),
        has_eventual_namespace: rng.u8(0..3) == 0,
        clients: 2,
        think: ms(400),
        faults: Vec::new(),
        ..Plan::of(seed)
    };
    let mut draw = Draw { last: plan.nodes, plan: &mut plan, rng, at: 0 };
    draw.growth();
    draw.deaths_and_commands();
    plan.faults.sort_by_key(|fault| (fault.at, fault.number));
    plan
}

/// Returns the zone of each node; the first zones get more nodes.
fn uneven_zones(rng: &mut Rng) -> Vec<u64> {
    let weights: [&[u64]; 5] = [&[], &[0, 0, 1], &[0, 1, 2], &[0, 0, 0, 1, 1, 2], &[0, 0, 1, 2, 3]];
    let weights = *pick(rng, &weights);
    (0..=NODES_MAX).filter_map(|_| rng.choice(weights).copied()).collect()
}

struct Draw<'a> {
    plan: &'a mut Plan,
    rng: Rng,
    /// The highest id of a node so far.
    last: u64,
    /// The time of the next fault, in milliseconds.
    at: u64,
}

impl Draw<'_> {
    fn add(&mut self, lasts: Duration, kind: FaultKind) {
        let (number, at) = (self.plan.faults.len(), Duration::from_millis(self.at));
        self.plan.faults.push(Fault { number, at, lasts, kind });
        self.plan.lasts = self.plan.lasts.max(at + lasts);
    }

    /// Lets a node join, unless the cluster has had all its nodes.
    fn join(&mut self, is_reader: bool) {
        if self.last < NODES_MAX {
            self.last += 1;
            let id = self.last;
            let kind = if is_reader { FaultKind::JoinAsReader(id) } else { FaultKind::Join(id) };
            self.add(Duration::ZERO, kind);
        }
    }

    /// Adds the nodes that join before any node dies. The first death may come during their moves.
    fn growth(&mut self) {
        let joins = self.rng.u64(u64::from(self.plan.nodes < 3)..=3);
        for _ in 0..joins {
            let is_reader = self.rng.u8(0..3) == 0;
            self.join(is_reader);
            self.at += self.rng.u64(0..500);
        }
        self.at += self.rng.u64(if self.plan.nodes < 3 { GROWTH_MS - 2_000 } else { 0 }..GROWTH_MS);
    }

    fn deaths_and_commands(&mut self) {
        let end = self.at + COMMANDS_MS;
        self.death();
        let apart = *pick(&mut self.rng, &[300, 1_000, 2_000]);
        for _ in 0..self.rng.u8(3..=12) {
            self.at += self.rng.u64(1..2 * apart);
            if self.at > end {
                return;
            }
            if self.rng.u8(0..7) == 0 { self.death() } else { self.command() }
        }
    }

    fn death(&mut self) {
        let number = self.rng.usize(0..60);
        let target =
            if self.rng.u8(0..6) == 0 { Target::Member(number) } else { Target::Spare(number) };
        match self.rng.u8(0..10) {
            0 if !self.plan.zones.is_empty() => {
                let zone = self.plan.zone(self.rng.u64(1..=self.last));
                for node in 1..=self.last {
                    if self.plan.zone(node) == zone {
                        self.add(Duration::ZERO, FaultKind::Death(Target::Node(node)));
                    }
                }
            }
            0..=5 => self.add(Duration::ZERO, FaultKind::Death(target)),
            _ => {
                // Some last longer than any time for which the cluster waits for a node.
                let lasts = Duration::from_secs(*pick(&mut self.rng, &[4, 8, 15, 15, 35]));
                let kind = *pick(&mut self.rng, &[CrashKind::Kill, CrashKind::Power]);
                self.add(lasts, FaultKind::Crash(target, kind));
            }
        }
    }

    fn command(&mut self) {
        let number = self.rng.usize(0..60);
        let target = if self.rng.bool() { Target::Down(number) } else { Target::Member(number) };
        let kind = match self.rng.u8(0..13) {
            0 | 1 => {
                let is_reader = self.rng.u8(0..3) == 0;
                return self.join(is_reader);
            }
            2..=4 => FaultKind::Leave(target),
            5 | 6 => {
                if self.rng.u8(0..4) > 0 {
                    self.join(false);
                    self.at += self.rng.u64(200..2_000);
                }
                FaultKind::Replace(target, self.last)
            }
            7 | 8 => FaultKind::CancelRemoval(Target::Leaving(number)),
            9 | 10 => {
                FaultKind::Move(self.rng.u64(0..=self.plan.groups), number, self.rng.usize(0..60))
            }
            11 => FaultKind::Replicas(self.rng.u64(1..=5)),
            _ => {
                let zone = self.plan.zone(self.rng.u64(1..=self.last));
                FaultKind::LeaderZone(if zone.is_empty() { "writers".to_owned() } else { zone })
            }
        };
        self.add(COMMAND_MAX, kind);
    }
}
