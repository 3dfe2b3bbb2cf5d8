//! Executes a request on a node that can do so, and retries until the deadline.
//!
//! ```text
//!   catalog -> group -> likeliest node -> here: execute        -> done
//!                  ^                   \-> there: forward once -> done, or rejected
//!                  '--- wait for a new leader or a new catalog <-----'
//! ```
//!
//! A *round* tries the replicas of the group in turn, the likeliest first. Between rounds the request waits.
//!
//! Promises: a write with an unknown outcome is never repeated, unless the group can rule out
//! a second effect; a request that surely had no effect is repeated until the deadline. When the
//! local catalog turns out to be too old, the node waits for a newer one and routes and encodes the
//! request again; only the newest catalog decides that a namespace does not exist. A waiting
//! request continues on a change of the leader, the suspected nodes or the catalog, and on a timer for
//! changes that this node cannot see. Relies on `attempt`, and on `rpc_server` on the other node, which
//! never routes a request.

pub mod lost_attempt;
mod routed;
mod wait;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::attempt::{Attempt, AttemptResult, classify};
use super::forward::{ForwardError, GroupRequest, StalenessBound};
use super::full_disk::FullDiskWaits;
use super::route::{ReplicaRotation, RoutingTable};
use crate::error::{ErrorKind, ServiceError};
use crate::limits::{
    FORWARD_MARGIN, READ_ATTEMPT_MAX, RESHARDED_PAUSE, RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX,
};
use crate::overload::{Permit, Resource};
use crate::{Context, Coordinator};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::{Backoff, boxed};

pub use routed::{GroupResult, RequestRouter, Routed, RoutedRequest};

/// The state of one request between its attempts.
struct RetryLoop<'a> {
    coordinator: &'a Coordinator,
    router: RequestRouter<'a>,
    context: &'a Context,
    rotation: ReplicaRotation,
    backoff: Backoff,
    /// See `Attempt::timeout_factor`.
    timeout_factor: u32,
    /// The known leader when the round began; a change ends the wait.
    leader_seen: Option<NodeId>,
    epoch_seen: u64,
    /// The rejection that explains most. Boxed, since few requests have one.
    last: Option<Box<ForwardError>>,
    /// The reason why the outcome of an earlier attempt is unknown.
    uncertain: Option<String>,
    /// The known index of the first attempt whose outcome is unknown, once the request is routed again.
    known_index: Option<u64>,
    /// Whether no group has said yet that it does not own the slot.
    is_first_refusal: bool,
    /// Whether the request is a write.
    writes: bool,
    /// The index that the session requires.
    session_index: u64,
    /// Set for one of the many log entries of a request.
    full_disks: Option<&'a FullDiskWaits>,
}

/// Executes a request within the deadline of the context. Cancel-safe as `execute_local` is.
#[boxed]
pub async fn execute_with_retry<'a>(
    coordinator: &'a Coordinator,
    context: &Context,
    router: RequestRouter<'a>,
) -> Result<GroupResult, ServiceError> {
    execute_routed(coordinator, context, router, None).await
}

/// Executes a request that is already routed by one catalog; `router` routes it by newer ones.
pub(crate) async fn execute_routed(
    coordinator: &Coordinator,
    context: &Context,
    router: RequestRouter<'_>,
    mut first: Option<Routed>,
) -> Result<GroupResult, ServiceError> {
    let mut retries = RetryLoop::new(coordinator, context, router);
    let result = retries.run(&mut first).await;
    result.map_err(|error| retries.mark_uncertain(error))
}

impl<'a> RetryLoop<'a> {
    fn new(coordinator: &'a Coordinator, context: &'a Context, router: RequestRouter<'a>) -> Self {
        Self {
            coordinator,
            router,
            context,
            rotation: ReplicaRotation::default(),
            backoff: Backoff::new(RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX),
            timeout_factor: 1,
            leader_seen: None,
            epoch_seen: 0,
            last: None,
            uncertain: None,
            known_index: None,
            is_first_refusal: true,
            writes: false,
            session_index: 0,
            full_disks: None,
        }
    }

