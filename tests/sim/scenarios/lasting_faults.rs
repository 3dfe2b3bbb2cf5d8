//! Faults that last, and the check that every group which has a quorum serves its clients meanwhile.
//!
//! Writes are sparse, so that groups quiesce and the leases of their leaders depend on heartbeats. After a bound no
//! write fails. No renewed lease ends, no stale read fails or waits, and no group changes its leader often.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::http::Method;
use fastrand::Rng;
use futures_util::future::join_all;
use serde_json::json;
use tetrarch::model::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use super::call::{Call, key_path};
use super::cluster::{Cluster, Failure};
use super::gray_failures::seconds;

/// How long the clients go on after the bound.
const OBSERVED: Duration = Duration::from_secs(12);

/// The pause between two writes of a group: longer than it takes to quiesce, and than a leader's lease.
const WRITE_EVERY: Duration = Duration::from_millis(2_700);

/// The default timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A value that needs several packets.
const VALUE_BYTES: usize = 4_000;

/// A value whose reads are queued.
const LARGE_BYTES: usize = 100_000;

/// The time of a stale read that has waited for nothing.
const LOCAL_READ_MAX: Duration = Duration::from_millis(50);

/// Most terms that a group may begin under two faults.
const ELECTIONS_MAX: u64 = 4;

/// A fault that lasts.
#[derive(Clone, Debug)]
pub enum LastingFault {
    /// The node is killed.
    Stop(u64),
    /// All links of the node have this round trip.
    SlowNode(u64, Duration),
    /// All links have this round trip.
    AllSlow(Duration),
    /// These nodes reach only each other.
    Partition(BTreeSet<u64>),
    /// The link between two nodes is degraded.
    Link(u64, u64, LinkFault),
}

/// How a link is degraded.
#[derive(Clone, Copy, Debug)]
pub enum LinkFault {
    /// It has this round trip.
    Slow(Duration),
    /// It loses so many of a hundred packets.
    Loss(u64),
    /// It drops large packets.
    BlackHole,
    /// It carries 30 kB in a second.
    Narrow,
}

impl LinkFault {
    /// Begins the fault in both directions.
    pub fn begin(self, cluster: &Cluster, one: u64, other: u64) {
        let network = &cluster.world.network;
        for (from, to) in [(one, other), (other, one)].map(|(from, to)| (NodeId(from), NodeId(to)))
        {
            match self {
                Self::Slow(round_trip) => {
                    network.set_slow(from, to, Some((round_trip / 2, round_trip / 2)));
                }
                Self::Loss(percent) => network.set_packet_loss(from, to, percent),
                Self::BlackHole => network.set_black_hole(from, to, true),
                Self::Narrow => network.set_bandwidth(from, to, Some(30_000)),
            }
        }
    }
}

impl LastingFault {
    /// Draws two faults. They mostly concern the voters of one group, or else they would rarely meet.
    pub fn draw_two(cluster: &Cluster, rng: &mut Rng) -> [Self; 2] {
        let catalog = cluster.world.catalog().unwrap();
        let voters = &rng.choice(catalog.groups.values()).unwrap().replicas;
        let mut nodes: Vec<u64> = voters.iter().map(|voter| voter.0).collect();
        if rng.u8(..4) == 0 {
            nodes = cluster.nodes().collect();
        }
        rng.shuffle(&mut nodes);
        let round_trip = Duration::from_millis(rng.u64(350..=1_000));
        let link = [
            LinkFault::Slow(round_trip),
            LinkFault::Loss(25),
            LinkFault::BlackHole,
            LinkFault::Narrow,
        ];
        let link = Self::Link(nodes[1], nodes[2], link[rng.usize(..link.len())]);
        let mut minority: BTreeSet<u64> = [nodes[0]].into();
        let others = cluster.nodes().filter(|node| !nodes[..3].contains(node));
        minority.extend(others.take(rng.usize(..cluster.nodes().count() / 2)));
        let first = match rng.u8(..4) {
            0 | 1 => Self::Stop(nodes[0]),
            2 => Self::Partition(minority),
            _ => Self::SlowNode(nodes[0], round_trip),
        };
        let second = match rng.u8(..6) {
            0 => Self::AllSlow(round_trip),
            1 | 2 => Self::SlowNode(nodes[1], round_trip),
            _ => link,
        };
        [first, second]
    }

