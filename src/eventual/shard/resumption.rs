//! Decides whether a shard continues the actor of its last run, which keeps vectors short.
//!
//! A directory cannot know that it is no old copy, so every run begins as a new actor. It goes back to the
//! last one after a clean stop, in two steps, if no client writes before they are done:
//!
//! 1. All other nodes have said that they know no later operation of that actor, and one of them has been
//!    running since before the stop. The shard then writes a stability ack as that actor.
//! 2. All other nodes have that ack. No other copy of the directory can pass step 1 any more.
//!
//! Promises: no two writes get the same dot, whichever directories go back to copies.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::ShardInner;
use super::actors::next_actor;
use super::worker::ShardWorker;
use crate::limits::ACTOR_RESUME_WAIT_MAX;
use tetrarch_model::NodeId;
use tetrarch_model::eventual::{Dot, Vector};
use tetrarch_runtime::{CollectBTree, Instant};

/// An actor that may still be continued.
#[derive(Debug)]
pub(crate) struct Resumption {
    /// Its last operation before the stop.
    last: Dot,
    deadline: Instant,
    has_older_peer: Arc<AtomicBool>,
    /// The nodes whose complete vectors have no later operation.
    confirmed_by: BTreeSet<NodeId>,
}

impl Resumption {
    pub(super) fn new(last: Dot, now: Instant, has_older_peer: Arc<AtomicBool>) -> Self {
        let deadline = now + ACTOR_RESUME_WAIT_MAX;
        Self { last, deadline, has_older_peer, confirmed_by: BTreeSet::new() }
    }
}

impl ShardInner {
    /// Records the complete vector with which another node begins to read from this one.
    pub(crate) fn record_subscriber(&self, node: NodeId, vector: &Vector) {
        if let Some(resumption) = &mut *self.resumption.lock()
            && vector.of(resumption.last.actor) <= resumption.last.counter
        {
            resumption.confirmed_by.insert(node);
        }
    }

    fn other_nodes(&self) -> BTreeSet<NodeId> {
        let settings = self.settings.read();
        let members = settings.members.all.iter().map(|member| NodeId(member.node));
        let all = members.chain(settings.lasting.iter().copied());
        all.filter(|node| node.0 != self.shard_rows.member.node).collect_btree()
    }

    fn have_all_others(&self, dot: Dot) -> bool {
        let (others, peers) = (self.other_nodes(), self.peer_vectors.borrow());
        others.iter().all(|node| peers.get(node).is_some_and(|peer| peer.vector.covers(dot)))
    }
}

impl ShardWorker {
    /// Chooses the actor of a stability ack; returns false if the ack must wait for other nodes.
    pub(super) fn choose_actor_of_ack(&mut self, vector: &Vector) -> bool {
        let inner = Arc::clone(&self.inner);
        if let Some(resumption) = &*inner.resumption.lock()
            && inner.env.clock.now() < resumption.deadline
        {
            let (last, others) = (resumption.last, inner.other_nodes());
            if vector.of(last.actor) == last.counter
                && resumption.has_older_peer.load(Ordering::Acquire)
                && resumption.confirmed_by.is_superset(&others)
            {
                *inner.actor.lock() = last.actor;
                self.last_counter = last.counter;
                return true;
            }
            if !inner.have_all_others(Dot { counter: last.counter + 1, ..last }) {
                return false;
            }
        }
        self.choose_actor(vector);
        true
    }

    /// Ends the wait for other nodes: the last actor stays only if both steps are done.
    pub(super) fn end_resumption(&mut self, vector: &Vector) {
        let Some(Resumption { last, .. }) = self.inner.resumption.lock().take() else { return };
        let is_done = self.inner.have_all_others(Dot { counter: last.counter + 1, ..last });
        let mut actor = self.inner.actor.lock();
        if *actor == last.actor && !is_done {
            *actor = next_actor(vector, *actor, &self.inner.env);
            self.last_counter = 0;
        }
    }
}
