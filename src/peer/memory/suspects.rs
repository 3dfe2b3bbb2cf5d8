//! The suspicions of the nodes on the simulated network.
//!
//! Promises: a node is suspected when the real transport would suspect it: at once if it has left the
//! network, and after the limit of silence behind a cut link or a block. No pings are simulated, so an idle
//! network costs nothing, and the limit is never doubled.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::{Inner, MemoryNetwork};
use crate::limits::{PEER_SILENCE_MAX, SUSPICION_SILENCE};
use crate::suspicion::{self, Suspects, Suspicion};
use tetrarch_model::NodeId;

/// What the suspicions derive from, and their watches.
#[derive(Debug, Default)]
pub(super) struct Suspicions {
    /// The watch of each node that was ever created.
    watches: BTreeMap<NodeId, watch::Sender<Suspects>>,
    /// Since when each link is cut.
    cut_since: BTreeMap<(NodeId, NodeId), Instant>,
    /// The nodes that have left the network.
    pub(super) gone: BTreeSet<NodeId>,
}

impl Inner {
    fn round_trip(&self, a: NodeId, b: NodeId) -> Duration {
        let mean = |pair| {
            let (shortest, longest) = self.slow.get(&pair).copied().unwrap_or(self.delay);
            (shortest + longest) / 2
        };
        mean((a, b)) + mean((b, a))
    }

    /// Returns from when on the observer finds the node silent, and from when on unreachable.
    fn suspected_from(&self, observer: NodeId, node: NodeId) -> [Option<Instant>; 2] {
        let cut = |pair| self.suspicions.cut_since.get(&pair).copied();
        let blocked = |pair| self.blocked.get(&pair).copied();
        let (out, back) = ((observer, node), (node, observer));
        // A node that is not heard goes on sending until it closes its connections.
        let closed = cut(out).map(|since| since + PEER_SILENCE_MAX);
        let both_blocked = blocked(out).zip(blocked(back)).map(|(a, b)| a.max(b));
        let last_byte = [cut(back), closed, both_blocked].into_iter().flatten().min();
        let last_reply = cut(out).into_iter().chain(blocked(out)).min();
        let limit =
            suspicion::silence_limit(SUSPICION_SILENCE, Some(self.round_trip(observer, node)));
        let reply_limit = suspicion::reply_limit(SUSPICION_SILENCE, limit);
        [last_byte.map(|at| at + limit), last_reply.map(|at| at + reply_limit)]
    }
}

impl MemoryNetwork {
    pub(super) fn suspects_of(&self, observer: NodeId) -> watch::Receiver<Suspects> {
        self.inner.lock().suspicions.watches.entry(observer).or_default().subscribe()
    }

    pub(super) fn round_trip(&self, from: NodeId, to: NodeId) -> Option<Duration> {
        let inner = self.inner.lock();
        inner.suspicions.watches.contains_key(&to).then(|| inner.round_trip(from, to))
    }

    /// Brings all suspicions up to date after a change of the nodes or the cuts.
    pub(super) fn update_suspects(&self) {
        let (now, mut guard) = (Instant::now(), self.inner.lock());
        let inner = &mut *guard;
        inner.suspicions.cut_since.retain(|pair, _| inner.cut.contains(pair));
        for pair in &inner.cut {
            inner.suspicions.cut_since.entry(*pair).or_insert(now);
        }
        let observers: Vec<_> =
            inner.members.iter().map(|(id, node)| (*id, node.env.tasks.clone())).collect();
        drop(guard);
        for (observer, tasks) in observers {
            let Some(first) = self.update_suspects_of(observer) else { continue };
            let network = self.clone();
            tasks.spawn("memory-suspicion", async move {
                let mut next = Some(first);
                while let Some(time) = next {
                    tokio::time::sleep_until(time).await;
                    next = network.update_suspects_of(observer);
                }
            });
        }
    }

    /// Publishes the suspects of one node; returns when they change next by themselves.
    fn update_suspects_of(&self, observer: NodeId) -> Option<Instant> {
        let (now, inner) = (Instant::now(), self.inner.lock());
        let watch = inner.suspicions.watches.get(&observer)?;
        let mut next = None;
        for node in inner.suspicions.watches.keys().copied().filter(|node| *node != observer) {
            let is_gone = inner.suspicions.gone.contains(&node);
            let [silent, unreachable] = inner.suspected_from(observer, node);
            let later = [silent, unreachable].into_iter().flatten().filter(|from| *from > now);
            next = later.chain(next).min();
            let suspicion = match (silent, unreachable) {
                (Some(from), _) if from <= now => Some(Suspicion::Silent),
                (None, _) if is_gone => Some(Suspicion::Dead),
                (_, Some(from)) if from <= now => Some(Suspicion::Unreachable),
                // Nothing from behind the cut can end an earlier suspicion.
                (Some(_), _) => watch.borrow().get(&node).copied(),
                (None, _) => None,
            };
            suspicion::publish(watch, node, suspicion);
        }
        next
    }
}