    fn begin(&self, cluster: &Cluster) {
        cluster.world.trace.log(&format!("lasting fault {self:?}"));
        let pairs = cluster.nodes().flat_map(|one| cluster.nodes().map(move |other| (one, other)));
        for (one, other) in pairs.filter(|(one, other)| one != other) {
            match self {
                Self::SlowNode(node, time) if *node == one => {
                    LinkFault::Slow(*time).begin(cluster, one, other);
                }
                Self::AllSlow(time) => LinkFault::Slow(*time).begin(cluster, one, other),
                Self::Partition(side) if side.contains(&one) != side.contains(&other) => {
                    cluster.world.network.cut(NodeId(one), NodeId(other));
                }
                Self::Link(from, to, fault) if (*from, *to) == (one, other) => {
                    fault.begin(cluster, one, other);
                }
                _ => {}
            }
        }
        if let Self::Stop(node) = self {
            drop(cluster.fail(*node, Failure::Crash));
        }
    }

    /// Returns whether two nodes can still talk to each other, directly or through a third one.
    fn connects(&self, one: u64, other: u64) -> bool {
        match self {
            Self::Stop(node) => ![one, other].contains(node),
            Self::Partition(side) => side.contains(&one) == side.contains(&other),
            Self::SlowNode(..) | Self::AllSlow(_) | Self::Link(..) => true,
        }
    }

    /// Returns the time from which on no write may fail.
    const fn bound(&self) -> Duration {
        match self {
            Self::Stop(_) | Self::SlowNode(..) | Self::AllSlow(_) => seconds(3),
            Self::Partition(_) | Self::Link(..) => seconds(10),
        }
    }
}

/// A group that keeps a quorum, and what its clients use.
struct Served {
    group: GroupId,
    voters: Vec<u64>,
    /// The nodes that reach its quorum.
    nodes: Vec<u64>,
    key: String,
    lease: String,
}

impl Served {
    async fn prepare(cluster: &Cluster, group: GroupId, faults: &[LastingFault]) -> Option<Self> {
        let entry = cluster.world.catalog().unwrap().groups[&group].clone();
        let voters: Vec<u64> = entry.replicas.iter().map(|voter| voter.0).collect();
        let reaches_quorum = |node: &u64| {
            let is_reached =
                |voter: &&u64| faults.iter().all(|fault| fault.connects(*node, **voter));
            voters.iter().filter(is_reached).count() * 2 > voters.len()
        };
        let nodes: Vec<u64> = cluster.nodes().filter(reaches_quorum).collect();
        if nodes.is_empty() {
            return None;
        }
        let key = cluster.key_in(group.0, "small").await;
        let grant = json!({"ttl": "20s", "near": {"ns": "default", "key": key}});
        let lease = cluster.expect(201, &Call::post("/v1/leases", &grant)).await.json();
        let lease = lease["id"].as_str().unwrap().to_owned();
        Some(Self { group, voters, nodes, key, lease })
    }

    fn any_node(&self, cluster: &Cluster) -> u64 {
        let number = cluster.world.random_below(self.nodes.len() as u64);
        self.nodes[usize::try_from(number).unwrap()]
    }

    /// Writes, reads and renews now and then, at random nodes.
    async fn use_sparsely(&self, cluster: &Cluster, began: Instant, bound: Duration) {
        sleep(Duration::from_millis(cluster.world.random_below(2_000))).await;
        let renew = Call::new(Method::POST, &format!("/v1/leases/{}/renew", self.lease), "");
        let put = Call::put(&key_path(&self.key), &"v".repeat(VALUE_BYTES));
        let calls = [put, renew, Call::get(&key_path(&self.key))].map(|call| call.timeout(TIMEOUT));
        while began.elapsed() < bound + OBSERVED {
            for call in &calls {
                let (node, sent) = (self.any_node(cluster), began.elapsed());
                let response = cluster.send(node, call).await;
                let has_lease = response
                    .as_ref()
                    .is_none_or(|answer| answer.status < 300 || answer.code() != "lease_not_found");
                assert!(
                    has_lease,
                    "availability: a renewed lease of group {} has ended",
                    self.group
                );
                assert!(
                    response.is_some() || sent < bound,
                    "availability: group {} of the voters {:?} has a quorum, but {:.60} fails at node {node} after {sent:.1?}",
                    self.group,
                    self.voters,
                    call.to_string(),
                );
            }
            sleep(WRITE_EVERY).await;
        }
    }
}

