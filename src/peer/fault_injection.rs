//! Fault injection between real nodes on one machine: delays, cut links and wrong clocks.
//!
//! The latency and the lost writes of a mode depend on the distance between the nodes, and nodes on
//! one machine have none. So a node that was started for fault injection sends its data through
//! simulated links with a configurable delay, and stops sending over a link that is cut. This needs
//! no privileges and works the same on every system.
//!
//! ```text
//!   writer --> [ bounded buffer ] --> (due, bytes), (due, bytes) ... --> socket, each when it is due
//! ```
//!
//! Promises: data leaves this node one delay after it was written, in order, and never holds up
//! later data: a link adds latency and does not limit the bandwidth. Both ends delay what they
//! send, so a round trip takes twice the delay. The error is up to a millisecond, the resolution of
//! the timers. A cut link holds back the data on it and makes no connection, like a network that
//! drops all packets; so both ends of a link must be configured to cut it. Bulk transfers and
//! handshakes are delayed too. A link can have a delay of its own, which applies once the other end
//! is known: on an accepted connection, after the handshake. A link without delay waits for no timer.
//! A node that was started without fault injection has no task, copy or branch per frame for it.
//!
//! Relies on the test program to configure every node at [`LAB_PATH`], a route that other nodes do
//! not have.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::frame::WriteHalf;
use crate::limits::{LAB_LINE_BYTES, LAB_PIECE_BYTES};
use tetrarch_model::NodeId;
use tetrarch_runtime::clock::ShiftedClock;
use tetrarch_runtime::{Clock, CollectBTree, Rng, Tasks};

/// The HTTP path at which a test program configures the node's simulated links and its clock.
pub const LAB_PATH: &str = "/internal/lab";

/// A change of the injected faults. Omitted fields stay as they are.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct FaultCommand {
    /// The delay of all data to other nodes, in milliseconds.
    delay_ms: Option<f64>,
    /// The nodes whose links have another delay than that, each with its own in milliseconds.
    delay_to_ms: Option<BTreeMap<u64, f64>>,
    /// The largest random addition to the delay, in milliseconds.
    jitter_ms: Option<f64>,
    /// The nodes to which the link is cut; all other links work.
    cut: Option<BTreeSet<u64>>,
    /// How far this node's wall clock is ahead, in milliseconds.
    clock_ms: Option<i64>,
}

#[derive(Clone, Debug, Default)]
struct LinkFaults {
    delay: Duration,
    delay_to: BTreeMap<NodeId, Duration>,
    jitter: Duration,
    cut: BTreeSet<NodeId>,
}

/// The simulated links from a node to all others, and its clock.
#[derive(Debug)]
pub struct NetworkFaults {
    lines: watch::Sender<LinkFaults>,
    rng: Rng,
    clock: Arc<ShiftedClock>,
}

impl NetworkFaults {
    /// Creates links with this delay; `seed` determines the random part.
    pub fn new(delay: Duration, seed: u64) -> Self {
        Self {
            lines: watch::Sender::new(LinkFaults { delay, ..LinkFaults::default() }),
            rng: Rng::seeded(seed),
            clock: Arc::default(),
        }
    }

    /// Gives the links to these nodes their own delays.
    #[must_use]
    pub fn with_delays_to(self, delays: BTreeMap<NodeId, Duration>) -> Self {
        self.lines.send_modify(|lines| lines.delay_to = delays);
        self
    }

