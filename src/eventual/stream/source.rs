//! The sending end of a stream: this node's log, minus what the subscriber's vector covers.
//!
//! Promises: operations are sent in the log's order, each actor's without a gap after what the
//! subscriber has. If the log does not reach back to what the subscriber lacks of an actor, it is
//! not used for that actor (rule R2, actor by actor: the subscriber's shard checks what each
//! operation depends on). The source also reads messages while it waits to send, so two full
//! directions cannot block each other. Relies on the subscriber to end the stream when it cannot
//! follow.

mod sending;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::message::{SourceMessage, StreamOptions, Subscribe, SubscriberMessage};
use super::metrics::Kind;
use super::namespace_sync::NamespaceSync;
use super::peer_budget::Reservation;
use super::relay::Relay;
use super::row_sync;
use super::send_window::SendWindow;
use super::sites::{Role, StreamProgress};
use crate::shard::log_trim::LogHold;
use crate::shard::types::{LogUnavailable, LoggedOp, ReadError};
use crate::stream::limits::{
    SITE_RELAYS_END_EVERY, STATE_SYNC_STALL_MAX, STREAM_MESSAGE_COST, STREAM_SILENCE_MAX,
    VECTOR_EVERY,
};
use tetrarch_model::NodeId;
use tetrarch_model::codec::CodecError;
use tetrarch_model::eventual::{Actor, Vector};
use tetrarch_peer::PeerStream;
use tetrarch_runtime::{CollectBTree, Instant};

