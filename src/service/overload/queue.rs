//! The requests that wait for room in the window of one resource: a fair queue that sheds load.
//!
//! The requests of one user in one namespace are a *flow*. Its first waiter has the tag "virtual time plus cost", the
//! lowest tag goes next, and becomes the virtual time (self-clocked fair queueing). So 1,000 writes of 1 kB pass for each
//! write of 1 MB. The cost counts once for each user that waits in the namespace, so that these divide its share.
//!
//! As in CoDel, a burst is told from a standing queue. No arrival is refused for the length of its queue until a waiter
//! of its flow has run out of time. From then on the flow is *overloaded*, and an arrival with no longer a timeout
//! is refused at once if it would wait for more than half of the time that it can spare.
//!
//! # Invariants
//!
//! * `turns` has one entry for each flow with waiters.
//! * If nothing is in flight, nothing waits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::oneshot;

use tetrarch_model::NamespaceId;
use tetrarch_runtime::Instant;

use super::limits::{
    BYPASS_COST_MAX, EXECUTION_TIME_DIVISOR, OVERLOAD_KEPT, SMALL_COST_MAX, THROUGHPUT_PERIOD,
    THROUGHPUT_PERIOD_MIN,
};
use super::window::{Flight, Sample, Window};

/// Whose requests a flow has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FlowId {
    pub(super) namespace: NamespaceId,
    pub(super) user: u64,
}

/// A request that asks for admission.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) flow: FlowId,
    pub(super) cost: usize,
    pub(super) at: Instant,
    pub(super) deadline: Instant,
}

/// The place of a request in the queue.
#[derive(Debug)]
pub(super) struct Ticket {
    flow: FlowId,
    number: u64,
    /// When it is too late to begin.
    pub(super) expires: Instant,
    /// It is closed if the request is refused.
    pub(super) admitted: oneshot::Receiver<Flight>,
}

type Waiter = (Arrival, oneshot::Sender<Flight>);

#[derive(Debug, Default)]
struct Flow {
    waiters: BTreeMap<u64, Waiter>,
    /// The cost of the waiters.
    queued: usize,
    /// The virtual time from which its first waiter counts.
    start: u64,
    /// Its entry in `turns`, while it has waiters.
    tag: Option<u64>,
    /// The cost of the waiters that were admitted after `since`.
    served: usize,
    since: Instant,
    overloaded_until: Instant,
    /// The longest timeout that has proved too short meanwhile. It says nothing about much longer ones.
    missed_timeout: Duration,
}

impl Flow {
    /// Returns the tag of its first waiter, if so many users of its namespace wait.
    fn tag_among(&self, users: u64) -> Option<u64> {
        let (_, (first, _)) = self.waiters.first_key_value()?;
        Some(self.start + first.cost as u64 * users)
    }

    fn is_idle(&self, now: Instant) -> bool {
        self.waiters.is_empty() && now >= self.overloaded_until
    }

    fn remove(&mut self, number: u64) -> Option<Waiter> {
        self.waiters.remove(&number).inspect(|(arrival, _)| self.queued -= arrival.cost)
    }

    fn record_miss(&mut self, now: Instant, arrival: Arrival) {
        self.overloaded_until = now + OVERLOAD_KEPT;
        self.missed_timeout = self.missed_timeout.max(arrival.deadline.since(arrival.at));
    }

    /// Returns whether a request that can spare this time would only lengthen a standing queue.
    fn sheds(&mut self, now: Instant, spare: Duration, window: usize) -> bool {
        let would_wait_long = self.waits_longer_than(spare / 2, now, window);
        if now >= self.overloaded_until {
            self.missed_timeout = Duration::ZERO;
        }
        spare < self.missed_timeout && would_wait_long
    }

    /// Returns whether its waiters need more than this time, at its recent throughput.
    fn waits_longer_than(&mut self, time: Duration, now: Instant, window: usize) -> bool {
        while now.since(self.since) > THROUGHPUT_PERIOD {
            self.served /= 2;
            self.since = self.since + now.since(self.since) / 2;
        }
        let period = now.since(self.since);
        let expected = period.as_micros() * self.queued as u128 / self.served.max(window) as u128;
        period >= THROUGHPUT_PERIOD_MIN && expected > time.as_micros()
    }
}

