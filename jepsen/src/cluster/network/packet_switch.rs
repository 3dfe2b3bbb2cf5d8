//! A user-space switch between the nodes' network namespaces, with delay, jitter, loss,
//! duplication, reordering and bandwidth for each directed link.
//!
//! Why it exists: many kernels have no netem. Promises: packets of a link keep their order unless
//! one is to overtake others; a blocked link drops all packets; packets from and to the harness are
//! never changed. The queue of a link is limited; further packets are dropped. A cut link drops
//! packets silently, like a stalled one: a switch resets no connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UnixDatagram;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::links::{Link, LinkBlock, Links};
use crate::cluster::tasks::TaskSet;

/// The maximum length of a frame from a TAP device.
const FRAME_MAX: usize = 65_536;
/// The maximum number of frames in the queue of a link.
const WAITING_MAX: usize = 2048;
/// The same while a node has a limited bandwidth, at which a full queue would take half a minute.
const LIMITED_WAITING_MAX: usize = 32;
/// The TCP port at which every node listens: in a namespace every port is free.
pub(crate) const NODE_PORT: u16 = 7101;
/// The beginning of all Ethernet addresses; the last byte is the number of the port.
const PREFIX: [u8; 5] = [2, 0x74, 0x65, 0x74, 0x72];

type Ports = Arc<BTreeMap<u8, UnixDatagram>>;

/// Returns the Ethernet address of a port.
pub(crate) fn ethernet(port: u8) -> String {
    let [a, b, c, d, e] = PREFIX;
    format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{port:02x}")
}

/// A frame that waits on a link until it is due.
struct DelayedFrame {
    due: Instant,
    frame: Vec<u8>,
}

/// Starts a switch with these ports; there are links between those that belong to nodes.
pub(crate) fn start(tasks: &TaskSet, links: &Links, ports: BTreeMap<u8, UnixDatagram>) {
    let ports: Ports = Arc::new(ports);
    let mut queues = BTreeMap::new();
    for ((from, to), _) in links.iter() {
        let (queue, late) = mpsc::channel(WAITING_MAX);
        queues.insert((*from, *to), queue);
        let (pair, links, ports) = ((*from, *to), links.clone(), Arc::clone(&ports));
        tasks
            .spawn("link", async move { deliver_late(late, pair.0, pair.1, &links, &ports).await });
    }
    let queues = Arc::new(queues);
    for from in ports.keys().copied() {
        let (links, ports, queues) = (links.clone(), Arc::clone(&ports), Arc::clone(&queues));
        tasks.spawn("port", async move {
            let Some(line) = ports.get(&from) else { return };
            let mut bytes = vec![0; FRAME_MAX];
            // A closed port returns an error; its namespace is then removed too.
            while let Ok(length) = line.recv(&mut bytes).await {
                let frame = bytes.get(..length).unwrap_or_default();
                for to in addressees(frame, from, &ports) {
                    let pair = (u32::from(from), u32::from(to));
                    match (links.get(pair.0, pair.1), queues.get(&pair)) {
                        (Some(link), _) if is_dropped(frame, &links, pair) => {
                            link.count_withheld(frame.len());
                        }
                        (Some(link), Some(queue)) => pass(frame, link, queue, &ports, to),
                        _ => send(&ports, to, frame),
                    }
                }
            }
        });
    }
}

/// Returns the destinations of a frame: the port in its address, or all ports for a broadcast.
fn addressees(frame: &[u8], from: u8, ports: &Ports) -> Vec<u8> {
    match frame {
        [a, b, c, d, e, port, ..] if [*a, *b, *c, *d, *e] == PREFIX => vec![*port],
        [first, ..] if first & 1 == 1 => ports.keys().copied().filter(|p| *p != from).collect(),
        _ => Vec::new(),
    }
}