    /// Returns the clock that can be set wrong.
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.clock) as Arc<_>
    }

    /// Returns the route at which a test program configures the faults.
    pub fn routes(self: &Arc<Self>) -> axum::Router {
        let faults = Arc::clone(self);
        let answer = move |Json(command): Json<FaultCommand>| async move {
            if faults.apply_command(&command) {
                StatusCode::NO_CONTENT
            } else {
                StatusCode::BAD_REQUEST
            }
        };
        axum::Router::new().route(LAB_PATH, axum::routing::put(answer))
    }

    /// Applies a change of the faults; returns `false` if it is invalid.
    fn apply_command(&self, command: &FaultCommand) -> bool {
        let time = |ms: f64| Duration::try_from_secs_f64(ms / 1_000.0).ok();
        let (delay, jitter) = (command.delay_ms.map(time), command.jitter_ms.map(time));
        if matches!(delay, Some(None)) || matches!(jitter, Some(None)) {
            return false;
        }
        let mut delay_to = BTreeMap::new();
        for (node, ms) in command.delay_to_ms.iter().flatten() {
            let Some(delay) = time(*ms) else { return false };
            delay_to.insert(NodeId(*node), delay);
        }
        self.lines.send_modify(|lines| {
            lines.delay = delay.flatten().unwrap_or(lines.delay);
            lines.jitter = jitter.flatten().unwrap_or(lines.jitter);
            if command.delay_to_ms.is_some() {
                lines.delay_to = delay_to;
            }
            if let Some(cut) = &command.cut {
                lines.cut = cut.iter().copied().map(NodeId).collect_btree();
            }
        });
        if let Some(ms) = command.clock_ms {
            self.clock.shift(ms);
        }
        true
    }

    /// Waits until the link to a node is not cut.
    pub(super) async fn whole(&self, to: NodeId) {
        let mut lines = self.lines.subscribe();
        // This object owns the sender, so it cannot be closed.
        drop(lines.wait_for(|lines| !lines.cut.contains(&to)).await);
    }

    fn is_cut(&self, to: NodeId) -> bool {
        self.lines.borrow().cut.contains(&to)
    }

    /// Returns when data written now arrives at the other end.
    fn due(&self, to: Option<&NodeId>) -> Instant {
        let (delay, jitter) = {
            let lines = self.lines.borrow();
            let own_delay = to.and_then(|to| lines.delay_to.get(to));
            (own_delay.copied().unwrap_or(lines.delay), lines.jitter)
        };
        let micros = u64::try_from(jitter.as_micros()).unwrap_or(u64::MAX);
        let more = if micros == 0 { 0 } else { self.rng.below(micros) };
        Instant::now() + delay + Duration::from_micros(more)
    }

    /// Returns a writer whose data passes through a simulated link. The node at the other end is
    /// set once it is known.
    pub(super) fn line(
        self: &Arc<Self>,
        tasks: &Tasks,
        writer: WriteHalf,
    ) -> (WriteHalf, Arc<OnceLock<NodeId>>) {
        let (near, far) = tokio::io::duplex(LAB_PIECE_BYTES);
        let end = Arc::new(OnceLock::new());
        let line = DelayedConnection { faults: Arc::clone(self), end: Arc::clone(&end) };
        tasks.spawn("lab-line", async move {
            if let Err(error) = line.forward(far, writer).await {
                tracing::debug!(%error, "simulated link ended");
            }
        });
        (Box::new(near), end)
    }
}

struct DelayedConnection {
    faults: Arc<NetworkFaults>,
    end: Arc<OnceLock<NodeId>>,
}

/// Data in flight, with its share of the link's memory.
struct DelayedBytes {
    due: Instant,
    bytes: Bytes,
}

impl DelayedConnection {
    async fn forward(&self, far: DuplexStream, writer: WriteHalf) -> io::Result<()> {
        let (put, take) = mpsc::unbounded_channel();
        // The semaphore bounds the channel.
        let capacity_left = Semaphore::new(LAB_LINE_BYTES);
        let (queued, delivered) = tokio::join!(self.queue(far, put, &capacity_left), async {
            let delivered = self.deliver(take, writer, &capacity_left).await;
            // Nothing will free space any more: the waiting writer must get an error.
            capacity_left.close();
            delivered
        });
        queued.and(delivered)
    }

    async fn queue(
        &self,
        mut far: DuplexStream,
        put: mpsc::UnboundedSender<DelayedBytes>,
        capacity_left: &Semaphore,
    ) -> io::Result<()> {
        let mut last = Instant::now();
        loop {
            let mut bytes = BytesMut::with_capacity(LAB_PIECE_BYTES);
            if far.read_buf(&mut bytes).await? == 0 {
                return Ok(());
            }
            // Data never overtakes earlier data.
            last = last.max(self.faults.due(self.end.get()));
            let wanted = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
            let Ok(permit) = capacity_left.acquire_many(wanted).await else { return Ok(()) };
            permit.forget();
            if put.send(DelayedBytes { due: last, bytes: bytes.freeze() }).is_err() {
                return Ok(());
            }
        }
    }

