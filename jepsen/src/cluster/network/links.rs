//! The state of a directed link between two nodes: its faults and its counters.
//!
//! Why it exists: both networks (the proxies on loopback, the switch between namespaces) use the
//! same settings and counters, so that a fault is implemented once and its effect can be checked on
//! both. A link is a direction: it carries all bytes from one node to another, on any connection,
//! requests as well as responses. A node can also have a bandwidth, which all its links share.
//!
//! Promises: settings take effect at once, also on data in flight; random choices come from the
//! seed in the settings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The number of bytes that a connection sends before the others that share its bandwidth get a turn.
const PACKET_BYTES: usize = 1500;
/// The unused time that a limited node may make up for, since timers are late.
const BURST: Duration = Duration::from_millis(50);

/// Whether a link delivers data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkBlock {
    /// It delivers.
    #[default]
    Open,
    /// Nothing is delivered and no error is reported, as with a broken cable. Data is delivered
    /// when the link opens again.
    Stall,
    /// Connections are reset, new ones too, as by a firewall that rejects.
    Cut,
}

/// How a link treats the data that it delivers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkShape {
    /// The delay.
    pub delay: Duration,
    /// The maximum random difference from the delay.
    pub jitter: Duration,
    /// The number of lost packets of a thousand. On a proxied connection nothing is lost: the data
    /// is late by a retransmission, which is all that a node would notice.
    pub loss: u32,
    /// The number of duplicated packets of a thousand. Only on links with packets.
    pub duplicate: u32,
    /// The number of packets of a thousand that overtake others. Only on links with packets.
    pub reorder: u32,
    /// The bandwidth.
    pub bytes_per_second: Option<u64>,
    /// The seed of the random choices.
    pub seed: u64,
}

impl LinkShape {
    /// Returns whether it delivers everything unchanged.
    pub fn is_plain(&self) -> bool {
        *self == Self { seed: self.seed, ..Self::default() }
    }
}

/// All settings of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) block: LinkBlock,
    pub(crate) shape: LinkShape,
    /// Whether the connections that the sender opens, or has opened, to the receiver deliver
    /// nothing, in both directions. Those that the receiver opens are not affected.
    pub(crate) drops_dialled: bool,
}

/// The bandwidth of a node in one direction, which all its connections share.
#[derive(Debug, Default)]
struct SharedBandwidth {
    /// The bytes per second, and when all accepted bytes will have passed; `None` without a limit.
    limit: Mutex<Option<(u64, Instant)>>,
}

impl SharedBandwidth {
    /// Queues these bytes, and returns when they will have passed; `None` without a limit.
    fn reserve(&self, bytes: usize) -> Option<Instant> {
        let mut limit = self.limit.lock();
        let (rate, free_at) = limit.as_mut()?;
        let takes = Duration::from_secs_f64(bytes as f64 / (*rate).max(1) as f64);
        *free_at = (*free_at).max(Instant::now() - BURST) + takes;
        Some(*free_at)
    }
}

/// Counters of a link since the cluster started, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkCounts {
    /// Delivered.
    pub passed: u64,
    /// Held back or dropped because the link was blocked.
    pub withheld: u64,
    /// Delivered late, twice, out of order or never because of its shape.
    pub treated: u64,
}

/// A directed link between two nodes.
#[derive(Debug)]
pub(crate) struct Link {
    /// The minimum delay, which no setting changes.
    length: Duration,
    settings: watch::Sender<Settings>,
    passed: AtomicU64,
    withheld: AtomicU64,
    treated: AtomicU64,
    rng: Mutex<fastrand::Rng>,
    /// The outgoing bandwidth of the sender, and the incoming one of the receiver.
    ends: [Arc<SharedBandwidth>; 2],
}

impl Link {
    fn new(length: Duration, ends: [Arc<SharedBandwidth>; 2]) -> Self {
        Self {
            length,
            ends,
            settings: watch::Sender::new(Settings::default()),
            passed: AtomicU64::new(0),
            withheld: AtomicU64::new(0),
            treated: AtomicU64::new(0),
            rng: Mutex::new(fastrand::Rng::with_seed(0)),
        }
    }

    pub(crate) fn settings(&self) -> Settings {
        *self.settings.borrow()
    }