/// Returns whether a frame between two nodes belongs to a connection that delivers nothing because of
/// who has opened it.
fn is_dropped(frame: &[u8], links: &Links, pair: (u32, u32)) -> bool {
    // TCP in IPv4 without options, which Linux does not send.
    let Some([0x08, 0x00, 0x45, _, _, _, _, _, _, _, _, 6]) = frame.get(12..24) else {
        return false;
    };
    let is_to_listener = frame.get(36..38) == Some(&NODE_PORT.to_be_bytes()[..]);
    let (dialler, listener) = if is_to_listener { pair } else { (pair.1, pair.0) };
    links.get(dialler, listener).is_some_and(|link| link.settings().drops_dialled)
}

/// Sends without waiting: a port that does not accept the frame loses it.
fn send(ports: &Ports, to: u8, frame: &[u8]) {
    if let Some(line) = ports.get(&to) {
        drop(line.try_send(frame));
    }
}

fn pass(frame: &[u8], link: &Link, queue: &mpsc::Sender<DelayedFrame>, ports: &Ports, to: u8) {
    let settings = link.settings();
    if settings.block != LinkBlock::Open {
        return link.count_withheld(frame.len());
    }
    // Queued frames go first, even if the link has no faults any more.
    let waiting = queue.max_capacity() - queue.capacity();
    if link.is_limited() && waiting >= LIMITED_WAITING_MAX {
        return link.count_treated(frame.len());
    }
    if link.is_plain() && !link.is_limited() && waiting == 0 {
        link.count_passed(frame.len());
        return send(ports, to, frame);
    }
    let fate = link.fate();
    let is_slow = settings.shape.bytes_per_second.is_some() || !fate.delay.is_zero();
    if !settings.shape.is_plain() && (fate.lost || fate.twice || fate.overtakes || is_slow) {
        link.count_treated(frame.len());
    }
    if fate.lost {
        return;
    }
    if fate.overtakes {
        link.count_passed(frame.len());
        return send(ports, to, frame);
    }
    for _ in 0..=usize::from(fate.twice) {
        let late = DelayedFrame { due: Instant::now() + fate.delay, frame: frame.to_vec() };
        // A full queue drops the newest frame.
        drop(queue.try_send(late));
    }
}

