//! Admission control: under overload a node does the work that can finish in time, and refuses the rest.
//!
//! Why it exists: a first-come queue that grows beyond the clients' timeouts spends all capacity on requests whose
//! clients have given up, and one namespace's bulk data delays everything else.
//!
//! ```text
//!   request -> `queue`: a flow for each user and namespace -> `window`: what may be in flight -> leader, shard or scan
//!                 '-> refused, if its deadline is too near                ^------------ latency ------------'
//! ```
//!
//! A request waits at the node that its client has asked, before it costs bandwidth or a log entry. The window keeps
//! all later queues short. A request costs its bytes, and what the last ones of its kind have read. Leases, locks and admin
//! commands do not come here, and small reads only under `backpressure`.
//!
//! Promises: a refused attempt has had no effect. A request that finds room in its window is neither delayed nor
//! refused. Relies on the limits of requests and batches to bound the number of waiters.

mod backpressure;
mod distance;
mod limits;
mod queue;
mod reads;
mod refusals;
mod service_time;
#[cfg(test)]
mod tests;
mod window;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use tetrarch_model::etcd::EtcdOp;
use tetrarch_model::work::Work;
use tetrarch_model::{Action, GroupId, NamespaceId, NodeId};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Env, Instant};

use crate::routing::forward::describe;
use crate::{Access, Context, Coordinator, ErrorKind, Service, ServiceError};
pub use backpressure::{Backpressure, Handshake};
use distance::DistanceEstimate;
pub use limits::STREAM_WAIT_MAX;
use limits::{
    CREDIT_OF_CONNECTION, CREDIT_OF_SERVED, CREDIT_OF_TLS_CONNECTION, READ_DELAY_TARGET,
    REQUEST_COST, WRITE_DELAY_TARGET,
};
use queue::{Arrival, FairQueue, FlowId, Ticket};
pub use reads::{ReadKind, ReadPath, ReadPermit, count_cost};
pub use refusals::SustainedRefusals;
pub(crate) use service_time::ServiceTime;
use window::Flight;
pub(crate) use window::Sample;

pub(crate) const REFUSAL: &str = "more requests wait at this node than can finish before this one's deadline: retry after a \
                       pause, send less at a time, or raise the timeout; `tetrarch kv top` shows the busiest keys";

/// What requests compete for. Each has its own window, so that a slow node delays no request to another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    /// The logs of the groups that a node leads.
    Leader(NodeId),
    /// The groups that seem to have no leader or no quorum.
    Leaderless,
    /// Transactions across groups, by the leader of their primary. They take several rounds of consensus.
    Transactions(NodeId),
    /// The eventual namespaces of this node.
    Shards,
    /// Eventual writes that wait for so many nodes.
    Acks(usize),
    /// Large reads at this node, by what else they wait for.
    Reads(ReadPath),
}

/// Who asks for admission, and until when.
#[derive(Clone, Copy, Debug)]
pub struct Requester {
    /// The hash of the user's name; 0 without authentication.
    pub user: u64,
    /// When the client gives up.
    pub deadline: Instant,
}

impl Requester {
    /// Returns the requester with these permissions.
    pub fn new(access: &Access, deadline: Instant) -> Self {
        Self { user: access.user().map_or(0, |name| xxh3_64(name.as_bytes())), deadline }
    }
}

impl From<&Context> for Requester {
    fn from(context: &Context) -> Self {
        Self::new(&context.access, context.deadline)
    }
}

impl Coordinator {
    /// Returns as how many further bytes a write is charged for the rows that it will probably read.
    pub(crate) fn expected_work(&self, namespace: NamespaceId, work: Option<Work>) -> usize {
        let work = work.filter(|_| !planted::active(Bug::AdmissionIgnoresWork));
        let Some(Work { kind, times }) = work else { return 0 };
        self.groups.expected_work(namespace, kind) * usize::from(times.get())
    }

    /// Returns the error of a write to these groups that was not admitted. Without a quorum, less load would not help.
    pub(crate) fn not_admitted(
        &self,
        namespace: NamespaceId,
        groups: impl IntoIterator<Item = GroupId>,
    ) -> ServiceError {
        let Some(group) = groups.into_iter().find(|group| self.lacks_leader(*group)) else {
            return self.admission_control.refuse(namespace, REFUSAL);
        };
        ServiceError::from(ErrorKind::Unavailable { reason: describe(group, None) })
            .with_group(group, None)
    }
}

/// Refuses a long write before its body is read, if the queue for its leader would refuse it afterwards.
///
/// # Errors
///
/// `Overloaded`, or `Unavailable` without a quorum.
pub fn check_before_body(
    service: &Service,
    namespace: &str,
    key: &[u8],
    requester: Requester,
) -> Result<(), ServiceError> {
    if let Ok(route) = service.route(namespace, key)
        && let Some((leader, id)) = route.leader.zip(service.namespace_id(namespace))
        && service.admission_control().sheds(leader, id, requester)
    {
        return Err(service.coordinator.not_admitted(id, [route.group]));
    }
    Ok(())
}