    /// Returns whether it delivers everything at once and unchanged.
    pub(crate) fn is_plain(&self) -> bool {
        self.length.is_zero() && self.settings().shape.is_plain()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Settings> {
        self.settings.subscribe()
    }

    pub(crate) fn set_block(&self, block: LinkBlock) {
        self.settings.send_modify(|settings| settings.block = block);
    }

    pub(crate) fn set_shape(&self, shape: LinkShape) {
        *self.rng.lock() = fastrand::Rng::with_seed(shape.seed);
        self.settings.send_modify(|settings| settings.shape = shape);
    }

    pub(crate) fn set_drops_dialled(&self, drops: bool) {
        self.settings.send_modify(|settings| settings.drops_dialled = drops);
    }

    /// Returns whether the node at one of its ends has a limited bandwidth.
    pub(crate) fn is_limited(&self) -> bool {
        self.ends.iter().any(|end| end.limit.lock().is_some())
    }

    /// Waits until these bytes have passed the bandwidths of both nodes.
    pub(crate) async fn transmit(&self, bytes: usize) {
        for sent in (0..bytes).step_by(PACKET_BYTES) {
            let packet = PACKET_BYTES.min(bytes - sent);
            for end in &self.ends {
                if let Some(passed) = end.reserve(packet) {
                    self.count_treated(packet);
                    sleep_until(passed).await;
                }
            }
        }
    }

    pub(crate) fn count_passed(&self, bytes: usize) {
        self.passed.fetch_add(u64::try_from(bytes).unwrap_or(0), Ordering::Relaxed);
    }

    pub(crate) fn count_withheld(&self, bytes: usize) {
        self.withheld.fetch_add(u64::try_from(bytes).unwrap_or(0), Ordering::Relaxed);
    }

    pub(crate) fn count_treated(&self, bytes: usize) {
        self.treated.fetch_add(u64::try_from(bytes).unwrap_or(0), Ordering::Relaxed);
    }

    pub(crate) fn counts(&self) -> LinkCounts {
        LinkCounts {
            passed: self.passed.load(Ordering::Relaxed),
            withheld: self.withheld.load(Ordering::Relaxed),
            treated: self.treated.load(Ordering::Relaxed),
        }
    }

    /// Returns the random treatment of the next packet. It always draws the same number of random
    /// numbers, so that one setting does not change the effect of another.
    pub(crate) fn fate(&self) -> PacketTreatment {
        let shape = self.settings().shape;
        let mut rng = self.rng.lock();
        let spread = u64::try_from(shape.jitter.as_micros()).unwrap_or(u64::MAX / 4);
        let (lost, twice, overtakes) = (rng.u32(..1000), rng.u32(..1000), rng.u32(..1000));
        let early = Duration::from_micros(rng.u64(0..=spread.saturating_mul(2)));
        let delay = self.length + (shape.delay + early).saturating_sub(shape.jitter);
        PacketTreatment {
            delay,
            lost: lost < shape.loss,
            twice: twice < shape.duplicate,
            overtakes: overtakes < shape.reorder,
        }
    }

    /// Waits until the link's block fulfils the condition.
    pub(crate) async fn until(&self, is_so: impl Fn(LinkBlock) -> bool) {
        let mut settings = self.watch();
        // The sender lives as long as this link.
        drop(settings.wait_for(|settings| is_so(settings.block)).await);
    }

    /// Waits until the connections that the sender has opened deliver.
    pub(crate) async fn until_dialled_pass(&self) {
        drop(self.watch().wait_for(|settings| !settings.drops_dialled).await);
    }
}

/// The treatment of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PacketTreatment {
    pub(crate) delay: Duration,
    pub(crate) lost: bool,
    pub(crate) twice: bool,
    pub(crate) overtakes: bool,
}

/// All directed links of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    all: Arc<BTreeMap<(u32, u32), Link>>,
    /// The numbers of the nodes that have replaced others, by their ids. Any other id is the node's number.
    replacements: Arc<Mutex<BTreeMap<u32, u32>>>,
}

impl Links {
    /// Creates links between all nodes, in both directions.
    pub(crate) fn new(nodes: u32) -> Self {
        Self::of_length(nodes, Duration::ZERO)
    }

    /// Creates links with this minimum delay.
    pub(crate) fn of_length(nodes: u32, length: Duration) -> Self {
        let pairs = (1..=nodes).flat_map(|from| (1..=nodes).map(move |to| (from, to)));
        let apart = pairs.filter(|(from, to)| from != to);
        let (mut outgoing, mut incoming) = (BTreeMap::new(), BTreeMap::new());
        let links = apart.map(|(from, to)| {
            let ends = [outgoing.entry(from).or_default(), incoming.entry(to).or_default()];
            ((from, to), Link::new(length, ends.map(|end| Arc::clone(end))))
        });
        Self { all: Arc::new(links.collect()), replacements: Arc::default() }
    }