    async fn run(&mut self, current: &mut Option<Routed>) -> Result<GroupResult, ServiceError> {
        loop {
            let Some(newest) = self.coordinator.routing_table() else {
                self.wait(None).await?;
                continue;
            };
            let routed_by = current.as_ref().map(|(routes, _)| routes.catalog.epoch);
            if routed_by != Some(newest.catalog.epoch) {
                self.start_over(&newest, current.as_ref());
                if let Err(error) = self.route(&newest, current) {
                    // Boxed, because it is rare.
                    Box::pin(self.confirm_missing_namespace(&newest, error)).await?;
                }
            }
            let Some((routes, routed)) = current else { continue };
            self.writes = routed.request.is_write();
            if let GroupRequest::Read(row_read) = &routed.request {
                self.session_index = row_read.min_index;
            }
            let Some(result) = self.step(routes, routed).await? else { continue };
            if !routed.repeatable {
                return Ok(result);
            }
            match self.coordinator.settle(result, self.uncertain.is_some())? {
                Some(result) => return Ok(result),
                None => *current = None,
            }
        }
    }

    /// Prepares for routing by the newest catalog. `earlier` is the request as an older one has routed it.
    fn start_over(&mut self, newest: &RoutingTable, earlier: Option<&Routed>) {
        self.rotation = ReplicaRotation::default();
        let Some((routes, routed)) = earlier else { return };
        if newest.check_same_groups(routes).is_err() {
            self.backoff = Backoff::new(RESHARDED_PAUSE, RETRY_PAUSE_MAX);
        }
        if self.uncertain.is_some() {
            self.known_index = routed.known_index();
        }
    }

    /// Replaces `current` by the request as this catalog routes it; by `None` if that fails.
    fn route(
        &self,
        routes: &Arc<RoutingTable>,
        current: &mut Option<Routed>,
    ) -> Result<(), ServiceError> {
        *current = None;
        let mut routed = (self.router)(routes)?;
        if let Some(index) = self.known_index {
            routed.set_known_index(index);
        }
        *current = Some((Arc::clone(routes), routed));
        Ok(())
    }

    /// Succeeds when a newer catalog may contain the namespace that this one lacks, also as the home of a lease;
    /// otherwise the error is final.
    async fn confirm_missing_namespace(
        &self,
        routes: &RoutingTable,
        error: ServiceError,
    ) -> Result<(), ServiceError> {
        if !error.is_unknown_namespace() && !matches!(error.kind, ErrorKind::NoLease { .. }) {
            return Err(error);
        }
        let newest = self.coordinator.catalog_refresher.catalog(self.context.deadline).await?;
        if newest.epoch > routes.catalog.epoch { Ok(()) } else { Err(error) }
    }

    /// Tries the next node, or waits for the next round when there is none.
    async fn step(
        &mut self,
        routes: &RoutingTable,
        routed: &RoutedRequest,
    ) -> Result<Option<GroupResult>, ServiceError> {
        self.epoch_seen = routes.catalog.epoch;
        let Some((group, entry)) = routes.group_entry(routed.target) else {
            self.wait(None).await?;
            return Ok(None);
        };
        if self.rotation.is_fresh() {
            self.begin_round(&routed.request, group).await?;
        }
        // A fresh round has just looked the leader up.
        let leaders = &self.coordinator.leaders;
        let leader = if self.rotation.is_fresh() { self.leader_seen } else { leaders.known(group) };
        let likely = self.likely_node(routes, routed, group, leader);
        let is_last = |node| node != self.coordinator.node && leaders.is_last_resort(node, leader);
        let Some(node) = self.rotation.next(likely, entry, is_last) else {
            self.end_round(routed, group)?;
            self.check_full_disk_wait(group)?;
            self.wait(Some(group)).await?;
            self.rotation = ReplicaRotation::default();
            return Ok(None);
        };
        if self.remaining() <= self.time_needed(node) {
            return Err(self.deadline_error(Some(group)));
        }
        let permit = self.admit(routes, routed, group, node).await?;
        let attempt = Attempt {
            node,
            group,
            epoch: self.epoch_seen,
            leader,
            remaining: self.remaining(),
            timeout_factor: self.timeout_factor,
        };
        let result = attempt.run(self.coordinator, self.context, routed).await;
        if let Some(permit) = permit {
            permit.finish(attempt.sample(self.coordinator, &result));
        }
        let is_near = attempt.note_near_follower(self.coordinator, routes, routed, result.is_ok());
        let rejection = match classify(routed, result) {
            AttemptResult::Done(response, reply) => {
                if leader != Some(node) && !is_near && self.shows_leader(&routed.request, node) {
                    leaders.remember(group, node);
                }
                return Ok(Some(GroupResult { group, node, response, reply }));
            }
            AttemptResult::Final(kind) => {
                let node = self.likely_node(routes, routed, group, leaders.known(group));
                return Err(ServiceError::from(kind).with_group(group, node));
            }
            AttemptResult::Next(rejection) => rejection,
        };
        self.note_missing_answer(&attempt, &rejection);
        let needs_newer_catalog = self.needs_newer_catalog(routes, routed, node, &rejection);
        self.record_rejection(group, node, rejection);
        if needs_newer_catalog {
            if self.is_first_refusal {
                // A child owns its slots one commit after the catalog says so.
                self.backoff = Backoff::new(RESHARDED_PAUSE, RETRY_PAUSE_MAX);
                self.is_first_refusal = false;
            }
            self.wait(Some(group)).await?;
            self.rotation = ReplicaRotation::default();
        }
        Ok(None)
    }