/// Returns whether a proposal needs admission. The steps of a transaction across groups hold locks, and etcd's
/// clients release a lock by a deletion.
pub(crate) fn is_queued(action: &Action) -> bool {
    match action {
        Action::Key(..)
        | Action::Many(..)
        | Action::KeyedMany(..)
        | Action::Txn(..)
        | Action::Load(..) => true,
        Action::Etcd(asked) => !asked.frees_space() && !matches!(asked.op, EtcdOp::Grant(_)),
        Action::Catalog(_)
        | Action::Lease(_)
        | Action::Lock(..)
        | Action::Note(..)
        | Action::Prepare(..)
        | Action::Commit(..)
        | Action::Batch(..) => false,
    }
}

/// The admission control of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AdmissionControl(Arc<Shared>);

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.queues.fmt(f)
    }
}

struct Shared {
    measure_distance: Box<dyn Fn() -> Duration + Send + Sync>,
    distance: Mutex<DistanceEstimate>,
    env: Env,
    backpressure: Backpressure,
    queues: Mutex<BTreeMap<Resource, FairQueue>>,
    result_sizes: reads::ResultSizes,
    refusals: Mutex<refusals::Refusals>,
}

impl AdmissionControl {
    /// `distance` returns the round trip to the most distant node.
    pub(crate) fn new(env: &Env, distance: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        let measure_distance = Box::new(distance);
        let (distance, queues, result_sizes, refusals) = Default::default();
        Self(Arc::new(Shared {
            measure_distance,
            distance,
            env: env.clone(),
            backpressure: Backpressure::new(env),
            queues,
            result_sizes,
            refusals,
        }))
    }

    /// Waits until a request of so many bytes may begin. Cancel-safe.
    pub(crate) async fn admit(
        &self,
        resource: Resource,
        namespace: NamespaceId,
        bytes: usize,
        requester: Requester,
    ) -> Result<Permit<'_>, ServiceError> {
        self.enter(resource, namespace, bytes, requester)
            .await
            .ok_or_else(|| self.refuse(namespace, REFUSAL))
    }

    /// The same for a caller that knows other causes of a refusal than overload.
    pub(crate) async fn enter(
        &self,
        resource: Resource,
        namespace: NamespaceId,
        bytes: usize,
        requester: impl Into<Requester>,
    ) -> Option<Permit<'_>> {
        let admitted = self.arrive(resource, namespace, bytes, requester.into());
        let (flight, has_waited) = match admitted {
            Ok(flight) => (Some(flight), false),
            Err(None) => (None, false),
            Err(Some(ticket)) => {
                let mut waiting = Waiting { control: self, resource, ticket, is_late: false };
                // Boxed, because every request would be larger by the timer.
                (Box::pin(waiting.wait()).await, true)
            }
        };
        Some(Permit { control: self, resource, flight: Some(flight?), has_waited })
    }

    /// Admits a request at once, or queues it. The error has its ticket, or none if it is refused on arrival.
    fn arrive(
        &self,
        resource: Resource,
        namespace: NamespaceId,
        bytes: usize,
        requester: Requester,
    ) -> Result<Flight, Option<Ticket>> {
        let Requester { user, deadline } = requester;
        let flow = FlowId { namespace, user };
        let cost =
            if planted::active(Bug::AdmissionIgnoresCost) { 1 } else { bytes + REQUEST_COST };
        self.with_queue(resource, |queue, at| {
            let arrival = Arrival { flow, cost, at, deadline };
            let mut distance = self.0.distance.lock();
            if resource != Resource::Reads(ReadPath::Local) {
                queue.window.set_distance(distance.get(at, &self.0.measure_distance));
            }
            queue.try_admit(arrival).ok_or_else(|| {
                distance.record_wait(at);
                queue.push(arrival)
            })
        })
    }

    /// Returns whether the queue for a leader would refuse a write on arrival.
    fn sheds(&self, leader: NodeId, namespace: NamespaceId, requester: Requester) -> bool {
        let flow = FlowId { namespace, user: requester.user };
        self.with_queue(Resource::Leader(leader), |queue, now| {
            queue.sheds(now, flow, requester.deadline)
        })
    }

    /// Returns what slows down the clients while the CPU is short.
    pub fn backpressure(&self) -> &Backpressure {
        &self.0.backpressure
    }

    /// Returns whether one more connection may be read now. It needs much credit only while requests miss their deadlines
    /// or come near them, so that many clients connect within seconds if the node can serve them all in time.
    pub fn admits_connection(&self, handshake: Handshake) -> bool {
        let Shared { env, backpressure, queues, .. } = &*self.0;
        let now = env.clock.now();
        if !backpressure.applies(now) {
            return true;
        }
        let is_overloaded = backpressure.delays_refusals(now)
            || queues.lock().values_mut().any(|queue| queue.has_long_wait(now));
        let cost = match handshake {
            _ if !is_overloaded => CREDIT_OF_SERVED,
            Handshake::Tcp => CREDIT_OF_CONNECTION,
            Handshake::Tls => CREDIT_OF_TLS_CONNECTION,
        };
        backpressure.charge_connection(now, cost)
    }

    /// Counts a request that is refused for overload.
    pub fn count_refusal(&self, namespace: NamespaceId) {
        self.0.refusals.lock().record(self.0.env.clock.now(), namespace);
    }

    /// Counts such a request, and returns its error.
    pub(crate) fn refuse(&self, namespace: NamespaceId, reason: &str) -> ServiceError {
        self.count_refusal(namespace);
        ErrorKind::Overloaded { reason: reason.to_owned() }.into()
    }

    /// Returns the number of waiting requests of one namespace, or of all.
    pub fn waiting(&self, namespace: Option<NamespaceId>) -> usize {
        self.0.queues.lock().values().map(|queue| queue.waiting(namespace)).sum()
    }

    /// Returns how many requests of a namespace were refused since the node started.
    pub fn refusals(&self, namespace: NamespaceId) -> u64 {
        self.0.refusals.lock().total(namespace)
    }

    /// Returns the namespaces whose requests this node keeps refusing.
    pub fn sustained_refusals(&self) -> Vec<SustainedRefusals> {
        self.0.refusals.lock().sustained(self.0.env.clock.now())
    }

    fn with_queue<T>(
        &self,
        resource: Resource,
        change: impl FnOnce(&mut FairQueue, Instant) -> T,
    ) -> T {
        let new = || match resource {
            // The reads of one path leave a worker thread to all other requests.
            Resource::Reads(_) => {
                FairQueue::new(READ_DELAY_TARGET, Handle::current().metrics().num_workers() - 1)
            }
            _ => FairQueue::new(WRITE_DELAY_TARGET, 1),
        };
        let now = self.0.env.clock.now();
        change(self.0.queues.lock().entry(resource).or_insert_with(new), now)
    }
}