/// The admitted and the waiting requests of one resource.
#[derive(Debug, Default)]
pub(super) struct FairQueue {
    pub(super) window: Window,
    /// So many requests may be in flight, whatever they cost.
    requests_min: usize,
    /// The number and the cost of the requests in the window, and the cost of those that have bypassed it.
    requests: usize,
    load: usize,
    bypassed: usize,
    /// Requests of an earlier generation were found blocked, and no longer count.
    generation: u64,
    /// When a request last entered or left the window.
    progress_at: Instant,
    flows: BTreeMap<FlowId, Flow>,
    turns: BTreeSet<(u64, FlowId)>,
    /// The number of flows with waiters in each namespace that has any.
    waiting_users: BTreeMap<NamespaceId, u64>,
    virtual_time: u64,
    tickets: u64,
}

impl FairQueue {
    pub(super) fn new(delay_target: Duration, requests_min: usize) -> Self {
        Self {
            window: Window::new(delay_target),
            requests_min: requests_min.max(1),
            ..Self::default()
        }
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.turns.is_empty()
    }

    /// Returns whether the last waiter of a flow will probably wait for more than half of its timeout.
    pub(super) fn has_long_wait(&mut self, now: Instant) -> bool {
        let window = self.window.size();
        self.flows.values_mut().any(|flow| {
            let Some(&(last, _)) = flow.waiters.values().next_back() else { return false };
            let timeout = last.deadline.since(last.at);
            flow.waits_longer_than(timeout / 2, now, window)
        })
    }

    /// Returns the number of waiters of one namespace, or of all.
    pub(super) fn waiting(&self, namespace: Option<NamespaceId>) -> usize {
        let (first, last) = namespace.map_or((0, u64::MAX), |id| (id.0, id.0));
        let first = FlowId { namespace: NamespaceId(first), user: 0 };
        let last = FlowId { namespace: NamespaceId(last), user: u64::MAX };
        self.flows.range(first..=last).map(|(_, flow)| flow.waiters.len()).sum()
    }

    /// Admits a request that need not wait. A small one passes large ones, which may fill the window for long.
    pub(super) fn try_admit(
        &mut self,
        Arrival { flow: id, cost, at, .. }: Arrival,
    ) -> Option<Flight> {
        if !self.has_waiters() {
            self.window.expire(at, self.load);
            if self.fits(cost) {
                return Some(self.begin(at, cost));
            }
        }
        let last = self.flows.get(&id).and_then(|flow| flow.waiters.values().next_back());
        let passes = cost <= SMALL_COST_MAX
            && self.bypassed + cost <= BYPASS_COST_MAX
            && last.is_none_or(|(last, _)| last.cost > SMALL_COST_MAX);
        passes.then(|| {
            self.bypassed += cost;
            Flight {
                cost,
                load: self.load + cost,
                began: at,
                is_forced: false,
                is_bypass: true,
                generation: self.generation,
            }
        })
    }

    /// Queues a request; `None` if it is refused.
    pub(super) fn push(&mut self, arrival: Arrival) -> Option<Ticket> {
        let Arrival { flow: id, cost, at: now, deadline } = arrival;
        if self.sheds(now, id, deadline) {
            return None;
        }
        // The present latency may be that of much larger requests, so it counts only when the turn has come.
        let remaining = deadline.since(now);
        let expires = now + remaining.saturating_sub(remaining / EXECUTION_TIME_DIVISOR);
        self.tickets += 1;
        let (number, (send, admitted)) = (self.tickets, oneshot::channel());
        self.change_flow(now, id, |flow| {
            flow.queued += cost;
            flow.waiters.insert(number, (arrival, send));
        });
        self.dispatch(now);
        Some(Ticket { flow: id, number, expires, admitted })
    }

    /// Returns whether an arrival is refused at once, which keeps its flow overloaded.
    pub(super) fn sheds(&mut self, now: Instant, id: FlowId, deadline: Instant) -> bool {
        let remaining = deadline.since(now);
        let spare =
            remaining.saturating_sub(self.time_needed().max(remaining / EXECUTION_TIME_DIVISOR));
        let Some(flow) = self.flows.get_mut(&id) else { return false };
        let sheds = flow.sheds(now, spare, self.window.size());
        if sheds {
            flow.overloaded_until = now + OVERLOAD_KEPT;
        }
        sheds
    }