/// Why the source ended a stream.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceEnd {
    /// The subscriber closed the stream, or the connection broke.
    #[error("the subscriber closed the stream")]
    Gone,
    /// The subscriber takes nothing off the stream.
    #[error("the subscriber does not answer")]
    Silent,
    /// The subscriber sent a message that is invalid at this point.
    #[error("the subscriber broke the protocol: {0}")]
    Protocol(&'static str),
    /// The subscriber sent a message that cannot be decoded.
    #[error(transparent)]
    Unreadable(#[from] CodecError),
    /// The shard cannot be read, or is closed.
    #[error(transparent)]
    Shard(#[from] ReadError),
}

/// One stream to one subscriber.
#[derive(Debug)]
pub(super) struct StreamSource {
    pub(super) sync: Arc<NamespaceSync>,
    pub(super) peer: NodeId,
    pub(super) options: StreamOptions,
    stream: PeerStream,
    relay: Relay,
    role: Role,
    progress: Arc<StreamProgress>,
    relays_end_at: Instant,
    /// Actors of which the cursor has passed an operation that the subscriber may lack.
    skipped: BTreeSet<Actor>,
    /// The log index at which the source continues.
    cursor: u64,
    /// Keeps what follows the rows of a state sync, until it is sent.
    held: Option<LogHold>,
    /// What was sent: the subscriber has it or will receive it.
    pub(super) sent: Vector,
    window: SendWindow,
    /// The part of the peer's budget for the operations in the window.
    reservation: Reservation,
    /// The subscriber's last request in a state sync, if it is not answered yet.
    pub(super) request: Option<SubscriberMessage>,
    next_tick: Instant,
    reported: Vector,
    /// When a message was last sent or received.
    lively_at: Instant,
    /// Whether the subscriber has reported its vector and waits for an answer.
    must_answer: bool,
}

impl StreamSource {
    /// Serves a subscriber until it closes the stream, or has what it requested.
    pub(super) async fn serve(
        sync: Arc<NamespaceSync>,
        peer: NodeId,
        subscribe: Subscribe,
        stream: PeerStream,
        reservation: Reservation,
    ) -> Result<(), SourceEnd> {
        sync.reset_peer(peer, &subscribe.vector);
        let Subscribe { options, .. } = subscribe;
        let lively_at = sync.env.clock.now();
        let next_tick = lively_at + VECTOR_EVERY;
        let source = Self {
            peer,
            relay: Relay::new(options.all, options.rank),
            role: Role::Plain,
            progress: StreamProgress::new(peer, stream.backlog.clone(), lively_at),
            relays_end_at: lively_at + SITE_RELAYS_END_EVERY,
            skipped: BTreeSet::new(),
            window: SendWindow::new(options.window),
            reservation,
            options,
            stream,
            cursor: 0,
            held: None,
            sent: Vector::default(),
            request: None,
            next_tick,
            reported: Vector::default(),
            lively_at,
            must_answer: false,
            sync,
        };
        source.run().await
    }

    async fn run(mut self) -> Result<(), SourceEnd> {
        let mut vectors = self.sync.shard.vectors();
        let goal = self.sync.shard.log_tail();
        // The first message confirms that the subscriber's request has arrived.
        self.send_state().await?;
        self.update_role();
        self.begin().await?;
        loop {
            vectors.borrow_and_update();
            if self.update_role() {
                self.begin().await?;
            }
            self.send_ops().await?;
            self.reservation.shrink_to(self.window.uncredited());
            if self.cursor > self.sync.shard.log_tail() {
                self.held = None;
            }
            if self.sync.begin_loss_repair(self.peer) {
                row_sync::send_rows(&mut self).await?;
                self.begin().await?;
                // The digests show the subscriber at once whether it has all records.
                self.send_state().await?;
                continue;
            }
            if self.options.pass && self.cursor > goal && self.window.is_empty() {
                return self.push(Kind::Vectors, SourceMessage::Passed.encode()).await;
            }
            if self.must_answer {
                self.send_state().await?;
                continue;
            }
            let now = self.sync.env.clock.now();
            if now >= self.next_tick {
                self.next_tick = now + VECTOR_EVERY;
                self.tick().await?;
                continue;
            }
            let wait = self.next_tick.since(now);
            tokio::select! {
                () = self.stream.send.closed() => return Err(SourceEnd::Gone),
                request = self.stream.recv.recv() => self.handle_message(request)?,
                changed = vectors.changed() => changed.map_err(|_closed| SourceEnd::Gone)?,
                () = tokio::time::sleep(wait), if self.must_tick() => {}
            }
        }
    }

    /// Updates the role of the stream; returns whether it has changed.
    fn update_role(&mut self) -> bool {
        let (sync, peer, now) = (&self.sync, self.peer, self.sync.env.clock.now());
        let has_all_of = |other| sync.is_known_to_have(peer, &sync.peer_vector(other));
        let mut sites = sync.sites.lock();
        let role = sites.assign(&self.progress, now, has_all_of);
        let has_changed = std::mem::replace(&mut self.role, role) != role;
        if has_changed {
            tracing::debug!(%peer, ?role, "a stream has a new role");
            self.relay.is_standby = role == Role::Standby;
        }
        // A relay that is faster than the regular path would never be pruned.
        if has_changed || now >= self.relays_end_at {
            self.relays_end_at = now + SITE_RELAYS_END_EVERY;
            self.relay.end_relays(|actor| {
                role == Role::Standby
                    || (role == Role::Local && sites.is_remote(NodeId(actor.node)))
            });
        }
        has_changed
    }

    /// Returns whether this node forwards what follows an operation within its site.
    fn forwards(&self, actor: Actor, after: u64) -> bool {
        self.role == Role::Local && after < self.sync.sites.lock().entered.of(actor)
    }

    /// Returns the part of this node's vector that the stream may relay. A standby relays only what has reached
    /// the subscriber's site: the rest is still to be sent on the carrier.
    fn relayable(&self, vector: &Vector) -> Vector {
        if self.role != Role::Standby {
            return vector.clone();
        }
        let carrier = self.sync.sites.lock().carrier_for(self.peer);
        let carried = carrier.map(|node| self.sync.peer_vector(node)).unwrap_or_default();
        Vector(
            vector
                .0
                .iter()
                .map(|(&actor, &last)| (actor, last.min(carried.of(actor))))
                .collect_btree(),
        )
    }

    /// Returns whether ticks are needed: an idle stream has none.
    fn must_tick(&self) -> bool {
        let vector = self.sync.shard.vector();
        !self.window.is_empty()
            || (self.options.report_vectors && *vector != self.reported)
            || !self.sync.peer_vector(self.peer).includes(&vector)
    }

    /// Returns what the subscriber has or will receive.
    fn has(&self) -> Vector {
        let mut has = self.sync.peer_vector(self.peer);
        has.join(&self.sent);
        has
    }

    /// Finds the log index at which to begin; sends rows first if the log does not reach back.
    async fn begin(&mut self) -> Result<(), SourceEnd> {
        while !self.position_cursor() {
            // The state sync may wait minutes for its turn, in which other namespaces need the budget.
            self.reservation.shrink_to(self.window.uncredited());
            self.held = Some(self.sync.shard.hold_log());
            row_sync::send_rows(self).await?;
        }
        Ok(())
    }

    /// Sets the cursor to the first operation that the subscriber lacks. Returns false if the log
    /// does not reach back so far.
    fn position_cursor(&mut self) -> bool {
        let (has, base) = (self.has(), self.sync.shard.base());
        for (&actor, &counter) in &base.vector.0 {
            if has.of(actor) >= counter {
                continue;
            }
            // Other nodes' operations most likely come from another source; if not, a tick will
            // show it.
            let sends_own = self.sync.is_own(actor) && self.role != Role::Standby;
            if self.options.pass || sends_own || self.forwards(actor, has.of(actor)) {
                return false;
            }
            self.relay.prune(actor);
        }
        self.cursor = self.sync.shard.first_missing_entry(&has).unwrap_or(base.index + 1);
        self.skipped.clear();
        true
    }

    /// Returns whether the log lacks operations that this stream would have to send next (rule R2). A state
    /// sync into this node causes that at any time, without a move of the log's start.
    fn log_has_gap(&self) -> bool {
        let (has, base) = (self.has(), self.sync.shard.base().vector);
        base.0.into_iter().any(|(actor, counter)| {
            has.of(actor) < counter
                && (self.relay.is_eager(actor, self.sync.is_own(actor))
                    || self.forwards(actor, has.of(actor)))
        })
    }

    /// Sends operations while there are any and the window has space.
    async fn send_ops(&mut self) -> Result<(), SourceEnd> {
        while self.has_credit() && self.cursor <= self.sync.shard.log_tail() {
            let part = match self.read_batch().await? {
                // Checked after the read, so that no operation of the part follows an unnoticed gap.
                Ok(part) if !self.log_has_gap() => part,
                Ok(_) | Err(LogUnavailable::Trimmed) => {
                    self.begin().await?;
                    continue;
                }
                Err(LogUnavailable::Unreadable(error)) => return Err(error.into()),
            };
            if part.next <= self.cursor {
                return Ok(());
            }
            self.cursor = part.next;
            let (ops, must_rewind) = self.select_ops(part.ops);
            if ops.is_empty() {
                // Much of the log may be skipped; other tasks need the thread, too.
                tokio::task::yield_now().await;
            } else {
                self.push_counted(Kind::Ops, SourceMessage::Ops(ops)).await?;
            }
            if must_rewind {
                self.begin().await?;
            }
        }
        Ok(())
    }

    /// Returns the operations to send, and whether the cursor must go back for skipped ones before the next.
    fn select_ops(&mut self, ops: Vec<LoggedOp>) -> (Vec<Bytes>, bool) {
        let known = self.sync.peer_vector(self.peer);
        let mut chosen = Vec::with_capacity(ops.len());
        for op in ops {
            let actor = op.dot.actor;
            let had = known.of(actor).max(self.sent.of(actor));
            if op.dot.counter <= had {
                continue;
            }
            // Operations that entered the cluster here have no other source; but no gap may be
            // skipped.
            let is_next = op.dot.counter == had + 1;
            let is_adopted = is_next
                && self.role != Role::Standby
                && !self.relay.is_pruned(actor)
                && self.sync.is_adopted(actor);
            let is_forwarded = self.forwards(actor, op.dot.counter - 1);
            if is_forwarded && !is_next && self.skipped.contains(&actor) {
                return (chosen, true);
            }
            let is_eager = self.relay.is_eager(actor, self.sync.is_own(actor));
            if !(is_eager || is_adopted || (is_forwarded && is_next)) {
                if !is_forwarded {
                    self.skipped.insert(actor);
                }
                continue;
            }
            self.sent.0.insert(actor, op.dot.counter);
            chosen.push(op.bytes);
        }
        (chosen, false)
    }

    async fn tick(&mut self) -> Result<(), SourceEnd> {
        let silence = self.sync.env.clock.now().since(self.lively_at);
        if !self.window.is_empty() && silence > STREAM_SILENCE_MAX {
            return Err(SourceEnd::Silent);
        }
        if self.log_has_gap() {
            self.begin().await?;
        }
        let (vector, known) = (self.sync.shard.vector(), self.sync.peer_vector(self.peer));
        let sync = Arc::clone(&self.sync);
        let relayable = self.relayable(&vector);
        let lacking = self.relay.tick(&relayable, &known, |actor| sync.is_own(actor));
        let (has, base) = (self.has(), self.sync.shard.base().vector);
        let in_log = |actor: Actor| base.of(actor) <= has.of(actor);
        let wants_rows = lacking.iter().any(|lacks| lacks.for_long && !in_log(lacks.actor));
        let grafted: Vec<_> = lacking.iter().map(|l| l.actor).filter(|a| in_log(*a)).collect();
        for &actor in &grafted {
            tracing::debug!(peer = %self.peer, %actor, "relaying operations of another node");
            self.relay.graft(actor);
        }
        if wants_rows {
            row_sync::send_rows(self).await?;
        }
        if wants_rows || !grafted.is_empty() {
            self.begin().await?;
        }
        if self.options.report_vectors && *vector != self.reported {
            self.send_state().await?;
        }
        Ok(())
    }

    async fn send_state(&mut self) -> Result<(), SourceEnd> {
        let state = self.sync.state();
        self.reported = state.vector.clone();
        self.must_answer = false;
        self.push(Kind::Vectors, SourceMessage::State(state).encode()).await
    }

    pub(super) fn has_credit(&self) -> bool {
        self.window.has_space(self.sync.env.clock.now())
    }

    /// Handles a message of the subscriber.
    pub(super) fn handle_message(&mut self, request: Option<Bytes>) -> Result<(), SourceEnd> {
        self.lively_at = self.sync.env.clock.now();
        match SubscriberMessage::decode(&request.ok_or(SourceEnd::Gone)?)? {
            SubscriberMessage::Credit { bytes, reached, pruned } => {
                self.window.record_credit(self.lively_at, bytes);
                if bytes > 0 {
                    *self.progress.waits_since.lock() =
                        (!self.window.is_empty()).then_some(self.lively_at);
                }
                self.sync
                    .record_peer_vector(self.peer, &Vector(reached.into_iter().collect_btree()));
                for actor in pruned {
                    self.relay.prune(actor);
                }
            }
            SubscriberMessage::State(state) => {
                self.sync.compare(self.peer, &state);
                self.must_answer = true;
            }
            request if self.request.is_none() => self.request = Some(request),
            _ => return Err(SourceEnd::Protocol("a request came before the last answer")),
        }
        self.reservation.shrink_to(self.window.uncredited());
        Ok(())
    }

    /// Waits for the next message of the subscriber.
    pub(super) async fn receive(&mut self) -> Result<(), SourceEnd> {
        let received = tokio::time::timeout(STATE_SYNC_STALL_MAX, self.stream.recv.recv()).await;
        self.handle_message(received.map_err(|_late| SourceEnd::Silent)?)
    }
}

/// Returns what a message uses of the window.
pub(super) fn cost(message: &Bytes) -> u64 {
    u64::try_from(message.len()).unwrap_or(u64::MAX).saturating_add(STREAM_MESSAGE_COST)
}