/// Keeps a request in its queue until it is dropped.
struct Waiting<'a> {
    control: &'a AdmissionControl,
    resource: Resource,
    ticket: Ticket,
    is_late: bool,
}

impl Waiting<'_> {
    async fn wait(&mut self) -> Option<Flight> {
        let Shared { env, backpressure, .. } = &*self.control.0;
        let began = env.clock.now();
        let flight = self.wait_for_turn().await;
        let now = env.clock.now();
        backpressure.note_wait(now, now.since(began));
        flight
    }

    async fn wait_for_turn(&mut self) -> Option<Flight> {
        loop {
            let look =
                |queue: &mut FairQueue, now| (queue.unblock(now), self.ticket.expires.since(now));
            let (pause, remaining) = self.control.with_queue(self.resource, look);
            if let Ok(answer) = timeout(pause.min(remaining), &mut self.ticket.admitted).await {
                return answer.ok();
            } else if remaining <= pause {
                self.is_late = true;
                return None;
            }
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Self { control, resource, ticket, is_late } = self;
        if !ticket.admitted.is_terminated() {
            control.with_queue(*resource, |queue, now| queue.withdraw(now, ticket, *is_late));
        }
    }
}

/// The room of a request in its window.
#[derive(Debug)]
pub(crate) struct Permit<'a> {
    control: &'a AdmissionControl,
    resource: Resource,
    flight: Option<Flight>,
    pub(crate) has_waited: bool,
}

impl Permit<'_> {
    /// Frees the room of a request that has ended.
    pub(crate) fn finish(mut self, sample: Sample) {
        let Some(flight) = self.flight.take() else { return };
        self.control.with_queue(self.resource, |queue, now| queue.release(now, flight, sample));
    }
}

impl Drop for Permit<'_> {
    /// Keeps the room of a request whose client has left for the usual time, since its work goes on.
    fn drop(&mut self) {
        let Self { control, resource, flight: Some(flight), .. } = *self else { return };
        let rest = control.with_queue(resource, |queue, now| {
            let rest = (flight.began + queue.window.service_time.usual()).since(now);
            Some(rest).filter(|rest| queue.has_waiters() && !rest.is_zero())
        });
        let owner = control.clone();
        let release = move || {
            owner.with_queue(resource, |queue, now| queue.release(now, flight, Sample::None));
        };
        let Some(rest) = rest.filter(|_| Handle::try_current().is_ok()) else { return release() };
        control.0.env.tasks.spawn("abandoned request", async move {
            sleep(rest).await;
            release();
        });
    }
}