    /// Ends a wait whose time is over or whose client has left. Does nothing if it has got its answer.
    pub(super) fn withdraw(&mut self, now: Instant, ticket: &mut Ticket, is_late: bool) {
        if let Ok(flight) = ticket.admitted.try_recv() {
            return self.release(now, flight, Sample::None);
        }
        self.change_flow(now, ticket.flow, |flow| {
            if let Some((arrival, _)) = flow.remove(ticket.number).filter(|_| is_late) {
                flow.record_miss(now, arrival);
            }
        });
        self.dispatch(now);
    }

    /// Gives the room of a request that has ended to the next ones.
    pub(super) fn release(&mut self, now: Instant, flight: Flight, sample: Sample) {
        if self.window.record(now, flight, sample, self.has_waiters()) {
            self.flows.retain(|_, flow| !flow.is_idle(now));
        }
        if flight.generation == self.generation && flight.is_bypass {
            self.bypassed -= flight.cost;
        } else if flight.generation == self.generation {
            (self.requests, self.load) = (self.requests - 1, self.load - flight.cost);
            self.progress_at = now;
        }
        self.dispatch(now);
    }

    /// Empties the window if its requests are blocked. Returns the time until that can next be so.
    pub(super) fn unblock(&mut self, now: Instant) -> Duration {
        if now.since(self.progress_at) >= self.window.blocked_after() {
            (self.requests, self.load, self.bypassed) = (0, 0, 0);
            (self.generation, self.progress_at) = (self.generation + 1, now);
            self.window.restart(now);
            self.dispatch(now);
        }
        (self.progress_at + self.window.blocked_after()).since(now)
    }

    /// Returns the time without which a waiter would risk an unknown outcome: latencies vary by about a round.
    fn time_needed(&self) -> Duration {
        self.window.service_time.needed(1)
    }

    const fn fits(&self, cost: usize) -> bool {
        self.requests < self.requests_min || self.load + cost <= self.window.size()
    }

    const fn begin(&mut self, began: Instant, cost: usize) -> Flight {
        (self.requests, self.load) = (self.requests + 1, self.load + cost);
        self.progress_at = began;
        Flight {
            cost,
            load: self.load,
            began,
            is_forced: self.requests <= self.requests_min,
            is_bypass: false,
            generation: self.generation,
        }
    }

    /// Admits the waiters that fit, and refuses those that have become too late.
    fn dispatch(&mut self, now: Instant) {
        while let Some(&(tag, id)) = self.turns.first() {
            let first = self.flows.get(&id).and_then(|flow| flow.waiters.first_key_value());
            let (&number, &(arrival @ Arrival { cost, deadline, .. }, _)) =
                first.expect("a flow with a turn has a waiter");
            if !self.fits(cost) {
                return;
            }
            if deadline.since(now) <= self.time_needed() {
                self.change_flow(now, id, |flow| {
                    flow.record_miss(now, arrival);
                    flow.remove(number);
                });
                continue;
            }
            self.virtual_time = self.virtual_time.max(tag);
            let (flight, start) = (self.begin(now, cost), self.virtual_time);
            let waiter = self.change_flow(now, id, |flow| {
                (flow.start, flow.served) = (start, flow.served + cost);
                flow.remove(number)
            });
            let is_told = waiter.is_some_and(|(_, admitted)| admitted.send(flight).is_ok());
            assert!(is_told, "a ticket is withdrawn before it is dropped");
        }
    }

    /// Changes a flow, and keeps its turn right.
    fn change_flow<T>(
        &mut self,
        now: Instant,
        id: FlowId,
        change: impl FnOnce(&mut Flow) -> T,
    ) -> T {
        let flow = self.flows.entry(id).or_default();
        if flow.is_idle(now) {
            *flow = Flow { since: now, ..Flow::default() };
        }
        let users = self.waiting_users.entry(id.namespace).or_default();
        match flow.tag {
            Some(tag) => {
                self.turns.remove(&(tag, id));
                *users -= 1;
            }
            None => flow.start = self.virtual_time,
        }
        let result = change(flow);
        flow.tag = flow.tag_among(*users + 1);
        if let Some(tag) = flow.tag {
            self.turns.insert((tag, id));
            *users += 1;
        } else if *users == 0 {
            self.waiting_users.remove(&id.namespace);
        }
        result
    }
}