/// Reads of large values at one node: many that need a leader and its quorum, and some stale ones beside them.
struct LargeReads {
    node: u64,
    /// The keys of which the node has a replica.
    paths: Vec<String>,
}

impl LargeReads {
    const EVERY: Duration = Duration::from_millis(20);

    async fn prepare(cluster: &Cluster, faults: &[LastingFault]) -> Self {
        let is_running = |node: &u64| faults.iter().all(|fault| fault.connects(*node, *node));
        let affected = faults.iter().filter_map(|fault| match fault {
            LastingFault::SlowNode(node, _) | LastingFault::Link(node, ..) => Some(*node),
            _ => None,
        });
        let node = affected.chain(cluster.nodes()).find(is_running).unwrap();
        cluster.expect(201, &Call::post("/v1/namespaces", &json!({"name": "large"}))).await;
        let mut paths = Vec::new();
        for number in 0.. {
            let path = format!("/v1/ns/large/keys/k{number}");
            let written = cluster.expect(201, &Call::put(&path, &"v".repeat(LARGE_BYTES))).await;
            let group = GroupId(written.position().unwrap().0);
            if cluster.world.catalog().unwrap().groups[&group].replicas.contains(&NodeId(node)) {
                paths.push(path);
            }
            if paths.len() == 3 {
                break;
            }
        }
        Self { node, paths }
    }

    async fn run(&self, cluster: &Cluster) {
        let count = u32::try_from(OBSERVED.as_millis() / Self::EVERY.as_millis()).unwrap();
        join_all((0..count).map(|number| self.read(cluster, number))).await;
    }

    async fn read(&self, cluster: &Cluster, number: u32) {
        sleep(Self::EVERY * number).await;
        let path = &self.paths[number as usize % self.paths.len()];
        if !number.is_multiple_of(5) {
            cluster.send(self.node, &Call::get(path).timeout(TIMEOUT)).await;
            return;
        }
        let sent = Instant::now();
        let stale = Call::get(&format!("{path}?read=stale")).timeout(TIMEOUT);
        let is_answered = cluster.send(self.node, &stale).await.is_some();
        let took = sent.elapsed();
        assert!(
            is_answered && took < LOCAL_READ_MAX,
            "availability: a stale read waits for {took:?}"
        );
    }
}

/// Returns the highest term of each group at the running nodes.
pub fn highest_terms(cluster: &Cluster) -> BTreeMap<GroupId, u64> {
    let mut terms = BTreeMap::new();
    for run in cluster.world.node_runs() {
        for status in run.up().map(|node| node.groups().statuses()).unwrap_or_default() {
            let term = terms.entry(status.group).or_default();
            *term = status.term.max(*term);
        }
    }
    terms
}

/// Begins faults, and checks all groups that keep a quorum. The faults stay in force.
pub async fn check(cluster: &Cluster, faults: &[LastingFault]) {
    println!("{} nodes, {faults:?}", cluster.nodes().count());
    let reader = LargeReads::prepare(cluster, faults).await;
    let mut served = Vec::new();
    for group in cluster.world.catalog().unwrap().groups.keys().filter(|id| **id != GroupId::SYSTEM)
    {
        served.extend(Served::prepare(cluster, *group, faults).await);
    }
    let terms_before = highest_terms(cluster);
    sleep(WRITE_EVERY).await;
    let bound = faults.iter().map(LastingFault::bound).max().unwrap();
    let began = Instant::now();
    for fault in faults {
        fault.begin(cluster);
    }
    let clients = served.iter().map(|group| group.use_sparsely(cluster, began, bound));
    tokio::join!(join_all(clients), reader.run(cluster));
    let terms = highest_terms(cluster);
    for Served { group, .. } in &served {
        let elections = terms[group] - terms_before[group];
        assert!(
            elections <= ELECTIONS_MAX,
            "availability: group {group} has had {elections} elections"
        );
    }
}