    async fn deliver(
        &self,
        mut take: mpsc::UnboundedReceiver<DelayedBytes>,
        mut writer: WriteHalf,
        capacity_left: &Semaphore,
    ) -> io::Result<()> {
        while let Some(piece) = take.recv().await {
            // A timer is rounded up to a millisecond, which is more than a write within a region takes.
            if piece.due > Instant::now() {
                sleep_until(piece.due).await;
            }
            if let Some(to) = self.end.get().filter(|to| self.faults.is_cut(**to)) {
                let abandoned = async {
                    // Both ends close a silent connection; after that none of the data can arrive.
                    while !take.is_closed() {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                };
                tokio::select! {
                    () = self.faults.whole(*to) => {}
                    () = abandoned => return Ok(()),
                }
            }
            writer.write_all(&piece.bytes).await?;
            writer.flush().await?;
            capacity_left.add_permits(piece.bytes.len());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(text: &str) -> FaultCommand {
        toml::from_str(text).unwrap()
    }

    /// Creates a simulated link and returns both of its outer ends.
    fn line(faults: &Arc<NetworkFaults>) -> (WriteHalf, DuplexStream) {
        let (socket, other_end) = tokio::io::duplex(1 << 20);
        let (writer, end) = faults.line(&Tasks::default(), Box::new(socket));
        end.set(NodeId(2)).unwrap();
        (writer, other_end)
    }

    #[tokio::test(start_paused = true)]
    async fn delay_keeps_order_and_does_not_accumulate() {
        let faults = Arc::new(NetworkFaults::new(Duration::from_millis(40), 1));
        let (mut writer, mut other) = line(&faults);
        let began = Instant::now();
        for byte in 0..10u8 {
            writer.write_all(&[byte]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let mut arrived = [0; 10];
        other.read_exact(&mut arrived).await.unwrap();
        assert_eq!(arrived, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
        // Ten bytes, 10 ms apart, each with a delay of 40 ms: 130 ms in total, not 400.
        let took = began.elapsed();
        assert!((130..140).contains(&took.as_millis()), "{took:?}");
    }

    /// Returns how long a byte takes to node 2.
    async fn time_to_node_2(faults: &Arc<NetworkFaults>) -> Duration {
        let (mut writer, mut other) = line(faults);
        let began = Instant::now();
        writer.write_all(b"x").await.unwrap();
        other.read_exact(&mut [0]).await.unwrap();
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_can_have_a_delay_of_its_own() {
        let own = BTreeMap::from([(NodeId(2), Duration::from_millis(40))]);
        let faults = Arc::new(NetworkFaults::new(Duration::from_millis(5), 1).with_delays_to(own));
        assert!(faults.apply_command(&order("cut = []")));
        assert_eq!(time_to_node_2(&faults).await.as_millis(), 40);
        let set = |node, ms| {
            let delay_to_ms = Some(BTreeMap::from([(node, ms)]));
            faults.apply_command(&FaultCommand { delay_to_ms, ..FaultCommand::default() })
        };
        assert!(set(3, 40.0));
        assert!(!set(2, -1.0));
        assert_eq!(time_to_node_2(&faults).await.as_millis(), 5);
        assert!(set(2, 0.0));
        // Between two ticks, a timer would add the rest of the millisecond.
        tokio::time::advance(Duration::from_micros(300)).await;
        assert_eq!(time_to_node_2(&faults).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn jitter_never_changes_the_order() {
        let faults = Arc::new(NetworkFaults::new(Duration::from_millis(5), 7));
        assert!(faults.apply_command(&order("jitter_ms = 50.0")));
        let (mut writer, mut other) = line(&faults);
        let sent: Vec<u8> = (0..200).collect();
        for byte in &sent {
            writer.write_all(&[*byte]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let mut arrived = vec![0; sent.len()];
        other.read_exact(&mut arrived).await.unwrap();
        assert_eq!(arrived, sent);
    }

    #[tokio::test(start_paused = true)]
    async fn cut_link_holds_its_data_back_until_it_is_healed() {
        let faults = Arc::new(NetworkFaults::new(Duration::ZERO, 1));
        let (mut writer, mut other) = line(&faults);
        assert!(faults.apply_command(&order("cut = [2, 3]")));
        writer.write_all(b"x").await.unwrap();
        let mut byte = [0];
        let read = tokio::time::timeout(Duration::from_secs(60), other.read_exact(&mut byte)).await;
        assert!(read.is_err(), "nothing passes a cut line");
        assert!(
            tokio::time::timeout(Duration::from_secs(1), faults.whole(NodeId(3))).await.is_err()
        );
        faults.whole(NodeId(4)).await;
        assert!(faults.apply_command(&order("cut = []")));
        other.read_exact(&mut byte).await.unwrap();
        assert_eq!(&byte, b"x");
    }

    #[tokio::test(start_paused = true)]
    async fn clock_shift_applies_and_bad_commands_fail() {
        let faults = NetworkFaults::new(Duration::ZERO, 1);
        let (before, instant) = (faults.clock().wall_ms(), faults.clock().now());
        assert!(faults.apply_command(&order("clock_ms = 5000")));
        assert!(faults.clock().wall_ms() >= before + 5_000);
        assert!(
            faults.clock().now().since(instant) < Duration::from_secs(5),
            "only the wall clock"
        );
        assert!(faults.apply_command(&order("clock_ms = -5000")));
        assert!(faults.clock().wall_ms() < before);
        assert!(!faults.apply_command(&order("delay_ms = -1.0")));
        assert!(toml::from_str::<FaultCommand>("delay = 1").is_err());
    }
}