    /// Returns whether other replicas would reject the request too, because the catalog of this node is too old. A near
    /// replica may instead lack the entry that gives its group the slot, and would be chosen again in each round.
    fn needs_newer_catalog(
        &self,
        routes: &RoutingTable,
        routed: &RoutedRequest,
        node: NodeId,
        rejection: &ForwardError,
    ) -> bool {
        let ForwardError::NotOwner { epoch } = *rejection else { return false };
        let here = self.coordinator.node;
        let is_near_copy =
            routed.request.is_local() && node != here && routes.catalog.nearness(here, node) > 0;
        epoch > self.epoch_seen || !is_near_copy
    }

    /// Counts a write that was lost at a relay, and gives the next attempt more time if this one has run out of it.
    fn note_missing_answer(&mut self, attempt: &Attempt, rejection: &ForwardError) {
        let took = attempt.remaining.saturating_sub(self.remaining());
        let is_unanswered = matches!(rejection, ForwardError::Unknown { .. });
        let detours = &self.coordinator.leaders.detours;
        if is_unanswered && self.writes && detours.relay_to(attempt.node).is_some() {
            self.coordinator.metrics.fast_paths.detour_lost.inc();
        }
        let has_timed_out = is_unanswered && took >= READ_ATTEMPT_MAX * attempt.timeout_factor;
        // Another attempt loses its place in the queue for a lock, so it waits longer.
        if has_timed_out || *rejection == ForwardError::Locked {
            self.timeout_factor = attempt.timeout_factor.saturating_mul(2);
        }
    }