    /// Gives the links of a number to a node with a new id.
    pub(crate) fn reassign(&self, number: u32, id: u32) {
        self.replacements.lock().insert(id, number);
    }

    /// Returns the number of the node with this id.
    pub(crate) fn number_of(&self, id: u32) -> u32 {
        self.replacements.lock().get(&id).copied().unwrap_or(id)
    }

    /// Sets the bytes per second that a node can send, and those that it can receive.
    pub(crate) fn set_bandwidth(&self, node: u32, rate: Option<u64>) {
        for ((from, to), link) in self.iter() {
            for (_, end) in [from, to].into_iter().zip(&link.ends).filter(|(at, _)| **at == node) {
                *end.limit.lock() = rate.map(|rate| (rate, Instant::now()));
            }
        }
    }

    pub(crate) fn get(&self, from: u32, to: u32) -> Option<&Link> {
        self.all.get(&(from, to))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&(u32, u32), &Link)> {
        self.all.iter()
    }

    /// Removes all faults.
    pub(crate) fn clear(&self) {
        for link in self.all.values() {
            link.set_block(LinkBlock::Open);
            link.set_shape(LinkShape::default());
            link.set_drops_dialled(false);
            link.ends.iter().for_each(|end| *end.limit.lock() = None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_delay_survives_healing() {
        let links = Links::of_length(2, Duration::from_millis(80));
        let link = links.get(1, 2).unwrap();
        link.set_shape(LinkShape { delay: Duration::from_millis(5), ..LinkShape::default() });
        assert_eq!(link.fate().delay, Duration::from_millis(85));
        links.clear();
        assert_eq!(link.fate().delay, Duration::from_millis(80));
        assert!(!link.is_plain());
    }

    #[test]
    fn same_seed_treats_packets_equally() {
        let shape = LinkShape {
            delay: Duration::from_millis(50),
            jitter: Duration::from_millis(10),
            loss: 200,
            seed: 7,
            ..LinkShape::default()
        };
        let fates = |shape: LinkShape| {
            let links = Links::new(2);
            let link = links.get(1, 2).unwrap();
            link.set_shape(shape);
            (0..100).map(|_| link.fate()).collect::<Vec<_>>()
        };
        assert_eq!(fates(shape), fates(shape));
        assert_ne!(fates(shape), fates(LinkShape { seed: 8, ..shape }));
        let slow = fates(shape);
        assert!(slow.iter().all(|fate| (40..=60).contains(&fate.delay.as_millis())));
        let lost = slow.iter().filter(|fate| fate.lost).count();
        assert!((5..45).contains(&lost), "{lost} of 100 lost");
        // Loss does not shift what the delays are.
        let delays = |shape| fates(shape).iter().map(|fate| fate.delay).collect::<Vec<_>>();
        assert_eq!(delays(shape), delays(LinkShape { loss: 900, ..shape }));
    }

    #[tokio::test(start_paused = true)]
    async fn links_of_a_node_share_its_bandwidth_in_each_direction() {
        let links = Links::new(3);
        let seconds = async |pairs: &[(u32, u32)]| {
            let began = Instant::now();
            let send = |pair: &(u32, u32)| links.get(pair.0, pair.1).unwrap().transmit(30_000);
            futures_util::future::join_all(pairs.iter().map(send)).await;
            began.elapsed().as_secs_f64().round()
        };
        links.set_bandwidth(3, Some(10_000));
        assert_eq!(seconds(&[(1, 3), (1, 3), (2, 3)]).await, 9.0);
        assert_eq!(seconds(&[(1, 3), (3, 1)]).await, 3.0);
        assert_eq!(seconds(&[(3, 1), (3, 2)]).await, 6.0);
        assert_eq!(seconds(&[(1, 2), (2, 1)]).await, 0.0);
        links.clear();
        assert_eq!(seconds(&[(1, 3), (3, 2)]).await, 0.0);
    }

    #[test]
    fn a_node_has_no_link_to_itself() {
        let links = Links::new(3);
        assert!(links.get(2, 2).is_none());
        assert_eq!(links.iter().count(), 6);
    }
}