async fn deliver_late(
    mut late: mpsc::Receiver<DelayedFrame>,
    from: u32,
    to: u32,
    links: &Links,
    ports: &Ports,
) {
    while let (Some(DelayedFrame { due, frame }), Some(link)) =
        (late.recv().await, links.get(from, to))
    {
        sleep_until(due).await;
        link.transmit(frame.len()).await;
        let settings = link.settings();
        if settings.block != LinkBlock::Open {
            link.count_withheld(frame.len());
            continue;
        }
        link.count_passed(frame.len());
        send(ports, u8::try_from(to).unwrap_or(0), &frame);
        if let Some(rate) = settings.shape.bytes_per_second {
            let bytes = u64::try_from(frame.len()).unwrap_or(u64::MAX);
            sleep(Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::network::links::LinkShape;

    /// Ports 1 and 2 of a switch, as the other ends of their lines.
    struct Pair {
        one: UnixDatagram,
        two: UnixDatagram,
        links: Links,
        _tasks: TaskSet,
    }

    fn pair() -> Pair {
        let (one, own_one) = UnixDatagram::pair().unwrap();
        let (two, own_two) = UnixDatagram::pair().unwrap();
        let (tasks, links) = (TaskSet::default(), Links::new(2));
        start(&tasks, &links, BTreeMap::from([(1, own_one), (2, own_two)]));
        Pair { one, two, links, _tasks: tasks }
    }

    fn frame(to: u8, number: u8) -> Vec<u8> {
        [&PREFIX[..], &[to, number]].concat()
    }

    impl Pair {
        fn shape(&self, shape: LinkShape) {
            self.links.get(1, 2).unwrap().set_shape(LinkShape { seed: 3, ..shape });
        }

        /// Sends frames 0 to n from 1 to 2, and a last one that is not touched.
        async fn numbers(&self, count: u8) -> Vec<u8> {
            for number in 0..count {
                self.one.send(&frame(2, number)).await.unwrap();
            }
            let counted = || {
                let counts = self.links.get(1, 2).unwrap().counts();
                counts.treated + counts.passed + counts.withheld
            };
            while counted() < u64::from(count) * 7 {
                tokio::task::yield_now().await;
            }
            self.links.get(1, 2).unwrap().set_shape(LinkShape::default());
            self.links.get(1, 2).unwrap().set_block(LinkBlock::Open);
            self.one.send(&frame(2, 255)).await.unwrap();
            let mut arrived = Vec::new();
            loop {
                let mut bytes = [0; 16];
                let length = self.two.recv(&mut bytes).await.unwrap();
                assert_eq!(length, 7);
                match bytes[6] {
                    255 => return arrived,
                    number => arrived.push(number),
                }
            }
        }
    }

    #[tokio::test]
    async fn a_plain_link_passes_everything_in_order() {
        assert_eq!(pair().numbers(20).await, (0..20).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn a_blocked_link_drops_one_direction() {
        let pair = pair();
        pair.links.get(1, 2).unwrap().set_block(LinkBlock::Stall);
        pair.two.send(&frame(1, 9)).await.unwrap();
        let mut bytes = [0; 16];
        assert_eq!(pair.one.recv(&mut bytes).await.unwrap(), 7, "the other way is open");
        assert_eq!(pair.numbers(5).await, [] as [u8; 0]);
        assert_eq!(pair.links.get(1, 2).unwrap().counts().withheld, 35);
    }

    #[tokio::test]
    async fn packets_are_lost_duplicated_and_reordered() {
        let lossy = pair();
        lossy.shape(LinkShape { loss: 500, ..LinkShape::default() });
        // Those that are neither lost nor late count when they pass.
        let arrived = lossy.numbers(60).await.len();
        assert!((10..50).contains(&arrived), "{arrived} of 60");
        let double = pair();
        double.shape(LinkShape { duplicate: 1000, ..LinkShape::default() });
        assert_eq!(double.numbers(3).await, [0, 0, 1, 1, 2, 2]);
        let unruly = pair();
        let delay = Duration::from_millis(20);
        unruly.shape(LinkShape { delay, reorder: 300, ..LinkShape::default() });
        let mut arrived = unruly.numbers(30).await;
        assert!(!arrived.is_sorted(), "{arrived:?}");
        arrived.sort_unstable();
        assert_eq!(arrived, (0..30).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn jitter_alone_keeps_the_order() {
        let pair = pair();
        let delay = Duration::from_millis(10);
        pair.shape(LinkShape { delay, jitter: delay, ..LinkShape::default() });
        assert_eq!(pair.numbers(30).await, (0..30).collect::<Vec<_>>());
    }

    #[test]
    fn packets_are_dropped_by_who_opened_their_connection() {
        let tcp = |source: u16, destination: u16| {
            let ip = [0x08, 0x00, 0x45, 0, 0, 0, 0, 0, 0, 0, 64, 6];
            [&[0; 12][..], &ip, &[0; 10], &source.to_be_bytes(), &destination.to_be_bytes()]
                .concat()
        };
        let (request, response) = (tcp(40_000, NODE_PORT), tcp(NODE_PORT, 40_000));
        let links = Links::new(2);
        links.get(1, 2).unwrap().set_drops_dialled(true);
        assert!(is_dropped(&request, &links, (1, 2)) && is_dropped(&response, &links, (2, 1)));
        assert!(!is_dropped(&request, &links, (2, 1)) && !is_dropped(&response, &links, (1, 2)));
        assert!(!is_dropped(&[0xff; 42], &links, (2, 1)), "it is not TCP");
    }

    #[test]
    fn frames_go_to_their_port_or_to_all() {
        assert_eq!(ethernet(3), "02:74:65:74:72:03");
        let (a, _) = std::os::unix::net::UnixDatagram::pair().unwrap();
        drop(a);
        let ports: Ports = Arc::new(BTreeMap::new());
        assert_eq!(addressees(&frame(7, 0), 1, &ports), [7]);
        assert!(addressees(&[0xff; 14], 1, &ports).is_empty());
        assert!(addressees(&[], 1, &ports).is_empty());
    }
}