    /// Waits until a write may go to a node, and then checks that the client still has its permissions.
    async fn admit(
        &self,
        routes: &RoutingTable,
        routed: &RoutedRequest,
        group: GroupId,
        node: NodeId,
    ) -> Result<Option<Permit<'a>>, ServiceError> {
        let Self { coordinator, context, .. } = *self;
        let mut permit = None;
        if let (Some((id, work)), GroupRequest::Propose(command)) =
            (routed.queued_for, &routed.request)
            && !context.skips_queue
        {
            let is_stuck = coordinator.leaders.has_sick_nodes() && coordinator.lacks_leader(group);
            let resource = if is_stuck { Resource::Leaderless } else { Resource::Leader(node) };
            let cost = command.len() + coordinator.expected_work(id, work);
            let entered = coordinator.admission_control.enter(resource, id, cost, context).await;
            permit = Some(entered.ok_or_else(|| coordinator.not_admitted(id, [group]))?);
        }
        let has_waited = permit.as_ref().is_some_and(|permit| permit.has_waited);
        let newer = if has_waited { coordinator.routing_table() } else { None };
        coordinator.check_admission_by(newer.as_deref().unwrap_or(routes), &context.admission)?;
        Ok(permit)
    }

    /// Returns whether the node that has executed the request leads. Followers serve reads too.
    fn shows_leader(&self, request: &GroupRequest, node: NodeId) -> bool {
        let is_read = matches!(request, GroupRequest::Read(_));
        !request.is_local() && (!is_read || self.rotation.hint() == Some(node))
    }

    /// Returns the node that is most likely to execute the request, as far as this node knows.
    fn likely_node(
        &self,
        routes: &RoutingTable,
        routed: &RoutedRequest,
        group: GroupId,
        leader: Option<NodeId>,
    ) -> Option<NodeId> {
        let (coordinator, request) = (self.coordinator, &routed.request);
        let here = coordinator.node;
        let waits_in_vain = matches!(request, GroupRequest::LockWait(_))
            && coordinator.leaders.is_cut_off(here, group);
        if self.rotation.is_fresh()
            && request.is_local()
            && coordinator.leaders.has_readable_replica(&routes.catalog, here, group)
            && !waits_in_vain
        {
            return Some(here);
        }
        let tried = self.rotation.tried();
        coordinator.near_reader(&routes.catalog, request, group, leader, tried).or(leader)
    }

    /// Records the known leader, and waits for a running election before other nodes are tried.
    async fn begin_round(
        &mut self,
        request: &GroupRequest,
        group: GroupId,
    ) -> Result<(), ServiceError> {
        self.leader_seen = self.coordinator.leaders.known(group);
        let needs_leader = self.leader_seen.is_none() && !request.is_local();
        if needs_leader && self.coordinator.groups.watch_leader(group).is_some() {
            self.wait(Some(group)).await?;
            self.leader_seen = self.coordinator.leaders.known(group);
        }
        Ok(())
    }

    /// Fails at once when no replica can keep the staleness bound: the client decides what to do
    /// next.
    fn end_round(&self, routed: &RoutedRequest, group: GroupId) -> Result<(), ServiceError> {
        let GroupRequest::Read(row_read) = &routed.request else { return Ok(()) };
        let StalenessBound::BoundedStaleness(bound_ms) = row_read.staleness else { return Ok(()) };
        if self.last.as_deref() != Some(&ForwardError::TooStale) {
            return Ok(());
        }
        let bound = Duration::from_millis(bound_ms);
        let error = ServiceError::from(ErrorKind::TooStale { bound });
        Err(error.with_group(group, self.coordinator.groups.leader(group)))
    }

    fn record_rejection(&mut self, group: GroupId, node: NodeId, rejection: ForwardError) {
        tracing::debug!(%node, decline = ?rejection, "declined");
        let hint = match &rejection {
            ForwardError::NotLeader { leader } => *leader,
            _ => None,
        };
        if let ForwardError::Unknown { reason } = &rejection {
            self.uncertain = Some(reason.clone());
        }
        let here = self.coordinator.node;
        let leaders = &self.coordinator.leaders;
        if matches!(
            rejection,
            ForwardError::NotLeader { .. } | ForwardError::NotHere | ForwardError::Stopped { .. }
        ) {
            leaders.forget(group, node);
        }
        // The failure of a suspected node explains less than the answer of another one.
        let has_answered = |other: &NodeId| *other != here && !leaders.is_suspected(*other);
        let is_expected =
            leaders.is_suspected(node) && self.rotation.tried().iter().any(has_answered);
        self.rotation.record_rejection(node, hint);
        // After such an answer of the leader, the rejections of the other nodes explain nothing.
        let is_explained = matches!(
            self.last.as_deref(),
            Some(ForwardError::Overloaded | ForwardError::DiskFull | ForwardError::Locked)
        );
        if (!is_explained && !is_expected) || rejection == ForwardError::DiskFull {
            self.last = Some(Box::new(rejection));
        }
    }

    /// Adds the unknown outcome of an earlier attempt: the last error says nothing of that attempt.
    fn mark_uncertain(&self, error: ServiceError) -> ServiceError {
        match &self.uncertain {
            Some(reason) if self.writes => {
                ServiceError { kind: ErrorKind::OutcomeUnknown { reason: reason.clone() }, ..error }
            }
            _ => error,
        }
    }

    /// Returns the time that an attempt needs. A late answer would turn a certain refusal into an unknown outcome.
    fn time_needed(&self, node: NodeId) -> Duration {
        let is_retried = self.writes && self.last.is_some() && node != self.coordinator.node;
        if !is_retried {
            return Duration::ZERO;
        }
        let distance = self.coordinator.transport.distance(node);
        distance.map_or(Duration::ZERO, |round_trip| round_trip + FORWARD_MARGIN)
    }

    fn remaining(&self) -> Duration {
        self.context.deadline.since(self.coordinator.env.clock.now())
    }
}

/// Waits until the watched value fulfils the condition; never returns when the value cannot change
/// any more.
pub async fn wait_until<T>(mut watch: watch::Receiver<T>, condition: impl FnMut(&T) -> bool) {
    if watch.wait_for(condition).await.is_err() {
        std::future::pending::<()>().await;
    }
}
